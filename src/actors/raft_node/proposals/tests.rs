//! Tests of pending and forwarded proposals.

use super::*;
use crate::{
    command::{Command, Proposal},
    types::UnixNanos,
};

const OWN: MemberId = MemberId(7);
const NONE: [u64; 0] = [];

fn encoded(id: u64, member: MemberId) -> Bytes {
    let command = Command::Expire { leases: Vec::new() };
    let proposal = Proposal { id: ProposalId(id), member, time: UnixNanos(0), command };
    rmp_serde::to_vec(&proposal).unwrap().into()
}

fn with(ids: impl IntoIterator<Item = u64>) -> Proposals {
    let mut proposals = Proposals::default();
    for id in ids {
        assert!(proposals.add(ProposalId(id), encoded(id, OWN), false, id, 1 << 20));
    }
    proposals
}

fn ids(forward: Option<Forward>) -> Vec<u64> {
    let forward = forward.map_or_default(|forward| forward.proposals);
    forward.iter().map(|proposal| proposal.id.0).collect()
}

#[test]
fn a_proposal_is_forwarded_again_after_a_timeout() {
    let mut proposals = with([1, 2]);
    assert_eq!(ids(proposals.forward(Term(3), 10, 1 << 20)), [1, 2]);
    assert_eq!(ids(proposals.forward(Term(3), 10, 1 << 20)), NONE);
    proposals.resend(Term(3), 14, 5);
    assert_eq!(ids(proposals.forward(Term(3), 14, 1 << 20)), NONE, "not yet");
    proposals.committed(Term(3), Some(ProposalId(1)));
    proposals.resend(Term(3), 15, 5);
    assert_eq!(ids(proposals.forward(Term(3), 15, 1 << 20)), [2], "the first is settled");
    proposals.resend(Term(4), 30, 5);
    assert_eq!(
        ids(proposals.forward(Term(4), 30, 1 << 20)),
        NONE,
        "its outcome in the earlier term is unknown"
    );
}

/// The proposal may be in the new leader's log and be committed with it.
#[test]
fn a_proposal_of_an_earlier_term_waits_until_its_outcome_is_known() {
    let mut proposals = with([1]);
    assert_eq!(ids(proposals.forward(Term(3), 10, 1 << 20)), [1]);
    proposals.resend(Term(3), 20, 5); // while no leader is known
    assert!(proposals.take_waiting(Term(4)).is_empty());
    proposals.resend(Term(3), 30, 5);
    assert_eq!(ids(proposals.forward(Term(4), 30, 1 << 20)), NONE);
    proposals.committed(Term(4), None); // it was not in that log
    assert_eq!(ids(proposals.forward(Term(4), 31, 1 << 20)), [1]);
}

#[test]
fn a_forward_is_bounded_but_never_empty() {
    let mut proposals = with([1, 2, 3]);
    let two = 2 * encoded(1, OWN).len();
    assert_eq!(ids(proposals.forward(Term(3), 10, two)), [1, 2]);
    assert_eq!(ids(proposals.forward(Term(3), 10, 0)), [3]);
}

#[test]
fn a_proposal_that_a_later_term_did_not_commit_is_sent_again() {
    let mut proposals = with([1, 2, 3]);
    proposals.forward(Term(3), 10, 1 << 20);
    proposals.committed(Term(3), Some(ProposalId(1)));
    proposals.committed(Term(4), Some(ProposalId(2))); // from term 3, committed by the new leader
    assert_eq!(ids(proposals.forward(Term(4), 11, 1 << 20)), [3]);
    proposals.committed(Term(4), Some(ProposalId(3)));
    assert!(proposals.is_empty());
}

#[test]
fn expired_proposals_are_returned_in_order() {
    let mut proposals = with([1, 2]);
    proposals.sent(ProposalId(1), Term(3), 5);
    assert_eq!(proposals.expire(10, 10), Vec::new());
    let unknown = AbandonedProposal::Unknown(ProposalId(1));
    assert_eq!(proposals.expire(11, 10), [unknown]);
    assert_eq!(proposals.expire(12, 10), [AbandonedProposal::NeverProposed(ProposalId(2))]);
    assert_eq!(ids(proposals.forward(Term(3), 13, 1 << 20)), NONE, "none is left");
}

#[test]
fn a_rejection_counts_only_in_its_term() {
    let mut proposals = with([1, 2]);
    proposals.forward(Term(3), 10, 1 << 20);
    let rejection =
        |term| ForwardRejected { term: Term(term), ids: vec![ProposalId(1), ProposalId(9)] };
    let mut rejected = |term| -> Vec<ProposalId> {
        proposals.rejected(&rejection(term)).into_iter().map(|(id, _)| id).collect()
    };
    assert_eq!(rejected(2), []);
    assert_eq!(rejected(3), [ProposalId(1)]);
}

#[test]
fn too_many_bytes_are_rejected_but_a_single_proposal_never() {
    let mut proposals = Proposals::default();
    let large = Bytes::from(vec![0; 100]);
    assert!(proposals.add(ProposalId(1), large.clone(), false, 0, 50));
    assert!(!proposals.add(ProposalId(2), large.clone(), false, 0, 50));
    proposals.settle(ProposalId(1));
    assert!(proposals.add(ProposalId(3), large, false, 0, 50));
}

#[test]
fn a_leader_accepts_each_forwarded_proposal_once_in_its_term() {
    let mut forwarded = ForwardDedup::default();
    let forward = |term, oldest, ids: &[u64]| Forward {
        term: Term(term),
        oldest: ProposalId(oldest),
        proposals: ids
            .iter()
            .map(|&id| ForwardedProposal {
                id: ProposalId(id),
                members: false,
                data: encoded(id, OWN),
            })
            .collect(),
    };
    let mut take = |from, forward| -> Vec<u64> {
        let taken = forwarded.take(CheckedForward::of(MemberId(from), forward), Term(3));
        taken.iter().map(|proposal| proposal.id.0).collect()
    };
    assert_eq!(take(7, forward(2, 1, &[1])), NONE, "of another term");
    assert_eq!(take(7, forward(3, 1, &[1, 2])), [1, 2]);
    assert_eq!(take(7, forward(3, 1, &[1, 2, 3])), [3]);
    assert_eq!(take(7, forward(3, 3, &[4])), [4]);
    assert_eq!(
        take(7, forward(3, 1, &[1, 2])),
        NONE,
        "they are settled, and the message came late"
    );
    assert_eq!(take(8, forward(3, 1, &[5])), NONE, "it belongs to another member");
    let other_start = ProposalId::first_of(1).0;
    assert_eq!(take(7, forward(3, other_start, &[other_start])), [other_start]);
    assert_eq!(take(7, forward(3, 1, &[2])), NONE, "the earlier start is still known");
    for boot in (2..100).rev() {
        let [id, previous] = [boot, boot + 1].map(|boot| ProposalId::first_of(boot).0);
        assert_eq!(take(7, forward(3, id, &[id])), [id], "however often it restarts");
        assert!(boot == 99 || take(7, forward(3, previous, &[previous])).is_empty());
    }
}
