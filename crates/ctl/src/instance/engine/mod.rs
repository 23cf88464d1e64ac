//! Decides what an instance of `run` or `render` does with each state of its keys, without a clock or
//! I/O. See docs/internals/deployments.md.
//!
//! Each input updates the facts. The engine then derives the [`Stage`] of the latest keys from them, and
//! from that the next order, the position in the queue and the report.

mod contract;
mod period;
mod reading;
mod report;
mod rollout;
mod target;
#[cfg(test)]
mod tests;

use std::{mem, time::Duration};

pub use self::{
    contract::{
        Attempt, Baseline, CHECK_INTERVAL, Condition, Effect, Input, KeyState, KeysVersion, Order,
        Policy, Position, Startup, StoredAttempt, Turn, Unusable,
    },
    rollout::find_baseline,
};
use self::{
    period::Period,
    reading::Reading,
    report::Reporter,
    rollout::Rollout,
    target::{Failure, Installed},
};

/// What the instance has done with the latest keys that it has read.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// It has to restart its program, or replace its file.
    Due,
    /// It has acted on them, and has no verdict yet. The text says what is wrong so far, if anything.
    Unconfirmed(String),
    Applied,
    /// It has confirmed them, and its health check has failed since.
    Unhealthy(String),
    /// Someone else has changed its file.
    Edited(String),
    Rejected(String),
}

/// Why the command exits.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Exit {
    /// A signal has told it to.
    Stopped,
    /// Its program has ended with keys that it has confirmed or skipped.
    Crashed(String),
    /// It rejects the keys, and has nothing to go back to.
    Rejected,
}

/// The state of one instance. All times are those since its start.
pub struct Engine<C> {
    policy: Policy,
    now: Duration,
    effects: Vec<Effect<C>>,
    latest: KeyState<C>,
    /// The period of the latest keys. `None` if they come from the cache.
    period: Option<Period>,
    reading: Reading,
    /// The order to which the target has not responded yet.
    ordered: Option<Installed<C>>,
    /// What the target has.
    installed: Option<Installed<C>>,
    /// The last content that was confirmed.
    good: Option<C>,
    /// The content that was confirmed before that one.
    earlier_good: Option<C>,
    /// The last period in which the keys are known to have been confirmed.
    baseline: Option<Period>,
    /// The content of [`Startup::cached`], which stands in for `good` until there is one.
    cached: Option<C>,
    /// The failure of the latest keys, if the target no longer has them.
    failure: Option<Failure>,
    /// How often a confirmed target has become unhealthy.
    failed_checks: u64,
    /// The revision that was last written to the cache.
    accepted: i64,
    rollout: Option<Rollout>,
    reporter: Reporter,
    exit: Option<Exit>,
    /// Whether the target is gone.
    has_exited: bool,
}

impl<C: Clone + PartialEq> Engine<C> {
    /// Returns the engine and its first effects. The first start needs no lock.
    pub fn start(policy: Policy, startup: Startup<C>) -> (Engine<C>, Vec<Effect<C>>) {
        let Startup { keys, cached, installed, attempts } = startup;
        let rollout = policy.lock.clone().zip(policy.name.clone());
        let mut engine = Engine {
            now: Duration::ZERO,
            effects: Vec::new(),
            reading: Reading::new(keys.revision),
            period: (!keys.ranges.is_empty()).then(|| Period::new(keys.revision, false)),
            baseline: find_baseline(&keys, &attempts).map(|it| Period::new(it.revision, true)),
            latest: keys,
            ordered: None,
            installed: None,
            good: None,
            earlier_good: None,
            cached: cached.filter(|_| policy.name.is_some()),
            failure: None,
            failed_checks: 0,
            accepted: 0,
            rollout: rollout.map(|(lock, name)| Rollout::new(lock, name)),
            reporter: Reporter::default(),
            exit: None,
            has_exited: false,
            policy,
        };
        engine.begin(installed, &attempts);
        let effects = engine.handle(Duration::ZERO, Input::Attempts(attempts));
        (engine, effects)
    }

    /// Orders the first content: the last accepted one if the rollout of the keys may have halted.
    fn begin(&mut self, installed: Option<C>, attempts: &[StoredAttempt]) {
        let doubt = self.rollout.as_ref().and_then(|it| it.doubt(&self.latest, attempts));
        let accepted = self.cached.clone().or(installed);
        match (self.latest.content.clone(), doubt.zip(accepted)) {
            (Ok(content), Some((Attempt { watcher, is_rejected, .. }, accepted)))
                if accepted != content =>
            {
                if Some(watcher) == self.policy.name.as_ref() {
                    let reason = "it has rejected these keys before its restart".to_owned();
                    self.failure = Some(Failure { reason, retry_at: None });
                }
                let verb = if *is_rejected { "rejected" } else { "not confirmed" };
                self.order(accepted, Some(format!("{watcher} has {verb} the current keys")));
            }
            (Ok(content), _) => self.order(content, None),
            (Err(Unusable(reason)), _) => self.fall_back(None, reason),
        }
    }

