//! `callboard backup`: lists, verifies and restores the backups written with `--backup-to`.
//!
//! [`BackupClient`] runs the steps that contact a running cluster.

mod arguments;
mod error;
mod for_setup;
mod member;
mod point;
mod prefix;
mod progress;
mod replay;
mod scratch;
mod selection;
mod source;

use std::ffi::OsString;

use callboard_common::sizes::format_size;
use callboard_ctl::backup::{BackupClient, ComparedBackup, Expectation, PrefixOptions};
use clap::ArgMatches;
use jiff::Timestamp;

pub(super) use self::{
    arguments::{BackupArgs, PointArgs, after_client_options, parse_cluster_id, restore_point},
    for_setup::read as read_for_setup,
};
use self::{
    arguments::{BackupCommand, RestoreArgs, SourceArgs, VerifyArgs},
    error::CommandError,
    point::{Warning, format_time},
    replay::{restore, restore_leniently},
    scratch::Scratch,
    selection::Selection,
    source::Source,
};
use super::{StdStreams, ToolResult, local_data::StoredData};
use crate::{
    actors::background,
    config::ExitStatus,
    storage::{
        backup::{FileName, RestorePoint, Restored, lineage},
        v3,
    },
};

pub(super) fn run(
    args: &BackupArgs,
    matches: &ArgMatches,
    environment: &[(OsString, OsString)],
    streams: &mut StdStreams<'_>,
) -> ToolResult {
    let client_options = arguments::client_options(matches);
    let is_format = |option: &OsString| {
        option.as_encoded_bytes().starts_with(b"--write-out=") && option != "--write-out=simple"
    };
    let mut client = BackupClient {
        options: &client_options,
        environment,
        context: None,
        local_data: &StoredData,
    };
    Ok(match &args.command {
        BackupCommand::Now => client.back_up_now(),
        BackupCommand::Restore(args) if args.data_dir.is_none() && args.only.is_none() => {
            streams.print_error("backup: restore requires --data-dir DIR or --only PREFIX");
            ExitStatus::Usage.code()
        }
        _ if client_options.iter().any(is_format) => {
            streams.print_error("backup: only `backup now` supports --write-out");
            ExitStatus::Usage.code()
        }
        BackupCommand::List(args) => {
            let mut source = open(args, None, &mut client)?;
            streams.print(&source.describe()?);
            if let Some(recorded) = source.recorded().filter(|it| !it.others.is_empty()) {
                let others = source::listed(&recorded.others);
                streams.print_error(format_args!("--cluster selects the other backups: {others}"));
            }
            0
        }
        BackupCommand::Verify(VerifyArgs { source, point, copy: Some(full) }) => {
            verify_copy(Selection::explicit(source, environment)?, full, point)?;
            0
        }
        BackupCommand::Verify(args) => {
            let listed = Timestamp::now();
            let source = open(&args.source, Some(&args.point), &mut client)?;
            verify(source, listed, args, streams, &client)?
        }
        BackupCommand::Restore(args) => {
            let source = open(&args.source, Some(&args.point), &mut client)?;
            source.check_not_superseded()?;
            match &args.only {
                Some(prefix) => restore_prefix(source, args, prefix, streams, &client)?,
                None => restore_member(source, args, streams, &client)?,
            }
        }
    })
}

/// Opens the selected backup. With `--dir`, directs `client` to the cluster of that directory.
fn open(
    args: &SourceArgs,
    point: Option<&PointArgs>,
    client: &mut BackupClient<'_>,
) -> Result<Source, CommandError> {
    let context = arguments::context(client.options);
    let selection = Selection::with_directory(args, context, client.environment)?;
    let source = Source::open(&selection, point.map(arguments::restore_point).transpose()?)?;
    client.context = selection.directory.filter(|_| args.dir.is_some()).map(|it| it.context);
    Ok(source)
}

