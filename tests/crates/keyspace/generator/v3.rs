//! Generates the operations of the v3 API.

use bytes::Bytes;
use callboard::command::{
    CompareResult, CompareTarget, KeyRange, SortOrder, SortTarget, V3Command, V3Compare,
    V3DeleteRange, V3Op, V3Put, V3Range, V3RequestOp, V3Txn,
};
use callboard::storage::mvcc::State;
use callboard::types::{LeaseId, Revision, Term};

use super::Generator;

/// Keys that v2 does not show.
const NON_TREE_KEYS: [&str; 6] = ["-", "/", "/a/", "/a//b", "/a/b/", "/a/b/.."];

impl Generator {
    pub(super) fn v3_command(&mut self, state: &State) -> V3Command {
        let rare = u64::from(!self.is_confined);
        let term = Term(state.applied_term.0.saturating_sub(self.random.percent(20).into()));
        let op = variant! { self.random,
            36 * self.write_factor, V3Op::Put(_) => V3Op::Put(self.put(state));
            14, V3Op::DeleteRange(_) => V3Op::DeleteRange(self.delete());
            20, V3Op::Txn(_) => V3Op::Txn(self.txn(state, 2));
            3 * rare, V3Op::Compact { .. } => {
                V3Op::Compact { revision: self.revision(state) as i64 - 1 }
            };
            10, V3Op::LeaseGrant { .. } => {
                V3Op::LeaseGrant { id: self.lease(state), ttl: 1 + self.random.below(4) }
            };
            3, V3Op::LeaseRevoke { .. } => V3Op::LeaseRevoke { id: self.lease(state) };
            3 * rare, V3Op::LeaseExpire { .. } => {
                V3Op::LeaseExpire { leases: self.several(3, |it| it.any_lease(state)), term }
            };
            2 * rare, V3Op::LeaseCheckpoint { .. } => {
                let leases = self.several(2, |it| (it.any_lease(state), it.random.below(6)));
                V3Op::LeaseCheckpoint { leases, term }
            };
            self.auth_weight, V3Op::Auth(_) => V3Op::Auth(self.auth_change(state));
            2, V3Op::ReleaseContender { .. } => {
                let key = self.key();
                let current = state.key(&key).filter(|_| self.random.percent(70));
                let created = current.map_or(Revision(2), |it| it.create_revision);
                V3Op::ReleaseContender { key, created }
            };
        };
        V3Command { caller: self.caller(state), op }
    }

    fn key(&mut self) -> Bytes {
        if self.random.percent(8) { self.random.pick(&NON_TREE_KEYS) } else { self.path() }.into()
    }

    /// Returns a key, the prefix of a directory, or a range that may cover a part of one or be empty.
    pub fn keys(&mut self) -> KeyRange {
        let path = Some(self.path()).filter(|&path| path != "/").unwrap_or("/a");
        let end_of_all = if self.is_confined { "/d" } else { "\0" };
        match self.random.below(10) {
            0..3 => KeyRange::one(self.key()),
            3..6 => KeyRange::children_of(path.as_bytes()),
            6 => KeyRange { key: "\0".into(), range_end: end_of_all.into() },
            _ => {
                let end = self.random.pick(&[path, "/a0", "/a/b0", "/b", "\0\0", end_of_all]);
                KeyRange { key: self.key(), range_end: end.into() }
            }
        }
    }

    fn lease(&mut self, state: &State) -> LeaseId {
        if !self.is_confined && self.random.percent(30) {
            return self.any_lease(state);
        }
        LeaseId(self.random.pick(&[1, 1, 1, 2, 3]))
    }

    fn put(&mut self, state: &State) -> V3Put {
        let lease = self.lease(state);
        let has_lease = self.random.percent(if state.lease(lease).is_some() { 50 } else { 10 });
        V3Put {
            key: self.key(),
            value: self.value(),
            lease: if has_lease { lease } else { LeaseId(0) },
            prev_kv: self.random.percent(50),
            ignore_value: self.random.percent(6),
            ignore_lease: self.random.percent(10),
        }
    }

    fn delete(&mut self) -> V3DeleteRange {
        V3DeleteRange { keys: self.keys(), prev_kv: self.random.percent(50) }
    }

    /// Returns a read at a revision that may not exist.
    pub fn range(&mut self, state: &State) -> V3Range {
        let mut revision =
            |percent| if self.random.percent(percent) { self.revision(state) as i64 } else { 0 };
        V3Range {
            min_mod_revision: revision(10),
            max_mod_revision: revision(10),
            min_create_revision: revision(10),
            max_create_revision: revision(10),
            revision: revision(50) - self.random.pick(&[0, 0, 0, 0, 0, 0, 1, 2]),
            keys: self.keys(),
            limit: self.random.pick(&[-1, 0, 0, 1, 1, 2, 3]),
            sort_order: variant! { self.random,
                1, SortOrder::None => SortOrder::None;
                1, SortOrder::Ascend => SortOrder::Ascend;
                1, SortOrder::Descend => SortOrder::Descend;
            },
            sort_target: variant! { self.random,
                2, SortTarget::Key => SortTarget::Key;
                1, SortTarget::Version => SortTarget::Version;
                1, SortTarget::Create => SortTarget::Create;
                1, SortTarget::Mod => SortTarget::Mod;
                1, SortTarget::Value => SortTarget::Value;
            },
            keys_only: self.random.percent(15),
            count_only: self.random.percent(15),
        }
    }

    fn compare(&mut self, state: &State) -> V3Compare {
        let result = variant! { self.random,
            1, CompareResult::Equal => CompareResult::Equal;
            1, CompareResult::Greater => CompareResult::Greater;
            1, CompareResult::Less => CompareResult::Less;
            1, CompareResult::NotEqual => CompareResult::NotEqual;
        };
        let (small, revision) = (self.random.below(3) as i64, self.revision(state) as i64);
        let target = variant! { self.random,
            1, CompareTarget::Version(_) => CompareTarget::Version(small);
            1, CompareTarget::Create(_) => CompareTarget::Create(revision);
            1, CompareTarget::Mod(_) => CompareTarget::Mod(revision);
            1, CompareTarget::Value(_) => CompareTarget::Value(self.value());
            1, CompareTarget::Lease(_) => CompareTarget::Lease(small);
        };
        V3Compare { keys: self.keys(), result, target }
    }

    /// Returns a transaction with up to `depth` levels of nested ones.
    fn txn(&mut self, state: &State, depth: u64) -> V3Txn {
        let op = |it: &mut Generator| {
            variant! { it.random,
                4, V3RequestOp::Range(_) => V3RequestOp::Range(it.range(state));
                8, V3RequestOp::Put(_) => V3RequestOp::Put(it.put(state));
                5, V3RequestOp::DeleteRange(_) => V3RequestOp::DeleteRange(it.delete());
                depth, V3RequestOp::Txn(_) => V3RequestOp::Txn(it.txn(state, depth - 1));
            }
        };
        let compare = self.several(2, |it| it.compare(state));
        V3Txn { compare, success: self.several(4, op), failure: self.several(2, op) }
    }
}
