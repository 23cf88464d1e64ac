//! The errors of the `backup` commands.

use std::{io, path::Path};

use crate::{
    backup_target::UnsupportedScheme,
    cli::restore::{CompactionConflict, SharedBumpMissing},
    storage::{backup::BackupError, member_init::MemberInitError},
    types::ClusterId,
};

/// The reason that a `backup` command failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum CommandError {
    #[error("no backup location specified; use --from LOCATION")]
    NoLocation,
    #[error(
        "no backup location specified, and {0}; use --from LOCATION, or --dir with the directory \
         of `setup cluster`"
    )]
    NoDirectory(String),
    #[error(
        "nothing was restored: {dir} records the cluster {recorded:x}, but the backup of cluster \
         {later:x} began after its last file; if that is the restored cluster, run `callboard \
         setup apply`, or else select a cluster with --cluster"
    )]
    Superseded { dir: String, recorded: ClusterId, later: ClusterId },
    #[error("{0} has no backup")]
    NoBackup(String),
    #[error("{0} has no backup of cluster {1:x}")]
    NoBackupOfCluster(String, ClusterId),
    #[error(
        "{location} has no backup of cluster {id:x}, only of {others}; select one with --cluster"
    )]
    OnlyOtherClusters { location: String, id: ClusterId, others: String },
    #[error("{0} has no keys to restore in {1}")]
    NoKeys(String, String),
    #[error("{0} is outside the backup's range ({1})")]
    OutOfRange(String, String),
    #[error("{0}")]
    Shortfall(String),
    #[error("nothing was restored: {0}; --accept-earlier restores the last state before that")]
    Earlier(String),
    #[error(transparent)]
    Compaction(#[from] CompactionConflict),
    #[error(transparent)]
    Bump(#[from] SharedBumpMissing),
    #[error("--{0}: {1}")]
    InvalidFlag(&'static str, String),
    #[error("cannot create a temporary directory in {0}: {1}; choose another with --scratch-dir")]
    Scratch(String, io::Error),
    #[error("{0}: {1}")]
    Io(String, io::Error),
    #[error(transparent)]
    Location(#[from] UnsupportedScheme),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    DataDir(#[from] MemberInitError),
}

impl CommandError {
    /// Returns a function that attaches a path to an I/O error.
    pub(super) fn of(path: &Path) -> impl FnOnce(io::Error) -> CommandError {
        move |error| CommandError::Io(path.display().to_string(), error)
    }
}
