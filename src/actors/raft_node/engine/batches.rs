//! Disk batches: what each Ready writes, and what must wait until it is durable.

use std::{collections::VecDeque, mem, sync::Arc};

use raft::{
    Storage as _,
    eraftpb::{Entry, EntryType, HardState, Message},
};

use super::{RaftEffect, RaftEngine};
use crate::{storage::mvcc::Membership, types::Index};

/// The number of ticks after which a new commit index is written even without new entries.
const QUIET_TICKS: u64 = 2;

/// The batches on their way to the disk, and what is waiting for them.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// Batches not yet known to be durable, and whether each is actually written.
    unpersisted: VecDeque<(u64, bool)>,
    /// The hard state of a skipped batch. It is written with the next batch or after an idle
    /// period.
    hard_state: Option<HardState>,
    /// The tick at which the hard state was deferred.
    hard_state_since: u64,
    /// The hard state must be written at the end of this turn.
    pub hard_state_due: bool,
    /// The number of the last Ready.
    last_ready: u64,
    /// Messages are held until this batch is durable, because it contains a term, a vote or a
    /// membership change.
    pub hold_messages_until: Option<u64>,
    /// [`RaftEffect::Membership`] waits for that batch too.
    pub membership_due: bool,
    /// Messages to send once the batch with this number is durable.
    pub held: VecDeque<(u64, Vec<Message>)>,
    /// Index and membership of the last received snapshot.
    pub received_membership: Option<(Index, Arc<Membership>)>,
    /// The batch that installs a received snapshot, until it is on disk.
    pub installing: Option<u64>,
    /// The highest index at which a membership change has been written.
    last_change: Index,
}

impl Batches {
    /// Creates the state for a log that has these entries.
    pub(super) fn new(entries: &[Entry]) -> Batches {
        let mut batches = Batches::default();
        batches.note_changes(entries);
        batches
    }

    fn note_changes(&mut self, entries: &[Entry]) {
        let last = entries.iter().rfind(|entry| is_change(entry));
        self.last_change = self.last_change.max(Index(last.map_or(0, |entry| entry.index)));
    }
}

fn is_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

impl RaftEngine {
    /// Returns the index of the last membership change in the log, whether committed or not.
    pub fn last_membership_change(&self) -> Index {
        self.batches.last_change
    }

    /// Returns whether a batch is being written.
    pub(super) fn is_writing(&self) -> bool {
        self.batches.unpersisted.iter().any(|&(_, written)| written)
    }

    /// Marks a batch as durable, along with all earlier batches and the skipped ones that follow
    /// it.
    pub(super) fn persisted(&mut self, mut number: u64) {
        while let Some(&(next, written)) = self.batches.unpersisted.front()
            && (next <= number || !written)
        {
            self.batches.unpersisted.pop_front();
            number = number.max(next);
        }
        self.node.on_persist_ready(number);
        let mut messages = Vec::new();
        while let Some((_, held)) = self.batches.held.pop_front_if(|(held, _)| *held <= number) {
            messages.extend(held);
        }
        if self.batches.hold_messages_until.is_some_and(|until| until <= number) {
            self.batches.hold_messages_until = None;
            self.await_votes();
            if mem::take(&mut self.batches.membership_due) {
                self.publish_membership(mem::take(&mut messages));
            }
        }
        if !messages.is_empty() {
            self.effects.push(RaftEffect::Send(messages));
        }
        if self.batches.installing.is_some_and(|installing| installing <= number) {
            self.batches.installing = None;
            self.advance_applied();
        }
    }

    /// Takes one Ready. Returns whether it wrote a batch.
    pub(super) fn take_ready(&mut self) -> bool {
        let mut ready = self.node.ready();
        let messages = ready.take_messages();
        self.limit_in_flight(&messages);
        let number = ready.number();
        let voted = |hard: &HardState| {
            let before = self.node.store().hard_state();
            (hard.term, hard.vote) != (before.term, before.vote)
        };
        // A sole voter becomes the leader before its vote is durable. If the vote were lost, it
        // would be the leader of the same term again, with different entries.
        let has_voted = ready.hs().is_some_and(voted);
        // A member stops voting when it learns of its removal. If the remaining member of two
        // forgot that the removal was committed, it would request that vote forever.

        let changes_members = ready.committed_entries().iter().any(is_change);
        let must_sync = ready.must_sync() || changes_members;
        if has_voted || changes_members {
            self.batches.hold_messages_until = Some(number);
        }
        if messages.is_empty() {
        } else if self.batches.hold_messages_until.is_some() {
            self.batches.held.push_back((number, messages));
        } else {
            self.effects.push(RaftEffect::Send(messages)); // a leader's messages need not wait for its own disk
        }
        if ready.hs().is_some() {
            self.batches.hard_state_since = self.now;
        }
        self.batches.last_ready = number;
        let installed = self.install(&ready);
        let entries = ready.take_entries();
        self.batches.note_changes(&entries);
        if let Some(first) = entries.first() {
            let previous = self.node.store().term(first.index - 1);
            self.fingerprints.appended(previous.unwrap_or(first.term), &entries);
        }
        self.batches.hard_state = ready.hs().cloned().or(self.batches.hard_state.take());
        let held = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        self.node.mut_store().append(&entries);
        if let Some(hard_state) = &self.batches.hard_state {
            self.node.mut_store().set_hard_state(hard_state.clone());
        }
        self.node.advance_append_async(ready);
        if !held.is_empty() {
            self.batches.held.push_back((number, held));
        }
        if !committed.is_empty() {
            self.committed(committed);
        }
        // A commit index update may safely be lost, so it is deferred to the next entries. This
        // halves the number of batches.
        let written = must_sync || !entries.is_empty();
        self.batches.unpersisted.push_back((number, written));
        if written {
            let hard_state = self.batches.hard_state.take();
            self.effects.push(RaftEffect::Append {
                number,
                installed,
                entries,
                hard_state,
                must_sync,
            });
        } else if self.batches.unpersisted.len() == 1 {
            self.persisted(number); // no earlier batch is pending
        }
        written
    }

    /// Returns whether a deferred commit index has waited long enough for new entries. A member
    /// without peers recomputes the index after a restart, so it never writes the index alone.
    pub(super) fn is_quiet(&self) -> bool {
        self.now - self.batches.hard_state_since >= QUIET_TICKS && self.has_peers()
    }

    /// Writes a deferred commit index at the end of the turn.
    pub fn flush(&mut self) {
        self.batches.hard_state_due = true;
    }

    /// Writes the deferred commit index without a sync, so that a process that restarts without a
    /// quorum still serves all acknowledged writes.
    pub(super) fn write_hard_state(&mut self) {
        if !self.batches.unpersisted.is_empty() {
            return; // it may change again with the batches that are being written
        }
        let Some(hard_state) = self.batches.hard_state.take() else { return };
        let number = self.batches.last_ready;
        self.batches.unpersisted.push_back((number, true));
        self.effects.push(RaftEffect::Append {
            number,
            installed: None,
            entries: Vec::new(),
            hard_state: Some(hard_state),
            must_sync: false,
        });
    }
}
