//! A model of the keys under `/k/`, for the search for an order that explains all responses.
//!
//! It follows what the APIs promise, and shares no code with the product. It knows only what
//! responses show.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use callboard::command::{
    CompareResult, CompareTarget, KeyRange, V3Compare, V3Op, V3Put, V3RequestOp, V3Txn,
};
use callboard::storage::v2_tree::V2Code;
use callboard::storage::v3::{OpOutcome, V3Applied, V3Error, V3Outcome};
use callboard::storage::{
    apply::Applied,
    mvcc::record::{KeyRecord, RevisionRecord},
};
use callboard::types::LeaseId;

use super::clients::{Ended, Kind};

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Entry {
    value: Bytes,
    version: u64,
    /// The revision that wrote it, once a response shows it.
    modified: Option<u64>,
    lease: LeaseId,
}

/// The state of all keys and leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Model {
    /// The current revision, or a lower one while there is no response.
    revision: u64,
    keys: BTreeMap<Bytes, Entry>,
    leases: BTreeSet<LeaseId>,
}

/// An event that may have happened.
#[derive(Clone, Copy, Debug)]
pub enum What<'a> {
    /// An operation on a key, with its outcome if that is known.
    Op(&'a str, &'a Kind, Option<&'a Ended>),
    Expires(LeaseId),
}

/// Returns the state after an event if its outcome fits. Without an outcome, the event must have an
/// effect.
pub fn step(model: &Model, what: &What<'_>) -> Option<Model> {
    match *what {
        What::Expires(id) => {
            let mut after = model.clone();
            let (known, deleted) = (after.leases.remove(&id), after.end_lease(id));
            if !known {
                return None;
            }
            if deleted {
                after.revision += 1;
            }
            Some(after)
        }
        What::Op(key, Kind::Get, Some(Ended::Read(seen))) => {
            model.read(&KeyRange::one(key.to_owned()), seen.revision.0, &seen.keys)
        }
        What::Op(_, Kind::Range { keys, .. }, Some(Ended::Read(seen))) => {
            model.read(keys, seen.revision.0, &seen.keys)
        }
        What::Op(_, Kind::V3(op), response) => match response {
            None => model.v3(op, None),
            Some(Ended::Applied(Applied::V3(applied))) => model.v3(op, Some(applied)),
            Some(_) => None,
        },
        What::Op(key, kind, response) => match response {
            None => model.v2(key, kind, None),
            Some(Ended::Applied(Applied::V2(Ok(record)))) => model.v2(key, kind, Some(record)),
            Some(Ended::Applied(Applied::V2(Err(error)))) => {
                let fits = model.v2_rejects(key, kind, false) == Some(error.code);
                fits.then(|| model.at_revision(false, Some(error.index.0)))?
            }
            Some(_) => None,
        },
    }
}

