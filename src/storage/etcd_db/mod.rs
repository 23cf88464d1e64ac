//! Converts a state to and from an etcd member's database. This module covers the buckets of etcd
//! 3.4 to 3.7 and their contents; [`super::bolt`] implements the file format.
//!
//! Data that does not fit etcd's buckets goes in a separate `callboard` bucket: v2 directories and
//! TTLs, the v2 action of each change, and the members. That bucket is valid only until etcd writes
//! to the file, because etcd preserves it but does not update it.

mod error;
mod export;
mod import;
mod member;
pub(super) mod messages;
mod replay;
mod status;
#[cfg(test)]
mod tests;

pub use error::{EtcdDbError, ItemError};
pub use export::export;
pub use import::{ImportedDatabase, consistent_index, load, load_auth};
pub(super) use member::{MemberDatabase, MemberJson, alarm_kind};
pub use messages::{push_key, push_value};
pub use status::{DatabaseStatus, status};

/// The bucket names, in file order.
mod bucket {
    pub const ALARM: &str = "alarm";
    pub const AUTH: &str = "auth";
    pub const ROLES: &str = "authRoles";
    pub const USERS: &str = "authUsers";
    /// Callboard's own bucket. Keys are 8-byte big-endian sequence numbers starting at 0. The first
    /// item is a [`crate::storage::snapshot::SnapshotMeta`]; the rest are the records of
    /// [`crate::storage::mvcc::codec::encode_extras`].
    pub const CALLBOARD: &str = "callboard";
    pub const CLUSTER: &str = "cluster";
    /// One row per change of a key, indexed by revision.
    pub const KEY: &str = "key";
    pub const LEASE: &str = "lease";
    pub const MEMBERS: &str = "members";
    pub const REMOVED: &str = "members_removed";
    pub const META: &str = "meta";
    pub const ALL: [&str; 11] =
        [ALARM, AUTH, ROLES, USERS, CALLBOARD, CLUSTER, KEY, LEASE, MEMBERS, REMOVED, META];
}

/// Well-known keys within the buckets.
mod name {
    pub const AUTH_ENABLED: &[u8] = b"authEnabled";
    pub const AUTH_REVISION: &[u8] = b"authRevision";
    pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
    pub const CONF_STATE: &[u8] = b"confState";
    pub const INDEX: &[u8] = b"consistent_index";
    pub const COMPACTED: &[u8] = b"finishedCompactRev";
    pub const TO_COMPACT: &[u8] = b"scheduledCompactRev";
    pub const STORAGE_VERSION: &[u8] = b"storageVersion";
    pub const TERM: &[u8] = b"term";
}
