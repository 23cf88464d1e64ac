//! A Store that applies nothing costs the cluster neither its leader nor a lease.
#![allow(clippy::disallowed_methods, reason = "the Stores stay frozen for a given time")]

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use serde_json::Value;
use test_support::{
    busy_store::{Stop, freeze_store},
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::{Client, Request},
    server::Server,
};

use crate::fixed_leader::{self, wait_for_metric};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

fn post(client: &mut Client, path: &str, body: &str) -> Option<Value> {
    serde_json::from_str(&client.send(&Request::new("POST", path).body(body)).ok()?.text()).ok()
}

fn backlog(member: &Server) -> u64 {
    let metrics = member.client().get("/metrics").unwrap().text();
    let depth =
        |line: &str| line.strip_prefix("callboard_mailbox_depth{mailbox=\"apply\"} ")?.parse().ok();
    metrics.lines().find_map(depth).expect("the depth of the mailbox")
}

#[test]
fn frozen_stores_cost_no_term_no_lease_and_no_write() {
    let cluster = Cluster::start(3, &["--election-timeout=2000", "--mailbox-apply=2"]);
    let term = || {
        post(&mut cluster.client(0), "/v3/maintenance/status", "{}").unwrap()["raftTerm"].clone()
    };
    post(&mut cluster.client(0), "/v3/lease/grant", r#"{"ID":7,"TTL":7}"#).unwrap();
    let put = r#"{"key":"L2xlYXNlZA==","value":"eA==","lease":7}"#;
    assert!(post(&mut cluster.client(0), "/v3/kv/put", put).unwrap()["header"].is_object());
    let (before, is_stopped) = (term(), AtomicBool::new(false));
    let rounds = || (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed));
    let written: Vec<String> = thread::scope(|scope| {
        let stop = Stop(&is_stopped);
        let writers = [0, 1, 2].map(|n| {
            let (mut renewer, mut writer) = (cluster.client(n), cluster.client(n));
            scope.spawn(move || {
                for _ in rounds() {
                    post(&mut renewer, "/v3/lease/keepalive", r#"{"ID":7}"#);
                    thread::sleep(Duration::from_millis(500));
                }
            });
            scope.spawn(move || {
                let keys = rounds().map(|round: u32| format!("/load/{n}-{round}-"));
                let write = |key: &String| {
                    thread::sleep(Duration::from_millis(100));
                    writer.put(key, &[("value", "x")]).is_ok_and(|it| it.status() == 201)
                };
                keys.filter(write).collect::<Vec<_>>()
            })
        });
        for frozen in [&[0][..], &[1], &[2], &[0, 1, 2]] {
            let tracers: Vec<_> = frozen.iter().map(|&n| freeze_store(&cluster[n])).collect();
            let backlogs = || frozen.iter().map(|&n| backlog(&cluster[n])).collect::<Vec<_>>();
            thread::sleep(3 * ELECTION_TIMEOUT);
            let full = backlogs();
            thread::sleep(2 * ELECTION_TIMEOUT);
            assert!(full.iter().any(|depth| *depth >= 2), "{frozen:?}: {full:?}");
            assert_eq!(backlogs(), full, "{frozen:?}");
            for &n in frozen {
                assert_eq!(cluster.client(n).get("/kv/leased?serializable").unwrap().text(), "x");
            }
            drop(tracers);
            for n in 0..3 {
                let value = cluster
                    .eventually(n, |it| it.get("/kv/leased").ok().filter(|it| it.status() < 500));
                assert_eq!(value.text(), "x", "{frozen:?}");
            }
        }
        thread::sleep(ELECTION_TIMEOUT); // until postponed expiries are due
        drop(stop);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    assert_eq!(term(), before);
    // The v2 API shows a v3 lease with an expiration that differs between the members.
    let revoked = post(&mut cluster.client(0), "/v3/lease/revoke", r#"{"ID":7}"#).unwrap();
    assert!(revoked["header"].is_object(), "{revoked}");
    let keyspace = cluster.agree();
    assert!(written.len() > 10, "{written:?}");
    assert!(written.iter().all(|key| keyspace.contains(key)));
}

#[test]
fn a_leader_whose_store_stays_frozen_hands_over() {
    let members = fixed_leader::start(fixed_leader::prepare(None));
    let tracer = freeze_store(&members[0]);
    let write =
        || members.client(1).put("/k", &[("value", "x")]).ok().filter(|it| it.status() < 300);
    assert!(poll(SETTLE, write).is_some());
    thread::sleep(10 * ELECTION_TIMEOUT);
    wait_for_metric(&members[0], "callboard_store_leader_transfers_total 1");
    members.leader_among(&[1, 2]);
    drop(tracer);
    members.agree();
}

#[test]
fn a_leader_that_stops_avoids_a_frozen_store_in_an_idle_cluster() {
    let mut cluster = Cluster::start(3, &["--election-timeout=4000"]);
    let leader = cluster.leader();
    let mut others: Vec<usize> = (0..3).filter(|&n| n != leader).collect();
    // Among equals, the leader takes the highest ID.
    others.sort_by_key(|&n| u64::from_str_radix(&cluster.id(n), 16).unwrap());
    cluster.agree();
    let _tracer = freeze_store(&cluster[others[1]]);
    cluster.member(leader).terminate();
    wait_for_metric(&cluster[others[0]], "etcd_server_is_leader 1");
    wait_for_metric(&cluster[others[1]], "callboard_store_leader_transfers_total 0");
}
