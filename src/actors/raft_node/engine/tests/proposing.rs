//! Tests of the leader's handling of forwarded proposals.

use std::{cell::Cell, rc::Rc};

use super::{cluster::Cluster, *};
use crate::wire::{CheckedForward, Forward, ForwardedProposal};

/// Returns a proposal of member 8: an ordinary write, or the addition of a learner.
fn proposal(id: u64, members: bool) -> ForwardedProposal {
    let peer_urls = vec![format!("http://m{id}:1")];
    let add = MemberChange::Add { id: MemberId(id), peer_urls, learner: true, learners_max: None };
    let command = if members { Command::Members(add) } else { Command::Checkpoint };
    let (id, member, time) = (ProposalId(id), MemberId(8), UnixNanos(0));
    let data = rmp_serde::to_vec(&Proposal { id, member, time, command }).unwrap().into();
    ForwardedProposal { id, members, data }
}

#[test]
fn membership_changes_among_writes_are_appended_one_at_a_time() {
    let mut leader = start(boot());
    settle(&mut leader);
    let proposals = [(1, false), (2, true), (3, false), (4, true)];
    let proposals = proposals.map(|(id, members)| proposal(id, members)).to_vec();
    let forward = Forward { term: leader.term(), oldest: ProposalId(1), proposals };
    for (last, learners) in [(4, 1), (5, 2), (5, 2)] {
        leader.handle(RaftInput::Forwarded(CheckedForward::of(MemberId(8), forward.clone())));
        let effects = settle(&mut leader);
        assert!(!effects.iter().any(|effect| matches!(effect, RaftEffect::RejectForward { .. })));
        assert_eq!(
            (leader.commit(), leader.membership().learners().count()),
            (Index(last), learners)
        );
    }
}

#[test]
fn a_leader_leaves_its_removal_to_a_successor_that_waits_for_its_slow_vote() {
    let mut cluster = Cluster::of(2, false, 100);
    let old = cluster.leaders()[0];
    let (id, member, time) = (ProposalId(1), MemberId(old as u64 + 1), UnixNanos(0));
    let command = Command::Members(MemberChange::Remove { id: member });
    let data = rmp_serde::to_vec(&Proposal { id, member, time, command }).unwrap().into();
    cluster.stall(old);
    cluster.engine(old).handle(RaftInput::Propose { id, data, members: true });
    cluster.run(2 * boot().election_ticks + 2);
    cluster.resume(old);
    cluster.settle();
    assert_eq!(cluster.leaders(), [1 - old]);
    assert_eq!(cluster.engine(old).last_membership_change(), Index(0));
}

#[test]
fn a_busy_leader_leaves_the_commit_index_to_its_next_message() {
    for (in_flight, is_announced) in [(7, true), (8, false)] {
        let mut cluster = Cluster::of(3, false, 100);
        let (leader, first) = (cluster.leaders()[0], cluster.committed().next());
        let follower = (leader + 1) % 3;
        // Only the first entry reaches the followers.
        cluster.is_lost = Box::new(move |it| it.entries.iter().any(|entry| entry.index > first.0));
        cluster.stall(follower);
        cluster.stall((leader + 2) % 3);
        cluster.put_without_tick(1 + in_flight);
        let announcements = Rc::new(Cell::new(0));
        let count = Rc::clone(&announcements);
        cluster.is_lost = Box::new(move |it| {
            let is_append = it.get_msg_type() == MessageType::MsgAppend;
            count.update(|count| count + usize::from(is_append));
            is_append
        });
        cluster.resume(follower);
        cluster.settle();
        assert_eq!(cluster.engine(leader).commit(), first);
        assert_eq!(announcements.get() > 0, is_announced, "{in_flight}");
        cluster.run(1);
        assert_eq!(cluster.engine(follower).commit(), first, "a heartbeat has the commit index");
    }
}
