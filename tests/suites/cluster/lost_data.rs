//! Members that start with an empty data directory while peers are down, stale or restored.

use std::fs;
use test_support::{
    cluster::{Cluster, SETTLE},
    http::Request,
    process::Process,
    programs::callboard_command,
    server::free_addrs,
};

use crate::fixed_leader::{self, wait_for_metric};

const WAITING: &str = "is waiting for these peers";
const BOOTSTRAPPED: &str = "has already been bootstrapped";

fn assert_fails_with(cluster: &mut Cluster, n: usize, text: &str) {
    assert!(!cluster.member(n).wait_exit().success());
    let log = cluster.member(n).log();
    assert!(log.lines().last().is_some_and(|line| line.contains(text)), "{text}: {log}");
    assert!(!cluster.member(n).data_dir().exists(), "nothing is written");
}

#[test]
fn wiped_member_does_not_elect_a_stale_one() {
    for state in ["--initial-cluster-state=new", "--initial-cluster-state=existing"] {
        let mut cluster = Cluster::start(3, &[]);
        let leader = cluster.leader();
        let (wiped, stale) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.member(stale).kill();
        cluster.put(leader, "/acknowledged", "yes");
        cluster.member(leader).kill();
        cluster.wipe(wiped);
        // Without any peer it cannot find out.
        cluster.member(wiped).spawn_with(&[state]);
        cluster.member(wiped).wait_for_log(WAITING);
        cluster.member(stale).spawn();
        cluster.member(stale).wait_listening();
        cluster.member(leader).spawn();
        assert_fails_with(&mut cluster, wiped, BOOTSTRAPPED);
        assert_eq!(cluster.get(stale, "/acknowledged").as_deref(), Some("yes"), "{state}");
    }
}

#[test]
fn two_wiped_members_do_not_found_a_second_cluster() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "v");
    cluster.agree();
    cluster.member(0).kill();
    for n in [1, 2] {
        cluster.wipe(n);
    }
    (1..3).for_each(|n| cluster.member(n).spawn());
    (1..3).for_each(|n| cluster.member(n).wait_for_log("data.founded on each member"));
    // The request times out well after a quorum would have founded the cluster.
    assert_eq!(cluster.client(1).get("/v2/keys/k").unwrap().status(), 503);
    cluster.member(0).spawn();
    (1..3).for_each(|n| assert_fails_with(&mut cluster, n, BOOTSTRAPPED));
}

/// Without a quorum nothing is committed, so only the record of connected peers shows the start.
#[test]
fn member_that_never_published_itself_is_remembered() {
    let mut cluster =
        Cluster::stopped(3, &["--heartbeat-interval=100", "--election-timeout=50000"]);
    (0..3).for_each(|n| cluster.member(n).spawn());
    let peers = cluster.member(0).data_dir().join("member/peers");
    // The record of a peer is named after its ID.
    cluster.eventually(0, |_| {
        let names = fs::read_dir(&peers).ok()?.flatten().map(|file| file.file_name());
        let ids = names.filter_map(|name| u64::from_str_radix(name.to_str()?, 16).ok());
        (ids.count() == 2).then_some(())
    });
    cluster.member(1).kill();
    cluster.wipe(2);
    cluster.member(0).kill();
    cluster.member(0).spawn();
    cluster.member(2).spawn();
    assert_fails_with(&mut cluster, 2, BOOTSTRAPPED);
}

