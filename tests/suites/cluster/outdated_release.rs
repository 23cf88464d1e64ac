//! The diagnosis of a member whose release the cluster no longer accepts.

use test_support::{
    cluster::Cluster,
    http::{Client, Request},
};

#[test]
fn doctor_names_the_release_that_a_rejected_member_needs() {
    let mut cluster = Cluster::start(3, &[]);
    let output = |cluster: &Cluster, arguments: &[&str]| {
        String::from_utf8(cluster.command(&[0], arguments).stdout).unwrap()
    };
    let members = cluster.client(0).get("/v2/members").unwrap();
    let handshake = Request::new("GET", "/raft/stream")
        .header("Connection", "upgrade")
        .header("Upgrade", "callboard-peer")
        .header("X-Callboard-Cluster-ID", members.header("X-Etcd-Cluster-Id").unwrap())
        .header("X-Callboard-From", &cluster.id(2))
        .header("X-Callboard-To", &cluster.id(0))
        .header("X-Callboard-Protocol", "1")
        .header("X-Callboard-Server-Version", "0.8.9")
        .header("X-Callboard-Store", "0,0");
    cluster.member(2).terminate();
    let response = Client::new(cluster[0].peer_addr()).send(&handshake).unwrap().text();
    assert!(response.contains("install callboard 0.10.0 or later"), "{response}");
    let is_reported = |cluster: &Cluster| {
        output(cluster, &["doctor"]).contains("n2 runs a release that is too old")
    };
    cluster.eventually(0, |_| is_reported(&cluster).then_some(()));
    cluster.member(2).restart();
    cluster.eventually(0, |_| (!is_reported(&cluster)).then_some(()));
}
