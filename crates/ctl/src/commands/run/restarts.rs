//! Runs the program as a subprocess, and restarts it when its variables change.
//!
//! With `--watcher`, each start is on trial until the program has run for `--min-uptime`. If the
//! program ends sooner, it is started with the last variables that passed their trial. With
//! `--rolling-lock`, a restart for new variables waits for the lock, and the way back does not.

use std::{ffi::OsString, mem, pin::pin, process::ExitStatus, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    system::{
        signals::StopSignals,
        subprocess::{exit_with, start_failed, to_result},
        supervisor::{self, Program},
    },
};
use tokio::time::{Instant, sleep_until};

use super::{folder::Folder, variables::Variables};
use crate::keys::{
    rolling_lock::{RollingLock, Stage, Step},
    source::KeysVersion,
};

/// How the program is run.
pub struct RestartPolicy<'a> {
    /// The program and its arguments.
    pub command: &'a [OsString],
    pub restarts: bool,
    pub stop_timeout: Duration,
    /// How long a trial lasts. `None` if there are no trials.
    pub min_uptime: Option<Duration>,
}

/// Why one run of the program has ended.
enum Outcome {
    /// The command must exit with this result.
    Exited(Result<(), CommandError>),
    /// The program has not passed its trial, for this reason, and with this result.
    Failed(String, Result<(), CommandError>),
    Changed(Variables),
}

/// How the folder's latest state relates to the program.
enum Latest {
    /// The program has its variables.
    Running(KeysVersion),
    /// The program must be restarted with these variables.
    Due(Variables),
    /// It has no usable variables, for this reason.
    Invalid(String),
    /// These variables have failed a trial, for this reason.
    Failed(Variables, String),
}

struct Supervisor<'a> {
    context: &'a Context,
    policy: RestartPolicy<'a>,
    folder: Folder<'a>,
    lock: &'a RollingLock<'a>,
    signals: StopSignals,
    /// The last variables that have passed a trial.
    good: Option<Variables>,
    latest: Latest,
}

/// Supervises the program until it exits, beginning with `variables`.
pub async fn supervise<'a>(
    context: &'a Context,
    policy: RestartPolicy<'a>,
    folder: Folder<'a>,
    lock: &'a RollingLock<'a>,
    mut variables: Variables,
) -> Result<(), CommandError> {
    let (signals, name) = (supervisor::start()?, policy.command[0].display());
    let latest = Latest::Running(variables.version);
    let mut supervisor = Supervisor { context, policy, folder, lock, signals, good: None, latest };
    let result = loop {
        variables = match supervisor.run(&variables).await {
            Outcome::Exited(result) => break result,
            Outcome::Changed(changed) => changed,
            Outcome::Failed(reason, result) => {
                let Some(good) = supervisor.fall_back(variables, &reason).await else {
                    break result;
                };
                context.note(format_args!("{reason}; starting {name} with the last good values"));
                good
            }
        };
    };
    supervisor.folder.ranges.flush().await;
    result
}

