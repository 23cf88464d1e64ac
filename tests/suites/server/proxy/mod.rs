//! `callboard proxy` and `callboard serve --proxy`, in front of real members and of fake endpoints.

mod restarts;

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use rustix::process::Signal;
use test_support::{
    clock::poll,
    fake::FakeEndpoint,
    http::{Client, Head, Request, StreamingResponse, TIMEOUT},
    json::Json,
    process::{Process, free_addr},
    server::Server,
};

struct Proxy {
    addr: SocketAddr,
    process: Process,
    dir: tempfile::TempDir,
}

impl Proxy {
    fn start(endpoints: &[SocketAddr], flags: &[&str]) -> Proxy {
        let urls: Vec<String> = endpoints.iter().map(|addr| format!("http://{addr}")).collect();
        let endpoints = format!("--endpoints={}", urls.join(","));
        Proxy::run(&[&["proxy", &endpoints][..], flags].concat())
    }

    fn run(args: &[&str]) -> Proxy {
        let (dir, addr) = (tempfile::tempdir().unwrap(), free_addr());
        let process = Process::callboard(dir.path(), &with_listener(args, addr));
        let mut proxy = Proxy { addr, process, dir };
        proxy.process.wait_listening(addr);
        proxy
    }

    /// Sends a request on a new connection.
    fn send(&self, request: &Request) -> test_support::http::Response {
        Client::new(self.addr).send(request).unwrap()
    }

    fn get(&self, target: &str) -> test_support::http::Response {
        self.send(&Request::new("GET", target))
    }

    fn open(&self, target: &str) -> StreamingResponse {
        StreamingResponse::open(self.addr, &Request::new("GET", target), TIMEOUT).unwrap()
    }

    fn metric(&self, name: &str) -> Option<String> {
        let page = self.get("/metrics").text();
        let line = page.lines().find(|line| line.starts_with(name))?;
        line.rsplit(' ').next().map(str::to_owned)
    }
}

fn with_listener<'a>(args: &[&'a str], addr: SocketAddr) -> Vec<&'a str> {
    let flag = format!("--listen-client-urls=http://{addr}");
    let mut args = args.to_vec();
    args.push(flag.leak()); // leaks a few bytes in a short-lived test process
    args
}

fn put(value: &str) -> Request {
    Request::new("PUT", "/v2/keys/k").form(&[("value", value)])
}

fn watchers(server: &Server) -> i64 {
    let stats = Client::new(server.client_addr()).get("/v2/stats/store").unwrap().text();
    Json::parse(&stats).unwrap().get("watchers").and_then(Json::as_i64).unwrap()
}

fn wait_for_watchers(server: &Server, expected: i64) {
    let reached = poll(TIMEOUT, || (watchers(server) == expected).then_some(()));
    assert!(reached.is_some(), "{} watchers instead of {expected}", watchers(server));
}

