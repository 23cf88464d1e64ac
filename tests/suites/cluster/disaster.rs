//! Clusters that lose quorum or all members simultaneously: which data survives, what a lone member
//! serves, and how the cluster is recovered.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use callboard::storage::disk::{Disk, RealDisk};
use callboard::storage::mvcc::State;
use callboard::storage::recovery;
use callboard::storage::snapshot::SnapshotDir;
use callboard::storage::wal::WalOptions;
use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE, has_started, value_of},
    commands,
    http::{Request, Response},
};

const FORCE: &[&str] = &["--force-new-cluster"];

#[test]
fn one_of_three_members_can_continue_alone_after_a_crash() {
    let mut cluster = Cluster::start(3, &[]);
    for n in 0..30 {
        cluster.put(n % 3, &format!("/k{n}"), &n.to_string());
    }
    cluster.agree();
    cluster.put(0, "/later", "commits the entries before it");
    cluster.agree();
    cluster.member(1).kill();
    let lost = revision_of(&cluster.put(0, "/lost", "a poller has seen this"));
    for n in [0, 2] {
        cluster.member(n).kill();
    }

    cluster.member(1).spawn_with(FORCE);
    cluster.member(1).wait_ready();
    assert_only_member_with_all_data(&cluster);
    assert!(revision_of(&cluster.put(1, "/alone", "first")) > lost + 1_000_000_000);
    let poll = cluster.client(1).get(&format!("/kv/?prefix&wait&since={lost}")).unwrap();
    assert_eq!(poll.status(), 410);
    // The flag is needed for only one startup.
    cluster.member(1).restart();
    assert_only_member_with_all_data(&cluster);
    assert_eq!(cluster.get(1, "/alone").as_deref(), Some("first"));
    // A former member that starts again learns that it was removed.
    cluster.member(0).spawn();
    cluster.member(0).wait_exit();
    assert!(cluster.member(0).log().contains("was removed from the cluster"));

    let new = cluster.join(1, "");
    cluster.member(new).wait_ready();
    cluster.put(new, "/by-the-new-one", "here");
    assert_eq!(cluster.members_at(new).len(), 2);
    cluster.agree();
    cluster.member(1).restart();
    assert_eq!(cluster.get(1, "/by-the-new-one").as_deref(), Some("here"));
    assert_eq!(cluster.get(new, "/k29").as_deref(), Some("29"));
    cluster.agree();
}

fn revision_of(response: &Response) -> u64 {
    response.header("X-Etcd-Index").unwrap().parse().unwrap()
}

fn assert_only_member_with_all_data(cluster: &Cluster) {
    let listed = cluster.members_at(1);
    assert_eq!(listed.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(), ["n1"]);
    for n in 0..30 {
        assert_eq!(cluster.get(1, &format!("/k{n}")), Some(n.to_string()), "/k{n}");
    }
}

#[test]
fn a_member_that_stops_with_a_pending_write_keeps_those_that_it_has_acknowledged() {
    let mut cluster = Cluster::start(3, &["--heartbeat-interval=300", "--election-timeout=1500"]);
    let follower = (cluster.leader() + 1) % 3;
    cluster.put(follower, "/k", "last");
    let others = [(follower + 1) % 3, (follower + 2) % 3];
    for n in others {
        cluster[n].signal(Signal::STOP);
    }
    // The proposal outlives its request, for which the shutdown would wait.
    let put = Request::new("POST", "/v3/kv/put").header("Grpc-Timeout", "50m");
    let response = cluster.client(follower).send(&put.body(r#"{"key": "eA=="}"#)).unwrap();
    assert_ne!(response.status(), 200);
    cluster.member(follower).terminate();
    for n in others {
        cluster.member(n).kill();
    }
    cluster.member(follower).spawn_with(FORCE);
    cluster.member(follower).wait_ready();
    assert_eq!(cluster.get(follower, "/k").as_deref(), Some("last"));
}

/// After a graceful shutdown, a member has every acknowledged write, including the last one.
#[test]
fn one_of_three_members_can_continue_alone_after_a_graceful_shutdown() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "early");
    let follower = (cluster.leader() + 1) % 3;
    cluster.put(follower, "/k", "last");
    assert!(cluster.member(follower).terminate().success());
    for n in (0..3).filter(|&n| n != follower) {
        cluster.member(n).kill();
    }
    cluster.member(follower).spawn_with(FORCE);
    cluster.member(follower).wait_ready();
    assert_eq!(cluster.get(follower, "/k").as_deref(), Some("last"));
    assert_eq!(cluster.members_at(follower).len(), 1);
    cluster.put(follower, "/k", "after");
}

#[test]
fn a_forced_sole_voter_keeps_its_last_write_after_a_crash() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.put(0, "/k", "last");
    for flags in [FORCE, &[]] {
        cluster.member(0).kill();
        cluster.member(0).spawn_with(flags);
        assert_eq!(cluster.get(0, "/k").as_deref(), Some("last"));
    }
}