/// Verifies the full backup that a member has just written.
fn verify_copy(selection: Selection, full: &str, args: &PointArgs) -> Result<(), CommandError> {
    background::lower_priority();
    let full = FileName::parse(full)
        .ok_or_else(|| CommandError::InvalidFlag("copy", "not a backup file name".into()))?;
    // The member may not be able to read the backups of other clusters.
    let mut source = Source::open(&Selection { cluster: Some(full.cluster), ..selection }, None)?;
    // A member cleans up its directory at startup, but only the files in it.
    match &args.scratch_dir {
        Some(dir) => {
            callboard_common::file_owner::follow(dir);
            source.verify(&full, dir)
        }
        None => source.verify(&full, Scratch::create(None)?.path()),
    }
}

/// Verifies a backup whose files were listed at the time `listed`.
fn verify(
    source: Source,
    listed: Timestamp,
    args: &VerifyArgs,
    streams: &mut StdStreams<'_>,
    client: &BackupClient<'_>,
) -> Result<u8, CommandError> {
    background::lower_priority(); // a member may run on the same host
    let point = arguments::restore_point(&args.point)?;
    let scratch = Scratch::create(args.point.scratch_dir.as_ref())?;
    let recorded_in = source.recorded().map(|recorded| recorded.dir.clone());
    let has_successor = source.recorded().is_some_and(|recorded| recorded.successor.is_some());
    let mut source = source.with_progress();
    let catalog = source.catalog()?;
    let (chain, _) = point::resolve(&catalog, point)?;
    source.verify(&chain.full, scratch.path())?;
    let (restored, warning) = restore(&mut source, point, &scratch)?;
    drop(source); // clears the progress line
    streams.print(&format!("{} can be restored\n", describe(&restored)));
    let expectation = match warning {
        Some(Warning { text, has_keys: true, .. }) => {
            streams.print_error(format_args!("warning: {text}"));
            return Ok(0);
        }
        Some(Warning { text, after_end: None, .. }) => return Err(CommandError::Shortfall(text)),
        Some(Warning { text, after_end: Some(time), .. }) => {
            streams.print_error(format_args!("warning: {text}"));
            Expectation::Reaches(time)
        }
        None if point != RestorePoint::Latest => return Ok(0),
        None => {
            let written = (!has_successor).then(|| point::timestamp(chain.end().time));
            Expectation::KeepsUp { written, listed }
        }
    };
    Ok(client.compare(ComparedBackup { recorded_in, ..comparison(&restored, expectation) }))
}

fn comparison(restored: &Restored, expectation: Expectation) -> ComparedBackup {
    let made = lineage::time_of(&restored.state, restored.state.revision);
    ComparedBackup {
        cluster: restored.meta.cluster_id.0,
        revision: restored.state.revision.0 as i64,
        made: made.map(|time| time.0 as i64),
        recorded_in: None,
        expectation,
    }
}

/// Restores the selected point, and returns any warning.
fn restore_selected(
    source: &mut Source,
    args: &RestoreArgs,
    streams: &mut StdStreams<'_>,
) -> Result<(Restored, Scratch, Option<Warning>), CommandError> {
    let point = arguments::restore_point(&args.point)?;
    let scratch = Scratch::create(args.point.scratch_dir.as_ref())?;
    let warn = |error: &CommandError| streams.print_error(format_args!("warning: {error}"));
    let (restored, warning) =
        restore_leniently(source, point, &scratch, args.accept_earlier, warn)?;
    Ok((restored, scratch, warning))
}

/// Fails if the keys are known to be earlier than the requested ones, unless that is accepted.
fn reject_gap(warning: Option<&Warning>, args: &RestoreArgs) -> Result<(), CommandError> {
    match warning {
        Some(Warning { text, after_end: None, has_keys: false }) if !args.accept_earlier => {
            Err(CommandError::Earlier(text.clone()))
        }
        _ => Ok(()),
    }
}

