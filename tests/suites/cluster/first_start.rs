//! The first startup of a cluster: who founds it, and what clients see in the meantime.

use std::net::TcpStream;
use std::{fs, thread};

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    grpc::Grpc,
};

const WAITING: &str = "is waiting for these peers";

#[test]
fn quorum_founds_the_cluster_and_the_others_join_later() {
    for size in [3, 5] {
        let mut cluster = Cluster::stopped(size, &[]);
        let quorum = size / 2 + 1;
        (0..quorum).for_each(|n| cluster.member(n).spawn());
        cluster.put(0, "/k", "v");
        for late in quorum..size {
            cluster.member(late).restart();
            assert_eq!(cluster.get(late, "/k").as_deref(), Some("v"));
        }
    }
}

#[test]
fn options_select_which_founders_are_needed() {
    for option in ["--wait-for-all-founders", "--auto-rejoin"] {
        let mut cluster = Cluster::stopped(3, &[option]);
        (0..2).for_each(|n| cluster.member(n).spawn());
        cluster.member(0).wait_listening();
        // The request times out well after a quorum would have founded the cluster.
        let response = cluster.client(0).put("/k", &[("value", "v")]).unwrap();
        assert_eq!(response.status(), 503, "{}", response.text());
        cluster.member(0).wait_for_log("needs all of them");
        cluster.member(2).spawn();
        (0..3).for_each(|n| cluster.member(n).wait_ready());
    }
    let flags = ["--auto-rejoin", "--unsafe-quorum-bootstrap"];
    let mut cluster = Cluster::stopped(3, &flags);
    (0..2).for_each(|n| cluster.member(n).spawn());
    cluster.put(0, "/k", "v");
}

#[test]
fn requests_wait_for_the_member_and_time_out() {
    let mut cluster = Cluster::stopped(2, &[]);
    cluster.member(0).spawn();
    cluster.member(0).wait_for_log(WAITING);
    let address = cluster.member(0).client_addr();
    TcpStream::connect(address).expect("the client port is open");
    let call = thread::spawn(move || {
        Grpc::connect(address).unary::<(), ()>("/etcdserverpb.Maintenance/Status", &())
    });
    assert_eq!(cluster.client(0).get("/v2/keys/").unwrap().status(), 503);
    assert_eq!(call.join().unwrap().unwrap_err().code, Some(14));

    let mut client = cluster.client(0);
    let put = thread::spawn(move || client.put("/k", &[("value", "v")]).unwrap());
    cluster.member(1).spawn();
    assert_eq!(put.join().unwrap().status(), 201);
}

#[test]
fn cluster_is_rebuilt_in_place_with_a_new_token() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "v");
    for n in 0..3 {
        cluster.wipe(n);
        cluster.member(n).spawn_with(&["--initial-cluster-token=second"]);
        if n == 0 {
            cluster.member(n).wait_for_log("If the cluster is being rebuilt");
        }
    }
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    assert_eq!(cluster.get(0, "/k"), None);
}

#[test]
fn emptied_cluster_starts_again_with_all_founders_or_a_new_token() {
    let mut cluster = Cluster::start(3, &[]);
    for (founders, flags) in [(3, &[][..]), (2, &["--initial-cluster-token=second"])] {
        cluster.put(0, "/k", "v");
        (0..3).for_each(|n| cluster.member(n).kill());
        (0..3).for_each(|n| cluster.wipe(n));
        (0..founders).for_each(|n| cluster.member(n).spawn_with(flags));
        (0..founders).for_each(|n| cluster.member(n).wait_ready());
        assert_eq!(cluster.get(0, "/k"), None);
    }
}

#[test]
fn unusable_default_of_founded_file_prevents_no_start() {
    let mut cluster = Cluster::stopped(3, &[]);
    let [directory, link] = [0, 1].map(|n| cluster[n].data_dir().with_extension("founded"));
    let target = cluster[1].dir().join("target");
    fs::create_dir(directory).unwrap();
    std::os::unix::fs::symlink(&target, link).unwrap();
    (0..2).for_each(|n| cluster.member(n).spawn());
    cluster.put(0, "/k", "v");
    (0..2).for_each(|n| cluster.member(n).wait_for_log("cannot write founded-file"));
    assert!(!target.exists());
}

#[test]
fn waiting_member_uses_a_volume_that_appears_late() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "v");
    (0..3).for_each(|n| cluster.member(n).kill());
    let data = cluster.member(0).data_dir();
    let volume = data.with_extension("volume");
    fs::rename(&data, &volume).unwrap();
    let before = cluster.member(0).log().matches(WAITING).count();
    cluster.member(0).spawn();
    let member = cluster.member(0);
    let is_waiting = || (member.log().matches(WAITING).count() > before).then_some(());
    poll(SETTLE, is_waiting).expect("it waits");
    fs::rename(&volume, &data).unwrap();
    cluster.member(1).spawn();
    assert_eq!(cluster.get(0, "/k").as_deref(), Some("v"));
}
