//! Tests for LeaseKeeper's engine: batching on leaders and followers, each step on the leader, and
//! limits.

use super::*;

const OWN: MemberId = MemberId(1);
const OTHER: MemberId = MemberId(2);
const THIRD: MemberId = MemberId(3);
const LIVES: LeaseState = LeaseState::Active { granted: 5, left: 5 };

/// An engine in a cluster whose leader and term the test sets.
struct Fixture {
    engine: LeaseKeeperEngine,
    now: Leadership,
}

fn fixture(leader: Option<MemberId>) -> Fixture {
    let now = Leadership { leader, term: Term(4) };
    Fixture { engine: LeaseKeeperEngine::new(OWN, 0), now }
}

impl Fixture {
    fn handle(&mut self, input: LeaseKeeperInput) -> Vec<LeaseKeeperEffect> {
        let effects = self.engine.handle(input, self.now);
        effects.into_iter().filter(|e| *e != LeaseKeeperEffect::ScheduleFlush).collect()
    }

    fn request(&mut self, id: u64, leases: &[i64]) {
        let requests = renew(leases.iter().copied());
        assert_eq!(self.handle(LeaseKeeperInput::Request { id: RequestId(id), requests }), []);
    }

    fn peer_request(&mut self, from: MemberId, number: u64, leases: &[i64]) {
        let batch = LeaseRequestBatch { number, requests: renew(leases.iter().copied()) };
        assert_eq!(self.handle(LeaseKeeperInput::PeerRequests { from, batch }), []);
    }

    fn flush(&mut self) -> Vec<LeaseKeeperEffect> {
        self.handle(LeaseKeeperInput::Flush)
    }

    fn read_index(&mut self, batch: u64) -> Vec<LeaseKeeperEffect> {
        self.handle(LeaseKeeperInput::ReadIndexDone { batch, succeeded: true })
    }

    fn store(&mut self, batch: u64, responses: &[(LeaseState, bool)]) -> Vec<LeaseKeeperEffect> {
        let responses = responses
            .iter()
            .map(|&(state, needs_checkpoint)| LocalLeaseResponse { state, needs_checkpoint });
        let responses = Some(responses.collect());
        self.handle(LeaseKeeperInput::StoreResponded { batch, responses })
    }
}

fn renew(ids: impl IntoIterator<Item = i64>) -> Vec<LeaseRequest> {
    ids.into_iter().map(|id| LeaseRequest::Renew(LeaseId(id))).collect()
}

fn respond_to(id: u64, states: &[LeaseState]) -> LeaseKeeperEffect {
    LeaseKeeperEffect::Respond(RequestId(id), Ok(states.to_vec()))
}

fn no_leader(id: u64) -> LeaseKeeperEffect {
    LeaseKeeperEffect::Respond(RequestId(id), Err(LeaseRequestError::NoLeader))
}

fn respond_to_peer(to: MemberId, number: u64, states: &[LeaseState]) -> LeaseKeeperEffect {
    let batch = LeaseResponseBatch { number, states: states.to_vec() };
    LeaseKeeperEffect::RespondToPeer { to, batch }
}

fn checkpoint(batch: u64, leases: impl Iterator<Item = i64>) -> LeaseKeeperEffect {
    let leases = leases.map(|id| (LeaseId(id), 5)).collect();
    let op = V3Op::LeaseCheckpoint { leases, term: Term(4) };
    LeaseKeeperEffect::Propose { batch, command: Command::V3(V3Command { caller: None, op }) }
}

#[test]
fn one_flush_is_scheduled_for_all_requests() {
    let mut engine = LeaseKeeperEngine::new(OWN, 0);
    let now = Leadership { leader: Some(OWN), term: Term(1) };
    let request = |engine: &mut LeaseKeeperEngine| {
        let requests = renew([1]);
        engine.handle(LeaseKeeperInput::Request { id: RequestId(1), requests }, now)
    };
    assert_eq!(request(&mut engine), [LeaseKeeperEffect::ScheduleFlush]);
    assert_eq!(request(&mut engine), []);
    engine.handle(LeaseKeeperInput::Flush, now);
    assert_eq!(request(&mut engine), [LeaseKeeperEffect::ScheduleFlush]);
}

