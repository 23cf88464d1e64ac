//! `callboard run`: runs a program with keys as environment variables.

mod folder;
mod program;
mod variables;

use std::{ffi::OsString, os::unix::process::CommandExt as _, path::PathBuf, time::Duration};

use callboard_client::{
    context::Context, error::CommandError, input::arguments::to_bytes, settings::parse_duration,
    system::subprocess::start_failed,
};
use callboard_common::named_watchers::parse_watcher_name;
use rustix::process::getpid;

use self::{folder::Folder, program::ProgramTarget};
use super::check_target::CheckTarget;
use crate::{
    instance::{Instance, RollingArgs, engine::Policy},
    keys::{
        folders::{folder_prefix, missing, range_of},
        source::{CacheArgs, KeySource},
        stale::StaleArgs,
    },
};

/// Run a program with a folder's keys as environment variables
///
/// In the folder /app/, the key /app/db-host becomes the variable `DB_HOST`, and /app/db/port
/// becomes `DB_PORT`. Signals reach the program, and the command exits with the program's status.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard run /app/ -- ./server --port 80
  callboard run /app/ --restart -- ./server
  callboard run /app/ --restart --watcher web-1 --ready http://127.0.0.1:8080/health -- ./server
  callboard run /app/ --restart --watcher web-1 --rolling-lock /locks/web -- ./server
  callboard run /app/ -- env")]
pub struct RunArgs {
    /// The folder
    folder: OsString,
    /// Leave out the keys whose name or value is not valid for a variable
    #[arg(long)]
    allow_skipped: bool,
    /// Restart the program when the keys change. The old program and all its descendants exit first
    #[arg(long)]
    restart: bool,
    /// How long to wait between SIGTERM and SIGKILL when restarting the program
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    stop_timeout: Duration,
    /// Confirm or reject each change under this name, for --applied-by. If the program ends within
    /// --min-uptime or does not become ready, it is started with the last good values
    #[arg(long, value_name = "NAME", requires = "restart", value_parser = parse_watcher_name)]
    watcher: Option<String>,
    /// How long the program must run, or pass its health check, before --watcher confirms a change
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    #[arg(requires = "watcher")]
    min_uptime: Duration,
    /// The health check: an http or https URL that must respond with 2xx or 3xx, a grpc or grpcs URL
    /// whose service must be SERVING, or a tcp URL that must accept connections
    #[arg(long, value_name = "URL", group = "health", requires = "watcher")]
    ready: Option<String>,
    /// The health check: a shell command that must exit with status 0
    #[arg(long, value_name = "COMMAND", group = "health", requires = "watcher")]
    ready_command: Option<String>,
    /// Reject a change if the health check does not pass this long after the program's start
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    #[arg(requires = "health")]
    ready_timeout: Duration,
    /// The CA certificates for an https or grpcs health check (PEM) [default: the system's]
    #[arg(long, value_name = "FILE", requires = "ready", conflicts_with = "ready_command")]
    ready_cacert: Option<PathBuf>,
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
    let (url, command) = (args.ready.as_deref(), args.ready_command.as_deref());
    let check = CheckTarget::from_options("ready", url, command, args.ready_cacert.clone())?;
    if args.ready_timeout.is_zero() {
        return Err(CommandError::input("--ready-timeout must be greater than zero"));
    }
    let prefix = folder_prefix(&to_bytes(&args.folder));
    let folder = Folder::new(prefix, args.allow_skipped, args.watcher.is_some());
    args.rolling.check_not_watched(&[range_of(&folder.prefix)])?;
    let source = KeySource::new(context, &args.cache)?;
    let mut instance = Instance::open(context, source, &folder, &args.rolling).await?;
    if folder.is_empty.get() {
        return Err(missing(context, &folder.prefix).await);
    }
    // PID 1 must reap orphans and is immune to unhandled signals, which few programs expect.
    if !args.restart && !getpid().is_init() {
        let variables = instance.content()?;
        variables.notes.iter().for_each(|note| context.note(note));
        // The program replaces this process and keeps its PID, terminal and signals.
        let mut program = variables.command(&args.command);
        instance.accept();
        let error = callboard_client::system::huge_pages::with_original_setting(|| program.exec());
        return Err(start_failed(&args.command[0], &error));
    }
    let policy = Policy {
        name: args.watcher.clone(),
        lock: args.rolling.rolling_lock.clone(),
        min_uptime: if args.watcher.is_some() { args.min_uptime } else { Duration::ZERO },
        ready_timeout: check.is_some().then_some(args.ready_timeout),
        applies_rewrites: false,
    };
    let target = ProgramTarget {
        context,
        command: &args.command,
        stop_timeout: args.stop_timeout,
        check,
        quotes_errors: args.watcher.is_some(),
    };
    Box::pin(instance.run(policy, args.restart, target)).await
}
