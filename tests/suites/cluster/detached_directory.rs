//! Data and WAL directories that are deleted, moved or replaced under a running member.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE, value_of},
    http::Client,
    programs::callboard_command,
    server::Server,
};

const DETACHED: &str = "was deleted, moved or mounted over";

fn put(server: &Server, key: &str) -> u16 {
    Client::new(server.client_addr()).put(key, &[("value", "v")]).unwrap().status()
}

fn has(server: &Server, key: &str) -> bool {
    value_of(&Client::new(server.client_addr()).get(&format!("/v2/keys{key}")).unwrap()).is_some()
}

fn command(server: &Server, args: &[&str]) -> Output {
    let mut command = callboard_command();
    command.arg(format!("--endpoints={}", server.client_addr())).args(args).output().unwrap()
}

fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let read = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => vec![(path, bytes)],
        Err(_) => files(&path),
    };
    paths.into_iter().flat_map(read).collect()
}

#[test]
fn leader_and_follower_exit() {
    let mut cluster = Cluster::start(5, &["--scrub-interval=0"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 5;
    let wal = cluster.member(leader).data_dir().join("member/wal");
    fs::rename(&wal, wal.with_extension("moved")).unwrap();
    // The deletion fails if the member creates a file meanwhile.
    let data = cluster.member(follower).data_dir();
    poll(SETTLE, || fs::remove_dir_all(&data).ok()).expect("the directory is deleted");
    for n in [leader, follower] {
        assert_eq!(cluster.member(n).wait_exit().code(), Some(1));
        assert!(cluster.member(n).log().contains(DETACHED));
    }
    assert!(!wal.exists() && !data.exists());
}

#[test]
fn last_member_keeps_the_data_for_a_snapshot() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "v");
    let leader = cluster.leader();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    for n in followers.into_iter().chain([leader]) {
        let data = cluster.member(n).data_dir();
        fs::rename(&data, data.with_extension("moved")).unwrap();
    }
    for n in followers {
        cluster.member(n).wait_exit();
        cluster.member(n).spawn();
        assert!(!cluster.member(n).wait_exit().success(), "it founds no second cluster");
    }
    let last = cluster.member(leader);
    last.wait_for_log("lost leader");
    assert!(has(last, "/k"));
    let file = last.data_dir().with_extension("db");
    let save = ["snapshot", "save", file.to_str().unwrap(), "--consistency=s"];
    assert!(command(last, &save).status.success());
}

#[test]
fn only_voter_rejects_writes_until_its_directory_is_back() {
    let mut server = Server::start(&["--scrub-interval=0"]);
    assert_eq!(put(&server, "/before"), 201);
    let (data, moved) = (server.data_dir(), server.data_dir().with_extension("moved"));
    fs::rename(&data, &moved).unwrap();
    server.wait_for_log(DETACHED);
    assert!(put(&server, "/during") >= 500 && has(&server, "/before"));
    assert_eq!(Client::new(server.client_addr()).get("/health").unwrap().status(), 503);
    for name in ["status", "doctor"] {
        let output = command(&server, &[name]);
        let is_named = String::from_utf8_lossy(&output.stdout).contains(DETACHED);
        assert!(output.status.code() == Some(1) && is_named, "{output:?}");
    }
    fs::rename(&moved, &data).unwrap();
    assert!(poll(SETTLE, || (put(&server, "/after") < 300).then_some(())).is_some());
    server.restart();
    assert_eq!(["/before", "/during", "/after"].map(|key| has(&server, key)), [true, false, true]);
}

#[test]
fn volume_that_appears_under_a_running_member_is_not_touched() {
    let flags = [
        "--scrub-interval=100ms",
        "--snapshot-count=1",
        "--snapshot-wal-ratio-percent=1",
        "--wal-segment-bytes=1048576",
    ];
    let mut server = Server::start(&flags);
    assert_eq!(put(&server, "/real"), 201);
    server.terminate();
    let (data, volume) = (server.data_dir(), server.data_dir().with_extension("volume"));
    let before = files(&data);
    fs::rename(&data, &volume).unwrap();
    server.restart();
    fs::rename(&data, data.with_extension("hidden")).unwrap();
    fs::rename(&volume, &data).unwrap();
    // Each write makes a snapshot due.
    while Client::new(server.client_addr()).put("/late", &[("value", "v")]).is_ok() {}
    assert_eq!(server.wait_exit().code(), Some(1));
    assert!(files(&data) == before);
    server.restart();
    assert!(has(&server, "/real"));
}
