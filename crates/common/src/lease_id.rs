//! The IDs of leases that belong to a single key or to a v2 TTL.
//!
//! `PUT /kv/KEY?ttl=` and `callboard put --ttl` give a key a dedicated lease, whose ID contains a
//! checksum of the key. Either can therefore renew what the other has written, and neither renews
//! or revokes a lease that a client granted for another purpose.
//!
//! A member that is behind may not know the key's lease yet. A heartbeat through it renews the key's
//! [alias](key_lease_alias) instead, which the leader resolves.

use std::ops::RangeInclusive;

use aws_lc_rs::digest::{SHA256, digest};

/// Set in the IDs of a key's leases. Generated v3 IDs are lower, and v2 IDs are higher.
const MARKER: i64 = 1 << 61;
/// The number of random bits below the key's 32-bit checksum.
const RANDOM_BITS: u32 = 29;

/// The number of bits of the key's SHA-256 hash below the checksum in an alias.
const HASH_BITS: u32 = 31;

/// The ID of a v2 TTL's lease is this value plus the revision, or the next free one.
pub const FIRST_V2_LEASE: i64 = 1 << 62;
/// The bits of such an ID that the revision can take.
pub const REVISION_BITS: u32 = 48;

/// What the ID of a key's lease says about it. A client that chooses an ID of another kind gets that
/// kind's treatment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKind {
    /// A lease that is dedicated to this key.
    Key,
    /// The TTL of a v2 key or directory.
    V2,
    /// Any other lease, or none.
    Other,
}

impl LeaseKind {
    /// Classifies the lease of `key`, which need not exist any longer.
    pub fn of(key: &[u8], lease: i64) -> LeaseKind {
        if lease >> REVISION_BITS == FIRST_V2_LEASE >> REVISION_BITS {
            LeaseKind::V2
        } else if lease >> RANDOM_BITS == key_lease_id(key, 0) >> RANDOM_BITS {
            LeaseKind::Key
        } else {
            LeaseKind::Other
        }
    }
}

/// Returns an ID for a lease of `key`, using the low bits of `random`.
pub fn key_lease_id(key: &[u8], random: u64) -> i64 {
    let random = (random & ((1 << RANDOM_BITS) - 1)) as i64;
    MARKER | i64::from(crc32c::crc32c(key)) << RANDOM_BITS | random
}

/// Whether `lease` is a dedicated lease of `key`.
pub fn is_key_lease(key: &[u8], lease: i64) -> bool {
    LeaseKind::of(key, lease) == LeaseKind::Key
}

/// Returns the ID that, in a renewal, stands for the dedicated lease that `key` has at the moment. It
/// is negative, unlike every generated ID.
pub fn key_lease_alias(key: &[u8]) -> i64 {
    let hash = digest(&SHA256, key);
    let hash = u32::from_be_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"));
    i64::MIN | i64::from(crc32c::crc32c(key)) << HASH_BITS | i64::from(hash >> 1)
}

/// Returns the IDs that the lease of an alias can have. `None` if `id` cannot be an alias.
pub fn aliased_ids(id: i64) -> Option<RangeInclusive<i64>> {
    let first = MARKER | (id & i64::MAX) >> HASH_BITS << RANDOM_BITS;
    (id < 0).then_some(first..=first | ((1 << RANDOM_BITS) - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients and members of different versions must agree on these IDs.
    #[test]
    fn dedicated_leases_are_recognized_by_their_ids() {
        let key = b"123456789"; // its CRC-32C is 0xe3069283
        let (first, last) = (0x3c60_d250_6000_0000, 0x3c60_d250_7fff_ffff);
        assert_eq!([key_lease_id(key, 0), key_lease_id(key, u64::MAX)], [first, last]);
        assert!(is_key_lease(key, first) && is_key_lease(key, last));
        for lease in [0, 1, -1, first - 1, last + 1, first | 1 << 62, first | i64::MIN] {
            assert!(!is_key_lease(key, lease), "{lease:x}");
        }
        assert!(!is_key_lease(b"other", first));
        assert_eq!(key_lease_alias(key).cast_unsigned(), 0xf183_4941_8af1_5869);
        assert_eq!(aliased_ids(key_lease_alias(key)), Some(first..=last));
        assert_eq!(aliased_ids(first), None);
    }

    #[test]
    fn v2_leases_are_recognized_by_their_ids() {
        let ids = [-1, 0, (1 << 48) - 1, 1 << 48].map(|offset| FIRST_V2_LEASE + offset);
        let is_v2 = ids.map(|id| LeaseKind::of(b"/a", id) == LeaseKind::V2);
        assert_eq!(is_v2, [false, true, true, false]);
    }
}
