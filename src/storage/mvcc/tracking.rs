//! Applies `callboard track`, and decides which changes of a revision are kept. See
//! docs/internals/tracking.md.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{
    State,
    kept::{After, Before, ChangeId, KeptChange, KeptVersions, Stamp, TrackedPrefix},
    purges::Purges,
    record::{Action, Change, DirBefore, DirRecord, KeyRecord, RevisionRecord},
    watch::{ancestors, is_tree_key},
};
use crate::{command::TrackingChange, storage::tree::Tree, types::UnixNanos};

/// The most versions that a key can keep. Each write copies the list of their IDs.
const VERSIONS_MAX: u64 = 1000;
/// The most tracked prefixes, and their length. Each write is compared with them.
const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 1024;

/// The reason that a [`TrackingChange`] is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrackingError {
    #[error("the number of versions must be between 1 and {VERSIONS_MAX}")]
    InvalidVersions,
    #[error("the size limit must be at least one byte")]
    InvalidLimit,
    #[error("at most {PREFIXES_MAX} prefixes can be tracked; track a shorter prefix instead")]
    TooManyPrefixes,
    #[error("a tracked prefix can have at most {PREFIX_BYTES_MAX} bytes")]
    PrefixTooLong,
    #[error("this is not a tracked prefix; `callboard track` lists them")]
    UnknownPrefix,
    #[error("this key is not tracked; to erase its earlier values, track it first")]
    UntrackedKey,
    #[error("no further prefix can be tracked during the NOSPACE alarm")]
    NoSpace,
    #[error("an open deployment has this key and its previous value; wait until it has ended")]
    OpenTrial,
}

/// The v2 directories at some revision.
pub(crate) type Directories = Tree<Arc<DirRecord>>;

/// Returns whether a key has a lease, or is in a directory with a TTL.
fn expires(record: &KeyRecord, dirs: &Directories) -> bool {
    let has_ttl = |path| dirs.get(path).is_some_and(|dir| dir.lease.0 != 0);
    record.lease.0 != 0
        || (!dirs.is_empty() && ancestors(record.key()).any(has_ttl) && is_tree_key(record.key()))
}

/// A revision, with what its record does not say.
struct Written<'a> {
    record: &'a RevisionRecord,
    user: Option<&'a str>,
    dirs_before: &'a Directories,
    dirs_after: &'a Directories,
}

impl State {
    /// Returns the kept versions. `None` if the cluster has never tracked anything.
    pub fn kept(&self) -> Option<&KeptVersions> {
        self.kept.as_deref()
    }

    /// Returns whether a current key has a lease, or is in a directory with a TTL.
    pub fn expires(&self, record: &KeyRecord) -> bool {
        expires(record, &self.dirs)
    }

