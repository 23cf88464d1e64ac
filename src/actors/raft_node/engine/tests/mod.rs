//! Tests of RaftNode's engine: inputs and their effects.

use bytes::Bytes;
use raft::{
    Storage,
    eraftpb::{HardState, MessageType},
};

use super::*;
use crate::{
    actors::peer::UploadOutcome,
    command::{Command, MemberChange, Proposal, ProposalId},
    storage::mvcc::Member,
    types::UnixNanos,
};

fn members(ids: &[u64]) -> Arc<Membership> {
    let member = |&id: &u64| Member { id: MemberId(id), ..Member::default() };
    Arc::new(Membership::new(ids.iter().map(member).collect()))
}

/// Returns a proposal with `text` in it.
fn encoded(id: u64, text: &[u8]) -> Bytes {
    let name = String::from_utf8(text.to_vec()).unwrap();
    let command = Command::PublishMember { id: MemberId(7), name, client_urls: Vec::new() };
    let (id, member, time) = (ProposalId(id), MemberId(7), UnixNanos(0));
    rmp_serde::to_vec(&Proposal { id, member, time, command }).unwrap().into()
}

/// Returns the text in a proposal.
fn text_of(data: &[u8]) -> Vec<u8> {
    match rmp_serde::from_slice::<Proposal>(data).map(|proposal| proposal.command) {
        Ok(Command::PublishMember { name, .. }) => name.into_bytes(),
        _ => data.to_vec(),
    }
}

fn boot() -> RaftStartState {
    RaftStartState {
        id: MemberId(7),
        election_ticks: 10,
        pre_vote: true,
        promote_learners: false,
        proposal_ticks: 70,
        uncommitted_bytes_max: 1 << 20,
        keeps_log: false,
        catch_up_entries: 100,
        seed: 1,
        applied: Index(0),
        before: (Index(0), Term(0)),
        hard_state: HardState::default(),
        membership: members(&[7]),
        entries: Vec::new(),
    }
}

fn start(boot: RaftStartState) -> RaftEngine {
    RaftEngine::new(boot, &slog::Logger::root(slog::Discard, slog::o!())).unwrap()
}

/// Ends turns until there are no more effects, with a disk and a Store that complete immediately.
fn settle(engine: &mut RaftEngine) -> Vec<RaftEffect> {
    let mut all = Vec::new();
    loop {
        let effects = engine.end_turn(true);
        if effects.is_empty() {
            return all;
        }
        for effect in &effects {
            match effect {
                RaftEffect::Append { number, .. } => {
                    engine.handle(RaftInput::Persisted { number: *number });
                }
                RaftEffect::Apply(entries) => {
                    let index = Index(entries.last().unwrap().index);
                    engine.handle(RaftInput::Applied { index });
                }
                _ => {}
            }
        }
        all.extend(effects);
    }
}

fn propose(engine: &mut RaftEngine, id: u64, data: &[u8]) {
    let (id, data) = (ProposalId(id), encoded(id, data));
    engine.handle(RaftInput::Propose { id, data, members: false });
}

fn applied_data(effects: &[RaftEffect]) -> Vec<Vec<u8>> {
    let entries = effects.iter().filter_map(|effect| match effect {
        RaftEffect::Apply(entries) => Some(entries),
        _ => None,
    });
    entries.flatten().filter(|e| !e.data.is_empty()).map(|e| text_of(&e.data)).collect()
}

#[test]
fn a_sole_voter_becomes_the_leader_immediately() {
    let mut engine = start(boot());
    settle(&mut engine);
    assert_eq!(engine.leader(), Some(MemberId(7)));
    assert_eq!(engine.term(), Term(1));
    assert_eq!(engine.commit(), Index(1), "its first, empty entry");
}

#[test]
fn proposals_of_one_turn_share_one_batch() {
    let mut engine = start(boot());
    settle(&mut engine);
    for id in 1..=5 {
        propose(&mut engine, id, &[id as u8]);
    }
    let effects = engine.end_turn(true);
    let [RaftEffect::Append { entries, must_sync: true, .. }] = &effects[..] else {
        panic!("expected one batch, got {effects:?}");
    };
    assert_eq!(entries.len(), 5);
}

