//! Members and replicas of both versions keep the same versions of a tracked prefix.

use std::process::Command;

use test_support::cluster::Cluster;
use test_support::commands::{expect, upgrade, wait_for};
use test_support::http::Request;
use test_support::server::Server;

use super::previous_release;

#[test]
fn each_version_reads_the_tracked_history_of_the_other() {
    let mut cluster = Cluster::stopped(2, &[]);
    cluster[1].set_binary(&previous_release());
    let mut cluster = cluster.started();
    wait_for(&cluster[0], "track /app/", "tracking /app/");
    cluster.put(0, "/app/a", "first");
    cluster.put(1, "/app/a", "second");
    expect(&cluster[0], "compaction 3", "compacted");
    let keys: Vec<_> = (0..300).map(|number| format!(r#""{number}": "x""#)).collect();
    let patch =
        Request::new("PATCH", "/kv/app/many/?prefix").body(format!("{{{}}}", keys.join(",")));
    assert_eq!(cluster.client(0).send(&patch).unwrap().status(), 200);
    // Each version undoes a large change of the other in one revision.
    expect(&cluster[1], "revert /app/many/", "to revision 3 (300 keys deleted)");
    expect(&cluster[0], "revert /app/many/", "to revision 4 (300 keys");
    cluster.agree();

    // A late replica gets the versions with its snapshot.
    let replica = cluster.add_replica(0, &[]);
    cluster[replica].set_binary(&previous_release());
    cluster[replica].spawn();
    wait_for(&cluster[replica], "history /app/a", "first");
    for n in [1, replica] {
        upgrade(&mut cluster[n]);
        wait_for(&cluster[n], "history /app/a", "first");
    }
    cluster.agree();
}

#[test]
fn the_previous_client_begins_tracking() {
    let server = Server::start(&[]);
    let mut track = Command::new(previous_release());
    track.env_clear().args(["track", "/a/", "--endpoints", &server.endpoint()]);
    let output = track.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    expect(&server, "track -w json", r#""discards_from_largest":true"#);
}