#[test]
fn a_leader_serves_all_waiting_requests_together() {
    let mut leader = fixture(Some(OWN));
    leader.request(1, &[10, 11]);
    leader.peer_request(OTHER, 99, &[12]);
    assert_eq!(leader.flush(), [LeaseKeeperEffect::ReadIndex { batch: 1 }]);
    assert_eq!(leader.flush(), []);
    let requests = renew([10, 11, 12]);
    let ask = LeaseKeeperEffect::AskStore { batch: 1, term: Term(4), requests };
    assert_eq!(leader.read_index(1), [ask]);
    assert_eq!(
        leader.store(1, &[(LIVES, false), (LeaseState::NotFound, false), (LIVES, false)]),
        [respond_to(1, &[LIVES, LeaseState::NotFound]), respond_to_peer(OTHER, 99, &[LIVES])]
    );
}

#[test]
fn renewals_complete_after_their_checkpoints() {
    let mut leader = fixture(Some(OWN));
    leader.request(1, &[10, 11]);
    leader.flush();
    leader.read_index(1);
    let effects = leader.store(1, &[(LIVES, false), (LIVES, true)]);
    assert_eq!(effects, [checkpoint(1, 11..12)]);
    let proposed = LeaseKeeperInput::Proposed { batch: 1, succeeded: true };
    assert_eq!(leader.handle(proposed), [respond_to(1, &[LIVES, LIVES])]);

    let count = CHECKPOINT_LEASES_MAX as i64 + 1;
    let all: Vec<i64> = (0..count).collect();
    leader.request(2, &all);
    leader.flush();
    leader.read_index(2);
    let effects = leader.store(2, &vec![(LIVES, true); all.len()]);
    assert_eq!(effects, [checkpoint(2, 0..count - 1)]);
    let proposed = |succeeded| LeaseKeeperInput::Proposed { batch: 2, succeeded };
    assert_eq!(leader.handle(proposed(true)), [checkpoint(2, count - 1..count)]);
    assert_eq!(leader.handle(proposed(false)), [no_leader(2)]);
}

#[test]
fn a_leader_that_may_have_been_replaced_serves_nothing() {
    let proposed = |succeeded| LeaseKeeperInput::Proposed { batch: 1, succeeded };
    let read_index = |succeeded| LeaseKeeperInput::ReadIndexDone { batch: 1, succeeded };
    let store = || {
        let responses = vec![LocalLeaseResponse { state: LIVES, needs_checkpoint: true }; 2];
        LeaseKeeperInput::StoreResponded { batch: 1, responses: Some(responses) }
    };
    let not_seen_to_lead = || LeaseKeeperInput::StoreResponded { batch: 1, responses: None };
    for (name, mut steps, leader, term) in [
        ("no read index", vec![read_index(false)], OWN, 4),
        ("another leader", vec![read_index(true)], OTHER, 4),
        ("the same leader in a later term", vec![read_index(true)], OWN, 5),
        ("Store knows of no such term", vec![read_index(true), not_seen_to_lead()], OWN, 4),
        ("no checkpoint", vec![read_index(true), store(), proposed(false)], OWN, 4),
        (
            "a later term after the checkpoint",
            vec![read_index(true), store(), proposed(true)],
            OWN,
            5,
        ),
    ] {
        let mut member = fixture(Some(OWN));
        member.request(1, &[10]);
        member.peer_request(OTHER, 99, &[12]);
        member.flush();
        let last = steps.pop().unwrap();
        for step in steps {
            _ = member.handle(step);
        }
        member.now = Leadership { leader: Some(leader), term: Term(term) };
        assert_eq!(member.handle(last), [no_leader(1), respond_to_peer(OTHER, 99, &[])], "{name}");
        assert_eq!(member.read_index(1), [], "{name}: the batch is over");
    }
}

