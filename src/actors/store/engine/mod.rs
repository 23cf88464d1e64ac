//! The Store's state machine: applies batches to the state and matches changes to watchers.
//!
//! On the leader, it also decides which leases and trials have expired, and how much history to compact. Time
//! advances with [`StoreInput::Tick`].

mod leases;

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use smallvec::SmallVec;

use super::{
    SubscribeError, SubscriptionId, TICKS_PER_SECOND,
    compactor::{Compactor, HistorySize, MEASURED_CHANGES_MAX, revision_sizes},
    deferral::Space,
    lessor::Lessor,
    range_hub::RangeHub,
    trial_timers::TrialTimers,
    v3_lessor::V3Lessor,
};
use crate::{
    command::{
        AlarmKind, AuthChange, Command, Proposal, ProposalId, TokenHash, UnsupportedCommand, V2Op,
        V3Command, V3Op,
    },
    storage::{
        apply::Applied,
        current_entry::CurrentEntry,
        mvcc::{
            State,
            record::RevisionRecord,
            watch::{DeliveryMode, SharedRecord, Topic, WatchPattern},
        },
        v3::V3Applied,
    },
    types::{Index, MemberId, Revision, Term, UnixNanos},
};
pub use leases::LocalLeaseResponse;
use leases::{lessor_of, v3_lessor_of};

/// A committed log entry.
#[derive(Clone, Debug)]
pub struct Committed {
    pub index: Index,
    pub term: Term,
    /// An encoded [`Proposal`]. Empty for a no-op entry.
    pub data: Bytes,
}

/// An event that the engine handles.
#[derive(Debug)]
pub enum StoreInput {
    /// Apply entries, in order.
    Apply(Vec<Committed>),
    /// Replace the state with that of a peer's snapshot.
    Install(Box<State>),
    /// Subscribe to the revisions that change a topic.
    Subscribe {
        /// A fresh id.
        id: SubscriptionId,
        topic: Topic,
        /// Only later revisions are sent.
        after: Revision,
    },
    Cancel(SubscriptionId),
    /// 100 ms have elapsed.
    Tick {
        /// Whether this member is the leader, and can commit.
        is_leader: bool,
        term: Term,
    },
}

/// An action for the driver to execute. Effects must be executed in order.
#[derive(Debug)]
pub enum StoreEffect {
    /// Publish the new state, before any caller or watcher is notified.
    Publish,
    /// Respond to a local caller.
    Respond(ProposalId, Applied),
    /// Tell RaftNode that all entries up to this one are applied.
    Applied(Index),
    /// Respond to a [`StoreInput::Subscribe`].
    Subscribed(SubscriptionId, Result<(), SubscribeError>),
    /// End subscriptions as if they were slow, because history has a gap after their last event, or
    /// this member's data must not be served.
    EndSubscriptions(Vec<SubscriptionId>),
    /// Send a revision to the subscribers of keys and of v2 paths.
    Notify {
        record: Arc<SharedRecord>,
        of_keys: Vec<SubscriptionId>,
        of_paths: Vec<SubscriptionId>,
    },
    /// Propose a command, ignoring the outcome.
    Propose(Command),
    /// Hash the state, for the comparison between members.
    HashState(State),
    /// Store a user's token.
    Login {
        user: String,
        token: TokenHash,
        /// The auth revision at which the password was checked.
        auth_revision: u64,
        /// The time of the login, by the proposer's clock.
        time: UnixNanos,
    },
    /// Reject a token from now on.
    RevokeToken(TokenHash),
    Count(StatEvent),
    /// Pass the rest of a batch to [`StoreInput::Apply`], before any other input.
    Resume(Vec<Committed>),
    /// Stop the process: a committed entry cannot be applied. No input may follow.
    Halt(UnsupportedCommand),
}

/// An event that `/v2/stats/store` or `/metrics` counts.
#[derive(Clone, Debug, PartialEq)]
pub enum StatEvent {
    /// A v2 write, and whether it succeeded.
    Write(V2Op, bool),
    /// The number of keys and directories that expired.
    Expired(usize),
    /// A v3 lease event.
    Lease(LeaseEvent),
}

/// A v3 lease event that `/metrics` counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// A lease was granted, with this TTL in seconds.
    Granted(u64),
    /// A lease has ended for any reason.
    Revoked,
    /// This many leases expired according to this member's clock.
    Expired(usize),
}

