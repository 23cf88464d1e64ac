//! Errors from reading an etcd member's data directory.

use std::path::PathBuf;

use prost::DecodeError;

use crate::{
    storage::{disk::DiskError, etcd_db::EtcdDbError, mvcc::watch::DEPTH_MAX},
    types::{Index, MemberId},
};

/// An error reading an etcd member's data directory.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDirError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The directory belongs to Callboard, not etcd.
    #[error(
        "this is a Callboard data directory, not an etcd one; restore a snapshot from its \
         member/snap directory, or use `callboard restore` with --revision or --before-index"
    )]
    CallboardDirectory,
    /// The directory has no WAL.
    #[error(
        "not an etcd data directory: {} has no .wal files; if etcd used a separate --wal-dir, \
         set the same one, or for a restore copy its files there. If this is a new member on which \
         etcd failed to join, it has no data: move its `member` directory away and start again",
        .0.display()
    )]
    NoLog(PathBuf),
    /// A WAL segment is missing between two others.
    #[error("{} is missing: the log has a gap", .0.display())]
    MissingSegment(PathBuf),
    /// The WAL is corrupt.
    #[error("{}, byte {offset}: {corruption}", .path.display())]
    Log {
        /// The segment's path.
        path: PathBuf,
        /// The offset of the record in the segment.
        offset: usize,
        /// The reason that the segment is invalid.
        corruption: LogCorruption,
    },
    /// A snapshot is corrupt, and no older one is usable.
    #[error("{}: {corruption}", .path.display())]
    Snapshot {
        /// The snapshot's path.
        path: PathBuf,
        /// The reason that the snapshot is invalid.
        corruption: SnapshotCorruption,
    },
    /// The log does not continue from the snapshot.
    #[error("the log has no entry {expected}, which is needed after the latest snapshot")]
    Gap {
        /// The index of the missing entry.
        expected: Index,
    },
    /// A log entry is invalid.
    #[error("log entry {index}: {reason}")]
    Entry {
        /// The entry's index.
        index: Index,
        /// The reason that the entry is invalid.
        reason: EntryError,
    },
    /// A member, a user or a role is invalid.
    #[error("{path} in the v2 store is invalid: {reason}")]
    Value {
        /// The path in the store.
        path: String,
        /// The underlying error.
        reason: serde_json::Error,
    },
    /// The two stores can only be combined without some keys or users.
    #[error("{what}; `callboard restore --allow-incomplete` restores the rest")]
    Incomplete {
        /// What would be omitted, and why.
        what: String,
    },
    /// The v2 store has no keys, and the v3 store cannot be read.
    #[error("the v2 store is empty, and the v3 store cannot be read: {}: {error}", .path.display())]
    V3Store {
        /// The database's path.
        path: PathBuf,
        /// The underlying error.
        error: EtcdDbError,
    },
    /// The v2 store has no keys, and the v3 store is behind the log.
    #[error(
        "{missing} changes to the v3 store exist only in the log; start etcd and shut it down \
         gracefully, or use `callboard snapshot save`"
    )]
    V3Behind {
        /// The number of changes missing from the v3 store.
        missing: usize,
    },
    /// The database cannot be read.
    #[error("{}: {error}", .path.display())]
    Database {
        /// The database's path.
        path: PathBuf,
        /// The underlying error.
        error: EtcdDbError,
    },
    /// The database lacks entries that are no longer in the log.
    #[error(
        "{} is older than the snapshot at index {snapshot}, so changes are missing", .path.display()
    )]
    DatabaseBehind {
        /// The database's path.
        path: PathBuf,
        /// The index of the snapshot.
        snapshot: Index,
    },
    /// The log does not name its cluster and member.
    #[error("the log in {} does not name its cluster and member", .0.display())]
    NoIdentity(PathBuf),
    /// The log removes its own member.
    #[error(
        "the log removes this member ({0:x}) from the cluster; if the others still list it, start \
         etcd until the removal has finished"
    )]
    Removed(MemberId),
    /// The members' data may differ, and that of one would replace the others'.
    #[error(
        "etcd has a CORRUPT alarm, so this member's data may be wrong; replace the members that \
         differ and disarm the alarm in etcd first"
    )]
    CorruptAlarm,
    /// The state is larger than [`super::ReadOptions::state_bytes_max`].
    #[error("the data needs more than {0} bytes of memory")]
    TooLarge(u64),
    /// The two stores use the same paths.
    #[error(
        "the v2 and v3 stores become one keyspace, but {count} of the v3 keys conflict with v2 keys \
         or directories: {first}; delete or rename them in etcd first"
    )]
    KeyConflict {
        /// The number of v3 keys.
        count: usize,
        /// The first ones, quoted.
        first: String,
    },
    /// The users of the two stores cannot be combined.
    #[error(
        "the v2 and v3 APIs will share their users, but both have users or roles; delete those of \
         one API in etcd first"
    )]
    UserConflict,
    /// Only one API requires authentication, and the other has keys.
    #[error(
        "the v2 and v3 APIs will share their authentication, which would lock out the {api} clients \
         of {first}; disable it or delete the {api} keys in etcd first, which for v2 needs enable-v2"
    )]
    AuthConflict {
        /// The API that does not require authentication.
        api: &'static str,
        /// Its first keys, quoted.
        first: String,
    },
    /// A path cannot be represented in the v2 API.
    #[error("{0:?} has more than {DEPTH_MAX} segments or an invalid one; delete it in etcd first")]
    Path(String),
}

