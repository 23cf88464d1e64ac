//! Runs members of the previous release and of this build in one cluster, under load.

mod backup;
mod cluster_version;
mod deployments;
mod forced_cluster;
mod generated;
mod renewals;
mod replicas;
mod requests;
mod tracking;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::{Client, Request},
    matrix::few_or_all,
    programs::previous_release,
};

const CURRENT: &str = env!("CARGO_BIN_EXE_callboard");
const FLAGS: [&str; 2] = ["--snapshot-catchup-entries=100", "--corrupt-check-time=2s"];

/// A client that writes distinct keys through all members in turn.
struct Load {
    acknowledged: Arc<AtomicUsize>,
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<Vec<String>>,
}

impl Load {
    fn start(cluster: &mut Cluster) -> Load {
        let addresses: Vec<_> = (0..3).map(|n| cluster.member(n).client_addr()).collect();
        let (acknowledged, is_stopped) =
            (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
        let (count, stop) = (Arc::clone(&acknowledged), Arc::clone(&is_stopped));
        let thread = thread::spawn(move || {
            let attempts = (0..).zip(addresses.iter().cycle());
            let attempts = attempts.take_while(|_| !stop.load(Ordering::Relaxed));
            let written = attempts.filter_map(|(n, &address)| {
                let key = format!("/load/{n:08}");
                let response = Client::new(address).put(&key, &[("value", "x")]).ok()?;
                (response.status() == 201).then_some(key)
            });
            written.inspect(|_| _ = count.fetch_add(1, Ordering::Relaxed)).collect()
        });
        Load { acknowledged, is_stopped, thread }
    }

    fn wait_for(&self, writes: usize) {
        let count = || self.acknowledged.load(Ordering::Relaxed);
        // Each write has its own timeout, so that only a lack of progress fails.
        for done in (count()..).take(writes) {
            poll(SETTLE, || (count() > done).then_some(())).expect("the cluster accepts no writes");
        }
    }

    /// Checks that all members have every acknowledged write and the same state hash.
    fn stop_and_check(self, cluster: &Cluster) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let written = self.thread.join().unwrap();
        let keyspace = cluster.agree();
        let lost: Vec<_> = written.iter().filter(|key| !keyspace.contains(*key)).collect();
        assert!(lost.is_empty(), "{} of {} writes are lost", lost.len(), written.len());
        let post =
            |n, path| cluster.client(n).send(&Request::new("POST", path).body("{}")).unwrap();
        let hash = |n| {
            let response: serde_json::Value =
                serde_json::from_str(&post(n, "/v3/maintenance/hashkv").text()).unwrap();
            response["hash"].as_u64().unwrap()
        };
        assert!(cluster.running().into_iter().all(|n| hash(n) == hash(0)));
        assert!(!post(0, "/v3/maintenance/alarm").text().contains("CORRUPT"));
    }
}

fn move_leader(cluster: &mut Cluster, to: usize) {
    let moved = poll(SETTLE, || {
        let leader = cluster.leader();
        let body =
            format!(r#"{{"targetID":"{}"}}"#, u64::from_str_radix(&cluster.id(to), 16).ok()?);
        let request = Request::new("POST", "/v3/maintenance/transfer-leadership").body(body);
        _ = cluster.client(leader).send(&request);
        (leader == to).then_some(())
    });
    assert!(moved.is_some(), "n{to} does not become the leader");
}

/// Starts a new cluster in which the members `previous` run the binary `release`.
fn start_cluster(release: &Path, previous: &[usize]) -> Cluster {
    let mut cluster = Cluster::stopped(3, &FLAGS);
    for &n in previous {
        cluster.member(n).set_binary(release);
    }
    (0..3).for_each(|n| cluster.member(n).spawn());
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    cluster
}

/// Member 0 runs the previous release and member 1 this build; the rows differ in member 2.
#[test]
fn each_version_leads_and_sends_snapshots_to_the_other() {
    let release = previous_release();
    for previous in [&[0][..], &[0, 2]].into_iter().take(few_or_all(1, 2)) {
        let mut cluster = start_cluster(&release, previous);
        let load = Load::start(&mut cluster);
        for (leader, follower) in [(0, 1), (1, 0)] {
            move_leader(&mut cluster, leader);
            let before = cluster.member(leader).log().matches("sent snapshot").count();
            cluster.member(follower).kill();
            load.wait_for(300);
            cluster.member(follower).restart();
            cluster.member(leader).wait_for_log_count("sent snapshot", before + 1);
            cluster.member(leader).kill();
            load.wait_for(50);
            cluster.member(leader).restart();
        }
        load.stop_and_check(&cluster);
    }
}

#[test]
fn rolling_upgrade_and_downgrade_lose_nothing() {
    let release = previous_release();
    let mut cluster = start_cluster(&release, &[0, 1, 2]);
    let load = Load::start(&mut cluster);
    for binary in [Path::new(CURRENT), &release] {
        for n in 0..3 {
            assert!(cluster.member(n).terminate().success());
            cluster.member(n).set_binary(binary);
            cluster.member(n).restart();
            load.wait_for(100);
        }
    }
    load.stop_and_check(&cluster);
}

#[test]
fn this_build_joins_the_previous_release_but_not_under_a_used_id() {
    let release = previous_release();
    let mut cluster = start_cluster(&release, &[0, 1, 2]);
    cluster.put(0, "/k", "v");
    let added = cluster.join(0, "");
    cluster.member(added).wait_ready();
    assert_eq!(cluster.get(added, "/k").as_deref(), Some("v"));
    cluster.wipe(added);
    cluster.member(added).spawn();
    assert!(!cluster.member(added).wait_exit().success());
    assert!(cluster.member(added).log().contains("has already been bootstrapped"));
}

#[test]
fn each_version_replaces_a_wiped_member_of_the_other() {
    let release = previous_release();
    for (leader, wiped) in [(0, 2), (1, 0)] {
        let mut cluster = start_cluster(&release, &[0]);
        let load = Load::start(&mut cluster);
        move_leader(&mut cluster, leader);
        let old_id = cluster.id(wiped);
        cluster.wipe(wiped);
        cluster.member(wiped).spawn_with(&["--auto-rejoin"]);
        cluster.member(wiped).wait_ready();
        assert_ne!(cluster.id(wiped), old_id);
        cluster.member(leader).kill();
        load.wait_for(50);
        cluster.member(leader).restart();
        load.stop_and_check(&cluster);
    }
}

#[test]
fn upgraded_cluster_is_protected_from_a_second_history() {
    let release = previous_release();
    let mut cluster = start_cluster(&release, &[0, 1, 2]);
    cluster.put(0, "/old", "1");
    for n in 0..3 {
        cluster.member(n).set_binary(Path::new(CURRENT));
        cluster.member(n).restart();
    }
    cluster.agree();
    cluster.member(0).kill();
    (1..3).for_each(|n| cluster.lose_host(n));
    (1..3).for_each(|n| cluster.member(n).spawn());
    cluster.put(1, "/new", "2");
    cluster.member(0).spawn();
    (0..3).for_each(|n| cluster.member(n).wait_for_log("a peer has a different history"));
}
