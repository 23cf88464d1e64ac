//! `callboard run`: runs a program with keys as environment variables.

mod folder;
mod restarts;
mod variables;

use std::{ffi::OsString, os::unix::process::CommandExt as _, time::Duration};

use callboard_client::{
    context::Context, error::CommandError, input::arguments::to_bytes, settings::parse_duration,
    system::subprocess::start_failed,
};
use callboard_common::named_watchers::parse_watcher_name;
use rustix::process::getpid;

use self::{folder::Folder, restarts::RestartPolicy};
use crate::keys::{
    folders::{folder_prefix, range_of},
    rolling_lock::{RollingArgs, RollingLock},
    source::{CacheArgs, KeySource},
    stale::StaleArgs,
    watched_ranges::WatchedRanges,
};

/// Run a program with a folder's keys as environment variables
///
/// In the folder /app/, the key /app/db-host becomes the variable `DB_HOST`, and /app/db/port
/// becomes `DB_PORT`. Signals reach the program, and the command exits with the program's status.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard run /app/ -- ./server --port 80
  callboard run /app/ --restart -- ./server
  callboard run /app/ --restart --watcher web-1 -- ./server
  callboard run /app/ --restart --watcher web-1 --rolling-lock /locks/web -- ./server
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
    /// Confirm or reject each change under this name, for --applied-by. If the program ends within
    /// --min-uptime, it is started with the last good values
    #[arg(long, value_name = "NAME", requires = "restart", value_parser = parse_watcher_name)]
    watcher: Option<String>,
    /// How long the program must run before --watcher confirms a change
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    #[arg(requires = "watcher")]
    min_uptime: Duration,
    #[command(flatten)]
    rolling: RollingArgs,
    #[command(flatten)]
    pub stale: StaleArgs,
    #[command(flatten)]
    cache: CacheArgs,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub async fn run(context: &Context, args: RunArgs) -> Result<(), CommandError> {
    let prefix = folder_prefix(&to_bytes(&args.folder));
    let lock = RollingLock::new(context, &args.rolling, args.watcher.as_deref());
    lock.check_not_watched(&[range_of(&prefix)])?;
    let source = KeySource::new(context, &args.cache)?;
    let ranges = WatchedRanges::new(context, args.watcher.as_deref());
    let (mut folder, variables) = Folder::open(context, prefix, source, ranges).await?;
    if !folder.is_cached() {
        lock.check_access().await?;
    }
    variables.notes.iter().for_each(|note| context.note(note));
    // PID 1 must reap orphans and is immune to unhandled signals, which few programs expect.
    if !args.restart && !getpid().is_init() {
        folder.accept();
        // The program replaces this process and keeps its PID, terminal and signals.
        let mut program = variables.command(&args.command);
        let error = callboard_client::system::huge_pages::with_original_setting(|| program.exec());
        return Err(start_failed(&args.command[0], &error));
    }
    let policy = RestartPolicy {
        command: &args.command,
        restarts: args.restart,
        stop_timeout: args.stop_timeout,
        min_uptime: args.watcher.is_some().then_some(args.min_uptime),
    };
    lock.during(Box::pin(restarts::supervise(context, policy, folder, &lock, variables))).await
}
