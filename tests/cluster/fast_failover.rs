//! Followers replace a leader whose process has exited without waiting for the election timeout.

use std::{net::SocketAddr, thread};

use crate::{
    fixed_leader::{self, client, wait_for_metric},
    support::{
        clock::poll,
        cluster::{SETTLE, value_of},
        process::{Process, free_addr},
        server::{Server, free_addrs},
    },
};

/// Starts a cluster. The others reach the leader through `proxy`, if there is one.
fn start(addresses: [[SocketAddr; 2]; 3], proxy: Option<SocketAddr>) -> [Server; 3] {
    let peers = [proxy.unwrap_or(addresses[0][1]), addresses[1][1], addresses[2][1]];
    let mut members =
        [0, 1, 2].map(|n| fixed_leader::member(n, addresses[n], peers, |_| Vec::new()));
    fixed_leader::start(&mut members);
    members
}

#[test]
fn a_killed_leader_is_replaced_without_a_timeout_or_a_failed_write() {
    let mut members = start([free_addrs(), free_addrs(), free_addrs()], None);
    assert_eq!(client(&members[0]).put("/before", &[("value", "v")]).unwrap().status(), 201);
    members[0].kill();
    thread::scope(|scope| {
        for n in [1, 2] {
            let mut client = client(&members[n]);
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
}

#[test]
fn a_restarting_proxy_does_not_depose_the_leader() {
    let addresses: [[SocketAddr; 2]; 3] = [free_addrs(), free_addrs(), free_addrs()];
    let (dir, listen) = (tempfile::tempdir().unwrap(), free_addr());
    let flags = [format!("--endpoints={}", addresses[0][1]), format!("--listen-addr={listen}")];
    let start_proxy =
        || Process::spawn(dir.path(), &["gateway", &flags[0], &flags[1], "--retry-delay=100ms"]);
    let proxy = start_proxy();
    let members = start(addresses, Some(listen));
    let refusals = |n: usize| members[n].log().matches("Connection refused").count();
    let before = [0, 1, 2].map(refusals);
    drop(proxy);
    let is_refused = || (refusals(1) > before[1] && refusals(2) > before[2]).then_some(());
    assert!(poll(SETTLE, is_refused).is_some(), "the followers do not reconnect");
    let _proxy = start_proxy();
    let is_written =
        || client(&members[1]).put("/k", &[("value", "v")]).ok().filter(|it| it.status() < 300);
    assert!(poll(SETTLE, is_written).is_some(), "the cluster does not recover");
    for member in &members[1..] {
        wait_for_metric(member, "callboard_leader_exits_suspected_total 0");
    }
}