    /// Returns a version with the value that a change has written to a permanent key.
    pub fn written_by<'a>(
        &'a self,
        kept: &'a KeptVersions,
        change: &KeptChange,
    ) -> Option<&'a KeyRecord> {
        let ids = &kept.of_key(&change.key)?.ids;
        let Some(&next) = ids.get(ids.partition_point(|id| *id <= change.id)) else {
            return self.key(&change.key);
        };
        if let Before::Value(record) = &kept.change(next)?.before { Some(record) } else { None }
    }

    /// Checks that a change to the tracking is valid.
    pub fn check_tracking(&self, change: &TrackingChange) -> Result<(), TrackingError> {
        let prefixes = self.kept().map_or(&[][..], KeptVersions::prefixes);
        let is_listed = |prefix: &Bytes| prefixes.iter().any(|it| it.prefix == prefix);
        Err(match change {
            TrackingChange::Start { versions, .. } if !(1..=VERSIONS_MAX).contains(versions) => {
                TrackingError::InvalidVersions
            }
            TrackingChange::Start { prefix, .. } if is_listed(prefix) => return Ok(()),
            TrackingChange::Start { prefix, .. } if prefix.len() > PREFIX_BYTES_MAX => {
                TrackingError::PrefixTooLong
            }
            TrackingChange::Start { .. } if prefixes.len() >= PREFIXES_MAX => {
                TrackingError::TooManyPrefixes
            }
            TrackingChange::Start { .. } if self.is_full() => TrackingError::NoSpace,
            TrackingChange::Stop { prefix } if !is_listed(prefix) => TrackingError::UnknownPrefix,
            TrackingChange::Purge { key }
                if !prefixes.iter().any(|it| key.starts_with(&it.prefix)) =>
            {
                TrackingError::UntrackedKey
            }
            TrackingChange::Purge { key } if self.trials().of_key(key).is_some() => {
                TrackingError::OpenTrial
            }
            TrackingChange::Limit { bytes: 0 } => TrackingError::InvalidLimit,
            _ => return Ok(()),
        })
    }

    /// Applies a change that was proposed at `time`. Returns the number of versions that it has
    /// discarded.
    pub(crate) fn change_tracking(
        &mut self,
        change: &TrackingChange,
        time: UnixNanos,
    ) -> Result<usize, TrackingError> {
        self.check_tracking(change)?;
        let mut kept = self.kept().cloned().unwrap_or_default();
        let mut count = kept.count();
        let search = |prefix| kept.prefixes.binary_search_by(|it| it.prefix.cmp(prefix));
        match change {
            &TrackingChange::Start { ref prefix, versions } => {
                let enclosing = kept.prefix_of(prefix).map(|it| it.complete_from);
                let complete_from = enclosing.unwrap_or(Stamp { revision: self.revision, time });
                let tracked = TrackedPrefix { prefix: prefix.clone(), versions, complete_from };
                match search(prefix) {
                    Ok(at) => Arc::make_mut(&mut kept.prefixes)[at] = tracked,
                    Err(at) => kept.splice_prefix(at, Some(tracked)),
                }
                if enclosing.is_none() {
                    self.keep_history(&mut kept, prefix);
                    count = kept.count();
                }
                kept.enforce_versions(prefix);
            }
            TrackingChange::Stop { prefix } => {
                let at = search(prefix).map_err(|_| TrackingError::UnknownPrefix)?;
                let complete_from = kept.prefixes[at].complete_from;
                kept.splice_prefix(at, None);
                if let Some(enclosing) = kept.position_of(prefix) {
                    kept.forget_before(enclosing, complete_from);
                }
                kept.enforce_versions(prefix);
            }
            TrackingChange::Purge { key } => {
                if kept.purged_at <= self.compacted {
                    kept.purges = Purges::new(kept.purged_at); // the history has none of their values
                }
                kept.purges.add(key, self.revision);
                kept.purged_at = self.revision;
                count = kept.purge(key) + kept.count();
            }
            TrackingChange::Limit { bytes } => kept.bytes_max = *bytes,
        }
        kept.enforce_size(false);
        let discarded = count - kept.count();
        self.kept = Some(Arc::new(kept));
        self.erase_purged_values();
        Ok(discarded)
    }

    /// Makes the size limit discard from the prefix that uses the most.
    pub(crate) fn discard_from_largest(&mut self) {
        Arc::make_mut(self.kept.get_or_insert_default()).discards_from_largest = true;
    }

    /// Drops the values that the compacted revision has replaced, if a purge may have erased them.
    /// Snapshots and backups would otherwise have them until a later compaction.
    pub(super) fn erase_purged_values(&mut self) {
        if self.kept().is_some_and(|kept| kept.purged_at >= self.compacted)
            && let Some(record) = &mut self.compacted_record
        {
            let changes = record.changes.iter().map(Change::without_previous_value).collect();
            // A file that the revision has replaced by a directory is in its changes too.
            let dir =
                record.dir.clone().filter(|it| !matches!(it.before, Some(DirBefore::File(_))));
            let key_order = record.key_order.clone();
            *record = Arc::new(RevisionRecord { changes, key_order, dir, ..**record });
        }
    }

    /// Keeps the changes that the history has for a new prefix since the last purge. Their users are
    /// unknown.
    fn keep_history(&self, kept: &mut KeptVersions, prefix: &[u8]) {
        let dirs = &self.dirs;
        for record in self.history_from(self.oldest_revision().max(kept.purged_at.next())) {
            let written = Written { record, user: None, dirs_before: dirs, dirs_after: dirs };
            written.keep(kept, |tracked| tracked.prefix == prefix);
        }
    }

    /// Returns what [`State::keep_changes`] needs from before an entry, or `None` if no prefix is
    /// tracked.
    pub(crate) fn directories_if_tracking(&self) -> Option<Directories> {
        self.kept().filter(|kept| !kept.prefixes.is_empty()).map(|_| self.dirs.clone())
    }

    /// Keeps the changes of a new revision to tracked keys.
    pub(crate) fn keep_changes(
        &mut self,
        record: &RevisionRecord,
        user: Option<&str>,
        dirs_before: &Directories,
    ) {
        let reclassified = self.directory_with_new_lifetime(record, dirs_before);
        let Some(kept) = &mut self.kept else { return };
        if record.changes.iter().any(|change| kept.prefix_of(change.key()).is_some()) {
            let written = Written { record, user, dirs_before, dirs_after: &self.dirs };
            written.keep(Arc::make_mut(kept), |_| true);
        }
        if let Some(folder) = reclassified {
            let positions =
                kept.prefixes_for(&folder).filter_map(|it| kept.position_of(&it.prefix));
            let stamp = Stamp { revision: record.revision, time: record.time };
            for position in positions.collect::<Vec<_>>() {
                Arc::make_mut(kept).forget_before(position, stamp);
            }
        }
    }

    /// Returns the prefix of a directory whose keys begin or cease to expire with this revision. They
    /// join or leave the tracked keys without a change of their own.
    fn directory_with_new_lifetime(
        &self,
        record: &RevisionRecord,
        dirs_before: &Directories,
    ) -> Option<Vec<u8>> {
        let change = record.dir.as_ref()?;
        let had_ttl = dirs_before.get(&change.path).is_some_and(|dir| dir.lease.0 != 0);
        if had_ttl == (change.after.as_ref()?.lease.0 != 0) {
            return None;
        }
        let folder = [&change.path[..], b"/"].concat();
        self.keys.from(&folder).next()?.key().starts_with(&folder).then_some(folder)
    }
}