/// The keyspace with its watchers and leases; see the module documentation.
#[derive(Debug)]
pub struct StoreEngine {
    member: MemberId,
    /// The oldest proposal of this member for which a caller waits, if there is one.
    oldest_awaited: Option<ProposalId>,
    state: State,
    /// The subscriptions to keys.
    keys: RangeHub,
    /// The subscriptions to v2 paths, by the keys that they may concern.
    paths: RangeHub,
    patterns: BTreeMap<SubscriptionId, WatchPattern>,
    lessor: Lessor,
    v3_lessor: V3Lessor,
    trial_timers: TrialTimers,
    /// When this member started.
    started: UnixNanos,
    /// Whether it has applied a lease checkpoint that was proposed since then, or received a
    /// snapshot, which can contain one.
    has_new_checkpoint: bool,
    /// See [`Self::set_tick_wait`].
    tick_wait: u64,
    compactor: Compactor,
}

/// The number of compacted revisions freed per tick, in addition to those freed per batch. This
/// takes about two milliseconds.
const FREE_PER_TICK: usize = 2000;

/// The growth of the history at which a batch is interrupted to free compacted revisions. The size
/// of the entries does not limit it: a refresh of a few bytes copies a whole value. The same limit
/// applies to the values that the reverts of trials copy.
const BATCH_GROWTH_BYTES_MAX: u64 = 4 << 20;

/// The maximum number of revisions replayed to a new subscription. A subscriber that is
/// further behind must read history itself.
const REPLAY_MAX: u64 = 256;

impl StoreEngine {
    /// Creates an engine with this state. `now` determines each v2 lease's remaining time, capped
    /// at its TTL. v3 lease timers start when a member becomes the leader.
    pub fn new(member: MemberId, state: State, compactor: Compactor, now: UnixNanos) -> Self {
        let lessor = lessor_of(&state, |lease| {
            let left_nanos = lease.expires.0.saturating_sub(now.0);
            let left_ticks = left_nanos.div_ceil(1_000_000_000 / TICKS_PER_SECOND);
            left_ticks.min(lease.ttl.saturating_mul(TICKS_PER_SECOND))
        });
        let v3_lessor = v3_lessor_of(&state, V3Lessor::default());
        let (keys, paths, patterns) = Default::default();
        StoreEngine {
            member,
            oldest_awaited: Some(ProposalId(0)),
            state,
            keys,
            paths,
            patterns,
            lessor,
            v3_lessor,
            trial_timers: TrialTimers::default(),
            started: now,
            has_new_checkpoint: false,
            tick_wait: 0,
            compactor,
        }
    }

