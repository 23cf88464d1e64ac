//! Encodes the parts of a state that an etcd database cannot hold. The records are the same as in a
//! snapshot, but without keys. A revision has its time and action, but not its changes.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    CodecError, DIR, ENDED_TRIAL, HEAD, KEPT_CHANGE, KEY, KeyWire, LEASE, Loader, REVISION,
    RevisionWire, TAIL, TRACKING, TRIAL, Tail, buffered, dir_wire, encode_front, kept, state_of,
    trials,
};
use crate::{
    storage::{
        mvcc::{
            State,
            auth::AuthState,
            record::{Action, DirBefore, DirChange, RevisionRecord},
        },
        tree::Tree,
    },
    types::{Revision, UnixNanos},
};

/// Passes each extra record to `sink`, in order.
pub fn encode_extras<E>(state: &State, sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let mut put = buffered(sink);
    encode_front(state, &mut put)?;
    let mut revisions = 0;
    for record in state.history_from(Revision(0)) {
        // A file that the directory replaced is already among the revision's changes.
        let file = |_: &_| KeyWire { at: None, inline: None };
        put(&RevisionWire {
            kind: REVISION,
            revision: record.revision,
            time: record.time,
            action: record.action as u8,
            refresh: record.refresh,
            changes: Vec::new(),
            dir: record.dir.as_ref().map(|change| dir_wire(change, file)),
        })?;
        revisions += 1;
    }
    let (leases, dirs) = (state.leases.len() as u64, state.dirs.len() as u64);
    let kept = kept::encode(state, &mut put)?;
    trials::encode(state, &mut put)?;
    put(&Tail { kind: TAIL, leases, dirs, revisions, keys: 0, kept })
}

/// The parts of a revision that its changes do not describe.
pub struct RevisionExtras {
    time: UnixNanos,
    action: Action,
    refresh: bool,
    dir: Option<Box<DirChange>>,
    /// True if the directory replaced a file.
    replaced_file: bool,
}

impl RevisionExtras {
    /// Adds these parts to `record`.
    pub fn complete(self, record: &mut RevisionRecord) {
        record.time = self.time;
        record.refresh = self.refresh;
        if record.action != Action::Txn {
            // The changes of a `Txn` are not in the order that other actions imply.
            record.action = self.action;
        }
        record.dir = self.dir.map(|mut dir| {
            if self.replaced_file {
                let file = record.changes.iter().find(|change| change.key() == &dir.path[..]);
                dir.before = file.and_then(|file| file.before.clone()).map(DirBefore::File);
            }
            dir
        });
    }
}

/// Loads the records of [`encode_extras`].
#[derive(Default)]
pub struct ExtrasLoader {
    front: Loader,
    revisions: BTreeMap<Revision, RevisionExtras>,
}

impl ExtrasLoader {
    /// Adds the next record.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        let front = &mut self.front;
        match bytes.get(1) {
            Some(&REVISION) if front.head.is_some() && front.tail.is_none() => {}
            Some(&(HEAD | LEASE | DIR | TRACKING | KEPT_CHANGE | TRIAL | ENDED_TRIAL | TAIL)) => {
                return front.push(bytes);
            }
            Some(&KEY) => return Err(front.misplaced("is a key, which is not allowed here")),
            _ => return Err(front.misplaced("is not allowed here")),
        }
        let wire: RevisionWire<'_> = rmp_serde::from_slice(bytes)
            .map_err(|source| CodecError::Malformed { number: front.number, source })?;
        let action = Action::from_number(wire.action)
            .ok_or_else(|| front.misplaced("has an unknown action"))?;
        let replaced_file = wire.dir.as_ref().is_some_and(|dir| dir.before_file.is_some());
        let dir = wire.dir.map(|dir| {
            Box::new(DirChange {
                path: dir.path,
                after: dir.after.map(Into::into),
                before: dir.before_dir.map(|before| DirBefore::Dir(before.into())),
                removed_dirs: dir.removed_dirs,
            })
        });
        let extras =
            RevisionExtras { time: wire.time, action, refresh: wire.refresh, dir, replaced_file };
        if self.revisions.insert(wire.revision, extras).is_some() {
            return Err(front.misplaced("has the revision of an earlier record"));
        }
        front.number += 1;
        Ok(())
    }

    /// Returns the users and roles, which are known after the first record.
    pub fn auth(&self) -> Option<Arc<AuthState>> {
        self.front.head.as_ref().map(|head| state_of(head).auth)
    }

    /// Returns the state without keys or history, and the extras of each revision.
    pub fn finish(self) -> Result<(State, BTreeMap<Revision, RevisionExtras>), CodecError> {
        let Loader { head: Some(head), tail: Some(tail), leases, dirs, kept, trials, .. } =
            self.front
        else {
            return Err(CodecError::Incomplete);
        };
        let found = [leases.len(), dirs.len(), self.revisions.len(), 0];
        if found.map(|count| count as u64) != [tail.leases, tail.dirs, tail.revisions, tail.keys]
            || kept.as_ref().map(|it| it.count() as u64) != tail.kept
            || !head.has_trials(&trials)
        {
            let what = "has counts that do not match the records";
            return Err(CodecError::Misplaced { number: self.front.number, what });
        }
        let mut state = State {
            leases: Tree::from_sorted(leases),
            kept: kept.map(Arc::new),
            trials: Arc::new(trials),
            ..state_of(&head)
        };
        for dir in dirs {
            state.put_dir(dir);
        }
        Ok((state, self.revisions))
    }
}
