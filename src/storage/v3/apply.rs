//! Applies v3 commands to a state. A command makes at most one revision, or returns an error and changes
//! nothing. Only the end of several leases makes several revisions.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{TxnOutcome, V3Error, auth, lease, txn};
use crate::{
    command::{AlarmKind, AuthChange, V3Command, V3DeleteRange, V3Op, V3Put},
    storage::{
        apply::LeaseChange,
        mvcc::{
            State,
            auth::V2AuthOutcome,
            record::{Action, Attached, Change, KeyHead, KeyRecord, RevisionRecord},
        },
    },
    types::{LeaseId, Revision, Term, UnixNanos},
};

/// The result of a v3 write.
#[derive(Clone, Debug, PartialEq)]
pub struct V3Applied {
    /// The revision after the write, for the response header.
    pub revision: Revision,
    /// The outcome, or the reason for the failure.
    pub result: Result<V3Outcome, V3Error>,
}

/// The outcome of a successful v3 write.
#[derive(Clone, Debug, PartialEq)]
pub enum V3Outcome {
    /// The previous version of the key, if requested.
    Put(Option<KeyRecord>),
    /// The number of deleted keys, and the keys themselves if requested.
    DeleteRange(u64, Vec<KeyRecord>),
    /// The outcome of a transaction.
    Txn(TxnOutcome),
    /// The outcome of a v2 request that changed users or roles.
    V2Auth(V2AuthOutcome),
    /// The command has no further result.
    Done,
}

/// All effects of a v3 command.
#[derive(Debug)]
pub struct V3ApplyOutcome {
    /// The result for the proposer.
    pub applied: V3Applied,
    /// The new revisions: at most one, or one for each lease that ended.
    pub records: SmallVec<[Arc<RevisionRecord>; 1]>,
    /// Leases that were granted or revoked.
    pub leases: SmallVec<[LeaseChange; 2]>,
}

/// Applies `command`, which was proposed at `time` and is in an entry of `term`.
pub fn apply(
    state: &mut State,
    term: Term,
    time: UnixNanos,
    command: &V3Command,
) -> V3ApplyOutcome {
    let mut writer = V3WriteTxn::new(state, time);
    let result = writer.apply(term, command);
    let (records, leases) = (writer.records, writer.leases);
    V3ApplyOutcome { applied: V3Applied { revision: state.revision, result }, records, leases }
}

/// A v3 write in progress.
pub(super) struct V3WriteTxn<'a> {
    state: &'a mut State,
    pub(super) time: UnixNanos,
    changes: SmallVec<[Change; 1]>,
    pub(super) records: SmallVec<[Arc<RevisionRecord>; 1]>,
    pub(super) leases: SmallVec<[LeaseChange; 2]>,
}

