//! Runs the commands of `--check` and `--reload`.

use std::{
    cell::RefCell,
    io::{self, PipeReader, Read as _, Write as _},
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use callboard_client::system::subprocess::{self, ProgramError};
use tokio::{sync::oneshot, time::timeout};

/// How much of the end of a command's error output is kept.
const ERRORS_BYTES_MAX: usize = 350;
/// How long the error output may stay open after a failure, as it does if a daemon has inherited it.
const DRAIN_TIME: Duration = Duration::from_millis(500);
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
        let not_started = |error: io::Error| ProgramError::NotStarted(error.to_string());
        let (reader, writer) = io::pipe().map_err(not_started)?;
        let (tail, (done, closed)) = (Arc::new(Mutex::default()), oneshot::channel());
        let shared = Arc::clone(&tail);
        let copy = move || {
            pass_on(reader, &shared);
            _ = done.send(());
        };
        thread::Builder::new().spawn(copy).map_err(not_started)?;
        let result = subprocess::run_shell(command, self.limit, writer.into()).await;
        if result.is_err() {
            _ = timeout(DRAIN_TIME, closed).await;
            let tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
            self.errors.replace(String::from_utf8_lossy(&tail).trim().to_owned());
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

    /// Keeps the error output of the last command out of later messages.
    pub fn forget_errors(&self) {
        self.errors.take();
    }
}

/// Copies a pipe to standard error, and keeps its last bytes in `tail`.
fn pass_on(mut pipe: PipeReader, tail: &Mutex<Vec<u8>>) {
    let mut buffer = [0; 4096];
    loop {
        let bytes = match pipe.read(&mut buffer) {
            Ok(len @ 1..) => &buffer[..len],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            _ => return,
        };
        _ = io::stderr().write_all(bytes);
        let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
        tail.extend_from_slice(bytes);
        let excess = tail.len().saturating_sub(ERRORS_BYTES_MAX);
        tail.drain(..excess);
    }
}