#[test]
fn nothing_is_applied_before_it_is_persisted() {
    let mut engine = start(boot());
    settle(&mut engine);
    propose(&mut engine, 1, b"a");
    let effects = engine.end_turn(true);
    let Some(RaftEffect::Append { number, .. }) = effects.last() else { panic!("{effects:?}") };
    for _ in 0..50 {
        engine.handle(RaftInput::Tick);
        assert_eq!(applied_data(&engine.end_turn(true)), Vec::<Vec<u8>>::new());
    }
    engine.handle(RaftInput::Persisted { number: *number });
    assert_eq!(applied_data(&engine.end_turn(true)), [b"a"]);
}

#[test]
fn turns_continue_while_the_disk_is_busy() {
    let mut engine = start(boot());
    settle(&mut engine);
    let mut numbers = Vec::new();
    for id in 1..=3 {
        propose(&mut engine, id, &[id as u8]);
        for effect in engine.end_turn(true) {
            if let RaftEffect::Append { number, .. } = effect {
                numbers.push(number);
            }
        }
    }
    assert_eq!(numbers.len(), 3, "three batches are under way");
    engine.handle(RaftInput::Persisted { number: numbers[2] }); // implies all earlier ones
    assert_eq!(applied_data(&engine.end_turn(true)), [[1], [2], [3]]);
}

#[test]
fn a_turn_without_room_in_the_wal_loses_nothing() {
    let mut engine = start(boot());
    settle(&mut engine);
    propose(&mut engine, 1, b"a");
    assert_eq!(engine.end_turn(false), []);
    propose(&mut engine, 2, b"b");
    assert_eq!(applied_data(&settle(&mut engine)), [b"a", b"b"]);
}

#[test]
fn too_much_uncommitted_is_rejected() {
    let mut engine = start(boot());
    settle(&mut engine);
    propose(&mut engine, 1, &vec![0; 600 << 10]);
    propose(&mut engine, 2, &vec![0; 600 << 10]); // together more than uncommitted_bytes_max
    let effects = engine.end_turn(true);
    assert_eq!(effects[0], RaftEffect::Reject(ProposalId(2), ProposeError::TooManyRequests));
    let Some(RaftEffect::Append { number, .. }) = effects.last() else { panic!("{effects:?}") };
    engine.handle(RaftInput::Persisted { number: *number });
    settle(&mut engine);
    propose(&mut engine, 3, &vec![0; 600 << 10]);
    assert!(!engine.end_turn(true).iter().any(|e| matches!(e, RaftEffect::Reject(..))));
}

#[test]
fn without_a_leader_proposals_and_reads_fail_in_time() {
    let membership = members(&[7, 8, 9]);
    let mut engine = start(RaftStartState { membership, ..boot() });
    propose(&mut engine, 1, b"a");
    engine.handle(RaftInput::Read { id: ReadId(1) });
    let mut failed = Vec::new();
    for tick in 0..140 {
        let effects = engine.end_turn(true).into_iter();
        failed.extend(
            effects
                .filter(|e| matches!(e, RaftEffect::Reject(..) | RaftEffect::ReadFailed(..)))
                .map(|e| (tick, e)),
        );
        engine.handle(RaftInput::Tick);
    }
    let rejected = RaftEffect::Reject(ProposalId(1), ProposeError::NoLeader);
    let read = RaftEffect::ReadFailed(vec![ReadId(1)], ReadError::NoLeader);
    assert_eq!(failed, [(70, rejected), (70, read)]);
}

#[test]
fn reads_of_one_turn_share_a_round_and_wait_to_be_applied() {
    let mut engine = start(boot());
    settle(&mut engine);
    propose(&mut engine, 1, b"a");
    let effects = engine.end_turn(true);
    let Some(RaftEffect::Append { number, .. }) = effects.last() else { panic!("{effects:?}") };
    engine.handle(RaftInput::Persisted { number: *number }); // committed, not applied
    engine.handle(RaftInput::Read { id: ReadId(1) });
    engine.handle(RaftInput::Read { id: ReadId(2) });
    let mut effects = engine.end_turn(true);
    effects.extend(engine.end_turn(true));
    assert!(!effects.iter().any(|e| matches!(e, RaftEffect::ReadReady(..))), "{effects:?}");
    engine.handle(RaftInput::Applied { index: Index(2) });
    let ready = RaftEffect::ReadReady(vec![ReadId(1), ReadId(2)], Index(2));
    assert_eq!(engine.end_turn(true)[0], ready);
}

