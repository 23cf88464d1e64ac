//! Lists the changes to a key or prefix, newest first. Those of a tracked key come from its kept
//! versions, and those of other keys from the history.

use std::{iter, ops::Bound};

use bytes::Bytes;

use super::purged::{may_be_purged, uncompacted_purge};
use crate::{
    command::KeyRange,
    storage::mvcc::{
        State,
        kept::{After, Before, ChangeId, KeptChange, KeptVersions},
        record::{KeyHead, KeyRecord, RevisionRecord},
    },
    types::{Revision, UnixNanos},
};

/// A key, or all keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    pub key: Bytes,
    pub is_prefix: bool,
}

impl Selection {
    pub fn range(&self) -> KeyRange {
        if self.is_prefix {
            KeyRange::of_prefix(&self.key)
        } else {
            KeyRange::one(self.key.clone())
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }

    /// Returns whether all of the keys are tracked.
    pub fn is_tracked(&self, state: &State) -> bool {
        state.kept().is_some_and(|kept| kept.prefix_of(&self.key).is_some())
    }

    /// Returns whether any of the keys is tracked.
    pub fn has_tracked_keys(&self, state: &State) -> bool {
        let overlaps = |kept: &KeptVersions| kept.prefixes_for(&self.key).next().is_some();
        self.is_tracked(state) || (self.is_prefix && state.kept().is_some_and(overlaps))
    }

    /// Returns whether the history is known to have purged values of any of the keys.
    pub fn has_purged_keys(&self, state: &State) -> bool {
        let purges = state.kept().into_iter().flat_map(|kept| kept.purges.starting_at(&self.key));
        purges.take_while(|it| self.contains(&it.key)).any(|it| it.revision > state.compacted)
    }
}

/// A change to a key.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedChange<'a> {
    pub id: ChangeId,
    /// 0 if it is unknown.
    pub time: UnixNanos,
    pub user: Option<&'a str>,
    pub key: &'a [u8],
    /// `Erased` also stands for a value that is unknown.
    pub before: Before,
    /// The new version and its value, or `None` for a deletion.
    pub after: Option<(KeyHead, &'a [u8])>,
}

/// Returns the changes that precede `end`, newest first. A single key's list ends with the value that
/// its oldest change has replaced, unless that value's change was discarded.
pub fn list_changes<'a>(
    state: &'a State,
    keys: &'a Selection,
    end: ChangeId,
) -> Box<dyn Iterator<Item = ListedChange<'a>> + 'a> {
    let kept = state.kept().filter(|_| keys.has_tracked_keys(state));
    match kept {
        Some(kept) if !keys.is_prefix => {
            let entry = kept.of_key(&keys.key);
            let ids = entry.map_or(&[][..], |entry| &entry.ids);
            let changes = ids.iter().filter_map(|&id| kept.change(id));
            let permanent = state.key(&keys.key).filter(|record| !state.expires(record));
            let first = match changes.clone().next() {
                None => permanent,
                Some(oldest) => match &oldest.before {
                    Before::Value(record) if oldest.previous.revision.0 == 0 => Some(record),
                    _ => None,
                },
            };
            // Only the history has what has happened since the key was last permanent.
            let start = entry.map_or(Revision(0), |entry| entry.newest.id.revision.next());
            let later = permanent.is_none().then(|| in_history(state, keys, start, end));
            let changes = changes.rev().filter_map(|change| of_kept(state, kept, change));
            let changes = changes.chain(first.map(of_version)).filter(move |it| it.id < end);
            Box::new(later.into_iter().flatten().chain(changes))
        }
        None if !keys.is_prefix => Box::new(in_history(state, keys, Revision(0), end)),
        _ if keys.is_tracked(state) => Box::new(merged(state, kept, keys, Revision(u64::MAX), end)),
        _ => Box::new(merged(state, kept, keys, Revision(0), end)),
    }
}

