//! Tests the revision at which a restored cluster starts, and what remains of its history.

use std::path::Path;

use callboard::clock::wall_clock;
use test_support::{
    http::{Client, Request},
    server::Server,
};

use super::{callboard, endpoint, put, start_restored, succeed, text};

/// Returns the floor, which grows by 100,000 a second from 2026.
fn floor() -> u64 {
    wall_clock().0 / 10_000 - 1_767_225_600 * 100_000
}

fn word_after<'a>(text: &'a str, start: &str) -> &'a str {
    text.split_once(start).unwrap().1.split([' ', ',']).next().unwrap()
}

/// Calls `check` with each command that restores a cluster into the directory that it also gets.
/// The data is that of `server`, with one more key.
fn for_each_command(mut server: Server, check: impl Fn(&[&str], &str)) {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (target, file) = (path("backup"), path("saved.db"));
    server.spawn_with(&[&format!("--backup-to={target}")]);
    server.wait_ready();
    put(&server, "a", "1");
    succeed(&["now", &endpoint(&server)]);
    assert!(callboard(&["snapshot", "save", &file, &endpoint(&server)], &[]).status.success());
    let response = server.client().get("/v2/keys/").unwrap();
    let revision = format!("--revision={}", response.header("X-Etcd-Index").unwrap());
    server.terminate();
    let (data, restored) = (server.data_dir().display().to_string(), path("restored"));
    let from_backup = ["backup", "restore", "--from", &target, "--data-dir", &restored];
    let members = ["--name=a", "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2"];
    for command in [
        &["restore", &file, &restored][..],
        &["restore", &data, &restored, &revision],
        &from_backup,
        &[&from_backup[..], &members].concat(),
        &["snapshot", "restore", &file, "--data-dir", &restored],
    ] {
        check(command, &restored);
    }
}

/// Runs a restore, and deletes its result. Returns the output, the revision and the compacted one.
fn restore(command: &[&str], flags: &[&str], dir: &str) -> (String, u64, u64) {
    let output = callboard(&[command, flags].concat(), &[]);
    assert!(output.status.success(), "{output:?}");
    let checked = text(&callboard(&["check-data-dir", dir], &[]));
    std::fs::remove_dir_all(dir).unwrap();
    let number = |name| word_after(&checked, name).parse().unwrap();
    (text(&output), number("revision "), number("compacted "))
}

#[test]
fn every_restore_begins_at_the_floor_unless_a_bump_is_given() {
    for_each_command(Server::prepare(&[]), |command, dir| {
        let ids = [(); 2].map(|()| {
            let before = floor();
            let (said, revision, compacted) = restore(command, &[], dir);
            assert!((before..=floor()).contains(&revision), "{command:?}: {said}");
            assert!(compacted == revision && !said.contains("floor"), "{command:?}: {said}");
            word_after(&said, "cluster ").to_owned()
        });
        assert_ne!(ids[0], ids[1], "{command:?}");
        for (flags, expected) in [
            (&["--bump-revision=0"][..], (2, 0)),
            (&["--bump-revision=7"], (9, 9)),
            (&["--bump-revision=7", "--mark-compacted"], (9, 9)),
        ] {
            let (_, revision, compacted) = restore(command, flags, dir);
            assert_eq!((revision, compacted), expected, "{command:?} {flags:?}");
        }
        let too_high = format!("--bump-revision={}", (1_u64 << 48) - 2);
        for flags in [&["--bump-revision=0", "--mark-compacted"][..], &[&too_high]] {
            let output = callboard(&[command, flags].concat(), &[]);
            assert!(!output.status.success() && !Path::new(dir).exists(), "{command:?} {flags:?}");
        }
    });
}

#[test]
fn data_beyond_the_floor_is_raised_by_a_fixed_amount_with_a_notice() {
    const REVISION: u64 = 1 << 47;
    let mut server = Server::start(&[]);
    let raise = Request::new("POST", "/v3/migration/raiserevision");
    let raised = server.client().send(&raise.body(format!(r#"{{"revision":{REVISION}}}"#)));
    assert_eq!(raised.unwrap().status(), 200);
    server.terminate();
    for_each_command(server, |command, dir| {
        let (said, revision, _) = restore(command, &[], dir);
        assert_eq!(revision, REVISION + 1 + 1_000_000_000, "{command:?}");
        assert!(said.contains("beyond the floor"), "{command:?}: {said}");
    });
}

#[test]
fn replayed_v2_events_keep_their_ttl_after_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let (file, data) = (dir.path().join("saved.db"), dir.path().join("data"));
    let (file, server) = (file.to_str().unwrap(), Server::start(&[]));
    server.client().put("/a", &[("value", "1"), ("ttl", "600")]).unwrap();
    assert!(callboard(&["snapshot", "save", file, &endpoint(&server)], &[]).status.success());
    let restore = ["restore", file, data.to_str().unwrap(), "--bump-revision=0"];
    assert!(callboard(&restore, &[]).status.success());
    let restored = start_restored(&data);
    // The TTL counts from the time of the change, which has a higher precision.
    for route in ["/v2/keys/a?wait=true&waitIndex=2", "/kv/a?history"] {
        let read = |server: &Server| Client::new(server.client_addr()).get(route).unwrap().text();
        assert_eq!(read(&restored), read(&server));
    }
}
