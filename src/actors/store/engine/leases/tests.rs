//! Tests of v3 leases in the Store's engine: what the leader proposes, and its effect in other
//! terms.

use super::*;
use crate::{
    actors::store::{
        compactor::{Compactor, Retention},
        engine::{Committed, StoreInput},
        lessor::{BATCHES_PER_TICK, EXPIRATIONS_MAX},
    },
    command::{ProposalId, V2Command, V2Op, V2Write, V3Put},
    types::{MemberId, UnixNanos},
};

const ID: LeaseId = LeaseId(7);
const LIVES: LeaseState = LeaseState::Active { granted: 1000, left: 1000 };

/// A member that applies the log and is the leader in the terms that the test chooses.
struct Member(StoreEngine);

fn propose(op: V3Op) -> Command {
    Command::V3(V3Command { caller: None, op })
}

fn grant(ttl: u64) -> Command {
    propose(V3Op::LeaseGrant { id: ID, ttl })
}

fn put_on_lease() -> Command {
    let put = V3Put { key: "k".into(), lease: ID, ..V3Put::default() };
    propose(V3Op::Put(put))
}

impl Member {
    fn new() -> Member {
        let compactor = Compactor::new(Retention::Off, 0);
        Member(StoreEngine::new(MemberId(1), State::new(Vec::new()), compactor, UnixNanos(0)))
    }

    fn apply(&mut self, term: u64, command: Option<Command>) -> Vec<StoreEffect> {
        let index = self.0.state().applied_index.next();
        let data = command.map(|command| {
            let (id, member) = (ProposalId(index.0), MemberId(1));
            let proposal = Proposal { id, member, time: UnixNanos(1_000_000_000), command };
            rmp_serde::to_vec(&proposal).unwrap().into()
        });
        let data = data.unwrap_or_default();
        self.0.handle(StoreInput::Apply(vec![Committed { index, term: Term(term), data }]))
    }

    /// Returns the next proposal within the given number of ticks, and the ticks elapsed.
    fn next_proposal(&mut self, term: u64, ticks: u64) -> Option<(u64, Command)> {
        (1..=ticks).find_map(|tick| {
            let effects = self.0.handle(StoreInput::Tick { is_leader: true, term: Term(term) });
            proposal_in(effects).map(|command| (tick, command))
        })
    }

    fn ask(&mut self, term: u64, request: LeaseRequest) -> Option<LocalLeaseResponse> {
        self.0.handle_lease_requests(Term(term), &[request]).map(|responses| responses[0])
    }

    fn renew(&mut self, term: u64) -> Option<LocalLeaseResponse> {
        self.ask(term, LeaseRequest::Renew(ID))
    }

    fn left(&mut self, term: u64) -> u64 {
        match self.ask(term, LeaseRequest::TimeToLive(ID)).expect("it leads").state {
            LeaseState::Active { left, .. } => left,
            LeaseState::NotFound => 0,
        }
    }

    fn has_lease(&self) -> bool {
        self.0.state().lease(ID).is_some()
    }
}

fn proposal_in(effects: Vec<StoreEffect>) -> Option<Command> {
    effects.into_iter().find_map(|effect| match effect {
        StoreEffect::Propose(command) => Some(command),
        _ => None,
    })
}

fn response(state: LeaseState) -> LocalLeaseResponse {
    LocalLeaseResponse { state, needs_checkpoint: false }
}

#[test]
fn a_lease_keeps_its_remaining_time_while_the_leader_cannot_commit() {
    let mut member = Member::new();
    member.apply(1, Some(grant(5)));
    assert_eq!(member.next_proposal(1, 20), None);
    for _ in 0..100 {
        assert_eq!(member.left(1), 2);
        let effects = member.0.handle(StoreInput::Tick { is_leader: false, term: Term(1) });
        assert_eq!(proposal_in(effects), None);
    }
    assert_eq!(member.next_proposal(1, 100).expect("its end").0, 32);
}

