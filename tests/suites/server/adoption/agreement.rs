//! Members keep their own data if it agrees, and need none of it if they are late.

use std::fs;

use serde_json::{Value, json};
use test_support::clock::poll;

use super::{
    Member, WAIT,
    cluster::{WAITING, keys, retry, start_cluster},
    workload::{b64, number},
};

pub fn put(member: &Member, key: &str, value: &str) -> Value {
    retry(member, "kv/put", json!({"key": b64(key), "value": b64(value)}))
}

/// Waits until all members have applied the same entries.
fn wait_until_level(members: &[Member]) {
    let applied =
        |member| number(&retry(member, "maintenance/status", json!({}))["raftAppliedIndex"]);
    let is_level = || members.iter().all(|it| applied(it) == applied(&members[0])).then_some(());
    assert!(poll(WAIT, is_level).is_some(), "a member lags");
}

/// Changes bytes in all files under `dir` of a stopped member.
fn replace_bytes(member: &Member, dir: &str, from: &str, to: &str) {
    let mut count = 0;
    for file in fs::read_dir(member.server.data_dir().join(dir)).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        let places: Vec<usize> = memchr::memmem::find_iter(&bytes, from).collect();
        for &at in &places {
            bytes[at..at + to.len()].copy_from_slice(to.as_bytes());
        }
        if !places.is_empty() {
            fs::write(path, bytes).unwrap();
        }
        count += places.len();
    }
    assert!(count > 0, "{from} is not in {dir}");
}

fn has_received_snapshot(member: &Member) -> bool {
    const ADOPTED: &str = "adopted etcd's data directory";
    member.server.wait_for_log(ADOPTED);
    let log = member.server.log();
    let line = log.lines().rfind(|line| line.contains(ADOPTED)).unwrap();
    line.split_once("needs_snapshot").unwrap().1[..7].contains("true")
}

#[test]
fn a_member_that_is_behind_fetches_only_what_it_lacks() {
    let mut members = start_cluster(3, &[]);
    let lease = |member: &Member, id: u64| {
        retry(member, "lease/grant", json!({"ID": id, "TTL": 600}));
        retry(member, "kv/put", json!({"key": b64(&format!("leased/{id}")), "lease": id}));
    };
    put(&members[0], "early", "1");
    lease(&members[0], 1);
    wait_until_level(&members);
    members[0].server.terminate();
    members[0].adopt();
    members[0].server.wait_for_log(WAITING);

    let source = &members[1];
    let revision = number(&put(source, "early", "2")["header"]["revision"]);
    retry(source, "kv/compaction", json!({"revision": revision - 1}));
    retry(source, "lease/revoke", json!({"ID": 1}));
    lease(source, 2);
    retry(source, "auth/user/add", json!({"name": "ann", "password": "secret"}));
    for count in 0..4 {
        put(source, &format!("large/{count}"), &"x".repeat(600_000));
    }
    let expected = keys(source);
    for member in &mut members[1..] {
        member.server.kill();
    }
    members[1].adopt();
    for member in &mut members[..2] {
        member.server.wait_ready();
        assert_eq!(keys(member), expected);
        assert!(!has_received_snapshot(member), "{}", member.server.log());
    }
    let hash = |member| retry(member, "maintenance/hashkv", json!({}))["hash"].take();
    assert_eq!(hash(&members[0]), hash(&members[1]));
}

#[test]
fn keys_that_differ_from_the_majority_are_never_chosen() {
    check_minority_loses(|member| _ = put(member, "key", "the right value"));
}

#[test]
fn permissions_that_differ_from_the_majority_are_never_chosen() {
    check_minority_loses(|member| {
        retry(member, "auth/role/add", json!({"name": "reader"}));
        let permission = json!({"permType": "READ", "key": b64("the right value")});
        retry(member, "auth/role/grant", json!({"name": "reader", "perm": permission}));
        put(member, "key", "value");
    });
}

/// `write` stores "the right value", which is then changed on the member that would be chosen.
fn check_minority_loses(write: impl FnOnce(&Member)) {
    let mut members = start_cluster(3, &[]);
    write(&members[0]);
    let expected = keys(&members[0]);
    // Among equal logs, the highest ID is preferred.
    let id = |member: &Member| {
        let header = retry(member, "maintenance/status", json!({}))["header"].take();
        header["member_id"].as_str().unwrap().parse::<u64>().unwrap()
    };
    members.sort_by_cached_key(id);
    wait_until_level(&members);
    // Stopping last leaves it the longest log, and its database up to date.
    for member in &mut members[..2] {
        member.server.kill();
    }
    members[2].server.terminate();
    replace_bytes(&members[2], "member/snap", "the right value", "the wrong value");

    let files = members[2].files();
    for member in &mut members[1..] {
        member.adopt();
    }
    members[2].server.wait_for_log("waiting for a quorum that agrees");
    assert_eq!(members[2].files(), files);
    members[0].adopt();
    for member in &mut members {
        member.server.wait_ready();
        assert_eq!(keys(member), expected);
    }
    members[1].server.wait_for_log("differs from that of a quorum");
}

#[test]
fn a_late_member_needs_none_of_its_data() {
    let mut members = start_cluster(5, &[]);
    put(&members[0], "key", "an old value");
    wait_until_level(&members);
    members[3].server.terminate();
    put(&members[0], "key", "a new value");
    wait_until_level(&members[..3]);
    let expected = keys(&members[4]);
    for member in &mut members {
        member.server.kill();
    }
    members[..3].iter_mut().for_each(Member::adopt);
    members[..3].iter_mut().for_each(|member| member.server.wait_ready());

    replace_bytes(&members[3], "member/wal", "an old value", "corrupt");
    fs::write(members[4].server.data_dir().join("member/snap/db"), "corrupt").unwrap();
    for member in &mut members[3..] {
        member.adopt();
        member.server.wait_ready();
        assert_eq!(keys(member), expected);
    }
}
