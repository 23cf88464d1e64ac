//! The command line of `setup restore`, and how its agent reads each kind of source.

use std::{path::PathBuf, sync::Arc};

use callboard_client::error::CommandError;
use callboard_common::{quoting::shell_quoted, text};

use super::shared_flags::{DirectoryArgs, SshArgs};
use crate::{
    backup_target::BackupKey,
    cli::{
        backup::{self, PointArgs, parse_cluster_id},
        memory_check, snapshot_input,
    },
    clock::wall_clock,
    setup::{
        self, BackupSelection, Console, LoadedSource, LocalSource, RestoreRequest, RestoreSource,
        SnapshotFile,
    },
    storage::{
        cutoff::ReplayLimit,
        disk::{Disk, RealDisk},
        member_init, salvage,
    },
    types::ClusterId,
};

/// The flags that apply only to the continuous backup.
const BACKUP_FLAGS: [&str; 8] =
    ["time", "revision", "position", "to", "scratch_dir", "from", "key_files", "allow_unencrypted"];

/// Recover the cluster from its continuous backup, a snapshot or a surviving member
///
/// The command checks the source and all hosts, says what will be lost, and asks. It then stops the
/// members, moves their data aside, and starts a new cluster on the same hosts. That cluster uses no
/// revision again, so its clients read their keys anew. If the command fails or is interrupted,
/// repeat it.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:
  callboard setup restore
  callboard setup restore --time 14:30
  callboard setup restore --snapshot callboard.db
  callboard setup restore --from-member n1 --lost n2,n3",
    mut_arg("allow_downtime", |arg| arg.hide(true))
)]
pub(super) struct RestoreArgs {
    /// Restore this file from `snapshot save`, instead of the continuous backup
    #[arg(long, value_name = "FILE", conflicts_with_all = BACKUP_FLAGS)]
    #[arg(conflicts_with_all = ["from_member", "cluster", "accept_earlier"])]
    snapshot: Option<PathBuf>,
    /// Restore the data of this voter or replica, instead of the continuous backup
    #[arg(long, value_name = "NAME", conflicts_with_all = BACKUP_FLAGS)]
    from_member: Option<String>,
    /// Members whose hosts are gone for good, and cannot start again. May be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    lost: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    point: PointArgs,
    /// Accept a backup that does not reach the restore point, or a member that is behind another
    #[arg(long)]
    accept_earlier: bool,
    /// Use the backup or the data of a cluster that an earlier restore has replaced
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    cluster: Option<ClusterId>,
    #[arg(long, value_name = "LOCATION")]
    #[arg(help = "Backup directory or s3://BUCKET/PREFIX on the hosts [default: backup-to]")]
    from: Option<String>,
    /// Key file on this machine, besides backup-key-file. May be repeated
    #[arg(long = "key-file", value_name = "FILE")]
    key_files: Vec<PathBuf>,
    /// Also read unencrypted files when there is a key
    #[arg(long)]
    allow_unencrypted: bool,
    /// Install this .deb or .rpm on each host that does not have it
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    #[command(flatten)]
    ssh: SshArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl RestoreArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let request = RestoreRequest {
            source: self.source()?,
            command: self.command(),
            cluster: self.cluster,
            accepts_earlier: self.accept_earlier,
            lost: self.lost,
            is_confirmed: self.yes,
        };
        let (directory, options) = (self.directory.into_selector(), self.ssh.into_options());
        setup::restore_cluster(&directory, options, self.package.as_deref(), request, console)
    }

    fn source(&self) -> Result<RestoreSource, CommandError> {
        if let Some(name) = &self.from_member {
            return Ok(RestoreSource::Member(name.clone()));
        }
        if let Some(path) = &self.snapshot {
            let invalid = |error| CommandError::input(format!("{}: {error}", path.display()));
            snapshot_input::check(path).map_err(invalid)?;
            return SnapshotFile::read(path).map(RestoreSource::Snapshot);
        }
        let read_key = |path: &PathBuf| {
            let key = BackupKey::read(path).and_then(|_| text::read(path));
            key.map_err(|error| CommandError::io(path.display(), &error))
        };
        Ok(RestoreSource::Backup(BackupSelection {
            location: self.from.clone(),
            keys: self.key_files.iter().map(read_key).collect::<Result<_, _>>()?,
            allows_unencrypted: self.allow_unencrypted,
            point: backup::restore_point(&self.point).map_err(failure)?,
            accepts_earlier: self.accept_earlier,
            is_cluster_certain: false,
            scratch_dir: self.point.scratch_dir.as_ref().map(|dir| dir.display().to_string()),
        }))
    }

    /// Returns the command with the flags that select the source, in one form for all spellings.
    fn command(&self) -> String {
        let snapshot = self.snapshot.as_ref().map(|it| it.canonicalize().unwrap_or(it.clone()));
        let flags = [
            snapshot.map(|path| ("snapshot", path.display().to_string())),
            self.from_member.as_ref().map(|name| ("from-member", name.trim().to_lowercase())),
            self.point.flag(),
            self.cluster.map(|id| ("cluster", format!("{id:x}"))),
            self.from.clone().map(|location| ("from", location)),
        ];
        let mut words = vec!["callboard setup restore".to_owned()];
        words.extend(
            flags.iter().flatten().map(|(name, it)| format!("--{name} {}", shell_quoted(it))),
        );
        words.join(" ")
    }
}

/// Reads a source on a host, for `setup agent`.
pub(super) fn read_source(source: LocalSource<'_>) -> Result<LoadedSource, CommandError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let data = match source {
        LocalSource::Backup(backup) => return backup::read_for_setup(backup).map_err(failure),
        LocalSource::Snapshot(file) => {
            let load = || member_init::load(&*disk, file, wall_clock());
            let data = memory_check::while_loading(Some(file), load).map_err(failure)?;
            if !member_init::has_checksum(&*disk, file).map_err(failure)? {
                return Err(CommandError::failure(
                    "the snapshot has no checksum, so it is incomplete",
                )
                .with_hint("use another file from `snapshot save`"));
            }
            data
        }
        LocalSource::Member(paths) => {
            let read = || salvage::read(&disk, &paths.snap(), &paths.wal, ReplayLimit::End);
            memory_check::while_loading(None, read).map_err(failure)?
        }
    };
    Ok(LoadedSource { data, position: None, time: None })
}

fn failure(error: impl std::error::Error) -> CommandError {
    CommandError::failure(error.to_string())
}
