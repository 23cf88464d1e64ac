//! Drives the Store's engine: publishes states, responds to callers and sends events to watchers.
//!
//! The actor and the simulator share this driver. They differ only in [`StoreOutput`], the
//! interface to RaftNode.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use super::{
    ApplyBatch, LocalLeaseRequest, RemainingTtls, Subscribe, SubscribeError, SubscriptionId,
    TICKS_PER_SECOND,
    apply_timer::ApplyTimer,
    deferral::Space,
    discard_log::DiscardLog,
    engine::{
        Committed, LeaseEvent, LocalLeaseResponse, StatEvent, StoreEffect, StoreEngine, StoreInput,
    },
    range_subscribers::{RangeSubscriber, RangeSubscribers},
    watch_channel::{SubscriptionIdAllocator, WatchChannel},
};
use crate::{
    actors::{
        ascending_map::AscendingMap,
        mailbox::{ReplySender, wake_batch},
        proposal::{ProposeError, ProposeReply},
    },
    command::{Command, ProposalId, UnsupportedCommand},
    published::{PublishedState, TokenSession},
    storage::{mvcc::State, v2_tree::stats::V2Stats},
    types::{Index, Leadership, LeaseId, Term},
    wire::{LeaseRequest, LeaseState},
};

/// The Store's interface to RaftNode. No method may block.
pub trait StoreOutput {
    /// Tells a waiting RaftNode that all entries up to `index` are applied and published.
    fn applied(&mut self, index: Index);

    /// Proposes an internal command, ignoring the outcome.
    fn propose(&mut self, command: Command);

    /// Hashes the state in the background, for the comparison between members.
    fn hash_state(&mut self, state: State);

    /// Stops the process, because a committed entry cannot be applied.
    fn halt(&mut self, error: &UnsupportedCommand) -> !;
}

/// What a driver shares with other parts of the member.
pub struct StoreDriverConfig {
    /// Where the state is published.
    pub published: Arc<PublishedState>,
    /// The counters of `/v2/stats/store`.
    pub stats: Arc<V2Stats>,
    /// Measures batches.
    pub timer: ApplyTimer,
}

type SubscribeReply = ReplySender<Result<SubscriptionId, SubscribeError>>;

/// The mailbox-independent part of the Store; see the module documentation.
pub struct StoreDriver {
    engine: StoreEngine,
    published: Arc<PublishedState>,
    stats: Arc<V2Stats>,
    timer: ApplyTimer,
    discard_log: DiscardLog,
    /// Callers whose proposals are not applied yet.
    proposing: AscendingMap<ProposalId, ProposeReply>,
    /// Callers whose subscription the engine has not confirmed yet.
    subscribing: BTreeMap<SubscriptionId, (SubscribeReply, RangeSubscriber)>,
    range_subscribers: RangeSubscribers,
    ids: SubscriptionIdAllocator,
    /// The entries of the current batch that the engine has yet to apply.
    unapplied: Option<Vec<Committed>>,
}

impl StoreDriver {
    pub fn new(engine: StoreEngine, config: StoreDriverConfig) -> StoreDriver {
        let StoreDriverConfig { published, stats, timer } = config;
        StoreDriver {
            discard_log: DiscardLog::new(engine.state()),
            engine,
            published,
            stats,
            timer,
            proposing: AscendingMap::default(),
            subscribing: BTreeMap::new(),
            range_subscribers: RangeSubscribers::default(),
            ids: SubscriptionIdAllocator::default(),
            unapplied: None,
        }
    }

    pub fn engine(&self) -> &StoreEngine {
        &self.engine
    }

    /// Applies a batch of committed entries, and then frees its place in the `apply` mailbox.
    pub fn apply(&mut self, batch: ApplyBatch, output: &mut impl StoreOutput) {
        let ApplyBatch { entries, waiting, permit: _permit } = batch;
        self.proposing.extend(waiting);
        self.engine.set_oldest_awaited(self.proposing.first().map(|(id, _)| id));
        let (started, count) = (ApplyTimer::start(), entries.len());
        self.unapplied = Some(entries);
        while let Some(entries) = self.unapplied.take() {
            wake_batch::batch_wakes(|| self.handle(StoreInput::Apply(entries), output));
        }
        self.timer.batch_applied(started, count);
        self.published.memory.count_outside_versions(self.engine.state());
    }

