//! Judges the program or the file by its conditions, and goes back to good values after a failure.

use std::time::Duration;

use callboard_common::go_values::format_duration;

use super::{CHECK_INTERVAL, Condition, Effect, Engine, Exit, KeysVersion, Order, Period, Stage};

/// Why the latest keys have failed, and when they get another try.
pub struct Failure {
    pub reason: String,
    pub retry_at: Option<Duration>,
}

/// A content that the target has been ordered to apply.
pub struct Installed<C> {
    pub content: C,
    /// The last state of the keys that this content stands for.
    pub version: KeysVersion,
    /// The last period in which the keys have produced this content, if one is known.
    pub period: Option<Period>,
    /// When the target got the content.
    since: Duration,
    /// Since when it has been ready without interruption.
    ready_since: Option<Duration>,
    /// When it has last reported its condition.
    observed_at: Duration,
    is_confirmed: bool,
    /// Why it was last unready, until it has been ready for the minimum uptime again.
    problem: Option<String>,
    /// Why it rejects the content, although it has nothing else.
    rejection: Option<String>,
    edit: Option<String>,
}

impl<C> Installed<C> {
    /// Returns the stage of keys that produce this content.
    pub(super) fn stage(&self) -> Stage {
        match (&self.edit, &self.rejection, &self.problem) {
            (Some(edit), ..) => Stage::Edited(edit.clone()),
            (_, Some(reason), _) => Stage::Rejected(reason.clone()),
            (.., Some(problem)) if self.is_confirmed => Stage::Unhealthy(problem.clone()),
            _ if self.is_confirmed => Stage::Applied,
            (.., problem) => Stage::Unconfirmed(problem.clone().unwrap_or_default()),
        }
    }

    fn has_verdict(&self) -> bool {
        !matches!(self.stage(), Stage::Unconfirmed(_))
    }
}

impl<C: Clone + PartialEq> Engine<C> {
    /// Orders the target to apply a content. `fallback` says why it is not that of the latest keys.
    pub(super) fn order(&mut self, content: C, fallback: Option<String>) {
        let version = if fallback.is_some() { KeysVersion::default() } else { self.latest.version };
        if fallback.is_none() {
            self.failure = None;
        }
        self.ordered = Some(Installed {
            content: content.clone(),
            version,
            period: self.period.filter(|_| self.latest.content.as_ref() == Ok(&content)),
            since: self.now,
            ready_since: None,
            observed_at: self.now,
            is_confirmed: false,
            problem: None,
            rejection: None,
            edit: None,
        });
        self.effects.push(Effect::Order(Order::Apply { content, version, fallback }));
    }

    /// Whether the target has had no verdict since the start.
    pub(super) fn is_on_first_try(&self) -> bool {
        self.good.is_none() && !self.installed.as_ref().is_some_and(Installed::has_verdict)
    }

    /// Whether the check of the confirmed target is failing, and the keys have returned to the content that
    /// was confirmed before. The target does not serve, so its restart need not wait for a turn.
    pub(super) fn is_failed_and_reverted(&self) -> bool {
        let is_failing = |it: &Installed<C>| {
            it.ready_since.is_none() && matches!(it.stage(), Stage::Unhealthy(_))
        };
        self.installed.as_ref().is_some_and(is_failing)
            && self.earlier_good.as_ref().is_some_and(|it| self.latest.content.as_ref() == Ok(it))
    }

    /// Lets the target stand for a new state of the keys that produces the same content. One that is edited
    /// or rejects the content needs a new order instead.
    pub(super) fn follow_rewrites(&mut self) {
        if let Some(installed) = &mut self.installed
            && self.latest.content.as_ref() == Ok(&installed.content)
            && installed.edit.is_none()
            && installed.rejection.is_none()
            && !self.policy.applies_rewrites
        {
            installed.version = self.latest.version;
        }
    }

    /// Records the condition of the target.
    pub(super) fn observe(&mut self, condition: Condition) {
        let now = self.now;
        match condition {
            _ if self.exit.is_some() => return,
            Condition::Stopping => return self.exit = Some(Exit::Stopped),
            Condition::Crashed(reason) => return self.exit = Some(Exit::Crashed(reason)),
            Condition::Refused { reason, retry_delay } => return self.refused(reason, retry_delay),
            _ => {}
        }
        if let Some(ordered) = self.ordered.take() {
            self.installed = Some(Installed { since: now, ..ordered });
        }
        let Some(installed) = &mut self.installed else { return };
        installed.edit = None;
        installed.observed_at = now;
        let ready_since = installed.ready_since.take();
        match condition {
            Condition::Ready => installed.ready_since = ready_since.or(Some(now)),
            Condition::Unready(problem) => {
                let was_healthy = installed.problem.replace(problem).is_none();
                self.failed_checks += u64::from(was_healthy && installed.is_confirmed);
            }
            Condition::Failing(reason) => installed.rejection = Some(reason),
            Condition::Edited(edit) => installed.edit = Some(edit),
            Condition::Ended(reason) => self.ended(reason),
            Condition::Exiting => installed.since = now,
            Condition::Refused { .. } | Condition::Crashed(_) | Condition::Stopping => {}
        }
    }

