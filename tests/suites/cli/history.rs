//! `history`, `diff`, `revert` and `edit`.

use std::process::Command;

use test_support::{etcd, process::free_addr, server::Server};

use crate::{
    harness::{check_session, command, output_of, run, wait_for_output},
    running::{self, wrapped},
};

#[test]
fn earlier_values_are_shown_and_restored() {
    check_session(&Server::start(&[]), include_str!("history.txt"));
}

#[test]
fn values_are_edited_without_loss() {
    check_session(&Server::start(&[]), include_str!("edit.txt"));
}

#[test]
fn times_are_shown_in_both_zones_and_the_future_is_not_reverted_to() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/a", "1"]).status, 0);
    let mut revert = command(&server, &["revert", "/a", "--to=2200-01-01T23:00:00Z"]);
    let output = output_of(revert.env("TZ", "CET-1"), b"");
    let warning = "2200-01-01T23:00:00Z (2200-01-02 00:00:00 local time) is in the future";
    assert!(output.status == 3 && output.stderr.contains(warning), "{output:?}");
}

#[test]
fn a_folder_needs_no_slash_for_a_user_who_may_read_only_it() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for line in [
        "put /app/a 1",
        "put /app/a 2",
        "role add app",
        "role grant-permission --prefix app read /app/",
        "user add ann:ann",
        "user grant-role ann app",
        "user add root:root",
        "auth enable",
        "--user=ann:ann history /app",
        "--user=ann:ann diff /app",
        "--user=ann:ann revert /app --dry-run",
        "--user=root:root del --prefix /app/",
        "--user=root:root history /app",
        "--user=ann:ann history /app",
        "--user=ann:ann diff /app",
        "--user=ann:ann diff /app --rev=2",
        "--user=root:root revert /app",
        "--user=root:root mv /app/a /app/b",
    ] {
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{line}: {output:?}");
    }
}

#[test]
fn a_revision_that_arrives_in_fragments_is_listed_completely() {
    let server = Server::start(&[]);
    // Their deletion takes 3 MB, and a fragment holds 2 MiB.
    for number in 0..30 {
        let key = format!("/app/{number}{}", "x".repeat(100_000));
        assert_eq!(run(&server, &["put", &key, "1"]).status, 0);
    }
    assert_eq!(run(&server, &["del", "--prefix", "/app/", "--yes"]).status, 0);
    let output = run(&server, &["history", "/app/", "--limit=0"]);
    let counts = ["\tnew\t", "\tdeleted\t"].map(|kind| output.stdout.matches(kind).count());
    assert_eq!((output.status, counts), (0, [30, 30]), "{}", output.stderr);
}

#[test]
fn revert_keeps_a_value_that_is_written_during_its_prompt() {
    let server = Server::start(&[]);
    let put = |value: &str| assert_eq!(run(&server, &["put", "/color", value]).status, 0);
    put("red");
    put("green");
    let script = r#"exec script -qec 'exec "$BIN" revert /color --to=2' /dev/null"#;
    let mut revert = running::spawn(&mut wrapped(&server, &["sh", "-c"], script));
    // The diff shows that the key has been read.
    revert.wait_for_line("color");
    put("blue");
    revert.write_input("y\n");
    revert.wait_for_line("was modified concurrently");
    assert_eq!(revert.wait_exit().code(), Some(1));
    assert_eq!(run(&server, &["get", "/color", "--print-value-only"]).stdout, "blue\n");
}

#[test]
fn a_local_time_requires_a_known_time_zone() {
    let server = Server::start(&[]);
    for (zone, time, is_rejected) in [
        ("No/Where", "14:30", true),
        ("No/Where", "2026-01-31 14:30", true),
        ("No/Where", "2026-01-31T14:30+01:00", false),
        ("No/Where", "10m", false),
        ("Etc/UTC", "14:30", false),
    ] {
        let output =
            output_of(command(&server, &["diff", "/", "--rev", time]).env("TZ", zone), b"");
        assert_eq!(output.stderr.contains("TZ is unknown"), is_rejected, "{time}: {output:?}");
    }
}

#[test]
fn history_fails_behind_a_proxy_that_hides_its_end() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/app/a", "1"]).status, 0);
    let address = free_addr();
    let mut proxy = Command::new(etcd::binary());
    proxy
        .args(["grpc-proxy", "start", "--endpoints", &server.endpoint()])
        .current_dir(server.dir());
    let _proxy = running::spawn(proxy.arg(format!("--listen-addr={address}")));
    let endpoints = format!("--endpoints={address}");
    wait_for_output(&server, &["get", "/app/a", "--print-value-only", &endpoints], "1\n");
    let output = run(&server, &["history", "/app/", "--command-timeout=2s", &endpoints]);
    assert!(output.status == 1 && output.stderr.contains("grpc-proxy"), "{output:?}");
}
