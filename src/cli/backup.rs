//! `callboard backup`: lists, verifies and restores the backups written with `--backup-to`.
//!
//! The steps that contact a running cluster are hidden client commands.

mod arguments;
mod error;
mod member;
mod point;
mod prefix;
mod progress;
mod scratch;
mod source;

use std::{ffi::OsString, fs, path::PathBuf};

use callboard_common::sizes::format_size;
use callboard_ctl::settings::Program;
use clap::ArgMatches;
use prost::Message as _;

pub(super) use self::arguments::{after_client_options, command};
use self::{
    error::CommandError,
    point::{Warning, format_time},
    scratch::Scratch,
    source::Source,
};
use super::{StdStreams, cert::in_one_line, local_data::StoredData};
use crate::{
    actors::background,
    config::ExitStatus,
    storage::backup::{FileName, RestorePoint, Restored},
};

/// Runs a client command and returns its exit status.
type ClientRunner<'a> = &'a dyn Fn(Vec<OsString>) -> u8;

pub(super) fn run(
    args: impl IntoIterator<Item = OsString>,
    environment: &[(OsString, OsString)],
    streams: &mut StdStreams<'_>,
) -> u8 {
    let parser = command().bin_name("callboard backup").no_binary_name(true);
    let matches = match parser.try_get_matches_from(args) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            let text = match error.kind() {
                clap::error::ErrorKind::MissingSubcommand
                | clap::error::ErrorKind::InvalidSubcommand => {
                    "expected a subcommand: now, list, verify or restore".to_owned()
                }
                _ => in_one_line(&error),
            };
            streams.print_error(format_args!("backup: {text}"));
            return ExitStatus::Usage.code();
        }
        Err(help) => {
            streams.print(&help.to_string());
            return 0;
        }
    };
    let Some((name, args)) = matches.subcommand() else { return ExitStatus::Usage.code() };
    if let Some(error) = arguments::usage_error(name, args) {
        streams.print_error(format_args!("backup: {error}"));
        return ExitStatus::Usage.code();
    }
    let run_client = |mut command: Vec<OsString>| {
        command.extend(arguments::client_options(args));
        callboard_ctl::run(Program::Callboard, command, environment.to_vec(), &StoredData)
    };
    if name == "now" {
        return run_client(vec!["backup-now".into()]);
    }
    let result = Source::open(args, environment).and_then(|mut source| match name {
        "list" => source.describe().map(|text| streams.print(&text)).map(|()| 0),
        "verify" => verify(source, args, streams, &run_client),
        _ => match args.get_one::<String>("only") {
            Some(prefix) => restore_prefix(source, args, prefix, streams, &run_client),
            None => restore_member(source, args, streams),
        },
    });
    result.unwrap_or_else(|error| {
        streams.print_error(error);
        ExitStatus::Failure.code()
    })
}

fn verify(
    mut source: Source,
    args: &ArgMatches,
    streams: &mut StdStreams<'_>,
    run_client: ClientRunner<'_>,
) -> Result<u8, CommandError> {
    background::lower_priority(); // members run this command in the background
    let scratch_dir = args.get_one::<PathBuf>("scratch-dir");
    if let Some(full) = args.get_one::<String>("copy") {
        let full = FileName::parse(full)
            .ok_or_else(|| CommandError::InvalidFlag("copy", "not a backup file name".into()))?;
        // A member cleans up its directory at startup, but only the files in it.
        match scratch_dir {
            Some(dir) => source.verify(&full, dir)?,
            None => source.verify(&full, Scratch::create(None)?.path())?,
        }
        return Ok(0);
    }
    let (point, scratch) = (arguments::restore_point(args)?, Scratch::create(scratch_dir)?);
    let mut source = source.with_progress();
    let full = point::resolve(&source.catalog()?, point)?.0.full;
    source.verify(&full, scratch.path())?;
    let (restored, warning) = restore(source, point, &scratch)?;
    streams.print(&format!("{} can be restored\n", describe(&restored)));
    let (cluster, revision) = (full.cluster.to_string(), restored.state.revision.to_string());
    let mut compare = vec!["backup-compare".into(), cluster.into(), revision.into()];
    match warning {
        Some(Warning { text, has_keys: true, .. }) => {
            streams.print_error(format_args!("warning: {text}"));
            return Ok(0);
        }
        Some(Warning { text, after_end: None, .. }) => return Err(CommandError::Shortfall(text)),
        Some(Warning { text, after_end: Some(time), .. }) => {
            streams.print_error(format_args!("warning: {text}"));
            compare.push(format!("--until={time}").into());
        }
        None if point != RestorePoint::Latest => return Ok(0),
        None => {}
    }
    Ok(run_client(compare))
}

