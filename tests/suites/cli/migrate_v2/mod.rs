//! `migrate-v2`, from a second Callboard cluster and from etcd.

mod both_stores;
mod conflicts;

use std::{
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::process::Signal;
use test_support::{
    etcd, gate,
    http::{Client, Request},
    process::Process,
    server::Server,
};

use crate::harness::{
    Output, command, command_as_etcdctl, eventually, output_of, restore_from, run,
};

/// Runs a v2 command against `endpoint`, in the directory of `server`.
fn v2_at(server: &Server, endpoint: &str, line: &str) -> Output {
    let args: Vec<&str> = line.split(' ').collect();
    let mut command = command_as_etcdctl(server, &args);
    output_of(command.env("ETCDCTL_API", "2").env("ETCDCTL_ENDPOINTS", endpoint), b"")
}

/// Runs a v2 command.
fn v2(server: &Server, line: &str) -> Output {
    v2_at(server, &server.endpoint(), line)
}

/// Runs a v2 command until it prints `expected`.
#[track_caller]
fn expect(server: &Server, line: &str, expected: &str) {
    eventually(|| match v2(server, line) {
        output if output.stdout == expected => Ok(()),
        output => Err((line, output)),
    });
}

/// Starts a migration from the endpoint `old`.
fn start(old: &str, new: &Server, options: &[&str]) -> Process {
    let args = [&["migrate-v2", "--from", old], options].concat();
    Process::spawn(command(new, &args).stdin(Stdio::null()).stderr(Stdio::null()))
}

#[test]
fn an_empty_cluster_gets_all_keys_and_changes() {
    let old = Server::start(&[]);
    check_migration_from(&old.endpoint());
}

#[test]
fn an_empty_cluster_gets_all_keys_and_changes_from_etcd() {
    let etcd = etcd::start(&["--enable-v2=true"]);
    check_migration_from(&etcd.endpoint());
}

#[test]
fn after_a_restore_from_etcd_each_change_keeps_its_index() {
    let etcd = etcd::start(&["--enable-v2=true"]);
    let (old, mut new) = (etcd.endpoint(), Server::start(&[]));
    let set = |new: &Server, key: &str| {
        assert_eq!(v2_at(new, &old, &format!("set {key} value")).status, 0, "{key}");
    };
    set(&new, "/restored");
    set(&new, "/last-before-the-copy");
    let copy =
        Command::new("cp").arg("-r").arg(etcd.data_dir()).arg(new.dir().join("copy")).status();
    assert!(copy.unwrap().success());
    restore_from(&mut new, "copy");

    // A watch does not report a hidden key, so this leaves a gap in the indexes.
    set(&new, "/_hidden");
    set(&new, "/before-the-start");
    let _migration = start(&old, &new, &[]);
    expect(&new, "get /before-the-start", "value\n");
    set(&new, "/while-running");
    for key in ["/restored", "/last-before-the-copy", "/before-the-start", "/while-running"] {
        let get = format!("-o json get {key}");
        let node = v2_at(&new, &old, &get).stdout;
        assert!(node.contains("\"modifiedIndex\":"), "{key}: {node}");
        expect(&new, &get, &node);
    }
}

#[test]
fn changes_are_not_skipped_when_the_source_stalls() {
    let etcd = etcd::start(&["--enable-v2=true"]);
    let (old, mut new) = (etcd.endpoint(), Server::start(&[]));
    let at_old = |new: &Server, line: &str| assert_eq!(v2_at(new, &old, line).status, 0, "{line}");
    at_old(&new, "set /deleted 1");
    at_old(&new, "set /kept 1");
    let copy =
        Command::new("cp").arg("-r").arg(etcd.data_dir()).arg(new.dir().join("copy")).status();
    assert!(copy.unwrap().success());
    restore_from(&mut new, "copy");
    at_old(&new, "rm /deleted");
    at_old(&new, "set /last 1");

    // The first watch stalls until the client stops waiting for it and sends another request.
    let (is_watching, is_released) = (AtomicBool::new(false), AtomicBool::new(false));
    let stalled = gate::start(old.clone(), move |request| {
        if String::from_utf8_lossy(request).contains("wait=true") {
            is_watching.store(true, Ordering::SeqCst);
            return !is_released.load(Ordering::SeqCst);
        }
        is_released.store(is_watching.load(Ordering::SeqCst), Ordering::SeqCst);
        false
    });
    let _migration = start(&stalled, &new, &[]);
    expect(&new, "-o json get /last", &v2_at(&new, &old, "-o json get /last").stdout);
    assert_eq!(v2(&new, "ls --sort").stdout, "/kept\n/last\n");
}

/// Migrates the cluster at the endpoint `old`, which must be empty, while it is being written to.
fn check_migration_from(old: &str) {
    let new = Server::start(&[]);
    let at_old = |line: &str| {
        let output = v2_at(&new, old, line);
        assert_eq!(output.status, 0, "{line}: {output:?}");
        output.stdout
    };
    let verify = |options: &[&str]| {
        run(&new, &[&["migrate-v2", "--verify", "--from", old], options].concat())
    };
    for line in ["set /app/port 80", "mkdir /empty", "mk --in-order /queue job", "set /_own/key 1"]
    {
        at_old(line);
    }
    let output = verify(&[]);
    assert_eq!(output.status, 1);
    assert!(output.stdout.contains("/app/port: only in the old cluster\n"), "{}", output.stdout);

    let migration = start(old, &new, &["--hidden=/_own"]);
    expect(&new, "get /app/port", "80\n");
    expect(&new, &format!("get {}", at_old("ls /queue").trim_end()), "job\n");
    expect(&new, "get /_own/key", "1\n");
    for line in [
        "set /app/port 81",
        "rm --recursive /queue",
        "set --ttl 500 /app/ttl x",
        "set /app/lock owner",
        "rm --with-value owner /app/lock",
        "mkdir /empty/not",
    ] {
        at_old(line);
    }
    // Changes are copied in order, so the lock is gone without a later comparison of the trees.
    expect(&new, "ls /empty", "/empty/not\n");
    assert_eq!(v2(&new, "ls --sort /app").stdout, "/app/port\n/app/ttl\n");
    expect(&new, "ls --sort --recursive -p", "/app/\n/app/port\n/app/ttl\n/empty/\n/empty/not/\n");
    assert_eq!(v2(&new, "get /app/port").stdout, "81\n");
    drop(migration);

    // It resumes after an interruption, and also copies deletions made in the meantime.
    at_old("rm /app/port");
    at_old("set /app/last 1");
    let _migration = start(old, &new, &["--hidden=/_own"]);
    expect(&new, "ls --sort /app", "/app/last\n/app/ttl\n");
    let output = verify(&["--hidden=/_own"]);
    assert_eq!(output.status, 0, "{}{}", output.stdout, output.stderr);
    assert!(output.stdout.contains(" 0 differ"), "{}", output.stdout);
}

#[test]
fn other_data_is_not_overwritten() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set /a old");
    for value in ["new", "newer"] {
        v2(&new, &format!("set /a {value}"));
    }
    let from = format!("--from={}", old.endpoint());
    let output = run(&new, &["migrate-v2", &from]);
    assert_eq!(output.status, 1);
    assert!(output.stderr.contains("contains keys that differ"), "{}", output.stderr);
    assert_eq!(v2(&new, "get /a").stdout, "newer\n");
    let _migration = start(&old.endpoint(), &new, &["--overwrite"]);
    expect(&new, "get /a", "old\n");
}

