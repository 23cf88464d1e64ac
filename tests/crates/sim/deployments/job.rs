//! A job of `apply --applied-by --revert-on-failure`: the production procedure, with a model of the
//! requests that carry out its steps.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use callboard::{
    command::{TrialChange, TrialOp, TrialWrite, V3Put},
    storage::mvcc::trials::{EndedTrial, TrialOutcome},
    types::{Revision, TrialId},
};
use callboard_client::{
    error::CommandError,
    rpc::{
        FailureKind,
        api::callboardpb::{TrialState, update_trial_request::Action},
    },
};
use callboard_ctl::deployment::procedure::{
    AppliedBy, Event, Inspection, LATE_START, Plan, PlanKind, Policy, Procedure, RENEWAL_INTERVAL,
    Step,
};

use super::cluster::{Cluster, KEYS};
use crate::random::Random;

/// How long a request to an unreachable cluster takes to fail.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Job {
    pub id: TrialId,
    /// The keys that it names, as indexes of [`KEYS`], with their wanted values.
    pub wanted: Vec<(usize, Option<Bytes>)>,
    pub applied_by: AppliedBy,
    pub started: Duration,
    /// When it has first read the keys.
    pub planned: Option<Duration>,
    /// The index of the last entry before its last plan, and that of the entry which has opened its trial.
    plan_index: u64,
    open_index: Option<u64>,
    pub start_revision: i64,
    /// `Err` with the message, also if it was killed.
    pub result: Option<Result<(), String>>,
    procedure: Procedure,
    step: Step,
    /// The result of that step, while it is on its way.
    event: Option<Event>,
    executed: Duration,
    since: Option<i64>,
    change: TrialChange,
    /// When the trial was last renewed. `None` unless it needs that.
    renewed: Option<Duration>,
}

impl Job {
    pub fn start(
        id: TrialId,
        wanted: Vec<(usize, Option<Bytes>)>,
        applied_by: AppliedBy,
        bake: Duration,
        cluster: &Cluster,
    ) -> Job {
        let (now, timeout) = (cluster.now, Duration::from_secs(20));
        let policy = Policy { applied_by, timeout, reverts: true, bake };
        let (procedure, step) = Procedure::start(policy);
        Job {
            id,
            wanted,
            applied_by,
            started: now,
            planned: None,
            plan_index: 0,
            open_index: None,
            start_revision: cluster.revision(),
            result: None,
            procedure,
            step,
            event: None,
            executed: now,
            since: None,
            change: TrialChange::default(),
            renewed: None,
        }
    }

    /// Whether its trial has written a key.
    pub fn writes(&self, key: usize) -> bool {
        self.change.writes.iter().any(|write| write.put.key == KEYS[key])
    }

    /// Returns the place in the log at which it has given a key its value, or has found it there.
    pub fn position_of(&self, key: usize) -> (u64, bool) {
        let written = self.open_index.filter(|_| self.writes(key));
        (written.unwrap_or(self.plan_index), written.is_none())
    }

    /// Cancels the job, as SIGTERM does.
    pub fn cancel(&mut self, now: Duration) {
        self.procedure.cancel(now.saturating_sub(self.started));
    }

    /// Renews the trial, and sends a request or receives a response. `cluster` is `None` while it cannot be
    /// reached.
    pub fn step(&mut self, now: Duration, mut cluster: Option<&mut Cluster>, random: &mut Random) {
        let elapsed = now.saturating_sub(self.started);
        if let Some(cluster) = &mut cluster
            && self.renewed.is_some_and(|at| now >= at + RENEWAL_INTERVAL)
        {
            self.renewed = Some(now);
            self.procedure.renewed(cluster.trial(self.id, TrialOp::Renew));
        }
        if elapsed < self.procedure.step_begins() || random.per_mille(300) {
            return;
        }
        let is_overdue = elapsed >= self.procedure.step_begins() + REQUEST_TIMEOUT;
        let event = match (self.event.take(), cluster) {
            (None, Some(cluster)) => {
                (self.event, self.executed) = (Some(self.execute(cluster)), now);
                return;
            }
            (Some(event), Some(_)) if !random.per_mille(20) => event,
            (_, None) if !is_overdue => return,
            _ => self.outage(),
        };
        if matches!(event, Event::Planned(Ok(_))) {
            self.planned.get_or_insert(self.executed);
        }
        self.step = self.procedure.next(elapsed, event);
        self.procedure.take_notes();
        match &self.step {
            Step::Finish(result) => {
                self.result = Some(result.as_ref().copied().map_err(ToString::to_string));
            }
            Step::Open { .. } => self.renewed = Some(now),
            Step::End(Action::Revert) => self.renewed = None,
            _ => {}
        }
    }

    /// Returns the event of a step whose request or response is lost.
    fn outage(&self) -> Event {
        let error =
            CommandError { kind: Some(FailureKind::Outage), ..CommandError::failure("lost") };
        match self.step {
            Step::Survey { is_brief: true } => Event::Surveyed(Ok(None)),
            Step::Survey { .. } => Event::Surveyed(Err(error)),
            Step::Plan { .. } => Event::Planned(Err(error)),
            Step::Review => Event::Reviewed(Ok(false)),
            Step::Write => Event::Written(Err(error)),
            Step::Open { .. } | Step::End(_) => Event::Trial(Err(error)),
            Step::Report(_) => Event::Reported(Err(error)),
            Step::Inspect => Event::Inspected(Err(error)),
            Step::Announce(_) | Step::Finish(_) => Event::Announced,
        }
    }

