//! Tests what the restore of a prefix leaves alone, and what it leaves behind.

use std::{fs, net::TcpListener, os::unix::process::ExitStatusExt as _, sync::Once};

use rustix::process::Signal;
use test_support::{
    gate,
    http::{Client, Request},
    process::Process,
    programs::callboard_command,
    server::Server,
};

use super::{WAIT, backup, endpoint, get, put, succeed, text};

/// Starts a server whose backup has `/app/dir/plain` at revision 2, and returns the arguments that
/// select that point.
fn start_with_backup() -> (Server, [String; 2]) {
    let server = Server::prepare(&[]);
    let target = server.dir().join("backup").display().to_string();
    let server = server.with([format!("--backup-to={target}")]).started();
    put(&server, "app/dir/plain", "old");
    succeed(&["now", &endpoint(&server)]);
    (server, [format!("--from={target}"), "--revision=2".to_owned()])
}

#[test]
fn newer_keys_in_a_directory_with_a_ttl_are_kept() {
    let (server, [from, revision]) = start_with_backup();
    for directory in ["app/ttl", "app/new/_ttl"] {
        let path = format!("/v2/keys/{directory}?dir=true&ttl=600");
        assert_eq!(server.client().send(&Request::new("PUT", &path)).unwrap().status(), 201);
    }
    let kept = ["app/ttl/a", "app/new/_ttl/b/c"];
    let undone = ["app/dir/plain", "app/dir/d", "app/new/e", "app/ttl2/f"];
    kept.iter().chain(&undone).for_each(|key| put(&server, key, "new"));
    let said = succeed(&["restore", &from, &revision, "--only=/app", &endpoint(&server)]);
    assert_eq!(kept.map(|key| get(&server, key)), ["new"; 2]);
    assert_eq!(undone.map(|key| get(&server, key) == "new"), [false; 4]);
    assert!(said.contains("in a directory with a TTL: 2"), "{said}");
}

#[test]
fn a_signal_leaves_no_copy_of_the_data() {
    let (_server, point) = start_with_backup();
    for signal in [Signal::TERM, Signal::USR1] {
        let scratch = tempfile::tempdir().unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        silent.set_nonblocking(true).unwrap();
        let mut command = callboard_command();
        command.args(["backup", "restore", "--only=/app"]).args(&point);
        command.args(["--dial-timeout=1m", "--command-timeout=1m"]).env("TMPDIR", scratch.path());
        command.arg(format!("--endpoints={}", silent.local_addr().unwrap()));
        let (mut restore, mut connection) = (Process::spawn(&mut command), None);
        restore.wait_until("connected", WAIT, || {
            connection = silent.accept().ok();
            connection.is_some()
        });
        assert_eq!(fs::read_dir(&scratch).unwrap().count(), 1);
        restore.signal(signal);
        assert_eq!(restore.wait_exit().signal(), Some(signal.as_raw()));
        assert_eq!(fs::read_dir(&scratch).unwrap().count(), 0);
    }
}

#[test]
fn a_later_ttl_of_a_directory_is_seen_without_the_v2_api() {
    let (server, [from, revision]) = start_with_backup();
    let fields = [("dir", "true"), ("prevExist", "true"), ("ttl", "600")];
    assert_eq!(server.client().put("/app/dir", &fields).unwrap().status(), 200);
    let keys = ["app/dir/a", "app/new/b"];
    for key in keys {
        put(&server, key, "new");
    }
    let proxy = gate::start(server.client_addr().to_string(), |it| it.starts_with(b"GET /v2/"));
    succeed(&["restore", &from, &revision, "--only=/app", "--endpoints", &proxy]);
    assert_eq!(keys.map(|key| get(&server, key) == "new"), [true, false]);
}

#[test]
fn a_busy_key_is_reported_and_the_others_are_restored() {
    let (server, [from, revision]) = start_with_backup();
    let keys = ["app/busy", "app/dir/plain"];
    for key in keys {
        put(&server, key, "new");
    }
    let (address, once) = (server.client_addr(), Once::new());
    // Only the transaction that restores the keys contains the old value.
    let proxy = gate::start(address.to_string(), move |chunk| {
        if chunk.windows(4).any(|it| it == b"\x03old") {
            once.call_once(|| _ = Client::new(address).put("/app/busy", &[("value", "newer")]));
        }
        false
    });
    let output = backup(&["restore", &from, &revision, "--only=/app", "--endpoints", &proxy], &[]);
    assert_eq!(keys.map(|key| get(&server, key)), ["newer", "old"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("/app/busy was modified concurrently"), "{}", text(&output));
}
