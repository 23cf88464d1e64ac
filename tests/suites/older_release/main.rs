//! Runs this build with releases that are too old to be its peers. `tests/scripts/long-runs` builds
//! those releases and runs these tests.

mod examples;
mod folders;
mod setup;

use std::path::PathBuf;

use test_support::commands::wait_for;
use test_support::{cluster::Cluster, programs, server::Server};

const CURRENT: &str = env!("CARGO_BIN_EXE_callboard");

fn older_release(version: &str) -> PathBuf {
    programs::require_built("older-release", &format!("older-release/{version}/debug/callboard"))
}

#[test]
fn an_older_member_joins_a_new_cluster_only_after_its_upgrade() {
    let mut cluster = Cluster::start(3, &[]);
    let joiner = Server::named("n3");
    let url = joiner.peer_url().to_owned();
    wait_for(cluster.member(0), &format!("member add n3 --learner --peer-urls={url}"), "added");
    let initial = format!("--initial-cluster={},n3={url}", cluster.initial_cluster());
    let mut joiner = joiner.with([initial.as_str(), "--initial-cluster-state=existing"]);
    joiner.set_binary(&older_release("0.7.0"));
    joiner.spawn();
    joiner.wait_for_log("install callboard 0.9.0 or later");
    cluster.put(0, "/k", "replicated");
    joiner.kill();
    joiner.set_binary(&programs::callboard());
    joiner.spawn();
    wait_for(&joiner, "get /k --consistency=s", "replicated");
}
