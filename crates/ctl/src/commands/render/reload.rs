//! Runs the `--reload` command after each change of the rendered file, until it succeeds.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use callboard_client::error::CommandError;

use super::shell::Shell;

/// The delay after the first failure. It doubles up to `RETRY_DELAY_MAX`.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Tracks whether a reload is pending.
pub struct Reload<'a> {
    command: Option<&'a str>,
    shell: &'a Shell,
    file: &'a Path,
    /// A hidden file that exists while a reload is pending. Without it, the next run would find the
    /// rendered file up to date and never reload. It is omitted in a read-only directory.
    marker: PathBuf,
    is_pending: bool,
    failures: u32,
}

impl<'a> Reload<'a> {
    /// Prepares the reloads for `file`. One is pending if an earlier run did not complete it.
    pub fn new(command: Option<&'a str>, shell: &'a Shell, file: &'a Path) -> Reload<'a> {
        let mut name = OsString::from(".");
        name.push(file.file_name().unwrap_or_default());
        name.push(".reload-pending");
        let marker = file.with_file_name(name);
        Reload { command, shell, file, is_pending: marker.exists(), marker, failures: 0 }
    }

    /// Calls `write`, and makes a reload pending if it succeeds.
    pub fn after(&mut self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let is_marked = self.command.is_some() && File::create_new(&self.marker).is_ok();
        let written = write();
        if written.is_ok() {
            (self.is_pending, self.failures) = (true, 0);
        } else if is_marked {
            _ = fs::remove_file(&self.marker);
        }
        written
    }

    pub async fn run_if_pending(&mut self) -> Result<(), CommandError> {
        let (Some(command), true) = (self.command, self.is_pending) else { return Ok(()) };
        if let Err(error) = self.shell.run(command).await {
            self.failures += 1;
            let name = self.file.display();
            let message = format!("{name} was written, but --reload failed: {error}");
            return Err(CommandError::failure(message));
        }
        self.is_pending = false;
        _ = fs::remove_file(&self.marker);
        Ok(())
    }

    /// Returns how long to wait after the latest failure.
    pub fn retry_delay(&self) -> Duration {
        (RETRY_DELAY * 2u32.pow(self.failures.clamp(1, 10) - 1)).min(RETRY_DELAY_MAX)
    }
}
