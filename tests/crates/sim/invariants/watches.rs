//! Watches of v2 paths get every event once and in order, on whatever members.

use std::sync::Arc;

use callboard::storage::mvcc::record::RevisionRecord;
use callboard::storage::mvcc::watch::{DeliveryMode, EventSelector, WatchPattern};
use callboard::types::Revision;

use super::{Invariant, Violation};

/// The first revision that is written.
const FIRST: u64 = 2;

/// The progress of a watcher: it has seen all events before a revision, and so many events of that
/// revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress {
    pub revision: Revision,
    pub events: usize,
}

impl Progress {
    /// All events before `revision` are seen.
    pub fn at(revision: Revision) -> Progress {
        Progress { revision, events: 0 }
    }

    /// One more event, of this revision.
    #[must_use]
    pub fn saw(self, revision: Revision) -> Progress {
        let before = if revision == self.revision { self.events } else { 0 };
        Progress { revision, events: before + 1 }
    }
}

/// Returns the next event for a watcher with this progress.
pub fn next<'a>(
    history: &'a [Arc<RevisionRecord>],
    pattern: &WatchPattern,
    progress: Progress,
) -> Option<(&'a Arc<RevisionRecord>, EventSelector)> {
    let from = progress.revision.0.saturating_sub(FIRST) as usize;
    let later = history.get(from..).unwrap_or_default().iter().filter(|record| !record.refresh);
    later
        .flat_map(|record| {
            let seen = if record.revision == progress.revision { progress.events } else { 0 };
            let parts = record
                .v2_events()
                .filter(|&part| pattern.matches(record, part, DeliveryMode::Live));
            parts.skip(seen).map(move |part| (record, part))
        })
        .next()
}

pub fn is_next(
    history: &[Arc<RevisionRecord>],
    pattern: &WatchPattern,
    progress: Progress,
    (record, part): (&RevisionRecord, EventSelector),
) -> Result<(), Violation> {
    let expected = next(history, pattern, progress);
    if expected.is_some_and(|expected| (&**expected.0, expected.1) == (record, part)) {
        return Ok(());
    }
    Err(Invariant::WatchOrder.broken(format!(
        "a watcher of {} that is at {progress:?} gets {:?} of revision {}, not {:?}",
        pattern.path.escape_ascii(),
        part,
        record.revision,
        expected.map(|(record, part)| (record.revision, part))
    )))
}