fn restore_member(
    source: Source,
    args: &RestoreArgs,
    streams: &mut StdStreams<'_>,
    client: &BackupClient<'_>,
) -> Result<u8, CommandError> {
    // These checks precede the download, which can take long.
    args.member.check()?;
    let members = member::initial_members(args)?;
    let point = arguments::restore_point(&args.point)?;
    reject_gap(point::resolve(&source.catalog()?, point)?.1.as_ref(), args)?;

    let mut source = source.with_progress();
    let (restored, _, warning) = restore_selected(&mut source, args, streams)?;
    drop(source); // clears the progress line
    reject_gap(warning.as_ref(), args)?;
    if let Some(Warning { text, after_end, .. }) = warning {
        streams.print_error(format_args!("warning: {text}"));
        if let Some(time) = after_end.filter(|_| !args.accept_earlier) {
            let status = client.compare(comparison(&restored, Expectation::Restores(time)));
            if status != 0 {
                return Ok(status);
            }
        }
    }
    let found = describe(&restored);
    let summary = member::write_data_dir(args, members, restored)?;
    streams.print(&format!("{found}\n{summary}"));
    Ok(0)
}

/// Restores the keys under a prefix into the running cluster.
fn restore_prefix(
    source: Source,
    args: &RestoreArgs,
    prefix: &str,
    streams: &mut StdStreams<'_>,
    client: &BackupClient<'_>,
) -> Result<u8, CommandError> {
    if prefix.is_empty() {
        return Err(CommandError::InvalidFlag("only", "the prefix is empty".into()));
    }
    // A time in the wrong zone would otherwise restore the state after the accident.
    if let RestorePoint::Time(time) = arguments::restore_point(&args.point)?
        && i128::from(time.0) > Timestamp::now().as_nanosecond()
        && !args.accept_earlier
    {
        let text = format!("nothing was changed: {} is in the future", format_time(time));
        return Err(CommandError::Shortfall(text));
    }
    let cluster = source.catalog()?.files.first().map_or(0, |file| file.cluster.0);
    let recorded_in = source.recorded().map(|recorded| recorded.dir.clone());
    let (mut restored, _scratch, warning) =
        restore_selected(&mut source.with_progress(), args, streams)?;
    if let Some(warning) = &warning {
        streams.print_error(format_args!("warning: {}", warning.text));
    }
    let revision = restored.state.revision;
    let prefix = if prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") };
    let description = describe(&restored);
    for line in v3::revert_open_trials(&mut restored.state).lines() {
        streams.print_error(line);
    }
    let contents = prefix::contents(&restored.state, prefix.as_bytes());
    if !contents.leased.is_empty() {
        let count = contents.leased.len();
        streams.print_error(format_args!("skipping keys that had a lease or a TTL: {count}"));
    }
    if contents.keys.is_empty() && contents.directories.is_empty() {
        return Err(CommandError::NoKeys(prefix, description));
    }
    streams.print_error(description);
    drop(restored);
    let unconfirmed = warning.filter(|it| !it.has_keys && !args.accept_earlier);
    let options = PrefixOptions {
        dry_run: args.dry_run,
        yes: args.yes,
        ignore_expiry: args.ignore_expiry,
        in_parts: args.in_parts,
        unconfirmed_earlier: unconfirmed.is_some(),
        until: unconfirmed.and_then(|warning| warning.after_end),
        backup_cluster: cluster,
        recorded_in,
        backup_revision: revision.0 as i64,
    };
    Ok(client.restore_prefix(contents, options))
}

fn describe(restored: &Restored) -> String {
    let state = &restored.state;
    let time = restored.last_change.map(|time| format!(" of {}", format_time(time)));
    let (time, size) = (time.unwrap_or_default(), format_size(state.live_bytes()));
    let (keys, position) = (state.key_count(), restored.position);
    format!("revision {}{time}: {keys} keys, {size} (position {position})", state.revision)
}
