//! Tests of members whose disk is full or has stalled.

use super::{cluster::Cluster, *};

/// Returns a cluster whose leader has three proposals waiting for its disk, and that leader.
fn with_stalled_leader(size: u64, wal_slots: usize) -> (Cluster, usize) {
    let mut cluster = Cluster::of(size, false, 100);
    let leader = cluster.leaders()[0];
    cluster.wal_slots = wal_slots;
    cluster.stall(leader);
    cluster.put_without_tick(3);
    (cluster, leader)
}

#[test]
fn a_leader_with_a_bad_disk_steps_aside() {
    for (is_full, ticks) in [(false, 6), (true, 3)] {
        for (size, wal_slots) in [(3, 64), (3, 1), (5, 1)] {
            let what = format!("full: {is_full}, {size} members, {wal_slots} slots");
            let (mut cluster, leader) = with_stalled_leader(size, wal_slots);
            let last = cluster.engine(leader).last_index();
            cluster.engine(leader).set_disk_fault(is_full.then_some(DiskFault::Full));
            cluster.run(ticks - 1);
            assert_eq!(cluster.leaders(), [leader], "{what}");
            cluster.run(1);
            assert!(matches!(cluster.leaders()[..], [next] if next != leader), "{what}");
            assert!(cluster.committed() > last, "{what}");
            cluster.engine(leader).set_disk_fault(None);
            cluster.resume(leader);
            cluster.run(2);
            cluster.check_whole(last, &what);
        }
    }
}

#[test]
fn a_leader_that_cannot_write_the_snapshot_for_a_follower_steps_aside() {
    for (fault, ticks) in [(Some(DiskFault::Full), 15), (None, 90)] {
        let mut cluster = Cluster::of(3, false, 5);
        let leader = cluster.leaders()[0];
        let (behind, current) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.stop(behind);
        cluster.put(20);
        cluster.unfinished_snapshots = Some(Vec::new());
        cluster.start(behind);
        cluster.run(30);
        cluster.stall(leader);
        cluster.put_without_tick(1);
        cluster.run(9);
        assert_eq!(cluster.leaders(), [leader], "a short stall does not restart the snapshot");
        cluster.engine(leader).set_disk_fault(fault);
        cluster.run(ticks);
        assert_eq!(cluster.leaders(), [current], "{fault:?}");
    }
}

#[test]
fn a_leader_stays_without_a_quorum_of_better_voters() {
    for (size, others_stalled) in [(1, 0), (2, 0), (3, 1), (3, 2), (5, 2)] {
        let (mut cluster, leader) = with_stalled_leader(size, 64);
        (1..=others_stalled).for_each(|n| cluster.stall((leader + n) % size as usize));
        cluster.put_without_tick(1);
        cluster.engine(leader).set_disk_fault(Some(DiskFault::Full));
        cluster.run(9);
        assert_eq!((cluster.leaders(), &cluster.notices[..]), (vec![leader], &[][..]), "{size}");
    }
}

/// Runs a cluster in which each disk completes its writes every `period` ticks, at its own offset.
fn run_slowly(
    cluster: &mut Cluster,
    period: usize,
    offset: usize,
    mut each: impl FnMut(&mut Cluster),
) {
    for tick in 0..12 * period {
        for n in (0..3).filter(|n| tick % period == n * offset % period) {
            cluster.resume(n);
            cluster.stall(n);
        }
        if tick >= period {
            each(cluster);
        }
        cluster.run(1);
    }
}

#[test]
fn equally_slow_disks_keep_the_leader_and_the_clients() {
    for (period, wal_slots) in [(3_usize, 64), (7, 64), (13, 64), (30, 64), (30, 2)] {
        for offset in (0..period).step_by(period.div_ceil(7)) {
            let what = format!("{period} ticks, offset {offset}, {wal_slots} slots");
            let mut cluster = Cluster::of(3, false, 100);
            let leader = cluster.leaders()[0];
            let (term, before) = (cluster.engine(leader).term(), cluster.committed());
            cluster.wal_slots = wal_slots;
            run_slowly(&mut cluster, period, offset, |cluster| {
                assert_eq!(cluster.leaders(), [leader], "{what}");
                assert!((0..3).all(|n| cluster.engine(n).unwritable().is_none()), "{what}");
                cluster.put_without_tick(1);
            });
            assert_eq!((cluster.engine(leader).term(), &cluster.notices[..]), (term, &[][..]));
            assert!(cluster.committed().0 > before.0 + 8 * period as u64, "{what}");
        }
    }
}

#[test]
fn slow_disks_elect_a_leader() {
    for (period, offset) in [(13, 0), (13, 5), (30, 0), (30, 11)] {
        let mut cluster = Cluster::of(3, false, 100);
        let (leader, before) = (cluster.leaders()[0], cluster.committed());
        cluster.stop(leader);
        run_slowly(&mut cluster, period, offset, |_| {});
        assert_eq!(cluster.leaders().len(), 1, "{period} ticks, offset {offset}");
        assert!(cluster.committed() > before, "{period} ticks, offset {offset}");
    }
}