#[test]
fn an_expiry_that_an_older_leader_proposed_has_no_effect() {
    let mut member = Member::new();
    member.apply(1, Some(grant(5)));
    member.apply(1, Some(put_on_lease()));
    let (tick, end) = member.next_proposal(1, 100).expect("its end");
    assert_eq!((tick, &end), (52, &propose(V3Op::LeaseExpire { leases: vec![ID], term: Term(1) })));
    assert_eq!(member.renew(1), Some(response(LeaseState::NotFound)), "its end is proposed");
    assert_eq!(member.renew(2), None, "no entry of that term is applied");
    member.apply(2, None);
    assert_eq!(member.renew(1), None);
    assert_eq!(member.renew(2), Some(response(LeaseState::Active { granted: 5, left: 5 })));
    let revision = member.0.state().revision;
    member.apply(2, Some(end));
    assert!(member.has_lease());
    assert_eq!(member.0.state().revision, revision);
    let (tick, end) = member.next_proposal(2, 100).expect("its end");
    assert_eq!(tick, 52, "it had its whole TTL again");
    member.apply(2, Some(end));
    assert!(!member.has_lease());
    assert_eq!(member.0.state().revision, revision.next(), "its key is deleted with it");
    assert_eq!(member.renew(2), Some(response(LeaseState::NotFound)));
}

#[test]
fn a_leader_waits_for_the_first_entry_of_its_term() {
    let mut member = Member::new();
    member.apply(1, Some(grant(5)));
    assert_eq!(member.next_proposal(2, 100), None, "no entry of its term is applied");
    member.apply(2, None);
    assert_eq!(member.next_proposal(2, 100).map(|found| found.0), Some(52));
}

#[test]
fn a_new_leader_continues_from_the_checkpoint() {
    let mut member = Member::new();
    member.apply(1, Some(grant(1000)));
    let (tick, checkpoint) = member.next_proposal(1, 5000).expect("a checkpoint");
    assert_eq!(tick, 3000);
    member.apply(1, Some(checkpoint.clone()));
    assert_eq!(member.left(1), 699);
    member.apply(2, None);
    assert_eq!(member.left(2), 700);
    let remaining = member.0.state().lease(ID).unwrap().remaining;
    assert_eq!(remaining, Some(701), "rounded up, so that it never expires early");
    member.apply(2, Some(checkpoint));
    member.apply(3, None);
    assert_eq!(member.left(3), 700);
}

#[test]
fn a_renewal_after_a_checkpoint_needs_another_one() {
    let mut member = Member::new();
    member.apply(1, Some(grant(1000)));
    assert_eq!(member.renew(1), Some(response(LIVES)), "the log has its whole TTL");
    let (_, checkpoint) = member.next_proposal(1, 5000).expect("a checkpoint");
    let needs_checkpoint = Some(LocalLeaseResponse { state: LIVES, needs_checkpoint: true });
    assert_eq!(member.renew(1), needs_checkpoint, "the checkpoint is proposed");
    member.apply(1, Some(checkpoint.clone()));
    assert_eq!(member.renew(1), needs_checkpoint, "the checkpoint is applied");
    let whole = propose(V3Op::LeaseCheckpoint { leases: vec![(ID, 1000)], term: Term(1) });
    member.apply(1, Some(whole));
    assert_eq!(member.renew(1), Some(response(LIVES)));
    assert_eq!(member.0.state().lease(ID).unwrap().remaining, None);
    member.apply(2, Some(checkpoint)); // from the earlier leader
    member.apply(3, None);
    assert_eq!(member.left(3), 999, "a checkpoint of an older term has no effect");
}

#[test]
fn a_v2_lease_is_reported_but_not_renewed() {
    let mut member = Member::new();
    let write = crate::command::V2Write { ttl: Some(30), ..crate::command::V2Write::default() };
    let op = crate::command::V2Op::Set(write);
    member.apply(
        1,
        Some(Command::V2(crate::command::V2Command { path: b"/k".to_vec(), op, caller: None })),
    );
    let id = member.0.state().leases().next().unwrap().id;
    let state = LeaseState::Active { granted: 30, left: 30 };
    assert_eq!(member.ask(1, LeaseRequest::TimeToLive(id)), Some(response(state)));
    assert_eq!(member.ask(1, LeaseRequest::Renew(id)), Some(response(LeaseState::NotFound)));
    assert_eq!(member.0.lease_expiries(), []);
}

