//! `migrate`, from a second Callboard cluster and from etcd.

mod changes;
mod clusters;
mod phases;
mod relocation;
mod switch;
mod users;
mod verify;

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    process::Stdio,
};

use test_support::{
    etcd,
    process::{Process, free_addr},
    server::Server,
};

use crate::harness::{command, eventually, restore_from, run, run_with_input};

/// Starts a migration. It logs to the file `migration` in the new cluster's directory.
fn start_migration(old: &str, new: &Server, options: &[&str]) -> Process {
    let log = File::options().create(true).append(true).open(new.dir().join("migration"));
    let args = [&["migrate", "--from", old], options].concat();
    let mut command = command(new, &args);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.unwrap());
    Process::spawn(&mut command)
}

/// Waits until a command succeeds and its output contains `text`.
#[track_caller]
fn expect(server: &Server, args: &[&str], text: &str) {
    eventually(|| match run(server, args) {
        output if output.status == 0 && output.stdout.contains(text) => Ok(()),
        output => Err((args, output, fs::read_to_string(server.dir().join("migration")))),
    });
}

fn put(server: &Server, key: &str, value: &str) {
    assert_eq!(run(server, &["put", key, value]).status, 0);
}

fn value(server: &Server, key: &str) -> String {
    let output = run(server, &["get", key, "--print-value-only"]);
    assert_eq!(output.status, 0, "{output:?}");
    output.stdout
}

fn revision(server: &Server) -> String {
    let json = run(server, &["get", "x", "-w", "json"]).stdout;
    json.split("\"revision\":").nth(1).unwrap().split([',', '}']).next().unwrap().to_owned()
}

#[test]
fn cluster_migrates_with_leases_and_users_and_rolls_back() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    let from = old.endpoint();
    // More keys than fit in a transaction.
    let puts: Vec<String> = (0..100).map(|n| format!("put /app/{n} {n}\n")).collect();
    let puts = puts.concat();
    for folder in ["/app/", "other/", "\u{7f}"] {
        let puts = puts.replace("/app/", folder);
        assert_eq!(run_with_input(&old, &["txn"], format!("\n{puts}\n\n")).status, 0);
    }
    put(&old, "empty", "");
    let granted = run(&old, &["lease", "grant", "100"]).stdout;
    let lease = granted.split(' ').nth(1).unwrap();
    put(&old, "leased", "1");
    assert_eq!(run(&old, &["put", "leased", "1", "--lease", lease]).status, 0);
    for text in ["role add reader", "user add alice:pw"] {
        assert_eq!(run(&old, &text.split(' ').collect::<Vec<_>>()).status, 0, "{text}");
    }
    run(&old, &["role", "grant-permission", "reader", "read", "/app/", "--prefix"]);
    run(&old, &["user", "grant-role", "alice", "reader"]);

    let passwords = new.dir().join("passwords");
    let new_passwords = format!("--new-passwords={}", passwords.display());
    let migration = start_migration(&from, &new, &[&new_passwords]);
    let verify = ["migrate", "--from", &from, "--verify"];
    expect(&new, &verify, "equal: 302 keys, 1 leases, 1 users, 1 roles");
    assert_eq!(fs::metadata(&passwords).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(fs::read_to_string(&passwords).unwrap().starts_with("alice:"));
    assert!(run(&new, &["lease", "timetolive", lease]).stdout.contains("TTL(100s)"));

    // One revision with more deletes than fit in a transaction, and a revoked lease.
    run(&old, &["del", "--prefix", "other/", "--yes"]);
    run(&old, &["lease", "revoke", lease]);
    put(&old, "/app/0", "changed");
    drop(migration);
    put(&old, "/app/1", "changed while no migration ran");
    let migration = start_migration(&from, &new, &[]);
    expect(&new, &["get", "/app/1"], "changed while");
    expect(&new, &verify, "equal: 201 keys, 0 leases");
    drop(migration);

    let switched = run(&new, &["migrate", "--from", &from, "--switch"]);
    assert_eq!(switched.status, 0, "{}", switched.stderr);
    let rejected = run(&old, &["put", "late", "1"]);
    assert!(rejected.stderr.contains("corrupt cluster"), "{}", rejected.stderr);

    put(&new, "/app/2", "written after the switch");
    let migration = start_migration(&from, &new, &["--reverse"]);
    expect(&old, &["get", "/app/2"], "written after");

    let switched = run(&new, &["migrate", "--from", &from, "--reverse", "--switch"]);
    assert_eq!(switched.status, 0, "{}", switched.stderr);
    drop(migration);
    assert_eq!(run(&new, &["put", "late", "1"]).status, 1);
    put(&old, "back", "1");
    assert_eq!(run(&new, &["alarm", "disarm"]).status, 0);
    let _migration = start_migration(&from, &new, &[]);
    expect(&new, &["get", "back"], "1");
    expect(&new, &verify, "equal: 202 keys");
}

