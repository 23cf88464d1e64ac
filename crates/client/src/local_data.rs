//! Offline access to a member's files. Implemented by the server crate, which has the storage code.

use std::{
    collections::BTreeMap,
    error::Error,
    path::{Path, PathBuf},
};

use crate::{error::CommandError, saved_contexts::SavedContext};

/// Reads and writes the data of stopped members, and reads the configuration of this host's member.
pub trait LocalData: Sync {
    /// Returns the options that reach the member of this host's service, if there is one. The
    /// endpoints are alternatives, and the files may be unreadable.
    fn local_member(&self) -> Result<Option<SavedContext>, LocalDataError> {
        Ok(None)
    }

    /// Describes a snapshot file.
    fn snapshot_status(&self, file: &Path) -> Result<SnapshotStatus, LocalDataError>;

    /// Creates a data directory from a snapshot. Returns a description for the user.
    fn restore(&self, request: &RestoreRequest) -> Result<String, LocalDataError>;

    /// Returns the keyspace hash of a snapshot file up to a revision, or up to the latest if it is
    /// 0.
    fn hash_kv(&self, file: &Path, revision: i64) -> Result<KeyspaceHash, LocalDataError>;

    /// Returns the password hashes in a snapshot file.
    fn password_hashes(&self, file: &Path) -> Result<PasswordHashes, LocalDataError>;

    /// Calls `print` with each committed entry of a stopped member's log, as one line of JSON.
    fn log(
        &self,
        data_dir: &Path,
        wal_dir: Option<&Path>,
        print: &mut dyn FnMut(&str) -> Result<(), CommandError>,
    ) -> Result<(), LocalDataError>;
}

/// An error of the server's storage code, whose types this crate does not know.
pub type StorageError = Box<dyn Error + Send + Sync>;

/// Why an operation on local data failed.
#[derive(Debug, thiserror::Error)]
pub enum LocalDataError {
    /// The snapshot or data directory at this path is unreadable or does not fit the request.
    #[error("{}: {}", .0.display(), .1)]
    Read(PathBuf, StorageError),
    /// A storage operation failed with an error that names the file itself.
    #[error(transparent)]
    Storage(StorageError),
    /// The log entry at this index cannot be decoded.
    #[error("entry {0} cannot be read: {1}")]
    Entry(u64, StorageError),
    /// The snapshot has no checksum.
    #[error("snapshot missing hash but --skip-hash-check=false")]
    MissingHash,
    /// `--initial-cluster` is invalid for this reason.
    #[error("--initial-cluster: {0}")]
    InitialCluster(String),
    /// `--initial-cluster` has no member with this name.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    UnknownMember(String),
    /// The two options disagree about the member's peer URLs.
    #[error(
        "--initial-cluster has {} for {name}, but --initial-advertise-peer-urls is {}",
        .listed.join(","),
        .advertised.join(",")
    )]
    PeerUrlMismatch {
        /// The name of the member.
        name: String,
        /// Its URLs in `--initial-cluster`.
        listed: Vec<String>,
        /// The URLs in `--initial-advertise-peer-urls`.
        advertised: Vec<String>,
    },
    /// The `print` callback of [`LocalData::log`] failed.
    #[error(transparent)]
    Output(#[from] CommandError),
}

impl LocalDataError {
    /// Wraps an error that occurred while reading `path`.
    pub fn read(path: &Path, error: impl Into<StorageError>) -> LocalDataError {
        LocalDataError::Read(path.to_owned(), error.into())
    }

    /// Wraps an error that names the file itself.
    pub fn storage(error: impl Into<StorageError>) -> LocalDataError {
        LocalDataError::Storage(error.into())
    }
}

impl From<LocalDataError> for CommandError {
    fn from(error: LocalDataError) -> CommandError {
        match error {
            LocalDataError::Output(error) => error,
            error => CommandError::failure(error.to_string()),
        }
    }
}

/// What a snapshot contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// A checksum of the content.
    pub hash: u32,
    pub revision: u64,
    /// The number of keys with their versions, as etcd counts them.
    pub total_keys: u64,
    /// The size of the file in bytes.
    pub total_size: u64,
}

/// A keyspace hash, equivalent to what `endpoint hashkv` reports for a running member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceHash {
    pub hash: u32,
    /// The revision up to which the keys were hashed.
    pub revision: i64,
    /// The compaction revision, or -1 if the history has never been compacted.
    pub compact_revision: i64,
}

/// The password hashes of a cluster's users.
#[derive(Default)]
pub struct PasswordHashes {
    pub is_auth_enabled: bool,
    /// The bcrypt hash of each user, or `None` for a user that cannot log in with a password.
    pub by_user: BTreeMap<String, Option<String>>,
}

/// The arguments of `snapshot restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreRequest {
    /// The snapshot.
    pub file: PathBuf,
    pub data_dir: PathBuf,
    /// The WAL directory, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The name of the member.
    pub name: String,
    /// All members, as `name=url,name=url`.
    pub initial_cluster: String,
    /// The token from which IDs are derived.
    pub initial_cluster_token: String,
    /// The peer URLs of the member.
    pub initial_advertise_peer_urls: Vec<String>,
    /// Accept a snapshot without a checksum, like a copy of `member/snap/db`.
    pub skip_hash_check: bool,
    /// The amount to bump the revision by. Everything up to the new revision is then compacted.
    /// 0 keeps the snapshot's revision and history, and `None` selects the default for its origin.
    pub bump_revision: Option<u64>,
}