/// The commit index is persisted with the next entries, or shortly afterward if there are none.
#[test]
fn a_member_without_a_quorum_serves_the_last_write() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "early");
    cluster.put(0, "/k", "last");
    cluster.agree();
    for n in 0..3 {
        let dir = cluster.member(n).data_dir().join("member");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let snapshots = SnapshotDir::new(Arc::clone(&disk), &dir.join("snap"));
        let (wal, options) = (dir.join("wal"), WalOptions::default());
        let initial_state = |_: &_| State::new(Vec::new());
        let persisted = poll(SETTLE, || {
            let recovered =
                recovery::read(&disk, &wal, &snapshots, options, initial_state, |_| {}).ok()?;
            recovered.entries.is_empty().then_some(())
        });
        assert!(persisted.is_some(), "n{n} has not persisted its commit index");
    }
    (0..3).for_each(|n| cluster.member(n).kill());
    for n in 0..3 {
        cluster.member(n).spawn();
        let local =
            cluster.eventually(n, |client| client.get("/v2/keys/k").ok().filter(has_started));
        assert_eq!(value_of(&local).as_deref(), Some("last"), "n{n}");
        cluster.member(n).kill();
    }
}

#[test]
fn a_lagging_member_catches_up_from_the_log_after_a_full_restart() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "all have it");
    cluster.agree();
    let behind = (cluster.leader() + 1) % 3;
    cluster.member(behind).kill();
    let others = cluster.running();
    for n in 0..20 {
        cluster.put(others[n % 2], &format!("/d/k{n}"), "x");
    }
    cluster.agree();
    for n in others {
        cluster.member(n).kill();
    }
    (0..3).for_each(|n| cluster.member(n).spawn());
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    assert!(cluster.agree().contains("/d/k19"));
    for n in 0..3 {
        assert!(
            !cluster.member(n).log().contains("sent snapshot"),
            "n{n} should send entries, not a snapshot"
        );
    }
}

fn copy_dir(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").args([from, to]).status();
    assert!(copied.unwrap().success());
}

/// This happens when a volume is restored or a virtual machine is reverted to a snapshot.
#[test]
fn members_restored_from_an_older_copy_rejoin() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "early");
    cluster.agree();
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|&n| n != leader).collect();
    let copy_of = |dir: &Path| dir.with_extension("old");
    for &n in &others {
        cluster.member(n).terminate();
        let dir = cluster.member(n).data_dir();
        copy_dir(&dir, &copy_of(&dir));
        cluster.member(n).restart();
    }
    for n in 0..30 {
        cluster.put(leader, &format!("/d/k{n}"), "x");
    }
    cluster.agree();
    // Roll back one member, then two: entries that only the third member has must survive.
    for restored in [&others[..1], &others[..]] {
        for &n in restored {
            cluster.member(n).kill();
            let dir = cluster.member(n).data_dir();
            fs::remove_dir_all(&dir).unwrap();
            copy_dir(&copy_of(&dir), &dir);
        }
        for &n in restored {
            cluster.member(n).spawn();
        }
        for &n in restored {
            cluster.member(n).wait_ready();
        }
        cluster.put(restored[0], "/after", "x");
        assert!(cluster.agree().contains("/d/k29"));
        assert_eq!(cluster.get(restored[0], "/d/k29").as_deref(), Some("x"));
    }
}

/// The uncommitted write is the first of its term, whose checksum identifies the term's leader.
#[test]
fn an_uncommitted_write_is_kept_and_does_not_set_the_survivor_apart() {
    let mut cluster = Cluster::start(3, &["--heartbeat-interval=100", "--election-timeout=1500"]);
    cluster.put(0, "/k", "v");
    let first = cluster.leader();
    cluster.member(first).kill();
    cluster.get((first + 1) % 3, "/k"); // waits until the new leader has committed its empty entry
    let survivor = cluster.leader();
    cluster.member(3 - first - survivor).kill();
    let write = Request::new("PUT", "/kv/uncommitted").body("v");
    assert!(!cluster.client(survivor).send(&write).is_ok_and(|it| it.status() < 300));
    let advice = commands::run(&cluster[survivor], "doctor");
    cluster.member(survivor).terminate();
    // The running and the stopped member report the same last entry.
    let report = commands::run(&cluster[survivor], "check-data-dir data");
    let entry = report.lines().find_map(|line| line.split_once("last entry: ")).expect(&report).1;
    let expected = format!("latest log entry: n{survivor} has {}", entry.replace(',', " and"));
    let advice = advice.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(advice.contains(&expected), "{expected}: {advice}");

    cluster.member(survivor).spawn_with(FORCE);
    cluster.member(survivor).wait_ready();
    let new = cluster.join(survivor, "");
    assert_eq!(cluster.get(new, "/uncommitted").as_deref(), Some("v"));
    cluster.put(new, "/before", "v");
    cluster.member(survivor).restart();
    cluster.put(survivor, "/after", "v");
    assert_eq!(cluster.get(new, "/after").as_deref(), Some("v"));
}
