//! Writes a change that named watchers must apply, for `--applied-by`.
//!
//! [`procedure`] makes all decisions. This module carries out its steps, and passes signals to it.

mod keys;
mod procedure;

use std::{
    future::pending,
    ops::RangeInclusive,
    pin::pin,
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    error::CommandError,
    progress::Progress,
    rpc::{FailureKind, server_error::ServerErrorKind},
    system::signals::{StopSignal, StopSignals},
};
use tokio::time::{sleep_until, timeout};

use self::procedure::{Event, Plan, Procedure, Report, ReportQuery, Step};
pub use self::{
    keys::{DeployedKeys, current_revision},
    procedure::{AppliedBy, PlanKind, Policy},
};
use crate::cluster::activity::ActivityClient;

/// How long one step may take after a signal. That leaves time to try another member.
const CANCELED_STEP_TIME: Duration = Duration::from_secs(2);
/// The parameters of `/watchers` for as many named watchers as possible, and for the position after
/// all others.
const ONLY_NAMED: &str = "limit=10000&after=1-ffffffffffffffff-0";

/// What a command deploys.
pub trait Change {
    /// Compares the store with the wanted values. With `rewrites`, keys that all have those values are
    /// to be written again.
    async fn plan(&mut self, rewrites: bool) -> Result<(PlanKind, DeployedKeys), CommandError>;

    /// Shows a plan. Returns whether the user has been prompted.
    async fn review(&self, kind: PlanKind, keys: &DeployedKeys) -> Result<bool, CommandError>;

    /// Writes a plan, unless a key has changed since it was made. Returns the revisions of the change,
    /// or an empty range that ends at the current one if the write may have changed nothing.
    async fn write(&mut self, keys: &DeployedKeys) -> Result<RangeInclusive<i64>, CommandError>;

    /// Tells the user that a plan has been written. The response to the write may have been lost.
    fn announce(&self, kind: PlanKind, keys: &DeployedKeys, revision: i64);
}

/// Writes `change`, and waits for the named watchers that the parameter `selection` of `/watchers`
/// selects. Reports the outcome on standard error.
pub async fn deploy(
    context: &Context,
    policy: Policy,
    selection: String,
    change: impl Change,
) -> Result<(), CommandError> {
    let client = ActivityClient::new(context).await?;
    let (kind, keys, revisions) = Default::default();
    let mut executor = Executor { context, client, selection, change, kind, keys, revisions };
    let (started, mut signals, mut progress) = (Instant::now(), Cancellation::default(), None);
    let (mut procedure, mut step) = Procedure::start(policy);
    loop {
        let notes = procedure.take_notes();
        if !notes.is_empty() || !matches!(step, Step::Report(_) | Step::Inspect) {
            progress = None;
        }
        for note in notes {
            context.note(note.replace('\n', "\n  "));
        }
        match step {
            Step::Finish(result) => return signals.finish(context, result),
            // Until now, a signal has ended the process without leaving anything behind.
            Step::Write if policy.reverts => signals.listen()?,
            Step::Report(_) | Step::Inspect => progress
                .get_or_insert_with(|| Progress::waiting(context, ""))
                .set_message(procedure.progress()),
            _ => {}
        }
        let begins = started + procedure.step_begins();
        let work = Box::pin(async {
            sleep_until(begins.into()).await;
            executor.execute(&step).await
        });
        let is_read = matches!(step, Step::Report(_) | Step::Plan { .. } | Step::Inspect);
        let event = signals.limit(context, work, is_read).await;
        if let Some((_, arrived)) = signals.received {
            procedure.cancel(arrived - started);
        }
        step = procedure.next(started.elapsed(), event.unwrap_or_else(|| interrupted(&step)));
    }
}

/// Returns the event for a step that was abandoned.
fn interrupted(step: &Step) -> Event {
    let error = CommandError::failure("no response before the command had to exit");
    let error = CommandError { kind: Some(FailureKind::Outage), ..error };
    match step {
        Step::Report(_) => Event::Reported(Err(error)),
        Step::Plan { .. } => Event::Planned(Err(error)),
        Step::Review => Event::Reviewed(Err(error)),
        Step::Write => Event::Written(Err(error.with_hint("the write may still be applied"))),
        Step::Inspect => Event::Inspected(Err(error)),
        Step::Undo => Event::Undone(Err(error)),
        Step::Announce(_) | Step::Finish(_) => Event::Announced,
    }
}

