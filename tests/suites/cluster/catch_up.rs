//! Members that are so far behind that they need a snapshot.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
};

const READY: &str = "ready to serve";

/// Starts a cluster that keeps little log, and writes `keys` values of `value_bytes` while one
/// follower is down. Returns it with the leader and that follower.
fn cluster_with_lagging_follower(keys: usize, value_bytes: usize) -> (Cluster, usize, usize) {
    // The leader must not change, because its log is inspected.
    let mut cluster =
        Cluster::start(3, &["--snapshot-catchup-entries=2", "--election-timeout=2000"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.put(leader, "/first", "x");
    cluster.agree();
    cluster.member(follower).wait_for_log(READY); // a test counts it, and the kill could lose it
    cluster.member(follower).kill();
    for n in 0..keys {
        cluster.put(leader, &format!("/d{}/k{n}", n % 7), &"x".repeat(value_bytes));
    }
    (cluster, leader, follower)
}

/// Counts the occurrences of `text` in a member's log. With so little log retained, a founder that
/// starts late may already have needed a snapshot.
fn logged(cluster: &mut Cluster, member: usize, text: &str) -> usize {
    cluster.member(member).log().matches(text).count()
}

#[test]
fn follower_catches_up_with_one_snapshot_under_load() {
    let (mut cluster, leader, follower) = cluster_with_lagging_follower(200, 20_000);
    let texts = ["saved snapshot", "sent snapshot"];
    let before = texts.map(|text| logged(&mut cluster, leader, text));
    let (mut client, is_done) = (cluster.client(leader), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                _ = client.put("/load", &[("value", "x")]);
            }
        });
        cluster.member(follower).spawn();
        let mut is_ready = || cluster.member(follower).log().matches(READY).count() == 2;
        let ready = poll(SETTLE, || is_ready().then_some(()));
        is_done.store(true, Ordering::Relaxed);
        assert!(ready.is_some(), "the follower has not caught up");
    });
    assert!(cluster.agree().contains(r#""key":"/load""#), "no write of the load succeeded");
    for (text, count) in texts.into_iter().zip(before) {
        cluster.member(leader).wait_for_log_count(text, count + 1);
    }
    assert_eq!(texts.map(|text| logged(&mut cluster, leader, text)), before.map(|n| n + 1));
    // It then continues with entries, also after a restart.
    cluster.put(follower, "/after", "it");
    cluster.member(follower).restart();
    cluster.agree();
}

#[test]
fn leader_replaces_a_corrupt_snapshot_file() {
    let (mut cluster, leader, follower) = cluster_with_lagging_follower(50, 1000);
    let before = logged(&mut cluster, leader, "saved snapshot");
    cluster.member(leader).signal(Signal::USR1);
    let is_saved = || (logged(&mut cluster, leader, "saved snapshot") > before).then_some(());
    poll(SETTLE, is_saved).expect("a new snapshot");
    let files = fs::read_dir(cluster.member(leader).data_dir().join("member/snap")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let newest = paths.filter(|path| path.extension() == Some("snap".as_ref())).max().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(&newest, bytes).unwrap();
    cluster.member(follower).restart();
    cluster.agree();
    cluster.member(leader).wait_for_log("a snapshot file is corrupt");
}
