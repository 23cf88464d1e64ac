//! Decides when an instance takes, keeps and releases its rolling lock, and what it stores under it.
//!
//! A holder records its attempt before it tries a change, and deletes that once it has confirmed the
//! keys. An attempt that is rejected, or whose instance has left the queue, holds back all others until
//! the keys are written. So at most the holders have a change that nobody has confirmed.

use std::time::Duration;

use callboard_client::output::shown;
use callboard_common::named_watchers::{LockState, QueuePlace};
use sha2::{Digest as _, Sha256};

use super::{Attempt, Baseline, Effect, KeyState, Position, Stage, StoredAttempt, Turn};

/// An instance's part in a rolling lock.
pub struct Rollout {
    lock: String,
    name: String,
    position: Position,
    /// The name of its key in the queue.
    key: String,
    /// The earliest time at which the lease of that key may expire.
    pub expires: Duration,
    pub problem: Option<String>,
    /// The [`Attempt::baseline`] of its attempts.
    pub baseline: Option<i64>,
    /// The keys must have reached this revision before they are compared with the attempts.
    revision_needed: i64,
    /// The key of the attempt that holds it back.
    held_back_by: Option<String>,
    /// What it has last wanted to have stored.
    record: Record,
    pub is_recorded: bool,
}

/// An instance's own attempt.
#[derive(PartialEq)]
enum Record {
    /// It may have one that has ended, or that an earlier process with its name has left.
    Unknown,
    Absent,
    Present(Attempt),
}

