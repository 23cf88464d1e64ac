//! Suppresses redundant acknowledgements.
//!
//! The leader announces a new commit index to each follower with an empty append. The crate
//! acknowledges it like any other append, which accounts for a quarter of all peer messages.

use std::mem;

use raft::eraftpb::{Message, MessageType};

use super::RaftEngine;

impl RaftEngine {
    /// Steps a message. If it advances the commit index, a response that only repeats the last
    /// acknowledgement is dropped.
    ///
    /// A leader that missed that acknowledgement retries after each heartbeat. Soon a retry carries
    /// no new commit index and gets a response.
    pub(super) fn step_node(&mut self, message: Message) {
        let (commit, queued) = (self.commit(), self.node.queue_len());
        let is_read = message.get_msg_type() == MessageType::MsgReadIndex;
        self.node.step(message);
        if is_read {
            self.spare_replicas_a_read(queued);
        }
        self.drop_stalled_responses(queued);
        self.report_applied(queued);
        let is_commit_new = self.commit() > commit;
        if let [response] = self.node.queued_from(queued)
            && response.get_msg_type() == MessageType::MsgAppendResponse
            && !response.reject
        {
            let acknowledged = (response.term, response.index);
            if mem::replace(&mut self.replication.acknowledged, acknowledged) == acknowledged
                && is_commit_new
            {
                self.node.take_queued(queued, |_| true);
            }
        }
    }
}
