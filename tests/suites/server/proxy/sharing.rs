//! Identical polls become one request, and each client gets what it would have got alone.

use std::io::Read as _;

use callboard_common::activity::SHARED_POLL_AGENT;
use test_support::commands;

use super::*;

const SHARED_CLIENTS: &str = "callboard_proxy_shared_watch_clients_total";
const SHARED_REQUESTS: &str = "callboard_proxy_shared_watches";

/// Opens a connection for each request, and then sends them concurrently.
fn send_together(addr: SocketAddr, requests: impl Iterator<Item = Request>) -> Vec<TcpStream> {
    let requests: Vec<_> =
        requests.map(|it| it.header("Connection", "close").to_bytes("localhost")).collect();
    let mut clients: Vec<_> = requests.iter().map(|_| TcpStream::connect(addr).unwrap()).collect();
    for (client, request) in clients.iter_mut().zip(&requests) {
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.write_all(request).unwrap();
    }
    clients
}

fn response_of(mut client: TcpStream) -> String {
    let mut text = String::new();
    client.read_to_string(&mut text).unwrap();
    text
}

fn open_requests(proxy: &Proxy) -> usize {
    proxy.metric(SHARED_REQUESTS).unwrap().parse().unwrap()
}

#[test]
fn a_herd_of_each_api_needs_few_requests() {
    const CLIENTS: usize = 100;
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &["--http-workers=2"]);
    let write = |value: &str| {
        let response = server.client().send(&Request::new("PUT", "/kv/services/web/a").body(value));
        response.unwrap().header("ETag").unwrap().trim_matches('"').parse::<u64>().unwrap()
    };
    for (round, target) in (1..).zip([
        "/kv/services/?prefix&wait&values=text&since=SINCE",
        "/kv/services/web/a?wait&etag=SINCE&timeout=10m",
        "/services/web?wait&since=SINCE",
        "/v2/keys/services?wait=true&recursive=true&waitIndex=NEXT",
    ]) {
        let since = write("10.0.0.1:1");
        let target =
            target.replace("SINCE", &since.to_string()).replace("NEXT", &(since + 1).to_string());
        let poll =
            |client: usize| Request::new("GET", &target).header("User-Agent", &client.to_string());
        let mut clients = send_together(proxy.addr, (0..CLIENTS).map(poll));
        proxy.wait_for_metric(SHARED_CLIENTS, round * CLIENTS);
        assert!(open_requests(&proxy) <= CLIENTS / 2, "{target}");
        clients.drain(..CLIENTS / 2); // the requests outlast the clients that have begun them
        write("10.0.0.2:2");
        for client in clients {
            let response = response_of(client);
            assert!(
                response.starts_with("HTTP/1.1 200") && response.contains("10.0.0.2"),
                "{response}"
            );
        }
        proxy.wait_for_metric(SHARED_REQUESTS, 0);
    }
}

#[test]
fn a_poll_never_joins_a_request_that_has_been_sent() {
    let fake = fake_member();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    let poll = || Request::new("GET", "/kv/k?wait&since=5&timeout=30s").header("User-Agent", "own");
    let (early, early_request) = (proxy.begin(poll()), fake.next());
    let (late, late_request) = (proxy.begin(poll()), fake.next());
    for request in [&early_request, &late_request] {
        assert_eq!(request.header("User-Agent"), Some("own"), "a single client is not marked");
        assert_eq!(request.header("X-Forwarded-For"), Some("127.0.0.1"));
    }
    late_request.respond("403 Forbidden", "revoked");
    assert_eq!(late.join().unwrap().status(), 403);
    early_request.respond("200 OK", "event");
    assert_eq!(early.join().unwrap().text(), "event");
}

