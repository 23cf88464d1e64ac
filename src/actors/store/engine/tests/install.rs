//! Tests of installing a peer's snapshot: it contains everything that is replicated, and TTLs
//! continue.

use super::*;
use crate::{
    actors::store::compactor::Retention,
    command::{
        KeyRange, MemberChange, PasswordHash, Permission, V2AuthChange, V2Command, V2RolePut,
        V2UserPut, V2Write, V3DeleteRange, V3Put, V3RequestOp, V3Txn,
    },
    storage::{
        mvcc::{
            Member,
            codec::{self, Loader},
        },
        v3::V3Applied,
    },
    types::LeaseId,
};

const OWN: MemberId = MemberId(1);
const PEER: MemberId = MemberId(2);
/// A v3 lease with keys, and one without.
const LEASES: [LeaseId; 2] = [LeaseId(7), LeaseId(8)];

/// Returns an engine with an empty state.
fn engine() -> StoreEngine {
    let member = Member { id: OWN, name: "one".to_owned(), ..Member::default() };
    let compactor = Compactor::new(Retention::Off, 0);
    StoreEngine::new(OWN, State::new(vec![member]), compactor, UnixNanos(0))
}

/// Applies a command of this member.
fn apply(engine: &mut StoreEngine, command: Command) {
    let shown = format!("{command:?}");
    let index = engine.state().applied_index.next();
    let (id, time) = (ProposalId(index.0), UnixNanos(1_000_000_000));
    let data = rmp_serde::to_vec(&Proposal { id, member: OWN, time, command }).unwrap().into();
    let effects = engine.handle(StoreInput::Apply(vec![Committed { index, term: Term(1), data }]));
    let is_rejected = |effect: &StoreEffect| {
        matches!(
            effect,
            StoreEffect::Respond(
                _,
                Applied::V2(Err(_))
                    | Applied::Members(Err(_))
                    | Applied::Compacted(Err(_))
                    | Applied::V3(V3Applied { result: Err(_), .. })
            )
        )
    };
    assert!(!effects.iter().any(is_rejected), "{shown}: {effects:?}");
}

fn v2(path: &str, dir: bool, ttl: Option<u64>) -> Command {
    let write = V2Write { dir, ttl, ..V2Write::default() };
    Command::V2(V2Command { path: path.into(), op: V2Op::Set(write), caller: None })
}

fn v3(op: V3Op) -> Command {
    Command::V3(V3Command { caller: None, op })
}

fn put(key: &'static str, lease: LeaseId) -> V3Put {
    V3Put { key: key.into(), lease, ..V3Put::default() }
}

/// Returns commands that populate every kind of record and field in a snapshot.
fn changes() -> Vec<Command> {
    let add = |id| MemberChange::Add {
        id,
        peer_urls: vec![format!("http://m{}:1", id.0)],
        learner: true,
        learners_max: None,
    };
    let hash = || Some(PasswordHash("hash".to_owned()));
    let v2_user = V2UserPut {
        name: "ann".to_owned(),
        password_hash: hash(),
        roles: vec!["v2-role".to_owned()],
        ..V2UserPut::default()
    };
    let v2_role = V2RolePut { name: "v2-role".to_owned(), ..V2RolePut::default() };
    let permission = Permission { keys: KeyRange::one("k"), read: true, write: true };
    let auth = [
        AuthChange::UserAdd { name: "root".to_owned(), password_hash: hash() },
        AuthChange::UserGrantRole { user: "root".to_owned(), role: "root".to_owned() },
        AuthChange::RoleAdd { name: "v3-role".to_owned() },
        AuthChange::RoleGrantPermission { name: "v3-role".to_owned(), permission },
        AuthChange::V2(V2AuthChange::PutRole(v2_role)),
        AuthChange::V2(V2AuthChange::PutUser(v2_user)),
        AuthChange::Enable,
    ];
    let delete = V3DeleteRange { keys: KeyRange::one("gone"), prev_kv: false };
    let success = vec![V3RequestOp::Put(put("new", LeaseId(0))), V3RequestOp::DeleteRange(delete)];
    let mut changes = vec![
        Command::Members(add(PEER)),
        Command::Members(add(MemberId(3))),
        Command::Members(MemberChange::Remove { id: MemberId(3) }),
        Command::PublishMember { id: PEER, name: "two".to_owned(), client_urls: Vec::new() },
        v3(V3Op::Put(put("gone", LeaseId(0)))),
        v3(V3Op::Compact { revision: 2 }),
        v2("/dir", true, None),
        v2("/key-30s", false, Some(30)),
        v2("/dir-40s", true, Some(40)),
        v3(V3Op::LeaseGrant { id: LEASES[0], ttl: 50 }),
        v3(V3Op::LeaseGrant { id: LEASES[1], ttl: 60 }),
        v3(V3Op::Put(put("leased", LEASES[0]))),
        v3(V3Op::LeaseCheckpoint { leases: vec![(LEASES[0], 20)], term: Term(1) }),
        v3(V3Op::Txn(V3Txn { success, ..V3Txn::default() })),
    ];
    changes.extend(auth.map(|change| v3(V3Op::Auth(change))));
    changes.push(Command::Alarm { member: PEER, kind: AlarmKind::NoSpace, raised: true });
    changes
}

