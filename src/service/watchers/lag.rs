//! Decides which watchers are behind: those for which the history has a change that they should
//! receive and have not been sent. A watcher of quiet keys is therefore current however old its
//! last event is, and sending an event needs no bookkeeping for other watchers.

use std::{
    collections::BTreeMap,
    ops::Bound::{Included, Unbounded},
    time::Duration,
};

use super::table::{Interest, Selection};
use crate::{
    command::KeyRange,
    storage::mvcc::{
        State,
        watch::{below, is_tree_key},
    },
    types::Revision,
};

/// The maximum number of keys that one report compares with watchers' ranges.
const STEPS_MAX: usize = 100_000_000;

/// There are so many different ranges and keys that the report would take too long.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("too many watched ranges and changed keys; use a longer prefix")]
pub struct TooExpensive;

/// The position of a watcher in the list: whether it is current, its member's ID, and its own ID.
pub type Position = (bool, u64, u64);

/// Selects watchers, and the changes that they should have been sent.
#[derive(Clone, Debug)]
pub struct LagQuery {
    pub keys: KeyRange,
    /// Later changes are ignored.
    pub revision: Revision,
    /// If set, only watchers with a change after this revision are included. All named watchers are,
    /// but only those count as rejecting.
    pub changed_after: Option<Revision>,
    /// Watches that ended within this time are included if they are behind. Unless it is zero, a named
    /// watcher that has been absent for longer is pending instead of having applied the change.
    pub disconnected_within: Duration,
    /// The position after which the page begins.
    pub after: Option<Position>,
    /// The maximum number of watchers on the page.
    pub limit: usize,
}

/// Returns a revision up to `revision` that includes all changes to `keys` until then. A member
/// that lags only in other keys has reached it.
pub fn last_change(state: &State, keys: &KeyRange, revision: Revision) -> Revision {
    if revision > state.revision {
        return revision;
    }
    let records = state.history_from(Revision(0)).take_while(|it| it.revision <= revision);
    let changing = records.filter(|it| it.changes.iter().any(|it| keys.contains(it.key())));
    changing.last().map_or(state.compacted.min(revision), |record| record.revision)
}

/// Whether a watcher receives changes to any of `keys`.
pub(super) fn watches(interest: &Interest, keys: &KeyRange) -> bool {
    interest.ranges.iter().any(|range| range.overlaps(keys))
        && (!keys.is_one() || is_visible(interest, &keys.key))
}

/// Whether the watcher's API reports a key that is in its ranges.
fn is_visible(interest: &Interest, key: &[u8]) -> bool {
    let is_hidden = |rest: &[u8]| rest.split(|&byte| byte == b'/').any(|it| it.starts_with(b"_"));
    interest.selection != Selection::V2
        || (is_tree_key(key) && !below(&interest.ranges[0].key, key).is_some_and(is_hidden))
}

/// The latest revisions that changed a key.
#[derive(Clone, Copy, Default)]
struct KeyChanges {
    put: Revision,
    deletion: Revision,
    /// Either of the two, unless it only refreshed a v2 TTL.
    v2: Revision,
}

/// Many watchers have the same keys, so results are cached by them.
type Cache<'a> = BTreeMap<(&'a [KeyRange], Selection), Revision>;

/// The changes to the requested keys.
pub(super) struct Changes<'a> {
    pub(super) state: &'a State,
    pub(super) query: &'a LagQuery,
    by_key: BTreeMap<&'a [u8], KeyChanges>,
    latest: Cache<'a>,
    latest_compacted: Cache<'a>,
    steps: usize,
}

impl<'a> Changes<'a> {
    /// Indexes the history after revision `after`.
    pub(super) fn new(state: &'a State, query: &'a LagQuery, after: Revision) -> Changes<'a> {
        let mut by_key = BTreeMap::<&[u8], KeyChanges>::new();
        let records = state.history_from(after.min(state.revision).next());
        for record in records.take_while(|record| record.revision <= query.revision) {
            for change in record.changes.iter().filter(|it| query.keys.contains(it.key())) {
                let of_key = by_key.entry(change.key()).or_default();
                if change.after.is_some() {
                    of_key.put = record.revision;
                } else {
                    of_key.deletion = record.revision;
                }
                if !record.refresh {
                    of_key.v2 = record.revision;
                }
            }
        }
        let (latest, latest_compacted) = Default::default();
        Changes { state, query, by_key, latest, latest_compacted, steps: 0 }
    }

    pub(super) fn is_behind(
        &mut self,
        interest: &'a Interest,
        sent: Revision,
        is_idle: bool,
    ) -> Result<bool, TooExpensive> {
        if sent >= self.query.revision {
            return Ok(false);
        }
        if self.state.revision < self.query.revision || self.latest(interest)? > sent {
            return Ok(true);
        }
        if is_idle || sent >= self.state.compacted {
            return Ok(false);
        }
        // The history no longer shows whether the waiting changes include one for this watcher.
        Ok(self.state.may_have_deletions_after(sent) || self.latest_put(interest)? > sent)
    }

    /// Returns the revision of the last change in the history that the watcher receives.
    pub(super) fn latest(&mut self, interest: &'a Interest) -> Result<Revision, TooExpensive> {
        let cache_key = (&interest.ranges[..], interest.selection);
        if let Some(latest) = self.latest.get(&cache_key) {
            return Ok(*latest);
        }
        let mut latest = Revision(0);
        for bounds in interest.ranges.iter().filter_map(KeyRange::bounds) {
            for (key, changes) in self.by_key.range::<[u8], _>(bounds) {
                self.steps += 1;
                let if_set = |is_set, revision| if is_set { revision } else { Revision(0) };
                latest = latest.max(match interest.selection {
                    Selection::V2 => if_set(is_visible(interest, key), changes.v2),
                    Selection::Events { puts, deletions } => {
                        if_set(puts, changes.put).max(if_set(deletions, changes.deletion))
                    }
                });
            }
        }
        self.latest.insert(cache_key, latest);
        if self.steps > STEPS_MAX { Err(TooExpensive) } else { Ok(latest) }
    }

    /// Returns the highest mod revision of the watcher's current keys.
    fn latest_put(&mut self, interest: &'a Interest) -> Result<Revision, TooExpensive> {
        let cache_key = (&interest.ranges[..], interest.selection);
        if let Some(latest) = self.latest_compacted.get(&cache_key) {
            return Ok(*latest);
        }
        let (mut latest, keys) = (Revision(0), &self.query.keys);
        for range in &interest.ranges {
            let records = self.state.keys_between(Included((&range.key).max(&keys.key)), Unbounded);
            for record in
                records.take_while(|it| range.contains(it.key()) && keys.contains(it.key()))
            {
                self.steps += 1;
                latest = latest.max(record.mod_revision);
            }
        }
        self.latest_compacted.insert(cache_key, latest);
        if self.steps > STEPS_MAX { Err(TooExpensive) } else { Ok(latest) }
    }
}
