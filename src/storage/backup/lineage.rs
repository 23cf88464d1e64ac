//! Decides whether an existing backup belongs to a cluster's history.
//!
//! The cluster ID does not settle this: it is derived from the configuration, so a cluster that has
//! lost all its data comes back with the same ID, and so does an unrelated cluster with the same
//! peer URLs and token. Instead, the backup is compared with the leader's log and with the
//! timestamps in its history, which have nanosecond precision. If those are compacted or the backup is
//! unreadable, the leader's roster must have an entry that is recorded in the backup. Backups from before
//! cluster version 0.11 have none, and the cluster must then at least have existed when the last file
//! was written.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use super::{
    BackupCatalog, BackupError, BackupTarget, FileName, Listing, archive::stream_log, check_key,
    scan::scan_full,
};
use crate::{
    command::Proposal,
    storage::{
        disk::Disk,
        mvcc::{State, codec::ScannedState},
        roster::Roster,
        wal::Entry,
    },
    types::{Revision, UnixNanos},
};

/// The number of revisions without a log entry that shows a raise of the revision. The floor of a new
/// history grows by this much in a tenth of a second. If as many leases have expired together instead,
/// the only cost is a full backup.
const SKIPPED_REVISIONS_MIN: u64 = 10_000;

/// How a backup relates to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lineage {
    /// The cluster's log continues the backup.
    Continues,
    /// The backup is the cluster's, but a file is corrupt or has another key, as this error says.
    Unreadable(String),
    /// The backup is the cluster's, but the revision has been raised since, as by `force-new-cluster`.
    /// The backup may have changes that the cluster has lost.
    Raised,
    /// The cluster shares a history with the backup but has lost its latest changes, or the backup
    /// has no keys to lose.
    RolledBack,
    /// The cluster has no known change in common with the backup.
    Unrelated,
}

/// What a leader knows about its own history.
pub struct OwnHistory<'a> {
    /// Its state, which includes all committed entries.
    pub state: &'a State,
    /// Its entry at the backup's last index, if that is still in memory.
    pub last_entry: Option<&'a Entry>,
    pub roster: &'a Roster,
    /// A time at which it already belonged to the cluster.
    pub member_since: UnixNanos,
}

/// Compares a backup with a leader's history. `scratch` is an existing directory on `disk` for a
/// temporary file.
pub fn compare(
    target: &mut dyn BackupTarget,
    listing: &Listing,
    own: &OwnHistory<'_>,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<Lineage, BackupError> {
    let OwnHistory { state, last_entry, roster, member_since } = *own;
    let catalog = &listing.catalog;
    let Some(end) = catalog.files.last() else { return Ok(Lineage::Continues) };
    let (archived, unreadable) = match read_end(target, catalog, end) {
        Ok(archived) => (archived, None),
        Err(error @ BackupError::Corrupt(..)) => (None, Some(error.to_string())),
        Err(error) => return Err(error),
    };
    let is_ahead = end.last > state.applied_index
        || end.term > state.applied_term
        || end.revision > state.revision;
    let evidence = match (last_entry, &archived) {
        _ if is_ahead => Some(false),
        (Some(own), _) if own.term != end.term => Some(false),
        (Some(own), Some(archived)) if own != archived => Some(false),
        // Empty entries are the same in every cluster.
        (Some(own), Some(_)) if !own.proposal().is_empty() => Some(true),
        _ => match spans(catalog).filter(|span| span.file.generation == end.generation).last() {
            Some(span) => has_same_change(target, span.file, span.file.revision, state)?,
            None => match catalog.chains.last().map(|chain| &chain.full) {
                // Reading a full backup is expensive, so it only settles doubts.
                Some(full) if was_at(state, full) == Some(false) => {
                    has_same_last_change(scan_full(target, full, disk, scratch), state)?
                }
                _ => None,
            },
        },
    };
    let recorded = has_recorded_history(listing, end, roster);
    let is_recorded = recorded == Some(true);
    let is_older = (recorded.is_none() && member_since <= end.time) || predates(state, end);
    // The evidence for a conflict is eventually compacted, but the marker remains.
    let is_plausible =
        is_recorded || (is_older && !listing.markers.contains(&end.conflict_marker()));
    // A raise has compacted all that the two have in common, and the log does not contain a forced one.
    if is_plausible && evidence != Some(true) && is_raised_since(state, end) {
        return Ok(Lineage::Raised);
    }
    if evidence.unwrap_or(is_plausible) {
        return Ok(unreadable.map_or(Lineage::Continues, Lineage::Unreadable));
    }
    let is_empty = catalog.files.iter().all(|file| file.revision <= Revision(1));
    if is_recorded || is_empty || shares_history(target, catalog, state)? {
        return Ok(Lineage::RolledBack);
    }
    Ok(Lineage::Unrelated)
}

/// Returns whether the generation of `end` was written by a data directory in `roster`. Returns `None`
/// if it records no member that the roster lists.
fn has_recorded_history(listing: &Listing, end: &FileName, roster: &Roster) -> Option<bool> {
    let directories: BTreeMap<_, _> = roster.random_entries().collect();
    let markers = listing.markers.iter().filter_map(|name| FileName::parse_history_marker(name));
    markers
        .filter(|(file, _)| file.generation == end.generation)
        .filter_map(|(_, (member, directory))| Some(*directories.get(&member)? == directory))
        .max()
}