    /// Reports a failed proposal to its caller.
    pub fn fail_proposal(&mut self, id: ProposalId, error: ProposeError) {
        if let Some(caller) = self.proposing.remove(id) {
            _ = caller.send(Err(error)); // the receiver may be dropped
        }
    }

    /// Replaces the state with that of a peer's snapshot.
    pub fn install(&mut self, state: State, output: &mut impl StoreOutput) {
        self.timer.metrics.installing_snapshot.set(1);
        self.published.sessions.snapshot_loaded(state.applied_index, &state);
        wake_batch::batch_wakes(|| self.handle(StoreInput::Install(Box::new(state)), output));
        self.timer.metrics.installing_snapshot.set(0);
    }

    /// Subscribes `caller` to the revisions that change a topic.
    pub fn subscribe(
        &mut self,
        Subscribe { topic, after, tag, channel }: Subscribe,
        caller: SubscribeReply,
        output: &mut impl StoreOutput,
    ) {
        let id = self.ids.for_channel(&channel);
        self.subscribing.insert(id, (caller, RangeSubscriber { tag, channel }));
        self.handle(StoreInput::Subscribe { id, topic, after }, output);
    }

    pub fn cancel(&mut self, id: SubscriptionId) {
        self.range_subscribers.remove(id);
        let effects = self.engine.handle(StoreInput::Cancel(id));
        debug_assert!(effects.is_empty(), "a subscription that ends changes nothing else");
    }

    /// Notifies a channel's watches that they have received all events so far.
    pub fn report_progress(&self, channel: &WatchChannel) {
        channel.mark(self.engine.state().revision);
    }

    /// Responds to lease requests as the leader; see [`StoreEngine::handle_lease_requests`].
    pub fn handle_lease_requests(
        &mut self,
        LocalLeaseRequest { term, requests }: LocalLeaseRequest,
    ) -> Option<Vec<LocalLeaseResponse>> {
        let responses = self.engine.handle_lease_requests(term, &requests);
        let renewed = requests.iter().zip(responses.iter().flatten()).filter(|(request, r)| {
            matches!(request, LeaseRequest::Renew(_)) && r.state != LeaseState::NotFound
        });
        self.timer.metrics.leases.renewed.inc_by(renewed.count() as u64);
        responses
    }

    /// See [`StoreEngine::checkpoint_leases`].
    pub fn checkpoint_leases(&mut self, term: Term) -> RemainingTtls {
        self.engine.checkpoint_leases(term)
    }

    /// Returns all v3 leases, each with the tick at which it expires.
    pub fn lease_expiries(&self) -> Vec<(u64, LeaseId)> {
        self.engine.lease_expiries()
    }

    /// Accounts for ticks that were not sent. The lease clocks ignore them, because any lease was
    /// granted afterward.
    pub fn skip_ticks(&mut self, count: u64) {
        self.engine.skip_ticks(count);
        self.discard_log.skip_ticks(count);
    }

    /// Handles a 100 ms tick, which has `waited` in the mailbox.
    pub fn tick(&mut self, waited: Duration, output: &mut impl StoreOutput) {
        self.engine.set_tick_wait((waited * TICKS_PER_SECOND as u32).as_secs());
        let Leadership { leader, term } = self.published.raft.leadership();
        let is_leader = leader == Some(self.published.identity.member_id)
            && !self.published.obstacles.lacks_write_quorum.load(Ordering::Relaxed);
        let memory = &self.published.memory;
        let wanted = memory.wanted_bytes.swap(0, Ordering::Relaxed);
        let space = Space {
            capacity: memory.size_at_capacity(self.engine.state(), wanted),
            is_short: wanted > 0 || memory.policy().is_near_limit,
        };
        self.engine.set_space(self.published.store_limit(), space);
        self.handle(StoreInput::Tick { is_leader, term }, output);
        let (gauge, is_shortened) =
            (&self.timer.metrics.memory.history_shortened, self.engine.is_history_shortened());
        if is_shortened && gauge.get() == 0 {
            tracing::warn!(
                history_bytes = self.engine.state().history_bytes(),
                "history is too large for its retention and is compacted earlier; raise \
                 history-bytes-max if it is set, and quota-backend-bytes or the memory otherwise"
            );
        }
        gauge.set(is_shortened.into());
        self.discard_log.tick(self.engine.state());
        self.published.memory.count_outside_versions(self.engine.state());
    }