#[test]
fn reads_do_not_wait_for_the_disks_of_followers() {
    let mut cluster = Cluster::of(3, false, 100);
    let leader = cluster.leaders()[0];
    (0..3).for_each(|n| cluster.stall(n));
    cluster.put_without_tick(1);
    for n in [leader, (leader + 1) % 3] {
        cluster.engine(n).handle(RaftInput::Read { id: ReadId(1) });
    }
    cluster.settle();
    assert_eq!(cluster.reads_served, 2);
}

#[test]
fn attempts_to_step_aside_are_rate_limited() {
    let (mut cluster, leader) = with_stalled_leader(3, 64);
    cluster.is_lost = Box::new(|message| message.get_msg_type() == MessageType::MsgTimeoutNow);
    cluster.run(105);
    assert_eq!((cluster.leaders(), cluster.notices.len()), (vec![leader], 1));
    cluster.run(1);
    assert_eq!(cluster.notices.len(), 2);
    // The request is repeated for as long as the transfer lasts.
    cluster.is_lost = Box::new(|_| false);
    cluster.run(1);
    assert!(matches!(cluster.leaders()[..], [next] if next != leader));
}

#[test]
fn a_blocked_leader_that_cannot_transfer_is_replaced_by_an_election() {
    let (mut cluster, leader) = with_stalled_leader(3, 1);
    cluster.is_lost = Box::new(|message| message.get_msg_type() == MessageType::MsgTimeoutNow);
    cluster.run(60);
    assert!(matches!(cluster.leaders()[..], [next] if next != leader));
}

#[test]
fn a_follower_that_cannot_write_rejects_requests_until_it_can() {
    for (fault, ticks) in [(DiskFault::Full, 0), (DiskFault::Stalled, 24)] {
        let mut cluster = Cluster::of(3, false, 100);
        let follower = (cluster.leaders()[0] + 1) % 3;
        cluster.stall(follower);
        cluster.put_without_tick(1);
        for _ in 0..ticks {
            assert_eq!(cluster.engine(follower).unwritable(), None);
            cluster.run(1);
        }
        let engine = cluster.engine(follower);
        engine.set_disk_fault(Some(fault).filter(|&it| it == DiskFault::Full));
        assert_eq!(engine.unwritable(), Some(fault));
        propose(engine, 1, b"a");
        engine.handle(RaftInput::Read { id: ReadId(1) });
        let expected = [
            RaftEffect::Reject(ProposalId(1), ProposeError::Unwritable),
            RaftEffect::ReadFailed(vec![ReadId(1)], ReadError::Unwritable),
        ];
        assert_eq!(engine.end_turn(true), expected);
        engine.set_disk_fault(None);
        cluster.resume(follower);
        assert_eq!(cluster.engine(follower).unwritable(), None);
    }
}

#[test]
fn the_only_voter_keeps_its_clients() {
    let mut cluster = Cluster::of(2, true, 100);
    (0..2).for_each(|n| cluster.engine(n).set_disk_fault(Some(DiskFault::Full)));
    assert_eq!([0, 1].map(|n| cluster.engine(n).unwritable()), [None, Some(DiskFault::Full)]);
    cluster.engine(0).set_disk_fault(Some(DiskFault::Detached));
    assert_eq!(cluster.engine(0).unwritable(), Some(DiskFault::Detached));
}

#[test]
fn responses_do_not_pile_up_behind_a_stalled_disk() {
    let mut cluster = Cluster::of(3, false, 100);
    let follower = (cluster.leaders()[0] + 1) % 3;
    cluster.stall(follower);
    cluster.put(1);
    let mut held_after = |ticks| {
        cluster.run(ticks);
        let held = cluster.engine(follower).batches.held.iter();
        held.map(|(_, messages)| messages.len()).sum::<usize>()
    };
    assert_eq!(held_after(80), held_after(80));
}

#[test]
fn a_leader_that_cannot_commit_says_so_until_it_can() {
    use callboard_common::cluster::Unavailable;
    use raft::eraftpb::MessageType;
    let mut cluster = Cluster::of(3, false, 100);
    let (leader, timeout) = (cluster.leaders()[0], boot().proposal_ticks as usize);
    cluster.is_lost = Box::new(|message| message.get_msg_type() == MessageType::MsgAppend);
    cluster.run(timeout + 2);
    assert_eq!(cluster.engine(leader).obstacle(), None, "it has nothing to commit");
    cluster.put(1);
    assert_eq!(cluster.engine(leader).obstacle(), None);
    cluster.run(timeout + 1);
    assert_eq!(cluster.engine(leader).obstacle(), Some(Unavailable::CannotCommit));
    cluster.is_lost = Box::new(|_| false);
    cluster.run(3);
    assert_eq!(cluster.engine(leader).obstacle(), None);
}

#[test]
fn the_only_voter_stays_available_while_it_cannot_commit() {
    let mut cluster = Cluster::of(1, false, 100);
    cluster.stall(0);
    cluster.put(1);
    cluster.run(boot().proposal_ticks as usize + 2);
    assert_eq!(cluster.engine(0).obstacle(), None);
}