    fn execute(&mut self, cluster: &mut Cluster) -> Event {
        match self.step {
            Step::Survey { .. } => Event::Surveyed(Ok(Some(cluster.report(None)))),
            Step::Plan { rewrites } => Event::Planned(Ok(self.plan(cluster, rewrites))),
            Step::Review => Event::Reviewed(Ok(false)),
            Step::Write => Event::Written(self.rewrite(cluster).map(|it| it..=it)),
            Step::Open { .. } => {
                let response = cluster.trial(self.id, TrialOp::Open(self.change.clone()));
                if response.state() != TrialState::Unknown {
                    self.open_index.get_or_insert(cluster.state.applied_index.0);
                }
                Event::Trial(Ok(response))
            }
            Step::End(action) => {
                let op = if action == Action::Accept { TrialOp::Accept } else { TrialOp::Revert };
                Event::Trial(Ok(cluster.trial(self.id, op)))
            }
            Step::Report(query) => Event::Reported(Ok(cluster.report(Some(query)))),
            Step::Inspect => Event::Inspected(Ok(self.inspect(cluster))),
            Step::Announce(_) | Step::Finish(_) => Event::Announced,
        }
    }

    fn plan(&mut self, cluster: &Cluster, rewrites: bool) -> Plan {
        let (values, revision, trials) =
            (cluster.values(), cluster.revision(), cluster.state.trials());
        self.plan_index = cluster.state.applied_index.0;
        let is_late = cluster.now > self.started + LATE_START;
        let since = *self.since.get_or_insert(if is_late { self.start_revision } else { revision });
        let (mut changed, mut kept): (Vec<_>, Vec<_>) =
            self.wanted.iter().partition(|(key, value)| values[*key] != *value);
        let mut kind = if changed.is_empty() { PlanKind::Nothing } else { PlanKind::Atomic };
        if let (PlanKind::Nothing, true) = (kind, rewrites)
            && let Some(index) = kept.iter().position(|(_, value)| value.is_some())
        {
            (kind, changed) = (PlanKind::Rewrite, vec![kept.remove(index)]);
        }
        let changes_of = |(key, _): &&(usize, Option<Bytes>)| {
            let key = *key;
            let is_changed =
                move |at: &i64| cluster.values_at(*at)[key] != cluster.values_at(at - 1)[key];
            cluster.changes_after(since).filter(is_changed).map(move |at| (KEYS[key].into(), at))
        };
        let mut later_changes: Vec<(Bytes, i64)> = changed.iter().flat_map(changes_of).collect();
        let has_ttl =
            |key: &str| cluster.state.key(key.as_bytes()).is_some_and(|it| it.lease.0 != 0);
        let write = |(key, value): &(usize, Option<Bytes>)| TrialWrite {
            put: V3Put {
                key: KEYS[*key].into(),
                value: value.clone().unwrap_or_default(),
                ignore_lease: value.is_some() && has_ttl(KEYS[*key]),
                ..V3Put::default()
            },
            is_deletion: value.is_none(),
            mod_revision: Revision(cluster.mod_revision(KEYS[*key]) as u64),
        };
        let names = |key: &Bytes| self.wanted.iter().any(|(index, _)| key == KEYS[*index]);
        let replaced: Vec<_> = trials.open().filter(|it| it.previous.keys().any(names)).collect();
        self.change = TrialChange {
            writes: changed.into_iter().map(write).collect(),
            replaces: replaced.iter().map(|trial| trial.id).collect(),
            kept_keys: kept.iter().map(|(key, _)| KEYS[*key].into()).collect(),
            is_final: false,
            keys_max: u64::MAX,
            bytes_max: u64::MAX,
        };
        let is_revert = |trial: &&Arc<EndedTrial>| {
            !trial.undone.is_empty() && !matches!(trial.outcome, TrialOutcome::Replaced(_))
        };
        let reverts: Vec<_> = trials.ended().filter(is_revert).collect();
        later_changes
            .retain(|(_, at)| !reverts.iter().any(|it| it.undone.contains(&Revision(*at as u64))));
        let condition = |it: &TrialWrite| (it.put.key.clone(), it.mod_revision.0 as i64);
        Plan {
            kind,
            started: (since != revision).then_some(since),
            later_changes,
            began: revision,
            revision,
            changed: self.change.writes.iter().map(condition).collect(),
            has_trials: true,
            replaced: replaced.iter().map(|trial| trial.revision.0 as i64).collect(),
            reverts: reverts.iter().map(|it| it.ended.0 as i64).filter(|it| *it > since).collect(),
        }
    }

    /// Writes a key's value again, if it has not been written since the plan.
    fn rewrite(&self, cluster: &mut Cluster) -> Result<i64, CommandError> {
        let put = &self.change.writes[0].put;
        let key = KEYS.into_iter().find(|key| put.key == *key).expect("only these are written");
        if !self.inspect(cluster).is_untouched {
            return Err(CommandError::failure("modified concurrently"));
        }
        Ok(cluster.put(key, put.value.clone()))
    }

    fn inspect(&self, cluster: &Cluster) -> Inspection {
        let values = cluster.values();
        let differing = self.wanted.iter().filter(|(key, value)| values[*key] != *value);
        let differing: Vec<Bytes> = differing.map(|(key, _)| KEYS[*key].into()).collect();
        let newest = self.wanted.iter().map(|(key, _)| cluster.mod_revision(KEYS[*key])).max();
        let is_untouched = self.change.writes.iter().all(|write| {
            cluster.state.key(&write.put.key).map_or(Revision(0), |key| key.mod_revision)
                == write.mod_revision
        });
        Inspection {
            revision: cluster.revision(),
            newest: newest.unwrap_or(0),
            has_change: differing.is_empty(),
            written_at: newest.filter(|_| differing.is_empty() && !is_untouched),
            differing,
            is_untouched,
        }
    }
}
