//! The command lines of `callboard backup`.

use std::{ffi::OsString, num::ParseIntError, path::PathBuf};

use callboard_client::settings;
use callboard_ctl::keys::revision_times::RevisionOrTime;
use clap::{Arg, ArgMatches, Command, parser::ValueSource, value_parser};

use super::error::CommandError;
use crate::{
    cli::restore::MemberArgs,
    storage::backup::{LogPosition, RestorePoint},
    types::{ClusterId, Revision, UnixNanos},
};

/// List, verify and restore backups written with --backup-to
#[derive(clap::Args)]
#[command(
    after_help = "All client options are accepted; see `callboard help status`",
    args = client_args(),
    args_override_self = true,
    arg_required_else_help = false,
    disable_help_subcommand = true
)]
pub(in crate::cli) struct BackupArgs {
    #[command(subcommand)]
    pub(super) command: BackupCommand,
}

#[derive(clap::Subcommand)]
pub(super) enum BackupCommand {
    /// Take a full backup now
    Now,
    /// List the available restore points
    List(SourceArgs),
    Verify(VerifyArgs),
    Restore(Box<RestoreArgs>),
}

/// Check that a restore point can be restored, and that the backup keeps up with the cluster
#[derive(clap::Args)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    pub(super) source: SourceArgs,
    #[command(flatten)]
    pub(super) point: PointArgs,
    // The full backup that a member has just written.
    #[arg(long, value_name = "FILE", hide = true)]
    pub(super) copy: Option<String>,
}

/// Restore to a new data directory, or restore one prefix into a running cluster
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard backup restore --from /mnt/backup --time 14:30 --data-dir /var/lib/callboard
  callboard backup restore --from /mnt/backup --revision 4200 --data-dir /var/lib/callboard \\
    --name n1 --initial-cluster n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  callboard backup restore --time 10m --only /app/")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    pub(super) source: SourceArgs,
    #[command(flatten)]
    pub(super) point: PointArgs,
    /// Data directory to create for a member of a new cluster
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    #[arg(long, value_name = "MEMBERS", requires = "name")]
    #[arg(help = "All members of the new cluster, as NAME=PEER_URL,... [default: only this one]")]
    pub(super) initial_cluster: Option<String>,
    #[command(flatten)]
    pub(super) member: MemberArgs,
    /// Restore only the keys under PREFIX/ into the running cluster, skipping those with a lease or
    /// TTL
    #[arg(long, value_name = "PREFIX")]
    #[arg(conflicts_with_all = ["data_dir", "initial_cluster", "name", "bump_revision"])]
    pub(super) only: Option<String>,
    /// With --only, do not prompt for confirmation
    #[arg(long, short, conflicts_with = "data_dir")]
    pub(super) yes: bool,
    /// With --only, show the differences without applying them
    #[arg(long, conflicts_with = "data_dir")]
    pub(super) dry_run: bool,
    /// With --only, leave out the keys that were permanent, but now have a lease or a TTL
    #[arg(long, conflicts_with = "data_dir")]
    pub(super) ignore_expiry: bool,
    /// With --only, allow several transactions if the change does not fit in one
    #[arg(long, conflicts_with = "data_dir")]
    pub(super) in_parts: bool,
    /// Accept an earlier state if the backup does not reach the restore point
    #[arg(long)]
    pub(super) accept_earlier: bool,
}

/// The arguments that select a backup.
#[derive(clap::Args)]
pub(super) struct SourceArgs {
    /// The directory that `setup cluster` has written, which provides the location, the key and
    /// the cluster [default: that of the current context]
    #[arg(long)]
    pub(super) dir: Option<PathBuf>,
    #[arg(long, value_name = "LOCATION")]
    #[arg(help = "Backup directory or s3://BUCKET/PREFIX \
        [default: $CALLBOARD_BACKUP_TO, or from --dir]")]
    pub(super) from: Option<String>,
    #[arg(long = "key-file", value_name = "FILE")]
    #[arg(help = "Key file for an encrypted backup. Can be repeated \
        [default: $CALLBOARD_BACKUP_KEY_FILE, or from --dir]")]
    pub(super) key_files: Vec<OsString>,
    /// Also read unencrypted files when a key is given
    #[arg(long)]
    pub(super) allow_unencrypted: bool,
    /// Cluster ID, if the location holds backups of several clusters [default: from --dir]
    #[arg(long, value_name = "ID")]
    #[arg(value_parser = parse_cluster_id)]
    pub(super) cluster: Option<ClusterId>,
}

