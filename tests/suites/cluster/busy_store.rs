//! Renewals, reads and reports of overload do not depend on the Store being idle.

use std::time::Duration;

use test_support::{
    busy_store::{
        ExpiringKey, KEEP_ALIVE, KeepAliveRequest, KeepAliveResponse, assert_renewals_count,
        assert_renewals_succeed, freeze_store,
    },
    clock::poll,
    cluster::{Cluster, SETTLE},
    commands::expect,
    grpc::Grpc,
    http::Request,
    process::Process,
    server::{SHORT_TIMEOUTS, Server},
};

use crate::fixed_leader::wait_for_metric;

/// Returns three voters and a replica, and the numbers of the leader, the followers and the replica.
fn cluster_with_replica(flags: &[&str]) -> (Cluster, [usize; 4]) {
    let mut cluster = Cluster::start(3, flags);
    let replica = cluster.start_replica(0, &[]);
    let leader = cluster.leader_among(&[0, 1, 2]);
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3, replica])
}

fn grant(server: &Server, id: i64) {
    let request =
        Request::new("POST", "/v3/lease/grant").body(format!(r#"{{"ID":{id},"TTL":600}}"#));
    assert_eq!(server.client().send(&request).unwrap().status(), 200);
}

#[test]
fn a_response_that_takes_longer_than_an_election_timeout_is_accepted() {
    let (cluster, [leader, follower, _, replica]) = cluster_with_replica(&[]);
    let keys = ExpiringKey::create_all([leader, follower, replica].map(|n| &cluster[n]), 600);
    assert_renewals_succeed(&keys, &cluster[leader]);
}

#[test]
fn renewals_count_through_members_whose_store_is_frozen() {
    let (cluster, [leader, follower, _, replica]) = cluster_with_replica(&["--mailbox-apply=2"]);
    let frozen = [&cluster[follower], &cluster[replica]];
    assert_renewals_count(&ExpiringKey::create_all(frozen, 7), &frozen, &cluster[leader]);
}

#[test]
fn a_heartbeat_of_the_put_command_counts_through_a_member_whose_store_is_frozen() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader_among(&[0, 1, 2]);
    let (leader, follower) = (&cluster[leader], &cluster[(leader + 1) % 3]);
    expect(follower, "put /web up --ttl=600s", "OK");
    let _tracer = freeze_store(follower);
    expect(leader, "put /other 1", "OK");
    let endpoints = format!("--endpoints={}", follower.endpoint());
    let arguments = ["put", "/web", "up", "--ttl=600s", "--command-timeout=60s", &endpoints];
    let dir = tempfile::tempdir().unwrap();
    let _command = Process::callboard(dir.path(), &arguments);
    // The command renews both through `/kv` and through gRPC.
    wait_for_metric(leader, "etcd_debugging_lease_renewed_total 2");
}

/// Nothing expires before the leader has handed over. Its successor must know of the v2 refreshes.
#[test]
fn renewals_count_while_the_store_of_the_leader_is_frozen() {
    let (cluster, [leader, follower, _, replica]) = cluster_with_replica(&["--mailbox-apply=2"]);
    let keys = ExpiringKey::create_all([leader, follower, replica].map(|n| &cluster[n]), 7);
    assert_renewals_count(&keys, &[&cluster[leader]], &cluster[follower]);
}

#[test]
fn a_renewal_does_not_wait_for_earlier_ones_on_its_stream() {
    let server = Server::start(&SHORT_TIMEOUTS);
    (1..=2).for_each(|id| grant(&server, id));
    let grpc = Grpc::connect(server.client_addr());
    let mut stream = grpc.stream(KEEP_ALIVE);
    let tracer = freeze_store(&server);
    stream.send(&KeepAliveRequest { id: 1 });
    assert!(stream.is_silent_for(Duration::from_millis(500)));
    stream.send(&KeepAliveRequest { id: 2 });
    let status = stream.recv::<KeepAliveResponse>().unwrap_err();
    assert!(status.is(14, "etcdserver: request timed out"), "{status:?}");
    drop(tracer);
    // Both count although the stream has ended, and neither was repeated.
    wait_for_metric(&server, "etcd_debugging_lease_renewed_total 2");
}

#[test]
fn a_command_accepts_a_late_response_after_it_has_tried_another_endpoint() {
    // The members outwait the command.
    let [slow, frozen] = [(); 2].map(|()| Server::start(&["--election-timeout=10000"]));
    grant(&slow, 7);
    let [slow_tracer, _frozen_tracer] = [&slow, &frozen].map(freeze_store);
    let endpoints = format!("--endpoints={},{}", slow.endpoint(), frozen.endpoint());
    let arguments = ["lease", "keep-alive", "--once", "7", "--command-timeout=14s", &endpoints];
    let dir = tempfile::tempdir().unwrap();
    let mut command = Process::callboard(dir.path(), &arguments);
    let attempts = |server: &Server| {
        let metrics = server.client().get("/metrics").unwrap().text();
        let series = "grpc_server_started_total{grpc_method=\"LeaseKeepAlive\"";
        let line = metrics.lines().find(|line| line.starts_with(series));
        line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap())
    };
    // On a slow machine, either endpoint can win the race for a connection.
    let has_retried = || (attempts(&slow) + attempts(&frozen) >= 2).then_some(());
    poll(SETTLE, has_retried).expect("a second attempt");
    drop(slow_tracer);
    assert!(command.wait_exit().success(), "{}", command.log());
}

#[test]
fn memory_is_measured_while_the_store_is_frozen() {
    const VALUE_BYTES: usize = 1 << 20;
    const LIMIT_BYTES: usize = 256 << 20;
    let server = Server::start(&[&format!("--memory-limit={LIMIT_BYTES}")]);
    let put = Request::new("PUT", "/kv/large").body(vec![b'x'; VALUE_BYTES]);
    assert!(server.client().send(&put).unwrap().status() < 300);
    let _tracer = freeze_store(&server);
    // Each response is charged to the free memory until the next measurement.
    for _ in 0..LIMIT_BYTES / VALUE_BYTES {
        assert_eq!(server.client().get("/kv/large?serializable").unwrap().status(), 200);
    }
    assert_eq!(server.client().get("/livez").unwrap().status(), 200);
}

#[test]
fn a_write_that_a_full_apply_mailbox_rejects_is_counted_and_logged() {
    let server = Server::prepare(&SHORT_TIMEOUTS).with(["--mailbox-apply=1"]).started();
    let tracer = freeze_store(&server);
    let put = |key| {
        let mut client = server.client().timeout(Duration::from_millis(500));
        assert!(client.send(&Request::new("PUT", key).body("x")).is_err(), "{key} is applied");
    };
    put("/kv/first");
    wait_for_metric(&server, "callboard_mailbox_depth{mailbox=\"apply\"} 1");
    put("/kv/second");
    wait_for_metric(&server, "callboard_mailbox_rejected_total{mailbox=\"apply\"} 1");
    server.wait_for_log("the store is the bottleneck, so raising mailbox-apply will not help");
    drop(tracer);
    expect(&server, "get /first", "x");
    assert_eq!(server.client().get("/kv/second").unwrap().status(), 404);
}
