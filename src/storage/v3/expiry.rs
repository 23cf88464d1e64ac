//! Expiry times of v3 leases.

use crate::{storage::mvcc::record::LeaseRecord, types::UnixNanos};

/// Returns the lease expiry that the v2 API shows for a key written at `time`. If the recorded
/// expiry has passed, the lease has been renewed, but only the leader knows the new expiry, so the
/// full TTL is shown. If neither time is known, as for the entries in etcd's log, there is no expiry.
pub(super) fn v2_expiry(lease: &LeaseRecord, time: UnixNanos) -> UnixNanos {
    let is_unknown = lease.expires == UnixNanos(0) && time == UnixNanos(0);
    if lease.expires > time || is_unknown { lease.expires } else { expiry(time, lease.ttl) }
}

pub(super) fn expiry(time: UnixNanos, ttl: u64) -> UnixNanos {
    let end = time.0.saturating_add(ttl.saturating_mul(1_000_000_000));
    UnixNanos(end.min(i64::MAX as u64)) // clamped to the year 2262
}
