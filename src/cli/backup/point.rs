//! Resolves the restore point for all `backup` commands, and describes the result.

use callboard_ctl::keys::revision_times;

use super::error::CommandError;
use crate::{
    storage::backup::{BackupCatalog, BackupError, Chain, FileName, RestorePoint, Shortfall},
    types::UnixNanos,
};

/// The reason that a restored state may be earlier than the requested one.
pub(super) struct Warning {
    pub(super) text: String,
    /// The requested time, if it is after the end of a backup without a gap. Only the running
    /// cluster can then tell whether anything is missing.
    pub(super) after_end: Option<jiff::Timestamp>,
    /// Whether the keys are the requested ones, so that only users, roles or leases may be earlier.
    pub(super) has_keys: bool,
}

/// Returns the chain that restores `point`, and a warning if the result may be an earlier state.
pub(super) fn resolve(
    catalog: &BackupCatalog,
    point: RestorePoint,
) -> Result<(&Chain, Option<Warning>), CommandError> {
    let (chain, shortfall) = catalog.resolve(point).map_err(|error| match error {
        BackupError::OutOfRange => out_of_range(catalog, point),
        error => error.into(),
    })?;
    let (revision, time) = (chain.end().revision, format_time(chain.end().time));
    let has_keys = matches!(point, RestorePoint::Revision(_));
    let text = shortfall.map(|shortfall| match shortfall {
        Shortfall::Gap(_) if has_keys => format!(
            "a file is missing after {time}, or a full backup is still in progress, so changes to \
             users, roles or leases at revision {revision} may be missing"
        ),
        Shortfall::Gap(last) if last.revision == revision => format!(
            "the changes after {time}, which affect no key but possibly users, roles or leases, \
             cannot be restored: a file is missing, or a full backup is still in progress"
        ),
        Shortfall::Gap(last) => format!(
            "the changes after revision {revision} of {time}, up to revision {}, cannot be \
             restored: a file is missing or corrupt, or a full backup is still in progress",
            last.revision
        ),
        Shortfall::AfterEnd => format!(
            "{} is after the end of the backup, revision {revision} of {time}; any changes in \
             between cannot be restored",
            describe(point)
        ),
    });
    let after_end = match (point, shortfall) {
        (RestorePoint::Time(time), Some(Shortfall::AfterEnd)) => Some(timestamp(time)),
        _ => None,
    };
    Ok((chain, text.map(|text| Warning { text, after_end, has_keys })))
}

fn out_of_range(catalog: &BackupCatalog, point: RestorePoint) -> CommandError {
    let bound = |file: &FileName| match point {
        RestorePoint::Time(_) => format_time(file.time),
        RestorePoint::Position(_) => file.position().to_string(),
        _ => file.revision.to_string(),
    };
    let ranges = catalog.ranges();
    let ranges = ranges.iter().map(|(first, last)| format!("{} to {}", bound(first), bound(last)));
    CommandError::OutOfRange(describe(point), ranges.collect::<Vec<_>>().join(", "))
}

fn describe(point: RestorePoint) -> String {
    match point {
        RestorePoint::Latest => "the latest restore point".to_owned(),
        RestorePoint::Revision(revision) => format!("revision {revision}"),
        RestorePoint::Time(time) => format_time(time),
        RestorePoint::Position(position) => format!("position {position}"),
    }
}

/// Formats a time in UTC and local time.
pub(super) fn format_time(time: UnixNanos) -> String {
    revision_times::format_time(timestamp(time))
}

pub(super) fn timestamp(time: UnixNanos) -> jiff::Timestamp {
    jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default()
}
