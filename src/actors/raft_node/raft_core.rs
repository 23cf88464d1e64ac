//! The only access to the `raft` crate's node.
//!
//! The engine extends the protocol through parts of the crate that are public but not a stable
//! interface: its timers, progress, outgoing queue and hidden methods. Each such use is a named
//! method here, and Cargo.toml pins the crate's version. Review this file when upgrading it.

use std::mem;

use raft::{
    Config, Error, GetEntriesContext, INVALID_ID, Progress, ProgressState, RawNode, ReadState,
    Ready, SnapshotStatus, StateRole,
    eraftpb::{ConfChangeV2, Entry, Message, MessageType},
};

use super::log::{CAPACITY_KEPT, LogStorage};
use crate::wire::check::{self, Verdict};

/// The size up to which an append is filled with entries.
pub(super) const APPEND_BYTES_MAX: u64 = 1 << 20;
/// The number of appends in flight to one peer.
pub(super) const APPENDS_IN_FLIGHT_MAX: usize = 256;
/// The same for appends that are at least half full. More would overflow the send buffer of a slow
/// link, after which everything in that buffer is sent again.
const LARGE_APPENDS_IN_FLIGHT_MAX: usize = 8;

/// The position of a log's last entry. A greater value means a more up-to-date log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogEnd {
    pub term: u64,
    pub index: u64,
}

/// The crate's node. Members are identified by the crate's plain numbers.
pub(super) struct RaftCore(RawNode<LogStorage>);

/// The crate's documented interface.
impl RaftCore {
    pub fn new(config: &Config, log: LogStorage, logger: &slog::Logger) -> Result<Self, Error> {
        RawNode::new(config, log, logger).map(RaftCore)
    }

    pub fn tick(&mut self) {
        self.0.tick();
    }

    /// Steps a peer's message. The crate ignores some, for example those of a removed member.
    pub fn step(&mut self, message: Message) {
        _ = self.0.step(message);
    }

    pub fn campaign(&mut self) {
        _ = self.0.campaign(); // a local message is never rejected
    }

    pub fn read_index(&mut self, context: Vec<u8>) {
        self.0.read_index(context);
    }

    pub fn transfer_leader(&mut self, to: u64) {
        self.0.transfer_leader(to);
    }

    pub fn report_snapshot(&mut self, peer: u64, status: SnapshotStatus) {
        self.0.report_snapshot(peer, status);
    }

    pub fn set_announces_commits(&mut self, announces: bool) {
        self.0.skip_bcast_commit(!announces);
    }

    pub fn has_ready(&self) -> bool {
        self.0.has_ready()
    }

    pub fn ready(&mut self) -> Ready {
        self.0.ready()
    }

    pub fn advance_append_async(&mut self, ready: Ready) {
        self.0.advance_append_async(ready);
        // The crate would keep the memory of its largest batch.
        self.0.raft.raft_log.unstable.entries.shrink_to(CAPACITY_KEPT);
    }

    pub fn on_persist_ready(&mut self, number: u64) {
        self.0.on_persist_ready(number);
    }

    pub fn advance_apply_to(&mut self, index: u64) {
        self.0.advance_apply_to(index);
    }

    /// Applies a membership change that [`crate::storage::mvcc::Membership`] has found valid.
    pub fn apply_conf_change(&mut self, change: &ConfChangeV2) {
        match self.0.apply_conf_change(change) {
            Ok(conf_state) => self.mut_store().set_conf_state(conf_state),
            Err(error) => panic!("the crate rejected a valid membership change: {error}"),
        }
    }

    pub fn store(&self) -> &LogStorage {
        self.0.store()
    }

    pub fn mut_store(&mut self) -> &mut LogStorage {
        self.0.mut_store()
    }

    /// Returns the node, for tests that check invariants.
    pub fn raw(&self) -> &RawNode<LogStorage> {
        &self.0
    }
}

/// The role, term and timers.
impl RaftCore {
    pub fn term(&self) -> u64 {
        self.0.raft.term
    }

    pub fn vote(&self) -> u64 {
        self.0.raft.vote
    }

    pub fn role(&self) -> StateRole {
        self.0.raft.state
    }

    pub fn leader(&self) -> Option<u64> {
        Some(self.0.raft.leader_id).filter(|&id| id != INVALID_ID)
    }