/// Returns the state at `point`, or an earlier state and a warning that says so.
fn restore(
    mut source: Source,
    point: RestorePoint,
    scratch: &Scratch,
) -> Result<(Restored, Option<Warning>), CommandError> {
    let (_, warning) = point::resolve(&source.catalog()?, point)?;
    let restored = source.restore(point, scratch.path())?;
    let found = restored.state.revision;
    let warning = match point {
        RestorePoint::Revision(wanted) if wanted != found => {
            let text = format!(
                "revision {wanted} cannot be restored: one log entry takes the cluster from \
                 revision {found} past it"
            );
            Some(Warning { text, after_end: None, has_keys: false })
        }
        _ => warning,
    };
    Ok((restored, warning))
}

/// Restores the selected point, and prints and returns any warning.
fn restore_selected(
    source: Source,
    args: &ArgMatches,
    streams: &mut StdStreams<'_>,
) -> Result<(Restored, Scratch, Option<Warning>), CommandError> {
    let point = arguments::restore_point(args)?;
    let scratch = Scratch::create(args.get_one("scratch-dir"))?;
    let (restored, warning) = restore(source.with_progress(), point, &scratch)?;
    if let Some(warning) = &warning {
        streams.print_error(format_args!("warning: {}", warning.text));
    }
    Ok((restored, scratch, warning))
}

fn restore_member(
    source: Source,
    args: &ArgMatches,
    streams: &mut StdStreams<'_>,
) -> Result<u8, CommandError> {
    let members = member::initial_members(args)?; // before the download, which can take long
    let (restored, ..) = restore_selected(source, args, streams)?;
    let found = describe(&restored);
    let summary = member::write_data_dir(args, members, restored)?;
    streams.print(&format!("{found}\n{summary}"));
    Ok(0)
}

/// Restores the keys under a prefix into the running cluster.
fn restore_prefix(
    source: Source,
    args: &ArgMatches,
    prefix: &str,
    streams: &mut StdStreams<'_>,
    run_client: ClientRunner<'_>,
) -> Result<u8, CommandError> {
    let cluster = source.catalog()?.files.first().map_or(0, |file| file.cluster.0);
    let (restored, scratch, warning) = restore_selected(source, args, streams)?;
    let revision = restored.state.revision;
    let prefix = if prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") };
    let contents = prefix::contents(&restored.state, prefix.as_bytes());
    if !contents.leased.is_empty() {
        let count = contents.leased.len();
        streams.print_error(format_args!("skipping keys that had a lease or a TTL: {count}"));
    }
    if contents.keys.is_empty() && contents.directories.is_empty() {
        return Err(CommandError::NoKeys(prefix, describe(&restored)));
    }
    streams.print_error(describe(&restored));
    let path = scratch.path().join("prefix");
    fs::write(&path, contents.encode_to_vec()).map_err(CommandError::of(&path))?;
    drop((contents, restored));
    let mut command = vec!["backup-restore-prefix".into(), path.into()];
    let flags = ["yes", "dry-run"].into_iter().filter(|flag| args.get_flag(flag));
    command.extend(flags.map(|flag| format!("--{flag}").into()));
    if let Some(warning) = warning.filter(|it| !it.has_keys && !args.get_flag("accept-earlier")) {
        command.push("--unconfirmed-earlier".into());
        if let Some(time) = warning.after_end {
            command.push(format!("--until={time}").into());
            command.push(format!("--backup-cluster={cluster}").into());
            command.push(format!("--backup-revision={revision}").into());
        }
    }
    command.extend(args.get_many::<OsString>("client").into_iter().flatten().cloned());
    Ok(run_client(command))
}

fn describe(restored: &Restored) -> String {
    let state = &restored.state;
    let time = restored.last_change.map(|time| format!(" of {}", format_time(time)));
    let (time, size) = (time.unwrap_or_default(), format_size(state.live_bytes()));
    let (keys, position) = (state.key_count(), restored.position);
    format!("revision {}{time}: {keys} keys, {size} (position {position})", state.revision)
}
