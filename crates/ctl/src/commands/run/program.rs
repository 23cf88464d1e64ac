//! Runs the program of `run` as a subprocess with the variables that it is ordered to, and checks its
//! health.

use std::{
    ffi::OsString, future::pending, io, pin::pin, process::ExitStatus, rc::Rc, time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    system::{
        error_tail::ErrorTail,
        signals::StopSignals,
        subprocess::{exit_with, start_failed, to_result},
        supervisor::{self, Program},
    },
};
use tokio::time::{Instant, sleep};

use super::variables::Variables;
use crate::{
    commands::check_target::CheckTarget,
    instance::{
        Link, Target,
        engine::{CHECK_INTERVAL, Condition, Order},
    },
};

/// The pause between two health checks until the first has passed.
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long one health check may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

type ProgramLink = Link<Rc<Variables>>;

/// How the program is run.
pub struct ProgramTarget<'a> {
    pub context: &'a Context,
    /// The program and its arguments.
    pub command: &'a [OsString],
    pub stop_timeout: Duration,
    pub check: Option<CheckTarget>,
    /// Whether the reason of a failure quotes the program's error output.
    pub quotes_errors: bool,
}

/// One run of the program.
struct Run {
    program: Program,
    started: Instant,
    errors: Option<ErrorTail>,
}

impl Target<Rc<Variables>> for ProgramTarget<'_> {
    fn installed(&self) -> Option<Rc<Variables>> {
        None
    }

    async fn serve(self, link: &ProgramLink) -> Result<(), CommandError> {
        let (mut signals, name) = (supervisor::start()?, self.command[0].display());
        let (mut order, mut result, mut last) = (link.next_order().await, Ok(()), None::<Run>);
        while let Order::Apply { content: variables, fallback, .. } = order {
            variables.notes.iter().for_each(|note| self.context.note(note));
            if let Some(reason) = fallback {
                self.context
                    .note(format_args!("{reason}; starting {name} with the last good values"));
            } else if last.is_some() {
                self.context.note(format_args!("the keys have changed; restarting {name}"));
            }
            if let Some(mut run) = last.take()
                && (self.stop(link, &mut signals).await || run.program.is_exit_requested())
            {
                run.last_error_line().await;
                return exit_with(run.program.wait().await);
            }
            order = match self.start(&variables) {
                Ok(run) => match self.supervise(last.insert(run), link, &mut signals).await {
                    Ok(order) => order,
                    Err(status) if last.as_ref().is_some_and(|run| run.program.is_signaled()) => {
                        return exit_with(status);
                    }
                    Err(status) => {
                        result = exit_with(status);
                        link.next_order().await
                    }
                },
                Err(error) => {
                    let error = start_failed(&self.command[0], &error);
                    link.report(Condition::Ended(error.message.clone()));
                    result = Err(error);
                    link.next_order().await
                }
            };
        }
        result
    }
}

impl ProgramTarget<'_> {
    fn start(&self, variables: &Variables) -> io::Result<Run> {
        let (mut command, mut errors) = (variables.command(self.command), None);
        if self.quotes_errors {
            let (tail, pipe) = ErrorTail::start()?;
            command.stderr(pipe);
            errors = Some(tail);
        }
        Ok(Run { program: Program::start(&mut command)?, started: Instant::now(), errors })
    }

    /// Returns the next order, or the status of the program if that has exited before.
    async fn supervise(
        &self,
        run: &mut Run,
        link: &ProgramLink,
        signals: &mut StopSignals,
    ) -> Result<Order<Rc<Variables>>, ExitStatus> {
        let program = &run.program;
        link.report(match self.check {
            Some(_) => Condition::Unready(String::new()),
            None => Condition::Ready,
        });
        // A change must not bring back a program that is already shutting down.
        tokio::select! {
            biased;
            _ = program.supervise(signals, self.stop_timeout) => {}
            () = program.exiting() => {}
            order = link.next_order() => return Ok(order),
            never = self.check_health(link) => match never {},
        }
        // A program that is still running has been sent SIGTERM.
        let Some(status) = program.status().filter(|_| !program.is_exit_requested()) else {
            link.report(Condition::Stopping);
            let status = program.supervise(signals, self.stop_timeout).await;
            run.last_error_line().await;
            return Err(status);
        };
        let (name, seconds) = (self.command[0].display(), run.started.elapsed().as_secs_f64());
        let cause = to_result(status).err().map_or("exit status 0".to_owned(), |it| it.to_string());
        // The minimum uptime must not pass while the rest of the output arrives.
        link.report(Condition::Exiting);
        let line = run.last_error_line().await.map_or_default(|line| format!(": {line}"));
        let reason = format!("{name} ended after {seconds:.1}s: {cause}{line}");
        link.report(match (run.program.is_signaled(), status.success()) {
            (true, true) => Condition::Stopping,
            (true, false) => Condition::Crashed(reason),
            (false, _) => Condition::Ended(reason),
        });
        Err(run.program.supervise(signals, self.stop_timeout).await)
    }

    /// Repeats the health check, and reports each result.
    async fn check_health(&self, link: &ProgramLink) -> ! {
        let Some(check) = &self.check else { pending().await };
        let (mut interval, mut last_failure) = (STARTUP_CHECK_INTERVAL, None);
        loop {
            let result = check.check_within(CHECK_TIMEOUT).await;
            let failure = result.err().map(|cause| format!("{check} failed: {cause}"));
            // Failures are expected while the program starts.
            match &failure {
                None => interval = CHECK_INTERVAL,
                Some(text) if interval == CHECK_INTERVAL && failure != last_failure => {
                    self.context.note(text);
                }
                Some(_) => {}
            }
            link.report(failure.clone().map_or(Condition::Ready, Condition::Unready));
            last_failure = failure;
            sleep(interval).await;
        }
    }

    /// Stops the program and its descendants. Returns whether a signal has told the command to exit.
    async fn stop(&self, link: &ProgramLink, signals: &mut StopSignals) -> bool {
        let mut stopped = pin!(supervisor::stop_all(self.stop_timeout));
        let mut is_exit_requested = false;
        let has_killed = loop {
            tokio::select! {
                biased;
                signal = signals.next() => {
                    supervisor::forward(signal);
                    if signal.is_exit_request() {
                        is_exit_requested = true;
                        link.report(Condition::Stopping);
                    }
                }
                has_killed = &mut stopped => break has_killed,
            }
        };
        if has_killed {
            self.context.note(format_args!("sent SIGKILL after {:?}", self.stop_timeout));
        }
        is_exit_requested
    }
}

impl Run {
    /// Waits for the rest of the error output of a program that has exited, and returns its last line.
    async fn last_error_line(&mut self) -> Option<String> {
        let errors = self.errors.take()?.finish().await;
        errors.lines().next_back().map(|line| line.trim().to_owned())
    }
}
