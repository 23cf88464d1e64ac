//! `callboard run`: runs a program with keys as environment variables.

mod variables;

use std::{
    ffi::OsString, os::unix::process::CommandExt as _, pin::pin, process::Command, time::Duration,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    rpc::api::mvccpb::KeyValue,
    settings::parse_duration,
    system::{
        subprocess::{exit_with, start_failed},
        supervisor::{self, Program},
    },
};
use rustix::process::getpid;
use tokio::time::sleep;

use self::variables::Variables;
use crate::keys::{
    folders::{folder_prefix, missing, range_of},
    source::{CacheArgs, KeySource},
    stale::{StaleArgs, is_outdated},
    watched_ranges::WatchedRanges,
};

/// The retry delay after a failure to read the keys.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Run a program with a folder's keys as environment variables
///
/// In the folder /app/, the key /app/db-host becomes the variable `DB_HOST`, and /app/db/port
/// becomes `DB_PORT`. Signals reach the program, and the command exits with the program's status.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard run /app/ -- ./server --port 80
  callboard run /app/ --restart -- ./server
  callboard run /app/ -- env")]
pub struct RunArgs {
    /// The folder
    folder: OsString,
    /// Restart the program when the keys change. The old program and all its descendants exit first
    #[arg(long)]
    restart: bool,
    /// How long to wait between SIGTERM and SIGKILL when restarting the program
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    stop_timeout: Duration,
    #[command(flatten)]
    pub stale: StaleArgs,
    #[command(flatten)]
    cache: CacheArgs,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub async fn run(context: &Context, args: RunArgs) -> Result<(), CommandError> {
    let name = to_bytes(&args.folder);
    let folder = folder_prefix(&name);
    let mut source = KeySource::new(context, &args.cache)?;
    let (keys, revision) = read(&mut source, &folder).await?;
    if keys.is_empty() {
        return Err(missing(context, &folder).await);
    }
    let variables = Variables::from_keys(&folder, &keys)?;
    variables.notes.iter().for_each(|note| context.note(note));
    // PID 1 must reap orphans and is immune to unhandled signals, which few programs expect.
    if !args.restart && !getpid().is_init() {
        // The program replaces this process and keeps its PID, terminal and signals.
        let mut program = command(&args.command, &variables);
        let error = callboard_client::system::huge_pages::with_original_setting(|| program.exec());
        return Err(start_failed(&args.command[0], &error));
    }
    supervise(context, &mut source, &folder, &args, variables, revision).await
}

/// Reads the keys in a folder and returns them with their revision.
async fn read(
    source: &mut KeySource<'_>,
    folder: &Bytes,
) -> Result<(Vec<KeyValue>, i64), CommandError> {
    source.read(async |reader| Ok((reader.read(&range_of(folder)).await?, reader.revision()))).await
}

fn command(words: &[OsString], variables: &Variables) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).envs(&variables.values);
    command
}

/// Runs the program as a subprocess, and restarts it if requested.
async fn supervise(
    context: &Context,
    source: &mut KeySource<'_>,
    folder: &Bytes,
    args: &RunArgs,
    mut variables: Variables,
    mut revision: i64,
) -> Result<(), CommandError> {
    let name = &args.command[0];
    let mut signals = supervisor::start()?;
    let mut ranges = WatchedRanges::default();
    loop {
        let program = Program::start(&mut command(&args.command, &variables))
            .map_err(|error| start_failed(name, &error))?;
        variables = tokio::select! {
            status = program.supervise(&mut signals, args.stop_timeout) => return exit_with(status),
            changed = next_variables(context, source, folder, &variables, &mut revision, &mut ranges),
                if args.restart => changed,
        };
        // A change must not bring back a program that is already shutting down.
        if program.is_exiting() {
            return exit_with(program.supervise(&mut signals, args.stop_timeout).await);
        }
        context.note(format_args!("the keys have changed; restarting {}", name.display()));
        let mut stopped = pin!(ranges.during(supervisor::stop_all(args.stop_timeout)));
        let mut is_exit_requested = false;
        let has_killed = loop {
            tokio::select! {
                biased;
                signal = signals.next() => {
                    supervisor::forward(signal);
                    is_exit_requested |= signal.is_exit_request();
                }
                has_killed = &mut stopped => break has_killed,
            }
        };
        if has_killed {
            context.note(format_args!("sent SIGKILL after {:?}", args.stop_timeout));
        }
        if is_exit_requested {
            return exit_with(program.wait().await);
        }
    }
}

/// Waits until the variables change.
async fn next_variables<'a>(
    context: &'a Context,
    source: &mut KeySource<'_>,
    folder: &Bytes,
    before: &Variables,
    revision: &mut i64,
    ranges: &mut WatchedRanges<'a>,
) -> Variables {
    let mut has_failed = false;
    loop {
        let changed = async {
            // After a failure, a change may already have been reported.
            if !has_failed {
                if !source.is_cached() {
                    ranges.watch(context, vec![range_of(folder)], *revision).await?;
                }
                source.changed(ranges).await?;
            }
            ranges.during(read(source, folder)).await
        };
        let changed = changed.await;
        has_failed = changed.is_err();
        let keys = match changed {
            Ok((keys, new_revision)) => {
                if is_outdated(context, new_revision, *revision).await {
                    has_failed = true;
                    ranges.during(sleep(RETRY_DELAY)).await;
                    continue;
                }
                *revision = new_revision;
                keys
            }
            Err(error) => {
                context.note_error(&error);
                sleep(RETRY_DELAY).await;
                continue;
            }
        };
        match Variables::from_keys(folder, &keys) {
            Ok(variables) if variables.values == before.values => {}
            Ok(variables) => {
                variables.notes.iter().for_each(|note| context.note(note));
                return variables;
            }
            // The program keeps running with its old variables.
            Err(error) => context.note_error(&error),
        }
    }
}
