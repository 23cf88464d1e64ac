//! The v3 API commands. They mirror etcd's messages but are separate types, so that reading the log
//! does not require a Protobuf parser.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KeyRange, PasswordHash, TokenHash, V2AuthChange};
use crate::types::{LeaseId, Revision, Term};

/// A v3 API write, with the user that requested it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct V3Command {
    /// The user. `None` while authentication is disabled, and for commands that the member proposes
    /// internally.
    pub caller: Option<AuthInfo>,
    /// The change to make.
    pub op: V3Op,
}

/// An authenticated user, equivalent to etcd's `AuthInfo`. Permissions are checked again when the
/// entry is applied, because they may have changed since the request was accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthInfo {
    /// The user's name.
    pub user: String,
    /// The auth revision at which the request was authenticated.
    pub auth_revision: u64,
}

/// A change that a v3 command makes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum V3Op {
    /// Writes a key.
    Put(V3Put),
    /// Deletes keys.
    DeleteRange(V3DeleteRange),
    /// Executes several operations atomically, subject to conditions.
    Txn(V3Txn),
    /// Discards history up to and including a revision.
    Compact {
        /// The revision as sent by the client. It may be negative or in the future.
        revision: i64,
    },
    LeaseGrant {
        /// Chosen by the client, or by the proposer if the client sent 0.
        id: LeaseId,
        /// The TTL in seconds, already clamped to the allowed range.
        ttl: u64,
    },
    /// Revokes a lease and deletes its keys.
    LeaseRevoke { id: LeaseId },
    /// Removes v3 leases that have expired by the leader's clock. Ignored when applied in a later
    /// term, because the new leader has reset all leases to their full TTL.
    LeaseExpire {
        /// In the order in which they expired.
        leases: Vec<LeaseId>,
        /// The term of the leader that proposed this.
        term: Term,
    },
    /// Records the remaining TTL of leases by the leader's clock, so that a new leader does not
    /// reset them to their full TTL. Ignored when applied in a later term, because a lease may have
    /// been renewed since.
    LeaseCheckpoint {
        /// Each lease with its remaining seconds.
        leases: Vec<(LeaseId, u64)>,
        /// The term of the leader that proposed this.
        term: Term,
    },
    /// Changes users or roles, or enables or disables authentication.
    Auth(AuthChange),
    /// Deletes the key of a client that was waiting for a lock or an election, unless the key has
    /// since been replaced. The member proposes this when the request ends, so it does not depend
    /// on the client's current permissions.
    #[serde(rename = "Leave")]
    ReleaseContender {
        /// The waiting client's key.
        key: Bytes,
        /// The revision that created the key.
        created: Revision,
    },
}

/// `etcdserverpb.PutRequest`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V3Put {
    /// The key; never empty.
    pub key: Bytes,
    pub value: Bytes,
    /// The lease, or 0 for none.
    pub lease: LeaseId,
    /// Return the previous key and value.
    pub prev_kv: bool,
    /// Keep the current value.
    pub ignore_value: bool,
    /// Keep the current lease.
    pub ignore_lease: bool,
}

/// `etcdserverpb.DeleteRangeRequest`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V3DeleteRange {
    pub keys: KeyRange,
    /// Return the deleted keys and values.
    pub prev_kv: bool,
}

/// `etcdserverpb.RangeRequest`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V3Range {
    /// The keys to read.
    pub keys: KeyRange,
    /// The maximum number of keys to return, or 0 or less for no limit.
    pub limit: i64,
    /// The revision to read at, or 0 or less for the latest.
    pub revision: i64,
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Return keys without values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Skip keys last modified before this revision. 0 disables the filter.
    pub min_mod_revision: i64,
    /// Skip keys last modified after this revision. 0 disables the filter.
    pub max_mod_revision: i64,
    /// Skip keys created before this revision. 0 disables the filter.
    pub min_create_revision: i64,
    /// Skip keys created after this revision. 0 disables the filter.
    pub max_create_revision: i64,
}

/// `RangeRequest.SortOrder`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortOrder {
    /// By key; ascending if the target is another field.
    #[default]
    None,
    Ascend,
    Descend,
}

/// `RangeRequest.SortTarget`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    /// The create revision.
    Create,
    /// The mod revision.
    Mod,
    Value,
}

/// `etcdserverpb.TxnRequest`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V3Txn {
    /// The conditions.
    pub compare: Vec<V3Compare>,
    /// Applied if all conditions are true.
    pub success: Vec<V3RequestOp>,
    /// Applied otherwise.
    pub failure: Vec<V3RequestOp>,
}

/// `etcdserverpb.RequestOp`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum V3RequestOp {
    /// Reads keys.
    Range(V3Range),
    /// Writes a key.
    Put(V3Put),
    /// Deletes keys.
    DeleteRange(V3DeleteRange),
    /// A nested transaction.
    Txn(V3Txn),
}

/// `etcdserverpb.Compare`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct V3Compare {
    /// The keys to compare. The condition is true only if it is true for all of them.
    pub keys: KeyRange,
    /// The comparison operator.
    pub result: CompareResult,
    /// The field of the key, and the value to compare it with.
    pub target: CompareTarget,
}

/// `Compare.CompareResult`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareResult {
    /// =
    Equal,
    /// >
    Greater,
    /// <
    Less,
    /// ≠
    NotEqual,
}

/// `Compare.CompareTarget`, with the value that the key's field is compared with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CompareTarget {
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The mod revision.
    Mod(i64),
    Value(Bytes),
    Lease(i64),
}

/// A change to users or roles. Passwords are hashed by the member that received the request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AuthChange {
    Enable,
    Disable,
    UserAdd {
        name: String,
        /// `None` for a user without a password.
        password_hash: Option<PasswordHash>,
    },
    UserDelete {
        name: String,
    },
    UserChangePassword {
        name: String,
        password_hash: PasswordHash,
    },
    UserGrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    UserRevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    RoleAdd {
        name: String,
    },
    /// Deletes a role and revokes it from all users.
    RoleDelete {
        name: String,
    },
    RoleGrantPermission {
        name: String,
        permission: Permission,
    },
    RoleRevokePermission {
        name: String,
        /// The key range, which must exactly match that of the granted permission.
        keys: KeyRange,
    },
    /// Issues a token to a user whose password was verified. All members then accept the token. The
    /// log contains only its hash.
    Login {
        /// The user's name.
        user: String,
        token: TokenHash,
        /// The auth revision at which the password was verified.
        auth_revision: u64,
    },
    /// A change through the v2 API.
    V2(V2AuthChange),
}

/// A role's access to a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    pub keys: KeyRange,
    /// Grants read access.
    pub read: bool,
    /// Grants write access.
    pub write: bool,
}
