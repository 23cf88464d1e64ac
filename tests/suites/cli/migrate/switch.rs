//! `--switch`: revisions, interruptions, and the report of which cluster accepts writes.

use std::{thread, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustix::process::Signal;
use test_support::{
    clock::{Deadline, pause},
    gate,
    http::{Client, Request},
    server::Server,
};

use super::clusters::{Clusters, Migration, Side};
use crate::harness::start_cluster;

/// Checks that `target` is past `revision`, and that a watch that resumes from there is told to
/// read the keys again.
#[track_caller]
fn assert_aligned(target: &Side<'_>, revision: i64) {
    assert!(target.revision() > revision, "{} is not above {revision}", target.revision());
    let output = target.run(&format!("get a --rev={}", revision + 1), "");
    assert!(output.stderr.contains("has been compacted"), "{output:?}");
}

/// Starts a proxy to `endpoint` that stalls while etcd is blocked.
fn stall_while_blocked(clusters: &Clusters, endpoint: String) -> String {
    let etcd = clusters.etcd.endpoint().parse().unwrap();
    gate::start(endpoint, move |_| {
        Client::new(etcd).get("/health").is_ok_and(|response| response.text().contains("false"))
    })
}

#[test]
fn revision_is_raised_after_etcd_has_compacted() {
    let mut clusters = Clusters::start();
    for key in ["a", "b", "c"] {
        clusters.old().ok(&format!("put {key} 1"));
    }
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    for _ in 0..100 {
        old.gateway("kv/put", r#"{"key":"YQ==","value":"Mg=="}"#, "/header/revision");
    }
    old.ok("compact 100");
    let statement = format!("the old cluster ({}) rejects writes", clusters.etcd.endpoint());
    // No revision is left at which the clusters could be shown to have been the same.
    clusters.migrate("--switch").exits(1, &["no record shows that they are copies"]);
    clusters.migrate("--switch --overwrite").exits(0, &[&statement, ") accepts writes"]);
    assert_aligned(&new, old.revision());

    // Replication back to etcd resumes after the jump.
    new.ok("put d 1");
    let reverse = clusters.migrate("--reverse");
    old.wait_for("get d", "1");
    assert!(!reverse.log().contains("comparing all keys"), "{}", reverse.log());
}

#[test]
fn all_members_jump_to_a_revision_of_hundreds_of_millions() {
    let (source, mut members) = (Server::start(&[]), start_cluster::<3>(&[]));
    let old = Side::of(&source);
    old.raise_revision(900_000_000);
    old.ok("put a 1");
    let options = format!("--from={}", source.endpoint());
    let _migration = Migration::start(&members[0], &options).in_sync();
    let mut watch = Side::of(&members[1]).spawn("watch a --rev=2");
    Migration::start(&members[0], &format!("{options} --switch")).exits(0, &[]);
    assert!(!watch.wait_exit().success(), "a watch cannot continue across the jump");
    members[2].restart();
    for member in &members {
        assert_aligned(&Side::of(member), 900_000_001);
        assert_eq!(Side::of(member).ok("get a"), "a\n1\n");
    }
}

#[test]
fn revision_of_etcd_is_raised_unless_the_gap_is_too_large() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    old.ok("put a 1");
    clusters.migrate("--switch").exits(0, &[]);
    new.raise_revision(1500);
    new.ok("put b 1");
    clusters.migrate("--reverse --switch").exits(0, &["empty writes"]);
    assert_aligned(&old, new.revision());
    assert_eq!(old.ok("get a c"), "a\n1\nb\n1\n");

    clusters.migrate("--switch").exits(0, &[]);
    new.raise_revision(900_000_000);
    let log = clusters.migrate("--reverse --switch").exits(1, &["etcd cannot skip revisions"]);
    assert!(!log.contains("the switch was canceled"), "nothing was blocked: {log}");
    assert!(new.accepts_writes(""));
}

/// Puts numbered keys with `prefix` until the cluster rejects one. Returns the acknowledged keys.
fn write_until_blocked(endpoint: String, prefix: &str) -> Vec<String> {
    let mut client = Client::new(endpoint.parse().unwrap());
    let deadline = Deadline::after(Duration::from_secs(90)); // in case the test fails
    let keys = (0..).map(|number| format!("{prefix}{number}/key"));
    let keys = keys.take_while(|_| deadline.left().is_some());
    let put = |key: &String| {
        pause();
        let body = format!(r#"{{"key":"{}"}}"#, BASE64_STANDARD.encode(key));
        client.send(&Request::new("POST", "/v3/kv/put").body(body)).unwrap().status() == 200
    };
    keys.take_while(put).collect()
}

#[test]
fn no_write_is_lost_in_a_cutover_and_a_rollback_under_load() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    let _migration = clusters.migrate("").in_sync();
    let keys = thread::scope(|scope| {
        let (etcd, server) = (clusters.etcd.endpoint(), clusters.server.endpoint());
        let old_writer = scope.spawn(|| write_until_blocked(etcd, "old/"));
        new.wait_for("get old/50/key", "old/50");
        clusters.migrate("--switch").exits(0, &[]);
        let new_writer = scope.spawn(|| write_until_blocked(server, "new/"));
        let old_keys = old_writer.join().unwrap();
        new.ok("put switched 1");
        let _reverse = clusters.migrate("--reverse");
        old.wait_for("get switched", "1");
        clusters.migrate("--reverse --switch").exits(0, &[]);
        [old_keys, new_writer.join().unwrap()].concat()
    });
    let stored = old.ok("get a --from-key --keys-only");
    let lost: Vec<_> = keys.iter().filter(|key| !stored.contains(&format!("{key}\n"))).collect();
    assert!(lost.is_empty(), "{lost:?}");
}

#[test]
fn immediate_rollback_unblocks_etcd() {
    let mut clusters = Clusters::start();
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    clusters.migrate("--switch").exits(0, &[]);
    clusters.migrate("--reverse --switch").exits(0, &[]);
    assert_eq!((old.accepts_writes(""), new.accepts_writes("")), (true, false));
    assert_eq!((old.revision(), new.revision()), (4, 3), "only the cutovers are recorded");
    assert_eq!(old.ok("get a --rev=2"), "a\n1\n", "the history is preserved");
}

#[test]
fn interrupted_or_stalled_switch_unblocks_etcd() {
    let clusters = Clusters::start();
    let old = clusters.old();
    old.ok("put a 1");
    let target = stall_while_blocked(&clusters, clusters.server.endpoint());
    let switch = format!("--switch --endpoints={target}");
    let canceled = format!(
        "the switch was canceled: the old cluster ({}) accepts writes again",
        clusters.etcd.endpoint()
    );
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let migration = clusters.migrate(&switch);
        old.wait_for("alarm list", "CORRUPT");
        migration.signal(signal);
        migration.exits(5, &[&canceled, "to resume replication"]);
        assert!(old.accepts_writes(""), "{signal:?}");
    }
    let stalled = clusters.migrate(&format!("{switch} --switch-timeout=2s"));
    stalled.exits(1, &["did not complete within 2s", &canceled]);
    assert!(old.accepts_writes(""));
    clusters.migrate("--switch").exits(0, &[]);
}

