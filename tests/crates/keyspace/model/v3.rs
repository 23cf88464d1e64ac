//! The operations of the v3 API.

use std::rc::Rc;

use callboard::command::{
    CompareResult, CompareTarget, KeyRange, SortOrder, SortTarget, V3Command, V3Compare,
    V3DeleteRange, V3Op, V3Put, V3Range, V3RequestOp, V3Txn,
};
use callboard::storage::v3::V3Error;

use super::tree::is_tree_key;
use super::{Key, Keys, Lease, Model, Response, text};

/// The result of an operation.
#[derive(Debug, PartialEq)]
pub enum Outcome {
    Range {
        revision: u64,
        keys: Keys,
        is_keys_only: bool,
        has_more: bool,
        count: u64,
    },
    Put {
        revision: u64,
        previous: Option<Rc<Key>>,
    },
    Delete {
        revision: u64,
        count: u64,
        previous: Keys,
    },
    Txn {
        has_succeeded: bool,
        responses: Vec<Outcome>,
    },
    RaisedFrom(u64),
    /// A change to users or roles was invalid. The model does not know the reason.
    InvalidAuthChange,
    Done,
}

pub fn is_in_range(range: &KeyRange, name: &str) -> bool {
    let name = name.as_bytes();
    match &range.range_end[..] {
        b"" => name == &range.key[..],
        end => name >= &range.key[..] && (end == b"\0" || name < end),
    }
}

/// Returns whether a deletion includes the whole prefix of a directory.
fn covers(range: &KeyRange, dir: &str) -> bool {
    let (start, end) = (text(&range.key), text(&range.range_end));
    (start <= dir || start == format!("{dir}/")) && (end == "\0" || *end >= *format!("{dir}0"))
}

impl Model {
    pub(super) fn v3(&mut self, term: u64, command: &V3Command) -> Response {
        let mut deleted = Vec::new();
        let admitted = self.admit_v3(command.caller.as_ref(), &command.op);
        let result = admitted.and_then(|()| self.execute(term, &command.op, &mut deleted));
        self.commit_keys("delete");
        let revision = self.revision;
        let is_covered = |dir: &&String| self.is_raised && deleted.iter().any(|it| covers(it, dir));
        let covered: Vec<String> = self.dirs.keys().filter(is_covered).cloned().collect();
        for dir in covered {
            self.end_covered_dir(&dir);
        }
        Response::V3(revision, result)
    }

    /// Executes an operation, and adds the ranges that it deletes to `deleted`.
    fn execute(
        &mut self,
        current_term: u64,
        op: &V3Op,
        deleted: &mut Vec<KeyRange>,
    ) -> Result<Outcome, V3Error> {
        match op {
            V3Op::Put(put) => return self.check_put(put).map(|()| self.put(put)),
            V3Op::DeleteRange(delete) => return Ok(self.delete(delete, deleted)),
            V3Op::Txn(txn) => return self.check_txn(txn).map(|()| self.txn(txn, deleted)),
            V3Op::Compact { revision: 0 } if self.compacted == 0 => {}
            V3Op::Compact { revision } => self.compact(*revision)?,
            V3Op::LeaseGrant { id, ttl } => {
                if self.lease_ids().contains(&id.0) {
                    return Err(V3Error::LeaseExists);
                }
                let lease = Lease { ttl: *ttl, expires: self.expiry(*ttl), remaining: None };
                self.leases.insert(id.0, lease);
            }
            V3Op::LeaseRevoke { id } => self.end_lease(id.0)?,
            V3Op::LeaseExpire { leases, term } => {
                for id in leases.iter().filter(|_| term.0 == current_term) {
                    _ = self.end_lease(id.0);
                }
            }
            V3Op::LeaseCheckpoint { leases, term } => {
                for &(id, left) in leases.iter().filter(|_| term.0 == current_term) {
                    if let Some(&Lease { ttl, .. }) = self.leases.get(&id.0) {
                        let remaining = (left < ttl).then_some(left);
                        let expires = self.expiry(left);
                        self.leases.insert(id.0, Lease { ttl, expires, remaining });
                    }
                }
            }
            V3Op::Auth(change) => match self.accounts.changed(change, self.is_raised) {
                Some(accounts) => self.accounts = accounts,
                None => return Ok(Outcome::InvalidAuthChange),
            },
            V3Op::ReleaseContender { key, created } => {
                self.delete_keys(|it| it.name == text(key) && it.created == created.0);
            }
        }
        Ok(Outcome::Done)
    }