#[test]
fn reads_before_the_first_entry_of_the_term_wait_for_it() {
    let mut engine = start(boot());
    engine.handle(RaftInput::Read { id: ReadId(1) });
    let effects = settle(&mut engine);
    assert!(effects.contains(&RaftEffect::ReadReady(vec![ReadId(1)], Index(1))), "{effects:?}");
}

#[test]
fn applied_entries_leave_memory_without_peers() {
    let mut engine = start(boot());
    for id in 1..=1000 {
        propose(&mut engine, id, &[0; 100]);
        settle(&mut engine);
    }
    assert_eq!(engine.log_bytes(), 0);
    assert_eq!(engine.node.store().first_index().unwrap(), 1002);
}

#[test]
fn entries_stay_in_memory_until_they_are_in_the_backup() {
    let mut engine = start(RaftStartState { keeps_log: true, ..boot() });
    for id in 1..=1000 {
        propose(&mut engine, id, &[0; 100]);
        settle(&mut engine);
    }
    assert_eq!(engine.read_log(Index(2), Index(1001), u64::MAX).unwrap().len(), 1000);
    engine.read_log(Index(900), Index(1001), 1).unwrap();
    propose(&mut engine, 1001, b"");
    settle(&mut engine);
    assert_eq!(engine.node.store().first_index().unwrap(), 900);
    assert_eq!(engine.read_log(Index(899), Index(1001), 1), None);

    // BackupWriter sees the published state before RaftNode learns that it is applied.
    propose(&mut engine, 1002, b"");
    for effect in engine.end_turn(true) {
        if let RaftEffect::Append { number, .. } = effect {
            engine.handle(RaftInput::Persisted { number });
        }
    }
    assert_eq!(applied_data(&engine.end_turn(true)).len(), 1);
    assert_eq!(engine.read_log(Index(1003), Index(1003), 1).map(|it| it.len()), Some(1));
}

#[test]
fn a_restart_applies_what_the_log_holds() {
    let entries: Vec<_> = (11..=13)
        .map(|index| Entry { index, term: 2, data: vec![index as u8].into(), ..Entry::default() })
        .collect();
    let hard_state = HardState { term: 2, vote: 7, commit: 12, ..HardState::default() };
    let (applied, before) = (Index(10), (Index(10), Term(2)));
    let mut engine = start(RaftStartState { applied, before, hard_state, entries, ..boot() });
    assert_eq!(applied_data(&settle(&mut engine)), [[11], [12], [13]]);
    assert_eq!(engine.term(), Term(3));
}

#[test]
fn the_same_inputs_give_the_same_effects() {
    let membership = members(&[7, 8, 9]);
    let run = |seed| {
        let mut engine =
            start(RaftStartState { seed, membership: Arc::clone(&membership), ..boot() });
        let mut all = Vec::new();
        for _ in 0..200 {
            engine.handle(RaftInput::Tick);
            all.push(format!("{:?}", engine.end_turn(true)));
        }
        all
    };
    assert_eq!(run(1), run(1));
    assert!((2..20).any(|seed| run(seed) != run(1)), "the seed decides when it campaigns");
}

#[test]
fn each_read_times_out_separately() {
    let membership = members(&[7, 8, 9]);
    let mut engine = start(RaftStartState { membership, ..boot() });
    engine.handle(RaftInput::Read { id: ReadId(1) });
    let mut failed = Vec::new();
    for tick in 1..=90 {
        if tick == 15 {
            engine.handle(RaftInput::Read { id: ReadId(2) });
        }
        engine.handle(RaftInput::Tick);
        for effect in engine.end_turn(true) {
            if let RaftEffect::ReadFailed(ids, _) = effect {
                failed.push((tick, ids));
            }
        }
    }
    assert_eq!(failed, [(70, vec![ReadId(1)]), (84, vec![ReadId(2)])]);
}