#[test]
fn a_follower_reports_that_it_is_not_the_leader() {
    let mut member = fixture(None);
    member.request(1, &[10]);
    member.peer_request(OTHER, 99, &[12]);
    assert_eq!(member.flush(), [no_leader(1), respond_to_peer(OTHER, 99, &[])]);
    member.now.leader = Some(OTHER);
    member.peer_request(OTHER, 99, &[12]);
    let effects = member.flush();
    assert_eq!(effects, [respond_to_peer(OTHER, 99, &[])], "requests are not sent back");
}

#[test]
fn a_follower_forwards_requests_and_accepts_only_the_leaders_responses() {
    let mut follower = fixture(Some(OTHER));
    follower.request(1, &[10]);
    follower.request(2, &[11, 12]);
    let batch = LeaseRequestBatch { number: 1, requests: renew([10, 11, 12]) };
    assert_eq!(follower.flush(), [LeaseKeeperEffect::Forward { to: OTHER, batch }]);
    let response = |from, number| {
        let batch = LeaseResponseBatch { number, states: vec![LIVES; 3] };
        LeaseKeeperInput::PeerResponses { from, batch }
    };
    assert_eq!(follower.handle(response(THIRD, 1)), []);
    assert_eq!(follower.handle(response(OTHER, 2)), []);
    let responses = [respond_to(1, &[LIVES]), respond_to(2, &[LIVES; 2])];
    assert_eq!(follower.handle(response(OTHER, 1)), responses);
}

#[test]
fn a_response_with_another_number_of_states_is_an_error() {
    for count in [0, 1, 3] {
        let mut follower = fixture(Some(OTHER));
        follower.request(1, &[10, 11]);
        follower.flush();
        let batch = LeaseResponseBatch { number: 1, states: vec![LIVES; count] };
        let response = LeaseKeeperInput::PeerResponses { from: OTHER, batch };
        assert_eq!(follower.handle(response), [no_leader(1)], "{count} states");
    }
}

#[test]
fn waiting_requests_and_batches_are_bounded() {
    let mut member = fixture(Some(OWN));
    let mut rejected = 0;
    for id in 0..40 {
        let requests = renew(0..LEASE_REQUESTS_MAX as i64);
        let request = LeaseKeeperInput::Request { id: RequestId(id), requests };
        rejected += member.handle(request).len();
    }
    assert_eq!(rejected, 40 - WAITING_MAX / LEASE_REQUESTS_MAX - 1);
    assert_eq!(member.flush().len(), IN_PROCESS_MAX / LEASE_REQUESTS_MAX, "the rest waits");
    let failed = LeaseKeeperInput::ReadIndexDone { batch: 1, succeeded: false };
    let effects = member.engine.handle(failed, member.now);
    assert_eq!(effects, [no_leader(0), LeaseKeeperEffect::ScheduleFlush]);
    assert_eq!(member.flush().len(), 1);

    member.now.leader = Some(OTHER);
    let mut abandoned = 0;
    for id in 100..100 + FORWARDED_BATCHES_MAX as u64 + 5 {
        member.request(id, &[1]);
        let is_error =
            |effect: &&LeaseKeeperEffect| matches!(effect, LeaseKeeperEffect::Respond(_, Err(_)));
        abandoned += member.flush().iter().filter(is_error).count();
    }
    assert_eq!(abandoned, 5);
}

#[test]
fn requests_do_not_wait_for_a_slow_store_to_finish_earlier_batches() {
    let mut leader = fixture(Some(OWN));
    for id in 0..5000 {
        leader.request(id, &[1]);
        leader.flush();
        assert!(leader.engine.waiting_requests <= id as usize / 16, "after {id} requests");
    }
    assert!(leader.engine.local.len() < 128, "{} batches", leader.engine.local.len());
}

#[test]
fn a_follower_accepts_a_response_after_thousands_of_later_renewals() {
    let mut follower = fixture(Some(OTHER));
    for id in 0..5000 {
        follower.request(id, &[1]);
        follower.flush();
    }
    let batch = LeaseResponseBatch { number: 1, states: vec![LIVES] };
    let response = LeaseKeeperInput::PeerResponses { from: OTHER, batch };
    assert_eq!(follower.handle(response), [respond_to(0, &[LIVES])]);
}
