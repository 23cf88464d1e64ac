//! v2 leases expire neither early nor never.

use callboard::storage::mvcc::State;
use callboard::storage::mvcc::record::LeaseRecord;
use callboard::types::UnixNanos;

use super::{Invariant, Violation};

/// If all clocks are right, the end of a lease is proposed after its TTL.
pub fn not_early(lease: &LeaseRecord, proposed: UnixNanos) -> Result<(), Violation> {
    if proposed >= lease.expires {
        return Ok(());
    }
    let early = (lease.expires.0 - proposed.0) / 1_000_000;
    Err(Invariant::Leases.broken(format!("lease {:?} expires {early} ms early", lease.id)))
}

/// At the end of a run all leases have expired.
pub fn none_is_left(state: &State) -> Result<(), Violation> {
    match state.leases().next() {
        None => Ok(()),
        Some(lease) => Err(Invariant::Leases.broken(format!("lease {:?} never expires", lease.id))),
    }
}
