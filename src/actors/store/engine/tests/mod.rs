//! Tests of the Store's engine: compaction by size, and a member whose data has diverged.

use super::*;
use crate::{
    actors::store::compactor::Retention,
    command::{V2Command, V2Write},
    storage::mvcc::Member,
};

fn entry(index: Index, command: Command) -> Committed {
    let proposal = Proposal {
        id: ProposalId(index.0),
        member: MemberId(1),
        time: UnixNanos(1_000_000_000),
        command,
    };
    let data = rmp_serde::to_vec(&proposal).unwrap().into();
    Committed { index, term: Term(1), data }
}

fn set(value: &Bytes) -> Command {
    let write = V2Write { dir: false, value: value.clone(), ttl: None, refresh: false };
    Command::V2(V2Command { path: b"/key".to_vec(), op: V2Op::Set(write), caller: None })
}

/// Handles a tick and applies its proposals.
fn tick(engine: &mut StoreEngine) {
    for effect in engine.handle(StoreInput::Tick { is_leader: true, term: Term(1) }) {
        if let StoreEffect::Propose(command) = effect {
            let index = engine.state().applied_index.next();
            engine.handle(StoreInput::Apply(vec![entry(index, command)]));
        }
    }
}

#[test]
fn history_over_its_limit_is_compacted_once() {
    const WRITES: u64 = 20_000;
    const LIMIT: u64 = 2_000_000;
    let compactor = Compactor::new(Retention::Off, LIMIT);
    let mut engine = StoreEngine::new(MemberId(1), State::new(Vec::new()), compactor, UnixNanos(0));
    let value = Bytes::from(vec![7; 100]);
    let writes = (1..=WRITES).map(|index| entry(Index(index), set(&value))).collect();
    engine.handle(StoreInput::Apply(writes));
    let bytes = engine.state().history_bytes();
    assert!(bytes > LIMIT, "{bytes}");
    for _ in 0..100 {
        tick(&mut engine);
    }
    let kept = engine.state().revision.0 - engine.state().compacted.0;
    let expected = u128::from(WRITES) * u128::from(LIMIT) * 7 / 8 / u128::from(bytes);
    assert!(!engine.state().has_revisions_to_free());
    assert_eq!(u128::from(kept), expected, "seven eighths of the limit");
}

#[test]
fn a_corrupt_member_sends_no_events() {
    let member = Member { id: MemberId(1), name: "one".to_owned(), ..Member::default() };
    let compactor = Compactor::new(Retention::Off, 0);
    let mut engine =
        StoreEngine::new(MemberId(1), State::new(vec![member]), compactor, UnixNanos(0));
    let subscribe = |id| StoreInput::Subscribe {
        id: SubscriptionId(id),
        topic: Topic::Path(WatchPattern {
            path: Bytes::from_static(b"/key"),
            recursive: false,
            skips_key: false,
        }),
        after: Revision(1),
    };
    engine.handle(subscribe(1));
    assert_eq!(engine.watchers(), 1);
    let kind = AlarmKind::Corrupt;
    let alarm = Command::Alarm { member: MemberId(1), kind, raised: true };
    let batch = vec![entry(Index(1), alarm), entry(Index(2), set(&Bytes::from_static(b"1")))];
    let effects = engine.handle(StoreInput::Apply(batch));
    let ended = |effect: &StoreEffect| matches!(effect, StoreEffect::EndSubscriptions(ids) if *ids == [SubscriptionId(1)]);
    assert!(effects.iter().any(ended), "{effects:?}");
    assert!(
        !effects.iter().any(|effect| matches!(effect, StoreEffect::Notify { .. })),
        "{effects:?}"
    );
    let effects = engine.handle(subscribe(2));
    let rejected = |effect: &StoreEffect| {
        matches!(effect, StoreEffect::Subscribed(_, Err(SubscribeError::Corrupt)))
    };
    assert!(effects.iter().all(rejected), "{effects:?}");
}

mod install;

#[test]
fn unknown_command_halts_the_store_before_anything_is_published() {
    let compactor = Compactor::new(Retention::Off, 0);
    let mut engine = StoreEngine::new(MemberId(1), State::new(Vec::new()), compactor, UnixNanos(0));
    let data = rmp_serde::to_vec(&(2, 1, 0, "Scrub@9.1.0")).unwrap().into();
    let unknown = Committed { index: Index(2), term: Term(1), data };
    let entries = vec![entry(Index(1), Command::Checkpoint), unknown];
    let effects = engine.handle(StoreInput::Apply(entries));
    let [StoreEffect::Halt(error)] = &effects[..] else { panic!("{effects:?}") };
    assert!(error.to_string().contains("install callboard 9.1.0 or later"), "{error}");
}

#[test]
fn only_awaited_proposals_get_a_response() {
    for (member, oldest, expected) in [(1, Some(2), 2), (1, None, 0), (2, Some(1), 0)] {
        let (state, compactor) = (State::new(Vec::new()), Compactor::new(Retention::Off, 0));
        let mut engine = StoreEngine::new(MemberId(member), state, compactor, UnixNanos(0));
        engine.set_oldest_awaited(oldest.map(ProposalId));
        let entries = (1..=3).map(|index| entry(Index(index), set(&Bytes::new()))).collect();
        let effects = engine.handle(StoreInput::Apply(entries));
        let responses = effects.iter().filter(|it| matches!(it, StoreEffect::Respond(..)));
        assert_eq!(responses.count(), expected);
    }
}
