//! v3 leases. A lease can have many keys, which are deleted in one revision when it ends.

use std::sync::Arc;

use bytes::Bytes;

use super::{V3Error, expiry::expiry, write_txn::V3WriteTxn};
use crate::{
    storage::mvcc::{
        LeaseChange,
        record::{Action, LeaseHolder, LeaseRecord},
    },
    types::{LeaseId, UnixNanos},
};

pub(super) fn grant(writer: &mut V3WriteTxn<'_>, id: LeaseId, ttl: u64) -> Result<(), V3Error> {
    if writer.state().lease(id).is_some() {
        return Err(V3Error::LeaseExists);
    }
    let lease = new_lease(id, ttl, writer.time);
    writer.state_mut().leases.insert(Arc::new(lease));
    writer.leases.push(LeaseChange::Granted(id, ttl));
    Ok(())
}

/// Creates a lease record that starts at `time`.
pub fn new_lease(id: LeaseId, ttl: u64, time: UnixNanos) -> LeaseRecord {
    let expires = expiry(time, ttl);
    LeaseRecord { id, ttl, expires, holder: LeaseHolder::Keys, remaining: None }
}

/// Revokes a lease at a client's request.
pub(super) fn revoke(writer: &mut V3WriteTxn<'_>, id: LeaseId) -> Result<(), V3Error> {
    if !remove_lease(writer, id) {
        return Err(V3Error::LeaseNotFound);
    }
    Ok(())
}

/// Removes expired leases. Skips those that no longer exist.
pub(super) fn expire(writer: &mut V3WriteTxn<'_>, leases: &[LeaseId]) {
    for &id in leases {
        remove_lease(writer, id);
    }
}

/// Checkpoints the remaining TTL of leases. Nothing is recorded for a lease that has its full TTL
/// left.
pub(super) fn checkpoint(writer: &mut V3WriteTxn<'_>, leases: &[(LeaseId, u64)]) {
    let time = writer.time;
    for &(id, remaining) in leases {
        let Some(lease) = writer.state().lease(id).filter(|lease| lease.is_v3()) else { continue };
        let lease = LeaseRecord {
            remaining: Some(remaining).filter(|&remaining| remaining < lease.ttl),
            expires: expiry(time, remaining),
            ..LeaseRecord::clone(lease)
        };
        writer.state_mut().leases.insert(Arc::new(lease));
    }
}

/// Removes a v3 lease and deletes its keys in one revision. Returns false if there is no such
/// lease.
fn remove_lease(writer: &mut V3WriteTxn<'_>, id: LeaseId) -> bool {
    if !writer.state().lease(id).is_some_and(|lease| lease.is_v3()) {
        return false;
    }
    let keys: Vec<Bytes> = writer.state().keys_of_lease(id).cloned().collect();
    for key in keys {
        let record = writer.state().key(&key).filter(|record| record.lease == id).cloned();
        writer.delete(&record.expect("a key attached to a lease exists and refers to it"));
    }
    writer.state_mut().leases.remove(&id);
    writer.leases.push(LeaseChange::Revoked(id));
    writer.commit_as(Action::Expire);
    true
}