impl Supervisor<'_> {
    /// Starts the program, and returns once it has ended.
    async fn run(&mut self, variables: &Variables) -> Outcome {
        let RestartPolicy { command, restarts, stop_timeout, min_uptime } = self.policy;
        let program = match Program::start(&mut variables.command(command)) {
            Ok(program) => program,
            Err(error) => {
                let error = start_failed(&command[0], &error);
                return match min_uptime {
                    Some(_) => Outcome::Failed(error.message.clone(), Err(error)),
                    None => Outcome::Exited(Err(error)),
                };
            }
        };
        let started = Instant::now();
        let mut is_on_trial = min_uptime.is_some();
        let changed = loop {
            if let Some(changed) = self.advance(is_on_trial) {
                break changed;
            }
            let trial_end = sleep_until(started + min_uptime.unwrap_or_default());
            tokio::select! {
                biased;
                _ = program.supervise(&mut self.signals, stop_timeout) => {}
                () = program.exiting() => {}
                () = trial_end, if is_on_trial => if !program.is_exiting() {
                    is_on_trial = false;
                    self.good = Some(variables.clone());
                },
                next = self.folder.next(), if restarts => self.compare(next, variables),
                () = self.lock.changed() => {}
            }
            // A change must not bring back a program that is already shutting down.
            if program.is_exiting() {
                return self.finish(&program, started, is_on_trial).await;
            }
        };
        changed.notes.iter().for_each(|note| self.context.note(note));
        let name = command[0].display();
        self.context.note(format_args!("the keys have changed; restarting {name}"));
        if self.stop().await {
            self.folder.ranges.report_stop();
            return Outcome::Exited(exit_with(program.wait().await));
        }
        Outcome::Changed(changed)
    }

    /// Reports the latest state, and takes or releases the lock for it. Returns its variables if the
    /// program must be restarted now.
    fn advance(&mut self, is_on_trial: bool) -> Option<Variables> {
        let stage = match &self.latest {
            Latest::Running(_) if is_on_trial => Stage::Unconfirmed,
            Latest::Running(_) => {
                self.folder.accept();
                Stage::Applied
            }
            // Until its first trial has ended, the program has no good values to return to.
            Latest::Due(_) if is_on_trial && self.good.is_none() && self.lock.is_enabled() => {
                Stage::Unconfirmed
            }
            Latest::Due(_) => Stage::Due { revision: self.folder.revision() },
            Latest::Invalid(reason) | Latest::Failed(_, reason) => {
                self.folder.reject(reason);
                Stage::Rejected
            }
        };
        match (self.lock.advance(stage, &mut self.folder.ranges), &mut self.latest) {
            (Step::ReadAgain { revision }, _) => self.folder.read_again(revision),
            (Step::Apply, Latest::Due(variables)) => {
                let variables = mem::take(variables);
                self.latest = Latest::Running(variables.version);
                return Some(variables);
            }
            _ => {}
        }
        None
    }

    /// Records the folder's next state.
    fn compare(&mut self, next: Result<Variables, CommandError>, running: &Variables) {
        // A named watcher must not confirm a value that it has skipped.
        let next = match next {
            Ok(next) if self.policy.min_uptime.is_some() => next.require_usable(running),
            next => next,
        };
        self.latest = match (next, &self.latest) {
            (Ok(next), _) if next.values == running.values => Latest::Running(next.version),
            // Only a write gives the same values another trial; a reconnection does not.
            (Ok(next), Latest::Failed(failed, _))
                if next.values == failed.values && next.version == failed.version =>
            {
                return;
            }
            (Ok(next), _) => Latest::Due(next),
            // The program keeps running with its old variables.
            (Err(error), _) => {
                self.context.note_error(&error);
                Latest::Invalid(error.message)
            }
        };
    }

    /// Reports that the program has exited or is shutting down, and waits until it is gone.
    async fn finish(&mut self, program: &Program, started: Instant, is_on_trial: bool) -> Outcome {
        let RestartPolicy { command, stop_timeout, .. } = self.policy;
        let describe = |status: ExitStatus| {
            let (name, seconds) = (command[0].display(), started.elapsed().as_secs_f64());
            let cause = to_result(status).err().map(|error| error.to_string());
            let cause = cause.as_deref().unwrap_or("exit status 0");
            format!("{name} ended after {seconds:.1}s: {cause}")
        };
        let ranges = &mut self.folder.ranges;
        // A program that is still running has been sent SIGTERM.
        let own_status = program.status().filter(|_| !program.is_exit_requested());
        let failure = match own_status {
            Some(status) if is_on_trial && !program.is_signaled() => Some(describe(status)),
            Some(status) if !status.success() => {
                ranges.report_crash(&describe(status));
                self.lock.keep_at_exit();
                None
            }
            _ => {
                ranges.report_stop();
                None
            }
        };
        if failure.is_none() {
            // The program must not keep a place in the queue during a long shutdown.
            self.lock.advance(Stage::Unconfirmed, ranges);
        }
        let status = ranges.during(program.supervise(&mut self.signals, stop_timeout)).await;
        let Some(reason) = failure else { return Outcome::Exited(exit_with(status)) };
        if self.stop().await || program.is_signaled() {
            self.folder.ranges.report_stop();
            return Outcome::Exited(exit_with(status));
        }
        Outcome::Failed(reason, exit_with(status))
    }

    /// Rejects the variables of a failed trial. Returns the last good ones, if they are different.
    async fn fall_back(&mut self, mut variables: Variables, reason: &str) -> Option<Variables> {
        if self.good.is_none() {
            self.good = self.folder.cached().await;
        }
        let good = self.good.clone().filter(|good| good.values != variables.values);
        match self.latest {
            Latest::Running(version) => {
                self.folder.reject(reason);
                variables.version = version;
                self.latest = Latest::Failed(variables, reason.to_owned());
            }
            Latest::Due(_) if good.is_none() => self.folder.ranges.report_crash(reason),
            _ => {}
        }
        if good.is_none() {
            self.lock.keep_at_exit();
        }
        good
    }

    /// Stops the program and its descendants. Returns whether a signal has told the command to exit.
    async fn stop(&mut self) -> bool {
        let stop_timeout = self.policy.stop_timeout;
        let mut stopped = pin!(self.folder.ranges.during(supervisor::stop_all(stop_timeout)));
        let mut is_exit_requested = false;
        let has_killed = loop {
            tokio::select! {
                biased;
                signal = self.signals.next() => {
                    supervisor::forward(signal);
                    is_exit_requested |= signal.is_exit_request();
                }
                has_killed = &mut stopped => break has_killed,
            }
        };
        if has_killed {
            self.context.note(format_args!("sent SIGKILL after {stop_timeout:?}"));
        }
        is_exit_requested
    }
}
