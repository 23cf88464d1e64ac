//! Tests of elections in small clusters of engines, mainly with members whose disk was restored
//! from an older copy.

use raft::eraftpb::{ConfState, SnapshotMetadata};

use super::{
    cluster::{Cluster, Disk},
    *,
};

#[test]
fn a_member_with_an_older_disk_catches_up() {
    for (size, learner, others_down) in
        [(3, false, 0), (2, false, 0), (5, false, 0), (5, false, 2), (3, true, 0), (3, false, 1)]
    {
        for catch_up_entries in [100, 0] {
            for down in [0, 5, 50] {
                for was_leader in [false, true] {
                    let what = format!(
                        "{size} members, learner: {learner}, {others_down} others down, \
                         {catch_up_entries} entries kept, down for {down} ticks, led: {was_leader}"
                    );
                    let mut cluster = Cluster::of(size, learner, catch_up_entries);
                    let leader = cluster.leaders()[0];
                    let n = if was_leader { leader } else { size as usize - 1 };
                    if !was_leader && n == leader {
                        continue;
                    }
                    cluster.put(5);
                    let disk = cluster.nodes[n].disk.clone();
                    let others = (0..size as usize).filter(|&other| other != n && other != leader);
                    for other in others.take(others_down) {
                        cluster.stop(other);
                    }
                    cluster.put(20);
                    let before = cluster.committed();
                    cluster.stop(n);
                    cluster.run(down);
                    cluster.put_back(n, disk);
                    cluster.run(80);
                    cluster.check_whole(before, &what);
                    assert!(cluster.snapshots_sent <= 2, "{what}: {}", cluster.snapshots_sent);
                }
            }
        }
    }
}

/// The member with all entries becomes the leader. Without it there is no leader, and an error
/// explains why.
#[test]
fn two_older_disks_of_three_lose_nothing() {
    for stays in [true, false] {
        let mut cluster = Cluster::of(3, false, 100);
        cluster.put(5);
        let keeper = cluster.leaders()[0];
        let others: Vec<usize> = (0..3).filter(|&n| n != keeper).collect();
        let disks: Vec<Disk> = others.iter().map(|&n| cluster.nodes[n].disk.clone()).collect();
        cluster.put(20);
        let before = cluster.committed();
        for &n in &others {
            cluster.stop(n);
        }
        cluster.run(30);
        while cluster.ticks_without_leader(keeper) > 1 {
            cluster.run(1); // otherwise it may be elected and send them all entries before stopping
        }
        for (&n, disk) in others.iter().zip(disks) {
            cluster.put_back(n, disk);
        }
        if stays {
            cluster.run(80);
            cluster.check_whole(before, "the third is there");
            assert_eq!(cluster.lacking, 0);
        } else {
            cluster.run(2); // they have probed its term and commit index
            cluster.stop(keeper);
            cluster.run(200);
            assert!(cluster.leaders().is_empty());
            assert_eq!(cluster.lacking, 2, "each reports it once");
            cluster.start(keeper);
            cluster.run(80);
            cluster.check_whole(before, "the third is there again");
        }
    }
}

/// A copy made before the member had peers continues alone and can no longer follow the others.
#[test]
fn a_leader_that_contradicts_committed_entries_is_reported_once() {
    let mut engine = start(boot());
    propose(&mut engine, 1, b"alone");
    settle(&mut engine);
    let mut reported = Vec::new();
    for _ in 0..3 {
        let mut append = message(MessageType::MsgAppend, 9, 2);
        append.log_term = 8;
        engine.handle(RaftInput::Step(append));
        let effects = settle(&mut engine).into_iter();
        reported.extend(effects.filter(|effect| matches!(effect, RaftEffect::Contradicts { .. })));
    }
    assert_eq!(reported, [RaftEffect::Contradicts { leader: MemberId(8), committed: Index(2) }]);
}

/// The member may already have voted in the term that the others are in when it starts.
#[test]
fn a_member_does_not_vote_in_terms_before_its_start() {
    let entries = vec![Entry { index: 2, term: 2, ..Entry::default() }];
    let hard_state = HardState { term: 2, commit: 2, ..HardState::default() };
    let before = (Index(1), Term(1));
    let membership = members(&[7, 8, 9]);
    let boot =
        RaftStartState { applied: Index(1), before, hard_state, entries, membership, ..boot() };
    let mut engine = start(boot);
    let request_vote = |engine: &mut RaftEngine, from: u64, term: u64| {
        let mut vote = message(MessageType::MsgRequestVote, term, 9);
        (vote.from, vote.log_term) = (from, 2);
        engine.handle(RaftInput::Step(vote));
        let responses = sent(&settle(engine));
        let response =
            responses.iter().find(|m| m.get_msg_type() == MessageType::MsgRequestVoteResponse);
        response.map(|response| !response.reject)
    };
    assert_eq!(request_vote(&mut engine, 8, 3), Some(false), "it has only begun to ask");
    for _ in 0..10 {
        engine.handle(RaftInput::Tick);
        settle(&mut engine);
    }
    assert_eq!(request_vote(&mut engine, 9, 3), Some(false), "it may have voted in this term");
    assert_eq!(request_vote(&mut engine, 9, 4), Some(true));
}

