//! The first `track` needs every member and replica, and keeps earlier releases out afterward. So does
//! `track --discard-from-largest`.

use test_support::cluster::{Cluster, SETTLE};
use test_support::commands::{expect, upgrade, wait_for};
use test_support::http::Request;

use super::{CURRENT, older_release};

#[test]
fn tracking_waits_for_old_members_and_replicas() {
    let mut cluster = Cluster::stopped(2, &[]);
    cluster[1].set_binary(&older_release("0.6.0"));
    let mut cluster = cluster.started();
    let replica = cluster.add_replica(0, &[]);
    cluster[replica].set_binary(&older_release("0.6.0"));
    cluster[replica].spawn();
    cluster[replica].wait_for_ok("/readyz", SETTLE);
    wait_for(&cluster[0], "track /app/", "n1 runs 0.6.0");
    upgrade(&mut cluster[1]);
    wait_for(&cluster[0], "track /app/", "but n2 runs 0.6.0;");

    // No rejected request has reached the log, which the old replica could not have read.
    expect(&cluster[0], "track /app/ --off", "not a tracked prefix");
    expect(&cluster[0], "track --purge /app/a", "not tracked");
    cluster.put(0, "/app/a", "first");
    wait_for(&cluster[replica], "get /app/a --consistency=s", "first");
    cluster.agree();

    upgrade(&mut cluster[replica]);
    wait_for(&cluster[0], "track /app/", "tracking /app/");
    cluster.put(0, "/app/a", "second");
    expect(&cluster[0], "compaction 3", "compacted");

    // An old release is turned away, and a new one gets the versions with its snapshot.
    let late = cluster.add_replica(0, &[]);
    cluster[late].set_binary(&older_release("0.6.0"));
    cluster[late].spawn();
    cluster[late].wait_for_log("install callboard 0.8.0 or later");
    cluster[late].kill();
    cluster[late].set_binary(CURRENT.as_ref());
    cluster[late].spawn();
    wait_for(&cluster[late], "history /app/a", "first");
    cluster.agree();
}

#[test]
fn the_rule_for_discarding_waits_for_members_and_replicas_of_0_7() {
    let mut cluster = Cluster::stopped(2, &[]);
    cluster[1].set_binary(&older_release("0.7.0"));
    let mut cluster = cluster.started();
    wait_for(&cluster[0], "track /app/", "tracking /app/");
    cluster.put(0, "/app/a", "first");
    cluster.put(1, "/app/a", "second");
    expect(&cluster[0], "compaction 3", "compacted");
    // Release 0.7.0 applies a change of more keys than it accepts.
    let keys: Vec<_> = (0..300).map(|number| format!(r#""{number}": "x""#)).collect();
    let patch =
        Request::new("PATCH", "/kv/app/many/?prefix").body(format!("{{{}}}", keys.join(",")));
    assert_eq!(cluster.client(0).send(&patch).unwrap().status(), 200);
    expect(&cluster[1], "revert /app/many/", "300 keys do not fit in one transaction");
    expect(&cluster[0], "revert /app/many/", "to undo all of them, use --to 4");
    cluster.agree();

    // A late replica gets the versions with its snapshot.
    let replica = cluster.add_replica(0, &[]);
    cluster[replica].set_binary(&older_release("0.7.0"));
    cluster[replica].spawn();
    wait_for(&cluster[replica], "history /app/a", "first");
    for n in [1, replica] {
        // The members are listed by their random IDs.
        let name = if n == replica { "but n2" } else { "n1" };
        wait_for(&cluster[0], "track --discard-from-largest", &format!("{name} runs 0.7.0"));
        upgrade(&mut cluster[n]);
        wait_for(&cluster[n], "history /app/a", "first");
    }
    wait_for(&cluster[0], "track --discard-from-largest", "the prefix that uses the most");
    cluster.agree();

    let late = cluster.add_replica(0, &[]);
    cluster[late].set_binary(&older_release("0.7.0"));
    cluster[late].spawn();
    cluster[late].wait_for_log("install callboard 0.8.0 or later");
}
