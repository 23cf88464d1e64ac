//! Tests of followers that need a snapshot while writes continue.

use super::{cluster::Cluster, *};
use crate::actors::raft_node::conf_change::entry_of;

/// Restarts a follower that is far behind, and commits 100 entries while the leader writes the
/// snapshot for it. Returns the leader and the follower.
fn catch_up_under_load(cluster: &mut Cluster, retention: RetentionLimits) -> (usize, usize) {
    let leader = cluster.leaders()[0];
    let follower = (leader + 1) % 3;
    *cluster.engine(leader).retention_mut() = retention;
    cluster.stop(follower);
    cluster.put(20);
    cluster.unfinished_snapshots = Some(Vec::new());
    cluster.start(follower);
    cluster.run(3);
    cluster.put(100);
    assert!(cluster.engine(leader).is_sending_snapshot_to(MemberId(follower as u64 + 1)));
    let (_, first) = cluster.unfinished_snapshots.take().unwrap().remove(0);
    cluster.snapshots_taken = 0;
    cluster.engine(leader).handle(RaftInput::SnapshotTaken(first));
    (leader, follower)
}

#[test]
fn log_after_a_snapshot_is_retained_until_the_follower_has_it() {
    for memory_bytes in [64 << 20, 1000] {
        let mut cluster = Cluster::of(3, false, 5);
        let retention = RetentionLimits { memory_bytes, ..RetentionLimits::default() };
        let (leader, follower) = catch_up_under_load(&mut cluster, retention);
        assert!(cluster.engine(leader).log_bytes() <= memory_bytes);
        assert!(cluster.engine(leader).retained_from().is_some());
        let before = cluster.committed();
        cluster.run(5);
        cluster.check_whole(before, "after the snapshot");
        assert_eq!((cluster.snapshots_taken, cluster.snapshots_sent), (0, 1));
        assert_eq!(cluster.wal_reads > 0, memory_bytes == 1000);

        let engine = cluster.engine(leader);
        assert!(!engine.is_sending_snapshot_to(MemberId(follower as u64 + 1)));
        assert_eq!(engine.retained_from(), None);
        assert!(engine.last_index().0 - engine.node().raft.raft_log.first_index() < 5);
    }
}

#[test]
fn a_transfer_ends_with_the_acknowledgment_even_if_the_upload_has_not() {
    for reports_uploads in [true, false] {
        let mut cluster = Cluster::of(3, false, 5);
        cluster.reports_uploads = reports_uploads;
        let leader = cluster.leaders()[0];
        let follower = (leader + 1) % 3;
        cluster.stop(follower);
        cluster.put(20);
        cluster.unfinished_snapshots = Some(Vec::new());
        cluster.start(follower);
        cluster.run(3);
        let id = MemberId(follower as u64 + 1);
        assert!(cluster.engine(leader).is_sending_snapshot_to(id));

        // The response to any later append or heartbeat would end the probe.
        cluster.is_lost = Box::new(|message| message.get_msg_type() == MessageType::MsgAppend);
        let (_, snapshot) = cluster.unfinished_snapshots.take().unwrap().remove(0);
        cluster.engine(leader).handle(RaftInput::SnapshotTaken(snapshot));
        cluster.settle();
        for _ in 0..5 {
            if cluster.snapshots_sent == 0 {
                cluster.run(1);
            }
        }
        assert_eq!(cluster.snapshots_sent, 1);
        assert!(!cluster.engine(leader).is_sending_snapshot_to(id), "{reports_uploads}");
    }
}

#[test]
fn follower_beyond_the_retention_limit_gets_a_newer_snapshot() {
    let mut cluster = Cluster::of(3, false, 5);
    catch_up_under_load(
        &mut cluster,
        RetentionLimits { memory_bytes: 1000, wal_bytes: 1000, ..<_>::default() },
    );
    let before = cluster.committed();
    cluster.run(5);
    cluster.check_whole(before, "after the second snapshot");
    assert_eq!(cluster.snapshots_taken, 1);
}

#[test]
fn log_is_not_retained_for_a_follower_that_has_failed() {
    let mut cluster = Cluster::of(3, false, 5);
    let (leader, follower) = catch_up_under_load(&mut cluster, RetentionLimits::default());
    cluster.stop(follower);
    cluster.run(101);
    let engine = cluster.engine(leader);
    assert_eq!(engine.retained_from(), None);
    assert!(engine.last_index().0 - engine.node().raft.raft_log.first_index() < 5);
}

#[test]
fn invalid_snapshot_is_verified_and_not_offered_again() {
    let mut cluster = Cluster::of(3, false, 5);
    let (leader, follower) = catch_up_under_load(&mut cluster, RetentionLimits::default());
    let (engine, to) = (cluster.engine(leader), MemberId(follower as u64 + 1));
    let index = Index(engine.node.store().snapshot(0, to.0).unwrap().get_metadata().index);
    engine.handle(RaftInput::SnapshotSent { to, outcome: UploadOutcome::Invalid(index) });
    assert!(engine.end_turn(true).contains(&RaftEffect::VerifySnapshot(index)));
    assert!(engine.node.store().snapshot(0, to.0).is_err());
}

#[test]
fn lost_chunks_are_sent_again() {
    let mut cluster = Cluster::of(3, false, 5);
    let retention = RetentionLimits { memory_bytes: 1000, ..RetentionLimits::default() };
    catch_up_under_load(&mut cluster, retention);
    let before = cluster.committed();
    cluster.is_lost = Box::new(|m| m.get_msg_type() == MessageType::MsgAppend && m.index > 50);
    cluster.run(3);
    cluster.is_lost = Box::new(|_| false);
    cluster.run(15);
    cluster.check_whole(before, "after the loss");
}

#[test]
fn few_large_appends_but_many_small_ones_are_in_flight() {
    let mut cluster = Cluster::of(3, false, 1000);
    let leader = cluster.leaders()[0];
    let follower = (leader as u64 + 1) % 3 + 1;
    for (round, bytes, expected) in [(1, 600_000, 8), (2, 1, 30)] {
        cluster.is_lost = Box::new(move |message| message.from == follower);
        for n in 0..30 {
            let data = encoded(100 * round + n, &vec![b'x'; bytes]);
            assert!(cluster.engine(leader).node.propose(vec![entry_of(data, false)]));
            cluster.settle();
        }
        let progress = cluster.engine(leader).node().raft.prs().get(follower).unwrap();
        assert_eq!(progress.next_idx - 1 - progress.matched, expected);
        cluster.is_lost = Box::new(|_| false);
        cluster.run(5);
    }
}
