//! Runs the `--reload` command after each change of the rendered file, until it succeeds.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use callboard_client::{error::CommandError, system::subprocess::ProgramError};
use tokio::time::Instant;

use super::shell::{Shell, retry_delay};
use crate::keys::version::KeysVersion;

/// How long reloads may fail before that counts as a rejection. A program can need a second file,
/// which another command is about to write, such as the key for a certificate.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// A reload that has failed, and remains pending.
pub struct FailedReload {
    pub error: CommandError,
    pub retry_delay: Duration,
    pub is_rejection: bool,
}

/// Tracks whether a reload is pending.
pub struct Reload<'a> {
    command: Option<&'a str>,
    shell: &'a Shell,
    file: &'a Path,
    /// A hidden file that exists while a reload is pending. Without it, the next run would find the
    /// rendered file up to date and never reload. It is omitted in a read-only directory.
    marker: PathBuf,
    is_pending: bool,
    /// The keys for which the file was last written.
    version: Option<KeysVersion>,
    failures: u32,
    /// When an attempt must begin for its failure to be a rejection. `None` before the first attempt.
    grace_end: Option<Instant>,
    /// Whether the last attempt has failed without being a rejection.
    is_in_grace: bool,
}

impl<'a> Reload<'a> {
    /// Prepares the reloads for `file`. One is pending if an earlier run did not complete it.
    pub fn new(command: Option<&'a str>, shell: &'a Shell, file: &'a Path) -> Reload<'a> {
        let mut name = OsString::from(".");
        name.push(file.file_name().unwrap_or_default());
        name.push(".reload-pending");
        let marker = file.with_file_name(name);
        let is_pending = marker.exists();
        Reload {
            command,
            shell,
            file,
            marker,
            is_pending,
            version: None,
            failures: 0,
            grace_end: None,
            is_in_grace: false,
        }
    }

    /// Calls `write`, and makes a reload pending if it succeeds. Writing the file again for the keys of
    /// the same `version` continues the retries.
    pub fn after(
        &mut self,
        version: KeysVersion,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let is_marked = self.command.is_some() && File::create_new(&self.marker).is_ok();
        let written = write();
        if written.is_err() {
            if is_marked {
                _ = fs::remove_file(&self.marker);
            }
        } else if self.version.replace(version) != Some(version) || !self.is_pending {
            self.is_pending = true;
            self.failures = 0;
            // Frequent changes must not postpone a rejection forever.
            if !self.is_in_grace {
                self.grace_end = None;
            }
        }
        written
    }

    pub fn is_pending(&self) -> bool {
        self.is_pending && self.command.is_some()
    }

    pub async fn run_if_pending(&mut self) -> Result<(), FailedReload> {
        let (Some(command), true) = (self.command, self.is_pending) else { return Ok(()) };
        let started = Instant::now();
        let grace_end = *self.grace_end.get_or_insert(started + GRACE_PERIOD);
        if let Err(error) = self.shell.run(command).await {
            self.failures += 1;
            self.is_in_grace = started < grace_end && !matches!(error, ProgramError::TimedOut(_));
            let name = self.file.display();
            let message = format!("{name} was written, but --reload failed: {error}");
            return Err(FailedReload {
                error: CommandError::failure(message),
                retry_delay: retry_delay(self.failures),
                is_rejection: !self.is_in_grace,
            });
        }
        self.is_pending = false;
        self.is_in_grace = false;
        _ = fs::remove_file(&self.marker);
        Ok(())
    }
}
