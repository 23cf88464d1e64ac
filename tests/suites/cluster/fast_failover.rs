//! Followers replace a leader whose process has exited without waiting for the election timeout.

use std::thread;

use test_support::{
    clock::poll,
    cluster::{SETTLE, value_of},
    process::{Process, free_addr},
    server::Server,
};

use crate::fixed_leader::{self, wait_for_metric};

#[test]
fn a_killed_leader_is_replaced_without_a_timeout_or_a_failed_write() {
    let mut members = fixed_leader::start(fixed_leader::prepare(None));
    assert_eq!(members[0].client().put("/before", &[("value", "v")]).unwrap().status(), 201);
    members[0].kill();
    thread::scope(|scope| {
        for n in [1, 2] {
            let mut client = members[n].client();
            scope.spawn(move || {
                let written = client.put(&format!("/n{n}"), &[("value", "v")]).unwrap();
                assert_eq!(written.status(), 201, "{}", written.text());
                let read = client.get("/v2/keys/before?quorum=true").unwrap();
                assert_eq!(value_of(&read).as_deref(), Some("v"));
            });
        }
    });
    for member in &members[1..] {
        member.wait_for_log("the leader appears to have exited");
        wait_for_metric(member, "etcd_server_leader_changes_seen_total 2");
    }
    assert_eq!(sum_of(&members[1..], "callboard_unplanned_leader_changes_total"), 2);
    members[0].spawn();
    members[0].wait_ready();
    assert!(sum_of(&members[..1], "callboard_unplanned_start_time_seconds") > 0);
}

#[test]
fn a_planned_restart_counts_only_in_etcds_metric() {
    let mut members = fixed_leader::start(fixed_leader::prepare(None));
    assert!(members[0].terminate().success());
    members[0].spawn();
    members[0].wait_ready();
    wait_for_metric(&members[1], "etcd_server_leader_changes_seen_total 2");
    assert_eq!(sum_of(&members, "callboard_unplanned_leader_changes_total"), 0);
    assert_eq!(sum_of(&members, "callboard_unplanned_start_time_seconds"), 0);
}

/// Adds up a metric without labels.
fn sum_of(members: &[Server], name: &str) -> u64 {
    let values = members.iter().map(|member| {
        let page = member.client().get("/metrics").unwrap().text();
        let value = page.lines().find_map(|line| line.strip_prefix(name)).expect(name);
        value.trim().parse::<u64>().unwrap()
    });
    values.sum()
}

#[test]
fn a_restarting_proxy_does_not_depose_the_leader() {
    let (dir, listen) = (tempfile::tempdir().unwrap(), free_addr());
    let members = fixed_leader::prepare(Some(listen));
    let flags =
        [format!("--endpoints={}", members[0].peer_addr()), format!("--listen-addr={listen}")];
    let start_proxy = || {
        Process::callboard(dir.path(), &["gateway", &flags[0], &flags[1], "--retry-delay=100ms"])
    };
    let proxy = start_proxy();
    let members = fixed_leader::start(members);
    let refusals = |n: usize| members[n].log().matches("Connection refused").count();
    let before = [0, 1, 2].map(refusals);
    drop(proxy);
    let is_refused = || (refusals(1) > before[1] && refusals(2) > before[2]).then_some(());
    assert!(poll(SETTLE, is_refused).is_some(), "the followers do not reconnect");
    let _proxy = start_proxy();
    let is_written =
        || members[1].client().put("/k", &[("value", "v")]).ok().filter(|it| it.status() < 300);
    assert!(poll(SETTLE, is_written).is_some(), "the cluster does not recover");
    for member in &members[1..] {
        wait_for_metric(member, "callboard_leader_exits_suspected_total 0");
    }
}