    /// Returns the member to which leadership is being transferred.
    pub fn transferee(&self) -> Option<u64> {
        self.0.raft.lead_transferee
    }

    pub fn is_voter(&self) -> bool {
        self.0.raft.promotable()
    }

    pub fn is_sole_voter(&self) -> bool {
        self.is_voter() && self.0.raft.prs().is_singleton()
    }

    pub fn has_pre_vote(&self) -> bool {
        self.0.raft.pre_vote
    }

    #[cfg(test)]
    pub fn set_pre_vote(&mut self, has_pre_vote: bool) {
        self.0.raft.pre_vote = has_pre_vote;
    }

    /// Becomes a follower in `term`, and restarts the election timer.
    pub fn become_follower(&mut self, term: u64, leader: Option<u64>) {
        self.0.raft.become_follower(term, leader.unwrap_or(INVALID_ID));
    }

    /// Becomes a follower without a leader in the current term.
    pub fn step_down(&mut self) {
        self.become_follower(self.term(), None);
    }

    /// Returns the ticks since the election timer was restarted.
    pub fn election_elapsed(&self) -> usize {
        self.0.raft.election_elapsed
    }

    pub fn set_election_elapsed(&mut self, ticks: usize) {
        self.0.raft.election_elapsed = ticks;
    }

    /// Replaces the timeout that the crate has drawn from its own random number generator.
    pub fn set_election_timeout(&mut self, ticks: usize) {
        self.0.raft.set_randomized_election_timeout(ticks);
    }

    /// Advances the election timer so that at most `ticks` remain.
    pub fn campaign_within(&mut self, ticks: usize) {
        let elapsed = self.0.raft.randomized_election_timeout().saturating_sub(ticks);
        self.set_election_elapsed(elapsed.max(self.election_elapsed()));
    }

    /// Returns whether the next tick would start a campaign.
    pub fn is_campaign_due(&self) -> bool {
        self.role() != StateRole::Leader
            && self.is_voter()
            && self.election_elapsed() + 1 >= self.0.raft.randomized_election_timeout()
    }

    /// Returns whether a message may be stepped; see [`check::check_state`].
    pub fn check(&self, message: &Message, is_writing: bool) -> Verdict {
        check::check_state(&self.0.raft, message, is_writing)
    }
}

/// The log, including the part that no Ready has taken yet.
impl RaftCore {
    pub fn first_index(&self) -> u64 {
        self.0.raft.raft_log.first_index()
    }

    pub fn last_index(&self) -> u64 {
        self.0.raft.raft_log.last_index()
    }

    pub fn log_end(&self) -> LogEnd {
        LogEnd { term: self.0.raft.raft_log.last_term(), index: self.last_index() }
    }

    /// Returns the last index that is durable on this member.
    pub fn persisted(&self) -> u64 {
        self.0.raft.raft_log.persisted
    }

    pub fn committed(&self) -> u64 {
        self.0.raft.raft_log.committed
    }

    /// Returns the index and term of the last committed entry.
    pub fn commit_info(&self) -> (u64, u64) {
        self.0.raft.raft_log.commit_info()
    }

    pub fn has_committed_in_term(&self) -> bool {
        self.0.raft.commit_to_current_term()
    }

    /// Returns whether the leader's log may have a membership change that is not applied.
    pub fn has_pending_change(&self) -> bool {
        self.0.raft.has_pending_conf()
    }

    /// Returns whether a received snapshot is waiting for the next Ready.
    pub fn has_snapshot_to_install(&self) -> bool {
        self.0.snap().is_some()
    }

    /// Returns whether a received snapshot has been accepted but not yet applied.
    pub fn is_installing(&self) -> bool {
        check::is_installing(&self.0.raft.raft_log)
    }

    /// Returns the entries after `index`, or `None` if some are not in memory.
    pub fn entries_after(&self, index: u64) -> Option<Vec<Entry>> {
        let is_in_memory = index >= self.store().offset().0 && index + 1 >= self.first_index();
        let context = GetEntriesContext::empty(false);
        is_in_memory.then(|| self.0.raft.raft_log.entries(index + 1, None, context).ok())?
    }

