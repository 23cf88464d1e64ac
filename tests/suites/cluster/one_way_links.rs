//! Members that can connect to their peers, but cannot be reached by them.

use test_support::cluster::Cluster;

fn wait_for_reversed_streams(cluster: &Cluster, n: usize, count: usize) {
    cluster.eventually(n, |client| {
        let is_reversed = |line: &&str| {
            line.starts_with("callboard_peer_stream_reversed") && line.ends_with(" 1")
        };
        (client.get("/metrics").ok()?.text().lines().filter(is_reversed).count() == count)
            .then_some(())
    });
}

#[test]
fn one_direction_keeps_the_quorum_until_the_other_returns() {
    let mut cluster = Cluster::start(3, &[]);
    let [first, second] = [0, 1].map(|n| cluster.id(n));
    cluster.member(2).kill();
    cluster.links.cut(&first, &second);
    wait_for_reversed_streams(&cluster, 0, 1);
    for n in 0..2 {
        cluster.put(n, "/key", &n.to_string());
        assert_eq!(cluster.get(1 - n, "/key"), Some(n.to_string()));
    }
    let doctor = String::from_utf8(cluster.command(&[0], &["doctor"]).stdout).unwrap();
    assert!(doctor.contains("n0 cannot reach n1 at its peer URL"), "{doctor}");
    assert!(doctor.contains("clientAuth"), "{doctor}");

    // They also elect a leader this way.
    (0..2).for_each(|n| cluster.member(n).kill());
    (0..2).for_each(|n| cluster.member(n).spawn());
    cluster.put(0, "/key", "restarted");

    cluster.links.heal();
    wait_for_reversed_streams(&cluster, 0, 0);
    assert_eq!(cluster.get(1, "/key").as_deref(), Some("restarted"));
}
