//! Writes a change that named watchers must apply, for `--applied-by`.
//!
//! [`procedure`] makes all decisions. This module carries out its steps, and passes signals to it.

mod keys;
pub mod procedure;
mod signals;
mod trial;

use std::{
    collections::BTreeSet,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    progress::Progress,
    rpc::{
        FailureKind,
        api::{
            callboardpb::{ListTrialsResponse, TrialState},
            etcdserverpb::RangeRequest,
        },
    },
};
use tokio::time::{sleep_until, timeout};

pub(crate) use self::keys::{DeployedKeys, current_revision};
use self::{
    procedure::{Event, LATE_START, Plan, PlanKind, Policy, Procedure, Report, ReportQuery, Step},
    signals::Cancellation,
    trial::{Replacement, TrialClient},
};
use crate::{
    cluster::activity::{ActivityClient, key_parameter, prefix_parameter},
    keys::{folders::range_of, on_trial::list_trials},
};

/// How long a brief survey may take. A denial arrives sooner, but a member may take longer to report.
const BRIEF_SURVEY_TIME: Duration = Duration::from_secs(1);
/// The parameters of `/watchers` for as many named watchers as possible, and for the position after
/// all others.
const ONLY_NAMED: &str = "limit=10000&after=1-ffffffffffffffff-0";

/// The keys whose named watchers count.
pub(crate) enum Scope {
    Key(Bytes),
    Folder(Bytes),
}

/// What a command deploys.
pub(crate) trait Change {
    /// Compares the store with the wanted values. With `rewrites`, keys that all have those values are
    /// to be written again.
    async fn plan(&mut self, rewrites: bool) -> Result<(PlanKind, DeployedKeys), CommandError>;

    /// Whether the command wants a key to be absent, unless it has a value for it.
    fn is_pruned(&self, key: &[u8]) -> bool;

    /// Shows a plan. Returns whether the user has been prompted.
    async fn review(&self, kind: PlanKind, keys: &DeployedKeys) -> Result<bool, CommandError>;

    /// Writes a plan without a trial, unless a key has changed since it was made. Returns the revisions of
    /// the change, or an empty range that ends at the current one if the write may have changed nothing.
    async fn write(&mut self, keys: &DeployedKeys) -> Result<RangeInclusive<i64>, CommandError>;

    /// Tells the user that a plan has been written. The response to the write may have been lost.
    fn announce(&self, kind: PlanKind, keys: &DeployedKeys, revision: i64);
}

/// Writes `change`, and waits for the named watchers of `scope`. Reports the outcome on standard error.
/// The command has sent no request before `started`.
pub(crate) async fn deploy(
    context: &Context,
    policy: Policy,
    scope: Scope,
    change: impl Change,
    started: Instant,
) -> Result<(), CommandError> {
    let (client, trial) = (ActivityClient::new(context).await?, TrialClient::new(context));
    let (selection, range) = match scope {
        Scope::Key(key) => (key_parameter(&key), RangeRequest { key, ..RangeRequest::default() }),
        Scope::Folder(folder) => (prefix_parameter(&folder), range_of(&folder)),
    };
    let executor = Executor {
        context,
        client,
        trial: &trial,
        selection,
        range,
        change,
        started,
        since: None,
        kind: PlanKind::default(),
        keys: DeployedKeys::default(),
        replacement: Replacement::default(),
    };
    tokio::select! {
        result = Box::pin(executor.run(policy)) => result,
        never = Box::pin(trial.keep_open()) => match never {},
    }
}

/// Returns the event for a step that was abandoned.
fn interrupted(step: &Step) -> Event {
    let error = CommandError::failure("no response before the command had to exit");
    let error = CommandError { kind: Some(FailureKind::Outage), ..error };
    match step {
        Step::Survey { .. } => Event::Surveyed(Err(error)),
        Step::Plan { .. } => Event::Planned(Err(error)),
        Step::Review => Event::Reviewed(Err(error)),
        Step::Write => Event::Written(Err(error.with_hint("the write may still be applied"))),
        Step::Open { .. } | Step::End(_) => Event::Trial(Err(error)),
        Step::Report(_) => Event::Reported(Err(error)),
        Step::Inspect => Event::Inspected(Err(error)),
        Step::Announce(_) | Step::Finish(_) => Event::Announced,
    }
}

/// Carries out steps.
struct Executor<'a, C> {
    context: &'a Context,
    client: ActivityClient,
    trial: &'a TrialClient<'a>,
    /// The scope, as a parameter of `/watchers` and as a range.
    selection: String,
    range: RangeRequest,
    change: C,
    started: Instant,
    /// The revision of the store at the start.
    since: Option<i64>,
    /// What the last plan would write, its keys, and the trials that it would replace.
    kind: PlanKind,
    keys: DeployedKeys,
    replacement: Replacement,
}

