//! `/cluster`: each member describes all of them.

use serde_json::Value;
use test_support::{cluster::Cluster, server::free_addrs};

fn describe(cluster: &Cluster, n: usize) -> Value {
    let response = cluster.client(n).get("/cluster").expect("a response");
    serde_json::from_str(&response.text()).expect("JSON")
}

/// Returns the roles of all members, sorted.
fn roles(state: &Value) -> Vec<&str> {
    let members = state["members"].as_array().expect("members");
    let mut roles: Vec<&str> =
        members.iter().map(|member| member["role"].as_str().expect("a role")).collect();
    roles.sort_unstable();
    roles
}

#[test]
fn each_member_describes_all() {
    let mut cluster = Cluster::start(3, &[]);
    for n in cluster.running() {
        let state = cluster.eventually(n, |_| {
            let state = describe(&cluster, n);
            (roles(&state) == ["follower", "follower", "leader"]).then_some(state)
        });
        assert_eq!(state["healthy"], true, "{state}");
        assert_eq!(state["member_id"], cluster.id(n).as_str(), "{state}");
        for member in state["members"].as_array().unwrap() {
            assert!(member["size"].as_u64() > Some(0) && member["quota"].is_u64(), "{member}");
            assert_eq!(member["version"], concat!("callboard ", env!("CARGO_PKG_VERSION")));
        }
    }
    let leader = cluster.leader();
    let lost = cluster.running().into_iter().find(|n| *n != leader).expect("a follower");
    cluster.member(lost).kill();
    let state = cluster.eventually(leader, |_| {
        let state = describe(&cluster, leader);
        (roles(&state) == ["down", "follower", "leader"]).then_some(state)
    });
    assert_eq!(state["healthy"], false, "{state}");
    let problem = &state["problems"][0];
    assert_eq!((&problem["severity"], &problem["check"]), (&"error".into(), &"member-down".into()));
    assert!(problem["steps"][0]["command"].is_string(), "{problem}");
}

#[test]
fn a_replica_that_withholds_its_metrics_is_not_taken_for_down() {
    let mut cluster = Cluster::start(1, &["--metrics-auth"]);
    cluster.start_replica(0, &[]);
    let replica = cluster.start_replica(0, &[]);
    let state = cluster.eventually(replica, |_| {
        let state = describe(&cluster, replica);
        (roles(&state) == ["leader", "learner", "unknown"]).then_some(state)
    });
    assert!(!state["problems"].to_string().contains("not responding"), "{state}");
}

#[test]
fn unreachable_client_urls_are_not_a_loss_of_quorum() {
    let [unused] = free_addrs();
    let mut cluster = Cluster::stopped(3, &[]);
    let flag = format!("--advertise-client-urls=http://{unused}");
    (0..3).for_each(|n| cluster.member(n).spawn_with(&[&flag]));
    cluster.eventually(0, |_| {
        let doctor = String::from_utf8(cluster.command(&[0], &["doctor"]).stdout).unwrap();
        let is_explained = doctor.contains("n1 is running but unreachable from here");
        (is_explained && !doctor.contains("no quorum")).then_some(())
    });
}
