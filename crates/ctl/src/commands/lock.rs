//! `callboard lock`: holds a lock until interrupted, or while a program runs.

use std::{
    cell::Cell,
    ffi::{OsStr, OsString},
    future::pending,
    io::{self, IsTerminal as _},
    os::unix::{ffi::OsStrExt as _, process::CommandExt as _},
    pin::{Pin, pin},
    process::Command,
    time::Duration,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::{parse_seconds, to_bytes},
    output::without_control_characters,
    settings::{Format, Program},
    system::{
        signals::StopSignals,
        subprocess::{self, Input, ProgramError},
        supervisor::{self, STOP_TIMEOUT},
        watchdog::{self, Watchdog},
    },
};
use callboard_common::platform;
use futures_util::{FutureExt as _, future::FusedFuture};
use tokio::time::{Instant, sleep_until};

use crate::keys::{
    deletion,
    lease_session::{DEFAULT_TTL_SECONDS, LeaseRenewer, LeaseSession, QueueHead, interrupted},
};

/// The variable in which a program gets the key of its lock.
const KEY_VARIABLE: &str = "ETCD_LOCK_KEY";

/// Hold a lock until Ctrl-C, or while a program runs
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Signals are forwarded to the program, and the command exits with the program's status. If the lock
is lost or its lease is about to expire, the program and all its descendants receive SIGTERM, and
SIGKILL a fifth of the TTL later. The command then fails. The same signals follow if the command is killed.

Examples:
  callboard lock deploy
  callboard lock deploy -- ./deploy.sh --all")]
#[command(override_usage = "callboard lock [OPTIONS] <NAME> [-- PROGRAM [ARGUMENTS]...]")]
pub struct LockArgs {
    /// The lock name, optionally followed by a program and its arguments
    #[arg(value_names = ["NAME", "PROGRAM"])]
    args: Vec<OsString>,
    /// Release the lock this many seconds after the connection is lost
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = parse_seconds)]
    ttl: i64,
    /// Act as the watchdog of the command that holds this key
    #[arg(long, value_name = "KEY", hide = true)]
    watchdog: Option<OsString>,
}

pub async fn run(context: &Context, args: LockArgs) -> Result<(), CommandError> {
    if let Some(key) = &args.watchdog {
        let assignment = [KEY_VARIABLE.as_bytes(), b"=", key.as_bytes()].concat();
        let grace = grace_of(Duration::from_secs(args.ttl.unsigned_abs()));
        watchdog::run(io::stdin().lock(), &assignment, grace);
        return Ok(());
    }
    let Some((name, command)) = args.args.split_first() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(CommandError::arguments(message));
    };
    let ttl = if args.ttl > 0 { args.ttl } else { DEFAULT_TTL_SECONDS };
    let mut signals = supervisor::start()?;
    let session = LeaseSession::start(context, ttl, &mut signals).await?;
    let result = hold(context, &session, &mut signals, &to_bytes(name), command).await;
    // Signals that arrived while the program was being stopped must not prevent the release.
    signals.clear();
    session.end(&mut signals).await;
    result
}

/// Why a lock can no longer be relied on.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum LockLoss {
    #[error("its lease could not be renewed in time")]
    NotRenewed,
    #[error("its key was deleted, or its lease expired or was revoked")]
    Released,
}

/// The state of the lease behind a lock.
struct Lease {
    ttl: Duration,
    /// The earliest time at which the lease may expire.
    deadline: Cell<Instant>,
}

impl Lease {
    /// Renews the lease until that fails.
    async fn keep_alive(&self, mut renewer: LeaseRenewer<'_>) -> LockLoss {
        loop {
            match renewer.next().await {
                Ok(Some(_)) => self.deadline.set(renewer.deadline()),
                Ok(None) => return LockLoss::Released,
                Err(_) => return LockLoss::NotRenewed,
            }
        }
    }

    /// Waits until only the grace period remains before the lease may expire.
    async fn expiring(&self) {
        while Instant::now() + grace_of(self.ttl) < self.deadline.get() {
            sleep_until(self.deadline.get() - grace_of(self.ttl)).await;
        }
    }
}

/// Returns the time that a program has to exit after the lock is lost.
fn grace_of(ttl: Duration) -> Duration {
    ttl / 5
}

