//! Scrubbing repairs the files of a running member, without any peer.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::process::Signal;
use test_support::{http::Client, server::Server};

const VALUE: &str = "a value to corrupt";

/// Flips a bit in the newest file of `dir` that contains [`VALUE`].
fn flip(dir: &Path) {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let found = paths.iter().rev().find_map(|path| {
        let bytes = fs::read(path).ok()?; // `db` is a directory
        Some((path, bytes.windows(VALUE.len()).position(|part| part == VALUE.as_bytes())?))
    });
    let (path, at) = found.expect("a file has the value");
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(b"e", at as u64).unwrap();
    file.sync_data().unwrap();
}

#[test]
fn single_member_restarts_after_its_snapshot_and_wal_were_corrupted() {
    let mut server = Server::start(&["--scrub-interval=200ms"]);
    let mut client = Client::new(server.client_addr());
    assert_eq!(client.put("/key", &[("value", VALUE)]).unwrap().status(), 201);
    server.signal(Signal::USR1);
    server.wait_for_log("saved snapshot");
    server.wait_for_log("scrubbing found the snapshot and the WAL intact");
    let member = server.data_dir().join("member");
    flip(&member.join("snap"));
    flip(&member.join("wal"));
    server.wait_for_log("repaired the snapshot");
    server.wait_for_log("repaired the WAL");
    let metrics = Client::new(server.client_addr()).get("/metrics").unwrap().text();
    for line in [
        "callboard_scrub_corrupt_files_total{file=\"snapshot\"} 1\n",
        "callboard_scrub_corrupt_files_total{file=\"wal\"} 1\n",
        "callboard_scrub_repair_pending 0\n",
    ] {
        assert!(metrics.contains(line), "{line}");
    }
    server.restart();
    assert!(Client::new(server.client_addr()).get("/v2/keys/key").unwrap().text().contains(VALUE));
}
