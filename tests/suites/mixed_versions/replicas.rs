//! A replica and its voters can be upgraded and downgraded separately.

use test_support::cluster::{Cluster, SETTLE};
use test_support::commands::{expect, wait_for};

use super::{CURRENT, previous_release};

#[test]
fn each_version_serves_a_replica_of_the_other() {
    let mut cluster = Cluster::stopped(1, &[]);
    cluster[0].set_binary(&previous_release());
    let mut cluster = cluster.started();
    let replica = cluster.start_replica(0, &[]);
    cluster.put(replica, "/a", "first");
    wait_for(&cluster[replica], "get /a --consistency=s", "first");

    for (n, binary) in [(0, CURRENT.into()), (replica, previous_release())] {
        assert!(cluster[n].terminate().success());
        cluster[n].set_binary(&binary);
        cluster[n].spawn();
        cluster[n].wait_for_ok("/readyz", SETTLE);
    }
    cluster.put(replica, "/a", "second");
    wait_for(&cluster[replica], "get /a --consistency=s", "second");
    expect(&cluster[0], "status", "replica");
    cluster.agree();
}
