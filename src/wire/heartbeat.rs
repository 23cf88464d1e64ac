//! What heartbeats and their responses carry in fields that Raft leaves unused.

use raft::eraftpb::{Message, MessageType};

use crate::types::Index;

/// A disk latency in heartbeat intervals, in the field `reject_hint`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskLatency {
    /// That of the fastest quorum, in a heartbeat.
    Quorum(u64),
    /// That of the sender, in a response.
    Sender(u64),
}

impl DiskLatency {
    pub fn decode(message: &Message) -> Option<DiskLatency> {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => Some(DiskLatency::Quorum(message.reject_hint)),
            MessageType::MsgHeartbeatResponse => Some(DiskLatency::Sender(message.reject_hint)),
            _ => None,
        }
    }

    /// Adds the latency to a message of its kind, and leaves others unchanged.
    pub fn encode(self, message: &mut Message) {
        if let (DiskLatency::Quorum(ticks), MessageType::MsgHeartbeat)
        | (DiskLatency::Sender(ticks), MessageType::MsgHeartbeatResponse) =
            (self, message.get_msg_type())
        {
            message.reject_hint = ticks;
        }
    }
}

/// Returns the applied index in the heartbeat response of any member but a replica.
pub fn applied_index(message: &Message) -> Option<Index> {
    let is_response = message.get_msg_type() == MessageType::MsgHeartbeatResponse;
    message.index.checked_sub(1).filter(|_| is_response).map(Index)
}

/// The applied index in a heartbeat response, which decides whether a learner has caught up. A replica
/// sends it in the field `commit`, and other members send its successor in the field `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LearnerProgress {
    pub applied: Index,
    pub is_replica: bool,
}

impl LearnerProgress {
    /// Returns the progress in a heartbeat response. The membership says whether its sender `is_replica`.
    pub fn decode(message: &Message, is_replica: bool) -> Option<LearnerProgress> {
        let is_response = message.get_msg_type() == MessageType::MsgHeartbeatResponse;
        let applied = if is_replica { Index(message.commit) } else { applied_index(message)? };
        is_response.then_some(LearnerProgress { applied, is_replica })
    }

    /// Adds the progress to a heartbeat response, and leaves other messages unchanged.
    pub fn encode(self, message: &mut Message) {
        if message.get_msg_type() != MessageType::MsgHeartbeatResponse {
            return;
        }
        if self.is_replica {
            (message.index, message.commit) = (1, message.commit.min(self.applied.0));
        } else {
            message.index = self.applied.next().0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_are_those_of_the_released_protocol() {
        for (is_replica, fields) in [(false, (8, 9, 3)), (true, (1, 7, 3))] {
            let mut message = Message { commit: 9, ..Message::default() };
            message.set_msg_type(MessageType::MsgHeartbeatResponse);
            let progress = LearnerProgress { applied: Index(7), is_replica };
            progress.encode(&mut message);
            DiskLatency::Sender(3).encode(&mut message);
            DiskLatency::Quorum(4).encode(&mut message);
            assert_eq!((message.index, message.commit, message.reject_hint), fields);
            assert_eq!(LearnerProgress::decode(&message, is_replica), Some(progress));
            assert_eq!(DiskLatency::decode(&message), Some(DiskLatency::Sender(3)));
        }
    }
}