fn ranges_digest<C>(keys: &KeyState<C>) -> String {
    let mut digest = Sha256::new();
    for part in keys.ranges.iter().flat_map(|range| [&range.key, &range.range_end]) {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    let start = digest.finalize()[..8].try_into().expect("the digest is longer");
    format!("{:016x}", u64::from_be_bytes(start))
}

/// How an attempt relates to an instance's keys, which were read after it.
#[derive(Clone, Copy, PartialEq)]
enum Relation {
    /// It is about the same state.
    Current,
    /// Its keys have been written since.
    Ended,
    /// It is about other keys, and those of the instance have been written since.
    Unrelated,
}

fn relation<C>(stored: &StoredAttempt, keys: &KeyState<C>) -> Relation {
    let attempt = &stored.attempt;
    if attempt.revision > stored.mod_revision {
        // It has been copied from another cluster.
        Relation::Ended
    } else if attempt.ranges != ranges_digest(keys) {
        let is_newer = keys.version.is_written_after(attempt.revision);
        if is_newer { Relation::Unrelated } else { Relation::Current }
    } else if attempt.version != keys.version && keys.revision >= attempt.revision {
        Relation::Ended
    } else {
        Relation::Current
    }
}

/// Returns the baseline of the attempts at `keys`, preferably that of a rejection. One for other ranges
/// can predate changes that the instance has confirmed.
pub fn find_baseline<C>(keys: &KeyState<C>, attempts: &[StoredAttempt]) -> Option<Baseline> {
    let ranges = ranges_digest(keys);
    let is_current = |stored: &&StoredAttempt| {
        stored.attempt.ranges == ranges && relation(stored, keys) == Relation::Current
    };
    let (stored, revision) = attempts
        .iter()
        .filter(is_current)
        .filter_map(|stored| Some((stored, stored.attempt.baseline?)))
        .max_by_key(|(it, at)| (it.attempt.is_rejected, *at))?;
    let rejection = stored.attempt.is_rejected.then(|| stored.clone());
    Some(Baseline { revision, ranges, rejection })
}

impl Rollout {
    pub fn new(lock: String, name: String) -> Rollout {
        Rollout {
            lock,
            name,
            position: Position::Outside,
            key: String::new(),
            expires: Duration::ZERO,
            problem: None,
            baseline: None,
            revision_needed: 0,
            held_back_by: None,
            record: Record::Unknown,
            is_recorded: true,
        }
    }

    /// Returns an attempt because of which a starting instance should avoid `keys`, preferably its own
    /// rejection. An instance that has died during its try may repeat it, which lets the rollout continue.
    pub fn doubt<'a, C>(
        &self,
        keys: &KeyState<C>,
        attempts: &'a [StoredAttempt],
    ) -> Option<&'a Attempt> {
        let current = attempts.iter().filter(|stored| relation(stored, keys) == Relation::Current);
        let attempts = current.map(|stored| &stored.attempt);
        let gravest = attempts.max_by_key(|it| (it.is_rejected, it.watcher == self.name));
        gravest.filter(|it| it.is_rejected || it.watcher != self.name)
    }

    /// Notes that all attempts may have ended. Other clients of the lock would take those for holders.
    pub fn keys_written<C>(&mut self, effects: &mut Vec<Effect<C>>) {
        if self.record != Record::Absent {
            self.record = Record::Unknown;
        }
        effects.push(Effect::ReadAttempts);
    }

    /// Removes the attempts of other instances that have ended.
    pub fn remove_ended<C>(
        &self,
        mut attempts: Vec<StoredAttempt>,
        keys: &KeyState<C>,
        effects: &mut Vec<Effect<C>>,
    ) {
        attempts
            .retain(|it| it.attempt.watcher != self.name && relation(it, keys) == Relation::Ended);
        if !attempts.is_empty() {
            effects.push(Effect::Remove(attempts));
        }
    }

    /// Records a new position, unless the instance has left the queue.
    pub fn moved(&mut self, mut position: Position, key: String) {
        if self.position == Position::Outside {
            return;
        }
        if let Position::Holding(turn) = &mut position {
            turn.attempts.retain(|stored| stored.attempt.watcher != self.name);
            // The keys may have changed during the wait, or may be why an attempt is gone.
            if self.turn().is_none_or(|it| it.ticket != turn.ticket || it.attempts != turn.attempts)
            {
                self.revision_needed = turn.revision;
            }
        }
        self.position = position;
        self.key = key;
    }

    fn turn(&self) -> Option<&Turn> {
        if let Position::Holding(turn) = &self.position { Some(turn) } else { None }
    }

    /// Returns the revision that the keys must reach before the instance can act on them.
    pub(super) fn revision_needed(&self, stage: &Stage) -> i64 {
        if *stage == Stage::Due && self.turn().is_some() { self.revision_needed } else { 0 }
    }

    /// Joins or leaves the queue, and records the attempt, as `stage` requires. `keys` are current until
    /// the revision `current_until`. Returns whether the instance may apply them now.
    pub(super) fn advance<C>(
        &mut self,
        now: Duration,
        stage: &Stage,
        keys: &KeyState<C>,
        current_until: i64,
        effects: &mut Vec<Effect<C>>,
    ) -> bool {
        self.review_attempts(keys, effects);
        // The version of cached keys may be from before a restore.
        if keys.ranges.is_empty() && keys.content.is_ok() && *stage != Stage::Due {
            self.set_queued(false, effects);
            return false;
        }
        let ticket = self.turn().map(|turn| turn.ticket);
        let own = self.own_attempt(keys).map(|attempt| (attempt.is_rejected, attempt.ticket));
        let has_rejected = own.is_some_and(|(is_rejected, _)| is_rejected);
        let mut may_apply = false;
        match (stage, ticket) {
            (Stage::Applied | Stage::Unhealthy(_) | Stage::Edited(_), _) => {
                self.set_record(None, effects);
            }
            (Stage::Rejected(_), _) => self.record_attempt(keys, None, effects),
            // Its rejection holds back the others, so a repetition needs no lock.
            (Stage::Due, _) if has_rejected => may_apply = self.is_recorded,
            (Stage::Due, Some(_)) if self.held_back_by.is_none() => {
                if current_until >= self.revision_needed && now < self.expires {
                    self.record_attempt(keys, ticket, effects);
                    may_apply = self.is_recorded;
                }
            }
            (Stage::Due, _) if own.is_some() => self.set_record(None, effects),
            (Stage::Unconfirmed(_), Some(_)) if own.is_none() && self.record != Record::Absent => {
                self.record_attempt(keys, ticket, effects);
            }
            (Stage::Due | Stage::Unconfirmed(_), _) => {}
        }
        // A holder leaves only after its attempt is gone, which would otherwise look abandoned.
        let is_done = self.is_recorded && !matches!(self.record, Record::Present(_));
        let waits = *stage == Stage::Due && !has_rejected;
        self.set_queued(waits || (ticket.is_some() && !is_done), effects);
        may_apply
    }

    /// Deletes the attempt of a command that was stopped during its try, unless it is a rejection.
    pub fn abandon_try<C>(&mut self, effects: &mut Vec<Effect<C>>) {
        if matches!(&self.record, Record::Present(attempt) if !attempt.is_rejected) {
            self.set_record(None, effects);
        }
    }

    /// Removes the attempts that have ended, and finds one that holds this instance back.
    fn review_attempts<C>(&mut self, keys: &KeyState<C>, effects: &mut Vec<Effect<C>>) {
        self.held_back_by = None;
        let Position::Holding(Turn { ticket, tickets_ahead, attempts, .. }) = &mut self.position
        else {
            return;
        };
        let is_ended = |stored: &mut StoredAttempt| relation(stored, keys) == Relation::Ended;
        let ended: Vec<_> = attempts.extract_if(.., is_ended).collect();
        if !ended.is_empty() {
            effects.push(Effect::Remove(ended));
        }
        let holds_back = |stored: &&StoredAttempt| {
            let attempt = &stored.attempt;
            let is_abandoned = attempt.ticket < *ticket && !tickets_ahead.contains(&attempt.ticket);
            (attempt.is_rejected || is_abandoned) && relation(stored, keys) == Relation::Current
        };
        self.held_back_by = attempts.iter().find(holds_back).map(|stored| shown(&stored.key));
    }

    /// Returns the instance's attempt, if that is about `keys`.
    fn own_attempt<C>(&self, keys: &KeyState<C>) -> Option<&Attempt> {
        let Record::Present(attempt) = &self.record else { return None };
        (attempt.version == keys.version && attempt.ranges == ranges_digest(keys))
            .then_some(attempt)
    }

    /// Records a try of `keys` with this ticket, or else their rejection.
    fn record_attempt<C>(
        &mut self,
        keys: &KeyState<C>,
        ticket: Option<i64>,
        effects: &mut Vec<Effect<C>>,
    ) {
        let attempt = Attempt {
            watcher: self.name.clone(),
            is_rejected: ticket.is_none(),
            revision: self.own_attempt(keys).map_or(keys.revision, |attempt| attempt.revision),
            version: keys.version,
            ranges: ranges_digest(keys),
            ticket: ticket.unwrap_or(0),
            baseline: self.baseline.filter(|revision| *revision < keys.revision),
        };
        self.set_record(Some(attempt), effects);
    }

    fn set_record<C>(&mut self, attempt: Option<Attempt>, effects: &mut Vec<Effect<C>>) {
        let record = attempt.clone().map_or(Record::Absent, Record::Present);
        if self.record != record {
            self.record = record;
            self.is_recorded = false;
            effects.push(Effect::Record(attempt));
        }
    }

    fn set_queued<C>(&mut self, is_queued: bool, effects: &mut Vec<Effect<C>>) {
        if is_queued == (self.position == Position::Outside) {
            self.position =
                if is_queued { Position::Waiting(String::new()) } else { Position::Outside };
            self.key.clear();
            self.problem = None;
            self.held_back_by = None;
            effects.push(Effect::Queue(is_queued));
        }
    }

    /// Returns what the instance reports about the lock. `None` unless it is in the queue.
    pub(super) fn status(&self, stage: &Stage) -> Option<(LockState, QueuePlace)> {
        let held_back_by = self.held_back_by.as_ref().filter(|_| *stage == Stage::Due);
        let (state, ahead) = match (&self.position, held_back_by) {
            (Position::Outside, _) => return None,
            (Position::Waiting(ahead), _) | (_, Some(ahead)) => (LockState::Waiting, ahead.clone()),
            (Position::Holding(_), None) => (LockState::Holding, String::new()),
        };
        let (lock, key, is_held_back) =
            (self.lock.clone(), self.key.clone(), held_back_by.is_some());
        Some((state, QueuePlace { lock, key, ahead, is_held_back }))
    }
}