    /// Sets the checkpoint interval of v3 leases, in ticks.
    #[must_use]
    pub fn with_checkpoints(mut self, ticks: u64) -> Self {
        self.v3_lessor = v3_lessor_of(&self.state, V3Lessor::with_checkpoints(ticks));
        self
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Sets the oldest proposal for which a caller waits. Older ones, such as those from before a
    /// restart, get no response.
    pub fn set_oldest_awaited(&mut self, id: Option<ProposalId>) {
        self.oldest_awaited = id;
    }

    /// Returns the number of subscriptions to v2 paths.
    pub fn watchers(&self) -> usize {
        self.patterns.len()
    }

    /// See [`Compactor::set_space`].
    pub fn set_space(&mut self, store_limit: Option<u64>, space: Space) {
        self.compactor.set_space(store_limit, space);
    }

    /// Returns whether a size limit has recently cut the history shorter than its retention.
    pub fn is_history_shortened(&self) -> bool {
        self.compactor.has_shortened()
    }

    /// Performs a step of defragmentation: frees compacted revisions if there are any, and otherwise
    /// calls [`State::relocate_keys`]. Returns the argument of the next step.
    pub fn relocate_keys(&mut self, before: Option<Bytes>) -> Option<Bytes> {
        if !self.state.has_revisions_to_free() {
            return self.state.relocate_keys(before.as_deref());
        }
        self.state.free_compacted(FREE_PER_TICK);
        Some(before.unwrap_or_default()) // no key is empty
    }

    pub fn handle(&mut self, input: StoreInput) -> Vec<StoreEffect> {
        match input {
            StoreInput::Apply(entries) => self.apply(entries),
            StoreInput::Install(state) => self.install(*state),
            StoreInput::Subscribe { id, topic, after } => self.subscribe(id, topic, after),
            StoreInput::Cancel(id) => {
                let is_path = self.patterns.remove(&id).is_some();
                if is_path { &mut self.paths } else { &mut self.keys }.remove(id);
                Vec::new()
            }
            StoreInput::Tick { is_leader, term } => self.tick(is_leader, term),
        }
    }

    fn apply(&mut self, mut entries: Vec<Committed>) -> Vec<StoreEffect> {
        let mut effects = Vec::with_capacity(entries.len() + 2);
        effects.push(StoreEffect::Publish);
        let mut records: SmallVec<Arc<RevisionRecord>, 64> = SmallVec::new();
        let (history_bytes, mut count) = (self.state.history_bytes(), entries.len());
        let trial_bytes = self.state.trials().size_bytes();
        for (at, entry) in entries.iter().enumerate() {
            let can_free_history = self.state.has_revisions_to_free()
                && self.state.history_bytes() > history_bytes + BATCH_GROWTH_BYTES_MAX;
            // The published state keeps the previous values that reverts have copied.
            let can_free_trials =
                trial_bytes > self.state.trials().size_bytes() + BATCH_GROWTH_BYTES_MAX;
            if can_free_history || can_free_trials {
                count = at;
                break;
            }
            let proposal = match Proposal::decode_entry(entry.index, &entry.data) {
                Ok(proposal) => proposal,
                Err(error) => return vec![StoreEffect::Halt(error)],
            };
            let revision_before = self.state.revision;
            let is_awaited = proposal.as_ref().is_some_and(|proposal| {
                proposal.member == self.member
                    && self.oldest_awaited.is_some_and(|oldest| proposal.id >= oldest)
            });
            let apply = if is_awaited { State::apply } else { State::replay };
            let outcome = apply(&mut self.state, entry.index, entry.term, proposal.as_ref());
            // Updating the lease timers is a part of applying the entry too.
            let _current =
                CurrentEntry::enter(entry.index, entry.term, revision_before, proposal.as_ref());
            self.update_clocks(&outcome.leases, &mut effects);
            if let Some(proposal) = &proposal {
                self.handle_leader_command(proposal, entry.term, &outcome, &mut effects);
            }
            records.extend(outcome.records);
            let Some(proposal) = proposal else { continue };
            match (proposal.command, &outcome.applied) {
                (Command::V2(command), applied) => {
                    let worked = matches!(applied, Applied::V2(Ok(_)));
                    effects.push(StoreEffect::Count(StatEvent::Write(command.op, worked)));
                }
                (Command::RaiseRevision { .. }, _) if self.state.revision > revision_before => {
                    effects.push(self.end_all());
                }
                (_, Applied::Checkpoint) => {
                    effects.push(StoreEffect::HashState(self.state.clone()));
                }
                (
                    Command::V3(V3Command {
                        op: V3Op::Auth(AuthChange::Login { user, token, auth_revision }),
                        ..
                    }),
                    Applied::V3(V3Applied { result: Ok(_), .. }),
                ) => {
                    let time = proposal.time;
                    effects.push(StoreEffect::Login { user, token, auth_revision, time });
                }
                (Command::RevokeToken { token }, _) => {
                    effects.push(StoreEffect::RevokeToken(token));
                }
                (Command::Expire { .. }, Applied::Expired(count)) => {
                    effects.push(StoreEffect::Count(StatEvent::Expired(*count)));
                }
                _ => {}
            }
            if is_awaited {
                effects.push(StoreEffect::Respond(proposal.id, outcome.applied));
            }
        }
        effects.push(StoreEffect::Applied(self.state.applied_index));
        if self.is_corrupt() {
            effects.push(self.end_all());
        }
        for record in &records {
            self.notify(record, &mut effects);
        }
        // An entry that expires leases creates a revision for each of them.
        self.state.free_compacted(2 * count.max(records.len()) + 16);
        if count < entries.len() {
            // The oldest revisions may be far smaller than the new ones.
            while self.state.history_bytes() > history_bytes && self.state.has_revisions_to_free() {
                self.state.free_compacted(FREE_PER_TICK);
            }
            entries.drain(..count);
            effects.push(StoreEffect::Resume(entries));
        }
        effects
    }

    /// Replaces the state. Watchers never see a gap: they either get the missed events from the new
    /// state's history or are ended. Known leases keep their remaining time. Others get their full
    /// TTL, because no lease may expire early.
    fn install(&mut self, state: State) -> Vec<StoreEffect> {
        let before = mem::replace(&mut self.state, state);
        assert!(
            self.state.applied_index >= before.applied_index,
            "a snapshot of {} cannot replace the state of {}",
            self.state.applied_index,
            before.applied_index,
        );
        let counted = mem::take(&mut self.lessor);
        self.lessor = lessor_of(&self.state, |lease| {
            let known = before.lease(lease.id).is_some_and(|known| known.expires == lease.expires);
            let left = counted.left(lease.id).filter(|_| known);
            left.unwrap_or(lease.ttl.saturating_mul(TICKS_PER_SECOND))
        });
        let empty = V3Lessor::with_checkpoints(self.v3_lessor.checkpoint_ticks());
        self.v3_lessor = v3_lessor_of(&self.state, empty);
        self.has_new_checkpoint = true;
        let mut effects =
            vec![StoreEffect::Publish, StoreEffect::Applied(self.state.applied_index)];
        if self.state.compacted > before.revision || self.is_corrupt() {
            effects.push(self.end_all());
            return effects;
        }
        let state = self.state.clone();
        for record in state.history_from(before.revision.next()) {
            self.notify(record, &mut effects);
        }
        effects
    }

    fn notify(&mut self, record: &Arc<RevisionRecord>, effects: &mut Vec<StoreEffect>) {
        let of_keys = self.keys.notify(record);
        let mut of_paths = self.paths.notify_keys(record.revision, record.paths());
        of_paths.retain(|id| self.patterns[id].has_event(record, DeliveryMode::Live));
        if !of_keys.is_empty() || !of_paths.is_empty() {
            let record = SharedRecord::new(Arc::clone(record));
            effects.push(StoreEffect::Notify { record, of_keys, of_paths });
        }
    }

    fn end_all(&mut self) -> StoreEffect {
        self.patterns.clear();
        StoreEffect::EndSubscriptions([self.paths.clear(), self.keys.clear()].concat())
    }

    /// Returns whether this member's data has diverged from the other members'. If so, it is not
    /// served to watchers.
    fn is_corrupt(&self) -> bool {
        let alarms = self.state.alarms();
        !alarms.is_empty() && alarms.contains(&(self.member, AlarmKind::Corrupt))
    }

    fn subscribe(&mut self, id: SubscriptionId, topic: Topic, after: Revision) -> Vec<StoreEffect> {
        let behind = self.state.revision.0.saturating_sub(after.0);
        let error = if self.is_corrupt() {
            Some(SubscribeError::Corrupt)
        } else if after < self.state.compacted || behind > REPLAY_MAX {
            Some(SubscribeError::Behind)
        } else {
            None
        };
        if let Some(error) = error {
            return vec![StoreEffect::Subscribed(id, Err(error))];
        }
        let mut effects = vec![StoreEffect::Subscribed(id, Ok(()))];
        let missed = self.state.history_from(after.next());
        for record in missed.filter(|record| topic.is_changed_by(record, DeliveryMode::Live)) {
            let (of_keys, of_paths) = match topic {
                Topic::Keys(_) => (vec![id], Vec::new()),
                Topic::Path(_) => (Vec::new(), vec![id]),
            };
            let record = SharedRecord::new(Arc::clone(record));
            effects.push(StoreEffect::Notify { record, of_keys, of_paths });
        }
        let after = after.max(self.state.revision);
        match topic {
            Topic::Keys(keys) => self.keys.add(id, keys, after),
            Topic::Path(pattern) => {
                self.paths.add(id, pattern.keys(), after);
                self.patterns.insert(id, pattern);
            }
        }
        effects
    }

    /// See [`Compactor::skip_ticks`].
    pub fn skip_ticks(&mut self, count: u64) {
        self.compactor.skip_ticks(count);
    }

    fn tick(&mut self, is_leader: bool, term: Term) -> Vec<StoreEffect> {
        let mut effects = Vec::new();
        self.tick_leases(is_leader, term, &mut effects);
        if is_leader {
            let expiries = self.trial_timers.tick(term, &self.state);
            effects.extend(expiries.into_iter().map(StoreEffect::Propose));
        }
        let size = HistorySize {
            revision: self.state.revision,
            compacted: self.state.compacted,
            // Compacted revisions count as history until they are freed. The size limit must ignore
            // them, or it would keep compacting further.
            bytes: if self.state.has_revisions_to_free() { 0 } else { self.state.history_bytes() },
            live_bytes: self.state.size_bytes() - self.state.history_bytes(),
        };
        let oldest = revision_sizes(&self.state, MEASURED_CHANGES_MAX);
        if let Some(revision) = self.compactor.tick(size, oldest, is_leader) {
            effects.push(StoreEffect::Propose(Command::Compact { revision }));
        }
        if self.state.has_revisions_to_free() {
            self.state.free_compacted(FREE_PER_TICK);
            effects.push(StoreEffect::Publish); // the published state would keep them in memory
        }
        effects
    }
}

#[cfg(test)]
mod tests;
