//! Runs the commands of `--check` and `--reload`.

use std::{cell::RefCell, process::Stdio, time::Duration};

use callboard_client::system::{
    error_tail::ErrorTail,
    subprocess::{self, ProgramError},
};

/// The delay after a command's first failure. It doubles up to `RETRY_DELAY_MAX`.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Returns how long to wait after a command has failed this many times in a row.
pub fn retry_delay(failures: u32) -> Duration {
    (RETRY_DELAY * 2u32.pow(failures.clamp(1, 10) - 1)).min(RETRY_DELAY_MAX)
}

/// Runs shell commands within a time limit.
pub struct Shell {
    limit: Option<Duration>,
    keeps_errors: bool,
    /// The end of the error output of the last command that failed.
    errors: RefCell<String>,
}

impl Shell {
    /// With `keeps_errors`, the commands' error output passes through this process.
    pub fn new(limit: Option<Duration>, keeps_errors: bool) -> Shell {
        Shell { limit, keeps_errors, errors: RefCell::default() }
    }

    pub async fn run(&self, command: &str) -> Result<(), ProgramError> {
        if !self.keeps_errors {
            return subprocess::run_shell(command, self.limit, Stdio::inherit()).await;
        }
        let (tail, writer) =
            ErrorTail::start().map_err(|error| ProgramError::NotStarted(error.to_string()))?;
        let result = subprocess::run_shell(command, self.limit, writer.into()).await;
        if result.is_err() {
            self.errors.replace(tail.finish().await);
        }
        result
    }

    /// Appends the error output of the command that has just failed, if any, to a message.
    pub fn with_errors(&self, message: &str) -> String {
        match self.errors.take() {
            errors if errors.is_empty() => message.to_owned(),
            errors => format!("{message}: {errors}"),
        }
    }
}
