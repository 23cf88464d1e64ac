//! Disk batches: what each Ready writes, and what must wait until it is durable.

use std::mem;

use raft::eraftpb::{Entry, EntryType, HardState};

use super::{RaftEffect, RaftEngine};

/// The number of ticks after which a new commit index is written even without new entries.
const QUIET_TICKS: u64 = 2;

impl RaftEngine {
    /// Marks a batch as durable, along with all earlier batches and the skipped ones that follow
    /// it.
    pub(super) fn persisted(&mut self, mut number: u64) {
        while let Some(&(next, written)) = self.unpersisted.front()
            && (next <= number || !written)
        {
            self.unpersisted.pop_front();
            number = number.max(next);
        }
        self.node.on_persist_ready(number);
        let mut messages = Vec::new();
        while let Some((_, held)) = self.held.pop_front_if(|(held, _)| *held <= number) {
            messages.extend(held);
        }
        if self.hold_messages_until.is_some_and(|until| until <= number) {
            self.hold_messages_until = None;
            if mem::take(&mut self.membership_due) {
                self.publish_membership(mem::take(&mut messages));
            }
        }
        if !messages.is_empty() {
            self.effects.push(RaftEffect::Send(messages));
        }
        if self.installing.is_some_and(|installing| installing <= number) {
            self.installing = None;
            self.advance_applied();
        }
    }

    /// Takes one Ready. Returns whether it wrote a batch.
    pub(super) fn take_ready(&mut self) -> bool {
        let mut ready = self.node.ready();
        let messages = ready.take_messages();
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
        let is_change = |entry: &Entry| entry.get_entry_type() != EntryType::EntryNormal;
        let changes_members = ready.committed_entries().iter().any(is_change);
        let must_sync = ready.must_sync() || changes_members;
        if has_voted || changes_members {
            self.hold_messages_until = Some(number);
        }
        if messages.is_empty() {
        } else if self.hold_messages_until.is_some() {
            self.held.push_back((number, messages));
        } else {
            self.effects.push(RaftEffect::Send(messages)); // a leader's messages need not wait for its own disk
        }
        if ready.hs().is_some() {
            self.hard_state_since = self.now;
        }
        self.last_ready = number;
        let installed = self.install(&ready);
        let entries = ready.take_entries();
        self.hard_state = ready.hs().cloned().or(self.hard_state.take());
        let held = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        self.node.mut_store().append(&entries);
        if let Some(hard_state) = &self.hard_state {
            self.node.mut_store().set_hard_state(hard_state.clone());
        }
        self.node.advance_append_async(ready);
        if !held.is_empty() {
            self.held.push_back((number, held));
        }
        if !committed.is_empty() {
            self.committed(committed);
        }
        // A commit index update may safely be lost, so it is deferred to the next entries. This
        // halves the number of batches.
        let written = must_sync || !entries.is_empty();
        self.unpersisted.push_back((number, written));
        if written {
            let hard_state = self.hard_state.take();
            self.effects.push(RaftEffect::Append {
                number,
                installed,
                entries,
                hard_state,
                must_sync,
            });
        } else if self.unpersisted.len() == 1 {
            self.persisted(number); // no earlier batch is pending
        }
        written
    }

    /// Returns whether a deferred commit index has waited long enough for new entries. A member
    /// without peers recomputes the index after a restart, so it never writes the index alone.
    pub(super) fn is_quiet(&self) -> bool {
        self.now - self.hard_state_since >= QUIET_TICKS && self.has_peers()
    }

    /// Writes a deferred commit index at the end of the turn.
    pub fn flush(&mut self) {
        self.hard_state_due = true;
    }

    /// Writes the deferred commit index without a sync, so that a process that restarts without a
    /// quorum still serves all acknowledged writes.
    pub(super) fn write_hard_state(&mut self) {
        if !self.unpersisted.is_empty() {
            return; // it may change again with the batches that are being written
        }
        let Some(hard_state) = self.hard_state.take() else { return };
        let number = self.last_ready;
        self.unpersisted.push_back((number, true));
        self.effects.push(RaftEffect::Append {
            number,
            installed: None,
            entries: Vec::new(),
            hard_state: Some(hard_state),
            must_sync: false,
        });
    }
}