    /// Makes a revision if a key has changed. `deletion` is the v2 action of a deleted key.
    fn commit_keys(&mut self, deletion: &'static str) {
        if self.changes.is_empty() {
            return;
        }
        let visible = self.changes.iter().filter(|change| is_tree_key(&change.key().name));
        let events = visible.map(|change| {
            Rc::new(self.key_event(if change.after.is_some() { "set" } else { deletion }, change))
        });
        self.commit(events.collect());
    }

    fn end_lease(&mut self, id: i64) -> Result<(), V3Error> {
        self.leases.remove(&id).ok_or(V3Error::LeaseNotFound)?;
        self.delete_keys(|key| key.lease == id);
        self.commit_keys("expire");
        Ok(())
    }

    fn header_revision(&self) -> u64 {
        self.revision + u64::from(!self.changes.is_empty())
    }

    fn check_put(&self, put: &V3Put) -> Result<(), V3Error> {
        if put.lease.0 != 0 && !put.ignore_lease && !self.leases.contains_key(&put.lease.0) {
            return Err(V3Error::LeaseNotFound);
        }
        if (put.ignore_value || put.ignore_lease) && self.key(text(&put.key)).is_none() {
            return Err(V3Error::KeyNotFound);
        }
        Ok(())
    }

    fn put(&mut self, put: &V3Put) -> Outcome {
        let (name, revision) = (text(&put.key).to_owned(), self.revision + 1);
        let previous = self.key(&name).cloned();
        let new = Key { name, created: revision, ..Key::default() };
        let mut key = previous.as_deref().cloned().unwrap_or(new);
        (key.modified, key.version) = (revision, key.version + 1);
        if !put.ignore_value || previous.is_none() {
            text(&put.value).clone_into(&mut key.value);
        }
        if !put.ignore_lease {
            key.lease = put.lease.0;
            // A lease that has outlived its recorded expiry was renewed, so it shows its full TTL.
            key.expires = self.leases.get(&key.lease).map(|lease| {
                if lease.expires > self.now { lease.expires } else { self.expiry(lease.ttl) }
            });
        }
        self.write_key(key);
        Outcome::Put { revision, previous: previous.filter(|_| put.prev_kv) }
    }

    fn delete(&mut self, delete: &V3DeleteRange, deleted: &mut Vec<KeyRange>) -> Outcome {
        deleted.push(delete.keys.clone());
        let keys = self.delete_keys(|key| is_in_range(&delete.keys, &key.name));
        let (revision, count) = (self.header_revision(), keys.len() as u64);
        Outcome::Delete { revision, count, previous: if delete.prev_kv { keys } else { vec![] } }
    }

