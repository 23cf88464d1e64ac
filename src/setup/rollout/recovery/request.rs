//! What the user asks of `setup restore`.

use std::path::PathBuf;

use crate::{setup::recovery_protocol::BackupSelection, types::ClusterId};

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
    /// A file on this machine.
    Snapshot(PathBuf),
    /// The name of a voter or a replica.
    Member(String),
}
