//! Groups watch events by revision, and batches revisions into transactions.

use std::collections::{HashSet, VecDeque};

use prost::Message as _;

use super::{
    cluster::{MERGED_KEY, POSITION_KEY, Position, is_own_key},
    operations::{delete, key_of, put},
};
use crate::rpc::api::{
    etcdserverpb::RequestOp,
    mvccpb::{Event, event::EventType},
};

/// The size limit for a transaction that spans several revisions.
const TRANSACTION_BYTES: usize = 512 << 10;

/// The changes of one revision or of several consecutive revisions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChangeSet {
    /// The last revision.
    pub revision: i64,
    /// The operations that apply the changes, each on a different key.
    pub operations: Vec<RequestOp>,
    /// The encoded size of the operations.
    pub bytes: usize,
    /// The latest run of the reverse migration among these revisions, or 0 if there is none.
    pub mirrored_by: i64,
    /// Whether a client made the changes at the target.
    pub is_merged: bool,
}

/// Buffers events until their revision is complete.
#[derive(Default)]
pub struct Revisions {
    /// The highest revision that has been added.
    latest: i64,
    complete: VecDeque<ChangeSet>,
    last: Option<ChangeSet>,
    /// Whether the most recent events arrived in a fragment.
    is_fragment: bool,
}

impl Revisions {
    /// Creates a buffer for the revisions after `revision`.
    pub fn after(revision: i64) -> Revisions {
        Revisions { latest: revision, ..Revisions::default() }
    }

    /// Completes all revisions up to `revision`. Those without events, such as the creation of a v2
    /// directory, get empty change sets, so that the target's revision advances in step.
    pub fn complete_up_to(&mut self, revision: i64) {
        self.finish();
        let empty = |revision| ChangeSet { revision, ..ChangeSet::default() };
        self.complete.extend((self.latest + 1..=revision).map(empty));
        self.latest = self.latest.max(revision);
    }

    /// Adds the events of a response.
    pub fn add(&mut self, events: Vec<Event>, is_fragment: bool) {
        self.is_fragment = is_fragment;
        for event in events {
            let is_put = event.r#type() == EventType::Put;
            let key_value = event.kv.unwrap_or_default();
            let revision = key_value.mod_revision;
            if revision != self.latest {
                self.complete_up_to(revision - 1);
                self.latest = revision;
            }
            let last = self.last.get_or_insert_with(ChangeSet::default);
            last.revision = revision;
            if is_own_key(&key_value.key) {
                if is_put && key_value.key == POSITION_KEY {
                    last.mirrored_by = Position::parse(&key_value).run.max(1);
                }
                last.is_merged |= is_put && key_value.key == MERGED_KEY;
                continue;
            }
            let operation = if is_put { put(key_value) } else { delete(key_value.key) };
            last.operations.push(operation);
        }
    }

    /// Whether the last revision is only waiting for [`finish`](Self::finish).
    pub fn is_waiting(&self) -> bool {
        self.last.is_some() && !self.is_fragment
    }

    /// Completes the last revision after no further events have arrived for a while.
    pub fn finish(&mut self) {
        let Some(mut changes) = self.last.take() else { return };
        if changes.mirrored_by != 0 || changes.is_merged {
            changes.operations.clear(); // the target already has these changes
        }
        // etcd's check for duplicate keys misses some transactions, such as a put followed by an
        // open-ended delete. Only the last change of each key can be replayed.
        let mut seen = HashSet::new();
        changes.operations.reverse();
        changes.operations.retain(|operation| seen.insert(key_of(operation).to_vec()));
        changes.operations.reverse();
        changes.bytes = changes.operations.iter().map(RequestOp::encoded_len).sum();
        self.complete.push_back(changes);
    }

    /// Returns the number of complete revisions.
    pub fn len(&self) -> usize {
        self.complete.len()
    }

    /// Takes the changes of the next revision, or of as many revisions as fit in a transaction of
    /// `operations_max` operations. A transaction never has two changes to the same key.
    pub fn take(&mut self, operations_max: Option<usize>) -> Option<ChangeSet> {
        let mut taken = self.complete.pop_front()?;
        let Some(operations_max) = operations_max else { return Some(taken) };
        let mut keys: HashSet<&[u8]> = HashSet::new();
        let mut count = 0;
        let mut operations = taken.operations.len();
        let mut bytes = taken.bytes;
        keys.extend(taken.operations.iter().map(key_of));
        for next in &self.complete {
            operations += next.operations.len();
            bytes += next.bytes;
            let fits = operations <= operations_max && bytes <= TRANSACTION_BYTES;
            if !fits || next.operations.iter().any(|it| !keys.insert(key_of(it))) {
                break;
            }
            count += 1;
        }
        drop(keys);
        for next in self.complete.drain(..count) {
            taken.revision = next.revision;
            taken.operations.extend(next.operations);
            taken.bytes += next.bytes;
            taken.mirrored_by = taken.mirrored_by.max(next.mirrored_by);
        }
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::api::mvccpb::KeyValue;

    fn event(key: &'static str, revision: i64) -> Event {
        let kv =
            KeyValue { key: key.into(), mod_revision: revision, version: 1, ..KeyValue::default() };
        Event { kv: Some(kv), ..Event::default() }
    }

    fn keys(changes: Option<ChangeSet>) -> String {
        let changes = changes.unwrap();
        let keys = changes.operations.iter().map(|it| String::from_utf8_lossy(key_of(it)));
        format!("{}: {}", changes.revision, keys.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn events_of_one_revision_stay_together_across_responses() {
        let mut revisions = Revisions::after(4);
        revisions.add(vec![event("a", 5), event("b", 5)], true);
        assert!(!revisions.is_waiting());
        revisions.add(vec![event("c", 5), event("a", 6)], false);
        assert_eq!(keys(revisions.take(None)), "5: a b c");
        assert_eq!(revisions.take(None), None);
        assert!(revisions.is_waiting());
        revisions.finish();
        assert_eq!(keys(revisions.take(None)), "6: a");
    }

    #[test]
    fn revisions_share_a_transaction_unless_they_change_the_same_key() {
        let mut revisions = Revisions::after(4);
        revisions.add(vec![event("a", 5), event("b", 6), event("a", 7), event("c", 8)], false);
        revisions.finish();
        assert_eq!(keys(revisions.take(Some(10))), "6: a b");
        assert_eq!(keys(revisions.take(Some(1))), "7: a");
        assert_eq!(keys(revisions.take(Some(10))), "8: c");
    }

    #[test]
    fn revisions_without_events_are_empty() {
        let mut revisions = Revisions::after(4);
        revisions.add(vec![event("a", 6), event("a", 6)], false);
        revisions.complete_up_to(7);
        for expected in ["5: ", "6: a", "7: "] {
            assert_eq!(keys(revisions.take(None)), expected);
        }
        assert_eq!(revisions.take(None), None);
    }

    #[test]
    fn changes_from_the_other_direction_are_recognized() {
        let mut revisions = Revisions::after(4);
        revisions.add(vec![event("b", 5), event("a", 6), event("callboard/migration", 6)], false);
        revisions.finish();
        let changes = revisions.take(Some(10));
        assert_ne!(changes.as_ref().unwrap().mirrored_by, 0);
        assert_eq!(keys(changes), "6: b");
    }
}
