//! `callboard revert-adoption DIR`: returns an adopted data directory to etcd.

use std::{path::PathBuf, sync::Arc};

use super::{StdStreams, ToolResult};
use crate::storage::{adoption, disk::RealDisk};

/// Put etcd's files back into an adopted data directory
#[derive(clap::Args)]
#[command(after_help = "\
    etcd continues from the moment of the adoption, without any later writes. Stop all members \
    and revert each adopted directory before you start etcd on any, or there will be two \
    clusters. Restart all clients too, because the revision and the Raft term go backward. \
    Callboard's files are kept in subdirectories named `reverted`, `reverted-2` and so on.")]
pub(super) struct RevertAdoptionArgs {
    /// Data directory of a stopped member
    #[arg(id = "DIR")]
    dir: PathBuf,
    /// The WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
}

pub(super) fn run(args: &RevertAdoptionArgs, streams: &mut StdStreams<'_>) -> ToolResult {
    callboard_common::file_owner::follow(&args.dir);
    let reverted = adoption::revert(Arc::new(RealDisk), &args.dir, args.wal_dir.as_deref())?;
    streams.print(&format!(
        "{} belongs to etcd again. Revert all other adopted members before you start it.\n\
         Any writes made since the adoption are kept in {} and {}.\n\
         Under systemd, remove Callboard's drop-in for etcd.service and run `systemctl \
         daemon-reload`, or the next start adopts the directory again.\n\
         If backup-to is set, move this cluster's backup out of the destination before you adopt \
         again.\n\
         Restart all clients. The revision and the Raft term go backward, so a client that keeps \
         running can miss changes or reject etcd.\n",
        args.dir.display(),
        reverted.snap.display(),
        reverted.wal.display(),
    ));
    Ok(0)
}