    fn refused(&mut self, reason: String, retry_delay: Duration) {
        let Some(refused) = self.ordered.take() else { return };
        if self.latest.content.as_ref() == Ok(&refused.content) {
            let retry_at = Some(self.now + retry_delay);
            self.failure = Some(Failure { reason: reason.clone(), retry_at });
        }
        if self.installed.is_none() {
            self.fall_back(Some(&refused.content), reason);
        }
    }

    fn ended(&mut self, reason: String) {
        let Some(installed) = &self.installed else { return };
        if installed.is_confirmed || self.policy.name.is_none() {
            self.exit = Some(Exit::Crashed(reason));
            return self.effects.push(Effect::Order(Order::Exit));
        }
        let content = installed.content.clone();
        self.installed = None;
        self.reject(&content, reason);
    }

    /// Rejects a content that has failed its try, and orders the way back.
    fn reject(&mut self, content: &C, reason: String) {
        if self.latest.content.as_ref() == Ok(content) {
            self.failure = Some(Failure { reason: reason.clone(), retry_at: None });
        }
        self.fall_back(Some(content), reason);
    }

    /// Returns the last good content, unless it is the one that has `failed`.
    fn way_back(&self, failed: Option<&C>) -> Option<C> {
        self.good.as_ref().or(self.cached.as_ref()).filter(|good| Some(*good) != failed).cloned()
    }

    /// Orders the last good content without waiting for the lock. Without one, the command exits.
    pub(super) fn fall_back(&mut self, failed: Option<&C>, reason: String) {
        if let Some(good) = self.way_back(failed) {
            return self.order(good, Some(reason));
        }
        let has_rejection = matches!(self.stage(), Stage::Rejected(_));
        self.exit = Some(if has_rejection { Exit::Rejected } else { Exit::Crashed(reason) });
        self.effects.push(Effect::Order(Order::Exit));
    }

    /// Returns when the target gets its next verdict, unless its condition changes.
    pub(super) fn verdict_deadline(&self) -> Option<Duration> {
        let installed = self.installed.as_ref().filter(|_| self.ordered.is_none())?;
        match installed.ready_since {
            Some(_) if installed.stage() == Stage::Applied => None,
            Some(since) => {
                // A check may hang, so only one that passes after the minimum uptime is evidence.
                let end = since + self.policy.min_uptime;
                (self.policy.ready_timeout.is_none() || installed.observed_at >= end).then_some(end)
            }
            None if installed.has_verdict() => None,
            None => Some(installed.since + self.policy.ready_timeout?),
        }
    }

    /// Returns when the next health check of a confirmed target is overdue. It may hang, so the
    /// instance is busy from then until its result, which keeps a bake from ending.
    pub(super) fn check_deadline(&self) -> Option<Duration> {
        self.policy.ready_timeout?;
        let installed = self.installed.as_ref().filter(|_| self.stage() == Stage::Applied)?;
        Some(installed.observed_at + 2 * CHECK_INTERVAL)
    }

    /// Confirms a target that has been ready for long enough, and rejects one that is overdue.
    pub(super) fn judge_target(&mut self) {
        let is_due = self.verdict_deadline().is_some_and(|at| at <= self.now);
        let Some(installed) = self.installed.as_mut().filter(|_| is_due) else { return };
        let content = installed.content.clone();
        if installed.ready_since.is_some() {
            installed.is_confirmed = true;
            installed.problem = None;
            installed.rejection = None;
            self.baseline = installed.period.or(self.baseline);
            self.earlier_good = self.way_back(Some(&content)).or(self.earlier_good.take());
            self.good = Some(content);
            return;
        }
        let limit = format_duration(self.policy.ready_timeout.unwrap_or_default());
        let problem = installed.problem.as_deref().filter(|problem| !problem.is_empty());
        let reason = format!("not ready within {limit}: {}", problem.unwrap_or("no result yet"));
        installed.rejection = Some(reason.clone());
        // A program that runs is better than none, and may yet become ready.
        if self.way_back(Some(&content)).is_some() {
            self.reject(&content, reason);
        }
    }
}