fn add_learner() -> MemberChange {
    let (id, peer_urls) = (MemberId(8), vec!["http://b:1".to_owned()]);
    MemberChange::Add { id, peer_urls, learner: true, learners_max: None }
}

fn message(kind: MessageType, term: u64, index: u64) -> Message {
    let mut message = Message { from: 8, to: 7, term, index, ..Message::default() };
    message.set_msg_type(kind);
    message
}

fn sent(effects: &[RaftEffect]) -> Vec<Message> {
    let sent = effects.iter().filter_map(|effect| match effect {
        RaftEffect::Send(messages) => Some(messages.clone()),
        _ => None,
    });
    sent.flatten().collect()
}

/// If a crash lost the vote, this member would become the leader of the same term again.
#[test]
fn a_sole_voter_sends_nothing_before_its_vote_is_on_disk() {
    let mut membership = Membership::clone(&members(&[7]));
    membership.apply(&add_learner()).unwrap();
    let mut engine = start(RaftStartState { membership: Arc::new(membership), ..boot() });
    let effects = engine.end_turn(true);
    assert!(engine.is_leader() && sent(&effects).is_empty(), "{effects:?}");
    let Some(RaftEffect::Append { number, hard_state: Some(_), .. }) = effects.last() else {
        panic!("{effects:?}")
    };
    engine.handle(RaftInput::Persisted { number: *number });
    let appends = sent(&engine.end_turn(true));
    assert!(appends.iter().any(|m| m.get_msg_type() == MessageType::MsgAppend), "{appends:?}");
}

/// When the crate merged messages, it added entry 5 to an empty message with a later index. The
/// follower then acknowledged entry 6, which did not exist.
#[test]
fn entries_follow_the_index_of_their_message() {
    let mut engine = start(RaftStartState { membership: members(&[7, 8]), ..boot() });
    elect(&mut engine);
    for id in 1..=4 {
        propose(&mut engine, id, b"a");
    }
    settle(&mut engine);
    let term = engine.term().0;
    engine.handle(RaftInput::Step(message(MessageType::MsgAppendResponse, term, 1)));
    settle(&mut engine);
    assert_eq!(engine.last_index(), Index(5));
    engine.handle(RaftInput::Step(message(MessageType::MsgAppendResponse, term, 4)));
    let mut reject = message(MessageType::MsgAppendResponse, term, 5);
    (reject.reject, reject.reject_hint, reject.log_term) = (true, 4, term);
    engine.handle(RaftInput::Step(reject));
    let appends = sent(&settle(&mut engine));
    assert!(appends.iter().any(|message| !message.entries.is_empty()), "{appends:?}");
    for message in appends {
        let first = message.entries.first().map_or(message.index + 1, |entry| entry.index);
        assert_eq!(first, message.index + 1, "{message:?}");
    }
}

/// Grants member 8's votes until the engine becomes the leader.
fn elect(engine: &mut RaftEngine) {
    while !engine.is_leader() {
        engine.handle(RaftInput::Tick);
        for request in sent(&settle(engine)) {
            let kind = match request.get_msg_type() {
                MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
                MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
                _ => continue,
            };
            engine.handle(RaftInput::Step(message(kind, request.term, 0)));
        }
    }
    settle(engine);
}

