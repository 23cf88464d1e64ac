//! Transfers leadership to another voter.

use super::RaftEngine;
use crate::types::MemberId;

impl RaftEngine {
    /// Starts a transfer to this voter, or to the most up-to-date one.
    pub(super) fn transfer(&mut self, to: Option<MemberId>) {
        if !self.is_leader() {
            return;
        }
        let voters = &self.membership;
        let others = self.node.raft.prs().iter().filter(|&(&id, _)| {
            id != self.id.0 && voters.member(MemberId(id)).is_some_and(|member| !member.learner)
        });
        // Once per election timeout, no peer is `recent_active`. Fall back to the most up-to-date
        // one.
        let furthest =
            others.max_by_key(|&(&id, progress)| (progress.recent_active, progress.matched, id));
        if let Some(to) = to.map(|id| id.0).or(furthest.map(|(&id, _)| id)) {
            self.node.transfer_leader(to);
        }
    }

    /// Repeats the request to campaign, which the successor drops while it is writing to its disk.
    /// Otherwise, proposals would wait until the transfer times out. Called on every tick.
    pub(super) fn remind_successor(&mut self) {
        let raft = &mut self.node.raft;
        if let Some(to) = raft.lead_transferee
            && raft.prs().get(to).is_some_and(|it| it.matched == raft.raft_log.last_index())
        {
            raft.send_timeout_now(to);
        }
    }
}