/// Returns whether a file's revision is compacted, and far more revisions than entries have followed it.
fn is_raised_since(state: &State, file: &FileName) -> bool {
    let entries = state.applied_index.0.saturating_sub(file.last.0);
    let revisions = state.revision.0.saturating_sub(file.revision.0);
    state.compacted > file.revision && revisions.saturating_sub(entries) >= SKIPPED_REVISIONS_MIN
}

/// Returns whether the cluster's history began before a file was written. Revisions without times,
/// as after a restore, count only if they end at the file's revision.
fn predates(state: &State, file: &FileName) -> bool {
    let history = state.history_from(Revision(0));
    let mut records = state.compacted_record().into_iter().chain(history);
    match records.find(|record| record.time.0 != 0) {
        Some(oldest)
            if state.compacted < oldest.revision && oldest.revision == file.revision.next() =>
        {
            true
        }
        Some(oldest) => FileName { time: oldest.time, ..*file }.rounded().time <= file.time,
        None => state.revision == file.revision,
    }
}

/// Checks that the latest chain has the target's key, and returns the last entry of `end` if that
/// is a log file.
fn read_end(
    target: &mut dyn BackupTarget,
    catalog: &BackupCatalog,
    end: &FileName,
) -> Result<Option<Entry>, BackupError> {
    if let Some(chain) =
        catalog.chains.last().filter(|chain| chain.full.generation == end.generation)
    {
        // Version 0.1.0 continues a chain with any key, but the key cannot change within a term.
        let by_term: BTreeMap<_, _> = chain.logs.iter().map(|log| (log.term, log)).collect();
        for file in by_term.into_values().chain([&chain.full]) {
            check_key(target, file)?;
        }
    }
    let mut last = None;
    if !end.is_full() {
        read_log(target, end, |entry| last = Some(entry))?;
    }
    Ok(last)
}

fn read_log(
    target: &mut dyn BackupTarget,
    file: &FileName,
    mut each: impl FnMut(Entry),
) -> Result<(), BackupError> {
    let name = file.to_string();
    let read = target.get(&name).and_then(|content| {
        stream_log(content, |entry| {
            each(entry);
            Ok(())
        })
    });
    read.map_err(BackupError::of(&name))
}

/// A log file that contains the changes from revision `first` to its own revision.
struct Span<'a> {
    first: Revision,
    file: &'a FileName,
}

/// Returns the log files that create revisions, chain by chain.
fn spans(catalog: &BackupCatalog) -> impl Iterator<Item = Span<'_>> {
    catalog.chains.iter().flat_map(|chain| {
        let pairs = std::iter::once(&chain.full).chain(&chain.logs).zip(&chain.logs);
        let pairs = pairs.filter(|(previous, file)| previous.revision < file.revision);
        pairs.map(|(previous, file)| Span { first: previous.revision.next(), file })
    })
}

/// Returns when a revision was proposed, if it is in the state's history.
pub fn time_of(state: &State, revision: Revision) -> Option<UnixNanos> {
    let record = state.history_from(revision).next()?;
    (record.revision == revision).then_some(record.time)
}

/// Returns whether `file` contains the proposal that created `revision` in this cluster. Returns
/// `None` if the revision is not in the history, or if the file is unreadable.
fn has_same_change(
    target: &mut dyn BackupTarget,
    file: &FileName,
    revision: Revision,
    state: &State,
) -> Result<Option<bool>, BackupError> {
    let Some(time) = time_of(state, revision) else { return Ok(None) };
    let mut is_found = false;
    let read = read_log(target, file, |entry| {
        is_found |= Proposal::decode(entry.proposal()).is_ok_and(|proposal| proposal.time == time);
    });
    match read {
        Err(BackupError::Corrupt(..)) => Ok(None),
        read => read.map(|()| Some(is_found)),
    }
}

/// Returns whether the cluster was at a full backup's revision when that was taken, or `None` if
/// the revision is not in the history. Clock skew can make the result false for its own backup.
fn was_at(state: &State, full: &FileName) -> Option<bool> {
    let created = FileName { time: time_of(state, full.revision)?, ..*full }.rounded().time;
    let superseded = time_of(state, full.revision.next());
    Some(created <= full.time && superseded.is_none_or(|time| time >= full.time))
}

/// Returns whether the last change in a full backup is also in this cluster's history.
/// Returns `None` if either has compacted it, or if the file is unreadable.
fn has_same_last_change(
    scanned: Result<ScannedState, BackupError>,
    state: &State,
) -> Result<Option<bool>, BackupError> {
    let backup = match scanned {
        Err(BackupError::Corrupt(..)) => return Ok(None),
        scanned => scanned?,
    };
    let times = backup.last_change.zip(time_of(state, backup.revision));
    Ok(times.map(|(archived, own)| archived == own))
}

/// Returns whether the cluster and the backup have any change in common.
fn shares_history(
    target: &mut dyn BackupTarget,
    catalog: &BackupCatalog,
    state: &State,
) -> Result<bool, BackupError> {
    if catalog.chains.iter().any(|chain| was_at(state, &chain.full) == Some(true)) {
        return Ok(true);
    }
    // Histories that have diverged still agree on their earliest revisions.
    let mut earliest = BTreeMap::new();
    for span in spans(catalog) {
        let revision = span.first.max(state.oldest_revision());
        if revision <= span.file.revision.min(state.revision) {
            earliest.entry(span.file.generation).or_insert((span.file, revision));
        }
    }
    for (file, revision) in earliest.into_values() {
        if has_same_change(target, file, revision, state)? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}
