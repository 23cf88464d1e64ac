//! Errors from loading an etcd database.

use prost::DecodeError;

use crate::{
    storage::{
        bolt::{BoltError, PageCorruption},
        mvcc::codec::CodecError,
        state_file::STATE_VERSION,
    },
    types::Revision,
};

/// An error loading a database as a state.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDbError {
    /// The file cannot be read as a database.
    #[error(transparent)]
    Bolt(#[from] BoltError),
    /// A required bucket is missing.
    #[error("bucket `{0}` is missing: not an etcd member's database")]
    NoBucket(&'static str),
    /// A bucket is not one of etcd's.
    #[error("unknown bucket {0:?}")]
    UnknownBucket(String),
    /// An item is invalid.
    #[error("page {page}, bucket `{bucket}`: {reason}")]
    Item {
        /// The page that holds the item.
        page: u64,
        /// The bucket that holds the item.
        bucket: &'static str,
        /// The reason that the item is invalid.
        reason: ItemError,
    },
    /// The buckets belong to different states.
    #[error("bucket `callboard` is at revision {expected}, but the keys are at {found}")]
    Revision {
        /// The revision of the last key.
        found: Revision,
        /// The revision in Callboard's own bucket.
        expected: Revision,
    },
}

impl EtcdDbError {
    /// Returns whether the file does not look like a database at all.
    pub fn is_foreign(&self) -> bool {
        let corruption = match self {
            EtcdDbError::Bolt(BoltError::Corrupt { corruption, .. }) => Some(corruption),
            _ => None,
        };
        matches!(corruption, Some(PageCorruption::NoMeta | PageCorruption::Length(_)))
    }
}

/// The reason that a bucket item is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ItemError {
    /// The key of a row is not a revision.
    #[error("row key is not a revision")]
    Row,
    /// A Protobuf message cannot be decoded.
    #[error("cannot decode message: {0}")]
    Message(DecodeError),
    /// A key's version, revision or name is invalid.
    #[error("key version is inconsistent with its revision")]
    Version,
    /// The revisions have a gap.
    #[error("expected revision {expected}, found {found}")]
    Revision {
        /// The row's revision.
        found: Revision,
        /// The expected next revision.
        expected: Revision,
    },
    /// A number has the wrong length or is out of range.
    #[error("`{0}` is not a valid number")]
    Number(&'static str),
    /// A name or a password hash is not UTF-8.
    #[error("name or password hash is not valid UTF-8")]
    Text,
    /// A member is invalid.
    #[error("cannot parse member: {0}")]
    Member(#[from] serde_json::Error),
    /// The cluster version or storage version is not supported.
    #[error("written by etcd {0:?}, but only releases up to 3.7 are understood")]
    Release(String),
    /// The caller has stopped the loading.
    #[error("canceled")]
    Canceled,
    /// A record in the `callboard` bucket is invalid.
    #[error(transparent)]
    Extras(#[from] CodecError),
    /// The snapshot metadata cannot be decoded.
    #[error("cannot decode the snapshot metadata: {0}")]
    Meta(#[from] rmp_serde::decode::Error),
    /// The records were written by a newer version of Callboard.
    #[error("records have version {0}, but this binary reads up to version {STATE_VERSION}")]
    Newer(u32),
}