/// A snapshot without the lost entries would not help.
#[test]
fn a_member_that_lost_entries_gets_them_and_no_snapshot() {
    let mut engine = start(RaftStartState { membership: members(&[7, 8, 9]), ..boot() });
    elect(&mut engine);
    for id in 1..=9 {
        propose(&mut engine, id, b"a");
    }
    settle(&mut engine);
    let (term, last) = (engine.term().0, engine.last_index().0);
    engine.handle(RaftInput::Step(message(MessageType::MsgAppendResponse, term, last)));
    settle(&mut engine);
    let mut lost = message(MessageType::MsgAppendResponse, term, last);
    (lost.reject, lost.reject_hint, lost.request_snapshot) = (true, 3, last);
    engine.handle(RaftInput::Step(lost));
    let sent = sent(&settle(&mut engine));
    let indexes: Vec<u64> = sent.iter().flat_map(|m| m.entries.iter().map(|e| e.index)).collect();
    assert_eq!(indexes, (4..=last).collect::<Vec<_>>());
    // Its earlier acknowledgements no longer count.
    assert_eq!(engine.node().raft.prs().get(8).unwrap().matched, 0);
}

#[test]
fn useless_snapshots_are_sent_at_growing_intervals() {
    let (before, membership) = ((Index(5), Term(2)), members(&[7, 8]));
    let hard_state = HardState { term: 2, commit: 5, ..HardState::default() };
    let mut engine =
        start(RaftStartState { applied: Index(5), before, hard_state, membership, ..boot() });
    elect(&mut engine);
    let mut taken = SnapshotMetadata { index: 5, term: 2, ..SnapshotMetadata::default() };
    taken.set_conf_state(ConfState::from((vec![7, 8], vec![])));
    engine.handle(RaftInput::SnapshotTaken(taken));
    let mut times = Vec::new();
    for tick in 0..150 {
        engine.handle(RaftInput::Tick);
        for request in sent(&settle(&mut engine)) {
            let term = engine.term().0;
            match request.get_msg_type() {
                MessageType::MsgSnapshot => {
                    times.push(tick);
                    engine.handle(RaftInput::SnapshotSent {
                        to: MemberId(8),
                        outcome: UploadOutcome::Delivered,
                    });
                }
                MessageType::MsgAppend => {
                    let mut reject = message(MessageType::MsgAppendResponse, term, request.index);
                    (reject.reject, reject.reject_hint) = (true, 1);
                    engine.handle(RaftInput::Step(reject));
                }
                _ => {}
            }
            engine.handle(RaftInput::Step(message(MessageType::MsgHeartbeatResponse, term, 0)));
        }
    }
    assert!((5..=14).contains(&times.len()), "{times:?}");
}

#[test]
fn without_pre_vote_a_rejected_candidate_does_not_postpone_elections() {
    let mut engine = start(RaftStartState {
        pre_vote: false,
        applied: Index(5),
        before: (Index(5), Term(2)),
        hard_state: HardState { term: 2, commit: 5, ..HardState::default() },
        membership: members(&[7, 8, 9]),
        ..boot()
    });
    let mut last_campaign = None;
    for tick in 0..200 {
        engine.handle(RaftInput::Tick);
        let requests = sent(&settle(&mut engine));
        if requests.iter().any(|request| request.get_msg_type() == MessageType::MsgRequestVote) {
            last_campaign = Some(tick);
        }
        if tick % 5 == 0 {
            let mut request = message(MessageType::MsgRequestVote, engine.term().0 + 1, 3);
            request.log_term = 2;
            engine.handle(RaftInput::Step(request));
        }
    }
    assert!(last_campaign >= Some(170), "{last_campaign:?}");
}

/// A member that cannot reach the only electable one, as after its removal, has raised the term of a
/// member with an older disk. That member never campaigns, so only its responses can spread the term.
#[test]
fn without_pre_vote_a_candidate_learns_the_term_of_a_member_that_cannot_campaign() {
    for keeps_campaigning in [true, false] {
        let mut cluster = Cluster::of(3, false, 100);
        cluster.put(5);
        let complete = cluster.leaders()[0];
        let (rolled_back, outdated) = ((complete + 1) % 3, (complete + 2) % 3);
        let disk = cluster.nodes[rolled_back].disk.clone();
        cluster.stop(outdated);
        cluster.put(20);
        let before = cluster.committed();
        cluster.stop(rolled_back);
        cluster.stop(complete);

        let ends = [complete, outdated].map(|n| n as u64 + 1);
        cluster.is_lost = Box::new(move |it| ends.contains(&it.from) && ends.contains(&it.to));
        cluster.pre_vote = false;
        cluster.start(outdated);
        cluster.run(1000);
        cluster.start(complete);
        cluster.run(20); // it no longer probes the others for their term
        cluster.put_back(rolled_back, disk);
        cluster.run(2);
        assert!(cluster.engine(rolled_back).term().0 > cluster.engine(complete).term().0 + 30);
        if !keeps_campaigning {
            cluster.stop(outdated);
        }
        cluster.run(100);
        cluster.stop(outdated);
        cluster.check_whole(before, &format!("keeps campaigning: {keeps_campaigning}"));
    }
}
