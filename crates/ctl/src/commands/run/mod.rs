//! `callboard run`: runs a program with keys as environment variables.

mod variables;

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    process::{Command, ExitStatus},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::select_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    signal::unix::{Signal as SignalReceiver, SignalKind, signal},
    task::JoinHandle,
    time::{sleep, timeout},
};

use self::variables::Variables;
use crate::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    keys::{
        folders::{folder_prefix, missing, range_of},
        range::Pages,
        watched_ranges::WatchedRanges,
    },
    rpc::api::mvccpb::KeyValue,
};

/// How long a program has to exit before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The retry delay after a failure to read the keys.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The signals forwarded to the program.
const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Run a program with a folder's keys as environment variables
///
/// The key /app/db-host below /app/ is the variable `DB_HOST`, and /app/db/port is `DB_PORT`. The exit status is that of the
/// program.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard run /app/ -- ./server --port 80
  callboard run /app/ --restart -- ./server
  callboard run /app/ -- env")]
pub struct RunArgs {
    /// The folder
    folder: OsString,
    /// Restart the program when the keys change
    #[arg(long)]
    restart: bool,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs the command.
pub async fn run(context: &Context, args: RunArgs) -> Result<(), CommandError> {
    let name = to_bytes(&args.folder);
    let folder = folder_prefix(&name);
    let (keys, revision) = read(context, &folder).await?;
    if keys.is_empty() {
        return Err(missing(context, &folder).await);
    }
    let variables = Variables::from_keys(&folder, &keys)?;
    variables.notes.iter().for_each(|note| context.note(note));
    if !args.restart {
        // The program replaces this process and keeps its PID, terminal and signals.
        return Err(not_started(&args.command, &command(&args.command, &variables).exec()));
    }
    restart_on_changes(context, &folder, &args.command, variables, revision).await
}

/// Reads the keys in a folder and returns them with their revision.
async fn read(context: &Context, folder: &Bytes) -> Result<(Vec<KeyValue>, i64), CommandError> {
    let (mut pages, mut keys, mut revision) =
        (Pages::new(context, range_of(folder)), Vec::new(), 0);
    while let Some(page) = pages.next().await? {
        if revision == 0 {
            revision = page.header.map_or(0, |header| header.revision);
        }
        keys.extend(page.kvs);
    }
    Ok((keys, revision))
}

fn command(words: &[OsString], variables: &Variables) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).envs(&variables.values);
    command
}

/// Returns the error for a program that cannot be started, with the exit status a shell would use.
fn not_started(words: &[OsString], error: &io::Error) -> CommandError {
    let name = words[0].to_string_lossy();
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    let mut failure = match error.kind() {
        io::ErrorKind::NotFound => CommandError::failure(format!("there is no program {name}")),
        io::ErrorKind::ArgumentListTooLong => {
            CommandError::failure(format!("{name}: the values are too long for variables"))
        }
        _ => CommandError::failure(format!("cannot start {name}: {error}")),
    };
    failure.program_status = Some(if is_missing { 127 } else { 126 });
    failure
}

async fn restart_on_changes(
    context: &Context,
    folder: &Bytes,
    words: &[OsString],
    mut variables: Variables,
    mut revision: i64,
) -> Result<(), CommandError> {
    let mut signals =
        ForwardedSignals::new().map_err(|error| CommandError::io("signals", &error))?;
    loop {
        let mut program = ChildProcess::start(words, &variables)?;
        variables = loop {
            tokio::select! {
                status = program.wait() => return with_status(status),
                signal = signals.next() => program.forward(signal),
                changed = next_variables(context, folder, &variables, &mut revision) => {
                    break changed;
                }
            }
        };
        context.note(format_args!("keys have changed: starting {} again", words[0].display()));
        program.send(Signal::TERM);
        let mut is_stopped_by_user = false;
        let status = timeout(STOP_TIMEOUT, async {
            loop {
                tokio::select! {
                    status = program.wait() => break status,
                    signal = signals.next() => {
                        program.forward(signal);
                        is_stopped_by_user |= [Signal::INT, Signal::QUIT, Signal::TERM].contains(&signal);
                    }
                }
            }
        });
        let status = if let Ok(status) = status.await {
            status
        } else {
            program.send(Signal::KILL);
            program.wait().await
        };
        if is_stopped_by_user {
            return with_status(status);
        }
    }
}

/// Waits until the variables change.
async fn next_variables(
    context: &Context,
    folder: &Bytes,
    before: &Variables,
    revision: &mut i64,
) -> Variables {
    loop {
        let changed = async {
            WatchedRanges::new(context, vec![range_of(folder)], *revision).await?.changed().await?;
            read(context, folder).await
        };
        let keys = match changed.await {
            Ok((keys, new_revision)) => {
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

/// Exits with the program's status, using the shell convention for signals.
fn with_status(status: io::Result<ExitStatus>) -> Result<(), CommandError> {
    let status = status.map_err(|error| CommandError::io("the program", &error))?;
    if status.success() {
        return Ok(());
    }
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    let mut error = CommandError::failure("");
    error.program_status = code.map(|code| code as u8);
    Err(error)
}

/// The running program.
struct ChildProcess {
    pid: Pid,
    end: JoinHandle<io::Result<ExitStatus>>,
}

impl ChildProcess {
    fn start(words: &[OsString], variables: &Variables) -> Result<ChildProcess, CommandError> {
        let child = command(words, variables).spawn();
        let mut child = child.map_err(|error| not_started(words, &error))?;
        let pid = Pid::from_child(&child);
        Ok(ChildProcess { pid, end: tokio::task::spawn_blocking(move || child.wait()) })
    }

    /// Waits for the program to exit. Cancel safe.
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        (&mut self.end).await.map_err(io::Error::other)?
    }

    fn send(&self, signal: Signal) {
        if !self.end.is_finished() {
            _ = kill_process(self.pid, signal);
        }
    }

    /// Forwards a signal that this process received.
    fn forward(&self, signal: Signal) {
        // The terminal sends keyboard-generated signals directly to the program.
        let is_from_keys =
            [Signal::INT, Signal::QUIT].contains(&signal) && io::stdin().is_terminal();
        if !is_from_keys {
            self.send(signal);
        }
    }
}

/// Receives the signals that are meant for the program.
struct ForwardedSignals(Vec<(Signal, SignalReceiver)>);

impl ForwardedSignals {
    fn new() -> io::Result<ForwardedSignals> {
        let receivers = FORWARDED.into_iter().map(|kind| {
            let receiver = signal(SignalKind::from_raw(kind.as_raw()))?;
            Ok((kind, receiver))
        });
        receivers.collect::<io::Result<_>>().map(ForwardedSignals)
    }

    async fn next(&mut self) -> Signal {
        let receivers = self.0.iter_mut().map(|(kind, receiver)| {
            Box::pin(async move {
                receiver.recv().await;
                *kind
            })
        });
        select_all(receivers).await.0
    }
}
