//! Reads a range of keys at the current revision, or at an earlier one that is not compacted.

use std::{cmp::Ordering, collections::BTreeMap, ops::Bound};

use super::V3Error;
use crate::{
    command::KeyRange,
    storage::{
        mvcc::{
            State,
            record::{Change, KeyRecord},
        },
        tree::Iter,
    },
    types::Revision,
};

/// The most changes of a revision that [`count_at`] visits without a search.
const SCANNED_CHANGES_MAX: usize = 128;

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
    changed: Vec<ChangedKey>,
}

/// A key that changed after the revision.
struct ChangedKey {
    /// Any version of the key; only its name is used.
    any_version: KeyRecord,
    /// The version at the revision. `None` if the key did not exist.
    old_version: Option<KeyRecord>,
}

impl RangeAtRevision {
    /// Prepares to read `keys` at `revision`, which must come from [`revision_of`]. At the current
    /// revision this does no work. Otherwise it scans all later revisions or, for a single key that
    /// has existed throughout, only that key's changes.
    pub fn new(state: &State, keys: &KeyRange, revision: Revision) -> RangeAtRevision {
        let mut range = RangeAtRevision { keys: keys.clone(), changed: Vec::new() };
        if revision == state.revision || keys.bounds().is_none() {
            return range;
        }
        if keys.is_one()
            && let Some(now) = state.key(&keys.key)
            && now.create_revision <= revision
        {
            if now.mod_revision > revision {
                let old_version = version_at(state, now, revision);
                range.changed.push(ChangedKey { any_version: now.clone(), old_version });
            }
            return range;
        }
        range.changed = changed_since(state, keys, revision);
        range
    }

    /// Returns the number of keys.
    pub fn count(&self, state: &State) -> usize {
        let Some((from, to)) = self.keys.bounds() else { return 0 };
        let now = if self.keys.is_one() {
            usize::from(state.key(&self.keys.key).is_some())
        } else {
            state.keys.count(from, to)
        };
        self.changed.iter().fold(now, |count, changed| {
            let now_exists = usize::from(state.key(changed.any_version.key()).is_some());
            count + usize::from(changed.old_version.is_some()) - now_exists
        })
    }

    /// Returns the keys in ascending order: all, or those after the key `after`.
    pub fn iter<'a>(&'a self, state: &'a State, after: Option<&[u8]>) -> RangeIter<'a> {
        let Some((from, to)) = self.keys.bounds() else { return RangeIter::default() };
        let from = after.map_or(from, Bound::Excluded);
        let first = after.map_or(0, |after| {
            self.changed.partition_point(|changed| changed.any_version.key() <= after)
        });
        let mut keys = RangeIter { changed: &self.changed[first..], ..RangeIter::default() };
        if self.keys.is_one() {
            keys.next_current = if after.is_none() { state.key(&self.keys.key) } else { None };
        } else {
            let mut current = state.keys.range(from, to);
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
        if !self.changed.is_empty() {
            return None;
        }
        let range = self.keys.bounds().map(|(from, to)| state.keys.range(from, to).rev());
        Some(range.into_iter().flatten())
    }
}

impl State {
    /// Returns a state without history in which `keys` are as they were at `revision`, which must
    /// come from [`revision_of`]. Other keys are unspecified.
    #[must_use]
    pub fn rewound(&self, keys: &KeyRange, revision: Revision) -> State {
        let mut rewound = State { keys: self.keys.clone(), revision, ..State::new(Vec::new()) };
        for ChangedKey { any_version, old_version } in
            RangeAtRevision::new(self, keys, revision).changed
        {
            match old_version {
                Some(version) => rewound.keys.insert(version),
                None => rewound.keys.remove(any_version.key()),
            };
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
    changed: &'a [ChangedKey],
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
        loop {
            let Some((first, remaining)) = self.changed.split_first() else {
                return self.take_current();
            };
            let order = self
                .next_current
                .map_or(Ordering::Greater, |current| current.key().cmp(first.any_version.key()));
            if order == Ordering::Less {
                return self.take_current();
            }
            self.changed = remaining;
            if order == Ordering::Equal {
                self.take_current(); // the key has changed since the revision
            }
            if let Some(version) = &first.old_version {
                return Some(version);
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
fn version_at(state: &State, now: &KeyRecord, revision: Revision) -> Option<KeyRecord> {
    let mut record = now;
    while record.mod_revision > revision {
        let made = state.history.get(&record.mod_revision)?;
        record = made.change_of(record.key())?.before.as_ref()?;
    }
    Some(record.clone())
}

/// Returns all keys of `keys` that changed after `revision`, in ascending order. The first change
/// after the revision contains the version before it.
fn changed_since(state: &State, keys: &KeyRange, revision: Revision) -> Vec<ChangedKey> {
    let mut changes_by_key: BTreeMap<&[u8], (&KeyRecord, Option<&KeyRecord>)> = BTreeMap::new();
    for record in state.history.range(Bound::Excluded(&revision), Bound::Unbounded) {
        let changes = record.changes[record.positions_of(keys)].iter();
        for change in changes.filter(|change| keys.contains(change.key())) {
            let old_version = change.before.as_ref();
            let Some(any_version) = old_version.or(change.after.as_ref()) else { continue };
            changes_by_key.entry(change.key()).or_insert((any_version, old_version));
        }
    }
    let changed = changes_by_key.into_values();
    changed
        .map(|(any_version, old_version)| ChangedKey {
            any_version: any_version.clone(),
            old_version: old_version.cloned(),
        })
        .collect()
}

#[cfg(test)]
mod tests;