impl<C: Change> Executor<'_, C> {
    async fn run(mut self, policy: Policy) -> Result<(), CommandError> {
        let (context, started) = (self.context, Instant::now());
        let (mut signals, mut progress) = (Cancellation::default(), None);
        let (mut procedure, mut step) = Procedure::start(policy);
        loop {
            let (notes, is_waiting) =
                (procedure.take_notes(), matches!(step, Step::Report(_) | Step::Inspect));
            if !notes.is_empty() || !is_waiting {
                progress = None;
            }
            for note in notes {
                context.note(note.replace('\n', "\n  "));
            }
            match step {
                Step::Finish(result) => return signals.finish(context, result),
                // Until now, a signal has ended the process without leaving anything behind.
                Step::Open { is_final: false } => signals.listen()?,
                _ if is_waiting => progress
                    .get_or_insert_with(|| Progress::waiting(context, ""))
                    .set_message(procedure.progress()),
                _ => {}
            }
            let begins = started + procedure.step_begins();
            let work = Box::pin(async {
                sleep_until(begins.into()).await;
                self.execute(&step).await
            });
            let is_read = is_waiting || matches!(step, Step::Survey { .. } | Step::Plan { .. });
            let event = signals.limit(context, work, is_read).await;
            if let Some((_, arrived)) = signals.received {
                procedure.cancel(arrived - started);
            }
            if let Some(response) = self.trial.renewal.take() {
                procedure.renewed(response);
            }
            step = procedure.next(started.elapsed(), event.unwrap_or_else(|| interrupted(&step)));
        }
    }

    async fn execute(&mut self, step: &Step) -> Event {
        match *step {
            Step::Survey { is_brief: false } => Event::Surveyed(self.report(None).await.map(Some)),
            Step::Survey { is_brief: true } => Event::Surveyed(
                timeout(BRIEF_SURVEY_TIME, self.report(None)).await.ok().transpose(),
            ),
            Step::Plan { rewrites } => Event::Planned(self.plan(rewrites).await),
            Step::Review => Event::Reviewed(self.change.review(self.kind, &self.keys).await),
            Step::Write => Event::Written(self.change.write(&self.keys).await),
            Step::Open { is_final } => {
                Event::Trial(self.trial.open(&self.keys, &self.replacement, is_final).await)
            }
            Step::Announce(revision) => {
                self.change.announce(self.kind, &self.keys, revision);
                Event::Announced
            }
            Step::Report(query) => Event::Reported(self.report(Some(query)).await),
            Step::Inspect => Event::Inspected(self.keys.inspect(self.context).await),
            Step::End(action) => Event::Trial(self.trial.end(action).await),
            Step::Finish(_) => unreachable!("the caller returns the result"),
        }
    }

    /// Requests the report about a change, or else about the current state.
    async fn report(&self, query: Option<ReportQuery>) -> Result<Report, CommandError> {
        let parameters = [
            Some(format!("/watchers?{}&{ONLY_NAMED}", self.selection)),
            query.map(|query| format!("revision={}", query.revision)),
            query.and_then(|it| it.changed_after).map(|after| format!("changed_after={after}")),
            query.map(|query| format!("disconnected_within={}ms", query.waited.as_millis() + 1)),
        ];
        let target = parameters.into_iter().flatten().collect::<Vec<_>>().join("&");
        let defects = |report: &Report| {
            let is_behind = query.is_some_and(|query| report.revision < query.revision);
            (is_behind, report.missing_members().len(), report.named.unknown_members.len())
        };
        self.client.get_best(&target, defects).await
    }

    async fn plan(&mut self, rewrites: bool) -> Result<Plan, CommandError> {
        let context = self.context;
        let revision_of =
            |listing: &ListTrialsResponse| listing.header.unwrap_or_default().revision;
        let before = list_trials(context, &self.range, i64::MAX).await?;
        if self.since.is_none() {
            let mut at_start = None;
            if self.started.elapsed() > LATE_START {
                at_start = trial::revision_at_start(context, &self.range, self.started).await?;
            }
            // If that request was delayed, its result is too recent.
            self.since = at_start.into_iter().chain(before.as_ref().map(revision_of)).min();
        }
        (self.kind, self.keys) = self.change.plan(rewrites).await?;
        let began = match &before {
            Some(listing) => revision_of(listing),
            None => self.keys.revision(context).await?,
        };
        let since = *self.since.get_or_insert(began);
        // An outage can also begin between the first request and the read of the keys.
        let is_late = since != began || self.started.elapsed() > LATE_START;
        let mut later_changes = Vec::new();
        if is_late && !self.keys.changes.is_empty() {
            later_changes = self.keys.changes_since(context, &self.range, since).await?;
        }
        // The trials are listed last, so that none is missed whose values the plan has read.
        let listing = list_trials(context, &self.range, since).await?.unwrap_or_default();
        self.replacement = Replacement::default();
        if self.kind != PlanKind::Split && !self.keys.is_unconditional {
            let is_pruned = |key: &[u8]| self.change.is_pruned(key);
            self.replacement = Replacement::find(context, &listing, &self.keys, is_pruned).await?;
        }
        let reverts = listing.undone.iter().filter(|trial| trial.state() != TrialState::Replaced);
        let reverted: BTreeSet<_> = reverts.clone().flat_map(|trial| &trial.revisions).collect();
        later_changes.retain(|(_, revision)| !reverted.contains(revision));
        Ok(Plan {
            kind: self.kind,
            started: is_late.then_some(since),
            later_changes,
            began,
            revision: revision_of(&listing).max(began),
            changed: self.keys.mod_revisions(),
            has_trials: listing.is_enabled,
            replaced: self.replacement.trials.iter().map(|(_, revision)| *revision).collect(),
            reverts: reverts.map(|trial| trial.end_revision).collect(),
        })
    }
}
