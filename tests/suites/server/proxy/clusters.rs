//! How the proxy finds its cluster, and stays with it.

use std::fs;

use test_support::{cluster::Cluster, server::free_addrs};

use super::*;

/// Starts a cluster of one member, whose key `/whose` has its name.
fn start_named(name: &str, addrs: [SocketAddr; 2], flags: &[String]) -> Server {
    let token = format!("--initial-cluster-token={name}");
    let server = Server::at(addrs).alone().with([token]).with(flags).started();
    server.client().send(&Request::new("PUT", "/kv/whose").body(name)).unwrap();
    server
}

fn assert_serves(proxy: &Proxy, name: &str) {
    for _ in 0..20 {
        assert_eq!(proxy.get("/kv/whose").text(), name, "{}", proxy.process.log());
    }
}

#[test]
fn endpoints_follow_the_member_list() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "v");
    let proxy = Proxy::start(&[cluster[0].client_addr()], &["--proxy-refresh-interval=200"]);
    proxy.wait_for_metric("callboard_proxy_endpoints_up", 3);
    let _streams = [(); 10].map(|()| proxy.open("/v2/keys/k?wait=true&stream=true"));
    assert_eq!(watchers(&cluster[0]), 10, "the configured endpoint is preferred");
    cluster.member(0).kill();
    poll(TIMEOUT, || (proxy.send(&put("1")).status() == 200).then_some(())).unwrap();
}

#[test]
fn an_advertised_address_of_another_cluster_or_of_the_proxy_is_not_used() {
    let (other, own) = (start_named("other", free_addrs(), &[]), free_addr());
    let advertised = format!("--advertise-client-urls=http://{},http://{own}", other.endpoint());
    let mut wanted = start_named("wanted", free_addrs(), &[advertised]);
    let proxy = Proxy::run_at(&["proxy", "--endpoints", &wanted.endpoint()], own);
    proxy.wait_for_log("which is not the one that this proxy serves");
    proxy.wait_for_log("the address leads to this proxy");
    assert_serves(&proxy, "wanted");
    wanted.kill();
    assert!(matches!(proxy.send(&put("1")).status(), 502 | 503));
    assert_eq!(other.client().get("/v2/keys/k").unwrap().status(), 404);
}

#[test]
fn another_cluster_at_a_configured_address_is_served_only_when_the_first_is_gone() {
    let (addrs, mut first) = (free_addrs(), start_named("first", free_addrs(), &[]));
    let proxy = Proxy::start(&[addrs[0], first.client_addr()], &[]);
    assert_serves(&proxy, "first");
    let _restored = start_named("restored", addrs, &[]);
    assert_serves(&proxy, "first");
    proxy.wait_for_log("which is not the one that this proxy serves");
    assert_serves(&proxy, "first");
    first.kill();
    poll(TIMEOUT, || (proxy.get("/kv/whose").text() == "restored").then_some(())).unwrap();
}

#[test]
fn a_member_that_has_outlived_a_restore_does_not_keep_the_proxy() {
    let mut old = Cluster::start(3, &[]);
    let members = [0, 1, 2].map(|n| [old[n].client_addr(), old[n].peer_addr()]);
    let peers = (0..3).map(|n| format!("m{n}={}", old[n].peer_url())).collect::<Vec<_>>().join(",");
    let proxies = [
        Proxy::start(&members.map(|[client, _]| client), &[]),
        Proxy::run(&["serve", "--proxy=on", &format!("--initial-cluster={peers}")]),
    ];
    for proxy in &proxies {
        proxy.wait_for_metric("callboard_proxy_endpoints_up", 3);
    }
    old.member(1).kill();
    old.member(2).kill();
    let new = [1, 2].map(|n| Server::at(members[n]).with([format!("--name=new{n}")]));
    let new = Cluster::founded_by(new).started();
    new.put(0, "/whose", "restored");
    for proxy in &proxies {
        proxy.wait_for_log("serving another cluster");
        poll(TIMEOUT, || (proxy.get("/kv/whose").text() == "restored").then_some(())).unwrap();
    }
}

