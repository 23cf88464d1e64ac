//! Reads a range of keys at the current revision, or at an earlier one that is not compacted.

use std::{iter, ops::Bound, sync::Arc};

use smallvec::SmallVec;

use super::V3Error;
use crate::{
    command::KeyRange,
    storage::{
        mvcc::{
            State,
            record::{Change, KeyRecord},
        },
        tree::{Item as _, Iter, preloaded},
    },
    types::Revision,
};

/// The most changes of a revision that [`count_at`] visits without a search.
const SCANNED_CHANGES_MAX: usize = 128;

/// The number of previous versions whose cache misses overlap. See [`preloaded`].
const PRELOADED_CHANGES: usize = 32;

/// Returns the revision at which a request reads: the current one if `requested` is 0 or negative.
pub fn revision_of(state: &State, requested: i64) -> Result<Revision, V3Error> {
    if requested <= 0 {
        return Ok(state.revision);
    }
    let revision = Revision(requested as u64);
    if revision > state.revision {
        return Err(V3Error::FutureRevision);
    }
    if revision < state.compacted {
        return Err(V3Error::Compacted);
    }
    Ok(revision)
}

/// The keys of a range at a revision. It stores only the differences from the state it was created
/// from, so that state must be passed to every method. It does not borrow the state, so the two can
/// be stored together.
pub struct RangeAtRevision {
    keys: KeyRange,
    /// `None` if the keys have not changed since the revision.
    later: Option<Arc<LaterChanges>>,
}

/// The changes to some keys after a revision. Each list is in key order.
struct LaterChanges {
    revision: Revision,
    /// The versions that were current at the revision, and have been replaced or deleted.
    superseded: Vec<KeyRecord>,
    /// A version for each time that a key was created.
    created: Vec<KeyRecord>,
    /// A version for each time that a key was deleted.
    deleted: Vec<KeyRecord>,
}

impl LaterChanges {
    /// Returns `None` if there are no changes.
    fn of(state: &State, keys: &KeyRange, revision: Revision) -> Option<LaterChanges> {
        let (mut superseded, mut created, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        if keys.is_one()
            && let Some(now) = state.key(&keys.key)
            && now.create_revision <= revision
            && let Some(version) = version_at(state, now, revision)
        {
            superseded.extend((now.mod_revision > revision).then_some(version));
        } else {
            for Change { before, after } in changes_after(state, keys, revision) {
                superseded.extend(before.as_ref().filter(|it| it.mod_revision <= revision));
                created.extend(after.as_ref().filter(|_| before.is_none()));
                deleted.extend(before.as_ref().filter(|_| after.is_none()));
            }
        }
        let [superseded, created, deleted] =
            [superseded, created, deleted].map(|records| sorted_by_key(&records));
        let has_changed = !superseded.is_empty() || !created.is_empty();
        has_changed.then_some(LaterChanges { revision, superseded, created, deleted })
    }
}

impl RangeAtRevision {
    /// Prepares to read `keys` at `revision`, which must come from [`revision_of`]. At the current
    /// revision this does no work. Otherwise it scans all later revisions or, for a single key that
    /// has existed throughout, only that key's changes.
    pub fn new(state: &State, keys: &KeyRange, revision: Revision) -> RangeAtRevision {
        let may_differ = revision != state.revision && keys.bounds().is_some();
        let later = may_differ.then(|| LaterChanges::of(state, keys, revision)).flatten();
        RangeAtRevision { keys: keys.clone(), later: later.map(Arc::new) }
    }

    /// Returns the part of the range from `keys.key` on, without scanning the history again. `keys` must
    /// have the same end.
    #[must_use]
    pub fn narrowed(&self, keys: KeyRange) -> RangeAtRevision {
        RangeAtRevision { keys, later: self.later.clone() }
    }