/// The arguments that select a restore point, and the space in which to restore it.
#[derive(clap::Args)]
pub(in crate::cli) struct PointArgs {
    /// Time to restore, such as 14:30, 2026-01-31T14:30:00Z or 10m (ago) [default: latest]
    #[arg(long, conflicts_with_all = ["revision", "to"])]
    time: Option<String>,
    /// Revision to restore
    #[arg(long, value_name = "N", conflicts_with = "to")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    revision: Option<u64>,
    /// Exact position in the log to restore, as `verify` and `restore` print it
    #[arg(long, value_parser = parse_position, conflicts_with_all = ["time", "revision", "to"])]
    position: Option<LogPosition>,
    /// Time or revision to restore
    #[arg(long, value_name = "POINT")]
    to: Option<String>,
    /// Directory for a temporary, unencrypted copy of the data [default: $TMPDIR]
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) scratch_dir: Option<PathBuf>,
}

impl PointArgs {
    /// Returns the name and the value of the flag that selects the point, if any does.
    pub(in crate::cli) fn flag(&self) -> Option<(&'static str, String)> {
        let flags = [
            ("time", self.time.clone()),
            ("revision", self.revision.map(|it| it.to_string())),
            ("position", self.position.map(|it| it.to_string())),
            ("to", self.to.clone()),
        ];
        flags.into_iter().find_map(|(name, value)| Some((name, value?)))
    }
}

pub(in crate::cli) fn parse_cluster_id(text: &str) -> Result<ClusterId, ParseIntError> {
    u64::from_str_radix(text.trim(), 16).map(ClusterId)
}

fn parse_position(text: &str) -> Result<LogPosition, &'static str> {
    LogPosition::parse(text).ok_or("expected a position such as 4200 or 4200-1")
}

/// Returns the client's global options, each of which takes a value.
fn client_args() -> Vec<Arg> {
    let client = callboard_ctl::command();
    let options = Command::new("client").args(client.get_arguments().cloned());
    let options = settings::accept_values_of_etcdctl(options);
    let is_shown = |arg: &Arg| arg.get_long() == Some("endpoints");
    options.get_arguments().map(|arg| arg.clone().hide(!is_shown(arg))).collect()
}

/// If the command after the leading client options is `backup`, returns all other arguments.
pub(in crate::cli) fn after_client_options(args: &[OsString]) -> Option<Vec<OsString>> {
    if !args.iter().any(|arg| arg == "backup") {
        return None;
    }
    let parser = Command::new("callboard").no_binary_name(true).args_override_self(true);
    let parser = parser.args(client_args()).allow_external_subcommands(true);
    let matches = parser.try_get_matches_from(args).ok()?;
    let (_, rest) = matches.subcommand().filter(|(name, _)| *name == "backup")?;
    let mut args = args.to_vec();
    args.remove(args.len() - 1 - rest.get_raw("").map_or(0, Iterator::count));
    Some(args)
}

/// Returns the client options on the command line, for passing them to a client command.
pub(super) fn client_options(args: &ArgMatches) -> Vec<OsString> {
    let args = args.subcommand_matches("backup").unwrap_or(args);
    let mut options = Vec::new();
    for arg in client_args() {
        let id = arg.get_id().as_str();
        if let (Some(name), Some(ValueSource::CommandLine)) =
            (arg.get_long(), args.value_source(id))
        {
            options.extend(args.get_raw(id).into_iter().flatten().map(|value| {
                let mut option = OsString::from(format!("--{name}="));
                option.push(value);
                option
            }));
        }
    }
    options
}

/// Returns the value of `--context` among the client options.
pub(super) fn context(client_options: &[OsString]) -> Option<String> {
    let mut options = client_options.iter().filter_map(|option| option.to_str());
    options.find_map(|option| option.strip_prefix("--context=")).map(str::to_owned)
}

/// Returns the restore point selected on the command line.
pub(in crate::cli) fn restore_point(args: &PointArgs) -> Result<RestorePoint, CommandError> {
    let (flag, text) = match args {
        PointArgs { position: Some(position), .. } => return Ok(RestorePoint::Position(*position)),
        PointArgs { revision: Some(n), .. } => return Ok(RestorePoint::Revision(Revision(*n))),
        PointArgs { time: Some(text), .. } => ("time", text),
        PointArgs { to: Some(text), .. } => ("to", text),
        _ => return Ok(RestorePoint::Latest),
    };
    let invalid = |reason| CommandError::InvalidFlag(flag, reason);
    match RevisionOrTime::parse(text).map_err(|error| invalid(error.to_string()))? {
        RevisionOrTime::Revision(_) if flag == "time" => {
            Err(invalid(format!("{text} is not a time; for a revision use --revision")))
        }
        RevisionOrTime::Revision(revision) => Ok(RestorePoint::Revision(Revision(revision as u64))),
        RevisionOrTime::Time(time) => Ok(RestorePoint::Time(UnixNanos(
            u64::try_from(time.as_nanosecond()).unwrap_or_default(),
        ))),
    }
}