#[test]
fn other_data_with_a_lower_index_is_not_overwritten() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&new, "set /d/a new");
    for line in ["set /b old", "rm /b", "set /d/a old"] {
        v2(&old, line);
    }
    let output = run(&new, &["migrate-v2", "--from", &old.endpoint()]);
    assert!(output.stderr.contains("contains keys that differ"), "{}", output.stderr);
}

#[test]
fn a_migration_of_an_earlier_release_is_resumed() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set /a 2");
    let address = old.endpoint().parse().unwrap();
    let response = test_support::http::Client::new(address).get("/v2/keys/a").unwrap();
    v2(
        &new,
        &format!("set /_callboard_migration {}", response.header("x-etcd-cluster-id").unwrap()),
    );
    v2(&new, "set /a 1");
    let _migration = start(&old.endpoint(), &new, &[]);
    expect(&new, "get /a", "2\n");
}

#[test]
fn a_forward_process_copies_nothing_once_the_direction_is_reversed() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set /a 1");
    let mut migration = start(&old.endpoint(), &new, &[]);
    expect(&new, "get /a", "1\n");
    v2(&old, "set /a 2");
    expect(&new, "get /a", "2\n");
    v2(&new, "set /_callboard_migration reversed");
    v2(&old, "set /a 3");
    assert_eq!(migration.wait_exit().code(), Some(1));
    assert_eq!(v2(&new, "get /a").stdout, "2\n");
}

