//! A cluster of three in which member 0 is the leader and the others never time out within a test.
//! Any change of leader is therefore due to the mechanism under test, however slow the machine is.

use std::{net::SocketAddr, path::Path};

use crate::support::{
    clock::poll,
    cluster::{SETTLE, agreed_leader},
    http::Client,
    server::Server,
};

/// Configures member `n` without starting it. `peers` are the advertised addresses of all members.
/// `prefix` returns the arguments that precede `serve`, given the data directory.
pub fn member(
    n: usize,
    [client, peer]: [SocketAddr; 2],
    peers: [SocketAddr; 3],
    prefix: impl FnOnce(&Path) -> Vec<String>,
) -> Server {
    let initial = [0, 1, 2].map(|n| format!("n{n}=http://{}", peers[n])).join(",");
    Server::of_flags(client, peer, |data_dir| {
        let flags = [
            "serve".to_owned(),
            format!("--name=n{n}"),
            format!("--data-dir={}", data_dir.display()),
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{}", peers[n]),
            format!("--initial-cluster={initial}"),
            format!("--election-timeout={}", if n == 0 { 2000 } else { 50_000 }),
            "--wal-segment-bytes=1048576".to_owned(),
        ];
        prefix(data_dir).into_iter().chain(flags).collect()
    })
}

/// Starts the members and waits until they are ready.
pub fn start(members: &mut [Server; 3]) {
    members.iter_mut().for_each(Server::spawn);
    members.iter_mut().for_each(Server::wait_ready);
    assert_eq!(leader_among(members, &[0, 1, 2]), 0);
}

/// Waits until all members in `among` agree that one of them is the leader, and returns it.
pub fn leader_among(members: &[Server; 3], among: &[usize]) -> usize {
    agreed_leader(among, |n, target| Some(client(&members[n]).get(target).ok()?.text()))
}

pub fn client(member: &Server) -> Client {
    Client::new(member.client_addr())
}

/// Waits until a member's metrics contain this line.
pub fn wait_for_metric(member: &Server, line: &str) {
    let has_line =
        || client(member).get("/metrics").ok()?.text().lines().find(|it| *it == line).map(drop);
    assert!(poll(SETTLE, has_line).is_some(), "the metrics lack {line:?}");
}