    /// Chooses a branch. Even a nested transaction compares the keys from before the command.
    fn branch<'a>(&self, txn: &'a V3Txn) -> (bool, &'a [V3RequestOp]) {
        let keys = &self.past_keys[&self.revision];
        let has_succeeded = txn.compare.iter().all(|compare| is_satisfied(compare, keys));
        (has_succeeded, if has_succeeded { &txn.success } else { &txn.failure })
    }

    fn check_txn(&self, txn: &V3Txn) -> Result<(), V3Error> {
        // In a transaction, etcd compares a negative revision with the compacted one.
        let lowest = if self.compacted == 0 { -1 } else { 0 };
        self.branch(txn).1.iter().try_for_each(|op| match op {
            V3RequestOp::Range(query) if query.revision < lowest => Err(V3Error::Compacted),
            V3RequestOp::Range(query) => self.keys_at(query.revision).map(drop),
            V3RequestOp::Put(put) => self.check_put(put),
            V3RequestOp::DeleteRange(_) => Ok(()),
            V3RequestOp::Txn(nested) => self.check_txn(nested),
        })
    }

    fn txn(&mut self, txn: &V3Txn, deleted: &mut Vec<KeyRange>) -> Outcome {
        let (has_succeeded, ops) = self.branch(txn);
        let responses = ops.iter().map(|op| match op {
            V3RequestOp::Range(query) => self.range(query).expect("the revision was checked"),
            V3RequestOp::Put(put) => self.put(put),
            V3RequestOp::DeleteRange(delete) => self.delete(delete, deleted),
            V3RequestOp::Txn(nested) => self.txn(nested, deleted),
        });
        Outcome::Txn { has_succeeded, responses: responses.collect() }
    }

    pub fn keys_at(&self, revision: i64) -> Result<&Keys, V3Error> {
        match revision {
            ..=0 => Ok(&self.keys),
            _ if revision < self.compacted as i64 => Err(V3Error::Compacted),
            _ => self.past_keys.get(&(revision as u64)).ok_or(V3Error::FutureRevision),
        }
    }

    pub fn range(&self, query: &V3Range) -> Result<Outcome, V3Error> {
        let mut keys = self.keys_at(query.revision)?.clone();
        keys.retain(|key| is_in_range(&query.keys, &key.name));
        let count = keys.len() as u64;
        let limit = if query.limit > 0 { query.limit as usize } else { keys.len() };
        let modified = (query.min_mod_revision, query.max_mod_revision);
        let created = (query.min_create_revision, query.max_create_revision);
        if query.sort_order == SortOrder::None && [modified, created] == [(0, 0); 2] {
            keys.truncate(limit + 1); // etcd stops here, before it sorts
        }
        let is_within =
            |it: u64, (min, max): (i64, i64)| it as i64 >= min && (max == 0 || it as i64 <= max);
        keys.retain(|key| {
            !query.count_only
                && is_within(key.modified, modified)
                && is_within(key.created, created)
        });
        keys.sort_by(|a, b| {
            let (a, b) = if query.sort_order == SortOrder::Descend { (b, a) } else { (a, b) };
            match query.sort_target {
                SortTarget::Key => a.name.cmp(&b.name),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.created.cmp(&b.created),
                SortTarget::Mod => a.modified.cmp(&b.modified),
                SortTarget::Value => a.value.cmp(&b.value),
            }
        });
        let (revision, has_more) = (self.header_revision(), keys.len() > limit);
        keys.truncate(limit);
        Ok(Outcome::Range { revision, keys, is_keys_only: query.keys_only, has_more, count })
    }
}

fn is_satisfied(compare: &V3Compare, keys: &Keys) -> bool {
    let matches = |key: &Key| {
        let ordering = match &compare.target {
            CompareTarget::Version(expected) => (key.version as i64).cmp(expected),
            CompareTarget::Create(expected) => (key.created as i64).cmp(expected),
            CompareTarget::Mod(expected) => (key.modified as i64).cmp(expected),
            CompareTarget::Lease(expected) => key.lease.cmp(expected),
            CompareTarget::Value(expected) => key.value.as_str().cmp(text(expected)),
        };
        match compare.result {
            CompareResult::Equal => ordering.is_eq(),
            CompareResult::NotEqual => ordering.is_ne(),
            CompareResult::Less => ordering.is_lt(),
            CompareResult::Greater => ordering.is_gt(),
        }
    };
    let mut found = keys.iter().filter(|key| is_in_range(&compare.keys, &key.name)).peekable();
    if found.peek().is_none() {
        return !matches!(compare.target, CompareTarget::Value(_)) && matches(&Key::default());
    }
    found.all(|key| matches(key))
}