#[test]
fn writes_of_clients_that_have_moved_are_kept() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    for line in ["set /changed old", "set /deleted old", "set /_signal 0"] {
        v2(&old, line);
    }
    let from = old.endpoint();
    let mut migration = start(&from, &new, &["--hidden=/_signal"]);
    expect(&new, "get /_signal", "0\n");
    expect(&new, "ls --sort", "/changed\n/deleted\n");
    for line in ["set /changed new", "rm /deleted", "set /created new"] {
        v2(&new, line);
    }
    // Only a comparison of the trees copies a hidden key.
    for value in ["1", "2"] {
        v2(&old, &format!("set /_signal {value}"));
        expect(&new, "get /_signal", &format!("{value}\n"));
        assert_eq!(v2(&new, "ls --sort").stdout, "/changed\n/created\n");
        assert_eq!(v2(&new, "get /changed").stdout, "new\n");
        drop(migration);
        migration = start(&from, &new, &["--hidden=/_signal"]);
    }
}

#[test]
fn key_that_a_client_refreshes_in_the_new_cluster_does_not_expire() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    let _migration = start(&old.endpoint(), &new, &["--hidden=/_signal"]);
    let wait_for_comparison = |value: &str| {
        v2(&old, &format!("set /_signal {value}"));
        expect(&new, "get /_signal", &format!("{value}\n"));
    };
    v2(&old, "set --ttl 10 /leader a");
    wait_for_comparison("1");
    v2(&new, "set --ttl 500 /leader a");
    expect(&old, "ls", "");
    wait_for_comparison("2");
    assert_eq!(v2(&new, "get /leader").stdout, "a\n");
}

