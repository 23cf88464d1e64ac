//! `callboard proxy` and `callboard serve --proxy`, in front of real members and of fake endpoints.

mod clusters;
mod failures;
mod random_faults;
mod restarts;
mod sharing;

use std::{
    io::Write as _,
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
};

use rustix::process::Signal;
use test_support::{
    clock::poll,
    fake::{FakeEndpoint, ReceivedRequest},
    http::{Client, Head, Request, Response, StreamingResponse, TIMEOUT},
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
        Proxy::run_at(args, free_addr())
    }

    fn run_at(args: &[&str], addr: SocketAddr) -> Proxy {
        let dir = tempfile::tempdir().unwrap();
        let process = Process::callboard(dir.path(), &with_listener(args, addr));
        let mut proxy = Proxy { addr, process, dir };
        proxy.process.wait_listening(addr);
        proxy
    }

    /// Sends a request on a new connection.
    fn send(&self, request: &Request) -> Response {
        Client::new(self.addr).send(request).unwrap()
    }

    fn get(&self, target: &str) -> Response {
        self.send(&Request::new("GET", target))
    }

    fn open(&self, target: &str) -> StreamingResponse {
        StreamingResponse::open(self.addr, &Request::new("GET", target), TIMEOUT).unwrap()
    }

    /// Sends a request from another thread.
    fn begin(&self, request: Request) -> JoinHandle<Response> {
        let addr = self.addr;
        thread::spawn(move || Client::new(addr).send(&request).unwrap())
    }

    fn wait_for_metric(&self, name: &str, expected: usize) {
        let is_reached = || (self.metric(name)? == expected.to_string()).then_some(());
        assert!(poll(TIMEOUT, is_reached).is_some(), "{name}: {}", self.process.log());
    }

    fn wait_for_log(&self, text: &str) {
        assert!(
            poll(TIMEOUT, || self.process.log().find(text)).is_some(),
            "{}",
            self.process.log()
        );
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

/// A fake member of the cluster 7, which passes the proxy's checks.
fn fake_member() -> FakeEndpoint {
    FakeEndpoint::intercepting(|request| respond_to_check(request, "200 OK"))
}

/// Responds to the proxy's own requests. `readiness` is the status of `/readyz`.
fn respond_to_check(request: &ReceivedRequest, readiness: &str) -> Option<String> {
    let status = match request.line().split('?').next()? {
        "GET /livez" => "200 OK",
        "GET /readyz" => readiness,
        "GET /v2/members" => "404 Not Found",
        _ => return None,
    };
    Some(format!("HTTP/1.1 {status}\r\nX-Etcd-Cluster-Id: 7\r\nContent-Length: 0\r\n\r\n"))
}

fn next_request(fakes: &[FakeEndpoint]) -> ReceivedRequest {
    poll(TIMEOUT, || fakes.iter().find_map(FakeEndpoint::try_next)).expect("a request")
}

fn index_in(head: &Head) -> u64 {
    head.header("X-Etcd-Index").and_then(|index| index.parse().ok()).expect("an index")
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
    // Two stores pass for one cluster, so that a response shows which one has sent it.
    let same_ids = [
        "--initial-advertise-peer-urls=http://localhost:2380",
        "--initial-cluster=n1=http://localhost:2380",
    ];
    let mut servers = [Server::start(&same_ids), Server::start(&same_ids)];
    for (server, value) in servers.iter().zip(["one", "two"]) {
        Client::new(server.client_addr()).send(&put(value)).unwrap();
    }
    let proxy = Proxy::start(&servers.each_ref().map(Server::client_addr), &[]);
    let is_second = || {
        let response = proxy.get("/kv/k");
        assert_eq!(response.status(), 200, "{}", response.text());
        response.text() == "two"
    };
    let count_second = |n: usize| (0..n).map(|_| is_second()).filter(|two| *two).count();
    let twos = count_second(60);
    assert!((5..=55).contains(&twos), "connections use both endpoints: {twos} of 60");
    let mut client = Client::new(proxy.addr);
    let mut read = || client.get("/kv/k").unwrap().text();
    let first = read();
    assert!((0..20).all(|_| read() == first), "a connection keeps its endpoint");
    let event = proxy.get("/v2/keys/k?wait=true&waitIndex=1").text();
    for _ in 0..20 {
        let read = proxy.get("/v2/keys/k").text();
        assert_eq!(read.contains("two"), event.contains("two"), "v2 reads go where the polls go");
    }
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
fn a_write_that_may_have_arrived_is_not_retried() {
    let fakes = [fake_member(), fake_member()];
    let proxy = Proxy::start(&fakes.each_ref().map(FakeEndpoint::addr), &[]);
    for method in ["PUT", "POST", "DELETE"] {
        let addr = proxy.addr;
        let client_thread = thread::spawn(move || {
            let request = Request::new(method, "/v2/keys/k").form(&[("value", "1")]);
            Client::new(addr).send(&request).unwrap()
        });
        let request = next_request(&fakes);
        assert_eq!(request.line(), format!("{method} /v2/keys/k"));
        assert_eq!(request.body, b"value=1");
        assert_eq!(request.header("X-Forwarded-For"), Some("127.0.0.1"));
        assert_ne!(request.header("Host"), Some(addr.to_string().as_str()));
        drop(request);
        let response = client_thread.join().unwrap();
        assert_eq!(response.status(), 502);
        assert!(response.text().contains("may or may not"), "{}", response.text());
        assert!(!fakes.iter().any(FakeEndpoint::has_more));
    }
    // A read is sent again.
    let addr = proxy.addr;
    let client_thread = thread::spawn(move || Client::new(addr).get("/v2/keys/k").unwrap());
    drop(next_request(&fakes));
    next_request(&fakes).respond("200 OK", "read");
    assert_eq!(client_thread.join().unwrap().text(), "read");
}

#[test]
fn a_read_that_an_endpoint_cannot_serve_goes_to_the_next() {
    let fakes = [fake_member(), fake_member()];
    let proxy =
        Proxy::start(&fakes.each_ref().map(FakeEndpoint::addr), &["--proxy-failure-wait=600000"]);
    let addr = proxy.addr;
    let client_thread = thread::spawn(move || Client::new(addr).get("/kv/k").unwrap());
    for text in ["first", "last"] {
        let request = poll(TIMEOUT, || fakes.iter().find_map(FakeEndpoint::try_next)).unwrap();
        request.respond("503 Service Unavailable", text);
    }
    assert_eq!(client_thread.join().unwrap().text(), "last");
    assert_eq!(proxy.metric("callboard_proxy_endpoints_up").unwrap(), "2");
}

#[test]
fn an_incomplete_response_is_not_presented_as_complete() {
    let fake = fake_member();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    for head in
        ["Content-Length: 10\r\n\r\nhalf", "Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"]
    {
        let addr = proxy.addr;
        let client_thread = thread::spawn(move || Client::new(addr).get("/v2/keys/k"));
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
    proxy.wait_for_metric("callboard_proxy_endpoints_up", 0);
    assert_eq!(proxy.send(&put("1")).status(), 503);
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
    let fake = fake_member();
    let proxy = Proxy::start(&[fake.addr()], &["--max-request-bytes=1000"]);
    assert_eq!(proxy.send(&put(&"x".repeat(2000))).status(), 413);
    assert!(!fake.has_more());
}

#[test]
fn a_stopping_proxy_ends_its_watches() {
    let server = Server::start(&[]);
    let mut proxy = Proxy::start(&[server.client_addr()], &[]);
    let mut shared = proxy.open("/v2/keys/k?wait=true");
    let mut stream = proxy.open("/v2/keys/k?wait=true&stream=true");
    let poll = proxy.begin(Request::new("GET", "/kv/k?wait&since=1"));
    wait_for_watchers(&server, 2);
    proxy.wait_for_metric("callboard_proxy_shared_watches ", 2);
    proxy.process.signal(Signal::TERM);
    assert_eq!(poll.join().unwrap().status(), 503);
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
    use std::io::Read as _;
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let headers = "Host: localhost\r\nConnection: upgrade\r\nUpgrade: h2c";
    let put = format!("PUT /v2/keys/k?value=1 HTTP/1.1\r\n{headers}\r\n\r\n");
    let wait = format!("GET /v2/keys/k?wait=true HTTP/1.1\r\n{headers}\r\n\r\n");
    let mut tcp = TcpStream::connect(proxy.addr).unwrap();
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

#[test]
fn bodies_of_every_size_and_framing_arrive_whole_over_one_connection() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &["--proxy-refresh-interval=0"]);
    let mut client = Client::new(proxy.addr);
    for len in [0, 1, 2049, 14_000, 14_400, 70_000, 1_000_000] {
        let value: Vec<u8> = (0..len).map(|at| b'a' + (at % 23) as u8).collect();
        assert!(client.send(&Request::new("PUT", "/kv/k").body(&*value)).unwrap().status() < 300);
        for target in ["/kv/k", "/kv/k?wait&etag=0"] {
            assert!(client.get(target).unwrap().body == value, "{target}: {len}");
        }
        let head = client.send(&Request::new("HEAD", "/kv/k")).unwrap();
        assert_eq!(head.header("Content-Length"), Some(&*len.to_string()));
        let known =
            Request::new("GET", "/kv/k").header("If-None-Match", head.header("ETag").unwrap());
        assert_eq!(client.send(&known).unwrap().status(), 304);
    }
    assert!(proxy.get("/config/local/proxy").text().contains(r#""idleConnections":1,"#));
}

#[test]
fn commands_say_that_they_need_a_member_or_the_gateway() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &[]);
    let endpoints = format!("--endpoints={}", proxy.addr);
    for command in [&["status"][..], &["doctor"], &["endpoint", "health"], &["get", "/k"]] {
        let dir = tempfile::tempdir().unwrap();
        let mut process = Process::callboard(dir.path(), &[command, &[&*endpoints]].concat());
        assert_eq!(process.wait_exit().code(), Some(1), "{command:?}");
        let log = process.log();
        assert!(log.contains("need a member's client port or `callboard gateway`"), "{log}");
    }
}