#[test]
fn serve_as_a_proxy_stores_the_peers_that_belong_to_its_cluster() {
    let (server, stranger) = (Server::start(&[]), start_named("stranger", free_addrs(), &[]));
    let list = Client::new(server.peer_addr()).get("/members").unwrap();
    let id = list.header("X-Etcd-Cluster-Id").unwrap().to_owned();
    let body = format!(
        r#"[{{"peerURLs":["{}","{}"],"clientURLs":["http://{}"]}}]"#,
        server.peer_url(),
        stranger.peer_url(),
        server.endpoint()
    );
    let response = format!(
        "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: {id}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let peer =
        format!("http://{}", FakeEndpoint::intercepting(move |_| Some(response.clone())).addr());
    let cluster = format!("--initial-cluster=a={peer}");
    let mut proxy = Proxy::run(&[
        "serve",
        "--proxy=on",
        "--data-dir=data",
        &cluster,
        "--proxy-refresh-interval=100",
    ]);
    let file = proxy.dir.path().join("data/proxy/cluster");
    let stored = poll(TIMEOUT, || {
        fs::read_to_string(&file).ok().filter(|it| it.contains(server.peer_url()))
    });
    assert!(stored.is_some_and(|it| !it.contains(stranger.peer_url())), "{}", proxy.process.log());
    assert_eq!(proxy.send(&put("1")).status(), 201);
    assert!(proxy.process.terminate().success(), "{}", proxy.process.log());

    // A data directory of a proxy makes `serve` start a proxy again without the flag, with the peers
    // that it has stored.
    let cluster = format!("--initial-cluster=a={}", stranger.peer_url());
    let args = with_listener(
        &["serve", "--data-dir=data", &cluster, "--advertise-client-urls=http://a:1"],
        proxy.addr,
    );
    let mut restarted = Process::callboard(proxy.dir.path(), &args);
    restarted.wait_listening(proxy.addr);
    let found = poll(TIMEOUT, || (proxy.get("/v2/keys/k").status() == 200).then_some(()));
    assert!(found.is_some(), "{}", restarted.log());
    drop(restarted);

    fs::create_dir(proxy.dir.path().join("data/member")).unwrap();
    let mut process = Process::callboard(proxy.dir.path(), &args);
    assert_eq!(process.wait_exit().code(), Some(1));
    assert!(
        process.log().contains("contains both a member and a proxy directory"),
        "{}",
        process.log()
    );
}

#[test]
fn serve_as_a_proxy_finds_the_members_under_a_discovery_token() {
    let (server, registry) = (start_named("wanted", free_addrs(), &[]), Server::start(&[]));
    let entry = format!("a={}", server.peer_url());
    for (key, value) in [("_config/size", "1"), ("a", &entry), ("members/a", &entry)] {
        registry.client().put(&format!("/_etcd/registry/t/{key}"), &[("value", value)]).unwrap();
    }
    let url = format!("--discovery=http://{}/v2/keys/_etcd/registry/t", registry.endpoint());
    let endpoints = format!("--discovery-endpoints=http://{}", registry.endpoint());
    for flags in [&[&*url][..], &["--discovery-token=t", &endpoints]] {
        let proxy = Proxy::run(&[&["serve", "--proxy=on"], flags].concat());
        poll(TIMEOUT, || (proxy.get("/kv/whose").text() == "wanted").then_some(())).unwrap();
        assert!(!proxy.process.log().contains("does not use"), "{}", proxy.process.log());
    }
    let mut process = Process::callboard(
        registry.dir(),
        &["serve", "--proxy=on", "--data-dir=p", &format!("{url}x")],
    );
    assert_eq!(process.wait_exit().code(), Some(1));
    assert!(process.log().contains("no cluster size is set"), "{}", process.log());
}
