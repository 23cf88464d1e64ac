//! Options that should be equal on all members survive a change that restarts one member at a time.

use test_support::{cluster::Cluster, http::Request};

const OLD: [&str; 4] = [
    "--max-request-bytes=100000",
    "--max-txn-ops=4",
    "--quota-backend-bytes=100000000",
    "--wal-segment-bytes=1048576",
];
const NEW: [&str; 13] = [
    "--max-request-bytes=8000000",
    "--max-txn-ops=16",
    "--quota-backend-bytes=200000000",
    "--heartbeat-interval=150",
    "--election-timeout=1500",
    "--pre-vote=false",
    "--auto-compaction-mode=revision",
    "--auto-compaction-retention=2",
    "--max-learners=2",
    "--promote-learners=true",
    "--strict-reconfig-check=false",
    "--services-prefix=/other/",
    "--auth-token-ttl=60",
];

#[test]
fn requests_that_only_the_changed_members_allow_reach_all() {
    let mut cluster = Cluster::start(3, &OLD);
    // 5.1 MB, which is more than a frame had room for under the old limit.
    let large = format!(r#"{{"key":"bGFyZ2U=","value":"{}"}}"#, "AAAA".repeat(1_700_000));
    let puts = ('a'..='h').map(|key| format!(r#"{{"request_put":{{"key":"AAA{key}"}}}}"#));
    let txn = format!(r#"{{"success":[{}]}}"#, puts.collect::<Vec<_>>().join(","));
    for n in 0..3 {
        cluster.member(n).terminate();
        cluster.member(n).spawn_with(&NEW);
        for (path, body) in [("/v3/kv/put", &large), ("/v3/kv/txn", &txn)] {
            let request = Request::new("POST", path).body(body.as_str());
            cluster
                .eventually(n, |client| client.send(&request).ok().filter(|it| it.status() == 200));
        }
        for other in 0..3 {
            cluster.put(other, "/step", &n.to_string());
            cluster.eventually(other, |client| {
                client.get("/readyz").ok().filter(|it| it.status() == 200)
            });
        }
        cluster.agree();
    }
}

#[test]
fn only_a_members_own_alarm_clears_after_its_restart() {
    let mut cluster = Cluster::start(1, &["--quota-backend-bytes=10000"]);
    let record = cluster[0].data_dir().join("member/peers/nospace");
    let large = "x".repeat(10_000);
    assert_eq!(cluster.client(0).put("/k", &[("value", &large)]).unwrap().status(), 500);
    cluster.eventually(0, |_| record.exists().then_some(()));
    cluster.member(0).kill();
    cluster.member(0).spawn_with(&["--quota-backend-bytes=10000000"]);
    cluster[0].wait_for_log("cleared the NOSPACE alarm");
    cluster.put(0, "/k", &large);
    cluster.eventually(0, |_| (!record.exists()).then_some(()));

    let id = u64::from_str_radix(&cluster.id(0), 16).unwrap();
    let raise = format!(r#"{{"action":"ACTIVATE","memberID":"{id}","alarm":"NOSPACE"}}"#);
    let raise = Request::new("POST", "/v3/maintenance/alarm").body(raise);
    assert_eq!(cluster.client(0).send(&raise).unwrap().status(), 200);
    cluster.member(0).terminate();
    cluster.member(0).spawn_with(&["--quota-backend-bytes=10000000"]);
    cluster[0].wait_for_log("the NOSPACE alarm stays although there is space");
    cluster.eventually(0, |_| {
        let text = String::from_utf8(cluster.command(&[0], &["doctor"]).stdout).unwrap();
        text.contains("a NOSPACE alarm is active at 0%").then_some(())
    });
    assert!(cluster.command(&[0], &["alarm", "disarm"]).status.success());
    cluster.put(0, "/k", "v");
}
