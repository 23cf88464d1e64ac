//! Validates forwarded proposals before they enter the log.
//!
//! An undecodable log entry would halt every member, and again on every restart. Validation is the
//! most expensive step for a forwarded proposal, so it runs in the task that reads the peer's
//! stream rather than in RaftNode. The [`CheckedForward`] type proves that it was done.

use crate::{
    command::{Command, Proposal},
    types::MemberId,
    wire::{Forward, ForwardedProposal},
};

/// The valid proposals of a [`Forward`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedForward {
    from: MemberId,
    forward: Forward,
    invalid_count: usize,
}

impl CheckedForward {
    /// Removes proposals that cannot be decoded, whose encoded ID or kind does not match the
    /// message, or that do not originate from the member `from`.
    pub fn of(from: MemberId, mut forward: Forward) -> CheckedForward {
        let received = forward.proposals.len();
        forward.proposals.retain(|proposal| is_valid(proposal, from));
        let invalid_count = received - forward.proposals.len();
        CheckedForward { from, forward, invalid_count }
    }

    /// Returns the member that forwarded the proposals.
    pub fn from(&self) -> MemberId {
        self.from
    }

    /// Returns the number of invalid proposals that were removed.
    pub fn left_out(&self) -> usize {
        self.invalid_count
    }

    /// Returns the valid proposals.
    pub fn forward(&self) -> &Forward {
        &self.forward
    }

    /// Moves the proposals that are `is_selected` to a message of their own.
    #[must_use]
    pub fn split_off(
        &mut self,
        is_selected: impl Fn(&ForwardedProposal) -> bool,
    ) -> CheckedForward {
        let selected = self.forward.proposals.extract_if(.., |proposal| is_selected(proposal));
        let proposals = selected.collect();
        let forward = Forward { proposals, ..self.forward };
        CheckedForward { from: self.from, forward, invalid_count: 0 }
    }

    /// Returns the valid proposals.
    pub fn into_forward(self) -> Forward {
        self.forward
    }
}

fn is_valid(proposal: &ForwardedProposal, from: MemberId) -> bool {
    let decoded = Proposal::decode(&proposal.data);
    decoded.is_ok_and(|decoded| {
        let changes_members = matches!(decoded.command, Command::Members(_));
        (decoded.id, decoded.member) == (proposal.id, from) && changes_members == proposal.members
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        command::ProposalId,
        types::{Term, UnixNanos},
    };

    const SENDER: MemberId = MemberId(7);

    fn encoded(id: u64, member: MemberId) -> Bytes {
        let command = Command::Expire { leases: Vec::new() };
        let proposal = Proposal { id: ProposalId(id), member, time: UnixNanos(0), command };
        rmp_serde::to_vec(&proposal).unwrap().into()
    }

    #[test]
    fn invalid_proposals_are_removed() {
        let valid = encoded(1, SENDER);
        let cut = valid.slice(..valid.len() - 1);
        let unknown = rmp_serde::to_vec(&(1u64, SENDER, UnixNanos(0), "Unheard")).unwrap().into();
        for (data, members, expected) in [
            (valid.clone(), false, 0),
            (cut, false, 1),
            (unknown, false, 1),
            (valid.clone(), true, 1), // it does not change the membership
            (encoded(3, SENDER), false, 1),
            (encoded(1, MemberId(8)), false, 1),
            (Bytes::new(), false, 1),
        ] {
            let other =
                ForwardedProposal { id: ProposalId(2), members: false, data: encoded(2, SENDER) };
            let proposal = ForwardedProposal { id: ProposalId(1), members, data: data.clone() };
            let proposals = vec![proposal, other.clone()];
            let forward = Forward { term: Term(3), oldest: ProposalId(1), proposals };
            let checked = CheckedForward::of(SENDER, forward);
            assert_eq!(checked.left_out(), expected, "{data:?}");
            let remaining = checked.into_forward().proposals;
            assert_eq!(remaining.len(), 2 - expected, "{data:?}");
            assert_eq!(remaining.last(), Some(&other));
        }
    }
}
