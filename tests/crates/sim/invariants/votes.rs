//! A member votes at most once per term, even across restarts, and promises nothing that is not
//! durable.

use std::collections::BTreeMap;

use callboard::types::MemberId;
use raft::eraftpb::{Message, MessageType};

use super::{Invariant, Violation, durability::Durable};

/// The votes of each member and term.
#[derive(Debug, Default)]
pub struct Votes(BTreeMap<(u64, u64), u64>);

/// A vote, and an acknowledged entry, is on the sender's disk before others learn of it.
pub fn is_durable(message: &Message, persisted: Durable) -> Result<(), Violation> {
    let votes_for = |candidate: u64| {
        persisted.term > message.term
            || (persisted.term, persisted.vote) == (message.term, candidate)
    };
    let is_durable = match message.get_msg_type() {
        MessageType::MsgRequestVoteResponse if !message.reject => votes_for(message.to),
        MessageType::MsgRequestVote => votes_for(message.from),
        // A later leader may have replaced the entries between their write and the response.
        MessageType::MsgAppendResponse if !message.reject => {
            message.index <= persisted.last.1 || persisted.last.0 > message.term
        }
        _ => true,
    };
    if is_durable {
        return Ok(());
    }
    Err(Invariant::PromisesAreDurable.broken(format!(
        "member {} sends {:?} of term {} up to entry {} to {}, but its disk has {persisted:?}",
        message.from,
        message.get_msg_type(),
        message.term,
        message.index,
        message.to
    )))
}

impl Votes {
    /// Forgets a member's votes in terms after `term`, which no other member has received.
    pub fn forget_after(&mut self, voter: MemberId, term: u64) {
        self.0.retain(|&(member, voted_in), _| member != voter.0 || voted_in <= term);
    }

    pub fn sent(&mut self, message: &Message) -> Result<(), Violation> {
        let vote = match message.get_msg_type() {
            MessageType::MsgRequestVoteResponse if !message.reject => message.to,
            MessageType::MsgRequestVote => message.from,
            _ => return Ok(()),
        };
        let (voter, term) = (message.from, message.term);
        match self.0.insert((voter, term), vote) {
            Some(before) if before != vote => Err(Invariant::OneVotePerTerm.broken(format!(
                "member {voter} votes for {before} and for {vote} in term {term}"
            ))),
            _ => Ok(()),
        }
    }
}
