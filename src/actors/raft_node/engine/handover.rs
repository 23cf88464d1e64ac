//! Transfers leadership to another voter.

use super::RaftEngine;
use crate::types::MemberId;

impl RaftEngine {
    /// Starts a transfer to this voter, or to the most up-to-date one.
    pub(super) fn transfer(&mut self, to: Option<MemberId>) {
        if !self.is_leader() {
            return;
        }
        let is_voter = |id| self.membership.member(MemberId(id)).is_some_and(|it| !it.learner);
        let others = self.node.peers().filter(|&(id, _)| is_voter(id));
        // Once per election timeout, no peer is `recent_active`. Fall back to the most up-to-date
        // one.
        let furthest =
            others.max_by_key(|&(id, progress)| (progress.recent_active, progress.matched, id));
        if let Some(to) = to.map(|id| id.0).or(furthest.map(|(id, _)| id)) {
            self.node.transfer_leader(to);
        }
    }

    /// Repeats the request to campaign, which the successor drops while it is writing to its disk.
    /// Otherwise, proposals would wait until the transfer times out. Called on every tick.
    pub(super) fn remind_successor(&mut self) {
        if let Some(to) = self.node.transferee()
            && self.node.progress(to).is_some_and(|it| it.matched == self.node.last_index())
        {
            self.node.send_timeout_now(to);
        }
    }
}
