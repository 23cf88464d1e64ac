//! Converts records to the nodes and events of the v2 API. The API encodes them as JSON.

use bytes::Bytes;

use callboard_common::lease_id::LeaseKind;

use crate::{
    storage::mvcc::{
        State,
        record::{Action, DirBefore, DirRecord, KeyRecord, RevisionRecord},
        watch::EventSelector,
    },
    types::{Revision, UnixNanos},
};

/// A file or directory of the v2 API.
#[derive(Clone, Debug, PartialEq)]
pub struct V2Node {
    /// The path. Empty for the root, which is returned without a path.
    pub key: Bytes,
    /// File or directory, with its contents.
    pub kind: V2Kind,
    /// When the node expires; `None` if it is permanent.
    pub expires: Option<UnixNanos>,
    /// The TTL in seconds, for a current key on a v3 lease. If `expires` has passed, the lease has
    /// been renewed, but only the leader knows the new expiry, so the node is shown with its full
    /// TTL.
    pub v3_lease_ttl: Option<u64>,
    /// `modifiedIndex`. 0 for the root.
    pub modified: Revision,
    /// `createdIndex`. 0 for the root.
    pub created: Revision,
}

/// The kind of a node, with its contents.
#[derive(Clone, Debug, PartialEq)]
pub enum V2Kind {
    /// A file. The record contains the value.
    File(KeyRecord),
    /// A file without its value: the node in a delete or expire event.
    Deleted,
    /// A directory, with its children if they were requested.
    Dir(Option<Vec<V2Node>>),
}

/// A change as the v2 API reports it, in the response to a write and in a watch.
#[derive(Clone, Debug, PartialEq)]
pub struct V2Event {
    /// The kind of change.
    pub action: Action,
    /// The node after the change.
    pub node: V2Node,
    /// The node before the change, if there was one.
    pub prev_node: Option<V2Node>,
    /// The time of the write, from which `ttl` is calculated.
    pub time: UnixNanos,
}

impl V2Event {
    pub fn from_record(record: &RevisionRecord, part: EventSelector) -> V2Event {
        let (node, prev_node) = match part {
            EventSelector::Dir => {
                let change = record.dir.as_ref().expect("the revision changes a directory");
                let prev = change.before.as_ref().map(|before| match before {
                    DirBefore::Dir(dir) => V2Node::dir(dir),
                    DirBefore::File(file) => V2Node::file(file),
                });
                let node = match &change.after {
                    Some(dir) => V2Node { modified: record.revision, ..V2Node::dir(dir) },
                    None => V2Node {
                        key: change.path.clone(),
                        kind: V2Kind::Dir(None),
                        expires: None,
                        v3_lease_ttl: None,
                        modified: record.revision,
                        created: prev.as_ref().map_or(record.revision, |node| node.created),
                    },
                };
                (node, prev)
            }
            EventSelector::Change(at) => {
                let change = &record.changes[at];
                let prev = change.before.as_ref().map(|before| V2Node::before(before, record.time));
                let node = match (&change.after, &change.before) {
                    (Some(after), _) => V2Node::file(after),
                    (None, before) => V2Node {
                        key: Bytes::copy_from_slice(change.key()),
                        kind: V2Kind::Deleted,
                        expires: None,
                        v3_lease_ttl: None,
                        modified: record.revision,
                        created: before.as_ref().map_or(record.revision, |b| b.create_revision),
                    },
                };
                (node, prev)
            }
        };
        let action = match (record.action, &node.kind) {
            (Action::Txn, V2Kind::Deleted) => Action::Delete,
            (Action::Txn, _) => Action::Set,
            (action, _) => action,
        };
        V2Event { action, node, prev_node, time: record.time }
    }

    /// Returns whether the response to this write is `201 Created`.
    pub fn created(&self) -> bool {
        match self.action {
            Action::Create => true,
            Action::Set => self.prev_node.is_none(),
            _ => false,
        }
    }
}

impl V2Node {
    pub fn file(record: &KeyRecord) -> V2Node {
        V2Node {
            key: Bytes::copy_from_slice(record.key()),
            kind: V2Kind::File(record.clone()),
            expires: Some(record.expires).filter(|at| at.0 != 0),
            v3_lease_ttl: None,
            modified: record.mod_revision,
            created: record.create_revision,
        }
    }

    /// Returns the node of a file, with the current expiry of its v3 lease.
    pub(super) fn current(state: &State, record: &KeyRecord) -> V2Node {
        let mut node = V2Node::file(record);
        if record.lease.0 != 0
            && let Some(lease) = state.lease(record.lease).filter(|lease| lease.is_v3())
        {
            (node.expires, node.v3_lease_ttl) = (Some(lease.expires), Some(lease.ttl));
        }
        node
    }

    /// Returns the node of a file as it was before an event at `time`. If it was on a v3 lease
    /// whose recorded expiry has passed, the lease had been renewed and its actual expiry is no
    /// longer known, so none is shown.
    fn before(record: &KeyRecord, time: UnixNanos) -> V2Node {
        let node = V2Node::file(record);
        let has_v2_lease = LeaseKind::of(record.key(), record.lease.0) == LeaseKind::V2;
        V2Node { expires: node.expires.filter(|&end| has_v2_lease || end > time), ..node }
    }

    /// Returns the node of a directory, without its children.
    pub fn dir(record: &DirRecord) -> V2Node {
        V2Node {
            key: record.path.clone(),
            kind: V2Kind::Dir(None),
            expires: Some(record.expires).filter(|at| at.0 != 0),
            v3_lease_ttl: None,
            modified: record.mod_revision,
            created: record.create_revision,
        }
    }
}

/// Returns the seconds until `expires`, rounded up, as in v2's `ttl`. May be 0 or negative.
pub fn ttl_left(expires: UnixNanos, now: UnixNanos) -> i64 {
    const NANOS: i64 = 1_000_000_000;
    let left = expires.0 as i64 - now.0 as i64;
    left.div_euclid(NANOS) + i64::from(left.rem_euclid(NANOS) > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_rounded_up() {
        for (left, expected) in [(1, 1), (1_000_000_000, 1), (1_000_000_001, 2), (0, 0), (-1, 0)] {
            let now = UnixNanos(50_000_000_000);
            let expires = UnixNanos((now.0 as i64 + left) as u64);
            assert_eq!(ttl_left(expires, now), expected, "{left} ns left");
        }
    }
}
