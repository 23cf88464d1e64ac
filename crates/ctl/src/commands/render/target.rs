//! Checks and replaces the file that `render` maintains, and notices when someone else changes it.

use std::{
    fs,
    future::pending,
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    system::atomic_file::{self, AtomicFile, Mode},
};
use callboard_common::quoting::shell_quoted;
use tokio::time::sleep;

use super::{
    reload::{FailedReload, Reload},
    shell::{Shell, retry_delay},
};
use crate::{commands::file_mode::PRIVATE, keys::version::KeysVersion};

/// The retry delay after a failure to write the file.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the file's metadata is compared with that of the last inspection.
const EDIT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How the file is written.
#[derive(Clone, Copy)]
pub struct TargetOptions<'a> {
    pub path: &'a Path,
    pub check: Option<&'a str>,
    pub mode: Mode,
    /// Whether an edit is noticed, and stays until the keys change.
    pub tracks_edits: bool,
}

/// The generated file.
pub struct Target<'a> {
    context: &'a Context,
    options: TargetOptions<'a>,
    shell: &'a Shell,
    /// `None` unless edits are tracked.
    installed: Option<Installed>,
    /// The file's metadata at the last call of [`find_edit`](Self::find_edit).
    stamp: Option<Stamp>,
    is_edit_noted: bool,
    /// The keys for which the check has failed, and how many times.
    failed_checks: (KeysVersion, u32),
}

/// The last rendering that the file has had.
struct Installed {
    text: String,
    /// The text as the check and the reload have left it. `None` if the reload has moved the file.
    content: Option<Vec<u8>>,
    version: KeysVersion,
}

/// The inode, the length, and the seconds and nanoseconds of the last change.
type Stamp = (u64, u64, i64, i64);

/// Why the file was not replaced, and when to try again.
pub struct NotReplaced {
    pub error: CommandError,
    pub retry_delay: Duration,
}