    /// Returns the number of times that a key was created after the revision, and that one was deleted.
    pub fn later_creations_and_deletions(&self) -> (usize, usize) {
        let count = |records: &[KeyRecord]| {
            records.len() - records.partition_point(|record| record.key() < &self.keys.key[..])
        };
        self.later.as_ref().map_or_default(|later| (count(&later.created), count(&later.deleted)))
    }

    /// Returns the number of keys.
    pub fn count(&self, state: &State) -> usize {
        let Some((from, to)) = self.keys.bounds() else { return 0 };
        let now = if self.keys.is_one() {
            usize::from(state.key(&self.keys.key).is_some())
        } else {
            state.keys.count(from, to)
        };
        let (created, deleted) = self.later_creations_and_deletions();
        now + deleted - created
    }

    /// Returns the keys in ascending order: all, or those after the key `after`.
    pub fn iter<'a>(&'a self, state: &'a State, after: Option<&[u8]>) -> RangeIter<'a> {
        let Some((from, to)) = self.keys.bounds() else { return RangeIter::default() };
        let mut keys = RangeIter::default();
        if let Some(later) = &self.later {
            let is_skipped = |record: &KeyRecord| match after {
                Some(after) => record.key() <= after,
                None => record.key() < &self.keys.key[..],
            };
            keys.superseded = &later.superseded[later.superseded.partition_point(is_skipped)..];
            keys.revision = Some(later.revision);
        }
        if self.keys.is_one() {
            keys.next_current = if after.is_none() { state.key(&self.keys.key) } else { None };
        } else {
            let mut current = state.keys.range(after.map_or(from, Bound::Excluded), to);
            keys.next_current = current.next();
            keys.current = Some(current);
        }
        keys
    }

    /// Returns the keys in descending order, or `None` if any have changed since the revision. The
    /// caller must then reverse the ascending order instead.
    pub fn descending<'a>(
        &'a self,
        state: &'a State,
    ) -> Option<impl Iterator<Item = &'a KeyRecord>> {
        if self.later.is_some() {
            return None;
        }
        let range = self.keys.bounds().map(|(from, to)| state.keys.range(from, to).rev());
        Some(range.into_iter().flatten())
    }
}

impl State {
    /// Returns a state that has only the current keys, and so keeps no other versions in memory.
    #[must_use]
    pub fn without_history(&self) -> State {
        State { keys: self.keys.clone(), revision: self.revision, ..State::new(Vec::new()) }
    }

    /// Returns a state without history in which `keys` are as they were at `revision`, which must
    /// come from [`revision_of`]. Other keys are unspecified.
    #[must_use]
    pub fn rewound(&self, keys: &KeyRange, revision: Revision) -> State {
        let mut rewound = State { revision, ..self.without_history() };
        if let Some(later) = RangeAtRevision::new(self, keys, revision).later {
            for version in &later.created {
                rewound.keys.remove(version.key());
            }
            for version in &later.superseded {
                rewound.keys.insert(version.clone());
            }
        }
        rewound
    }
}

/// Iterates over the keys of a [`RangeAtRevision`] in ascending order.
#[derive(Default)]
pub struct RangeIter<'a> {
    next_current: Option<&'a KeyRecord>,
    /// The remaining current keys. `None` for a single key, because a lookup is faster than a range
    /// scan.
    current: Option<Iter<'a, KeyRecord>>,
    /// Current versions that are newer than this revision are omitted. `None` if there are none.
    revision: Option<Revision>,
    superseded: &'a [KeyRecord],
}

impl<'a> RangeIter<'a> {
    fn take_current(&mut self) -> Option<&'a KeyRecord> {
        let following = self.current.as_mut().and_then(Iterator::next);
        std::mem::replace(&mut self.next_current, following)
    }
}

impl<'a> Iterator for RangeIter<'a> {
    type Item = &'a KeyRecord;