impl Model {
    fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.keys.get(key)
    }

    /// Returns the state with the revision of a response, if that is possible. Without a response,
    /// something must have been written.
    fn at_revision(&self, wrote: bool, response: Option<u64>) -> Option<Model> {
        let revision = match response {
            Some(response) if response > self.revision || !wrote && response == self.revision => {
                response
            }
            None if wrote => self.revision + 1,
            _ => return None,
        };
        Some(Model { revision, ..self.clone() })
    }

    fn read(&self, keys: &KeyRange, revision: u64, found: &[KeyRecord]) -> Option<Model> {
        let mut after = self.clone();
        after.matches_range(keys, found).then(|| after.at_revision(false, Some(revision)))?
    }

    /// Returns whether these are the keys of the range, and learns when they were written.
    fn matches_range(&mut self, keys: &KeyRange, found: &[KeyRecord]) -> bool {
        let mut found = found.iter();
        for (_, entry) in self.keys.iter_mut().filter(|(key, _)| keys.contains(key)) {
            let Some(record) = found.next().filter(|record| entry.is(record)) else { return false };
            entry.modified = Some(record.mod_revision.0);
        }
        found.next().is_none()
    }

    /// Returns the error with which v2 must reject an operation. `unsure` is the result of
    /// comparing an unknown revision.
    fn v2_rejects(&self, key: &str, kind: &Kind, unsure: bool) -> Option<V2Code> {
        let entry = self.entry(key.as_bytes());
        let compares = |previous: &str, index: u64| {
            let entry = entry?;
            let value = previous.is_empty() || entry.value == previous.as_bytes();
            let index = index == 0 || entry.modified.map_or(unsure, |modified| modified == index);
            (!value || !index).then_some(V2Code::TestFailed)
        };
        match kind {
            Kind::Create { .. } => entry.map(|_| V2Code::NodeExist),
            Kind::Swap { .. } | Kind::DeleteIf { .. } | Kind::Delete if entry.is_none() => {
                Some(V2Code::KeyNotFound)
            }
            Kind::Swap { previous, index, .. } => compares(previous, *index),
            Kind::DeleteIf { previous } => compares(previous, 0),
            _ => None,
        }
    }

    fn v2(&self, key: &str, kind: &Kind, response: Option<&RevisionRecord>) -> Option<Model> {
        if self.v2_rejects(key, kind, true).is_some() {
            return None;
        }
        let entry = self.entry(key.as_bytes());
        if let Some(record) = response {
            let before = record.changes.first().and_then(|change| change.before.as_ref());
            if !same(entry, before) {
                return None;
            }
        }
        let response = response.map(|record| record.revision.0);
        let key = Bytes::copy_from_slice(key.as_bytes());
        let mut after = self.clone();
        let (value, version) = match kind {
            Kind::Set { value, .. } | Kind::Create { value } => (value, 1),
            Kind::Swap { value, .. } => (value, entry.map_or(0, |entry| entry.version) + 1),
            _ => {
                after.keys.remove(&key);
                return after.at_revision(true, response);
            }
        };
        let value = Bytes::copy_from_slice(value.as_bytes());
        after.keys.insert(key, Entry { value, version, modified: response, lease: LeaseId(0) });
        after.at_revision(true, response)
    }

    fn v3(&self, op: &V3Op, response: Option<&V3Applied>) -> Option<Model> {
        let revision = response.map(|response| response.revision.0);
        let result = response.map(|response| &response.result);
        let rejected = |error: V3Error| {
            (result == Some(&Err(error))).then(|| self.at_revision(false, revision)).flatten()
        };
        let outcome = match result {
            Some(Ok(outcome)) => Some(outcome),
            _ => None,
        };
        let fails = matches!(result, Some(Err(_)));
        let mut after = self.clone();
        let wrote = match op {
            V3Op::Put(put) => {
                if let Some(error) = self.rejects(put) {
                    return rejected(error);
                }
                let before = after.put(put, revision);
                match outcome {
                    Some(V3Outcome::Put(prev))
                        if !put.prev_kv || same(before.as_ref(), prev.as_ref()) => {}
                    None => {}
                    _ => return None,
                }
                true
            }
            V3Op::DeleteRange(delete) => {
                let gone = after.delete(&delete.keys);
                match outcome {
                    Some(V3Outcome::DeleteRange(many, prev))
                        if is_gone(&gone, *many, prev, delete.prev_kv) => {}
                    None => {}
                    _ => return None,
                }
                !gone.is_empty()
            }
            V3Op::Txn(txn) => match outcome {
                Some(V3Outcome::Txn(response)) => {
                    if self.evaluate(txn).is_some_and(|succeeds| succeeds != response.succeeded) {
                        return None;
                    }
                    let ops = if response.succeeded { &txn.success } else { &txn.failure };
                    if self.branch_rejects(ops).is_some() {
                        return None;
                    }
                    after.branch(ops, revision, Some(&response.responses))?
                }
                Some(_) => return None,
                None => {
                    let succeeded = self.evaluate(txn) != Some(false);
                    let ops = if succeeded { &txn.success } else { &txn.failure };
                    if let Some(error) = self.branch_rejects(ops) {
                        return rejected(error);
                    }
                    after.branch(ops, None, None)?
                }
            },
            V3Op::LeaseGrant { id, .. } => {
                if !after.leases.insert(*id) {
                    return rejected(V3Error::LeaseExists);
                }
                return match revision {
                    Some(_) if fails => None,
                    Some(_) => after.at_revision(false, revision),
                    None => Some(after), // the new lease is an effect
                };
            }
            V3Op::LeaseRevoke { id } => {
                if !after.leases.remove(id) {
                    return rejected(V3Error::LeaseNotFound);
                }
                let deleted = after.end_lease(*id);
                if !fails && revision.is_none() && !deleted {
                    return Some(after);
                }
                deleted
            }
            _ => return None,
        };
        if fails { None } else { after.at_revision(wrote, revision) }
    }

    fn rejects(&self, put: &V3Put) -> Option<V3Error> {
        if (put.ignore_value || put.ignore_lease) && self.entry(&put.key).is_none() {
            return Some(V3Error::KeyNotFound);
        }
        let wants_lease = put.lease != LeaseId(0) && !put.ignore_lease;
        (wants_lease && !self.leases.contains(&put.lease)).then_some(V3Error::LeaseNotFound)
    }

    fn branch_rejects(&self, ops: &[V3RequestOp]) -> Option<V3Error> {
        ops.iter().find_map(|op| match op {
            V3RequestOp::Put(put) => self.rejects(put),
            _ => None,
        })
    }

    fn put(&mut self, put: &V3Put, modified: Option<u64>) -> Option<Entry> {
        let before = self.keys.get(&put.key).cloned();
        let (mut value, mut lease) = (put.value.clone(), put.lease);
        let mut version = 1;
        if let Some(before) = &before {
            version = before.version + 1;
            if put.ignore_value {
                value = before.value.clone();
            }
            if put.ignore_lease {
                lease = before.lease;
            }
        }
        self.keys.insert(put.key.clone(), Entry { value, version, modified, lease });
        before
    }

    fn delete(&mut self, keys: &KeyRange) -> Vec<Entry> {
        let gone = self.keys.extract_if(.., |key, _| keys.contains(key));
        gone.map(|(_, entry)| entry).collect()
    }

    fn end_lease(&mut self, id: LeaseId) -> bool {
        let before = self.keys.len();
        self.keys.retain(|_, entry| entry.lease != id);
        self.keys.len() < before
    }

    /// Returns whether the compares succeed; `None` if that depends on an unknown revision.
    fn evaluate(&self, txn: &V3Txn) -> Option<bool> {
        let mut all = Some(true);
        for compare in &txn.compare {
            match self.compares(compare) {
                Some(false) => return Some(false),
                None => all = None,
                Some(true) => {}
            }
        }
        all
    }

    fn compares(&self, compare: &V3Compare) -> Option<bool> {
        assert_eq!(compare.result, CompareResult::Equal, "clients use no other comparison");
        let entry = self.entry(&compare.keys.key);
        match &compare.target {
            CompareTarget::Value(with) => Some(entry.is_some_and(|entry| entry.value == with)),
            CompareTarget::Version(with) => {
                Some(entry.map_or(0, |entry| entry.version) as i64 == *with)
            }
            CompareTarget::Mod(with) => match entry {
                None => Some(*with == 0),
                Some(entry) => entry.modified.map(|modified| modified as i64 == *with),
            },
            CompareTarget::Lease(with) => Some(entry.map_or(0, |entry| entry.lease.0) == *with),
            CompareTarget::Create(_) => None,
        }
    }

    /// Applies the operations of a branch. Returns whether it wrote something, if the responses
    /// fit.
    fn branch(
        &mut self,
        ops: &[V3RequestOp],
        revision: Option<u64>,
        response: Option<&[OpOutcome]>,
    ) -> Option<bool> {
        let mut wrote = false;
        for (at, op) in ops.iter().enumerate() {
            let response = match response {
                Some(response) => Some(response.get(at)?),
                None => None,
            };
            let fits = match (op, response) {
                (V3RequestOp::Put(put), response) => {
                    let before = self.put(put, revision);
                    wrote = true;
                    match response {
                        Some(OpOutcome::Put(_, prev)) => {
                            !put.prev_kv || same(before.as_ref(), prev.as_ref())
                        }
                        response => response.is_none(),
                    }
                }
                (V3RequestOp::DeleteRange(delete), response) => {
                    let gone = self.delete(&delete.keys);
                    wrote |= !gone.is_empty();
                    match response {
                        Some(OpOutcome::DeleteRange(_, many, prev)) => {
                            is_gone(&gone, *many, prev, delete.prev_kv)
                        }
                        response => response.is_none(),
                    }
                }
                (V3RequestOp::Range(query), Some(OpOutcome::Range(outcome))) => {
                    self.matches_range(&query.keys, &outcome.keys)
                }
                (V3RequestOp::Range(_), response) => response.is_none(),
                (V3RequestOp::Txn(_), _) => false, // clients use no nested transactions
            };
            if !fits {
                return None;
            }
        }
        Some(wrote)
    }
}

impl Entry {
    fn is(&self, record: &KeyRecord) -> bool {
        self.value == record.value()
            && self.version == record.version
            && self.lease == record.lease
            && self.modified.is_none_or(|modified| modified == record.mod_revision.0)
    }
}

fn same(entry: Option<&Entry>, record: Option<&KeyRecord>) -> bool {
    match (entry, record) {
        (None, None) => true,
        (Some(entry), Some(record)) => entry.is(record),
        _ => false,
    }
}

fn is_gone(gone: &[Entry], many: u64, response: &[KeyRecord], all: bool) -> bool {
    let same = gone.iter().zip(response).all(|(entry, record)| entry.is(record));
    gone.len() as u64 == many && (!all || gone.len() == response.len() && same)
}