/// The kind of corruption in the WAL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogCorruption {
    /// A record's checksum is wrong, or it cannot be decoded.
    #[error("corrupt record; if the directory was copied while etcd was running, copy it again")]
    Record,
    /// The segment's initial checksum does not match the end of the previous segment.
    #[error("segment does not continue the previous one")]
    Chain,
    /// A record has an unknown type.
    #[error("unknown record type {0}")]
    Kind(i64),
    /// The message in a record is invalid.
    #[error("cannot decode record: {0}")]
    Message(DecodeError),
    /// The segment is too large.
    #[error("segment size of {0} bytes exceeds anything etcd writes")]
    Size(u64),
}

/// The kind of corruption in a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotCorruption {
    /// The checksum does not match.
    #[error("checksum mismatch: the file is corrupt or truncated")]
    Checksum,
    /// The message is invalid.
    #[error("cannot decode the snapshot: {0}")]
    Message(#[from] DecodeError),
    /// The store's JSON is invalid.
    #[error("cannot parse the v2 store: {0}")]
    Json(#[from] serde_json::Error),
    /// The index of the last entry or of the store is too large.
    #[error("index {0} is out of range")]
    Index(u64),
    /// A node's index is greater than the store's.
    #[error("{0:?} has an index greater than the store's")]
    NodeIndex(String),
    /// A path occurs twice, or is not in a directory.
    #[error("{0:?} is duplicated or not in a directory")]
    Path(String),
    /// The file is too large.
    #[error("file size of {0} bytes exceeds the limit")]
    Size(u64),
}

/// The reason that a log entry cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    /// The message is invalid.
    #[error("cannot decode entry: {0}")]
    Message(#[from] DecodeError),
    /// The member's JSON is invalid.
    #[error("cannot parse member: {0}")]
    Member(#[from] serde_json::Error),
    /// The method is unknown.
    #[error("unknown method {0:?}")]
    Method(String),
    /// The entry type is unknown.
    #[error("unknown entry type {0}")]
    Kind(i32),
    /// The v3 request, which has this field number, is unknown.
    #[error("unknown request type {0}")]
    Request(u32),
    /// A field of a v3 request has an unknown value.
    #[error("invalid value for `{0}`")]
    Field(&'static str),
    /// Some releases accept the request and others reject it.
    #[error(
        "the outcome of this request depends on etcd's patch release; start etcd, write any key, \
         and stop it gracefully"
    )]
    Ambiguous,
}
