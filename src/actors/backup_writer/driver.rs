//! Feeds BackupWriter's engine, carries out its effects, and updates the metrics.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use super::{
    FlushBackup, TakeFullBackup,
    engine::{
        BackupEngine,
        contract::{
            BackupEffect, BackupInput, BackupOptions, Job, Observation, Problem, RequestId, Role,
        },
    },
};
use crate::{
    metrics::Metrics,
    published::PublishedState,
    storage::wal::Entry,
    types::{Index, UnixNanos},
};

/// The driver's access to the rest of the member.
pub trait BackupOutput {
    /// Returns at least one committed entry from `from` on, and none after `to`. Returns `None` if
    /// the first is no longer in memory, or if there is no memory to copy them.
    fn read_log(&mut self, from: Index, to: Index) -> Option<Vec<Entry>>;

    /// Starts a job. Its outcome must be passed to [`BackupDriver::handle`] later.
    fn start(&mut self, job: Job);
}

/// Returns the engine's view of a member.
pub fn observe(published: &PublishedState, uptime: Duration, wall_clock: UnixNanos) -> Observation {
    let state = published.state.load_full();
    let leadership = published.raft.leadership();
    let role = match leadership.leader {
        Some(leader) if leader != published.identity.member_id => Role::Follower,
        Some(_) if state.applied_term == leadership.term => Role::Leader,
        _ => Role::Undecided,
    };
    Observation { uptime, wall_clock, role, state }
}

/// Owns the engine and the requests that wait for it.
pub struct BackupDriver {
    engine: BackupEngine,
    requests: BTreeMap<RequestId, TakeFullBackup>,
    next_request: RequestId,
    flush: Option<FlushBackup>,
    metrics: Arc<Metrics>,
}

impl BackupDriver {
    pub fn new(options: BackupOptions, metrics: Arc<Metrics>) -> BackupDriver {
        let engine = BackupEngine::new(options);
        BackupDriver { engine, requests: BTreeMap::new(), next_request: 0, flush: None, metrics }
    }

    pub fn engine(&self) -> &BackupEngine {
        &self.engine
    }

    /// Handles a request for a full backup.
    pub fn take_full_backup(
        &mut self,
        now: &Observation,
        request: TakeFullBackup,
        output: &mut dyn BackupOutput,
    ) {
        self.next_request += 1;
        self.requests.insert(self.next_request, request);
        self.handle(now, BackupInput::TakeFullBackup(self.next_request), output);
    }

    /// Handles a request to upload the last changes.
    pub fn flush(
        &mut self,
        now: &Observation,
        request: FlushBackup,
        output: &mut dyn BackupOutput,
    ) {
        self.flush = Some(request);
        self.handle(now, BackupInput::Flush, output);
    }

    /// Passes an input to the engine and carries out the effects.
    pub fn handle(&mut self, now: &Observation, input: BackupInput, output: &mut dyn BackupOutput) {
        let failures = self.engine.failures();
        let mut effects = VecDeque::from(self.engine.handle(now, input));
        let mut responses = Vec::new();
        while let Some(effect) = effects.pop_front() {
            match effect {
                BackupEffect::ReadLog { from, to } => {
                    let entries = BackupInput::Entries(output.read_log(from, to));
                    effects.extend(self.engine.handle(now, entries));
                }
                BackupEffect::Start(job) => output.start(job),
                response => responses.push(response),
            }
        }
        // A client that has its response must not see older metrics.
        self.metrics.backup.failures.inc_by(self.engine.failures() - failures);
        self.update_gauges(now);
        // The requesters may have given up.
        for response in responses {
            if let BackupEffect::Respond(id, result) = response {
                if let Some(TakeFullBackup(reply)) = self.requests.remove(&id) {
                    _ = reply.send(result.map(|name| name.to_string()));
                }
            } else if let BackupEffect::Flushed(is_stored) = response
                && let Some(FlushBackup(reply)) = self.flush.take()
            {
                _ = reply.send(is_stored);
            }
        }
    }

    fn update_gauges(&self, now: &Observation) {
        let metrics = &self.metrics.backup;
        let lag_seconds = self.engine.lag_seconds();
        metrics.lag_seconds.set(lag_seconds as i64);
        if self.engine.restorable().is_some() {
            let seconds = (now.wall_clock.0 / 1_000_000_000).saturating_sub(lag_seconds);
            metrics.last_success.set(seconds as i64);
        }
        for (problem, reason) in Problem::LABELS {
            let gauge = metrics.problems.with_label_values(&[reason]);
            gauge.set(self.engine.has_problem(problem).into());
        }
    }
}
