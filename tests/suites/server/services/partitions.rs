//! A member that cannot help says so: without a leader, without data, or with corrupt data.

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::Request,
    process::free_addr,
    programs::callboard_command,
    server::{Server, free_addrs},
};

use super::{
    dns::{NOERROR, SERVFAIL, resolve},
    get, register, send, start_with_dns, try_command,
};

#[test]
fn a_member_without_a_leader_rejects_what_needs_one() {
    let (mut cluster, dns) = (Cluster::stopped(2, &[]), free_addr());
    let listen = format!("--listen-dns={dns}");
    cluster.member(0).spawn_with(&[&listen]);
    cluster.member(1).spawn();
    cluster.put(0, "/services/web/a", "10.0.0.1:80");
    let server = cluster.member(0);
    assert_eq!(send(server, &Request::new("PUT", "/kv/beat?ttl=600")).status(), 201);
    cluster.member(1).kill();
    let server = cluster.member(0);
    assert_eq!(get(server, "/services/web?serializable&wait").status(), 503);
    // A request that had waited for its timeout would report that instead.
    for (method, target) in [
        ("PUT", "/kv/services/web/a?ttl=10"),
        ("PUT", "/kv/a"),
        ("DELETE", "/kv/a"),
        ("DELETE", "/kv/a?prefix"),
        ("GET", "/kv/a"),
        ("GET", "/kv/?folders"),
        ("GET", "/kv/beat?serializable&ttl"),
        ("GET", "/kv/a?wait"),
        ("GET", "/kv/a?wait&since=99&timeout=10m"),
        ("GET", "/services"),
        ("GET", "/services/web?wait&timeout=10m"),
    ] {
        let response = send(server, &Request::new(method, target));
        let outcome = (response.status(), &*response.text());
        assert_eq!(outcome, (503, "etcdserver: no leader\n"), "{method} {target}");
    }
    for target in ["/services/web?serializable", "/kv/beat?serializable", "/kv/beat?wait&since=1"] {
        assert_eq!(get(server, target).status(), 200, "{target}");
    }
    assert_eq!(resolve(dns), (NOERROR, 1));

    // With this timeout, the member does not open its APIs during the test.
    let restart = |cluster: &mut Cluster, option| {
        let server = cluster.member(0);
        server.kill();
        let starts = |log: String| log.matches("serving DNS").count();
        let before = starts(server.log());
        server.spawn_with(&[&listen, "--election-timeout=50000", option]);
        poll(SETTLE, || (starts(server.log()) > before).then_some(())).unwrap();
    };
    restart(&mut cluster, "--dns-max-stale=0s");
    assert_eq!(resolve(dns), (NOERROR, 1));
    restart(&mut cluster, "--dns-max-stale=1h");
    assert_eq!(resolve(dns), (SERVFAIL, 0), "the age of the data is unknown");
}

#[test]
fn dns_stops_answering_after_its_staleness_limit() {
    let (mut cluster, dns) = (Cluster::stopped(2, &[]), free_addr());
    cluster.member(0).spawn_with(&[&format!("--listen-dns={dns}"), "--dns-max-stale=1s"]);
    cluster.member(1).spawn();
    cluster.put(0, "/services/web/a", "10.0.0.1:80");
    let wait_for = |expected| poll(SETTLE, || (resolve(dns) == expected).then_some(())).unwrap();
    wait_for((NOERROR, 1));
    cluster.member(1).kill();
    wait_for((SERVFAIL, 0));
    cluster.member(1).spawn();
    wait_for((NOERROR, 1));
}

#[test]
fn a_member_that_has_never_had_data_does_not_serve_an_empty_store() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.put(0, "/services/web/a", "10.0.0.1:80");
    // The leader cannot reach the new member, because nothing listens at its advertised address.
    let [client, peer, blocked, dns] = free_addrs();
    let add = Request::new("POST", "/v3/cluster/member/add")
        .body(format!(r#"{{"peerURLs":["http://{blocked}"],"isLearner":true}}"#));
    poll(SETTLE, || (send(cluster.member(0), &add).status() == 200).then_some(())).unwrap();
    let mut server = Server::at([client, peer]).with([
        "--name=new",
        &format!("--listen-dns={dns}"),
        &format!("--initial-advertise-peer-urls=http://{blocked}"),
        &format!("--initial-cluster={},new=http://{blocked}", cluster.initial_cluster()),
        "--initial-cluster-state=existing",
    ]);
    server.spawn();
    server.wait_for_log("serving DNS");
    assert_eq!(resolve(dns), (SERVFAIL, 0));
    server.wait_for_log("no quorum");
    for target in [
        "/services/web?serializable",
        "/kv/a?serializable",
        "/kv/?prefix&serializable",
        "/v2/keys/a",
        "/v2/keys/a?wait=true",
        "/v2/auth/enable",
        "/v2/members",
        "/v2/machines",
    ] {
        let response = get(&server, target);
        assert!(response.status() == 503 && response.text().contains("any data"), "{target}");
    }
    for (rpc, body) in [
        ("kv/range", r#"{"key":"YQ==","serializable":true}"#),
        ("kv/txn", r#"{"success":[{"request_range":{"key":"YQ==","serializable":true}}]}"#),
        ("watch", r#"{"create_request":{"key":"YQ=="}}"#),
        ("lease/leases", "{}"),
        ("auth/authenticate", r#"{"name":"root","password":"x"}"#),
        ("cluster/member/list", "{}"),
        ("maintenance/hashkv", "{}"),
        ("maintenance/snapshot", "{}"),
    ] {
        let response = send(&server, &Request::new("POST", &format!("/v3/{rpc}")).body(body));
        let text = response.text();
        // etcdctl retries a snapshot forever after UNAVAILABLE.
        let is_unavailable = response.status() == 503;
        assert!(text.contains("any data"), "{rpc}: {text}");
        assert!(!(is_unavailable && rpc.ends_with("snapshot")), "{text}");
    }
    // A supervisor does not restart it, and commands use the next endpoint.
    assert_eq!(get(&server, "/livez").status(), 200);
    assert_eq!(send(&server, &Request::new("POST", "/v3/maintenance/status")).status(), 200);
    assert!(try_command(&server, "doctor").1.contains("it has not received any data"));
    let endpoints = format!("--endpoints={client},{}", cluster.member(0).client_addr());
    for command in [["put", "a", "b"], ["get", "a", "--consistency=s"]] {
        let output = callboard_command().arg(&endpoints).args(command).output().unwrap();
        assert!(output.status.success() && !output.stdout.is_empty(), "{output:?}");
    }
}

#[test]
fn a_member_with_corrupt_data_serves_no_services() {
    let (server, dns) = start_with_dns(&[]);
    register(&server, "web/a", "10.0.0.1:80");
    let status =
        super::json(&send(&server, &Request::new("POST", "/v3/maintenance/status").body("{}")));
    let id = &status["header"]["member_id"];
    for (action, dns_result, is_served) in
        [("ACTIVATE", (SERVFAIL, 0), false), ("DEACTIVATE", (NOERROR, 1), true)]
    {
        let alarm = format!(r#"{{"action":"{action}","memberID":{id},"alarm":"CORRUPT"}}"#);
        let response = send(&server, &Request::new("POST", "/v3/maintenance/alarm").body(alarm));
        assert_eq!(response.status(), 200, "{}", response.text());
        assert_eq!(resolve(dns), dns_result);
        for target in ["/services/web?serializable", "/kv/services/web/a?wait&since=1"] {
            assert_eq!(get(&server, target).status() == 200, is_served, "{target}");
        }
    }
}
