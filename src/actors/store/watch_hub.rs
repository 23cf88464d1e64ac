//! Finds the v2 watchers affected by a revision.
//!
//! Watchers are indexed by path. An event looks up only its own path and its ancestors, so
//! unrelated watchers cost nothing.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

use super::SubscriptionId;
use crate::{
    storage::mvcc::{
        record::RevisionRecord,
        watch::{DeliveryMode, EventSelector, WatchPattern, bounds_below},
    },
    types::Revision,
};

/// After about this many events at once, a stream is left to read the rest from history. One
/// deletion can have an event for every key.
pub const EVENTS_MAX: usize = 1024;

/// A watcher of a path.
#[derive(Clone, Copy, Debug)]
struct Watcher {
    recursive: bool,
    once: bool,
    after: Revision,
}

/// The watchers of v2 paths.
#[derive(Debug, Default)]
pub struct WatchHub {
    by_path: BTreeMap<Bytes, BTreeMap<SubscriptionId, Watcher>>,
    paths: BTreeMap<SubscriptionId, Bytes>,
    /// Watchers that were removed because of [`EVENTS_MAX`].
    overflowed: Vec<SubscriptionId>,
}

impl WatchHub {
    /// Adds a watcher of events after `after`. If `once` is set, it is removed after its first
    /// event.
    pub fn add(&mut self, id: SubscriptionId, pattern: WatchPattern, after: Revision, once: bool) {
        let WatchPattern { path, recursive } = pattern;
        self.paths.insert(id, path.clone());
        let watcher = Watcher { recursive, once, after };
        self.by_path.entry(path).or_default().insert(id, watcher);
    }

    /// Removes a watcher, if present.
    pub fn remove(&mut self, id: SubscriptionId) {
        let Some(path) = self.paths.remove(&id) else { return };
        let Some(watchers) = self.by_path.get_mut(&path) else { return };
        watchers.remove(&id); // thousands may watch one path and leave together
        if watchers.is_empty() {
            self.by_path.remove(&path);
        }
    }

    /// Removes and returns all watchers.
    pub fn clear(&mut self) -> Vec<SubscriptionId> {
        self.by_path.clear();
        std::mem::take(&mut self.paths).into_keys().collect()
    }

    /// Returns the number of watchers.
    pub fn len(&self) -> usize {
        self.paths.len()
    }

    /// Returns the watched events of `record`, each with its watchers. Removes one-shot watchers
    /// that fired.
    pub fn notify(&mut self, record: &RevisionRecord) -> Vec<(EventSelector, Vec<SubscriptionId>)> {
        if record.refresh || self.by_path.is_empty() {
            return Vec::new();
        }
        let mut notified = Vec::new();
        for part in record.v2_events() {
            let mut ids = Vec::new();
            let mut served = Vec::new();
            let path = record.path_of(part);
            for end in ends_of_ancestors(path) {
                let at = if end == 0 { &b"/"[..] } else { &path[..end] };
                if let Some((at, watchers)) = self.by_path.get_key_value(at) {
                    collect(at, watchers, record, part, &mut ids, &mut served);
                }
            }
            if record.removes_dir() {
                let (from, to) = bounds_below(path);
                let below = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
                for (at, watchers) in self.by_path.range::<[u8], _>(below) {
                    collect(at, watchers, record, part, &mut ids, &mut served);
                }
            }
            if notified.len() >= EVENTS_MAX {
                self.overflowed.extend(&ids);
                served.clone_from(&ids);
            }
            for id in served {
                self.remove(id);
            }
            if !ids.is_empty() {
                notified.push((part, ids));
            }
        }
        notified
    }

    /// Returns the watchers that [`Self::notify`] has removed before their last event.
    pub fn take_overflowed(&mut self) -> Vec<SubscriptionId> {
        std::mem::take(&mut self.overflowed)
    }
}

/// Returns the lengths of the path's ancestors and of the path itself, starting with 0 for the
/// root.
fn ends_of_ancestors(path: &[u8]) -> impl Iterator<Item = usize> + '_ {
    let inner = (1..path.len()).filter(|&at| path[at] == b'/');
    let own = (path.len() > 1).then_some(path.len());
    std::iter::once(0).chain(inner).chain(own)
}

fn collect(
    at: &Bytes,
    watchers: &BTreeMap<SubscriptionId, Watcher>,
    record: &RevisionRecord,
    part: EventSelector,
    ids: &mut Vec<SubscriptionId>,
    served: &mut Vec<SubscriptionId>,
) {
    for (&id, watcher) in watchers.iter().filter(|(_, watcher)| record.revision > watcher.after) {
        let pattern = WatchPattern { path: at.clone(), recursive: watcher.recursive };
        if pattern.matches(record, part, DeliveryMode::Live) {
            ids.push(id);
            if watcher.once {
                served.push(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{V2Command, V2Op, V2Write},
        storage::{mvcc::State, v2_tree::write::V2WriteTxn},
        types::UnixNanos,
    };

    /// This would take minutes if removing a watcher required a linear search.
    #[test]
    fn many_watchers_of_one_path_come_and_go() {
        const MANY: u64 = 50_000;
        let write = V2Write { dir: false, value: Bytes::new(), ttl: None, refresh: false };
        let command = V2Command { path: b"/a".to_vec(), op: V2Op::Set(write), caller: None };
        let mut state = State::new(Vec::new());
        let record = V2WriteTxn::new(&mut state, UnixNanos(1)).apply(&command).unwrap();
        let pattern = WatchPattern { path: Bytes::from_static(b"/a"), recursive: false };
        let ids = || (0..MANY).map(SubscriptionId);
        let mut hub = WatchHub::default();
        for once in [true, false] {
            ids().for_each(|id| hub.add(id, pattern.clone(), Revision(1), once));
            let notified = hub.notify(&record);
            assert_eq!(notified.len(), 1);
            assert!(
                notified[0].1.iter().copied().eq(ids()),
                "in the order in which they were added"
            );
            assert_eq!(hub.len() as u64, if once { 0 } else { MANY });
        }
        ids().rev().for_each(|id| hub.remove(id));
        assert!(hub.paths.is_empty() && hub.by_path.is_empty());
    }
}
