//! Suppresses redundant messages about the commit index.
//!
//! The leader announces a new commit index to each follower with an empty append. The crate
//! acknowledges it like any other append, which accounts for a quarter of all peer messages. Under load,
//! the announcement is needless too, because another append follows shortly.

use std::mem;

use raft::eraftpb::{Message, MessageType};

use super::RaftEngine;

/// The leader does not announce a commit index while this many later entries are in flight. Followers
/// learn it with the next append, commit, read index or heartbeat. It saves CPU time in the puts of the
/// `secure` workload of the `vs_etcd` benchmark.
const BUSY_ENTRIES_MIN: u64 = 8;

impl RaftEngine {
    /// Steps a message. If it advances the commit index, a response that only repeats the last
    /// acknowledgement is dropped.
    ///
    /// A leader that missed that acknowledgement retries after each heartbeat. Soon a retry carries
    /// no new commit index and gets a response.
    pub(super) fn step_node(&mut self, message: Message) {
        let (commit, queued) = (self.commit(), self.node.queue_len());
        let is_read = message.get_msg_type() == MessageType::MsgReadIndex;
        let is_busy = message.get_msg_type() == MessageType::MsgAppendResponse
            && self.node.last_index().saturating_sub(message.index) >= BUSY_ENTRIES_MIN;
        self.node.set_announces_commits(!is_busy);
        self.node.step(message);
        self.node.set_announces_commits(true);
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
