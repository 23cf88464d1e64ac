//! A simple model of the v3 keyspace: all keys of each revision.

use std::collections::{BTreeMap, BTreeSet};

use callboard::command::{
    CompareResult, CompareTarget, KeyRange, SortOrder, SortTarget, V3Compare, V3DeleteRange, V3Op,
    V3Put, V3Range, V3RequestOp, V3Txn,
};
use callboard::storage::v3::V3Error;

/// A key with its value and metadata.
#[allow(clippy::struct_field_names, reason = "these are etcd's field names")]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub create: u64,
    pub modified: u64,
    pub version: u64,
    pub lease: i64,
}

/// All keys at one revision.
pub type Keys = BTreeMap<Vec<u8>, Version>;

/// The result of an operation. A leading number is a revision.
#[derive(Debug, PartialEq)]
pub enum Outcome {
    Range(u64, Vec<Version>, bool, u64),
    Put(u64, Option<Version>),
    Delete(u64, u64, Vec<Version>),
    Txn(bool, Vec<Outcome>),
    Done,
}

/// Every revision, starting with 1 at `revisions[0]`.
#[derive(Clone, Debug)]
pub struct Model {
    pub revisions: Vec<Keys>,
    pub compacted: u64,
    pub leases: BTreeSet<i64>,
}

/// A write in progress.
struct WriteTxn {
    keys: Keys,
    changed: bool,
}

impl Model {
    pub fn new() -> Model {
        Model { revisions: vec![Keys::new()], compacted: 0, leases: BTreeSet::new() }
    }

    pub fn revision(&self) -> u64 {
        self.revisions.len() as u64
    }

    pub fn current(&self) -> &Keys {
        self.revisions.last().expect("revision 1 always exists")
    }

    /// Adds a revision with these keys, written through another API.
    pub fn set_keys(&mut self, keys: Keys) {
        self.revisions.push(keys);
    }

    pub fn apply(&mut self, op: &V3Op) -> Result<Outcome, V3Error> {
        let mut write = WriteTxn { keys: self.current().clone(), changed: false };
        let outcome = match op {
            V3Op::Put(put) => {
                self.check_put(put)?;
                let Outcome::Put(_, prev) = self.put(&mut write, put) else { unreachable!() };
                Outcome::Put(0, prev)
            }
            V3Op::DeleteRange(delete) => match self.delete(&mut write, delete) {
                Outcome::Delete(_, count, prev) => Outcome::Delete(0, count, prev),
                _ => unreachable!(),
            },
            V3Op::Txn(txn) => {
                self.check_txn(txn)?;
                self.txn(&mut write, txn)?
            }
            V3Op::Compact { revision } => {
                let revision = *revision;
                if revision != 0 || self.compacted != 0 {
                    if revision <= self.compacted as i64 {
                        return Err(V3Error::Compacted);
                    }
                    if revision > self.revision() as i64 {
                        return Err(V3Error::FutureRevision);
                    }
                    self.compacted = revision as u64;
                }
                Outcome::Done
            }
            V3Op::LeaseGrant { id, .. } => {
                if !self.leases.insert(id.0) {
                    return Err(V3Error::LeaseExists);
                }
                Outcome::Done
            }
            V3Op::LeaseRevoke { id } => {
                if !self.leases.remove(&id.0) {
                    return Err(V3Error::LeaseNotFound);
                }
                let before = write.keys.len();
                write.keys.retain(|_, version| version.lease != id.0);
                write.changed = write.keys.len() < before;
                Outcome::Done
            }
            other => panic!("the model does not know {other:?}"),
        };
        if write.changed {
            self.revisions.push(write.keys);
        }
        Ok(outcome)
    }

    fn current_revision(&self, write: &WriteTxn) -> u64 {
        self.revision() + u64::from(write.changed)
    }

    fn check_put(&self, put: &V3Put) -> Result<(), V3Error> {
        let lease = put.lease.0;
        if lease != 0 && !put.ignore_lease && !self.leases.contains(&lease) {
            return Err(V3Error::LeaseNotFound);
        }
        if (put.ignore_value || put.ignore_lease) && !self.current().contains_key(&put.key[..]) {
            return Err(V3Error::KeyNotFound);
        }
        Ok(())
    }

    fn put(&self, write: &mut WriteTxn, put: &V3Put) -> Outcome {
        let (modified, before) = (self.revision() + 1, write.keys.get(&put.key[..]).cloned());
        let previous = before.as_ref();
        let version = Version {
            key: put.key.to_vec(),
            value: match previous {
                Some(previous) if put.ignore_value => previous.value.clone(),
                _ => put.value.to_vec(),
            },
            create: previous.map_or(modified, |previous| previous.create),
            modified,
            version: previous.map_or(0, |previous| previous.version) + 1,
            lease: match previous {
                Some(previous) if put.ignore_lease => previous.lease,
                _ if put.ignore_lease => 0,
                _ => put.lease.0,
            },
        };
        write.keys.insert(put.key.to_vec(), version);
        write.changed = true;
        Outcome::Put(modified, before.filter(|_| put.prev_kv))
    }

    fn delete(&self, write: &mut WriteTxn, delete: &V3DeleteRange) -> Outcome {
        let deleted = keys_in(&write.keys, &delete.keys);
        for version in &deleted {
            write.keys.remove(&version.key);
            write.changed = true;
        }
        let count = deleted.len() as u64;
        Outcome::Delete(
            self.current_revision(write),
            count,
            if delete.prev_kv { deleted } else { Vec::new() },
        )
    }

