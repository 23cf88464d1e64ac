//! A process of `run --restart --watcher --rolling-lock --ready`: the production engine, with a model of
//! its driver and its program. Each task takes one step at a time, so that they interleave in any order.

use std::{collections::VecDeque, time::Duration};

use callboard_client::rpc::api::callboardpb::ConfirmRequest;
use callboard_common::named_watchers::CONFIRM_TIME;
use callboard_ctl::instance::engine::{
    Attempt, Condition, Effect, Engine, Input, Order, Policy, Position, Startup, StoredAttempt,
    find_baseline,
};

use super::{
    Scenario,
    cluster::{Cluster, QUEUE_TTL, Values},
    has_value,
    invariants::{self, Verdict},
};
use crate::random::Random;

const MIN_UPTIME: Duration = Duration::from_secs(2);
const READY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a program takes to become ready, or to crash.
const STARTUP_TIME: Duration = Duration::from_millis(500);

/// A start of the program.
pub struct Start {
    pub values: Values,
    /// The revision at which the process had read its keys.
    pub revision: i64,
    /// Whether the process has had a verdict on other values before.
    pub is_restart: bool,
    pub is_accepted: bool,
}

#[expect(clippy::struct_excessive_bools, reason = "each belongs to another task")]
pub struct Process {
    pub id: u64,
    pub instance: usize,
    pub started: Duration,
    /// When its first report has reached the cluster.
    pub known_since: Option<Duration>,
    /// What its program runs with, and since when.
    pub program: Option<(Values, Duration)>,
    /// The last accepted values, which outlive the process if it has a cache.
    pub accepted: Option<Values>,
    pub starts: Vec<Start>,
    pub has_exited: bool,
    /// The first invariant that one of its steps has broken.
    pub verdict: Verdict,
    has_been_up: bool,
    engine: Engine<Values>,
    /// The responses that are on their way, oldest first.
    inbox: VecDeque<Input<Values>>,
    latest: Values,
    latest_revision: i64,
    order_revision: i64,
    watched_until: i64,
    order: Option<Order<Values>>,
    wants_read: bool,
    report: ConfirmRequest,
    reported: Option<Duration>,
    /// Whether it must delete its key in the queue, and whether it wants one afterward.
    must_leave: bool,
    wants_queue: bool,
    ticket: Option<i64>,
    position: Position,
    #[expect(clippy::option_option, reason = "the inner `None` deletes the attempt")]
    record: Option<Option<Attempt>>,
    wants_attempts: bool,
    removals: Vec<StoredAttempt>,
}

pub fn name_of(instance: usize) -> String {
    format!("web-{instance}")
}

impl Process {
    /// Returns `None` if the process must wait, because the values before a rejected change are gone.
    pub fn start(
        id: u64,
        instance: usize,
        cached: Option<Values>,
        cluster: &Cluster,
    ) -> Option<Process> {
        let policy = Policy {
            name: Some(name_of(instance)),
            lock: Some("/lock".to_owned()),
            min_uptime: MIN_UPTIME,
            ready_timeout: Some(READY_TIMEOUT),
            applies_rewrites: false,
        };
        let (keys, attempts) = (cluster.read(), cluster.attempts());
        let earlier = match (&cached, find_baseline(&keys, &attempts)) {
            (None, Some(it)) if it.revision >= cluster.compacted => {
                Some(cluster.values_at(it.revision))
            }
            (None, Some(it)) if it.rejection.is_some() => return None,
            _ => cached.clone(),
        };
        let startup = Startup { keys, cached: earlier, installed: None, attempts };
        let (engine, effects) = Engine::start(policy, startup);
        let mut process = Process {
            id,
            instance,
            started: cluster.now,
            known_since: None,
            program: None,
            accepted: cached,
            starts: Vec::new(),
            has_exited: false,
            verdict: Ok(()),
            has_been_up: false,
            engine,
            inbox: VecDeque::new(),
            latest: cluster.values(),
            latest_revision: cluster.revision(),
            order_revision: 0,
            watched_until: cluster.revision(),
            order: None,
            wants_read: false,
            report: ConfirmRequest::default(),
            reported: None,
            must_leave: false,
            wants_queue: false,
            ticket: None,
            position: Position::Outside,
            record: None,
            wants_attempts: false,
            removals: Vec::new(),
        };
        process.distribute(effects);
        process.verdict = invariants::check_start(process.order.as_ref(), cluster);
        Some(process)
    }

