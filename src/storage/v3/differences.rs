//! Compares tracked keys at two revisions, which may have been compacted.

use std::ops::Bound;

use bytes::Bytes;

use super::{change_list::Selection, purged::may_be_purged};
use crate::{
    storage::mvcc::{
        State,
        kept::{After, Before, KeptVersions, Stamp},
        record::KeyRecord,
    },
    types::{Revision, UnixNanos},
};

/// The reason that the keys at a revision are not completely known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnknownState {
    /// Some of the keys are not tracked.
    Untracked,
    /// The versions of these keys or prefixes begin at these later revisions, the latest first.
    Discarded(Vec<(Revision, Bytes)>),
    /// The single key had a lease or a TTL.
    Expiring,
}

/// How a key differs between two revisions.
#[derive(Clone, Debug, PartialEq)]
pub enum Difference {
    Same,
    /// The key at each revision.
    Changed([Option<KeyRecord>; 2]),
    /// The key is permanent at one revision, and has an unknown value that expires at the other.
    Expiring,
}

/// A key at a revision.
enum Found {
    Absent,
    Permanent(KeyRecord),
    /// The key had a lease or a TTL. Its value is known only if the history or the current key has it.
    Expiring(Option<KeyRecord>),
}

/// The keys of a selection at two revisions.
pub struct Comparison<'a> {
    state: &'a State,
    kept: &'a KeptVersions,
    keys: &'a Selection,
    /// Each revision, and its keys if it has not been compacted.
    sides: [(Revision, Option<State>); 2],
}

