//! Range watches receive each revision that affects their keys exactly once, in full and in order,
//! even across members. Compaction and progress are never reported early.

use std::sync::Arc;

use callboard::command::KeyRange;
use callboard::storage::mvcc::record::RevisionRecord;
use callboard::types::Revision;

use super::{Invariant, Violation};

/// The first revision that is written.
const FIRST: u64 = 2;

/// Returns the next revision for a watcher of `keys` that has seen all before `from`.
pub fn next<'a>(
    history: &'a [Arc<RevisionRecord>],
    keys: &KeyRange,
    from: Revision,
) -> Option<&'a Arc<RevisionRecord>> {
    let later = history.get(from.0.saturating_sub(FIRST) as usize..).unwrap_or_default();
    later.iter().find(|record| record.changes.iter().any(|change| keys.contains(change.key())))
}

/// Checks that a revision is the next one, and complete. No watch gets the previous values of the
/// compacted revision, which a purge erases.
pub fn is_next(
    history: &[Arc<RevisionRecord>],
    keys: &KeyRange,
    from: Revision,
    record: &RevisionRecord,
    is_compacted: bool,
) -> Result<(), Violation> {
    let expected = next(history, keys, from);
    let events = |record: &RevisionRecord| {
        let changes = record.changes.iter().map(|it| (it.key().to_vec(), it.after.clone()));
        (record.revision, record.time, changes.collect::<Vec<_>>())
    };
    if expected.is_some_and(|it| **it == *record || (is_compacted && events(it) == events(record)))
    {
        return Ok(());
    }
    Err(Invariant::RangeWatches.broken(format!(
        "a watcher of {keys:?} that saw all before {from} gets {record:?}, not {expected:?}"
    )))
}

/// Checks that no revision up to `reported` is still to come.
pub fn is_progress(
    history: &[Arc<RevisionRecord>],
    keys: &KeyRange,
    from: Revision,
    reported: Revision,
) -> Result<(), Violation> {
    match next(history, keys, from) {
        Some(missed) if missed.revision <= reported => Err(Invariant::RangeWatches.broken(format!(
            "a watcher of {keys:?} that saw all before {from} is told that it saw all up to {reported}, but \
             never saw {}",
            missed.revision
        ))),
        _ => Ok(()),
    }
}

/// Checks that history is compacted up to `reported`.
pub fn is_compacted(
    reported: Revision,
    expected: Revision,
    from: Revision,
) -> Result<(), Violation> {
    if from <= reported && reported <= expected {
        return Ok(());
    }
    Err(Invariant::RangeWatches.broken(format!(
        "a watcher that saw all before {from} is told that all up to {reported} is compacted, but it is up to \
         {expected}"
    )))
}