#[test]
fn requests_use_all_endpoints_and_skip_a_killed_one() {
    let mut servers = [Server::start(&[]), Server::start(&[])];
    for (server, value) in servers.iter().zip(["one", "two"]) {
        Client::new(server.client_addr()).send(&put(value)).unwrap();
    }
    let proxy = Proxy::start(&servers.each_ref().map(Server::client_addr), &[]);
    let is_second = || {
        let response = proxy.get("/v2/keys/k");
        assert_eq!(response.status(), 200, "{}", response.text());
        assert!(response.header("X-Etcd-Index").is_some());
        response.text().contains("two")
    };
    let count_second = |n: usize| (0..n).map(|_| is_second()).filter(|two| *two).count();
    let twos = count_second(60);
    assert!((5..=55).contains(&twos), "connections use both endpoints: {twos} of 60");
    let mut client = Client::new(proxy.addr);
    let mut read = || client.get("/v2/keys/k").unwrap().text();
    let first = read();
    assert!((0..20).all(|_| read() == first), "a connection keeps its endpoint");
    servers[0].kill();
    assert_eq!(count_second(30), 30, "no client notices the killed endpoint");
    // Writes are retried too, because the connection failed and they cannot have arrived.
    let statuses: Vec<u16> = (0..10).map(|_| proxy.send(&put("two")).status()).collect();
    assert_eq!(statuses, [200; 10]);
    let shown = proxy.get("/config/local/proxy").text();
    assert!(shown.contains(r#""available":false"#), "{shown}");
    let endpoints_up = proxy.get("/v2/config/local/proxy").text();
    assert_eq!(
        endpoints_up,
        format!("{{\"endpoints\":[\"http://{}\"]}}\n", servers[1].client_addr())
    );
    assert_eq!(proxy.metric("callboard_proxy_endpoints_up").unwrap(), "1");
}

#[test]
fn a_hundred_clients_share_one_watch() {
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
        wait_for_watchers(&server, 1);
        assert_eq!(proxy.metric("callboard_proxy_shared_watches").unwrap(), "1");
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
        "/v2/keys/k?waitIndex=100&wait=true",
        "/v2/keys/k?wait=true&stream=true",
    ];
    let watches: Vec<StreamingResponse> = others.iter().map(|target| proxy.open(target)).collect();
    wait_for_watchers(&server, 5);
    watches.into_iter().for_each(StreamingResponse::hangup);
    wait_for_watchers(&server, 0);
    let no_shared_watches =
        || (proxy.metric("callboard_proxy_shared_watches")? == "0").then_some(());
    assert!(poll(TIMEOUT, no_shared_watches).is_some());
}

#[test]
fn a_stream_forwards_events_and_ends_with_its_client() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let mut stream = proxy.open("/v2/keys/k?wait=true&stream=true");
    wait_for_watchers(&server, 1);
    for value in ["1", "2", "3"] {
        proxy.send(&put(value));
        let line = stream.next_line(TIMEOUT).unwrap().unwrap();
        assert!(String::from_utf8(line).unwrap().contains(&format!(r#""value":"{value}""#)));
    }
    stream.hangup();
    wait_for_watchers(&server, 0);
}

#[test]
fn a_client_that_joins_a_shared_watch_gets_exactly_its_events() {
    let fake = FakeEndpoint::new();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    let target = "/v2/keys/k?wait=true";
    let opened = |index: u64| {
        let addr = proxy.addr;
        let client_thread = std::thread::spawn(move || {
            StreamingResponse::open(addr, &Request::new("GET", target), TIMEOUT).unwrap()
        });
        let mut request = fake.next();
        assert_eq!(request.line(), format!("GET {target}"));
        request.begin_watch_response(index);
        let client = client_thread.join().unwrap();
        assert_eq!(client.head.header("X-Etcd-Index"), Some(index.to_string().as_str()));
        (client, request)
    };
    let (mut first_client, watch) = opened(5);
    let (mut second_client, second_request) = opened(8);
    second_request.wait_closed(); // this connection was needed only for its head; one watch remains
    // The event is older than the second client's request, so only the first client gets it.
    watch.send_event(7);
    let event = String::from_utf8(first_client.read_rest(TIMEOUT).unwrap()).unwrap();
    assert!(event.contains(r#""modifiedIndex":7"#), "{event}");
    let mut next_request = fake.next();
    assert_eq!(
        next_request.line(),
        format!("GET {target}&waitIndex=9"),
        "the second client still waits"
    );
    next_request.begin_watch_response(9);
    // The endpoint disconnects: the watch continues from the same index.
    drop(next_request);
    let mut next_request = fake.next();
    assert_eq!(next_request.line(), format!("GET {target}&waitIndex=9"));
    next_request.begin_watch_response(12);
    next_request.send_event(11);
    let event = String::from_utf8(second_client.read_rest(TIMEOUT).unwrap()).unwrap();
    assert!(event.contains(r#""modifiedIndex":11"#), "{event}");

    // A member that is behind responds to the second client, whose watch therefore starts earlier.
    let (mut first, watch) = opened(20);
    let (mut second, _) = opened(15);
    let mut next_request = fake.next();
    assert_eq!(next_request.line(), format!("GET {target}&waitIndex=16"));
    watch.wait_closed(); // replaced by one that starts earlier
    next_request.begin_watch_response(20);
    next_request.send_event(18);
    let event = String::from_utf8(second.read_rest(TIMEOUT).unwrap()).unwrap();
    assert!(event.contains(r#""modifiedIndex":18"#), "{event}");
    let mut next_request = fake.next();
    assert_eq!(next_request.line(), format!("GET {target}&waitIndex=21"));
    next_request.begin_watch_response(21);
    next_request.send_event(21);
    let event = String::from_utf8(first.read_rest(TIMEOUT).unwrap()).unwrap();
    assert!(event.contains(r#""modifiedIndex":21"#), "{event}");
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
    std::thread::scope(|scope| {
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

fn index_in(head: &Head) -> u64 {
    head.header("X-Etcd-Index").and_then(|index| index.parse().ok()).expect("an index")
}

#[test]
fn a_watch_that_cannot_continue_ends_with_an_error() {
    let fake = FakeEndpoint::new();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    let addr = proxy.addr;
    let client_thread = std::thread::spawn(move || {
        StreamingResponse::open(addr, &Request::new("GET", "/v2/keys/k?wait=true"), TIMEOUT)
            .unwrap()
    });
    let mut request = fake.next();
    request.begin_watch_response(5);
    let mut client = client_thread.join().unwrap();
    drop(request);
    fake.next().respond("400 Bad Request", r#"{"errorCode":401}"#);
    assert!(client.read_rest(TIMEOUT).is_err(), "a clean end would look like an empty response");

    // An error is sent to each client separately.
    let client_thread = std::thread::spawn(move || {
        Client::new(addr).get("/v2/keys/k?wait=true&waitIndex=1").unwrap()
    });
    fake.next().respond("400 Bad Request", r#"{"errorCode":401}"#);
    fake.next().respond("400 Bad Request", r#"{"errorCode":401}"#);
    assert_eq!(client_thread.join().unwrap().status(), 400);
}

#[test]
fn a_write_that_may_have_arrived_is_not_retried() {
    let (one, two) = (FakeEndpoint::new(), FakeEndpoint::new());
    let proxy = Proxy::start(&[one.addr(), two.addr()], &["--proxy-failure-wait=0"]);
    let next_request = |one: &FakeEndpoint, two: &FakeEndpoint| {
        poll(TIMEOUT, || [one, two].into_iter().find_map(FakeEndpoint::try_next))
            .expect("a request")
    };
    for method in ["PUT", "POST", "DELETE"] {
        let addr = proxy.addr;
        let client_thread = std::thread::spawn(move || {
            let request = Request::new(method, "/v2/keys/k").form(&[("value", "1")]);
            Client::new(addr).send(&request).unwrap()
        });
        let request = next_request(&one, &two);
        assert_eq!(request.line(), format!("{method} /v2/keys/k"));
        assert_eq!(request.body, b"value=1");
        assert_eq!(request.header("X-Forwarded-For"), Some("127.0.0.1"));
        assert_ne!(request.header("Host"), Some(addr.to_string().as_str()));
        drop(request);
        let response = client_thread.join().unwrap();
        assert_eq!(response.status(), 502);
        assert!(response.text().contains("may or may not"), "{}", response.text());
        assert!(!one.has_more() && !two.has_more());
    }
    // A read is sent again.
    let addr = proxy.addr;
    let client_thread = std::thread::spawn(move || Client::new(addr).get("/v2/keys/k").unwrap());
    drop(next_request(&one, &two));
    next_request(&one, &two).respond("200 OK", "read");
    assert_eq!(client_thread.join().unwrap().text(), "read");
}

#[test]
fn a_read_that_an_endpoint_cannot_serve_goes_to_the_next() {
    let fakes = [FakeEndpoint::new(), FakeEndpoint::new()];
    let proxy =
        Proxy::start(&fakes.each_ref().map(FakeEndpoint::addr), &["--proxy-failure-wait=600000"]);
    let addr = proxy.addr;
    let client_thread = std::thread::spawn(move || Client::new(addr).get("/kv/k").unwrap());
    for text in ["first", "last"] {
        let request = poll(TIMEOUT, || fakes.iter().find_map(FakeEndpoint::try_next)).unwrap();
        request.respond("503 Service Unavailable", text);
    }
    assert_eq!(client_thread.join().unwrap().text(), "last");
    assert_eq!(proxy.metric("callboard_proxy_endpoints_up").unwrap(), "2");
}

#[test]
fn writes_avoid_endpoints_until_they_can_serve() {
    let (frozen, recoveries) = (FakeEndpoint::new(), std::sync::Arc::new(AtomicUsize::new(0)));
    let healthy = FakeEndpoint::new().serve(|request| request.respond("200 OK", "healthy"));
    let count = std::sync::Arc::clone(&recoveries);
    let unready = FakeEndpoint::new().serve(move |request| match count.load(Ordering::Relaxed) {
        0 => request.respond("503 Service Unavailable", "no leader"),
        _ => request.respond("200 OK", "recovered"),
    });
    let proxy = Proxy::start(&[frozen.addr(), unready, healthy], &[]);
    for _ in 0..30 {
        assert_eq!(proxy.send(&put("1")).text(), "healthy");
    }
    recoveries.store(1, Ordering::Relaxed);
    poll(TIMEOUT, || (proxy.send(&put("1")).text() == "recovered").then_some(())).unwrap();
}

#[test]
fn an_incomplete_response_is_not_presented_as_complete() {
    let fake = FakeEndpoint::new();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    for head in
        ["Content-Length: 10\r\n\r\nhalf", "Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"]
    {
        let addr = proxy.addr;
        let client_thread = std::thread::spawn(move || Client::new(addr).get("/v2/keys/k"));
        fake.next().send_raw(&format!("HTTP/1.1 200 OK\r\n{head}"));
        assert!(client_thread.join().unwrap().is_err());
    }
}

#[test]
fn readonly_allows_only_get() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &["--readonly"]);
    assert_eq!(proxy.get("/v2/keys/k").status(), 404);
    for method in ["PUT", "POST", "DELETE", "HEAD", "OPTIONS"] {
        let response = proxy.send(&Request::new(method, "/v2/keys/k?value=1"));
        assert_eq!(response.status(), 501, "{method}");
    }
    assert_eq!(proxy.send(&put("1")).status(), 501);
    assert_eq!(proxy.get("/v2/keys/k").status(), 404);
    assert_eq!(proxy.get("/health").text(), r#"{"health":"true","reason":""}"#);
}

#[test]
fn without_an_endpoint_requests_get_an_error() {
    let proxy = Proxy::start(&[free_addr(), free_addr()], &[]);
    let first = proxy.send(&put("1"));
    assert_eq!(first.status(), 502);
    let message = r#"{"message":"httpproxy: unable to get response from 2 endpoint(s)"}"#;
    assert_eq!(first.text(), message);
    let second = proxy.get("/v2/keys/k");
    assert_eq!(second.status(), 503);
    let message = r#"{"message":"httpproxy: zero endpoints currently available"}"#;
    assert_eq!(second.text(), message);
    assert_eq!(proxy.get("/v2/keys/k?wait=true").status(), 503);
    assert_eq!(proxy.get("/health").status(), 503);
    assert_eq!(proxy.get("/v2/config/local/proxy").text(), "{\"endpoints\":[]}\n");
    let dropped = "etcd_proxy_dropped_total{method=\"GET\",proxying_error=\"zero_endpoints\"}";
    assert_eq!(proxy.metric(dropped).unwrap(), "3");
}

#[test]
fn bodies_above_the_limit_are_rejected() {
    let fake = FakeEndpoint::new();
    let proxy = Proxy::start(&[fake.addr()], &["--max-request-bytes=1000"]);
    assert_eq!(proxy.send(&put(&"x".repeat(2000))).status(), 413);
    assert!(!fake.has_more());
}

fn members(client: SocketAddr, peer: SocketAddr) -> String {
    format!(
        r#"[{{"id":12345678901234567890,"name":"a","peerURLs":["http://{peer}"],"clientURLs":["http://{client}"]}}]"#
    )
}

#[test]
fn endpoints_follow_the_member_list() {
    let (one, two) = (FakeEndpoint::new(), FakeEndpoint::new());
    let proxy = Proxy::start(&[one.addr()], &["--proxy-refresh-interval=50"]);
    let request = one.next();
    assert_eq!(request.line(), "GET /v2/members");
    let list = members(two.addr(), two.addr());
    request.respond("200 OK", &format!(r#"{{"members":{list}}}"#));
    // From now on the second endpoint is used, also for the member list.
    let request = two.next();
    assert_eq!(request.line(), "GET /v2/members");
    request.respond("500 Internal Server Error", "");
    let request = one.next(); // the first endpoint is still known from the flag
    assert_eq!(request.line(), "GET /v2/members");
    let endpoints_up = proxy.get("/v2/config/local/proxy").text();
    assert_eq!(endpoints_up, format!("{{\"endpoints\":[\"http://{}\"]}}\n", two.addr()));
}

#[test]
fn serve_as_a_proxy_finds_and_stores_the_peers() {
    let (peer, new_peer, server) = (FakeEndpoint::new(), FakeEndpoint::new(), Server::start(&[]));
    let cluster = format!("--initial-cluster=a=http://{}", peer.addr());
    let args = ["serve", "--proxy=on", "--data-dir=data", &cluster];
    let mut proxy = Proxy::run(&args);
    let request = peer.next();
    assert_eq!(request.line(), "GET /members");
    request.respond("503 Service Unavailable", "");
    peer.next().respond("200 OK", &members(server.client_addr(), new_peer.addr())); // the second attempt
    let found = poll(TIMEOUT, || (proxy.get("/v2/keys/k").status() == 404).then_some(()));
    assert!(found.is_some(), "{}", proxy.process.log());
    assert_eq!(proxy.send(&put("1")).status(), 201);
    let stored = fs::read_to_string(proxy.dir.path().join("data/proxy/cluster")).unwrap();
    assert_eq!(stored, format!(r#"{{"PeerURLs":["http://{}"]}}"#, new_peer.addr()));
    proxy.process.signal(Signal::TERM);
    assert!(proxy.process.wait_exit().success(), "{}", proxy.process.log());

    // A data directory of a proxy makes `serve` start a proxy again without the flag, with the peers
    // that it has stored.
    let args = with_listener(
        &["serve", "--data-dir=data", &cluster, "--advertise-client-urls=http://a:1"],
        proxy.addr,
    );
    let mut restarted = Process::callboard(proxy.dir.path(), &args);
    new_peer.next().respond("200 OK", &members(server.client_addr(), new_peer.addr()));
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
fn a_stopping_proxy_ends_its_watches() {
    let server = Server::start(&[]);
    let mut proxy = Proxy::start(&[server.client_addr()], &[]);
    let mut shared = proxy.open("/v2/keys/k?wait=true");
    let mut stream = proxy.open("/v2/keys/k?wait=true&stream=true");
    wait_for_watchers(&server, 2);
    proxy.process.signal(Signal::TERM);
    for watch in [&mut shared, &mut stream] {
        assert_eq!(watch.read_rest(TIMEOUT).unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }
    assert!(proxy.process.wait_exit().success());
    wait_for_watchers(&server, 0);
}

#[test]
fn unsupported_endpoint_urls_are_a_one_line_error() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::callboard(dir.path(), &["proxy", "--endpoints=unix:///x"]);
    assert!(!process.wait_exit().success());
    let log = process.log();
    assert!(log.contains("for --endpoints") && log.contains("Unix sockets"), "{log}");
    assert_eq!(log.lines().count(), 1, "{log}");
}

/// As on a member, every request gets a response and an upgrade offer is ignored.
#[test]
fn connections_are_reused_and_may_be_half_closed() {
    use std::io::{Read as _, Write as _};
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let headers = "Host: localhost\r\nConnection: upgrade\r\nUpgrade: h2c";
    let put = format!("PUT /v2/keys/k?value=1 HTTP/1.1\r\n{headers}\r\n\r\n");
    let wait = format!("GET /v2/keys/k?wait=true HTTP/1.1\r\n{headers}\r\n\r\n");
    let mut tcp = std::net::TcpStream::connect(proxy.addr).unwrap();
    tcp.set_read_timeout(Some(TIMEOUT)).unwrap();
    tcp.write_all(format!("{put}{put}{wait}").as_bytes()).unwrap();
    tcp.shutdown(std::net::Shutdown::Write).unwrap();
    let mut responses = String::new();
    tcp.read_to_string(&mut responses).unwrap();
    assert_eq!(responses.matches("HTTP/1.1 20").count(), 3, "{responses}");
    assert!(responses.ends_with("\r\n0\r\n\r\n"), "the watch ends without an event: {responses}");
    wait_for_watchers(&server, 0);
}

/// The list of either the member or the proxy is enough, although the proxy rewrites `Host`.
#[test]
fn an_unlisted_origin_is_rejected_through_a_proxy() {
    let listed = &["--cors=http://page"][..];
    let any = &["--cors=*"][..];
    for (member_flags, proxy_flags) in [(listed, any), (any, listed)] {
        let server = Server::start(member_flags);
        let proxy = Proxy::start(&[server.client_addr()], proxy_flags);
        let put_from = |origin: &str| proxy.send(&put("v").header("Origin", origin)).status();
        assert_eq!(put_from("http://other"), 403);
        assert_eq!(put_from("http://page"), 201);
        assert_eq!(put_from(&format!("http://{}", proxy.addr)), 200);
        // A page must not join the shared watch of another client.
        let target = "/v2/keys/k?wait=true";
        let _shared = proxy.open(target);
        let watch = Request::new("GET", target).header("Origin", "http://other");
        assert_eq!(StreamingResponse::open(proxy.addr, &watch, TIMEOUT).unwrap().head.status, 403);
    }
}

#[test]
fn a_foreign_host_name_is_rejected_although_the_member_would_not_see_it() {
    let server = Server::start(&[]);
    for (flags, expected) in [(&[][..], 421), (&["--host-whitelist=db.example,127.0.0.1"], 201)] {
        let proxy = Proxy::start(&[server.client_addr()], flags);
        assert_eq!(proxy.send(&put("v").header("Host", "db.example")).status(), expected);
        let health = Request::new("GET", "/health").header("Host", "db.example");
        assert_eq!(proxy.send(&health).status(), 200);
    }
}

#[test]
fn websockets_are_rejected_and_other_upgrade_offers_are_ignored() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let range = || Request::new("POST", "/v3/kv/range").body(r#"{"key": "aw=="}"#);
    for (request, protocol, status) in [
        (Request::new("GET", "/version"), "h2c", 200),
        (Request::new("GET", "/version"), "websocket", 200),
        (range(), "h2c", 200),
        (range(), "websocket", 200),
        (Request::new("GET", "/v3/watch"), "websocket", 501),
    ] {
        let response =
            proxy.send(&request.header("Connection", "Upgrade").header("Upgrade", protocol));
        assert_eq!(response.status(), status, "{protocol}: {}", response.text());
    }
}
