//! What the user asks of `setup restore`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use callboard_client::error::CommandError;

use crate::{
    setup::{
        directory::Recovery, files::failed, member_files::checksum,
        recovery_protocol::BackupSelection,
    },
    types::ClusterId,
};

/// The arguments of a recovery.
pub struct RestoreRequest {
    pub source: RestoreSource,
    /// The command with the flags that select the source, as a repetition has them too.
    pub command: String,
    /// The cluster whose backup or data is read, if that is not the directory's.
    pub cluster: Option<ClusterId>,
    /// Whether a member may be the source although another one has later changes.
    pub accepts_earlier: bool,
    /// The members whose hosts are gone for good.
    pub lost: Vec<String>,
    /// Whether the command proceeds without a prompt.
    pub is_confirmed: bool,
}

/// Where the data comes from.
pub enum RestoreSource {
    Backup(BackupSelection),
    Snapshot(SnapshotFile),
    /// The name of a voter or a replica.
    Member(String),
}

/// A snapshot on this machine.
pub struct SnapshotFile {
    pub(super) path: PathBuf,
    pub(super) contents: Bytes,
    checksum: String,
}

impl SnapshotFile {
    pub fn read(path: &Path) -> Result<SnapshotFile, CommandError> {
        let contents = Bytes::from(fs::read(path).map_err(failed(path))?);
        Ok(SnapshotFile { path: path.to_owned(), checksum: checksum(&contents), contents })
    }
}

impl RestoreRequest {
    /// Returns the SHA-256 of the source, if that is a snapshot.
    pub(super) fn snapshot_checksum(&self) -> Option<&str> {
        match &self.source {
            RestoreSource::Snapshot(file) => Some(&file.checksum),
            RestoreSource::Backup(_) | RestoreSource::Member(_) => None,
        }
    }

    /// Returns whether this asks for the same source as an unfinished recovery.
    pub(super) fn is_repetition_of(&self, record: &Recovery) -> bool {
        match self.snapshot_checksum() {
            None => record.command == self.command,
            own => record.snapshot_checksum.as_deref() == own,
        }
    }
}