    fn check(&mut self, verdict: Verdict) {
        if self.verdict.is_ok() {
            self.verdict = verdict;
        }
    }

    fn handle(&mut self, now: Duration, input: Input<Values>) {
        if let Input::Read(keys) = &input {
            self.latest = keys.content.clone().expect("all values are usable");
            self.latest_revision = keys.revision;
        }
        let effects = self.engine.handle(now.saturating_sub(self.started), input);
        self.distribute(effects);
    }

    fn distribute(&mut self, effects: Vec<Effect<Values>>) {
        for effect in effects {
            match effect {
                Effect::Read { .. } => self.wants_read = true,
                Effect::Order(order) => {
                    (self.order, self.order_revision) = (Some(order), self.latest_revision);
                }
                Effect::Accept(_) => {
                    (self.accepted, self.has_been_up) = (Some(self.latest.clone()), true);
                    self.starts.last_mut().expect("a program has run").is_accepted = true;
                }
                Effect::Report(report) => {
                    let (watcher, sequence) = (name_of(self.instance), self.report.sequence);
                    self.report = ConfirmRequest { watcher, process: self.id, sequence, ..report };
                    self.reported = None;
                }
                Effect::Queue(is_queued) => {
                    (self.must_leave, self.wants_queue) = (true, is_queued);
                    self.position = Position::Outside;
                    self.inbox.retain(|input| !matches!(input, Input::Moved { .. }));
                }
                Effect::Record(attempt) => {
                    self.record = Some(attempt);
                    self.inbox.retain(|input| !matches!(input, Input::Recorded));
                }
                Effect::ReadAttempts => self.wants_attempts = true,
                Effect::Remove(ended) => self.removals = ended,
            }
        }
    }

    /// Runs some of the tasks. `cluster` is `None` while it cannot be reached.
    pub fn step(
        &mut self,
        now: Duration,
        mut cluster: Option<&mut Cluster>,
        failing: Option<&Values>,
        scenario: &Scenario,
        random: &mut Random,
    ) {
        if self.engine.deadline().is_some_and(|at| at <= now.saturating_sub(self.started)) {
            self.handle(now, Input::Tick);
        }
        for _ in 0..8 {
            match (random.below(8), cluster.as_deref_mut()) {
                _ if self.has_exited => break,
                (0, _) => self.run_program(now, cluster.as_deref_mut(), failing),
                (1, Some(cluster)) => self.watch(cluster),
                (2, Some(cluster)) => self.confirm(cluster),
                (3, Some(cluster)) => self.follow_queue(cluster, scenario),
                (4, Some(cluster)) => self.store_attempts(cluster),
                (_, Some(_)) => {
                    if let Some(input) = self.inbox.pop_front() {
                        self.handle(now, input);
                    }
                }
                (_, None) => {}
            }
        }
    }

    fn run_program(
        &mut self,
        now: Duration,
        cluster: Option<&mut Cluster>,
        failing: Option<&Values>,
    ) {
        let condition = match (self.order.take(), &self.program) {
            (Some(Order::Exit), _) => return self.exit(now, cluster),
            (Some(Order::Apply { content, .. }), _) => {
                let (revision, is_restart) = (self.order_revision, self.has_been_up);
                self.starts.push(Start {
                    values: content.clone(),
                    revision,
                    is_restart,
                    is_accepted: false,
                });
                self.program = Some((content, now));
                Condition::Unready(String::new())
            }
            (None, Some((values, since))) if now >= *since + STARTUP_TIME => {
                if has_value(values, "crash") {
                    self.program = None;
                    Condition::Ended("exit status 1".to_owned())
                } else if has_value(values, "sick") || failing == Some(values) {
                    Condition::Unready("status 500".to_owned())
                } else {
                    Condition::Ready
                }
            }
            (None, _) => return,
        };
        let is_failing = matches!(&condition, Condition::Unready(reason) if !reason.is_empty());
        self.handle(now, Input::Target(condition));
        if is_failing {
            self.check(invariants::check_return(&self.starts, &self.latest, self.order.as_ref()));
        }
    }