impl<'a> Comparison<'a> {
    /// Prepares to compare two revisions, neither of which is in the future.
    pub fn new(
        state: &'a State,
        keys: &'a Selection,
        revisions: [Revision; 2],
    ) -> Result<Comparison<'a>, UnknownState> {
        let kept =
            state.kept().filter(|_| keys.is_tracked(state)).ok_or(UnknownState::Untracked)?;
        let sides = revisions.map(|revision| {
            (
                revision,
                (revision >= state.compacted).then(|| state.rewound(&keys.range(), revision)),
            )
        });
        Ok(Comparison { state, kept, keys, sides })
    }

    /// Checks that [`Self::after`] would find every difference, and names the keys and prefixes
    /// that limit the past. Reads all of the keys that have changes.
    pub fn check_complete(&self) -> Result<(), UnknownState> {
        let oldest = self.changed_keys(None).filter_map(|key| {
            Some((self.kept.change(self.kept.of_key(key)?.ids[0])?.known_from(), key))
        });
        self.check_from(self.prefix_limits().chain(oldest))
    }

    /// Like [`Self::check_complete`], but checks only that no key without changes can differ.
    pub fn check_prefixes(&self) -> Result<(), UnknownState> {
        self.check_from(self.prefix_limits())
    }

    /// Returns the keys after `start` that are known to have changed, in ascending order.
    pub fn after(
        &self,
        start: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Result<Difference, UnknownState>)> {
        let single = (!self.keys.is_prefix && start.is_none()).then_some(&self.keys.key[..]);
        let keys = single.into_iter().chain(self.changed_keys(start));
        keys.map(|key| (key, self.compare(key)))
    }

    /// Returns the keys of a prefix that have changes. No other permanent key has changed.
    fn changed_keys(&self, start: Option<&[u8]>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let keys = self.keys;
        let start = start.filter(|start| **start >= keys.key[..]);
        let entries = self.kept.keys(start.map_or(Bound::Included(&keys.key), Bound::Excluded));
        entries.map(|entry| &*entry.key).take_while(|key| keys.is_prefix && keys.contains(key))
    }

    fn prefix_limits(&self) -> impl Iterator<Item = (Revision, &'a [u8])> + use<'a> {
        let keys = self.keys;
        let prefixes = self.kept.prefixes_for(&keys.key).filter(|_| keys.is_prefix);
        prefixes.map(|it| (it.complete_from.revision, &it.prefix[..]))
    }

    fn check_from(
        &self,
        limits: impl Iterator<Item = (Revision, &'a [u8])>,
    ) -> Result<(), UnknownState> {
        let compacted = self.sides.iter().filter(|side| side.1.is_none()).map(|side| side.0).min();
        let limits = limits.filter(|limit| compacted.is_some_and(|revision| revision < limit.0));
        let mut limits: Vec<_> = limits.map(|it| (it.0, Bytes::copy_from_slice(it.1))).collect();
        limits.sort_unstable_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
        if limits.is_empty() { Ok(()) } else { Err(UnknownState::Discarded(limits)) }
    }

    fn compare(&self, key: &[u8]) -> Result<Difference, UnknownState> {
        let [first, second] = self.sides.each_ref().map(|(revision, keys)| match keys {
            Some(keys) if keys.key(key).is_some_and(|it| may_be_purged(self.state, it)) => {
                Err(discarded(key, self.kept.purged_at))
            }
            Some(keys) => Ok(self.classify(keys.key(key), *revision == self.state.revision)),
            None => self.find(key, *revision),
        });
        let sides = [first?, second?];
        if self.keys.is_prefix && !sides.iter().any(|it| matches!(it, Found::Permanent(_))) {
            return Ok(Difference::Same);
        }
        if sides.iter().any(|it| matches!(it, Found::Expiring(None))) {
            return if self.keys.is_prefix {
                Ok(Difference::Expiring)
            } else {
                Err(UnknownState::Expiring)
            };
        }
        let records = sides.map(|found| match found {
            Found::Absent => None,
            Found::Permanent(record) => Some(record),
            Found::Expiring(record) => record,
        });
        let [first, second] =
            records.each_ref().map(|it| it.as_ref().map(|it| (it.value(), it.lease)));
        Ok(if first == second { Difference::Same } else { Difference::Changed(records) })
    }

    /// The TTLs of the directories are known only for a current key.
    fn classify(&self, record: Option<&KeyRecord>, is_current: bool) -> Found {
        match record.cloned() {
            None => Found::Absent,
            Some(it) if it.lease.0 != 0 || (is_current && self.state.expires(&it)) => {
                Found::Expiring(Some(it))
            }
            Some(record) => Found::Permanent(record),
        }
    }

    /// Returns a key at a compacted revision. Its value is exact, but a later write of the same value
    /// may have changed its revisions.
    fn find(&self, key: &[u8], revision: Revision) -> Result<Found, UnknownState> {
        let ids = self.kept.of_key(key).map_or(&[][..], |entry| &entry.ids);
        let at = ids.partition_point(|id| id.revision <= revision);
        let change = |at: usize| self.kept.change(*ids.get(at)?);
        let (last, next) = (at.checked_sub(1).and_then(change), change(at));
        let is_just_before = next.is_some_and(|next| next.id.revision == revision.next());
        let found = match next.map(|next| &next.before) {
            None => self.classify(self.state.key(key), true),
            Some(Before::Value(record)) => Found::Permanent(record.clone()),
            Some(Before::Absent) if is_just_before => return Ok(Found::Absent),
            Some(Before::Absent) => Found::Absent,
            Some(Before::Expiring | Before::Erased) => Found::Expiring(None),
        };
        if let Found::Permanent(record) | Found::Expiring(Some(record)) = &found
            && record.mod_revision <= revision
        {
            return Ok(found);
        }
        let of_prefix = self.kept.prefix_of(key).map(|it| it.complete_from.revision);
        let known_from = of_prefix.max(change(0).map(|it| it.known_from())).unwrap_or_default();
        if revision < known_from {
            return Err(discarded(key, known_from));
        }
        let may_have_expired = last.is_some_and(|last| matches!(last.after, After::Expiring(_)));
        Ok(match found {
            Found::Permanent(_) => found,
            Found::Absent if !may_have_expired => found,
            Found::Absent | Found::Expiring(_) => Found::Expiring(None),
        })
    }
}

fn discarded(key: &[u8], known_from: Revision) -> UnknownState {
    UnknownState::Discarded(vec![(known_from, Bytes::copy_from_slice(key))])
}

/// Returns the last revision that the kept versions place at or before `time`. If a later change to a
/// tracked key precedes that time too, it has been discarded, which a [`Comparison`] notices.
pub fn last_kept_until(state: &State, time: UnixNanos) -> Option<Stamp> {
    let kept = state.kept()?;
    let of_changes = kept.changes(Bound::Unbounded).flat_map(|it| [it.previous, it.stamp()]);
    let stamps = of_changes.chain(kept.prefixes().iter().map(|it| it.complete_from));
    stamps.filter(|stamp| stamp.time <= time && stamp.revision.0 > 0).max()
}