/// The log in memory begins before the applied index, so a slow peer needs no snapshot.
#[test]
fn a_slow_peer_gets_entries_after_a_restart() {
    let entries: Vec<_> = (6..=12)
        .map(|index| Entry { index, term: 2, data: vec![index as u8].into(), ..Entry::default() })
        .collect();
    for (peer_has, comes) in [(12, vec![13]), (8, vec![9, 10, 11, 12, 13]), (4, vec![])] {
        let hard_state = HardState { term: 2, vote: 7, commit: 10, ..HardState::default() };
        let (applied, before) = (Index(10), (Index(5), Term(2)));
        let (membership, entries) = (members(&[7, 8]), entries.clone());
        let boot = RaftStartState { applied, before, hard_state, membership, entries, ..boot() };
        let mut engine = start(boot);
        elect(&mut engine);
        let term = engine.term().0;
        let mut reject = message(MessageType::MsgAppendResponse, term, 12);
        (reject.reject, reject.reject_hint, reject.log_term) = (true, peer_has, 2);
        if peer_has == 12 {
            reject = message(MessageType::MsgAppendResponse, term, 12);
        }
        engine.handle(RaftInput::Step(reject));
        let effects = settle(&mut engine);
        let sent = sent(&effects);
        let indexes: Vec<u64> =
            sent.iter().flat_map(|m| m.entries.iter().map(|e| e.index)).collect();
        assert_eq!(indexes, comes, "the peer has {peer_has}: {sent:?}");
        let wanted = effects.iter().any(|effect| matches!(effect, RaftEffect::TakeSnapshot(_)));
        assert_eq!(wanted, comes.is_empty(), "the peer has {peer_has}: {effects:?}");
        let applied = applied_data(&effects);
        assert!(applied.iter().all(|data| data[0] > 10), "{applied:?} was applied before");
    }
}

/// Otherwise a member that restarts without a quorum would not serve the latest writes.
#[test]
fn a_commit_index_is_written_after_some_quiet() {
    let mut engine = start(RaftStartState { membership: members(&[7, 8]), ..boot() });
    elect(&mut engine);
    let term = engine.term().0;
    let mut written = Vec::new();
    for round in 1..=3 {
        propose(&mut engine, round, b"a");
        settle(&mut engine);
        let (last, before) = (engine.last_index(), engine.commit());
        engine.handle(RaftInput::Step(message(MessageType::MsgAppendResponse, term, last.0)));
        settle(&mut engine);
        assert!(engine.commit() == last && last > before);
        for tick in 1..=5 {
            engine.handle(RaftInput::Step(message(MessageType::MsgHeartbeatResponse, term, 0)));
            engine.handle(RaftInput::Tick);
            for effect in settle(&mut engine) {
                if let RaftEffect::Append { entries, hard_state, must_sync, .. } = effect {
                    let commit = hard_state.unwrap().commit;
                    assert!(entries.is_empty() && !must_sync && commit == last.0);
                    written.push((round, tick));
                }
            }
        }
    }
    assert_eq!(written, [(1, 2), (2, 2), (3, 2)], "once for each commit, and not at once");
    // Under load it is written with the next entries.
    for round in 4..=20 {
        propose(&mut engine, round, b"a");
        for effect in settle(&mut engine) {
            assert!(!matches!(effect, RaftEffect::Append { entries, .. } if entries.is_empty()));
        }
        let last = engine.last_index();
        engine.handle(RaftInput::Step(message(MessageType::MsgAppendResponse, term, last.0)));
        engine.handle(RaftInput::Tick);
        settle(&mut engine);
    }
    // Shutdown writes it immediately.
    engine.flush();
    let effects = engine.end_turn(true);
    assert!(matches!(effects[..], [RaftEffect::Append { must_sync: false, .. }]), "{effects:?}");
}

/// Returns the leader of members 7 and 8, which has proposed to remove `removed` and knows that 8
/// has the entry.
fn removing(removed: u64) -> RaftEngine {
    let mut engine = start(RaftStartState { membership: members(&[7, 8]), ..boot() });
    elect(&mut engine);
    let term = engine.term().0;
    engine.handle(RaftInput::Step(message(
        MessageType::MsgAppendResponse,
        term,
        engine.last_index().0,
    )));
    settle(&mut engine);
    let command = Command::Members(MemberChange::Remove { id: MemberId(removed) });
    let (id, member, time) = (ProposalId(1), MemberId(7), UnixNanos(0));
    let data = rmp_serde::to_vec(&Proposal { id, member, time, command }).unwrap().into();
    // A leader does not append its own removal, but may inherit it from its predecessor.
    engine.node.propose(vec![super::super::conf_change::entry_of(data, true)]);
    settle(&mut engine);
    engine.handle(RaftInput::Step(message(
        MessageType::MsgAppendResponse,
        term,
        engine.last_index().0,
    )));
    engine
}