/// Starts a process that stops the program if this one is killed, before the lease can expire.
fn start_watchdog(key: &[u8], ttl: Duration) -> Result<Watchdog, CommandError> {
    let mut command = Command::new(platform::own_executable());
    command.arg0("callboard").env_clear();
    command.args(["lock", "--context=", &format!("--ttl={}", ttl.as_secs()), "--watchdog"]);
    command.arg(OsStr::from_bytes(key));
    Watchdog::start(command).map_err(|error| CommandError::io("cannot start a watchdog", &error))
}

async fn hold(
    context: &Context,
    session: &LeaseSession<'_>,
    signals: &mut StopSignals,
    name: &[u8],
    command: &[OsString],
) -> Result<(), CommandError> {
    let (id, ttl) = session.lease();
    let renewer = LeaseRenewer::new(context.client().await?, id, ttl);
    let lease = Lease { ttl, deadline: Cell::new(renewer.deadline()) };
    let mut renewals = pin!(lease.keep_alive(renewer).fuse());
    let head = tokio::select! {
        head = session.wait_until_first(name, Bytes::new()) => head?,
        _ = &mut renewals => None,
        _ = signals.next() => return Err(interrupted()),
    };
    let Some(head) = head else {
        return Err(CommandError::failure("mutex: session is expired"));
    };
    if !command.is_empty() {
        return run_program(context, &lease, renewals, signals, &head, command).await;
    }
    let held = session.get(head.key.clone()).await?;
    if held.kvs.is_empty() {
        return Err(CommandError::failure("lock lost on init"));
    }
    if context.output.is_human_readable && context.output.format == Format::Simple {
        let name = without_control_characters(name);
        context.note(format_args!("acquired {name}; press Ctrl-C to release it"));
    } else {
        context.print(&held)?;
    }
    let is_callboard = context.program == Program::Callboard;
    let loss = tokio::select! {
        _ = signals.next() => return Ok(()),
        loss = renewals => loss,
        () = deletion::wait(context, &head.key, head.revision), if is_callboard => LockLoss::Released,
    };
    Err(CommandError::failure("session expired").with_hint(format!("the lock is lost: {loss}")))
}

/// Runs the program while the lock is held.
async fn run_program(
    context: &Context,
    lease: &Lease,
    mut renewals: Pin<&mut impl FusedFuture<Output = LockLoss>>,
    signals: &mut StopSignals,
    head: &QueueHead,
    command: &[OsString],
) -> Result<(), CommandError> {
    let revision = head.revision.to_string();
    let variables = [
        (KEY_VARIABLE, Some(OsStr::from_bytes(&head.key))),
        ("ETCD_LOCK_REV", Some(revision.as_ref())),
    ];
    let is_callboard = context.program == Program::Callboard;
    // Pass on standard input only if it is a terminal; in a shell loop, the program would consume
    // the loop's input.
    let has_input = is_callboard && io::stdin().is_terminal();
    let input = if has_input { Input::Inherited } else { Input::Nothing };
    let failed = |error: ProgramError| program_failed(&error, context.program);
    let mut watchdog = is_callboard.then(|| start_watchdog(&head.key, lease.ttl)).transpose()?;
    let program = subprocess::start(command, &variables, input).map_err(failed)?;
    if let Some(watchdog) = &mut watchdog {
        watchdog.watch(&program);
    }
    let lost = async {
        if !is_callboard {
            // etcdctl lets the program finish without the lock.
            renewals.as_mut().await;
            return pending().await;
        }
        tokio::select! {
            loss = &mut renewals => loss,
            () = lease.expiring() => LockLoss::NotRenewed,
            () = deletion::wait(context, &head.key, head.revision) => LockLoss::Released,
        }
    };
    let loss = tokio::select! {
        status = program.supervise(signals, STOP_TIMEOUT) => {
            return subprocess::to_result(status).map_err(failed);
        }
        loss = lost => loss,
    };
    context.note(format_args!("the lock is lost: {loss}; stopping {}", command[0].display()));
    let grace = grace_of(lease.ttl).min(lease.deadline.get() - Instant::now());
    let mut stopped = pin!(supervisor::stop_all_urgently(grace));
    // A renewal that succeeds after all keeps the next holder out until the program has exited.
    tokio::select! {
        _ = &mut stopped => {}
        _ = renewals => {
            stopped.await;
        }
    }
    subprocess::to_result(program.wait().await).map_err(failed)?;
    // A program that handles SIGTERM may exit with 0 without having finished its work.
    Err(CommandError::failure(""))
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
