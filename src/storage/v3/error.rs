//! Errors of v3 operations. The API converts them to etcd's codes and messages.

use crate::storage::mvcc::{TrackingError, auth::AuthError, trials::TrialError};

/// The reason that a v3 operation failed. Nothing was modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum V3Error {
    /// `ignore_value` or `ignore_lease` is set, but the key does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The lease does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// A lease with this ID already exists.
    #[error("lease already exists")]
    LeaseExists,
    /// The requested revision was compacted.
    #[error("required revision has been compacted")]
    Compacted,
    /// The requested revision does not exist yet.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The ranges of a transaction read the store many times over.
    #[error("the ranges of this transaction cover too many keys")]
    TxnReadsTooMuch,
    /// The storage quota is exceeded and the NOSPACE alarm is active.
    #[error("database space exceeded")]
    NoSpace,
    /// A member's data differs from the others', and the CORRUPT alarm is active.
    #[error("corrupt cluster")]
    Corrupt,
    /// Users or roles have changed since the request was authenticated.
    #[error("revision of auth store is old")]
    AuthOldRevision,
    /// The user lacks a permission.
    #[error("permission denied")]
    PermissionDenied,
    /// The change to users or roles is invalid.
    #[error(transparent)]
    Auth(AuthError),
    #[error(transparent)]
    Tracking(TrackingError),
    #[error(transparent)]
    Trial(TrialError),
}
