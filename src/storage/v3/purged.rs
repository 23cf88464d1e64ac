//! Recognizes the values that `track --purge` has erased, but that the history has until the next
//! compaction.
//!
//! If the member does not know the key of a purge, any value of a tracked key that was replaced by
//! then, and that the key's versions lack, counts as purged.

use super::RangeAtRevision;
use crate::{
    command::KeyRange,
    storage::mvcc::{State, kept::Before, record::KeyRecord},
    types::Revision,
};

/// Returns the revision of the last purge, unless a compaction has erased its values.
pub fn uncompacted_purge(state: &State) -> Option<Revision> {
    state.kept().map(|kept| kept.purged_at).filter(|revision| *revision > state.compacted)
}

/// Returns the last revision up to `until` that has replaced or deleted a value of `key`, or 0 if the
/// history has none. Reads the whole history.
pub fn last_replacement(state: &State, key: &[u8], until: Revision) -> Revision {
    let records = state.history_from(state.oldest_revision()).take_while(|it| it.revision <= until);
    let replacements = records.filter(|record| {
        record.changes.iter().any(|change| change.before.is_some() && change.key() == key)
    });
    replacements.map(|record| record.revision).max().unwrap_or_default()
}

/// Returns whether a purge may have erased a version that was read from the history.
pub fn may_be_purged(state: &State, version: &KeyRecord) -> bool {
    let (Some(kept), key) = (state.kept(), version.key()) else { return false };
    let is_tracked = kept.prefix_of(key).is_some() && !state.expires(version);
    let possible = is_tracked.then_some(kept.purges.unknown_until);
    let purge = kept.purges.of_key(key).max(possible).unwrap_or_default();
    if purge <= state.compacted || version.mod_revision >= purge {
        return false;
    }
    let has_value = |record: &KeyRecord| record.value() == version.value();
    let ids = kept.of_key(key).map_or(&[][..], |entry| &entry.ids);
    let mut changes = ids.iter().filter_map(|&id| kept.change(id));
    !changes.any(|change| matches!(&change.before, Before::Value(record) if has_value(record)))
        && !state.key(key).is_some_and(has_value)
        && !version_at(state, key, purge).is_some_and(|record| has_value(&record))
}

/// Returns whether a purge may have erased the value that a key had at a revision in the history.
pub fn may_be_purged_at(state: &State, key: &[u8], revision: Revision) -> bool {
    uncompacted_purge(state).is_some_and(|purge| revision < purge)
        && version_at(state, key, revision).is_some_and(|version| may_be_purged(state, &version))
}

fn version_at(state: &State, key: &[u8], revision: Revision) -> Option<KeyRecord> {
    let range = RangeAtRevision::new(state, &KeyRange::one(key.to_vec()), revision);
    range.iter(state, None).next().cloned()
}