#[test]
fn leases_are_counted() {
    let mut member = Member::new();
    let counted = |effects: Vec<StoreEffect>| -> Vec<StatEvent> {
        let count =
            |effect| if let StoreEffect::Count(counted) = effect { Some(counted) } else { None };
        effects.into_iter().filter_map(count).collect()
    };
    let granted = counted(member.apply(1, Some(grant(5))));
    assert_eq!(granted, [StatEvent::Lease(LeaseEvent::Granted(5))]);
    member.apply(1, Some(put_on_lease()));
    let end = propose(V3Op::LeaseExpire { leases: vec![ID, LeaseId(8)], term: Term(1) });
    assert_eq!(
        counted(member.apply(1, Some(end))),
        [
            StatEvent::Lease(LeaseEvent::Revoked),
            StatEvent::Expired(1),
            StatEvent::Lease(LeaseEvent::Expired(1)),
        ]
    );
}

#[test]
fn a_backlog_of_expired_leases_is_revoked_batch_by_batch_within_a_tick() {
    let v3: fn(usize) -> Command =
        |number| propose(V3Op::LeaseGrant { id: LeaseId(number as i64 + 1), ttl: 1 });
    let v2: fn(usize) -> Command = |number| {
        let op = V2Op::Set(V2Write { ttl: Some(1), ..V2Write::default() });
        Command::V2(V2Command { path: format!("/{number}").into(), op, caller: None })
    };
    for grant in [v3, v2] {
        let mut member = Member::new();
        for number in 0..=BATCHES_PER_TICK * EXPIRATIONS_MAX {
            member.apply(1, Some(grant(number)));
        }
        for (batches, left) in [(BATCHES_PER_TICK, 1), (1, 0)] {
            let mut next = member.next_proposal(1, 100).map(|(_, command)| command);
            for _ in 0..batches {
                next = proposal_in(member.apply(1, Some(next.expect("another batch"))));
            }
            assert_eq!((next, member.0.state().leases().count()), (None, left));
        }
    }
}

#[test]
fn a_short_lease_gets_its_full_ttl_if_it_was_handed_over_before_a_restart() {
    // The entries are proposed at second 1.
    for (ttl, started, expected) in [(20, 0, 12), (20, 2, 19), (1000, 2, 12)] {
        let mut member = Member::new();
        member.0.started = UnixNanos(started * 1_000_000_000);
        member.apply(1, Some(grant(ttl)));
        let checkpoint = V3Op::LeaseCheckpoint { leases: vec![(ID, 13)], term: Term(1) };
        member.apply(1, Some(propose(checkpoint)));
        member.apply(2, None);
        assert_eq!(member.left(2), expected);
        assert_eq!(member.next_proposal(2, TICKS_PER_SECOND), None);
        assert_eq!(member.left(2), expected - 1);
        assert!(member.renew(2).unwrap().needs_checkpoint, "the log still has the shorter time");
    }
}

#[test]
fn expiry_waits_for_renewals_after_a_stall() {
    let mut member = Member::new();
    member.apply(1, Some(grant(2)));
    assert!(member.next_proposal(1, 21).is_none());
    member.0.set_tick_wait(600);
    assert!(member.next_proposal(1, 5).is_none());
    assert!(matches!(member.renew(1).unwrap().state, LeaseState::Active { .. }));
}

#[test]
fn a_store_that_stays_busy_expires_a_lease_a_few_ticks_late_but_never_early() {
    for (wait, busy_before) in [(1, 0), (3, 0), (3, 1), (10, 0), (10, 7)] {
        let mut member = Member::new();
        let is_expired = |member: &mut Member| {
            member.0.set_tick_wait(wait);
            member.next_proposal(1, 1).is_some()
        };
        member.apply(1, None);
        (0..busy_before).for_each(|_| _ = is_expired(&mut member));
        member.apply(1, Some(grant(20)));
        let ticks = (1..1000).find(|_| is_expired(&mut member)).unwrap();
        // The first tick may follow the grant immediately.
        assert!((ticks - 1) * wait >= 200 && ticks <= 212 / wait + 8, "{wait}: {ticks}");
    }
}