    /// Handles an input, and returns what the driver must do.
    pub fn handle(&mut self, now: Duration, input: Input<C>) -> Vec<Effect<C>> {
        self.now = now;
        match (input, &mut self.rollout) {
            (Input::Changed { revision }, _) => self.changed(revision),
            (Input::Read(keys), _) => self.read(keys),
            (Input::Target(condition), _) => self.observe(condition),
            (Input::Moved { position, key }, Some(rollout)) => rollout.moved(position, key),
            (Input::Attempts(attempts), Some(rollout)) => {
                rollout.remove_ended(attempts, &self.latest, &mut self.effects);
            }
            (Input::LeaseRenewed(expires), Some(rollout)) => rollout.expires = expires,
            (Input::LockProblem(problem), Some(rollout)) => rollout.problem = problem,
            (Input::Recorded, Some(rollout)) => rollout.is_recorded = true,
            (Input::Exited, _) => {
                self.exit.get_or_insert(Exit::Stopped);
                self.has_exited = true;
            }
            (_, _) => {}
        }
        self.decide();
        mem::take(&mut self.effects)
    }

    /// Returns when the engine needs the next [`Input::Tick`].
    pub fn deadline(&self) -> Option<Duration> {
        let retry = self.failure.as_ref().and_then(|failure| failure.retry_at);
        let times =
            [self.reading.deadline(), self.verdict_deadline(), self.check_deadline(), retry];
        times.into_iter().flatten().filter(|at| *at > self.now && self.exit.is_none()).min()
    }

    fn changed(&mut self, revision: Option<i64>) {
        self.reading.changed(self.now, revision);
        let targets = self.ordered.iter_mut().chain(&mut self.installed);
        let periods =
            targets.map(|it| &mut it.period).chain([&mut self.period, &mut self.baseline]);
        periods.flatten().for_each(|period| period.changed(revision));
    }

    /// Begins the period of keys that have just been read, for everything that has their content.
    fn begin_period(&mut self, keys: &KeyState<C>) {
        let period = Period::new(keys.revision, self.reading.is_behind());
        self.period = (!keys.ranges.is_empty()).then_some(period);
        let Ok(content) = &keys.content else { return };
        let targets = self.ordered.iter_mut().chain(&mut self.installed);
        for target in targets.filter(|target| target.content == *content) {
            target.period = self.period;
        }
        if self.good.as_ref() == Some(content) {
            self.baseline = self.period;
        }
    }

    fn read(&mut self, keys: KeyState<C>) {
        self.reading.finished(keys.revision);
        self.begin_period(&keys);
        // Adding a key and deleting it again leaves the same version.
        let is_written = self.reading.has_event_between(self.latest.revision, keys.revision)
            || keys.version != self.latest.version
            || keys.content != self.latest.content;
        // Only a write gives the same values another try; a reconnection does not.
        if is_written {
            self.failure = None;
            if let Some(rollout) = &mut self.rollout {
                rollout.keys_written(&mut self.effects);
            }
        }
        self.latest = keys;
    }

    fn decide(&mut self) {
        if self.exit.is_none() {
            self.judge_target();
        }
        self.follow_rewrites();
        if self.take_turn() {
            let content = self.latest.content.clone().expect("only usable keys are due");
            self.order(content, None);
        }
        let stage = self.stage();
        if stage == Stage::Applied && self.exit.is_none() && self.accepted != self.latest.revision {
            self.accepted = self.latest.revision;
            self.effects.push(Effect::Accept(self.accepted));
        }
        if self.exit.is_none() {
            let needed = self.rollout.as_ref().map_or(0, |it| it.revision_needed(&stage));
            self.effects.extend(
                self.reading
                    .next(self.now, needed)
                    .map(|revision_min| Effect::Read { revision_min }),
            );
        }
        if self.policy.name.is_some() {
            self.report(&stage);
        }
    }

    fn stage(&self) -> Stage {
        let content = match (&self.latest.content, &self.failure) {
            (Err(Unusable(reason)), _) => return Stage::Rejected(reason.clone()),
            (_, Some(failure)) if failure.retry_at.is_none_or(|at| self.now < at) => {
                return Stage::Rejected(failure.reason.clone());
            }
            (Ok(content), _) => content,
        };
        match (&self.ordered, &self.installed) {
            (Some(ordered), _) if ordered.content == *content => Stage::Unconfirmed(String::new()),
            (None, Some(it)) if it.content == *content && it.version == self.latest.version => {
                it.stage()
            }
            _ => Stage::Due,
        }
    }

    /// Updates the position in the queue. Returns whether the latest keys are to be applied now.
    fn take_turn(&mut self) -> bool {
        let mut stage = self.stage();
        let is_free = self.ordered.is_none() && self.exit.is_none();
        let is_starting = self.is_on_first_try();
        let skips_lock = is_free && stage == Stage::Due && self.is_failed_and_reverted();
        let is_latest = |it: &C| self.latest.content.as_ref() == Ok(it);
        // After a revert, the last confirmed values are the ones that have failed elsewhere.
        let has_returned = self.earlier_good.as_ref().is_some_and(is_latest);
        let is_good = self.good.as_ref().is_some_and(is_latest)
            || (has_returned && !matches!(stage, Stage::Rejected(_)));
        let Some(rollout) = &mut self.rollout else { return is_free && stage == Stage::Due };
        rollout.baseline = self.baseline.filter(|_| !is_good).map(Period::last_revision);
        // Until its first try has ended, the target has no good values to return to.
        if stage == Stage::Due && (is_starting || skips_lock || self.exit.is_some()) {
            stage = Stage::Unconfirmed(String::new());
        }
        if self.has_exited
            && self.exit == Some(Exit::Stopped)
            && !matches!(stage, Stage::Rejected(_))
        {
            rollout.abandon_try(&mut self.effects);
            return false;
        }
        let current_until = self.reading.current_until();
        let has_turn =
            rollout.advance(self.now, &stage, &self.latest, current_until, &mut self.effects);
        skips_lock || (has_turn && is_free)
    }
}