#[test]
fn revisions_are_preserved_after_a_snapshot() {
    let (old, mut new) = (Server::start(&[]), Server::start(&[]));
    for n in 0..20 {
        put(&old, &format!("/a/{}", n % 7), &n.to_string());
    }
    restore(&old, &mut new);
    let _migration = start_migration(&old.endpoint(), &new, &[]);
    put(&old, "/a/new", "1");
    run(&old, &["del", "/a/", "--prefix", "--yes"]);
    put(&old, "/a/last", "1");
    expect(&new, &["get", "/a/last"], "1");
    assert_eq!(revision(&new), revision(&old));
    let history = ["get", "/a/", "--prefix", "--rev=22", "-w", "fields"];
    let fields = |server| {
        let stdout = run(server, &history).stdout;
        stdout
            .lines()
            .filter(|line| line.contains("Revision"))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert!(fields(&old).len() > 2 * 8, "two revisions for each of the 8 keys, and the header");
    assert_eq!(fields(&new), fields(&old));

    for (option, message) in [("--switch", "rejects writes"), ("--finish", "keys were removed")] {
        let output = run(&new, &["migrate", "--from", &old.endpoint(), option]);
        assert!(output.stderr.contains(message), "{}", output.stderr);
    }
    assert_eq!(run(&new, &["get", "callboard/", "--prefix", "--count-only"]).stdout, "0\n");
}

/// Restores a snapshot of `old` in `new`.
fn restore(old: &Server, new: &mut Server) {
    let snapshot = new.dir().join("snapshot").display().to_string();
    assert_eq!(run(old, &["snapshot", "save", &snapshot]).status, 0);
    restore_from(new, &snapshot);
}

#[test]
fn wrong_cluster_is_rejected_without_changes() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    put(&old, "a", "1");
    put(&new, "b", "1");
    let closed = free_addr().to_string();
    let migrate = |from: &str| run(&new, &["migrate", "--dial-timeout=1s", "--from", from]);
    for (from, status, message) in [
        (old.endpoint(), 1, "contains keys that differ"),
        (new.endpoint(), 128, "are the same cluster"),
        (closed, 1, "the client URL of an etcd 3 cluster?"),
        (String::new(), 128, "--from has no endpoint"),
        ("no-context".to_owned(), 3, "there is no context"),
    ] {
        let output = migrate(&from);
        assert!(output.stderr.contains(message), "{from}: {}", output.stderr);
        assert_eq!(output.status, status, "{}", output.stderr);
    }
    assert_eq!(run(&new, &["get", "", "--prefix"]).stdout, "b\n1\n");
    assert_eq!(revision(&new), "2");

    let _migration = start_migration(&old.endpoint(), &new, &["--overwrite"]);
    expect(&new, &["get", "a"], "1");
    expect(&new, &["migrate", "--from", &old.endpoint(), "--verify"], "equal: 1 keys");
    assert_eq!(value(&new, "b"), "");
}

#[test]
fn cluster_migrates_from_etcd() {
    let etcd = etcd::start(&[]);
    let (client, new) = (etcd.endpoint(), Server::start(&[]));
    let at_etcd = |args: &[&str]| run(&new, &[&["--endpoints", &client], args].concat());
    expect(&new, &["--endpoints", &client, "put", "a", "1"], "OK");
    let migration = start_migration(&client, &new, &[]);
    let verify = ["migrate", "--from", &client, "--verify"];
    expect(&new, &verify, "equal: 1 keys");
    assert_eq!(at_etcd(&["put", "b", "1"]).status, 0);
    expect(&new, &["get", "b"], "1");
    drop(migration);

    let switched = run(&new, &["migrate", "--from", &client, "--switch"]);
    assert_eq!(switched.status, 0, "{}", switched.stderr);
    assert_eq!(at_etcd(&["put", "late", "1"]).status, 1);
    put(&new, "c", "1");
    let _migration = start_migration(&client, &new, &["--reverse"]);
    expect(&new, &["--endpoints", &client, "get", "c"], "1");
    expect(&new, &verify, "equal: 3 keys");
}
