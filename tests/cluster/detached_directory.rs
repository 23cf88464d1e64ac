//! Data and WAL directories that are deleted, moved or replaced under a running member.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::clock::poll;
use crate::support::cluster::{Cluster, FAST, SETTLE, value_of};
use crate::support::http::Client;
use crate::support::server::Server;

const DETACHED: &str = "was deleted, moved or mounted over";

fn put(server: &Server, key: &str) -> u16 {
    Client::new(server.client_addr()).put(key, &[("value", "v")]).unwrap().status()
}

fn has(server: &Server, key: &str) -> bool {
    value_of(&Client::new(server.client_addr()).get(&format!("/v2/keys{key}")).unwrap()).is_some()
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
fn member_of_a_cluster_exits() {
    let mut cluster = Cluster::start(3, &[&FAST[..], &["--scrub-interval=0"]].concat());
    let wal = cluster.member(0).data_dir().join("member/wal");
    fs::rename(&wal, wal.with_extension("moved")).unwrap();
    fs::remove_dir_all(cluster.member(1).data_dir()).unwrap();
    for n in 0..2 {
        assert_eq!(cluster.member(n).wait_exit().code(), Some(1));
        assert!(cluster.member(n).log().contains(DETACHED));
    }
    assert!(!wal.exists() && !cluster.member(1).data_dir().exists());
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
    fs::rename(&moved, &data).unwrap();
    assert!(poll(SETTLE, || (put(&server, "/after") < 300).then_some(())).is_some());
    server.restart();
    assert_eq!(["/before", "/during", "/after"].map(|key| has(&server, key)), [true, false, true]);
}

#[test]
fn volume_that_appears_under_a_running_member_is_not_touched() {
    let flags = ["--scrub-interval=100ms", "--snapshot-count=1", "--wal-segment-bytes=1048576"];
    let mut server = Server::start(&flags);
    assert_eq!(put(&server, "/real"), 201);
    server.terminate();
    let (data, volume) = (server.data_dir(), server.data_dir().with_extension("volume"));
    let before = files(&data);
    fs::rename(&data, &volume).unwrap();
    server.restart();
    fs::rename(&data, data.with_extension("hidden")).unwrap();
    fs::rename(&volume, &data).unwrap();
    // Each write causes a snapshot.
    while Client::new(server.client_addr()).put("/late", &[("value", "v")]).is_ok() {}
    assert_eq!(server.wait_exit().code(), Some(1));
    assert!(files(&data) == before);
    server.restart();
    assert!(has(&server, "/real"));
}
