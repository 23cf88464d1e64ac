//! Bounds the entries that are committed but not applied, and moves leadership away from a Store
//! that has stopped.
//!
//! While the backlog is full, proposals and appends wait here, which Raft cannot tell from a slow
//! network. Ticks, heartbeats, votes and read indexes continue, and so do v2 refreshes.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Entry, Message, MessageType};

use super::{super::proposals::is_refresh, Notice, ProposeError, RaftEngine, RaftInput};
use crate::{
    types::{Index, MemberId},
    wire::heartbeat::applied_index,
};

/// The most messages that wait for room. Their senders repeat those that are dropped.
const HELD_MAX: usize = 1024;
/// The number of entries by which v2 refreshes may exceed the limit on the backlog.
const REFRESHES_MAX: usize = 1 << 16;
/// The election timeouts for which another voter must be ahead of a leader's stopped Store.
const AHEAD_TIMEOUTS: u64 = 10;

/// Entries that were sent to the Store together.
#[derive(Clone, Copy, Debug)]
struct Batch {
    last: Index,
    entries: usize,
    bytes: u64,
}

/// The work that the Store has yet to do, and the messages that wait for it.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    batches: VecDeque<Batch>,
    entries: usize,
    bytes: u64,
    /// The limit on `entries`, if there is one.
    entries_max: Option<usize>,
    /// Appends and forwarded proposals, in order of arrival.
    held: VecDeque<RaftInput>,
    held_bytes: u64,
    /// The number of ticks for which a batch has been pending and none has been applied.
    stalled_ticks: u64,
    /// The latest applied index that each voter has reported to this member, and the last tick at which
    /// it had advanced or was up to date.
    peers_applied: BTreeMap<MemberId, (Index, u64)>,
    /// The ticks of the stall in which this member was the leader, and no other voter was ahead.
    common_ticks: u64,
    /// The number of consecutive ticks for which one has been ahead.
    ahead_ticks: u64,
}

impl Backlog {
    /// Records entries for the Store, or a snapshot at `last` if there are none.
    pub(super) fn add(&mut self, last: Index, entries: &[Entry]) {
        let batch = Batch { last, entries: entries.len(), bytes: bytes_of(entries) };
        (self.entries, self.bytes) = (self.entries + batch.entries, self.bytes + batch.bytes);
        self.batches.push_back(batch);
    }

    /// Records that the Store has made progress.
    pub(super) fn applied(&mut self, index: Index) {
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.last <= index) {
            (self.entries, self.bytes) = (self.entries - batch.entries, self.bytes - batch.bytes);
        }
        (self.stalled_ticks, self.common_ticks, self.ahead_ticks) = (0, 0, 0);
    }
}

fn bytes_of(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.data.len() as u64).sum()
}

impl RaftEngine {
    /// Sets the number of unapplied entries at which proposals and appends wait.
    pub fn set_backlog_limit(&mut self, entries: usize) {
        self.backlog.entries_max = Some(entries);
    }

    /// Returns the last entry that the Store is known to have applied.
    pub fn applied_index(&self) -> Index {
        self.applied
    }

    /// Returns whether proposals or appends are waiting for the Store.
    pub fn is_holding_back(&self) -> bool {
        self.is_backlog_full()
            && (!self.backlog.held.is_empty() || self.requests.proposals.any_waiting())
    }

    /// Returns whether the next [`RaftInput::Applied`] is urgent. Otherwise it can wait until there
    /// is another input.
    pub fn awaits_store(&self) -> bool {
        let is_needed = self.is_backlog_full()
            || self.requests.reads.awaits_apply()
            || self.node.is_installing()
            || self.last_membership_change() > self.applied
            || self.node.has_pending_change();
        is_needed && !self.backlog.batches.is_empty()
    }

    /// Returns whether the Store has made no progress for an election timeout.
    pub(super) fn is_store_stalled(&self) -> bool {
        self.backlog.stalled_ticks >= self.config.election_ticks as u64
    }

    pub(super) fn is_backlog_full(&self) -> bool {
        let Backlog { entries, entries_max, bytes, .. } = self.backlog;
        entries_max.is_some_and(|max| entries >= max) || bytes >= self.backlog_bytes_max()
    }

    /// Returns whether the leader may append v2 refreshes although its backlog is full.
    pub(super) fn has_room_for_refreshes(&self) -> bool {
        let Backlog { entries, entries_max, bytes, .. } = self.backlog;
        entries_max.is_none_or(|max| entries < max.saturating_add(REFRESHES_MAX))
            && bytes < 2 * self.backlog_bytes_max()
    }