#[test]
fn switch_that_cannot_unblock_etcd_prints_the_remedy() {
    let clusters = Clusters::start();
    let source = stall_while_blocked(&clusters, clusters.etcd.endpoint());
    let migration = Migration::start(&clusters.server, &format!("--from={source} --switch"));
    clusters.old().wait_for("alarm list", "CORRUPT");
    migration.signal(Signal::INT);
    migration.exits(5, &["may still reject writes", &format!("--endpoints {source} alarm disarm")]);
    clusters.old().ok("alarm disarm");
    assert!(clusters.old().accepts_writes(""));
}

#[test]
fn migration_under_nohup_survives_a_hangup() {
    let clusters = Clusters::start();
    let options = format!("--from={}", clusters.etcd.endpoint());
    let migration =
        Migration::start_with_hangup("--ignore-signal=HUP", &clusters.server, &options).in_sync();
    migration.signal(Signal::HUP);
    clusters.old().ok("put a 1");
    clusters.new_side().wait_for("get a", "1");
    migration.signal(Signal::TERM);
    let log = migration.exits(5, &[]);
    assert_eq!(log.matches(") accepts writes").count(), 2, "{log}");
}

#[test]
fn switch_into_a_full_cluster_is_rejected_before_blocking() {
    let mut clusters = Clusters::start();
    clusters.server = Server::start(&["--quota-backend-bytes=1000000"]);
    for key in ["a", "b"] {
        clusters.old().ok_with_input(&format!("put {key}"), vec![b'x'; 600_000]);
    }
    clusters.restore_snapshot("");
    clusters.migrate("--verify").exits(1, &[]);
    let log = clusters.migrate("--switch").exits(1, &["raise --quota-backend-bytes"]);
    assert!(!log.contains("the switch was canceled") && clusters.old().accepts_writes(""), "{log}");
}

#[test]
fn completed_switch_can_be_repeated_and_is_not_undone() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    old.ok("put a 1");
    clusters.migrate("--switch").exits(0, &[]);
    assert_eq!(old.ok("alarm list").lines().count(), 1);
    new.ok("put a 2");
    clusters.migrate("--switch").exits(0, &["already complete"]);
    clusters.migrate("").exits(1, &["clients have switched"]);
    assert!(!old.accepts_writes(""));
    assert_eq!(new.ok("get a"), "a\n2\n");
}
