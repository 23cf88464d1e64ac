//! Estimates the space that a write takes, and the memory that it needs until it is applied.

use crate::{
    command::{
        CompareTarget, KeyRange, TrialChange, TrialWrite, V2Command, V2Op, V3Op, V3Put,
        V3RequestOp, V3Txn,
    },
    storage::mvcc::State,
};

/// The per-key overhead in bytes, on top of the key and value, as in etcd.
const KEY_BYTES: usize = 256;
/// The cost of a lease in bytes, as in etcd.
const LEASE_BYTES: usize = 64;

/// What a write needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WriteCost<'a> {
    /// The most bytes that it adds to the store.
    pub space: u64,
    /// The size of the command: all keys and values, in both branches, and the overhead of its puts.
    pub bytes: usize,
    /// The number of its conditions, and of its operations other than puts.
    pub other_operations: usize,
    /// The size of the stored values that it copies, into new versions or an error.
    pub copied_bytes: usize,
    /// The keys whose stored values it copies into new versions.
    pub copied_keys: Vec<&'a [u8]>,
}

impl<'a> WriteCost<'a> {
    pub fn of_v2(state: &State, command: &'a V2Command) -> WriteCost<'a> {
        let (value_len, compare) = match &command.op {
            V2Op::Set(write)
            | V2Op::Create(write)
            | V2Op::CreateInOrder(write)
            | V2Op::Update(write) => (write.value.len(), None),
            V2Op::CompareAndSwap { write, compare } => (write.value.len(), Some(compare)),
            V2Op::CompareAndDelete(compare) => (0, Some(compare)),
            V2Op::Delete { .. } => (0, None),
        };
        let mut cost = WriteCost::default();
        if command.op.takes_space() {
            cost.bytes = KEY_BYTES + command.path.len() + value_len;
            cost.space = cost.bytes as u64;
        }
        let compared_len = compare.map_or(0, |compare| compare.prev_value.len());
        cost.bytes += compared_len;
        if command.op.is_refresh() {
            cost.copied_keys.push(&command.path);
        }
        if command.op.is_refresh() || compared_len > 0 {
            cost.copied_bytes = stored_bytes(state, &command.path);
        }
        cost
    }

    pub fn of_v3(state: &State, op: &'a V3Op) -> WriteCost<'a> {
        let mut cost = WriteCost::default();
        let growth = match op {
            V3Op::Put(put) => cost.add_put(state, put),
            V3Op::Txn(txn) => cost.add_txn(state, txn),
            V3Op::DeleteRange(delete) => cost.add_other(&delete.keys),
            V3Op::LeaseGrant { .. } => Growth { own: LEASE_BYTES, copied: 0 },
            _ => Growth::default(),
        };
        WriteCost { space: growth.own as u64, copied_bytes: growth.copied, ..cost }
    }

    /// Returns the cost of a change whose trial also holds the previous values.
    pub fn of_trial(state: &State, change: &'a TrialChange) -> WriteCost<'a> {
        let mut cost = WriteCost { other_operations: change.writes.len(), ..WriteCost::default() };
        cost.bytes = change.kept_keys.iter().map(bytes::Bytes::len).sum();
        for TrialWrite { put, is_deletion, .. } in &change.writes {
            let growth = cost.add_put(state, put);
            // As with other deletions, a full store must be able to free space.
            if !is_deletion {
                cost.space += (growth.own + KEY_BYTES + stored_bytes(state, &put.key)) as u64;
            }
        }
        cost
    }

    /// Accounts for the copied values that have grown since the estimate.
    pub fn update_copied_bytes(&mut self, state: &State) {
        let current = self.copied_keys.iter().map(|key| stored_bytes(state, key)).sum();
        self.copied_bytes = self.copied_bytes.max(current);
    }

    fn add_put(&mut self, state: &State, put: &'a V3Put) -> Growth {
        let mut growth = Growth { own: KEY_BYTES + put.key.len() + put.value.len(), copied: 0 };
        self.bytes += growth.own;
        if put.ignore_value {
            self.copied_keys.push(&put.key);
            growth.copied = stored_bytes(state, &put.key);
        }
        growth
    }

    fn add_other(&mut self, keys: &KeyRange) -> Growth {
        self.bytes += keys.key.len() + keys.range_end.len();
        self.other_operations += 1;
        Growth::default()
    }

    /// Returns the growth of the larger branch. The API has already limited the nesting depth.
    fn add_txn(&mut self, state: &State, txn: &'a V3Txn) -> Growth {
        for compare in &txn.compare {
            self.add_other(&compare.keys);
            if let CompareTarget::Value(value) = &compare.target {
                self.bytes += value.len();
            }
        }
        let success = self.add_branch(state, &txn.success);
        let failure = self.add_branch(state, &txn.failure);
        Growth { own: success.own.max(failure.own), copied: success.copied.max(failure.copied) }
    }

    fn add_branch(&mut self, state: &State, ops: &'a [V3RequestOp]) -> Growth {
        let mut sum = Growth::default();
        for op in ops {
            let growth = match op {
                V3RequestOp::Put(put) => self.add_put(state, put),
                V3RequestOp::Range(query) => self.add_other(&query.keys),
                V3RequestOp::DeleteRange(delete) => self.add_other(&delete.keys),
                V3RequestOp::Txn(inner) => {
                    self.other_operations += 1;
                    self.add_txn(state, inner)
                }
            };
            sum.own += growth.own;
            sum.copied += growth.copied;
        }
        sum
    }
}

/// The bytes that operations add to the store.
#[derive(Clone, Copy, Default)]
struct Growth {
    /// The keys and values that the request carries, with their overhead.
    own: usize,
    /// The stored values that `ignore_value` copies into new versions.
    copied: usize,
}

fn stored_bytes(state: &State, key: &[u8]) -> usize {
    state.key(key).map_or(0, |record| record.value().len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{CompareResult, V2Write, V3Compare, V3DeleteRange};

    #[test]
    fn costs_of_writes() {
        let state = State::new(Vec::new());
        let put = |value: &str| V3Put { value: value.to_owned().into(), ..V3Put::default() };
        let ops = |ops: Vec<V3RequestOp>| V3Txn { success: ops, ..V3Txn::default() };
        let inner = ops(vec![V3RequestOp::Put(put("12345"))]);
        let two = V3Txn {
            failure: vec![V3RequestOp::Put(put("")), V3RequestOp::Txn(inner.clone())],
            ..inner.clone()
        };
        let delete = V3DeleteRange { keys: KeyRange::one("abc"), prev_kv: false };
        let (result, target) = (CompareResult::Equal, CompareTarget::Value("12345".into()));
        let deletions = V3Txn {
            compare: vec![V3Compare { keys: KeyRange::one("abc"), result, target }],
            ..ops(vec![V3RequestOp::DeleteRange(delete); 10])
        };
        for (op, expected) in [
            (V3Op::Put(put("12345")), (261, 261, 0)),
            (V3Op::Txn(inner), (261, 261, 0)),
            (V3Op::Txn(two), (517, 778, 1)),
            (V3Op::Txn(ops(vec![V3RequestOp::Txn(deletions)])), (0, 38, 12)),
            (V3Op::Compact { revision: 1 }, (0, 0, 0)),
        ] {
            let cost = WriteCost::of_v3(&state, &op);
            assert_eq!((cost.space, cost.bytes, cost.other_operations), expected, "{op:?}");
        }
        let write = V2Write { value: "12345".into(), ..V2Write::default() };
        let kept = V2Write { refresh: true, ..V2Write::default() };
        for (op, expected) in [
            (V2Op::Set(write.clone()), (263, 0)),
            (V2Op::Create(kept.clone()), (258, 0)),
            (V2Op::Update(kept), (0, 1)),
            (V2Op::Delete { dir: false, recursive: false }, (0, 0)),
        ] {
            let command = V2Command { path: b"/a".to_vec(), op, caller: None };
            let cost = WriteCost::of_v2(&state, &command);
            assert_eq!((cost.space, cost.copied_keys.len()), expected, "{command:?}");
        }
    }
}