/// Carries out steps.
struct Executor<'a, C> {
    context: &'a Context,
    client: ActivityClient,
    selection: String,
    change: C,
    kind: PlanKind,
    keys: DeployedKeys,
    /// The mod revisions of the changed keys at the last inspection.
    revisions: Vec<i64>,
}

impl<C: Change> Executor<'_, C> {
    async fn execute(&mut self, step: &Step) -> Event {
        match *step {
            Step::Report(query) => Event::Reported(self.report(query).await),
            Step::Plan { rewrites } => Event::Planned(self.plan(rewrites).await),
            Step::Review => Event::Reviewed(self.change.review(self.kind, &self.keys).await),
            Step::Write => Event::Written(self.change.write(&self.keys).await),
            Step::Announce(revision) => {
                self.change.announce(self.kind, &self.keys, revision);
                Event::Announced
            }
            Step::Inspect => {
                Event::Inspected(self.keys.inspect(self.context).await.map(|(keys, revisions)| {
                    self.revisions = revisions;
                    keys
                }))
            }
            Step::Undo => Event::Undone(self.keys.undo(self.context, &self.revisions).await),
            Step::Finish(_) => unreachable!("the caller returns the result"),
        }
    }

    async fn report(&self, query: ReportQuery) -> Result<Report, CommandError> {
        let ReportQuery { revision, changed_after, waited } = query;
        let parameters = [
            Some(format!("/watchers?{}&{ONLY_NAMED}", self.selection)),
            revision.map(|revision| format!("revision={revision}")),
            changed_after.map(|revision| format!("changed_after={revision}")),
            waited.map(|waited| format!("disconnected_within={}ms", waited.as_millis() + 1)),
        ];
        let target = parameters.into_iter().flatten().collect::<Vec<_>>().join("&");
        let defects = |report: &Report| {
            let is_behind = revision.is_some_and(|revision| report.revision < revision);
            (is_behind, report.missing_members().len(), report.named.outdated.is_none())
        };
        self.client.get_best(&target, defects).await
    }

    async fn plan(&mut self, rewrites: bool) -> Result<Plan, CommandError> {
        (self.kind, self.keys) = self.change.plan(rewrites).await?;
        let found = match self.keys.inspect(self.context).await {
            Ok((found, _)) => found,
            // The user may write the key, but not read it.
            Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
                <_>::default()
            }
            Err(error) => return Err(error),
        };
        Ok(Plan { kind: self.kind, revision: found.revision, newest: found.newest })
    }
}

/// Delays the effect of a signal until the change has been reverted.
#[derive(Default)]
struct Cancellation {
    signals: Option<StopSignals>,
    /// The first signal, and when it arrived.
    received: Option<(StopSignal, Instant)>,
}

impl Cancellation {
    fn listen(&mut self) -> Result<(), CommandError> {
        if self.signals.is_none() {
            let signals = StopSignals::all(&[]);
            self.signals = Some(signals.map_err(|error| CommandError::io("signals", &error))?);
        }
        Ok(())
    }

    /// Runs a step. The first signal abandons a read, and from then on, each step has little time.
    async fn limit<T>(
        &mut self,
        context: &Context,
        work: impl Future<Output = T>,
        is_read: bool,
    ) -> Option<T> {
        let mut work = pin!(work);
        if self.received.is_none() {
            let signal = async {
                let Some(signals) = &mut self.signals else { return pending().await };
                signals.next().await
            };
            tokio::select! {
                output = &mut work => return Some(output),
                signal = signal => self.received = Some((signal, Instant::now())),
            }
            if is_read {
                return None;
            }
        }
        let output = timeout(CANCELED_STEP_TIME, work).await.ok();
        if let (None, Ok(client)) = (&output, context.client().await) {
            client.leave(client.current_endpoint());
        }
        output
    }

    /// Returns the result of the command, unless a signal has arrived. That then ends the process.
    fn finish(
        &mut self,
        context: &Context,
        result: Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let received = self.received.map(|(signal, _)| signal);
        let Some(signal) = received.or_else(|| self.signals.as_mut()?.try_next()) else {
            return result;
        };
        if let Err(error) = &result {
            context.note_error(error);
        }
        signal.terminate_process()
    }
}
