//! The command lines of `callboard backup`.

use std::{ffi::OsString, path::PathBuf};

use callboard_ctl::{keys::revision_times::RevisionOrTime, settings};
use clap::{Arg, ArgAction, ArgMatches, Command, parser::ValueSource, value_parser};

use super::error::CommandError;
use crate::{
    cli::restore::cluster_args,
    storage::backup::{LogPosition, RestorePoint},
    types::{ClusterId, Revision, UnixNanos},
};

/// Returns the definition of `callboard backup`.
pub(in crate::cli) fn command() -> Command {
    let source = [
        Arg::new("from")
            .long("from")
            .value_name("LOCATION")
            .help("Backup directory or s3://BUCKET/PREFIX [default: $CALLBOARD_BACKUP_TO]"),
        Arg::new("key-file")
            .long("key-file")
            .value_name("FILE")
            .action(ArgAction::Append)
            .value_parser(value_parser!(OsString))
            .help(
                "Key file for an encrypted backup. Can be repeated [default: \
                 $CALLBOARD_BACKUP_KEY_FILE]",
            ),
        Arg::new("allow-unencrypted")
            .long("allow-unencrypted")
            .action(ArgAction::SetTrue)
            .help("Also read unencrypted files when a key is given"),
        Arg::new("cluster")
            .long("cluster")
            .value_name("ID")
            .value_parser(|text: &str| u64::from_str_radix(text.trim(), 16).map(ClusterId))
            .help("Cluster ID, if the location holds backups of several clusters"),
    ];
    let restoring = [
        Arg::new("time").long("time").value_name("TIME").conflicts_with_all(["revision", "to"]).help(
            "Time to restore, such as 14:30, 2026-01-31T14:30:00Z or 10m (ago) [default: latest]",
        ),
        Arg::new("revision")
            .long("revision")
            .value_name("N")
            .value_parser(value_parser!(u64).range(1..))
            .conflicts_with("to")
            .help("Revision to restore"),
        Arg::new("position")
            .long("position")
            .value_name("POSITION")
            .value_parser(|text: &str| {
                LogPosition::parse(text).ok_or("expected a position such as 4200 or 4200-1")
            })
            .conflicts_with_all(["time", "revision", "to"])
            .help("Exact position in the log to restore, as `verify` and `restore` print it"),
        Arg::new("to").long("to").value_name("POINT").help("Time or revision to restore"),
        Arg::new("scratch-dir")
            .long("scratch-dir")
            .value_name("DIR")
            .value_parser(value_parser!(PathBuf))
            .help("Directory for a temporary, unencrypted copy of the data [default: $TMPDIR]"),
    ];
    let now = Command::new("now").about("Take a full backup now");
    let list = Command::new("list").about("List the available restore points").args(source.clone());
    let verify = Command::new("verify")
        .about("Check that a restore point can be restored, and how far the latest is behind the cluster")
        .args(source.clone())
        .args(restoring.clone())
        .arg(Arg::new("copy").long("copy").value_name("FILE").hide(true));
    let prefix_flag = |name: &'static str| {
        Arg::new(name).long(name).action(ArgAction::SetTrue).conflicts_with("data-dir")
    };
    let restore = Command::new("restore")
        .about("Restore to a new data directory, or restore one prefix into a running cluster")
        .after_help(
            "Examples:
  callboard backup restore --from /mnt/backup --time 14:30 --data-dir /var/lib/callboard
  callboard backup restore --from /mnt/backup --revision 4200 --data-dir /var/lib/callboard \\
    --name n1 --initial-cluster n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  callboard backup restore --from /mnt/backup --time 10m --only /app/",
        )
        .args(source)
        .args(restoring)
        .arg(
            Arg::new("data-dir")
                .long("data-dir")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .help("Data directory to create for a member of a new cluster"),
        )
        .arg(
            Arg::new("initial-cluster")
                .long("initial-cluster")
                .value_name("MEMBERS")
                .requires("name")
                .help("All members of the new cluster, as NAME=PEER_URL,... [default: only this one]"),
        )
        .args(cluster_args())
        .arg(
            Arg::new("only")
                .long("only")
                .value_name("PREFIX")
                .conflicts_with_all(["data-dir", "initial-cluster", "name", "bump-revision"])
                .help("Restore only the keys under PREFIX/ into the running cluster, skipping those with a lease or TTL"),
        )
        .arg(prefix_flag("yes").short('y').help("With --only, do not prompt for confirmation"))
        .arg(prefix_flag("dry-run").help("With --only, show the differences without applying them"))
        .arg(prefix_flag("accept-earlier").help(
            "With --only, accept an earlier state if the backup does not reach the restore point",
        ))
        // Version 0.1.0 accepts client options only after `--`.
        .arg(
            Arg::new("client")
                .value_name("CLIENT OPTIONS")
                .action(ArgAction::Append)
                .value_parser(value_parser!(OsString))
                .last(true)
                .requires("only")
                .hide(true),
        );
    Command::new("backup")
        .about("List, verify and restore backups written with --backup-to")
        .after_help("All client options are accepted; see `callboard help status`")
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .subcommand_required(true)
        .args_override_self(true)
        .args(client_args())
        .subcommands([now, list, verify, restore])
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

/// Returns what is wrong with a command line that clap has accepted.
pub(super) fn usage_error(subcommand: &str, args: &ArgMatches) -> Option<&'static str> {
    if subcommand == "restore" && !args.contains_id("data-dir") && !args.contains_id("only") {
        return Some("restore requires --data-dir DIR or --only PREFIX");
    }
    let is_format = |option: &OsString| {
        option.as_encoded_bytes().starts_with(b"--write-out=") && option != "--write-out=simple"
    };
    let has_format = subcommand != "now" && client_options(args).iter().any(is_format);
    has_format.then_some("only `backup now` supports --write-out")
}

/// Returns the restore point selected on the command line.
pub(super) fn restore_point(args: &ArgMatches) -> Result<RestorePoint, CommandError> {
    if let Some(position) = args.get_one::<LogPosition>("position") {
        return Ok(RestorePoint::Position(*position));
    }
    if let Some(revision) = args.get_one::<u64>("revision") {
        return Ok(RestorePoint::Revision(Revision(*revision)));
    }
    let flag = if args.contains_id("time") { "time" } else { "to" };
    let Some(text) = args.get_one::<String>(flag) else { return Ok(RestorePoint::Latest) };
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