#[test]
fn only_identical_polls_with_a_position_and_without_a_name_are_shared() {
    const CLIENTS: usize = 20;
    let fake = fake_member();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    for (target, own_header) in [
        ("/kv/k?wait", "User-Agent"),
        ("/services?wait", "User-Agent"),
        ("/kv/k?wait&since=1&watcher=a", "User-Agent"),
        ("/services?wait&since=1&watcher=a", "User-Agent"),
        ("/kv/k?wait&since=1", "Authorization"),
        ("/kv/k?wait&since=1", "Grpc-Metadata-Token"),
        ("/kv/k?wait", "If-None-Match"),
        ("/v2/keys/k?wait=true", "Authorization"),
    ] {
        let poll =
            |client: usize| Request::new("GET", target).header(own_header, &format!("c{client}."));
        let clients = send_together(proxy.addr, (0..CLIENTS).map(poll));
        let requests: Vec<_> = (0..CLIENTS).map(|_| fake.next()).collect();
        for request in requests {
            let own = request.header(own_header).unwrap().to_owned();
            request.respond("200 OK", &own);
        }
        for (number, client) in clients.into_iter().enumerate() {
            assert!(response_of(client).ends_with(&format!("c{number}.")), "{target} {own_header}");
        }
    }
}

#[test]
fn a_client_that_does_not_read_delays_no_other() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let polls = (0..40).map(|_| Request::new("GET", "/kv/k?wait&etag=0"));
    let clients = send_together(proxy.addr, polls);
    proxy.wait_for_metric(SHARED_CLIENTS, clients.len());
    let value = "x".repeat(1_400_000);
    server.client().send(&Request::new("PUT", "/kv/k").body(&*value)).unwrap();
    let mut stalled = Vec::new();
    for (number, client) in clients.into_iter().enumerate() {
        if number % 10 == 9 {
            assert!(response_of(client).ends_with(&value));
        } else {
            stalled.push(client);
        }
    }
}

#[test]
fn polls_reuse_their_connections() {
    const CLIENTS: usize = 100;
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &["--http-workers=1"]);
    let named =
        |client| Request::new("GET", &format!("/kv/k?wait&since=1&timeout=1&watcher=w{client}"));
    for client in send_together(proxy.addr, (0..CLIENTS).map(named)) {
        assert!(response_of(client).starts_with("HTTP/1.1 204"));
    }
    let status = proxy.get("/config/local/proxy").text();
    let idle = status.split("idleConnections\":").nth(1).unwrap().split([',', '}']).next().unwrap();
    assert!(idle.parse::<usize>().unwrap() > 64, "{status}");
}

#[test]
fn a_wait_for_delivery_fails_once_a_poll_is_shared() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let wait = "put /k v --wait-for-watchers --at-least 1 --timeout";
    let _single = proxy.open("/v2/keys/k?wait=true&stream=false");
    let endpoints = format!("--endpoints={}", server.endpoint());
    let run = |line: &str| {
        let arguments: Vec<&str> = line.split(' ').chain([&*endpoints]).collect();
        let mut process = Process::callboard(server.dir(), &arguments);
        (process.wait_exit().success(), process.log())
    };
    assert!(run(&format!("{wait} 15s")).0);

    let _group = [(); 3].map(|()| proxy.open("/v2/keys/k?wait=true"));
    commands::wait_for(&server, "watchers /k", SHARED_POLL_AGENT);
    let (is_success, log) = run(&format!("{wait} 1s"));
    assert!(!is_success && log.contains("one poll for several clients"), "{log}");
    // A deployment asks only for the named watchers.
    let named = "/watchers?key=/k&revision=1&after=1-ffffffffffffffff-0";
    assert!(!server.client().get(named).unwrap().text().contains("several clients"));
}

#[test]
fn only_v2_polls_are_shared_if_the_members_do_not_know_the_mark() {
    let fake = FakeEndpoint::intercepting(|request| {
        let response = respond_to_check(request, "200 OK")?;
        let is_v2 = request.line().contains("/v2/");
        Some(if is_v2 { response } else { response.replace("X-Etcd-Cluster-Id", "X-Other") })
    });
    let proxy = Proxy::start(&[fake.addr()], &[]);
    proxy.wait_for_log("found the cluster");
    for (target, shared) in [("/kv/k?wait&since=1", "0"), ("/v2/keys/k?wait=true", "1")] {
        let client = proxy.begin(Request::new("GET", target));
        fake.next().respond("200 OK", "");
        client.join().unwrap();
        assert_eq!(proxy.metric(SHARED_CLIENTS).unwrap(), shared);
    }
}