    fn next(&mut self) -> Option<&'a KeyRecord> {
        let Some(revision) = self.revision else { return self.take_current() };
        loop {
            if let Some(first) = self.superseded.first()
                && self.next_current.is_none_or(|current| first.key() <= current.key())
            {
                return self.superseded.split_off_first();
            }
            let current = self.take_current()?;
            if current.mod_revision <= revision {
                return Some(current);
            }
        }
    }
}

/// Returns the number of `keys` at `revision`, which must come from [`revision_of`]. That is
/// faster than creating a [`RangeAtRevision`], because only creations and deletions matter.
pub(super) fn count_at(state: &State, keys: &KeyRange, revision: Revision) -> usize {
    let Some((from, to)) = keys.bounds() else { return 0 };
    let alters_count = |change: &Change| change.before.is_some() != change.after.is_some();
    let (mut created, mut deleted) = (0, 0);
    for record in state.history.range(Bound::Excluded(&revision), Bound::Unbounded) {
        // A search for the keys costs more than a look at a hundred changes.
        if record.changes.len() <= SCANNED_CHANGES_MAX && !record.changes.iter().any(alters_count) {
            continue;
        }
        for change in &record.changes[record.positions_of(keys)] {
            if alters_count(change) && keys.contains(change.key()) {
                created += usize::from(change.after.is_some());
                deleted += usize::from(change.before.is_some());
            }
        }
    }
    state.keys.count(from, to) + deleted - created
}

/// Returns the version at `revision` of a key that has existed ever since.
fn version_at<'a>(
    state: &'a State,
    now: &'a KeyRecord,
    revision: Revision,
) -> Option<&'a KeyRecord> {
    let mut record = now;
    while record.mod_revision > revision {
        let made = state.history.get(&record.mod_revision)?;
        record = made.change_of(record.key())?.before.as_ref()?;
    }
    Some(record)
}

/// Returns the changes to `keys` after `revision`, oldest first.
pub(super) fn changes_after<'a>(
    state: &'a State,
    keys: &KeyRange,
    revision: Revision,
) -> impl Iterator<Item = &'a Change> {
    let records = state.history.range(Bound::Excluded(&revision), Bound::Unbounded);
    let mut changes = records.flat_map(|record| &record.changes[record.positions_of(keys)]);
    let next_batch = move || {
        let batch: SmallVec<&Change, PRELOADED_CHANGES> =
            changes.by_ref().take(PRELOADED_CHANGES).collect();
        batch.iter().filter_map(|change| change.before.as_ref()).for_each(KeyRecord::preload);
        Some(batch).filter(|batch| !batch.is_empty())
    };
    // The callers read the previous version anyway, whereas the new one would be another cache miss.
    iter::from_fn(next_batch).flatten().filter(|change| {
        keys.contains(change.before.as_ref().map_or_else(|| change.key(), KeyRecord::key))
    })
}

/// Sorts versions by their keys. Their memory is scattered, so it mostly compares copies of the bytes
/// that follow the keys' common prefix.
fn sorted_by_key(records: &[&KeyRecord]) -> Vec<KeyRecord> {
    const COPIED_BYTES: usize = size_of::<u128>();
    let mut prefix = records.first().map_or(&[][..], |record| record.key());
    for key in preloaded(records).map(KeyRecord::key) {
        if !key.starts_with(prefix) {
            prefix = &prefix[..prefix.iter().zip(key).take_while(|(a, b)| a == b).count()];
        }
    }
    let start_of = |record: &KeyRecord| {
        let (rest, mut start) = (&record.key()[prefix.len()..], [0; COPIED_BYTES]);
        let len = rest.len().min(COPIED_BYTES);
        start[..len].copy_from_slice(&rest[..len]);
        u128::from_be_bytes(start)
    };
    let mut sorted: Vec<_> = preloaded(records).map(|it| (start_of(it), it.clone())).collect();
    sorted.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key())));
    let mut records = Vec::with_capacity(sorted.len());
    records.extend(sorted.into_iter().map(|(_, record)| record));
    records
}

#[cfg(test)]
mod tests;
