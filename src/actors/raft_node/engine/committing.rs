//! Handles committed entries and installed snapshots, and the membership changes in them.

use std::sync::Arc;

use raft::{
    Ready,
    eraftpb::{Entry, EntryType, Message},
};

use super::{
    super::conf_change::{conf_change, membership_change},
    ProposeError, RaftEffect, RaftEngine,
};
use crate::{
    command::proposer,
    storage::wal::SnapshotMark,
    types::{Index, Term},
};

impl RaftEngine {
    /// Replaces state and log with the received snapshot of a Ready, if it has one.
    pub(super) fn install(&mut self, ready: &Ready) -> Option<SnapshotMark> {
        if ready.snapshot().is_empty() {
            return None;
        }
        let meta = ready.snapshot().get_metadata().clone();
        self.batches.installing = Some(ready.number());
        self.node.mut_store().reset(&meta);
        for id in self.requests.proposals.skipped() {
            self.effects.push(RaftEffect::Reject(id, ProposeError::TimedOut));
        }
        let mark =
            SnapshotMark { index: Index(meta.index), term: Term(meta.term), installed: true };
        let received =
            self.batches.received_membership.take().filter(|(index, _)| *index == mark.index);
        let (_, membership) = received.expect("the crate installs the last received snapshot");
        self.membership = membership;
        self.backlog.add(mark.index, &[]);
        self.effects.push(RaftEffect::Install(meta));
        self.membership_changed();
        Some(mark)
    }

    pub(super) fn committed(&mut self, entries: Vec<Entry>) {
        self.fingerprints.committed(&entries);
        for entry in &entries {
            let changes_members = entry.get_entry_type() != EntryType::EntryNormal;
            let proposal = if changes_members { &entry.context } else { &entry.data };
            let proposer = proposer(proposal);
            let own = proposer.filter(|&(_, member)| member == self.config.id).map(|(id, _)| id);
            self.requests.proposals.committed(Term(entry.term), own);
            if changes_members {
                self.change_members(entry);
            }
        }
        if let Some(last) = entries.last() {
            self.requests.reads.committed(Term(last.term));
            self.backlog.add(Index(last.index), &entries);
        }
        self.effects.push(RaftEffect::Apply(entries));
    }

    /// Applies a committed membership change if it is valid. The Store uses the same rule.
    fn change_members(&mut self, entry: &Entry) {
        let Some(change) = membership_change(&entry.context) else { return };
        if Arc::make_mut(&mut self.membership).apply(&change).is_err() {
            return;
        }
        if let Some(conf_change) = conf_change(&change) {
            self.node.apply_conf_change(&conf_change);
        }
        self.membership_changed();
    }

    /// Publishes the new membership once it is on disk.
    fn membership_changed(&mut self) {
        // A removed member must step down, or the crate would still count its vote.
        if self.is_leader() && self.is_removed() {
            self.node.step_down();
        }
        self.batches.membership_due = self.batches.hold_messages_until.is_some();
        if !self.batches.membership_due {
            self.publish_membership(Vec::new());
        }
    }

    /// Publishes the membership and sends the messages held for it. A removed member stops only
    /// afterwards, because without these messages the others may never learn that they no longer
    /// need its vote.
    pub(super) fn publish_membership(&mut self, messages: Vec<Message>) {
        self.effects.push(RaftEffect::Membership(Arc::clone(&self.membership)));
        if !messages.is_empty() {
            self.effects.push(RaftEffect::Send(messages));
        }
        if self.is_removed() {
            self.effects.push(RaftEffect::Removed);
        }
    }

    fn is_removed(&self) -> bool {
        self.membership.removed().contains(&self.config.id)
    }
}
