//! Tests of automatic promotion.

use super::{cluster::Cluster, *};

const LEARNER: MemberId = MemberId(8);

/// Returns a leader with 20,000 applied entries and one learner.
fn leader(promote_learners: bool) -> RaftEngine {
    let mut membership = Membership::clone(&members(&[7]));
    membership.apply(&add_learner()).unwrap();
    let mut engine = start(RaftStartState {
        membership: Arc::new(membership),
        promote_learners,
        applied: Index(19_999),
        before: (Index(19_999), Term(1)),
        hard_state: HardState { term: 1, commit: 19_999, ..HardState::default() },
        ..boot()
    });
    settle(&mut engine);
    engine
}

/// Runs `ticks` ticks, before each of which the learner acknowledges the whole log and sends a
/// heartbeat response with this index and commit index. Returns the ticks with a promotion.
fn run(engine: &mut RaftEngine, ticks: u64, response: Option<(u64, u64)>) -> Vec<u64> {
    let promotes = |_: &u64| {
        if let Some((index, commit)) = response {
            let (term, last) = (engine.term().0, engine.last_index().0);
            engine.handle(RaftInput::Step(message(MessageType::MsgAppendResponse, term, last)));
            let heartbeat = message(MessageType::MsgHeartbeatResponse, term, index);
            engine.handle(RaftInput::Step(Message { commit, ..heartbeat }));
        }
        engine.handle(RaftInput::Tick);
        settle(engine).contains(&RaftEffect::Promote(LEARNER))
    };
    (1..=ticks).filter(promotes).collect()
}

#[test]
fn a_learner_is_promoted_only_within_1000_applied_entries() {
    for (index, commit, expected, what) in [
        (20_001, 20_000, &[30, 40][..], "up to date"),
        (19_001, 20_000, &[30, 40], "1,000 behind"),
        (19_000, 20_000, &[], "1,001 behind, although it has the whole log"),
        (1, 20_000, &[], "installing its snapshot"),
        (0, 20_000, &[], "no applied index"),
    ] {
        assert_eq!(run(&mut leader(true), 45, Some((index, commit))), expected, "{what}");
    }
}

#[test]
fn lag_or_silence_restarts_the_wait() {
    for (ticks, interruption) in [(1, Some((15_000, 20_000))), (5, None)] {
        let mut engine = leader(true);
        assert!(run(&mut engine, 24, Some((20_001, 20_000))).is_empty());
        assert!(run(&mut engine, ticks, interruption).is_empty());
        assert_eq!(run(&mut engine, 30, Some((20_001, 20_000))), [30], "{interruption:?}");
    }
}

#[test]
fn a_learner_that_was_unreachable_is_promoted_in_an_idle_cluster() {
    let mut engine = leader(true);
    assert!(run(&mut engine, 5, Some((20_001, 20_000))).is_empty());
    engine.handle(RaftInput::Unreachable(LEARNER));
    assert!(!run(&mut engine, 35, Some((20_001, 20_000))).is_empty());
}

#[test]
fn only_the_successor_of_a_voter_is_promoted_without_the_option() {
    for is_voter in [true, false] {
        let id = crate::identity::successor_id(MemberId(1), is_voter);
        let mut all = members(&[7]).members().to_vec();
        all.push(crate::storage::mvcc::Member { id, learner: true, ..Default::default() });
        let membership = Arc::new(Membership::restore(all, [MemberId(1)].into()));
        let mut engine = start(RaftStartState { membership, ..boot() });
        settle(&mut engine);
        let is_promoted = (0..50).any(|_| {
            let (term, last) = (engine.term().0, engine.last_index().0);
            for (kind, index) in [
                (MessageType::MsgAppendResponse, last),
                (MessageType::MsgHeartbeatResponse, last + 1),
            ] {
                engine
                    .handle(RaftInput::Step(Message { from: id.0, ..message(kind, term, index) }));
            }
            engine.handle(RaftInput::Tick);
            settle(&mut engine).contains(&RaftEffect::Promote(id))
        });
        assert_eq!(is_promoted, is_voter);
    }
}

#[test]
fn a_learner_reports_its_applied_index() {
    let mut cluster = Cluster::of(3, true, 100);
    cluster.put(5);
    let (from, term) = (cluster.leaders()[0] as u64 + 1, cluster.engine(2).term().0);
    let applied = cluster.committed();
    let heartbeat = Message { from, to: 3, ..message(MessageType::MsgHeartbeat, term, 0) };
    cluster.engine(2).handle(RaftInput::Step(heartbeat));
    let responses = sent(&settle(cluster.engine(2)));
    assert_eq!(responses.iter().map(|it| it.index).collect::<Vec<_>>(), [applied.0 + 1]);
}

#[test]
fn one_slow_write_does_not_mark_an_idle_learner_forever() {
    let mut cluster = Cluster::of(3, true, 100);
    let leader = cluster.leaders()[0];
    cluster.put_without_tick(1);
    cluster.stall(2);
    cluster.run(30); // the deferred write of the commit index is the last one
    cluster.resume(2);
    cluster.run(2);
    assert!(cluster.engine(leader).has_slow_disk(MemberId(3)));
    cluster.run(30);
    assert!(!cluster.engine(leader).has_slow_disk(MemberId(3)));
}