/// Returns the state of a peer that has applied [`changes`], and the same state encoded and decoded
/// as a snapshot.
fn peer_state_and_snapshot() -> (State, State) {
    let mut peer = engine();
    for change in changes() {
        apply(&mut peer, change);
    }
    let mut loader = Loader::default();
    codec::encode(peer.state(), |record| loader.push(record)).unwrap();
    (peer.state().clone(), loader.finish().unwrap())
}

/// Runs ticks as the leader and applies the proposals. Returns the holders of the leases that
/// expired, each with its tick.
fn expire_leases(engine: &mut StoreEngine, ticks: u64) -> Vec<(u64, String)> {
    let mut expired = Vec::new();
    for tick in 1..=ticks {
        for effect in engine.handle(StoreInput::Tick { is_leader: true, term: Term(1) }) {
            let StoreEffect::Propose(command) = effect else { continue };
            let (Command::Expire { leases }
            | Command::V3(V3Command { op: V3Op::LeaseExpire { leases, .. }, .. })) = &command
            else {
                panic!("{command:?}")
            };
            for lease in leases {
                let holder = &engine.state().lease(*lease).unwrap().holder;
                expired.push((tick, format!("{holder:?}")));
            }
            apply(engine, command);
        }
    }
    expired
}

/// Collects the records of a tree, which must not be empty.
fn records<'a, T: 'a>(records: impl IntoIterator<Item = &'a T>) -> Vec<&'a T> {
    let records: Vec<&T> = records.into_iter().collect();
    assert!(!records.is_empty());
    records
}

#[test]
fn a_snapshot_contains_everything_that_is_replicated() {
    let (peer, snapshot) = peer_state_and_snapshot();
    let mut engine = engine();
    apply(&mut engine, v2("/old", false, Some(5)));
    engine.handle(StoreInput::Install(Box::new(snapshot)));
    let own = engine.state();

    let numbers = |state: &State| {
        let position = (state.applied_index, state.applied_term, state.revision, state.compacted);
        (position, state.live_bytes(), state.history_bytes())
    };
    assert_eq!(numbers(own), numbers(&peer));
    assert_eq!(own.membership(), peer.membership());
    assert!(own.members().len() == 2 && own.membership().removed().len() == 1);
    assert_eq!(own.alarms(), peer.alarms());
    assert_eq!(own.alarms().len(), 1);
    assert_eq!(own.auth(), peer.auth());
    assert!(own.auth().enabled());
    assert!(own.auth().users().keys().eq(["ann", "root"]));
    assert!(own.auth().roles().keys().eq(["v2-role", "v3-role"]));

    assert_eq!(records(&own.leases), records(&peer.leases));
    assert_eq!(records(&own.attached), records(&peer.attached));
    assert_eq!(records(&own.dirs), records(&peer.dirs));
    assert_eq!(records(own.compacted_record()), records(peer.compacted_record()));
    let all = Revision(0);
    assert_eq!(records(own.history_from(all)), records(peer.history_from(all)));
    assert_eq!(records(&own.keys), records(&peer.keys));
}

#[test]
fn leases_of_a_snapshot_expire_on_time() {
    let (_, snapshot) = peer_state_and_snapshot();
    let mut engine = engine();
    engine.handle(StoreInput::Install(Box::new(snapshot)));
    // A v3 lease has the remaining time of its last checkpoint.
    let expected =
        [(202, "Keys"), (302, r#"Key(b"/key-30s")"#), (402, r#"Dir(b"/dir-40s")"#), (602, "Keys")];
    let expected = expected.map(|(tick, holder)| (tick, holder.to_owned()));
    assert_eq!(expire_leases(&mut engine, 1000), expected);
    assert_eq!(engine.state().leases().count(), 0);
}

/// v2 leases that this member was tracking before the snapshot keep their remaining time. v3 leases
/// get theirs from the leader.
#[test]
fn known_leases_do_not_restart_with_a_snapshot() {
    let (_, snapshot) = peer_state_and_snapshot();
    let mut engine = engine();
    let known = changes().len() - 1;
    for change in changes().into_iter().take(known) {
        apply(&mut engine, change);
    }
    for _ in 0..100 {
        engine.handle(StoreInput::Tick { is_leader: false, term: Term(1) });
    }
    engine.handle(StoreInput::Install(Box::new(snapshot)));
    let ticks: Vec<u64> =
        expire_leases(&mut engine, 1000).into_iter().map(|(tick, _)| tick).collect();
    // No lease may expire early, so each snapshot adds two ticks.
    assert_eq!(ticks, [202, 204, 304, 602]);
}
