//! Runs this build with the last releases that lack a cluster version (0.4.0), replicas (0.5.0),
//! tracking (0.6.0), and large batches and named watchers (0.7.0). `tests/scripts/long-runs` builds
//! those releases and runs these tests.

mod examples;
mod folders;
mod replicas;
mod setup;
mod tracking;

use std::{fs, path::PathBuf};

use test_support::commands::{expect, run, upgrade, wait_for};
use test_support::{cluster::Cluster, programs, server::Server};

const CURRENT: &str = env!("CARGO_BIN_EXE_callboard");

fn older_release(version: &str) -> PathBuf {
    programs::require_built("older-release", &format!("older-release/{version}/debug/callboard"))
}

#[test]
fn an_older_founder_keeps_the_version_low() {
    let mut cluster = Cluster::stopped(3, &[]);
    (0..2).for_each(|n| cluster.member(n).spawn());
    cluster.put(0, "/k", "v");
    cluster.member(2).set_binary(&older_release("0.4.0"));
    cluster.member(2).restart();
    wait_for(cluster.member(0), "cluster-version raise", "on every member");
    assert!(!run(cluster.member(0), "doctor").contains("cluster-version"));
    upgrade(cluster.member(2));
    wait_for(cluster.member(0), "doctor", "cluster-version raise");
    wait_for(cluster.member(0), "cluster-version status", "is 0.4");
    wait_for(cluster.member(0), "cluster-version raise", "is 0.5");
    wait_for(cluster.member(2), "status", "cluster version 0.5");
}

#[test]
fn an_older_member_joins_a_new_cluster_only_after_its_upgrade() {
    let mut cluster = Cluster::start(3, &[]);
    wait_for(cluster.member(0), "cluster-version status", "is 0.5");
    let joiner = Server::named("n3");
    let url = joiner.peer_url().to_owned();
    wait_for(cluster.member(0), &format!("member add n3 --learner --peer-urls={url}"), "added");
    let initial = format!("--initial-cluster={},n3={url}", cluster.initial_cluster());
    let mut joiner = joiner.with([initial.as_str(), "--initial-cluster-state=existing"]);
    joiner.set_binary(&older_release("0.4.0"));
    joiner.spawn();
    joiner.wait_for_log("install callboard 0.5.0 or later");
    cluster.put(0, "/k", "replicated");
    joiner.kill();
    joiner.set_binary(&programs::callboard());
    joiner.spawn();
    wait_for(&joiner, "get /k --consistency=s", "replicated");
}

#[test]
fn an_older_release_does_not_start_after_the_version_is_raised() {
    let mut server = Server::prepare(&[]);
    server.set_binary(&older_release("0.4.0"));
    server.restart();
    upgrade(&mut server);
    // It meets the version first in the log, and then in a snapshot.
    for version in ["is 0.4", "is 0.5"] {
        expect(&server, "snapshot save saved.db", "saved");
        server.kill();
        fs::remove_dir_all(server.data_dir()).unwrap();
        run(&server, &format!("restore saved.db {}", server.data_dir().display()));
        server.restart();
        expect(&server, "cluster-version status", version);
        expect(&server, "cluster-version raise", "is 0.5");

        assert!(server.terminate().success());
        server.set_binary(&older_release("0.4.0"));
        server.spawn();
        assert!(!server.wait_exit().success());
        upgrade(&mut server);
    }
}
