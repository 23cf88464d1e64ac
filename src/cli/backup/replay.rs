//! Loads the state at a restore point, or the nearest one before it that the backup has.

use super::{
    error::CommandError,
    point::{self, Warning},
    scratch::Scratch,
    source::Source,
};
use crate::{
    cli::memory_check,
    storage::backup::{BackupError, FileName, RestorePoint, Restored},
};

/// Returns the state at `point`, or an earlier state and a warning that says so.
pub(super) fn restore(
    source: &mut Source,
    point: RestorePoint,
    scratch: &Scratch,
) -> Result<(Restored, Option<Warning>), CommandError> {
    let (_, warning) = point::resolve(&source.catalog()?, point)?;
    let restored = memory_check::while_loading(None, || source.restore(point, scratch.path()))?;
    let found = restored.state.revision;
    let warning = match point {
        RestorePoint::Revision(wanted) if wanted != found => {
            let text = format!(
                "revision {wanted} cannot be restored: one log entry takes the cluster from \
                 revision {found} past it"
            );
            Some(Warning { text, after_end: None, has_keys: false })
        }
        _ => warning,
    };
    Ok((restored, warning))
}

/// Like [`restore`]. With `accepts_earlier`, a corrupt log file counts as missing, and is passed to
/// `warn`.
pub(super) fn restore_leniently(
    source: &mut Source,
    point: RestorePoint,
    scratch: &Scratch,
    accepts_earlier: bool,
    mut warn: impl FnMut(&CommandError),
) -> Result<(Restored, Option<Warning>), CommandError> {
    loop {
        let error = match restore(source, point, scratch) {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let CommandError::Backup(BackupError::Corrupt(name, _)) = &error else { return Err(error) };
        match FileName::parse(name).filter(|file| !file.is_full()) {
            Some(_) if !accepts_earlier => return Err(CommandError::Earlier(error.to_string())),
            Some(log) if source.omit(&log) => warn(&error),
            _ => return Err(error),
        }
    }
}
