//! Runs the program as a subprocess, and restarts it when its variables change.
//!
//! With `--watcher`, each start is on trial until the program has run for `--min-uptime`. If the
//! program ends sooner, it is started with the last variables that passed their trial.

use std::{ffi::OsString, pin::pin, time::Duration};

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

struct Supervisor<'a> {
    context: &'a Context,
    policy: RestartPolicy<'a>,
    folder: Folder<'a>,
    signals: StopSignals,
    /// The last variables that have passed a trial.
    good: Option<Variables>,
    /// The folder's variables and the reason, while they are those that have failed a trial.
    failed: Option<(Variables, String)>,
    /// Whether the program has the variables of the folder's latest state.
    is_current: bool,
}

/// Supervises the program until it exits, beginning with `variables`.
pub async fn supervise<'a>(
    context: &'a Context,
    policy: RestartPolicy<'a>,
    folder: Folder<'a>,
    mut variables: Variables,
) -> Result<(), CommandError> {
    let (signals, name) = (supervisor::start()?, policy.command[0].display());
    let mut supervisor =
        Supervisor { context, policy, folder, signals, good: None, failed: None, is_current: true };
    loop {
        variables = match supervisor.run(&variables).await {
            Outcome::Exited(result) => return result,
            Outcome::Changed(changed) => changed,
            Outcome::Failed(reason, result) => {
                let Some(good) = supervisor.fall_back(variables, &reason).await else {
                    supervisor.folder.ranges.flush().await;
                    return result;
                };
                context.note(format_args!("{reason}; starting {name} with the last good values"));
                good
            }
        };
    }
}

impl Supervisor<'_> {
    /// Starts the program, and returns once it has ended.
    async fn run(&mut self, variables: &Variables) -> Outcome {
        let RestartPolicy { command, restarts, stop_timeout, min_uptime } = self.policy;
        let name = command[0].display();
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
            if self.is_current && !is_on_trial {
                self.folder.accept();
            }
            let trial_end = sleep_until(started + min_uptime.unwrap_or_default());
            let next = tokio::select! {
                biased;
                status = program.supervise(&mut self.signals, stop_timeout) => {
                    if !is_on_trial || program.is_signaled() {
                        return Outcome::Exited(exit_with(status));
                    }
                    let cause = to_result(status).err().map(|error| error.to_string());
                    let reason = format!(
                        "{name} ended after {:.1}s: {}",
                        started.elapsed().as_secs_f64(),
                        cause.as_deref().unwrap_or("exit status 0")
                    );
                    let is_exit_requested = self.stop().await;
                    let result = exit_with(status);
                    return if is_exit_requested {
                        Outcome::Exited(result)
                    } else {
                        Outcome::Failed(reason, result)
                    };
                }
                () = trial_end, if is_on_trial && !program.is_exiting() => {
                    // It may have begun to exit in the meantime.
                    if !program.is_exiting() {
                        (is_on_trial, self.good) = (false, Some(variables.clone()));
                    }
                    continue;
                }
                next = self.folder.next(), if restarts => next,
            };
            if let Some(changed) = self.compare(next, variables) {
                break changed;
            }
        };
        // A change must not bring back a program that is already shutting down.
        if program.is_exiting() && (!is_on_trial || program.is_signaled()) {
            let status = program.supervise(&mut self.signals, stop_timeout).await;
            return Outcome::Exited(exit_with(status));
        }
        changed.notes.iter().for_each(|note| self.context.note(note));
        self.context.note(format_args!("the keys have changed; restarting {name}"));
        if self.stop().await {
            return Outcome::Exited(exit_with(program.wait().await));
        }
        self.is_current = true;
        Outcome::Changed(changed)
    }

    /// Returns the folder's next variables if the program must be restarted with them.
    fn compare(
        &mut self,
        next: Result<Variables, CommandError>,
        running: &Variables,
    ) -> Option<Variables> {
        // A named watcher must not confirm a value that it has skipped.
        let next = match next {
            Ok(next) if self.policy.min_uptime.is_some() => next.require_usable(running),
            next => next,
        };
        self.is_current = next.as_ref().is_ok_and(|next| next.values == running.values);
        let is_next = |failed: &Variables| next.as_ref().is_ok_and(|it| it.values == failed.values);
        self.failed.take_if(|(failed, _)| !is_next(failed));
        match (next, &self.failed) {
            (_, Some((_, reason))) => self.folder.reject(reason),
            // The program keeps running with its old variables.
            (Err(error), None) => {
                self.context.note_error(&error);
                self.folder.reject(&error.message);
            }
            (Ok(next), None) => return Some(next).filter(|_| !self.is_current),
        }
        None
    }

    /// Rejects the variables of a failed trial. Returns the last good ones, if they are different.
    async fn fall_back(&mut self, variables: Variables, reason: &str) -> Option<Variables> {
        if self.good.is_none() {
            self.good = self.folder.cached().await;
        }
        let good = self.good.clone().filter(|good| good.values != variables.values);
        if self.is_current {
            self.folder.reject(reason);
            (self.failed, self.is_current) = (Some((variables, reason.to_owned())), false);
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