    /// Stops the process gracefully, as SIGTERM does.
    pub fn stop(&mut self, now: Duration, cluster: Option<&mut Cluster>) {
        self.handle(now, Input::Target(Condition::Stopping));
        self.exit(now, cluster);
    }

    fn exit(&mut self, now: Duration, cluster: Option<&mut Cluster>) {
        self.handle(now, Input::Exited);
        (self.has_exited, self.program) = (true, None);
        let Some(cluster) = cluster else { return };
        self.confirm(cluster);
        self.record.take_if(|attempt| attempt.as_ref().is_some_and(|it| !it.is_rejected));
        self.store_attempts(cluster);
        self.ticket.take().inspect(|ticket| cluster.leave(*ticket));
        cluster.close(self.id);
    }

    fn watch(&mut self, cluster: &Cluster) {
        let changed = cluster.last_change(i64::MAX);
        if changed > self.watched_until {
            let revisions = cluster.changes_after(self.watched_until);
            self.inbox
                .extend(revisions.map(|revision| Input::Changed { revision: Some(revision) }));
            self.watched_until = changed;
        } else if self.wants_read {
            self.wants_read = false;
            self.inbox.push_back(Input::Read(cluster.read()));
        }
    }

    fn confirm(&mut self, cluster: &mut Cluster) {
        let is_due = |at: Duration| cluster.now + Duration::from_secs(1) >= at + CONFIRM_TIME;
        if self.reported.is_none_or(is_due) {
            self.reported = Some(cluster.now);
            self.known_since.get_or_insert(cluster.now);
            self.report.sequence += 1;
            cluster.confirm(self.instance, &self.report);
        }
    }

    fn follow_queue(&mut self, cluster: &mut Cluster, scenario: &Scenario) {
        if std::mem::take(&mut self.must_leave) {
            self.ticket.take().inspect(|ticket| cluster.leave(*ticket));
        } else if self.wants_queue {
            let ticket = *self.ticket.get_or_insert_with(|| cluster.join());
            let mut position = Position::Waiting(String::new());
            if cluster.renew(ticket) {
                self.inbox.push_back(Input::LeaseRenewed(
                    (cluster.now + QUEUE_TTL).saturating_sub(self.started),
                ));
                position = cluster.position(ticket, scenario.holders_max);
            } else {
                self.ticket = None;
            }
            // A holder watches only the attempts.
            if let (Position::Holding(new), Position::Holding(old)) = (&position, &self.position)
                && (new.ticket, &new.attempts) == (old.ticket, &old.attempts)
            {
                return;
            }
            if position != self.position {
                self.position = position.clone();
                self.inbox.push_back(Input::Moved { position, key: ticket.to_string() });
            }
        }
    }

    fn store_attempts(&mut self, cluster: &mut Cluster) {
        match self.record.take() {
            Some(attempt) => {
                if let Some(attempt) = &attempt {
                    let accepted = self.starts.iter().any(|start| start.is_accepted);
                    self.check(invariants::check_attempt(attempt, accepted, cluster));
                }
                let is_stored = cluster.record(&name_of(self.instance), attempt);
                self.inbox.extend(is_stored.then_some(Input::Recorded));
            }
            None if std::mem::take(&mut self.wants_attempts) => {
                self.inbox.push_back(Input::Attempts(cluster.attempts()));
            }
            None => cluster.remove(&std::mem::take(&mut self.removals)),
        }
    }
}