    /// See [`StoreEngine::relocate_keys`].
    pub fn relocate_keys(&mut self, before: Option<Bytes>) -> Option<Bytes> {
        let next = self.engine.relocate_keys(before);
        self.publish(); // the published state would keep the originals in memory
        next
    }

    fn handle(&mut self, input: StoreInput, output: &mut impl StoreOutput) {
        for effect in self.engine.handle(input) {
            self.perform(effect, output);
        }
    }

    fn perform(&mut self, effect: StoreEffect, output: &mut impl StoreOutput) {
        match effect {
            StoreEffect::Publish => self.publish(),
            StoreEffect::Respond(id, applied) => {
                if let Some(caller) = self.proposing.remove(id) {
                    _ = caller.send(Ok(applied)); // the receiver may be dropped
                }
            }
            StoreEffect::Applied(index) => {
                let status = &self.published.raft;
                status.pending.store(self.proposing.len() as u64, Ordering::Relaxed);
                if status.set_applied(index) {
                    output.applied(index);
                }
            }
            StoreEffect::Subscribed(id, result) => {
                let Some((caller, subscriber)) = self.subscribing.remove(&id) else { return };
                if result.is_ok() {
                    self.range_subscribers.insert(id, subscriber);
                }
                if caller.send(result.map(|()| id)).is_err() {
                    self.cancel(id); // the receiver was dropped
                }
            }
            StoreEffect::EndSubscriptions(ids) => {
                for id in ids {
                    if let Some(RangeSubscriber { tag, channel }) =
                        self.range_subscribers.remove(id)
                    {
                        channel.end(tag); // the owner resumes from history, if available
                    }
                }
            }
            StoreEffect::Notify { record, mut of_keys, of_paths } => {
                self.timer.metrics.watch_events.inc_by(of_keys.len() as u64);
                of_keys.extend(of_paths);
                for id in self.range_subscribers.notify(of_keys, &record) {
                    self.cancel(id);
                }
            }
            StoreEffect::Propose(command) => output.propose(command),
            StoreEffect::HashState(state) => output.hash_state(state),
            StoreEffect::Login { user, token, auth_revision, time } => {
                self.published.sessions.add(
                    token,
                    TokenSession { user: user.into(), auth_revision },
                    time,
                );
            }
            StoreEffect::RevokeToken(token) => self.published.sessions.revoke(token),
            StoreEffect::Count(event) => self.count(event),
            StoreEffect::Resume(entries) => self.unapplied = Some(entries),
            StoreEffect::Halt(error) => output.halt(&error),
        }
    }

    fn publish(&mut self) {
        let started = ApplyTimer::start();
        let state = self.engine.state();
        let before = self.published.state.swap(Arc::new(state.clone()));
        self.published.revision.send_replace(state.revision);
        let stamp = state.auth().stamp();
        if before.auth().stamp() != stamp {
            self.published.auth_stamp.send_replace(stamp); // rare: it wakes all streams
            self.range_subscribers.all().for_each(|channel| channel.recheck());
        }
        self.timer.state_published(started, &before, state);
        let is_changed = !Arc::ptr_eq(before.membership(), state.membership());
        if is_changed && self.published.is_leader() {
            self.timer.count_promotions(&before, state);
        }
    }

    fn count(&self, event: StatEvent) {
        let leases = &self.timer.metrics.leases;
        match event {
            StatEvent::Write(op, succeeded) => self.stats.count_write(&op, succeeded),
            StatEvent::Expired(count) => {
                self.stats.expires.fetch_add(count as u64, Ordering::Relaxed);
            }
            StatEvent::Lease(LeaseEvent::Granted(ttl)) => {
                leases.granted.inc();
                leases.ttl_seconds.observe(ttl as f64);
            }
            StatEvent::Lease(LeaseEvent::Revoked) => leases.revoked.inc(),
            StatEvent::Lease(LeaseEvent::Expired(count)) => leases.expired.inc_by(count as u64),
        }
    }
}