    fn compare_succeeds(&self, txn: &V3Txn) -> bool {
        txn.compare.iter().all(|compare| compare_matches(self.current(), compare))
    }

    fn branch<'a>(&self, txn: &'a V3Txn) -> &'a [V3RequestOp] {
        if self.compare_succeeds(txn) { &txn.success } else { &txn.failure }
    }

    fn check_txn(&self, txn: &V3Txn) -> Result<(), V3Error> {
        self.branch(txn).iter().try_for_each(|op| match op {
            V3RequestOp::Range(query) => {
                let first = if self.compacted == 0 { -1 } else { self.compacted as i64 };
                if query.revision < 0 && query.revision < first {
                    return Err(V3Error::Compacted);
                }
                self.revision_of(query).map(drop)
            }
            V3RequestOp::Put(put) => self.check_put(put),
            V3RequestOp::DeleteRange(_) => Ok(()),
            V3RequestOp::Txn(inner) => self.check_txn(inner),
        })
    }

    fn txn(&self, write: &mut WriteTxn, txn: &V3Txn) -> Result<Outcome, V3Error> {
        let mut outcomes = Vec::new();
        for op in self.branch(txn) {
            outcomes.push(match op {
                V3RequestOp::Range(query) => {
                    let at = self.revision_of(query)?;
                    let keys = if query.revision > 0 { self.keys_at(at) } else { &write.keys };
                    range_outcome(keys, query, self.current_revision(write))
                }
                V3RequestOp::Put(put) => self.put(write, put),
                V3RequestOp::DeleteRange(delete) => self.delete(write, delete),
                V3RequestOp::Txn(inner) => self.txn(write, inner)?,
            });
        }
        Ok(Outcome::Txn(self.compare_succeeds(txn), outcomes))
    }

    fn revision_of(&self, query: &V3Range) -> Result<u64, V3Error> {
        if query.revision <= 0 {
            return Ok(self.revision());
        }
        let revision = query.revision as u64;
        if revision > self.revision() {
            return Err(V3Error::FutureRevision);
        }
        if revision < self.compacted { Err(V3Error::Compacted) } else { Ok(revision) }
    }

    fn keys_at(&self, revision: u64) -> &Keys {
        &self.revisions[revision as usize - 1]
    }

    pub fn range(&self, query: &V3Range) -> Result<Outcome, V3Error> {
        let at = self.revision_of(query)?;
        Ok(range_outcome(self.keys_at(at), query, self.revision()))
    }
}

fn keys_in(keys: &Keys, range: &KeyRange) -> Vec<Version> {
    let (first, end) = (range.key.as_ref(), range.range_end.as_ref());
    let is_in = |key: &[u8]| match end {
        b"" => key == first,
        b"\0" => key >= first,
        end => key >= first && key < end,
    };
    keys.values().filter(|version| is_in(&version.key)).cloned().collect()
}

fn range_outcome(keys: &Keys, query: &V3Range, revision: u64) -> Outcome {
    let mut found = keys_in(keys, &query.keys);
    let count = found.len() as u64;
    if query.count_only {
        return Outcome::Range(revision, Vec::new(), false, count);
    }
    let limit = usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let bounds = [
        query.min_mod_revision,
        query.max_mod_revision,
        query.min_create_revision,
        query.max_create_revision,
    ];
    if query.sort_order == SortOrder::None && bounds == [0; 4] {
        found.truncate(limit.saturating_add(1)); // etcd stops here, before it sorts
    }
    found.retain(|version| {
        let (modified, create) = (version.modified as i64, version.create as i64);
        let [min_mod, max_mod, min_create, max_create] = bounds;
        (min_mod == 0 || modified >= min_mod)
            && (max_mod == 0 || modified <= max_mod)
            && (min_create == 0 || create >= min_create)
            && (max_create == 0 || create <= max_create)
    });
    let descending = query.sort_order == SortOrder::Descend;
    found.sort_by(|left, other| {
        let (left, other) = if descending { (other, left) } else { (left, other) };
        match query.sort_target {
            SortTarget::Key => left.key.cmp(&other.key),
            SortTarget::Version => left.version.cmp(&other.version),
            SortTarget::Create => left.create.cmp(&other.create),
            SortTarget::Mod => left.modified.cmp(&other.modified),
            SortTarget::Value => left.value.cmp(&other.value),
        }
    });
    let more = found.len() > limit;
    found.truncate(limit);
    Outcome::Range(revision, found, more, count)
}

fn compare_matches(keys: &Keys, compare: &V3Compare) -> bool {
    let mut found = keys_in(keys, &compare.keys);
    if found.is_empty() {
        if let CompareTarget::Value(_) = compare.target {
            return false;
        }
        let (key, value) = (Vec::new(), Vec::new());
        found.push(Version { key, value, create: 0, modified: 0, version: 0, lease: 0 });
    }
    found.iter().all(|version| {
        let ordering = match &compare.target {
            CompareTarget::Version(expected) => (version.version as i64).cmp(expected),
            CompareTarget::Create(expected) => (version.create as i64).cmp(expected),
            CompareTarget::Mod(expected) => (version.modified as i64).cmp(expected),
            CompareTarget::Lease(expected) => version.lease.cmp(expected),
            CompareTarget::Value(expected) => version.value[..].cmp(expected),
        };
        match compare.result {
            CompareResult::Equal => ordering.is_eq(),
            CompareResult::NotEqual => ordering.is_ne(),
            CompareResult::Less => ordering.is_lt(),
            CompareResult::Greater => ordering.is_gt(),
        }
    })
}
