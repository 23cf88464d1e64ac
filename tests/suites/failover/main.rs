//! A cluster of real processes loses no acknowledged write when its members are killed.
//!
//! The members have the default timeouts. With shorter ones, a busy machine may elect no leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use test_support::{
    clock::{pause, poll},
    cluster::{Cluster, SETTLE},
    http::Client,
};

/// Threads that write one key each, through changing members, and count the acknowledged writes.
struct Writers {
    stop: Arc<AtomicBool>,
    threads: Vec<thread::JoinHandle<(u64, u64)>>,
    written: Arc<AtomicU64>,
}

impl Writers {
    fn start(cluster: &Cluster) -> Writers {
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let addresses: Vec<_> = (0..cluster.len()).map(|n| cluster.client(n).addr()).collect();
        let threads = (0..addresses.len()).map(|writer| {
            let (stop, written) = (Arc::clone(&stop), Arc::clone(&written));
            let addresses = addresses.clone();
            thread::spawn(move || {
                let (mut member, mut acknowledged, mut sent) = (writer, 0, 0);
                while !stop.load(Ordering::Acquire) {
                    sent += 1;
                    let mut client = Client::new(addresses[member % addresses.len()]);
                    let put = client.put(&format!("/w{writer}"), &[("value", &sent.to_string())]);
                    match put {
                        Ok(response) if matches!(response.status(), 200 | 201) => {
                            acknowledged = sent;
                            written.fetch_add(1, Ordering::AcqRel);
                        }
                        // The outcome is unknown. The pause leaves the CPU to restarting members.
                        _ => {
                            member += 1;
                            pause();
                        }
                    }
                }
                (acknowledged, sent)
            })
        });
        Writers { threads: threads.collect(), stop, written }
    }

    /// Waits for this many further acknowledged writes.
    fn wait_for(&self, count: u64) {
        let goal = self.written.load(Ordering::Acquire) + count;
        let reached = poll(SETTLE, || (self.written.load(Ordering::Acquire) >= goal).then_some(()));
        assert!(reached.is_some(), "no more writes succeed");
    }

    /// Stops the writers and checks that each key has its last acknowledged value, or one that was
    /// sent later.
    fn stop_and_check(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Release);
        for (writer, thread) in self.threads.into_iter().enumerate() {
            let (acknowledged, sent) = thread.join().unwrap();
            let member = cluster.running()[0];
            let value: u64 = cluster.get(member, &format!("/w{writer}")).unwrap().parse().unwrap();
            assert!(
                (acknowledged..=sent).contains(&value),
                "writer {writer}: {value} was read, {acknowledged} was acknowledged, {sent} sent"
            );
        }
    }
}

#[test]
fn no_write_is_lost_when_leaders_are_killed() {
    kill_leaders_under_load("--http-workers=1");
}

#[test]
fn no_write_is_lost_with_several_http_workers() {
    kill_leaders_under_load("--http-workers=2");
}

fn kill_leaders_under_load(workers: &str) {
    let mut cluster = Cluster::start(3, &[workers]);
    let writers = Writers::start(&cluster);
    for _ in 0..4 {
        writers.wait_for(50);
        let leader = cluster.leader();
        cluster.member(leader).kill();
        writers.wait_for(50); // the other two members still accept writes
        cluster.member(leader).restart();
    }
    writers.wait_for(50);
    writers.stop_and_check(&cluster);
    cluster.agree();
}

#[test]
fn a_cluster_of_five_works_without_two_members() {
    let mut cluster = Cluster::start(5, &[]);
    let writers = Writers::start(&cluster);
    writers.wait_for(50);
    let leader = cluster.leader();
    cluster.member(leader).kill();
    cluster.member((leader + 1) % 5).kill();
    writers.wait_for(100);
    cluster.member(leader).restart();
    cluster.member((leader + 1) % 5).restart();
    writers.stop_and_check(&cluster);
    cluster.agree();
}

#[test]
fn no_write_is_lost_when_all_members_are_killed() {
    let mut cluster = Cluster::start(3, &[]);
    let writers = Writers::start(&cluster);
    for _ in 0..2 {
        writers.wait_for(50);
        (0..3).for_each(|n| cluster.member(n).kill());
        (0..3).for_each(|n| cluster.member(n).spawn());
        (0..3).for_each(|n| cluster.member(n).wait_ready());
        writers.wait_for(50);
    }
    writers.stop_and_check(&cluster);
    cluster.agree();
}
