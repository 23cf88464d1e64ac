//! Tests of what a member does after startup, when its disk may have been rolled back.

use super::{cluster::Cluster, *};
use crate::actors::peer::LinkEvent;

fn is_campaign_of(message: &Message, n: usize) -> bool {
    let is_request = matches!(
        message.get_msg_type(),
        MessageType::MsgRequestPreVote | MessageType::MsgRequestVote
    );
    is_request && message.from == n as u64 + 1 && message.index > 0
}

/// The leader commits an entry that one follower has and no follower knows to be committed. It is
/// then rolled back and stopped. Returns the former leader, that follower and the stale follower.
fn lose_unannounced_commit(cluster: &mut Cluster) -> [usize; 3] {
    cluster.put(5);
    let leader = cluster.leaders()[0];
    let (keeper, stale) = ((leader + 1) % 3, (leader + 2) % 3);
    let (disk, announced) = (cluster.nodes[leader].disk.clone(), cluster.committed());
    cluster.is_lost = Box::new(move |m| m.to == stale as u64 + 1 || m.commit > announced.0);
    cluster.put(1);
    assert_eq!(cluster.committed(), announced.next());
    cluster.stop(leader);
    cluster.nodes[leader].disk = disk;
    [leader, keeper, stale]
}

/// A follower ignores pre-votes while it believes its leader is alive, so the timing of the restart
/// matters.
#[test]
fn rolled_back_leader_does_not_elect_a_shorter_log() {
    for down in [0, 5, 30] {
        let mut cluster = Cluster::of(3, false, 100);
        let [leader, keeper, _] = lose_unannounced_commit(&mut cluster);
        cluster.is_lost = Box::new(move |message| is_campaign_of(message, keeper));
        cluster.run(down);
        cluster.start(leader);
        cluster.run(45);
        assert!(cluster.leaders().is_empty(), "down for {down} ticks");
        cluster.is_lost = Box::new(|_| false);
        cluster.engine(keeper).node.campaign();
        cluster.settle();
        assert_eq!(cluster.leaders(), [keeper], "down for {down} ticks");
    }
}

#[test]
fn voter_that_fails_or_cannot_win_does_not_block_elections() {
    for has_failed in [true, false] {
        let mut cluster = Cluster::of(3, false, 100);
        let [leader, keeper, _] = lose_unannounced_commit(&mut cluster);
        cluster.is_lost = Box::new(move |message| is_campaign_of(message, keeper));
        cluster.start(leader);
        cluster.run(2);
        if has_failed {
            cluster.stop(keeper);
        }
        cluster.run(if has_failed { 40 } else { 90 });
        assert_eq!(cluster.leaders().len(), 1, "failed: {has_failed}");
    }
}

/// Starts member 7 of 7, 8 and 9 in term 2, and returns it with its first probe.
fn restarted() -> (RaftEngine, Message) {
    let entries = vec![Entry { index: 2, term: 2, ..Entry::default() }];
    let hard_state = HardState { term: 2, commit: 2, ..HardState::default() };
    let (before, membership) = ((Index(1), Term(1)), members(&[7, 8, 9]));
    let mut engine = start(RaftStartState {
        applied: Index(1),
        before,
        hard_state,
        entries,
        membership,
        ..boot()
    });
    engine.handle(RaftInput::Tick);
    let probe = sent(&settle(&mut engine)).remove(0);
    (engine, probe)
}

fn respond(engine: &mut RaftEngine, probe: &Message, from: u64, term: u64) {
    let response = message(MessageType::MsgRequestPreVoteResponse, term, 2);
    let context = probe.context.clone();
    engine.handle(RaftInput::Step(Message {
        from,
        reject: true,
        log_term: 2,
        context,
        ..response
    }));
    settle(engine);
}

/// Returns the terms of the member's responses to a heartbeat from member 8.
fn heartbeat(engine: &mut RaftEngine, term: u64) -> Vec<u64> {
    engine.handle(RaftInput::Step(message(MessageType::MsgHeartbeat, term, 0)));
    sent(&settle(engine)).iter().map(|response| response.term).collect()
}

#[test]
fn deposed_leader_is_not_acknowledged() {
    let (mut engine, probe) = restarted();
    respond(&mut engine, &probe, 8, 2);
    assert!(heartbeat(&mut engine, 2).is_empty(), "member 9 may be in a later term");
    respond(&mut engine, &probe, 9, 3);
    assert_eq!(heartbeat(&mut engine, 2), [3]);
}

#[test]
fn response_to_an_earlier_process_is_ignored() {
    let (mut engine, probe) = restarted();
    // The earlier process sent a probe, or a real pre-vote request.
    for context in [&b"probe12345678"[..], b""] {
        let earlier = Message { context: Bytes::from_static(context), ..probe.clone() };
        respond(&mut engine, &earlier, 8, 2);
        respond(&mut engine, &earlier, 9, 2);
        assert!(heartbeat(&mut engine, 2).is_empty());
    }
}

/// All voters known to the copy have since been removed. The member reports that the guard has
/// timed out, and still follows a leader that it does not know.
#[test]
fn member_whose_voters_are_gone_reports_them_and_recovers() {
    let (mut engine, _) = restarted();
    let mut reported = Vec::new();
    for _ in 0..40 {
        engine.handle(RaftInput::Tick);
        let effects = settle(&mut engine).into_iter();
        reported.extend(effects.filter(|e| matches!(e, RaftEffect::StoppedWaitingFor(_))));
    }
    assert_eq!(reported, [8, 9].map(|id| RaftEffect::StoppedWaitingFor(MemberId(id))));
    assert!(!engine.is_leader());
    engine
        .handle(RaftInput::Step(Message { from: 4, ..message(MessageType::MsgHeartbeat, 11, 0) }));
    assert_eq!(engine.leader(), Some(MemberId(4)));
}

#[test]
fn a_cluster_that_has_restarted_elects_a_leader_before_the_election_timeout() {
    let mut cluster = Cluster::of(3, false, 100);
    cluster.put(5);
    (0..3).for_each(|n| cluster.stop(n));
    (0..3).for_each(|n| cluster.start(n));
    cluster.run(6);
    assert_eq!(cluster.leaders().len(), 1);
}

#[test]
fn after_a_restart_of_all_voters_the_longest_log_wins_at_the_first_tick() {
    let mut cluster = Cluster::of(3, false, 100);
    let leader = cluster.leaders()[0];
    cluster.is_lost = Box::new(|message| !message.entries.is_empty());
    cluster.put(1);
    cluster.is_lost = Box::new(|_| false);
    (0..3).for_each(|n| cluster.stop(n));
    (0..3).for_each(|n| cluster.start(n));
    // One member of each pair finds the other reachable.
    for (n, peer) in [(0, 2), (1, 3), (2, 1)] {
        cluster.engine(n).handle(RaftInput::Link(MemberId(peer), LinkEvent::Opened));
    }
    cluster.settle();
    cluster.run(1);
    assert_eq!(cluster.leaders(), [leader]);
}