#[test]
fn refreshes_are_copied_from_a_source_that_is_never_idle() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set --ttl 8 /leader a");
    let _migration = start(&old.endpoint(), &new, &[]);
    expect(&new, "get /leader", "a\n");
    let refresh = Request::new("PUT", "/v2/keys/leader?refresh=true&prevExist=true&ttl=900");
    eventually(|| {
        v2(&old, "set /busy 1");
        assert_eq!(Client::new(old.client_addr()).send(&refresh).unwrap().status(), 200);
        let text = Client::new(new.client_addr()).get("/v2/keys/leader").unwrap().text();
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        if json["node"]["ttl"].as_i64() > Some(8) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn reversed_migration_does_not_restart_in_the_old_direction() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set /a 1");
    let migration = start(&old.endpoint(), &new, &[]);
    expect(&new, "get /a", "1\n");
    drop(migration);
    let reverse = start(&old.endpoint(), &new, &["--reverse"]);
    expect(&new, "get /_callboard_migration", "reversed\n");
    v2(&new, "set /b 1");
    expect(&old, "get /b", "1\n");
    drop(reverse);
    let output = run(&new, &["migrate-v2", "--overwrite", "--from", &old.endpoint()]);
    assert!(output.status == 1 && output.stderr.contains("clients have switched"), "{output:?}");
}

#[test]
fn hidden_keys_of_a_restored_copy_are_kept_up_to_date() {
    let etcd = etcd::start(&["--enable-v2=true"]);
    let (old, mut new) = (etcd.endpoint(), Server::start(&[]));
    for line in ["set /app/_owner first", "set /app/port 80"] {
        assert_eq!(v2_at(&new, &old, line).status, 0);
    }
    let copy =
        Command::new("cp").arg("-r").arg(etcd.data_dir()).arg(new.dir().join("copy")).status();
    assert!(copy.unwrap().success());
    restore_from(&mut new, "copy");
    assert_eq!(v2_at(&new, &old, "set /app/_owner second").status, 0);
    let _migration = start(&old, &new, &[]);
    expect(&new, "get /app/_owner", "second\n");
}

/// Returns two clusters with the same keys and indexes, and a migration that has copied a change.
fn start_with_matching_indexes() -> (Server, Server, Process) {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set /a 1");
    v2(&new, "set /a 1");
    let migration = start(&old.endpoint(), &new, &[]);
    v2(&old, "set /b 1");
    expect(&new, "get /b", "1\n");
    (old, new, migration)
}

#[test]
fn replication_stops_if_a_cluster_is_replaced() {
    for (side, flags) in [(0, &[][..]), (1, &[]), (0, &["--initial-cluster-token=other"])] {
        let (old, new, mut migration) = start_with_matching_indexes();
        let mut servers = [old, new];
        migration.signal(Signal::STOP);
        let server = &mut servers[side];
        server.kill();
        std::fs::remove_dir_all(server.data_dir()).unwrap();
        server.spawn_with(flags);
        server.wait_ready();
        // With a higher index, only the ID tells the clusters apart.
        for _ in 0..4 * flags.len() {
            v2(server, "set /b other");
        }
        migration.signal(Signal::CONT);
        assert_eq!(migration.wait_exit().code(), Some(1));
        assert_eq!(v2(&servers[1 - side], "get /b").stdout, "1\n");
    }
}

#[test]
fn cluster_is_not_copied_onto_itself() {
    let server = Server::start(&[]);
    assert!(!start(&server.endpoint(), &server, &[]).wait_exit().success());
}

#[test]
fn restart_resumes_after_a_client_has_moved() {
    let (old, new, mut migration) = start_with_matching_indexes();
    // The indexes match only before the first restart.
    for (moved, next) in [("/b", "/c"), ("/c", "/d")] {
        v2(&new, &format!("set {moved} moved"));
        migration.terminate();
        v2(&old, &format!("set {next} 1"));
        migration = start(&old.endpoint(), &new, &[]);
        expect(&new, &format!("get {next}"), "1\n");
        assert_eq!(v2(&new, &format!("get {moved}")).stdout, "moved\n");
    }
}

#[test]
fn restart_copies_a_deletion_whose_index_a_client_has_taken() {
    let (old, new, mut migration) = start_with_matching_indexes();
    migration.terminate();
    assert_eq!(v2(&new, "get /_callboard_migration").stdout, "", "the indexes must still match");
    v2(&new, "set /moved 1");
    v2(&old, "rm /a");
    let _migration = start(&old.endpoint(), &new, &[]);
    expect(&new, "ls --sort", "/b\n/moved\n");
}

#[test]
fn expiry_and_in_order_keys_spare_the_keys_of_moved_clients() {
    let (old, new, mut migration) = start_with_matching_indexes();
    v2(&new, "mk --in-order /queue moved");
    v2(&old, "mk --in-order /queue old");
    assert_eq!(migration.wait_exit().code(), Some(1));
    let _migration = start(&old.endpoint(), &new, &["--allow-incomplete"]);
    let job = v2(&old, "ls /queue").stdout;
    for line in [&format!("rm {}", job.trim_end())[..], "set --ttl 4 /ttl 1", "set /b 2"] {
        v2(&old, line);
    }
    expect(&new, "get /b", "2\n");
    v2(&new, "set /ttl 1");
    expect(&old, "get /ttl", "");
    v2(&old, "set /b 3");
    expect(&new, "get /b", "3\n");
    let values = ["/ttl", job.trim_end()].map(|key| v2(&new, &format!("get {key}")).stdout);
    assert_eq!(values, ["1\n", "moved\n"]);
}

#[test]
fn only_a_recursive_deletion_removes_the_keys_of_moved_clients() {
    let (old, new, _migration) = start_with_matching_indexes();
    for line in ["set /kept/old 1", "set /full/sub/old 1", "mkdir /empty", "set /b 2"] {
        v2(&old, line);
    }
    expect(&new, "get /b", "2\n");
    v2(&new, "set /kept/moved 1");
    v2(&new, "set /empty/sub/_hidden 1");
    v2(&new, "set /full/moved 1");
    for line in ["rm /kept/old", "rmdir /kept", "rmdir /empty", "rm --recursive /full", "rm /b"] {
        v2(&old, line);
    }
    expect(&new, "ls --sort --recursive", "/a\n/kept\n/kept/moved\n");
}

#[test]
fn directory_refresh_is_copied_but_a_deleted_directory_does_not_return() {
    let old = etcd::start(&["--enable-v2=true"]);
    let new = Server::start(&[]);
    let refresh = |server: &Server, ttl: &str| {
        let form = [("dir", "true"), ("prevExist", "true"), ("refresh", "true"), ("ttl", ttl)];
        assert_eq!(Client::new(server.client_addr()).put("/d", &form).unwrap().status(), 200);
    };
    v2(&old, "mkdir --ttl 300 /d");
    v2(&old, "set /d/key 1");
    let mut migration = start(&old.endpoint(), &new, &[]);
    expect(&new, "get /d/key", "1\n");
    refresh(&old, "900");
    eventually(|| {
        let text = Client::new(new.client_addr()).get("/v2/keys/d").unwrap().text();
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        if json["node"]["ttl"].as_i64() > Some(300) { Ok(()) } else { Err(text) }
    });
    migration.terminate();
    v2(&new, "rm --recursive /d");
    v2(&old, "set /_h 1");
    let _migration = start(&old.endpoint(), &new, &["--hidden=/_h"]);
    expect(&new, "get /_h", "1\n");
    assert_eq!(v2(&new, "ls").stdout, "");
}

#[test]
fn replication_starts_after_copies_have_expired() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    for (server, ttl) in [(&old, 900), (&new, 1)] {
        for line in ["set /same 1", "set /a 1", &format!("set --ttl {ttl} /ttl 1")] {
            v2(server, line);
        }
    }
    v2(&old, "set /a 2");
    v2(&old, "set --ttl 900 /ttl 2");
    expect(&new, "ls --sort", "/a\n/same\n");
    let _migration = start(&old.endpoint(), &new, &[]);
    expect(&new, "get /ttl", "2\n");
    assert_eq!(v2(&new, "get /a").stdout, "2\n");
}

#[test]
fn restart_does_not_recreate_a_deleted_hidden_key() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set /_h/deleted 1");
    v2(&old, "set /_other 1");
    let mut migration = start(&old.endpoint(), &new, &["--hidden=/_h"]);
    expect(&new, "get /_h/deleted", "1\n");
    v2(&new, "rm /_h/deleted");
    v2(&old, "set /a 1");
    expect(&new, "get /a", "1\n");
    migration.terminate();
    v2(&old, "set /_h/later 1");
    migration = start(&old.endpoint(), &new, &["--hidden=/_h"]);
    expect(&new, "ls /_h", "/_h/later\n");
    migration.terminate();
    let _migration = start(&old.endpoint(), &new, &["--hidden=/_other"]);
    expect(&new, "get /_other", "1\n");
}
