//! Tests of the commands of trials.

mod plain_writes;

use super::*;
use crate::{
    command::{AuthChange, Command, KeyRange, Permission, TrackingChange, V3Op},
    storage::{
        apply::Applied,
        mvcc::{TrackingError, codec, trials::TrialStatus},
        test_store::{TestStore, keys, put},
    },
    types::MemberId,
};

/// Returns a store at cluster version 0.10 with the keys `a=1` and `b=1`.
fn store() -> TestStore {
    let mut store = TestStore::new();
    store.apply(Command::RaiseClusterVersionV0_10);
    store.put("a", "1");
    store.put("b", "1");
    store
}

/// Parses a change: `a=2` is a put, `-a` a deletion, `a` a kept key, and `#1` a trial to replace.
fn change(store: &TestStore, text: &str) -> TrialChange {
    let mut change = TrialChange { keys_max: 3, bytes_max: 100, ..TrialChange::default() };
    for word in text.split(' ') {
        let (key, value) = word.trim_start_matches('-').split_once('=').unwrap_or((&word[1..], ""));
        if word.starts_with('#') {
            change.replaces.push(TrialId(key.parse().unwrap()));
        } else if word.contains(['=', '-']) {
            let found = store.state.key(key.as_bytes());
            let mod_revision = found.map_or(Revision(0), |key| key.mod_revision);
            let is_deletion = word.starts_with('-');
            change.writes.push(TrialWrite { put: put(key, value), is_deletion, mod_revision });
        } else {
            change.kept_keys.push(word.to_owned().into());
        }
    }
    change
}

/// Applies an operation, and returns the state of the trial or the error.
fn apply_as(store: &mut TestStore, caller: Option<AuthInfo>, id: u64, op: TrialOp) -> String {
    let command = Command::Trial(TrialCommand { caller, id: TrialId(id), op });
    let Applied::V3(applied) = store.apply(command).applied else { panic!("not a v3 result") };
    assert_eq!(store.state.check_consistency(), Ok(()));
    applied.result.map_or_else(|error| format!("{error:?}"), |_| status(store, id))
}

fn apply(store: &mut TestStore, id: u64, op: TrialOp) -> String {
    apply_as(store, None, id, op)
}

fn open(store: &mut TestStore, id: u64, text: &str) -> String {
    apply(store, id, TrialOp::Open(change(store, text)))
}

fn status(store: &TestStore, id: u64) -> String {
    match store.state.trials().status(TrialId(id)) {
        None => "Unknown".to_owned(),
        Some(TrialStatus::Open(_)) => "Open".to_owned(),
        Some(TrialStatus::Ended(trial)) => format!("{:?}", trial.outcome),
    }
}

fn contents(store: &TestStore) -> (String, u64) {
    (store.read("a..", 0), store.state.revision.0)
}

#[test]
fn the_first_ending_in_the_log_decides() {
    let expire = |renewals, term| TrialOp::Expire { renewals, term: Term(term) };
    let (changed, restored) = (("a=2 c=3", 4), ("a=1 b=1", 5));
    for (ops, expected, (keys, revision)) in [
        ([TrialOp::Accept, expire(0, 1)], "Accepted", changed),
        ([expire(0, 1), TrialOp::Accept], "Expired", restored),
        ([TrialOp::Revert, TrialOp::Revert], "Reverted", restored),
        ([TrialOp::Renew, expire(0, 1)], "Open", changed),
        ([TrialOp::Renew, expire(1, 2)], "Open", changed),
    ] {
        let mut store = store();
        let opening = TrialOp::Open(change(&store, "a=2 -b c=3"));
        assert_eq!(apply(&mut store, 1, opening.clone()), "Open");
        for op in ops.into_iter().chain([opening]) {
            apply(&mut store, 1, op);
        }
        assert_eq!((&*status(&store, 1), contents(&store)), (expected, (keys.into(), revision)));
    }
}

#[test]
fn a_later_trial_restores_the_other_keys_and_inherits_the_previous_values() {
    for (later, replaced, revision) in [
        ("#1 a=3", "a=3 b=1", 5),
        ("#1 a", "a=2 b=1", 5),
        ("#1 a b c", "a=2 c=2", 4),
        ("#1 b=3 -c", "a=1 b=3", 5),
    ] {
        let mut store = store();
        open(&mut store, 1, "a=2 -b c=2");
        assert_eq!(open(&mut store, 2, later), "Open", "{later}");
        assert_eq!(contents(&store), (replaced.to_owned(), revision), "{later}");
        assert_eq!(apply(&mut store, 1, TrialOp::Accept), "Replaced(None)");
        apply(&mut store, 2, TrialOp::Revert);
        assert_eq!(contents(&store), ("a=1 b=1".to_owned(), revision + 1), "{later}");
    }
}

#[test]
fn a_change_that_cannot_be_held_writes_nothing() {
    let mut store = store();
    store.put("large", &"x".repeat(100));
    store.v2_set("/ttl", 60);
    let stale = change(&store, "b=2");
    store.put("b", "1");
    open(&mut store, 1, "a=2 c=2 d=2");
    let before = contents(&store);
    assert_eq!(apply(&mut store, 2, TrialOp::Open(stale)), "Unknown");
    for (text, expected) in [
        ("a=3", "Unknown"),
        ("#9 b=2", "Unknown"),
        ("large=1", "Trial(TooLarge)"),
        ("#1 a=3 b=2", "Trial(TooLargeCombined)"),
        ("/ttl=1", "Trial(EndsV2Ttl)"),
    ] {
        assert_eq!(open(&mut store, 2, text), expected, "{text}");
    }
    assert_eq!((contents(&store), &*status(&store, 1)), (before, "Open"));
    assert_eq!(open(&mut TestStore::new(), 1, "a=1"), "Trial(ClusterVersion)");
}

