//! The memory that a follower takes while it catches up.

use test_support::cluster::Cluster;

use super::*;

/// The entries are small enough for one batch, but each of them copies the value.
#[test]
fn compacted_versions_are_freed_within_a_batch() {
    // The leader must not change, even on a busy machine.
    let mut cluster = Cluster::start(3, &["--unsafe-no-fsync", "--election-timeout=10000"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let grpc = Grpc::connect(cluster.member(leader).client_addr());
    let written = put_all(&grpc, ["a".to_owned()].into_iter(), MIB);
    cluster.agree();
    cluster.member(follower).kill();
    let put = pb::PutRequest { key: "a".into(), ignore_value: true, ..Default::default() };
    for count in 1..=300 {
        grpc.unary::<_, pb::PutResponse>("/etcdserverpb.KV/Put", &put).unwrap();
        if count % 10 == 0 {
            compact(&grpc, written + count);
        }
    }
    restart(cluster.member(follower));
    cluster.agree();
    let peak = memory(cluster.member(follower), "VmHWM:");
    assert!(peak < 200 * MIB, "the peak was {} MiB", peak / MIB);
}
