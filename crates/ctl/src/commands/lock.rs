//! `callboard lock`: holds a lock until interrupted, or while a program runs.

use std::{
    ffi::{OsStr, OsString},
    future::Future,
    io::{self, IsTerminal as _},
    os::unix::ffi::OsStrExt as _,
    pin::{Pin, pin},
};

use bytes::Bytes;

use crate::{
    context::Context,
    error::CommandError,
    input::arguments::{parse_seconds, to_bytes},
    keys::lease_session::{DEFAULT_TTL_SECONDS, LeaseSession, QueueHead, interrupted},
    output::without_control_characters,
    settings::{Format, Program},
    system::{
        signals::{StopSignal, StopSignals},
        subprocess::{Input, ProgramError, RunningProgram},
    },
};

/// Hold a lock until Ctrl-C, or while a program runs
#[derive(clap::Args, Debug)]
#[command(
    after_help = "The exit status is that of the program. If the lock is lost, for example because no
server can be reached, the program gets SIGTERM.

Examples:
  callboard lock deploy
  callboard lock deploy -- ./deploy.sh --all"
)]
#[command(override_usage = "callboard lock [OPTIONS] <NAME> [-- PROGRAM [ARGUMENTS]...]")]
pub struct LockArgs {
    /// The lock name, optionally followed by a program and its arguments
    #[arg(value_names = ["NAME", "PROGRAM"])]
    args: Vec<OsString>,
    /// Release the lock this many seconds after the connection is lost
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = parse_seconds)]
    ttl: i64,
}

/// Runs the command.
pub async fn run(context: &Context, args: LockArgs) -> Result<(), CommandError> {
    let Some((name, command)) = args.args.split_first() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(CommandError::arguments(message));
    };
    let ttl = if args.ttl > 0 { args.ttl } else { DEFAULT_TTL_SECONDS };
    let mut signals = StopSignals::new().map_err(|error| CommandError::io("signals", &error))?;
    let session = LeaseSession::start(context, ttl, &mut signals).await?;
    let result = hold(context, &session, &mut signals, &to_bytes(name), command).await;
    session.end(&mut signals).await;
    result
}

async fn hold(
    context: &Context,
    session: &LeaseSession<'_>,
    signals: &mut StopSignals,
    name: &[u8],
    command: &[OsString],
) -> Result<(), CommandError> {
    let mut lost = pin!(session.lost());
    let turn = tokio::select! {
        turn = session.wait_turn(name, Bytes::new()) => turn?,
        () = &mut lost => None,
        _ = signals.next() => return Err(interrupted()),
    };
    let Some(turn) = turn else {
        return Err(CommandError::failure("mutex: session is expired"));
    };
    if !command.is_empty() {
        return run_program(context, lost, signals, &turn, command).await;
    }
    let held = session.get(turn.key).await?;
    if held.kvs.is_empty() {
        return Err(CommandError::failure("lock lost on init"));
    }
    if context.output.is_for_person && context.output.format == Format::Simple {
        let name = without_control_characters(name);
        context.note(format_args!("{name} is locked; Ctrl-C releases it"));
    } else {
        context.print(&held)?;
    }
    tokio::select! {
        _ = signals.next() => Ok(()),
        () = lost => Err(CommandError::failure("session expired")
            .with_hint("the lock was released, as no server could be reached in time")),
    }
}

/// Runs the program while the lock is held.
async fn run_program(
    context: &Context,
    mut lost: Pin<&mut impl Future<Output = ()>>,
    signals: &mut StopSignals,
    turn: &QueueHead,
    command: &[OsString],
) -> Result<(), CommandError> {
    let revision = turn.revision.to_string();
    let variables = [
        ("ETCD_LOCK_KEY", Some(OsStr::from_bytes(&turn.key))),
        ("ETCD_LOCK_REV", Some(revision.as_ref())),
    ];
    let is_callboard = context.program == Program::Callboard;
    // Pass on standard input only if it is a terminal; in a shell loop, the program would consume
    // the loop's input.
    let has_input = is_callboard && io::stdin().is_terminal();
    let input = if has_input { Input::Inherited } else { Input::Nothing };
    let failed = |error: ProgramError| program_failed(&error, context.program);
    let mut program = RunningProgram::start(command, &variables, input).map_err(failed)?;
    let mut is_lost = false;
    loop {
        tokio::select! {
            result = program.wait() => return result.map_err(failed),
            () = &mut lost, if !is_lost => {
                is_lost = true;
                if is_callboard {
                    context.note("the lock is lost; the program is asked to end");
                    program.terminate();
                }
            }
            signal = signals.next() => {
                // The terminal sends SIGINT directly to the program.
                if is_callboard && signal == StopSignal::Terminate {
                    program.terminate();
                }
            }
        }
    }
}

/// Returns an error that exits with the program's status. An interactive user has already seen the
/// program's own message or has sent the signal.
fn program_failed(error: &ProgramError, program: Program) -> CommandError {
    let mut message = error.to_string();
    let is_known = matches!(error, ProgramError::Exited(_) | ProgramError::Interrupted);
    if program == Program::Callboard && is_known {
        message.clear();
    }
    CommandError { program_status: Some(error.exit_code()), ..CommandError::failure(message) }
}