#[test]
fn only_a_user_who_may_write_all_keys_replaces_a_trial() {
    let mut store = store();
    open(&mut store, 1, "a=2 b=2");
    let name = |name: &str| name.to_owned();
    let permission = Permission { keys: keys("a"), read: true, write: true };
    for change in [
        AuthChange::RoleAdd { name: name("ann") },
        AuthChange::RoleGrantPermission { name: name("ann"), permission },
        AuthChange::UserAdd { name: name("ann"), password_hash: None },
        AuthChange::UserAdd { name: name("root"), password_hash: None },
        AuthChange::UserGrantRole { user: name("ann"), role: name("ann") },
        AuthChange::UserGrantRole { user: name("root"), role: name("root") },
        AuthChange::Enable,
    ] {
        store.v3(V3Op::Auth(change)).result.unwrap();
    }
    let ann = AuthInfo { user: name("ann"), auth_revision: store.state.auth().revision() };
    for (text, expected) in [("#1 a=3", "Trial(ForeignKeys)"), ("c=1", "PermissionDenied")] {
        let op = TrialOp::Open(change(&store, text));
        assert_eq!(apply_as(&mut store, Some(ann.clone()), 2, op), expected);
    }
    assert_eq!(apply(&mut store, 1, TrialOp::Expire { renewals: 0, term: Term(1) }), "Expired");
}

#[test]
fn at_version_0_10_only_a_plain_write_of_another_value_ends_a_trial() {
    let mut store = store();
    open(&mut store, 1, "a=2 -b");
    store.put("a", "2");
    store.put("c", "1");
    assert_eq!(status(&store, 1), "Open");
    store.put("b", "3");
    assert_eq!(apply(&mut store, 1, TrialOp::Revert), r#"Overwritten(b"b")"#);
    assert_eq!(contents(&store).0, "a=2 b=3 c=1");
    open(&mut store, 2, "c=2");
    store.delete("a..");
    assert_eq!(status(&store, 2), r#"Overwritten(b"c")"#);
}

#[test]
fn a_revert_ignores_alarms_and_deletes_keys_whose_leases_are_gone() {
    let mut store = store();
    for (key, lease) in [("a", 7), ("b", 8), ("c", 9)] {
        store.grant(lease).unwrap();
        store.put_on(key, lease).unwrap();
    }
    let size = store.state.size_bytes() - store.state.history_bytes();
    let mut change = change(&store, "a=2 b=2 c=2");
    change.writes[2].put.ignore_lease = true;
    apply(&mut store, 1, TrialOp::Open(change));
    assert!(store.state.size_bytes() - store.state.history_bytes() > size);
    for lease in [8, 9] {
        store.revoke(lease).unwrap();
    }
    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        store.apply(Command::Alarm { member: MemberId(1), kind, raised: true });
    }
    assert_eq!(apply(&mut store, 1, TrialOp::Revert), "Reverted");
    assert_eq!((contents(&store).0, store.attached(7)), ("a=v".to_owned(), vec!["a".to_owned()]));
}

#[test]
fn a_trial_survives_a_snapshot_and_holds_up_a_purge_and_is_reverted_by_a_restore() {
    let mut store = store();
    let track = |change| Command::Track { caller: None, change };
    store.apply(track(TrackingChange::Start { prefix: "".into(), versions: 5 }));
    open(&mut store, 1, "a=2");
    open(&mut store, 2, "#1 a=3 c=3");
    store.compact(5).unwrap();
    let purge = TrackingChange::Purge { key: "a".into() };
    assert_eq!(store.state.check_tracking(&purge), Err(TrackingError::OpenTrial));

    let mut loader = codec::Loader::default();
    codec::encode(&store.state, |record| loader.push(record)).unwrap();
    let mut loaded = TestStore { state: loader.finish().unwrap() };
    assert_eq!(codec::digest(&loaded.state), codec::digest(&store.state));
    assert_eq!(loaded.state.size_bytes(), {
        store.state.free_compacted(usize::MAX);
        store.state.size_bytes()
    });
    assert_eq!(revert_open_trials(&mut loaded.state).lines().count(), 1);
    assert_eq!(loaded.state.check_consistency(), Ok(()));
    assert_eq!((contents(&loaded), &*status(&loaded, 2)), (("a=1 b=1".into(), 6), "Restored"));
    let undone = loaded.state.trials().ended().map(|it| (it.undone.clone(), it.ended.0));
    assert_eq!(undone.collect::<Vec<_>>(), [(vec![Revision(4)], 5), (vec![Revision(5)], 6)]);
}

#[test]
fn each_user_can_take_at_most_half_of_the_remaining_room() {
    let mut store = store();
    store.apply(Command::RaiseClusterVersionV0_11);
    let mut ids = 1..;
    let mut open_as = |store: &mut TestStore, user: &str, change: TrialChange| {
        let caller = Some(AuthInfo { user: user.to_owned(), auth_revision: 0 });
        apply_as(store, caller, ids.next().unwrap(), TrialOp::Open(change))
    };
    for (user, share) in [("ann", 512), ("bob", 256)] {
        for _ in 0..share {
            assert_eq!(open_as(&mut store, user, TrialChange::default()), "Open");
        }
        assert_eq!(open_as(&mut store, user, TrialChange::default()), "Trial(TooManyOfUser)");
    }
    let replacement = change(&store, "#600 a=2");
    assert_eq!(open_as(&mut store, "bob", replacement), "Open");
    let listed = |range| store.state.trials().open().filter(|it| it.is_listed_with(&range)).count();
    assert_eq!([KeyRange::of_prefix(b""), keys("a")].map(listed), [768, 1]);
}