#[test]
fn a_hundred_v2_clients_need_two_watches() {
    const CLIENTS: usize = 100;
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let mut client = Client::new(server.client_addr());
    client.put("/k", &[("value", "0")]).unwrap();
    for round in 1..=3 {
        let mut watches: Vec<StreamingResponse> =
            (0..CLIENTS).map(|_| proxy.open("/v2/keys/k?wait=true")).collect();
        // Each response head has arrived and has the index from which that client waits.
        let index = (round + 1).to_string();
        assert!(watches.iter().all(|watch| watch.head.header("X-Etcd-Index") == Some(&index)));
        wait_for_watchers(&server, 2);
        proxy.wait_for_metric("callboard_proxy_shared_watches", 2);
        client.put("/k", &[("value", &round.to_string())]).unwrap();
        let value = format!(r#""value":"{round}""#);
        for watches in &mut watches {
            let event = String::from_utf8(watches.read_rest(TIMEOUT).unwrap()).unwrap();
            assert!(event.contains(&value), "{event}");
        }
    }
    // Watches of other keys or with other parameters are not shared.
    let others = [
        "/v2/keys/k?wait=true",
        "/v2/keys/k?wait=true&recursive=true",
        "/v2/keys/l?wait=true",
        "/v2/keys/k?wait=true&waitIndex=100",
        "/v2/keys/k?wait=true&stream=true",
    ];
    let watches: Vec<StreamingResponse> = others.iter().map(|target| proxy.open(target)).collect();
    wait_for_watchers(&server, 5);
    watches.into_iter().for_each(StreamingResponse::hangup);
    wait_for_watchers(&server, 0);
    proxy.wait_for_metric("callboard_proxy_shared_watches", 0);
}

/// All writes are to one key, so each client must get the event right after the index in its response
/// head, and that index must not be older than the last write acknowledged before the request.
#[test]
fn clients_of_shared_watches_get_exactly_the_next_event() {
    const CLIENTS: usize = 12;
    const ROUNDS: usize = 40;
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &["--http-workers=2"]);
    let written = AtomicU64::new(0);
    let watches = AtomicUsize::new(CLIENTS);
    thread::scope(|scope| {
        let (proxy, written, watches) = (&proxy, &written, &watches);
        scope.spawn(move || {
            let mut writer = Client::new(proxy.addr);
            while watches.load(Ordering::Acquire) > 0 {
                let response = writer.send(&put("x")).unwrap();
                written.store(index_in(&response.head), Ordering::Release);
            }
        });
        for _ in 0..CLIENTS {
            scope.spawn(move || {
                let _guard = ClientGuard(watches); // also on failure, because the writer must stop
                for _ in 0..ROUNDS {
                    let before = written.load(Ordering::Acquire);
                    let mut watch = proxy.open("/v2/keys/k?wait=true");
                    let index = index_in(&watch.head);
                    assert!(index >= before, "{index} is older than {before}");
                    let event = String::from_utf8(watch.read_rest(TIMEOUT).unwrap()).unwrap();
                    let event = Json::parse(event.trim_end()).unwrap();
                    let modified_index =
                        event.get("node").and_then(|node| node.get("modifiedIndex"));
                    assert_eq!(modified_index.and_then(Json::as_i64), Some(index as i64 + 1));
                }
            });
        }
    });
    let shared = proxy.metric("callboard_proxy_shared_watch_clients_total").unwrap();
    assert_eq!(shared, (CLIENTS * ROUNDS).to_string(), "all clients shared a watch");
    wait_for_watchers(&server, 0);
}

struct ClientGuard<'a>(&'a AtomicUsize);

impl Drop for ClientGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
