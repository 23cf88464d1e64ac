//! Leaves out acknowledgements that tell the leader nothing.
//!
//! When entries are committed, the leader tells each follower with an append without entries. The crate answers that like
//! any other append, which makes a quarter of all messages between members.

use std::mem;

use raft::eraftpb::{Message, MessageType};

use super::RaftEngine;

impl RaftEngine {
    /// Lets the crate handle a message. If that brings a new commit index, a response that only repeats the last
    /// acknowledgement is dropped.
    ///
    /// A leader that has lost that acknowledgement asks again after each heartbeat. It soon has no new commit index to
    /// send with that, and gets its response.
    pub(super) fn step_node(&mut self, message: Message) {
        let (commit, queued) = (self.commit(), self.node.raft.msgs.len());
        // An error means that the crate ignored the message, as one from a removed member.
        _ = self.node.step(message);
        let is_commit_new = self.commit() > commit;
        let messages = &mut self.node.raft.msgs;
        if let Some([response]) = messages.get(queued..)
            && response.get_msg_type() == MessageType::MsgAppendResponse
            && !response.reject
        {
            let acknowledged = (response.term, response.index);
            if mem::replace(&mut self.acknowledged, acknowledged) == acknowledged && is_commit_new {
                messages.pop();
            }
        }
    }
}