    /// Appends entries as the leader. Returns false, and does nothing, during a leadership transfer
    /// or if too much is uncommitted.
    pub fn propose(&mut self, entries: Vec<Entry>) -> bool {
        let (msg_type, from) = (MessageType::MsgPropose, self.0.raft.id);
        let message = Message { msg_type, from, entries: entries.into(), ..Message::default() };
        self.0.raft.step(message).is_ok()
    }
}

/// The leader's view of the other members.
impl RaftCore {
    pub fn progress(&self, peer: u64) -> Option<&Progress> {
        self.0.raft.prs().get(peer)
    }

    /// Returns the other members with their progress, in no particular order.
    pub fn peers(&self) -> impl Iterator<Item = (u64, &Progress)> {
        let all = self.0.raft.prs().iter().map(|(&id, progress)| (id, progress));
        all.filter(|&(id, _)| id != self.0.raft.id)
    }

    /// Limits the bytes in flight to a peer that is sent an append of `bytes`. The crate only counts
    /// appends.
    pub fn limit_large_appends(&mut self, peer: u64, bytes: usize) {
        if bytes as u64 >= APPEND_BYTES_MAX / 2 {
            self.limit_appends_to(peer, LARGE_APPENDS_IN_FLIGHT_MAX);
        } else if self.progress(peer).is_some_and(|it| it.next_idx > self.last_index()) {
            self.limit_appends_to(peer, APPENDS_IN_FLIGHT_MAX);
        }
    }

    /// Limits the number of appends in flight to a peer.
    pub fn limit_appends_to(&mut self, peer: u64, count: usize) {
        self.0.raft.adjust_max_inflight_msgs(peer, count.clamp(2, APPENDS_IN_FLIGHT_MAX));
    }

    /// Probes an unreachable peer, and stops counting its earlier acknowledgements.
    pub fn report_unreachable(&mut self, peer: u64) {
        self.0.report_unreachable(peer);
        if self.role() == StateRole::Leader
            && let Some(progress) = self.0.raft.mut_prs().get_mut(peer)
        {
            progress.matched = 0;
        }
    }

    /// Counts a peer toward the leader's next check of its quorum.
    pub fn mark_active(&mut self, peer: u64) {
        if let Some(progress) = self.0.raft.mut_prs().get_mut(peer) {
            progress.recent_active = true;
        }
    }

    /// Forgets a peer's acknowledgements, and sends it the entries after `index` unless it is
    /// receiving a snapshot. Returns false if the peer is not a member.
    pub fn resend_after(&mut self, peer: u64, index: u64) -> bool {
        let next = index.min(self.last_index()) + 1;
        let Some(progress) = self.0.raft.mut_prs().get_mut(peer) else { return false };
        progress.matched = 0;
        progress.recent_active = true;
        if progress.state != ProgressState::Snapshot {
            progress.become_probe();
            progress.next_idx = next;
            self.send_append(peer);
        }
        true
    }

    /// Resumes replication to a peer that has the whole log. The crate ends a probe only when a new
    /// entry is acknowledged, which in an idle cluster never happens.
    pub fn end_needless_probe(&mut self, peer: u64) {
        let last = self.last_index();
        if let Some(progress) = self.0.raft.mut_prs().get_mut(peer)
            && progress.state == ProgressState::Probe
            && progress.matched == last
        {
            progress.become_replicate();
        }
    }

    pub fn send_append(&mut self, peer: u64) {
        self.0.raft.send_append(peer);
    }

    pub fn send_timeout_now(&mut self, peer: u64) {
        self.0.raft.send_timeout_now(peer);
    }
}

/// The output that the next Ready would carry.
impl RaftCore {
    pub fn queue_len(&self) -> usize {
        self.0.raft.msgs.len()
    }

    /// Returns the outgoing messages that follow the first `start`.
    pub fn queued_from(&mut self, start: usize) -> &mut [Message] {
        self.0.raft.msgs.get_mut(start..).unwrap_or_default()
    }

    /// Removes and returns the selected outgoing messages among those after the first `start`.
    pub fn take_queued(&mut self, start: usize, select: impl Fn(&Message) -> bool) -> Vec<Message> {
        self.0.raft.msgs.extract_if(start.., |message| select(message)).collect()
    }

    /// Removes and returns the read indexes that have been confirmed.
    pub fn take_read_states(&mut self) -> Vec<ReadState> {
        mem::take(&mut self.0.raft.read_states)
    }
}
