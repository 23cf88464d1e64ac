//! The requests that `setup restore` adds to the agent's protocol, and their responses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    command::PasswordHash,
    storage::backup::{LogPosition, RestorePoint},
    types::{ClusterId, Index, Revision, Term, UnixNanos},
};

/// A step of a recovery on one host. Each can be repeated.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RecoveryStep {
    /// Checks that the data can be moved aside, and changes nothing. Returns a [`Survey`].
    Survey(OldData),
    /// Reads the source, and changes nothing. Returns a [`SourceSummary`].
    Check(Source),
    /// Stops and disables the service, and moves its data aside. Returns the data's new directories.
    SetAside,
    /// Writes the data of the only member of a new cluster. Returns [`RestoredData`].
    Restore(Source, Vec<Withdrawal>),
}

impl RecoveryStep {
    /// Returns the source that the step reads, if any.
    pub fn source(&self) -> Option<&Source> {
        match self {
            RecoveryStep::Check(source) | RecoveryStep::Restore(source, _) => Some(source),
            RecoveryStep::Survey(_) | RecoveryStep::SetAside => None,
        }
    }
}

/// Selects the data that a host has of the cluster that is being recovered.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct OldData {
    pub cluster: ClusterId,
    /// Whether data that has been moved aside counts, if that in place is of another cluster.
    pub may_be_aside: bool,
}

/// Where a host finds the data with which the new cluster begins.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Source {
    Backup(ClusterId, BackupSelection),
    /// The path of an uploaded file.
    Snapshot(String),
    Member(OldData),
}

/// A restore point in a continuous backup, and what is needed to read it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct BackupSelection {
    /// `None` selects the member's `backup-to`.
    pub location: Option<String>,
    /// The contents of key files, besides the member's `backup-key-file`.
    pub keys: Vec<String>,
    pub allows_unencrypted: bool,
    pub point: RestorePoint,
    /// Whether an earlier state will do if the backup does not reach the point.
    pub accepts_earlier: bool,
    /// Whether the cluster is known to be the wanted one, even if a later one has a backup too.
    pub is_cluster_certain: bool,
    /// The host's directory for a temporary copy of the data.
    pub scratch_dir: Option<String>,
}

/// A password that a restore does not bring back.
#[derive(Serialize, Deserialize)]
pub(super) struct Withdrawal {
    pub user: String,
    /// The hash that the check has found. A user who has another one by now is left alone.
    pub stored: PasswordHash,
    /// `None` deletes the user.
    pub replacement: Option<PasswordHash>,
}

/// The last entry of a log, or the last one that a state includes. Later entries compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct LogEnd {
    pub term: Term,
    pub index: Index,
}

/// What a host has before its recovery.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Survey {
    /// The last request in the old data's log, with its time. `None` if there is no readable one.
    pub last_request: Option<(LogEnd, Option<UnixNanos>)>,
    /// The space that is left for a snapshot once a new log has its first segment. `None` if that
    /// segment does not fit.
    pub free_bytes: Option<u64>,
}

/// The contents of a source.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SourceSummary {
    /// The cluster that has written it. 0 for etcd.
    pub cluster: ClusterId,
    pub end: LogEnd,
    /// The position to which the restore point of a backup has resolved.
    pub position: Option<LogPosition>,
    pub revision: Revision,
    /// The time of that revision, if the source has it.
    pub time: Option<UnixNanos>,
    pub keys: u64,
    pub live_bytes: u64,
    pub is_auth_enabled: bool,
    /// The hash of each user that has a password.
    pub password_hashes: BTreeMap<String, PasswordHash>,
    /// Lines for the report.
    pub notices: Vec<String>,
}

/// The cluster that a restore has created.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct RestoredData {
    pub source_revision: Revision,
    pub cluster: ClusterId,
    /// The revision at which the cluster begins.
    pub revision: Revision,
    /// Lines for the report.
    pub notices: Vec<String>,
}