impl Written<'_> {
    /// Keeps the changes to the keys whose prefix is selected.
    fn keep(&self, kept: &mut KeptVersions, is_selected: impl Fn(&TrackedPrefix) -> bool) {
        let changes = &self.record.changes;
        // A transaction can change a key repeatedly, and only its result counts.
        let mut results = BTreeMap::new();
        let is_sorted = self.record.key_order.is_none();
        if !is_sorted {
            results.extend(changes.iter().map(|change| (change.key(), change.after.as_ref())));
        }
        for (position, change) in (0..).zip(changes) {
            let key = change.key();
            let Some(tracked) = kept.prefix_of(key).filter(|it| is_selected(it)) else { continue };
            let after = if is_sorted { Some(change.after.as_ref()) } else { results.remove(key) };
            let Some(after) = after else { continue };
            let (id, versions) =
                (ChangeId { revision: self.record.revision, position }, tracked.versions);
            let entry = kept.entry(key);
            let last = entry.as_ref().map(|entry| &*entry.newest);
            let Some((before, after)) = self.sides(last, change.before.as_ref(), after) else {
                continue;
            };
            let same_user =
                last.and_then(|it| it.user.clone()).filter(|it| Some(&**it) == self.user);
            let change = KeptChange {
                id,
                time: self.record.time,
                user: same_user.or_else(|| self.user.map(Arc::from)),
                key: last.map_or_else(|| key.into(), |last| Arc::clone(&last.key)),
                previous: last.map_or_default(KeptChange::stamp),
                before,
                after,
            };
            kept.push(entry.as_ref().map_or(&[], |entry| &entry.ids), Arc::new(change), versions);
            kept.enforce_size(true);
        }
    }

    /// Returns what is kept of a change, or `None` if it is left out. `last` is the key's last change.
    fn sides(
        &self,
        last: Option<&KeptChange>,
        before: Option<&KeyRecord>,
        after: Option<&KeyRecord>,
    ) -> Option<(Before, After)> {
        // The last change needs this value, even if the key's directory has got a TTL since.
        let was_permanent = |record| {
            last.is_some_and(|last| matches!(last.after, After::Permanent { .. }))
                || !(self.record.action == Action::Expire || expires(record, self.dirs_before))
        };
        let permanent_before = before.filter(|record| was_permanent(record));
        let permanent_after = after.filter(|record| !expires(record, self.dirs_after));
        if permanent_before.map(KeyRecord::value) == permanent_after.map(KeyRecord::value) {
            return None;
        }
        let before = match (permanent_before, before) {
            (Some(record), _) => Before::Value(record.clone()),
            (None, Some(_)) => Before::Expiring,
            (None, None) => Before::Absent,
        };
        let after = match (permanent_after, after) {
            (Some(it), _) => {
                After::Permanent { create_revision: it.create_revision, version: it.version }
            }
            (None, Some(record)) => After::Expiring(record.clone()),
            (None, None) => After::Deleted,
        };
        Some((before, after))
    }
}
