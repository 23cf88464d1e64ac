//! A cluster of three in which member 0 is the leader and the others never time out within a test.
//! Any change of leader is therefore due to the mechanism under test, however slow the machine is.

use std::net::SocketAddr;

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    server::Server,
};

/// Configures the members without starting them. The others reach the leader through `proxy`, if
/// there is one.
pub fn prepare(proxy: Option<SocketAddr>) -> Cluster {
    Cluster::founded_by((0..3).map(|n| {
        let timeout = format!("--election-timeout={}", if n == 0 { 2000 } else { 50_000 });
        let url = proxy.map(|proxy| format!("--initial-advertise-peer-urls=http://{proxy}"));
        let member = Server::named(&format!("n{n}")).with(url.filter(|_| n == 0));
        member.with([&timeout, "--wal-segment-bytes=1048576"])
    }))
}

/// Starts the members and waits until they are ready.
pub fn start(members: Cluster) -> Cluster {
    let members = members.started();
    assert_eq!(members.leader(), 0);
    members
}

/// Waits until a member's metrics contain this line.
pub fn wait_for_metric(member: &Server, line: &str) {
    let has_line =
        || member.client().get("/metrics").ok()?.text().lines().find(|it| *it == line).map(drop);
    assert!(poll(SETTLE, has_line).is_some(), "the metrics lack {line:?}");
}
