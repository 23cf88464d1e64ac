//! Tests of what other commands do to a trial from cluster version 0.11.

use callboard_common::lease_id::key_lease_id;

use super::*;
use crate::command::{V2Command, V2Op, V2Write};

fn store_at_0_11() -> TestStore {
    let mut store = store();
    store.apply(Command::RaiseClusterVersionV0_11);
    store
}

fn released(store: &TestStore, id: u64) -> String {
    let status = store.state.trials().status(TrialId(id)).unwrap();
    String::from_utf8(status.released().keys.join(&b' ')).unwrap()
}

fn v2(store: &mut TestStore, path: &str, op: V2Op) {
    let applied = store.apply(Command::V2(V2Command { path: path.into(), op, caller: None }));
    assert!(matches!(applied.applied, Applied::V2(Ok(_))), "{applied:?}");
}

/// Opens trial 1, which sets a key to `bad` and keeps its lease.
fn open_keeping_lease(store: &mut TestStore, key: &str) {
    let mut change = change(store, &format!("{key}=bad"));
    change.writes[0].put.ignore_lease = true;
    assert_eq!(apply(store, 1, TrialOp::Open(change)), "Open");
}

#[test]
fn a_plain_write_takes_only_its_own_key_and_another_value_rules_out_an_acceptance() {
    for (write, keys, reverted, accepted) in [
        ("a=2", "a", "a=2 b=1", Some("a=2 c=2")),
        ("a=3", "a", "a=3 b=1", None),
        ("b=3", "b", "a=1 b=3", None),
        ("b", "b", "a=1", Some("a=2 c=2")),
        ("c", "c", "a=1 b=1", None),
        ("b..", "b c", "a=1", None),
        ("d=1", "", "a=1 b=1 d=1", Some("a=2 c=2 d=1")),
    ] {
        for (op, kept) in [(TrialOp::Revert, None), (TrialOp::Accept, accepted)] {
            let mut store = store_at_0_11();
            open(&mut store, 1, "a=2 -b c=2");
            match write.split_once('=') {
                Some((key, value)) => _ = store.put(key, value),
                None => _ = store.delete(write),
            }
            assert_eq!(status(&store, 1), "Open", "{write}");
            let outcome = apply(&mut store, 1, op);
            let expected = kept.map_or(("Reverted", reverted), |kept| ("Accepted", kept));
            assert_eq!((&*outcome, &*contents(&store).0), expected, "{write}");
            assert_eq!(released(&store, 1), keys, "{write}");
            assert_eq!(store.state.trials().size_bytes(), 0, "{write}");
        }
    }
}

#[test]
fn a_released_key_is_free_for_another_trial() {
    let mut store = store_at_0_11();
    open(&mut store, 1, "a=2 b=2");
    store.put("a", "3");
    assert_eq!(open(&mut store, 2, "a=4"), "Open");
    apply(&mut store, 1, TrialOp::Revert);
    assert_eq!(open(&mut store, 3, "a=5"), "Unknown");
    apply(&mut store, 2, TrialOp::Revert);
    assert_eq!(contents(&store).0, "a=3 b=1");
}

#[test]
fn a_refreshed_v2_key_gets_its_previous_value_and_keeps_its_ttl() {
    // Version 0.10 deletes the key, and its logs must replay as they were applied.
    for (mut store, expected) in [(store_at_0_11(), "/ttl=v2"), (store(), "")] {
        store.v2_set("/ttl", 60);
        open_keeping_lease(&mut store, "/ttl");
        let refresh = V2Write { ttl: Some(60), refresh: true, ..V2Write::default() };
        v2(&mut store, "/ttl", V2Op::Update(refresh));
        let lease = store.state.key(b"/ttl").unwrap().lease;
        assert_eq!(apply(&mut store, 1, TrialOp::Revert), "Reverted");
        assert_eq!(store.read("/ttl", 0), expected);
        assert!(store.state.key(b"/ttl").is_none_or(|key| key.lease == lease));
    }
}

#[test]
fn a_heartbeat_that_replaces_the_lease_releases_nothing() {
    let mut store = store_at_0_11();
    let [first, second] = [1, 2].map(|random| key_lease_id(b"a", random));
    for lease in [first, second] {
        store.grant(lease).unwrap();
    }
    store.put_on("a", first).unwrap();
    open_keeping_lease(&mut store, "a");
    store.v3(V3Op::Put(V3Put { lease: LeaseId(second), ..put("a", "bad") })).result.unwrap();
    store.revoke(first).unwrap();
    apply(&mut store, 1, TrialOp::Revert);
    assert_eq!((&*contents(&store).0, store.attached(second).len()), ("a=v b=1", 1));
}

#[test]
fn a_deleted_key_does_not_come_back_after_its_directory_is_gone() {
    for (is_expiry, keys) in [(true, ""), (false, "/dir/key")] {
        let mut store = store_at_0_11();
        let directory = V2Write { dir: true, ttl: Some(60), ..V2Write::default() };
        v2(&mut store, "/dir", V2Op::Set(directory));
        store.v2_set("/dir/key", 0);
        open(&mut store, 1, "-/dir/key a=2");
        if is_expiry {
            let leases = store.state.leases().map(|lease| lease.id).collect();
            store.apply(Command::Expire { leases });
        } else {
            v2(&mut store, "/dir", V2Op::Delete { dir: true, recursive: true });
        }
        apply(&mut store, 1, TrialOp::Revert);
        assert_eq!((&*store.read("/..", 0), &*released(&store, 1)), ("a=1 b=1", keys));
    }
}

#[test]
fn only_the_latest_trials_remember_long_lists_of_released_keys() {
    let mut store = store_at_0_11();
    let key = "k".repeat(3 << 20);
    for id in [1, 2] {
        let change = TrialChange { bytes_max: u64::MAX, ..change(&store, &format!("{key}=1")) };
        apply(&mut store, id, TrialOp::Open(change));
        store.put(&key, "2");
        apply(&mut store, id, TrialOp::Revert);
    }
    let ended = store.state.trials().ended().map(|it| (it.released.keys.len(), it.released.count));
    assert_eq!(ended.collect::<Vec<_>>(), [(0, 1), (1, 1)]);
}
