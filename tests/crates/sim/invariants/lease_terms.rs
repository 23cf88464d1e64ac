//! v3 leases: none expires before the time that a response promised, none is renewed after its end,
//! and its keys are deleted with it in one revision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use callboard::command::{Command, KeyRange, Proposal, V3Command, V3Op};
use callboard::storage::mvcc::record::RevisionRecord;
use callboard::types::{Index, LeaseId, Term};

use super::{Invariant, Violation};
use crate::ledger::Ledger;

/// A lease that an entry ends, with its keys.
#[derive(Debug)]
pub struct Ending {
    id: LeaseId,
    pub expired: bool,
    keys: BTreeSet<Bytes>,
}

/// The promised and actual ends of leases.
#[derive(Debug, Default)]
pub struct LeaseTerms {
    /// The time until which responses promise that a lease lives.
    until: BTreeMap<LeaseId, u64>,
    /// When each lease ended, whether it expired, and by which entry.
    ended: BTreeMap<LeaseId, (u64, bool, Index)>,
}

/// Returns the leases that an entry will end.
pub fn ending(ledger: &Ledger, proposal: Option<&Proposal>, term: Term) -> Vec<Ending> {
    let Some(Proposal { command: Command::V3(V3Command { op, .. }), .. }) = proposal else {
        return Vec::new();
    };
    let (ids, expired) = match op {
        V3Op::LeaseRevoke { id } => (std::slice::from_ref(id), false),
        V3Op::LeaseExpire { leases, term: found_in } if *found_in == term => (&leases[..], true),
        _ => return Vec::new(),
    };
    let all = KeyRange { key: Bytes::new(), range_end: Bytes::from_static(b"\0") };
    let keys = ledger.keys_at(&all, ledger.state.revision);
    let living = ids.iter().filter(|&&id| ledger.state.lease(id).is_some());
    let ending = living.map(|&id| Ending {
        id,
        expired,
        keys: keys
            .iter()
            .filter(|record| record.lease == id)
            .map(|record| Bytes::copy_from_slice(record.key()))
            .collect(),
    });
    ending.collect()
}

/// Each lease with keys makes one revision, which deletes these keys and nothing else.
pub fn keys_are_deleted(
    ending: &[Ending],
    records: &[Arc<RevisionRecord>],
) -> Result<(), Violation> {
    if ending.is_empty() {
        return Ok(());
    }
    let expected = ending.iter().filter(|ended| !ended.keys.is_empty());
    let expected: Vec<&BTreeSet<Bytes>> = expected.map(|ended| &ended.keys).collect();
    let deleted = records.iter().map(|record| {
        let gone = record.changes.iter().filter(|change| change.after.is_none());
        let keys: BTreeSet<Bytes> =
            gone.map(|change| Bytes::copy_from_slice(change.key())).collect();
        (record.changes.len(), keys)
    });
    let deleted: Vec<(usize, BTreeSet<Bytes>)> = deleted.collect();
    let same = deleted.len() == expected.len()
        && deleted
            .iter()
            .zip(&expected)
            .all(|((changes, keys), expected)| *changes == expected.len() && keys == *expected);
    if same {
        return Ok(());
    }
    Err(Invariant::LeaseTerms.broken(format!("{ending:?} end with the deletions {deleted:?}")))
}

impl LeaseTerms {
    /// Records the end of a lease. It must not expire early.
    pub fn ended(&mut self, ended: &Ending, index: Index, now: u64) -> Result<(), Violation> {
        self.ended.insert(ended.id, (now, ended.expired, index));
        match self.until.get(&ended.id) {
            Some(&until) if ended.expired && now < until => Err(early(ended.id, until - now)),
            _ => Ok(()),
        }
    }

    /// Returns whether a client has been told that the lease exists.
    pub fn is_promised(&self, id: LeaseId) -> bool {
        self.until.contains_key(&id)
    }

    pub fn expired_by(&self, id: LeaseId) -> Option<Index> {
        self.ended.get(&id).filter(|ended| ended.1).map(|ended| ended.2)
    }

    /// Records that the response to a request promises life until `until`.
    pub fn lives(&mut self, id: LeaseId, requested: u64, until: u64) -> Result<(), Violation> {
        match self.ended.get(&id) {
            Some(&(at, true, _)) if at < until => return Err(early(id, until - at)),
            Some(&(at, false, _)) if at < requested => {
                return Err(Invariant::LeaseTerms.broken(format!(
                    "a request after the end of lease {id:?}, which was revoked, finds it alive"
                )));
            }
            _ => {}
        }
        let known = self.until.entry(id).or_default();
        *known = until.max(*known);
        Ok(())
    }

    /// Checks that a lease may be gone.
    pub fn gone(&self, id: LeaseId, now: u64) -> Result<(), Violation> {
        match self.until.get(&id) {
            Some(&until) if !self.ended.contains_key(&id) && now < until => {
                Err(early(id, until - now))
            }
            _ => Ok(()),
        }
    }
}

fn early(id: LeaseId, by: u64) -> Violation {
    Invariant::LeaseTerms.broken(format!("lease {id:?} expires {} ms early", by / 1000))
}
