//! Estimates the space that a write takes, and the stored values that it copies.

use crate::{
    command::{V2Command, V2Op, V3Op, V3Put, V3RequestOp, V3Txn},
    service::ApiContext,
};

/// The per-key overhead in bytes, on top of the key and value, as in etcd.
const KEY_BYTES: usize = 256;
/// The cost of a lease in bytes, as in etcd.
const LEASE_BYTES: u64 = 64;

/// Returns the maximum size of a v2 write in bytes, or `None` if it needs no space.
pub fn v2_cost(command: &V2Command) -> Option<u64> {
    if !command.op.takes_space() {
        return None;
    }
    let value = match &command.op {
        V2Op::Set(write)
        | V2Op::Create(write)
        | V2Op::CreateInOrder(write)
        | V2Op::Update(write)
        | V2Op::CompareAndSwap { write, .. } => write.value.len(),
        V2Op::Delete { .. } | V2Op::CompareAndDelete(_) => 0,
    };
    Some((KEY_BYTES + command.path.len() + value) as u64)
}

/// Returns the maximum size of a v3 write in bytes, or `None` if it needs no space.
pub fn v3_cost(op: &V3Op) -> Option<u64> {
    let bytes = match op {
        V3Op::LeaseGrant { .. } => LEASE_BYTES,
        _ => sum_puts(op, &put_cost),
    };
    Some(bytes).filter(|&bytes| bytes > 0)
}

fn put_cost(put: &V3Put) -> u64 {
    (KEY_BYTES + put.key.len() + put.value.len()) as u64
}

fn sum_puts(op: &V3Op, cost: &impl Fn(&V3Put) -> u64) -> u64 {
    match op {
        V3Op::Put(put) => cost(put),
        V3Op::Txn(txn) => txn_cost(txn, cost),
        _ => 0,
    }
}

/// Returns the cost of the larger branch. The API has already limited the nesting depth.
fn txn_cost(txn: &V3Txn, cost: &impl Fn(&V3Put) -> u64) -> u64 {
    let branch = |ops: &[V3RequestOp]| {
        let costs = ops.iter().map(|op| match op {
            V3RequestOp::Put(put) => cost(put),
            V3RequestOp::Txn(inner) => txn_cost(inner, cost),
            V3RequestOp::Range(_) | V3RequestOp::DeleteRange(_) => 0,
        });
        costs.sum::<u64>()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// Returns the size of the stored value that a v2 write copies, into a new version or an error.
pub fn v2_copied_bytes(api: &ApiContext, command: &V2Command) -> usize {
    let copies = match &command.op {
        V2Op::Set(write) | V2Op::Update(write) => write.refresh,
        V2Op::CompareAndSwap { compare, write } => write.refresh || !compare.prev_value.is_empty(),
        V2Op::CompareAndDelete(compare) => !compare.prev_value.is_empty(),
        V2Op::Create(_) | V2Op::CreateInOrder(_) | V2Op::Delete { .. } => false,
    };
    if copies { stored_bytes(api, &command.path) } else { 0 }
}

/// Returns the size of the stored values that a v3 write copies into new versions.
pub fn v3_copied_bytes(api: &ApiContext, op: &V3Op) -> usize {
    let copied =
        |put: &V3Put| if put.ignore_value { stored_bytes(api, &put.key) as u64 } else { 0 };
    sum_puts(op, &copied) as usize
}

fn stored_bytes(api: &ApiContext, key: &[u8]) -> usize {
    api.published.state.load().key(key).map_or(0, |record| record.value().len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{V2Write, V3DeleteRange};

    #[test]
    fn costs_of_writes() {
        let put = |value: &str| V3Put { value: value.to_owned().into(), ..V3Put::default() };
        let ops = |ops: Vec<V3RequestOp>| V3Txn { success: ops, ..V3Txn::default() };
        let inner = ops(vec![V3RequestOp::Put(put("12345"))]);
        let two = V3Txn {
            failure: vec![V3RequestOp::Put(put("")), V3RequestOp::Txn(inner.clone())],
            ..inner.clone()
        };
        for (op, cost) in [
            (V3Op::Put(put("12345")), Some(261)),
            (V3Op::Txn(inner), Some(261)),
            (V3Op::Txn(two), Some(517)),
            (V3Op::Txn(ops(vec![V3RequestOp::DeleteRange(V3DeleteRange::default())])), None),
            (V3Op::Compact { revision: 1 }, None),
        ] {
            assert_eq!(v3_cost(&op), cost, "{op:?}");
        }
        let write = V2Write { value: "12345".into(), ..V2Write::default() };
        let kept = V2Write { refresh: true, ..V2Write::default() };
        for (op, cost) in [
            (V2Op::Set(write.clone()), Some(263)),
            (V2Op::Create(kept.clone()), Some(258)),
            (V2Op::Update(kept), None),
            (V2Op::Delete { dir: false, recursive: false }, None),
        ] {
            let command = V2Command { path: b"/a".to_vec(), op, caller: None };
            assert_eq!(v2_cost(&command), cost, "{command:?}");
        }
    }
}
