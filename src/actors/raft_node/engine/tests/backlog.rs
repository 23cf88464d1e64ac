//! Tests of members whose Store is slow.

use super::{cluster::Cluster, *};
use crate::command::{V2Command, V2Op, V2Write};

/// Returns a cluster in which these members, counted from the leader, have frozen Stores.
fn with_frozen(members: &[usize]) -> (Cluster, usize) {
    let mut cluster = Cluster::of(3, false, 100);
    let leader = cluster.leaders()[0];
    (0..3).for_each(|n| cluster.engine(n).set_backlog_limit(4));
    cluster.frozen.extend(members.iter().map(|offset| ((leader + offset) % 3, Index(0))));
    (cluster, leader)
}

#[test]
fn a_full_backlog_holds_back_entries_but_not_heartbeats() {
    for frozen in [&[0][..], &[1], &[1, 2], &[0, 1, 2]] {
        let (mut cluster, leader) = with_frozen(frozen);
        let (term, before) = (cluster.engine(leader).term(), cluster.committed());
        cluster.put(20);
        cluster.run(50);
        let members: Vec<usize> = cluster.frozen.keys().copied().collect();
        for &n in &members {
            let last = cluster.engine(n).last_index();
            assert!(last.0 <= before.0 + 5, "{frozen:?}: {last} after {before}");
        }
        for n in members {
            cluster.thaw(n);
        }
        cluster.run(2);
        assert_eq!(cluster.committed().0, before.0 + 20, "{frozen:?}");
        assert_eq!((cluster.leaders(), cluster.engine(leader).term()), (vec![leader], term));
        cluster.check_whole(before, "after the stall");
    }
}

#[test]
fn only_a_refresh_passes_the_full_backlog_of_the_leader() {
    let (mut cluster, leader) = with_frozen(&[0]);
    cluster.put(10);
    let before = cluster.committed();
    for (id, refresh) in [(ProposalId(11), false), (ProposalId(12), true)] {
        let op = V2Op::Update(V2Write { ttl: Some(5), refresh, ..V2Write::default() });
        let command = Command::V2(V2Command { path: b"/k".to_vec(), op, caller: None });
        let member = cluster.engine(leader).config.id;
        let data = rmp_serde::to_vec(&Proposal { id, member, time: UnixNanos(0), command });
        let data = data.unwrap().into();
        cluster.engine(leader).handle(RaftInput::Propose { id, data, members: false });
        cluster.run(2);
        assert_eq!(cluster.committed().0, before.0 + u64::from(refresh));
    }
}

#[test]
fn a_leader_steps_aside_only_for_a_member_that_has_long_been_ahead() {
    // The ticks until the followers have applied the entry, and for which they are ahead then.
    for (common, ahead, is_transferred) in
        [(0, 90, false), (0, 110, true), (300, 290, false), (300, 310, true)]
    {
        let (mut cluster, leader) = with_frozen(&[0, 1, 2]);
        cluster.put(1);
        cluster.run(common);
        (1..3).for_each(|offset| cluster.thaw((leader + offset) % 3));
        cluster.run(ahead);
        assert_eq!(cluster.leaders() != [leader], is_transferred, "{common}, {ahead}");
        cluster.run(if is_transferred { 1000 } else { 0 });
        assert_eq!(cluster.notices.len(), usize::from(is_transferred), "{common}, {ahead}");
    }
}

#[test]
fn a_store_that_has_just_got_stuck_or_has_no_work_is_not_chosen() {
    for (offset, writes) in [(1, 0), (2, 0), (1, 1), (2, 1)] {
        let (mut cluster, leader) = with_frozen(&[offset]);
        cluster.put(writes);
        cluster.engine(leader).handle(RaftInput::Transfer(None));
        cluster.run(5);
        assert_eq!(cluster.leaders(), [(leader + 3 - offset) % 3], "{offset}, {writes}");
    }
}

#[test]
fn leadership_moves_even_if_all_stores_are_stuck() {
    let (mut cluster, leader) = with_frozen(&[1, 2]);
    cluster.engine(leader).handle(RaftInput::Transfer(None));
    cluster.run(6);
    assert!(matches!(cluster.leaders()[..], [successor] if successor != leader));
}

#[test]
fn a_member_with_a_stuck_store_is_not_chosen_and_does_not_lead_for_long() {
    for offset in 1..3 {
        let (mut cluster, leader) = with_frozen(&[offset]);
        let (stuck, healthy) = ((leader + offset) % 3, (leader + 3 - offset) % 3);
        cluster.put(1);
        cluster.run(500);
        cluster.engine(leader).handle(RaftInput::Transfer(None));
        cluster.run(5);
        assert_eq!(cluster.leaders(), [healthy]);

        let stuck_id = cluster.engine(stuck).config.id;
        cluster.engine(healthy).handle(RaftInput::Transfer(Some(stuck_id)));
        cluster.run(5);
        assert_eq!(cluster.leaders(), [stuck]);
        cluster.run(120);
        assert_ne!(cluster.leaders(), [stuck]);
    }
}