    /// Returns the error for a proposal that finds no room among the pending ones.
    pub(super) fn overload_error(&self) -> ProposeError {
        if self.is_backlog_full() {
            ProposeError::StoreBehind
        } else {
            ProposeError::TooManyRequests
        }
    }

    /// Returns the limit on the backlog, and on the messages that wait for it. Together they take as
    /// much memory as the uncommitted entries may.
    fn backlog_bytes_max(&self) -> u64 {
        self.config.pending_bytes_max / 2
    }

    /// Keeps or drops an input that would add to a full backlog, and returns any other.
    pub(super) fn unless_held(&mut self, mut input: RaftInput) -> Option<RaftInput> {
        if self.backlog.held.is_empty() && !self.is_backlog_full() {
            return Some(input);
        }
        if let RaftInput::Forwarded(checked) = &mut input
            && self.has_room_for_refreshes()
        {
            let refreshes = checked.split_off(|proposal| is_refresh(&proposal.data));
            if !refreshes.forward().proposals.is_empty() {
                self.forwarded(refreshes);
            }
            if checked.forward().proposals.is_empty() {
                return None;
            }
        }
        let bytes = match &input {
            RaftInput::Step(message) if message.get_msg_type() == MessageType::MsgAppend => {
                bytes_of(&message.entries)
            }
            RaftInput::Forwarded(checked) => {
                checked.forward().proposals.iter().map(|it| it.data.len() as u64).sum()
            }
            _ => return Some(input),
        };
        if self.backlog.held.len() < HELD_MAX && self.backlog.held_bytes < self.backlog_bytes_max()
        {
            self.backlog.held_bytes += bytes;
            self.backlog.held.push_back(input);
        }
        None
    }

    /// Handles the messages that have waited, if there is room.
    pub(super) fn release_held(&mut self) {
        if !self.backlog.held.is_empty() && !self.is_backlog_full() {
            self.backlog.held_bytes = 0;
            for input in std::mem::take(&mut self.backlog.held) {
                self.handle(input);
            }
        }
    }

    /// Records the applied index in a heartbeat response.
    pub(super) fn note_applied_index(&mut self, message: &Message) {
        if message.term == self.node.term()
            && self.membership.voters().any(|id| id.0 == message.from)
            && let Some(index) = applied_index(message)
        {
            let (peer, is_up_to_date) = (MemberId(message.from), index >= self.commit());
            let known = self.backlog.peers_applied.entry(peer).or_insert((index, self.now));
            if is_up_to_date || index != known.0 {
                *known = (index, self.now);
            }
        }
    }

    /// Returns the applied index that another voter has last reported.
    pub(super) fn applied_by(&self, id: MemberId) -> Option<Index> {
        self.backlog.peers_applied.get(&id).map(|&(index, _)| index)
    }

    /// Returns whether a voter is known to have applied nothing for an election timeout.
    pub(super) fn is_peer_stalled(&self, id: MemberId) -> bool {
        let timeout = self.config.election_ticks as u64;
        self.backlog.peers_applied.get(&id).is_some_and(|(_, since)| self.now - since >= timeout)
    }

    /// Measures a stall of the Store, and transfers leadership if another voter has long been ahead.
    /// Called on every tick.
    pub(super) fn check_store(&mut self) {
        let Some(pending) = self.backlog.batches.front().map(|batch| batch.last) else { return };
        let timeout = self.config.election_ticks as u64;
        let is_ahead = |&(id, (applied, _)): &(&MemberId, &(Index, u64))| {
            *applied >= pending && self.silent_ticks(*id).is_some_and(|ticks| ticks < timeout)
        };
        let furthest = self.backlog.peers_applied.iter().filter(is_ahead).max_by_key(|it| it.1.0);
        let is_leader = self.is_leader();
        let successor = furthest.map(|(&id, _)| id).filter(|_| is_leader);
        let Backlog { stalled_ticks, common_ticks, ahead_ticks, .. } = &mut self.backlog;
        *stalled_ticks += 1;
        *common_ticks += u64::from(is_leader && successor.is_none());
        *ahead_ticks = if successor.is_some() { *ahead_ticks + 1 } else { 0 };
        // An entry that is slow everywhere ends at different times, but hardly twice as late.
        let ticks_min = (AHEAD_TIMEOUTS * timeout).max(*common_ticks);
        if let Some(to) = successor.filter(|_| *ahead_ticks >= ticks_min) {
            (*common_ticks, *ahead_ticks) = (0, 0);
            self.transfer_after_fault(to, Notice::StoreStalled { to });
        }
    }
}