impl<'a> V3WriteTxn<'a> {
    fn new(state: &'a mut State, time: UnixNanos) -> V3WriteTxn<'a> {
        let (changes, records, leases) = (SmallVec::new(), SmallVec::new(), SmallVec::new());
        V3WriteTxn { state, time, changes, records, leases }
    }

    /// Returns the state with all changes so far.
    pub(super) fn state(&self) -> &State {
        self.state
    }

    pub(super) fn state_mut(&mut self) -> &mut State {
        self.state
    }

    fn apply(&mut self, term: Term, command: &V3Command) -> Result<V3Outcome, V3Error> {
        auth::authorize(self.state, command)?;
        self.check_alarms(&command.op)?;
        let outcome = match &command.op {
            V3Op::Put(put) => {
                check_put(self.state, put)?;
                V3Outcome::Put(self.put(put))
            }
            V3Op::DeleteRange(delete) => {
                let (deleted, prev) = self.delete_range(delete);
                V3Outcome::DeleteRange(deleted, prev)
            }
            V3Op::Txn(txn) => V3Outcome::Txn(txn::write_txn(self, txn)?),
            V3Op::Compact { revision } => {
                self.compact(*revision)?;
                V3Outcome::Done
            }
            V3Op::LeaseGrant { id, ttl } => {
                lease::grant(self, *id, *ttl)?;
                V3Outcome::Done
            }
            V3Op::LeaseRevoke { id } => {
                lease::revoke(self, *id)?;
                V3Outcome::Done
            }
            V3Op::LeaseExpire { leases, term: leader_term } => {
                if *leader_term == term {
                    lease::expire(self, leases);
                }
                V3Outcome::Done
            }
            V3Op::LeaseCheckpoint { leases, term: leader_term } => {
                if *leader_term == term {
                    lease::checkpoint(self, leases);
                }
                V3Outcome::Done
            }
            V3Op::Auth(change) => auth::change(&mut self.state.auth, change)?,
            V3Op::ReleaseContender { key, created } => {
                let contender =
                    self.state.key(key).filter(|contender| contender.create_revision == *created);
                if let Some(contender) = contender.cloned() {
                    self.delete(&contender);
                }
                V3Outcome::Done
            }
        };
        self.commit();
        Ok(outcome)
    }

    /// Checks that no alarm forbids the operation. On a full store, operations that free space or need none are
    /// still allowed.
    fn check_alarms(&self, op: &V3Op) -> Result<(), V3Error> {
        let alarms = self.state.alarms();
        if alarms.is_empty() {
            return Ok(());
        }
        // An operator must be able to log in to clear the alarm. A login changes no replicated
        // state, so members that run 0.1.0 and reject it still have the same state. No other
        // operation may be exempted for as long as such members or their logs exist.
        let is_exempt = matches!(
            op,
            V3Op::LeaseExpire { .. }
                | V3Op::LeaseCheckpoint { .. }
                | V3Op::Auth(AuthChange::Login { .. })
        );
        if !is_exempt && alarms.iter().any(|(_, kind)| *kind == AlarmKind::Corrupt) {
            return Err(V3Error::Corrupt);
        }
        let needs_space = match op {
            V3Op::Put(_) | V3Op::LeaseGrant { .. } => true,
            V3Op::Txn(txn) => txn::has_put(txn),
            _ => false,
        };
        if needs_space && self.state.is_full() {
            return Err(V3Error::NoSpace);
        }
        Ok(())
    }

    /// Returns the revision after the changes so far: a new one if there is a change.
    pub(super) fn revision(&self) -> Revision {
        if self.changes.is_empty() { self.state.revision } else { self.state.revision.next() }
    }

    /// Writes a key, after [`check_put`] has succeeded. Returns the previous version if requested.
    pub(super) fn put(&mut self, put: &V3Put) -> Option<KeyRecord> {
        let before = self.state.key(&put.key).cloned();
        let revision = self.state.revision.next();
        let mut head = KeyHead {
            create_revision: before.as_ref().map_or(revision, |before| before.create_revision),
            mod_revision: revision,
            version: before.as_ref().map_or(1, |before| before.version + 1),
            lease: put.lease,
            expires: UnixNanos(0),
        };
        if put.ignore_lease {
            head.lease = before.as_ref().map_or(LeaseId(0), |before| before.lease);
            head.expires = before.as_ref().map_or(UnixNanos(0), |before| before.expires);
        } else {
            self.detach(before.as_ref());
            if let Some(lease) = self.state.lease(put.lease) {
                head.expires = lease::v2_expiry(lease, self.time);
                // A copy, so that it does not keep the whole request in memory.
                let key = Bytes::copy_from_slice(&put.key);
                self.state.attached.insert(Attached { lease: put.lease, key });
            }
        }
        let value = match &before {
            Some(before) if put.ignore_value => before.value(),
            _ => &put.value,
        };
        let after = KeyRecord::with_sub(&put.key, value, head, self.changes.len() as u32);
        self.state.put_key(after.clone());
        let prev = before.as_ref().filter(|_| put.prev_kv).cloned();
        self.changes.push(Change { before, after: Some(after) });
        prev
    }

    /// Deletes keys. Returns their number, and the keys themselves if requested.
    pub(super) fn delete_range(&mut self, delete: &V3DeleteRange) -> (u64, Vec<KeyRecord>) {
        let records: SmallVec<[KeyRecord; 1]> = match delete.keys.bounds() {
            None => return (0, Vec::new()),
            Some(_) if delete.keys.is_one() => {
                self.state.key(&delete.keys.key).into_iter().cloned().collect()
            }
            Some((from, to)) => self.state.keys.range(from, to).cloned().collect(),
        };
        for record in &records {
            self.delete(record);
        }
        let prev = if delete.prev_kv { records.to_vec() } else { Vec::new() };
        (records.len() as u64, prev)
    }

    /// Deletes an existing key.
    pub(super) fn delete(&mut self, record: &KeyRecord) {
        self.detach(Some(record));
        self.state.remove_key(record.key());
        self.changes.push(Change { before: Some(record.clone()), after: None });
    }

    fn detach(&mut self, record: Option<&KeyRecord>) {
        let ended = record.and_then(|record| self.state.detach(record));
        self.leases.extend(ended.map(LeaseChange::Revoked));
    }

    /// Makes a revision of all changes since the last one.
    fn commit(&mut self) {
        self.commit_as(Action::of(&self.changes));
    }

    /// Makes a revision of all changes since the last one, with this action.
    pub(super) fn commit_as(&mut self, action: Action) {
        if self.changes.is_empty() {
            return;
        }
        let changes = std::mem::take(&mut self.changes);
        let record = Arc::new(RevisionRecord {
            revision: self.state.revision.next(),
            time: self.time,
            action,
            refresh: false,
            changes,
            dir: None,
        });
        self.state.commit(Arc::clone(&record));
        self.records.push(record);
    }

    fn compact(&mut self, revision: i64) -> Result<(), V3Error> {
        // As in etcd, 0 is valid and has no effect on a store that was never compacted.
        if revision == 0 && self.state.compacted == Revision(0) {
            return Ok(());
        }
        if revision <= self.state.compacted.0 as i64 {
            return Err(V3Error::Compacted);
        }
        self.state.compact(Revision(revision as u64)).map(drop).map_err(|_| V3Error::FutureRevision)
    }
}

/// Checks that a put can be executed. If it has two errors, returns the same one as etcd.
pub(super) fn check_put(state: &State, put: &V3Put) -> Result<(), V3Error> {
    let lease = if put.ignore_lease { LeaseId(0) } else { put.lease };
    if lease.0 != 0 && !state.lease(lease).is_some_and(|lease| lease.is_v3()) {
        return Err(V3Error::LeaseNotFound);
    }
    if (put.ignore_value || put.ignore_lease) && state.key(&put.key).is_none() {
        return Err(V3Error::KeyNotFound);
    }
    Ok(())
}

#[cfg(test)]
#[path = "apply_tests.rs"]
mod tests;