/// If the remaining member forgot the removal, it could never become the leader again.
#[test]
fn a_removal_is_announced_after_its_commit_is_on_disk() {
    let mut engine = removing(8);
    let last = engine.last_index();
    let effects = engine.end_turn(true);
    let is_announced =
        |effects: &[RaftEffect]| effects.iter().any(|e| matches!(e, RaftEffect::Membership(_)));
    assert!(sent(&effects).is_empty() && !is_announced(&effects), "{effects:?}");
    let written = effects.iter().find_map(|effect| match effect {
        RaftEffect::Append { number, hard_state: Some(hard_state), must_sync: true, .. } => {
            Some((*number, hard_state.commit))
        }
        _ => None,
    });
    let (number, commit) = written.expect("the commit index is written at once");
    assert_eq!(commit, last.0);
    engine.handle(RaftInput::Persisted { number });
    let effects = engine.end_turn(true);
    let commits = sent(&effects).iter().map(|message| message.commit).max();
    assert_eq!((commits, is_announced(&effects)), (Some(last.0), true));
}

/// Otherwise the others could need its vote forever: with one of four members down, three can
/// remove a member, but two cannot elect a leader.
#[test]
fn a_leader_that_removes_itself_announces_it_before_it_stops() {
    let mut engine = removing(7);
    let last = engine.last_index();
    let effects = engine.end_turn(true);
    let is_end = |effect: &RaftEffect| matches!(effect, RaftEffect::Removed);
    assert!(!engine.is_leader() && sent(&effects).is_empty() && !effects.iter().any(is_end));
    assert!(!engine.is_settled(), "a shutdown would drop the announcement");
    let number = effects.iter().find_map(|effect| match effect {
        RaftEffect::Append { number, .. } => Some(*number),
        _ => None,
    });
    engine.handle(RaftInput::Persisted {
        number: number.expect("the commit index is written at once"),
    });
    let mut effects = engine.end_turn(true);
    effects.truncate(effects.iter().position(is_end).expect("it stops"));
    assert!(engine.is_settled());
    assert!(sent(&effects).iter().any(|message| message.commit == last.0), "{effects:?}");
}

#[test]
fn a_follower_repeats_an_acknowledgement_only_if_the_leader_asks_for_it() {
    let mut follower = start(RaftStartState { membership: members(&[7, 8, 9]), ..boot() });
    follower.handle(RaftInput::Tick);
    for Message { to: from, context, .. } in sent(&settle(&mut follower)) {
        let response = message(MessageType::MsgRequestPreVoteResponse, 1, 0);
        follower.handle(RaftInput::Step(Message { from, context, ..response }));
    }
    // The term of the leader, the last index before the entries, their number, and the commit
    // index.
    for (term, after, count, commit, expected) in [
        (1, 0, 3, 0, Some(3)),
        (1, 3, 0, 1, None),    // only the commit index is new
        (1, 3, 0, 1, Some(3)), // nothing is new: the leader has lost the acknowledgement
        (1, 3, 2, 2, Some(5)),
        (1, 5, 0, 3, None),
        (2, 5, 0, 4, Some(5)), // the leader of another term knows nothing
        (2, 9, 0, 5, Some(9)), // a rejection
    ] {
        let mut append = message(MessageType::MsgAppend, term, after);
        (append.log_term, append.commit) = (u64::from(after > 0), commit);
        let entry = |index| Entry { index, term, ..Entry::default() };
        append.entries = (after + 1..=after + count).map(entry).collect();
        follower.handle(RaftInput::Step(append));
        let responses = sent(&settle(&mut follower));
        let acknowledged: Vec<u64> = responses.iter().map(|response| response.index).collect();
        assert_eq!(acknowledged, Vec::from_iter(expected), "commit {commit} in term {term}");
    }
    assert_eq!(follower.commit(), Index(4));
}

mod backlog;

mod catch_up;

mod cluster;

mod disk_health;

mod elections;

mod failover;

mod proposing;

mod promotion;

mod reads;

mod replicas;

mod startup_guard;

mod versions;
