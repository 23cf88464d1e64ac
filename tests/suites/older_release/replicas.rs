//! Replicas need no newer cluster version, so the voters can still be downgraded.

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
};

use super::older_release;

#[test]
fn a_leader_of_a_release_without_replicas_serves_a_replica_without_promoting_it() {
    let mut cluster = Cluster::start(1, &["--promote-learners", "--max-learners=2"]);
    let replica = cluster.start_replica(0, &[]);
    cluster[0].terminate();
    cluster[0].set_binary(&older_release("0.5.0"));
    cluster[0].spawn();
    cluster[0].wait_ready();
    cluster.put(replica, "/a", "1");

    let added = cluster
        .command(&[0], &["member", "add", "r", "--replica", "--peer-urls=http://127.0.0.1:1"]);
    assert!(String::from_utf8_lossy(&added.stderr).contains("0.6.0 or later"), "{added:?}");
    assert_eq!(cluster.members_at(0).len(), 2);

    // A learner that starts later is promoted, so the replica has had its chance.
    let learner = cluster.join(0, r#","isLearner":true"#);
    cluster[learner].wait_for_ok("/readyz", SETTLE);
    let learners =
        || cluster.client(0).get("/v2/members").unwrap().text().matches("isLearner").count();
    assert_eq!(poll(SETTLE, || Some(learners()).filter(|&count| count < 2)), Some(1));
    cluster.agree();
}