/// Removes the purged values from a change in the history.
fn unless_purged<'a>(state: &State, mut change: ListedChange<'a>) -> Option<ListedChange<'a>> {
    if uncompacted_purge(state).is_none() {
        return Some(change);
    }
    if matches!(&change.before, Before::Value(record) if may_be_purged(state, record)) {
        change.before = Before::Erased;
    }
    let after = change.after.clone().map(|(head, value)| KeyRecord::new(change.key, value, head));
    (!after.is_some_and(|record| may_be_purged(state, &record))).then_some(change)
}

/// Returns the changes to a single key from `start` onward, without regard to its kept versions.
fn in_history<'a>(
    state: &'a State,
    keys: &'a Selection,
    start: Revision,
    end: ChangeId,
) -> impl Iterator<Item = ListedChange<'a>> {
    let first = iter::once_with(move || {
        let record = match state.history_from(start).find_map(|it| it.change_of(&keys.key)) {
            Some(oldest) => oldest.before.as_ref()?,
            None => state.key(&keys.key)?,
        };
        unless_purged(state, of_version(record)).filter(|it| it.id.revision >= start && it.id < end)
    });
    merged(state, None, keys, start, end).chain(first.flatten())
}

/// Walks the kept versions and the history from `start` in step, so that a page costs no more than the
/// revisions that it spans.
fn merged<'a>(
    state: &'a State,
    kept: Option<&'a KeptVersions>,
    keys: &'a Selection,
    start: Revision,
    end: ChangeId,
) -> impl Iterator<Item = ListedChange<'a>> {
    let range = keys.range();
    let oldest = start.max(state.oldest_revision());
    let records = state.history.range(Bound::Included(&oldest), Bound::Included(&end.revision));
    let recent = records.rev().flat_map(move |record| {
        let mut positions = record.positions_of(&range);
        if record.revision == end.revision {
            positions.end = positions.end.min(end.position as usize);
        }
        let id = |position| ChangeId { revision: record.revision, position: position as u32 };
        positions.rev().map(move |position| (id(position), record))
    });
    let mut recent = recent.peekable();
    let older = kept.into_iter().flat_map(move |kept| kept.changes(Bound::Excluded(&end)).rev());
    let mut older = older.peekable();
    let next = move || {
        if recent.peek().map(|it| it.0) > older.peek().map(|it| it.id) {
            let change = recent.next().map(|(id, record)| of_recent(record, id))?;
            let is_listed = keys.contains(change.key)
                && kept.is_none_or(|kept| kept.prefix_of(change.key).is_none());
            return Some(if is_listed { unless_purged(state, change) } else { None });
        }
        let change = older.next()?;
        Some(kept.filter(|_| keys.contains(&change.key)).and_then(|it| of_kept(state, it, change)))
    };
    iter::from_fn(next).flatten()
}

fn of_kept<'a>(
    state: &'a State,
    kept: &'a KeptVersions,
    change: &'a KeptChange,
) -> Option<ListedChange<'a>> {
    let after = match change.after {
        After::Deleted => None,
        After::Expiring(ref record) => Some((KeyHead::clone(record), record.value())),
        After::Permanent { create_revision, version } => {
            let mod_revision = change.id.revision;
            let head = KeyHead { create_revision, mod_revision, version, ..KeyHead::default() };
            Some((head, state.written_by(kept, change)?.value()))
        }
    };
    let (id, time, user, key) = (change.id, change.time, change.user.as_deref(), &*change.key);
    Some(ListedChange { id, time, user, key, before: change.before.clone(), after })
}

fn of_recent(record: &RevisionRecord, id: ChangeId) -> ListedChange<'_> {
    let change = &record.changes[id.position as usize];
    ListedChange {
        id,
        time: record.time,
        user: None,
        key: change.key(),
        before: change.before.clone().map_or(Before::Absent, Before::Value),
        after: change.after.as_ref().map(|it| (KeyHead::clone(it), it.value())),
    }
}

/// Describes the change that wrote a version, of which nothing else is left.
fn of_version(record: &KeyRecord) -> ListedChange<'_> {
    ListedChange {
        id: ChangeId { revision: record.mod_revision, position: record.sub() },
        time: UnixNanos(0),
        user: None,
        key: record.key(),
        before: Before::Erased,
        after: Some((KeyHead::clone(record), record.value())),
    }
}