#[test]
fn empty_members_do_not_bootstrap_next_to_a_restored_one() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "v");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup.db");
    let callboard = callboard_command;
    let endpoint = format!("--endpoints={}", cluster.member(0).client_addr());
    let saved = callboard().args([&endpoint, "snapshot", "save"]).arg(&file).output().unwrap();
    assert!(saved.status.success(), "{saved:?}");
    let initial = cluster.initial_cluster().to_owned();
    let urls: Vec<&str> = initial.split(',').map(|pair| pair.split_once('=').unwrap().1).collect();
    (0..3).for_each(|n| cluster.wipe(n));
    let restored = callboard()
        .args(["snapshot", "restore", "--name=n0", "--data-dir"])
        .args([cluster.member(0).data_dir(), file])
        .arg(format!("--initial-cluster=n0={}", urls[0]))
        .arg(format!("--initial-advertise-peer-urls={}", urls[0]))
        .output()
        .unwrap();
    assert!(restored.status.success(), "{restored:?}");
    cluster.member(0).restart();
    (1..3).for_each(|n| cluster.member(n).spawn());
    (1..3).for_each(|n| cluster.member(n).wait_for_log("no new cluster is started next to it"));

    // Once it has been added, it joins with its unchanged flags.
    let add = Request::new("POST", "/v2/members")
        .header("Content-Type", "application/json")
        .body(format!(r#"{{"peerURLs":["{}"]}}"#, urls[1]));
    assert_eq!(cluster.client(0).send(&add).unwrap().status(), 201);
    assert_eq!(cluster.get(1, "/k").as_deref(), Some("v"));
    assert!(!cluster.member(2).data_dir().exists());
}

#[test]
fn learner_joins_while_a_voter_is_down() {
    let mut cluster = Cluster::start(3, &["--strict-reconfig-check=false"]);
    cluster.put(0, "/k", "v");
    cluster.member(2).kill();
    let learner = cluster.join(0, r#","isLearner":true"#);
    cluster.member(learner).wait_for_log("ready to serve client requests");
}

#[test]
fn replace_rejects_the_peer_url_of_another_member() {
    let cluster = Cluster::start(2, &[]);
    for name in ["misspelled", "n1"] {
        let url = cluster[0].peer_url();
        let output =
            cluster.command(&[0], &["member", "replace", name, "--yes", "--peer-urls", url]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("belongs to n0"), "{error}");
    }
    assert_eq!(cluster.members_at(0).len(), 2);
}

#[test]
fn replace_removes_nothing_unless_the_replacement_fits() {
    for limit in [1, 2] {
        let flag = format!("--max-learners={limit}");
        let mut cluster = Cluster::start(3, &[&flag, "--strict-reconfig-check=false"]);
        let learner = ["member", "add", "n3", "--learner", "--peer-urls=http://127.0.0.1:9"];
        assert!(cluster.command(&[0], &learner).status.success());
        cluster.wipe(2);
        cluster.put(0, "/k", "v");
        let arguments = ["member", "replace", "n2", "--yes"];
        if limit == 1 {
            let output = cluster.command(&[0], &arguments);
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && error.contains("nothing was changed"), "{error}");
        } else {
            let mut replace = callboard_command();
            replace.args(["--endpoints", &cluster[0].endpoint()]).args(arguments);
            let replace = Process::spawn_piped(&mut replace);
            replace.next_line(SETTLE).expect("the command that starts the replacement");
        }
        assert_eq!(cluster.members_at(0).iter().any(|it| it.name == "n2"), limit == 1);
    }
}

#[test]
fn replace_removes_nothing_unless_every_voter_allows_the_replacement() {
    let mut cluster = Cluster::stopped(3, &["--strict-reconfig-check=false"]);
    cluster.member(0).spawn_with(&["--max-learners=2"]);
    (1..3).for_each(|n| cluster.member(n).spawn());
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    let learner = ["member", "add", "n3", "--learner", "--peer-urls=http://127.0.0.1:9"];
    assert!(cluster.command(&[0], &learner).status.success());
    cluster.wipe(2);
    cluster.put(0, "/k", "v");
    let output = cluster.command(&[1], &["member", "replace", "n2", "--yes"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("nothing was changed"), "{output:?}");
    assert!(cluster.members_at(0).iter().any(|it| it.name == "n2"));
}

#[test]
fn replace_replaces_a_lost_learner() {
    let mut cluster = Cluster::start(1, &[]);
    let learner = cluster.join(0, r#","isLearner":true"#);
    let is_listed = |cluster: &Cluster| cluster.members_at(0).iter().any(|it| it.name == "n1");
    cluster.eventually(0, |_| is_listed(&cluster).then_some(()));
    cluster.wipe(learner);
    let output = cluster.command(&[0], &["member", "replace", "n0"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("max-learners"), "{output:?}");

    let mut replace = callboard_command();
    replace.args(["--endpoints", &cluster[0].endpoint(), "member", "replace", "n1", "--yes"]);
    let mut replace = Process::spawn_piped(&mut replace);
    replace.next_line(SETTLE).expect("the command that starts the replacement");
    assert!(!is_listed(&cluster));
    cluster.member(learner).spawn();
    assert!(replace.wait_exit().success());
}

/// Starts three members, of which n2 advertises the client address that `address` returns.
fn with_misleading_client_url(address: fn(&Cluster) -> String) -> Cluster {
    let mut cluster = fixed_leader::prepare(None);
    let url = format!("--advertise-client-urls=http://{}", address(&cluster));
    cluster.member(2).spawn_with(&[&url]);
    (0..2).for_each(|n| cluster.member(n).spawn());
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    cluster
}

/// Waits until the others see n2 as active or not, and starts to replace it.
fn replace_third(cluster: &Cluster, id: &str, is_active: bool) -> Process {
    for n in 0..2 {
        let labels = format!(r#"Local="{}",Remote="{id}""#, cluster.id(n));
        let line = format!("etcd_network_active_peers{{{labels}}} {}", u8::from(is_active));
        wait_for_metric(&cluster[n], &line);
    }
    let mut replace = callboard_command();
    replace.args(["--endpoints", &cluster[0].endpoint(), "--command-timeout=30s"]);
    Process::spawn_piped(replace.args(["member", "replace", "n2"]))
}

#[test]
fn replace_keeps_a_voter_that_only_its_peers_reach() {
    let cluster = with_misleading_client_url(|_| free_addrs::<1>()[0].to_string());
    let id = cluster.id(2);
    let mut replace = replace_third(&cluster, &id, true);
    assert_eq!(replace.wait_exit().code(), Some(1));
    assert!(cluster.members_at(0).iter().any(|member| member.id == id));
}

#[test]
fn replace_replaces_a_lost_voter_at_whose_url_another_responds() {
    let mut cluster = with_misleading_client_url(|cluster| cluster[0].endpoint());
    let id = cluster.id(2);
    cluster.wipe(2);
    let replace = replace_third(&cluster, &id, false);
    replace.next_line(SETTLE).expect("the command that starts the replacement");
}
