//! Work with files of a member without a server. The package of the server implements it, as it has the storage code.

use std::{
    num::NonZeroU64,
    path::{Path, PathBuf},
};

/// Reads and writes data of members that are not running.
pub trait LocalData: Sync {
    /// Describes a snapshot file.
    fn snapshot_status(&self, file: &Path) -> Result<SnapshotStatus, String>;

    /// Creates a data directory from a snapshot. Returns a description for the user.
    fn restore(&self, request: &RestoreRequest) -> Result<String, String>;

    /// Returns the hash of the keyspace in a snapshot file up to a revision; 0 stands for the last one.
    fn hash_kv(&self, file: &Path, revision: i64) -> Result<KeyspaceHash, String>;

    /// Calls `print` with each committed entry of a stopped member's log, as one line of JSON.
    fn log(
        &self,
        data_dir: &Path,
        wal_dir: Option<&Path>,
        print: &mut dyn FnMut(&str) -> Result<(), String>,
    ) -> Result<(), String>;
}

/// What a snapshot contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// A checksum of the content.
    pub hash: u32,
    /// The revision.
    pub revision: u64,
    /// The number of keys with their versions, as etcd counts them.
    pub total_keys: u64,
    /// The size of the file in bytes.
    pub total_size: u64,
}

/// The hash of a keyspace, as `endpoint hashkv` has it for a running member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceHash {
    /// The hash.
    pub hash: u32,
    /// The revision up to which the keys were hashed.
    pub revision: i64,
    /// The revision before which the history was removed; -1 if it is whole.
    pub compact_revision: i64,
}

/// The arguments of `snapshot restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreRequest {
    /// The snapshot.
    pub file: PathBuf,
    /// The new data directory.
    pub data_dir: PathBuf,
    /// The folder of the log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The name of the member.
    pub name: String,
    /// All members, as `name=url,name=url`.
    pub initial_cluster: String,
    /// The token from which the ids are made.
    pub initial_cluster_token: String,
    /// The peer URLs of the member.
    pub initial_advertise_peer_urls: Vec<String>,
    /// Accept a snapshot without a checksum, like a copy of `member/snap/db`.
    pub skip_hash_check: bool,
    /// How much to raise the revision. Everything up to the raised revision is then compacted. `None`: revision and
    /// history are those of the snapshot.
    pub bump_revision: Option<NonZeroU64>,
}