impl<'a> Target<'a> {
    pub fn new(context: &'a Context, options: TargetOptions<'a>, shell: &'a Shell) -> Target<'a> {
        Target {
            context,
            options,
            shell,
            installed: None,
            stamp: None,
            is_edit_noted: false,
            failed_checks: Default::default(),
        }
    }

    /// Returns the text that the file has, if it exists.
    pub fn read(&self) -> Option<String> {
        fs::read_to_string(self.options.path).ok()
    }

    /// Returns whether the file must be replaced with `text`, which the keys of `version` produce.
    pub fn is_outdated(&mut self, text: &str, version: KeysVersion) -> bool {
        let actual = fs::read(self.options.path).ok();
        let has_mode = self.options.mode.exact().is_none_or(|mode| {
            fs::metadata(self.options.path).is_ok_and(|metadata| metadata.mode() & 0o777 == mode)
        });
        let installed = self.installed.as_mut().filter(|installed| installed.text == text);
        match (installed, actual) {
            (_, Some(actual)) if actual == text.as_bytes() && has_mode => {
                self.record(text, actual, version);
            }
            (Some(installed), actual) if actual == installed.content => {
                installed.version = version;
            }
            // A reconnection is no reason to overwrite an edit.
            (Some(installed), _) if installed.version == version => {}
            _ => return true,
        }
        false
    }

    /// Replaces the file if the text passes the check.
    pub async fn replace(
        &mut self,
        text: &str,
        version: KeysVersion,
        reload: &mut Reload<'_>,
    ) -> Result<(), NotReplaced> {
        let TargetOptions { path, check, mode, .. } = self.options;
        let name = path.display();
        let failed = |error: io::Error| NotReplaced {
            error: CommandError::io(&name, &error),
            retry_delay: WRITE_RETRY_DELAY,
        };
        let mut content = text.as_bytes().to_vec();
        let is_new = !path.exists();
        if let Some(check) = check {
            let mut file = AtomicFile::with_mode(path, mode).map_err(failed)?;
            file.write_all(&content).map_err(failed)?;
            let file = file.close().map_err(failed)?;
            self.check(&with_path(check, file.path()), version).await?;
            content = fs::read(file.path()).unwrap_or(content);
            reload.after(version, || file.commit()).map_err(failed)?;
        } else {
            // Unlike a check, this needs no writable directory.
            let write = || atomic_file::write_with_mode(path, mode, &content);
            reload.after(version, write).map_err(failed)?;
        }
        self.record(text, content, version);
        self.context.note(format_args!("wrote {name}"));
        if is_new && mode == PRIVATE {
            self.context.note(format_args!(
                "only this user can read {name}, because its keys were read with credentials; \
                 --mode sets other permissions"
            ));
        }
        Ok(())
    }

    async fn check(&mut self, command: &str, version: KeysVersion) -> Result<(), NotReplaced> {
        let Err(error) = self.shell.run(command).await else { return Ok(()) };
        let (failed_version, failures) = self.failed_checks;
        let failures = if failed_version == version { failures.saturating_add(1) } else { 1 };
        self.failed_checks = (version, failures);
        let name = self.options.path.display();
        let error = CommandError::failure(format!("{name} is unchanged: --check failed: {error}"));
        Err(NotReplaced {
            error: error.with_hint(format!("the command was: {command}")),
            retry_delay: retry_delay(failures),
        })
    }

    fn record(&mut self, text: &str, content: Vec<u8>, version: KeysVersion) {
        if self.options.tracks_edits {
            let content = Some(content);
            self.installed = Some(Installed { text: text.to_owned(), content, version });
        }
    }

    /// Runs the reload if it is pending. What that does to the file is no edit, but an earlier edit
    /// remains one. If a reload changes the file and fails, the file is outdated.
    pub async fn reload(&mut self, reload: &mut Reload<'_>) -> Result<(), FailedReload> {
        let is_intact = reload.is_pending() && self.difference().is_none();
        let result = reload.run_if_pending().await;
        if is_intact && self.difference().is_some() {
            // A failed reload may have restored the previous file, with which a retry would succeed.
            self.installed = self.installed.take().filter(|_| result.is_ok()).map(|installed| {
                Installed { content: fs::read(self.options.path).ok(), ..installed }
            });
        }
        result
    }

    /// Returns what has happened to the file since the last rendering, if anything has.
    fn difference(&self) -> Option<&'static str> {
        let expected = self.installed.as_ref()?.content.as_ref();
        match fs::read(self.options.path) {
            Ok(actual) => (Some(&actual) != expected).then_some("edited"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => expected.map(|_| "deleted"),
            // The user may be allowed to write the file, but not to read it.
            Err(_) => None,
        }
    }

    /// Describes how the file differs from the last rendering, if it does.
    pub fn find_edit(&mut self) -> Option<String> {
        self.installed.as_ref()?;
        self.stamp = self.read_stamp();
        let event = self.difference();
        let edit = event.map(|event| format!("{} has been {event}", self.options.path.display()));
        if let Some(edit) = edit.as_ref().filter(|_| !self.is_edit_noted) {
            self.context.note(format_args!("{edit}; leaving it until one of its keys is written"));
        }
        self.is_edit_noted = edit.is_some();
        edit
    }

    /// Waits until [`find_edit`](Self::find_edit) may have another result.
    pub async fn touched(&self) {
        if self.installed.is_none() {
            return pending().await;
        }
        loop {
            sleep(EDIT_POLL_INTERVAL).await;
            if self.read_stamp() != self.stamp {
                return;
            }
        }
    }

    fn read_stamp(&self) -> Option<Stamp> {
        let metadata = fs::metadata(self.options.path).ok()?;
        Some((metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec()))
    }
}

/// Substitutes the path for `{}` in a command, or appends it if there is no placeholder.
fn with_path(command: &str, path: &Path) -> String {
    let path = shell_quoted(&path.to_string_lossy());
    if command.contains("{}") { command.replace("{}", &path) } else { format!("{command} {path}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_quoted_and_substituted() {
        for (command, path, expected) in [
            ("nginx -t -c {}", "/etc/.a-1.conf", "nginx -t -c /etc/.a-1.conf"),
            (r#"test -s "{}""#, "/größe", r#"test -s "/größe""#),
            ("visudo -cf", "/etc/x", "visudo -cf /etc/x"),
            ("check {}", "/it's here", r#"check '/it'"'"'s here'"#),
        ] {
            assert_eq!(with_path(command, Path::new(path)), expected);
        }
    }
}
