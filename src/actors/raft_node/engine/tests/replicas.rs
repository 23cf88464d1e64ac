//! Tests of a leader with replicas, and of a replica.

use callboard_common::replica::replica_id;
use raft::eraftpb::SnapshotMetadata;

use super::*;
use crate::actors::peer::UploadOutcome;

const APPLIED: u64 = 500;

fn replica(number: u64) -> u64 {
    replica_id(number << 32)
}

/// Starts the member `id` of a cluster with these voters and `count` replicas.
fn member(id: u64, voters: &[u64], count: u64) -> RaftEngine {
    let mut all = members(voters).members().to_vec();
    let replicas = (1..=count).map(|number| MemberId(replica(number)));
    all.extend(replicas.map(|id| Member { id, learner: true, ..Member::default() }));
    let mut engine = start(RaftStartState {
        id: MemberId(id),
        membership: Arc::new(Membership::new(all)),
        promote_learners: true,
        applied: Index(APPLIED),
        before: (Index(APPLIED), Term(1)),
        hard_state: HardState { term: 1, commit: APPLIED, ..HardState::default() },
        ..boot()
    });
    settle(&mut engine);
    engine
}

fn receive(engine: &mut RaftEngine, kind: MessageType, from: u64, fields: Message) -> Vec<Message> {
    let (to, term) = (engine.config.id.0, engine.term().0);
    engine.handle(RaftInput::Step(Message { msg_type: kind, from, to, term, ..fields }));
    sent(&settle(engine))
}

fn tick(engine: &mut RaftEngine) -> Vec<RaftEffect> {
    engine.handle(RaftInput::Tick);
    settle(engine)
}

fn acknowledge_all(engine: &mut RaftEngine, from: u64) {
    let fields = Message { index: engine.last_index().0, ..Message::default() };
    receive(engine, MessageType::MsgAppendResponse, from, fields);
}

#[test]
fn a_replica_is_promoted_neither_automatically_nor_on_request() {
    let (mut leader, id) = (member(7, &[7], 1), MemberId(replica(1)));
    for _ in 0..60 {
        acknowledge_all(&mut leader, id.0);
        // This response would get an ordinary learner promoted.
        let fields = Message { index: leader.last_index().0 + 1, ..Message::default() };
        receive(&mut leader, MessageType::MsgHeartbeatResponse, id.0, fields);
        assert!(!tick(&mut leader).contains(&RaftEffect::Promote(id)));
    }
    let (command, id) = (Command::Members(MemberChange::Promote { id }), ProposalId(1));
    let proposal = Proposal { id, member: MemberId(7), time: UnixNanos(0), command };
    let data = rmp_serde::to_vec(&proposal).unwrap().into();
    leader.handle(RaftInput::Propose { id, data, members: true });
    assert!(settle(&mut leader).contains(&RaftEffect::Reject(id, ProposeError::LearnerNotReady)));
}

#[test]
fn a_replica_reports_its_progress_and_gives_up_on_a_silent_leader() {
    let mut replica = member(replica(1), &[7], 1);
    (0..10).for_each(|_| drop(tick(&mut replica))); // it first waits for its probes of the voters
    let fields = Message { commit: APPLIED, ..Message::default() };
    let response = receive(&mut replica, MessageType::MsgHeartbeat, 7, fields).remove(0);
    assert_eq!((response.index, response.commit), (1, APPLIED));
    for ticks in 1..100 {
        let is_vote = |it: &Message| it.get_msg_type() == MessageType::MsgRequestVote;
        assert!(!sent(&tick(&mut replica)).iter().any(is_vote));
        assert_eq!(replica.leader().is_some(), ticks < 20, "after {ticks} ticks");
    }
}

#[test]
fn the_lag_is_the_age_of_the_oldest_entry_that_a_replica_lacks() {
    let (mut leader, id) = (member(7, &[7], 1), replica(1));
    let mut commits = Vec::new();
    for number in 1..=30 {
        propose(&mut leader, number, b"x");
        settle(&mut leader);
        tick(&mut leader);
        commits.push(leader.commit().0);
    }
    for (commit, expected) in [(APPLIED, None), (commits[9], Some(20)), (commits[29], Some(0))] {
        let fields = Message { commit, ..Message::default() };
        receive(&mut leader, MessageType::MsgHeartbeatResponse, id, fields);
        assert_eq!(leader.replica_lag(MemberId(id)), expected);
    }
    // Silence counts even without writes.
    (0..7).for_each(|_| drop(tick(&mut leader)));
    assert_eq!(leader.replica_lag(MemberId(id)), Some(7));
}

/// Returns a leader with ten replicas that need a snapshot.
fn leader_with_empty_replicas() -> RaftEngine {
    let mut leader = member(7, &[7], 10);
    let mut snapshot = SnapshotMetadata { index: APPLIED, term: 1, ..SnapshotMetadata::default() };
    snapshot.set_conf_state(conf_state(leader.membership()));
    leader.handle(RaftInput::SnapshotTaken(snapshot));
    for id in (1..=10).map(replica) {
        let fields = Message { index: APPLIED, reject: true, ..Message::default() };
        receive(&mut leader, MessageType::MsgAppendResponse, id, fields);
    }
    leader
}

#[test]
fn replicas_that_stall_during_their_snapshots_make_room() {
    let (mut leader, mut sent_at) = (leader_with_empty_replicas(), Vec::new());
    for ticks in 0..70 {
        tick(&mut leader);
        // Each falls silent once it is sent its snapshot.
        for id in (sent_at.len() as u64 + 1..=10).map(replica) {
            let kind = MessageType::MsgHeartbeatResponse;
            let messages = receive(&mut leader, kind, id, Message::default());
            let is_snapshot = |it: &Message| it.get_msg_type() == MessageType::MsgSnapshot;
            sent_at.extend(messages.iter().any(is_snapshot).then_some(ticks));
        }
    }
    assert_eq!(sent_at, [0, 0, 50, 50]);
}

#[test]
fn ten_replicas_take_turns_at_two_snapshots() {
    let mut leader = leader_with_empty_replicas();
    let mut served = Vec::new();
    for _ in 0..5 {
        let mut messages = Vec::new();
        for _ in 0..4 {
            tick(&mut leader);
            for id in (1..=10).map(replica) {
                let kind = MessageType::MsgHeartbeatResponse;
                messages.extend(receive(&mut leader, kind, id, Message::default()));
            }
        }
        messages.retain(|message| message.get_msg_type() == MessageType::MsgSnapshot);
        assert_eq!(messages.len(), 2, "after {served:x?}");
        // Those whose uploads keep failing must not hold up the others.
        for Message { to, .. } in messages {
            served.push(to);
            let (to, outcome) = (MemberId(to), UploadOutcome::Failed);
            leader.handle(RaftInput::SnapshotSent { to, outcome });
        }
    }
    assert_eq!(served, (1..=10).map(replica).collect::<Vec<_>>());
}

#[test]
fn frozen_replicas_share_a_fixed_amount_of_entries_in_flight() {
    let mut leader = member(7, &[7], 10);
    (1..=10).for_each(|number| acknowledge_all(&mut leader, replica(number)));
    let mut bytes = 0;
    for number in 1..=300 {
        propose(&mut leader, number, &vec![b'x'; 100_000]);
        let entries = sent(&settle(&mut leader)).into_iter().flat_map(|it| it.entries.into_vec());
        bytes += entries.map(|entry| entry.data.len()).sum::<usize>();
    }
    assert!((8 << 20..=16 << 20).contains(&bytes), "{bytes}");
    assert_eq!(leader.commit(), leader.last_index());
}

#[test]
fn a_read_sends_nothing_to_replicas() {
    let mut leader = member(7, &[7, 8], 2);
    leader.node.set_pre_vote(false);
    leader.node.campaign();
    settle(&mut leader);
    receive(&mut leader, MessageType::MsgRequestVoteResponse, 8, Message::default());
    acknowledge_all(&mut leader, 8);
    leader.handle(RaftInput::Read { id: ReadId(1) });
    let recipients: Vec<u64> = sent(&settle(&mut leader)).iter().map(|it| it.to).collect();
    assert_eq!(recipients, [8]);
}
