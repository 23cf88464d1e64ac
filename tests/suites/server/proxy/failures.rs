//! Members that freeze, fail or cannot serve behind the proxy.

use std::sync::atomic::AtomicBool;

use test_support::cluster::Cluster;

use super::*;

const ENDPOINTS_UP: &str = "callboard_proxy_endpoints_up";

fn start_cluster() -> (Cluster, Proxy) {
    let cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "old");
    cluster.agree();
    let proxy = Proxy::start(&[0, 1, 2].map(|n| cluster[n].client_addr()), &[]);
    (cluster, proxy)
}

#[test]
fn polls_continue_and_streams_end_when_their_member_freezes() {
    let (cluster, proxy) = start_cluster();
    let since = index_in(&proxy.get("/v2/keys/k").head);
    // The path selects the member.
    let paths = || (0..30).map(|number| format!("/p{number}"));
    let begin = |path| {
        proxy.begin(Request::new("GET", &format!("/kv{path}?wait&since={since}&timeout=10m")))
    };
    let polls: Vec<_> = paths().map(begin).collect();
    let mut v2: Vec<_> =
        paths().map(|path| proxy.open(&format!("/v2/keys{path}?wait=true"))).collect();
    let mut stream = proxy.open("/v2/keys/quiet?wait=true&stream=true");
    let frozen = (0..3).max_by_key(|&n| watchers(&cluster[n])).unwrap();
    proxy.wait_for_metric("callboard_proxy_shared_watches", 60);

    cluster[frozen].signal(Signal::STOP);
    let other = (frozen + 1) % 3;
    let is_ready = || (cluster[other].client().get("/readyz").ok()?.status() == 200).then_some(());
    poll(TIMEOUT, is_ready).expect("a leader");
    for path in paths() {
        cluster.put(other, &path, "new");
    }
    for poll in polls {
        assert!(poll.join().unwrap().text().contains("bmV3"));
    }
    for poll in &mut v2 {
        assert!(String::from_utf8(poll.read_rest(TIMEOUT).unwrap()).unwrap().contains(r#""new""#));
    }
    assert_eq!(stream.read_rest(TIMEOUT).unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    for _ in 0..20 {
        assert_eq!(proxy.send(&put("v")).status(), 200);
    }
    cluster[frozen].signal(Signal::CONT);
    proxy.wait_for_log("an endpoint is ready");
}

#[test]
fn stale_reads_find_the_member_that_runs_without_a_quorum() {
    let (mut cluster, proxy) = start_cluster();
    cluster.member(0).kill();
    cluster[1].signal(Signal::STOP);
    let reads: Vec<_> =
        (0..20).map(|_| proxy.begin(Request::new("GET", "/kv/k?max_stale=1h"))).collect();
    for read in reads {
        assert_eq!(read.join().unwrap().text(), "old");
    }
}

/// Returns a fake member whose checks fail while the flag is set.
fn unreliable_member() -> (FakeEndpoint, Arc<AtomicBool>) {
    let is_unready = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_unready);
    let fake = FakeEndpoint::intercepting(move |request| {
        respond_to_check(request, if flag.load(Ordering::Relaxed) { "503 No" } else { "200 OK" })
    });
    (fake, is_unready)
}

#[test]
fn each_kind_of_request_leaves_a_member_in_its_own_way() {
    let [(first, is_first_unready), (second, is_second_unready)] =
        [(); 2].map(|()| unreliable_member());
    is_second_unready.store(true, Ordering::Relaxed);
    let proxy = Proxy::start(&[first.addr(), second.addr()], &[]);
    proxy.wait_for_metric(ENDPOINTS_UP, 1);
    let targets = ["/kv/k?wait&since=1&timeout=10m", "/kv/k?wait&etag=1&watcher=w", "/kv/k?wait"];
    let [positioned, named, unpositioned] = targets.map(|it| proxy.begin(Request::new("GET", it)));
    let write = proxy.begin(put("1"));
    let requests = [(); 4].map(|()| first.next());

    // Without a better member, all of them stay.
    is_first_unready.store(true, Ordering::Relaxed);
    proxy.wait_for_metric(ENDPOINTS_UP, 0);
    assert!(!proxy.process.log().contains("closed the connections"));

    is_second_unready.store(false, Ordering::Relaxed);
    requests.into_iter().for_each(ReceivedRequest::wait_closed);
    assert!(write.join().unwrap().text().contains("may or may not have been applied"));
    assert!(unpositioned.join().unwrap().text().contains("may have missed a change"));
    for request in [second.next(), second.next()] {
        let line = request.line().to_owned();
        request.respond("200 OK", &line);
    }
    assert!(named.join().unwrap().text().ends_with(targets[1]));
    let line = positioned.join().unwrap().text();
    let rest =
        line.strip_prefix("GET /kv/k?wait&since=1&timeout=").and_then(|it| it.strip_suffix("ms"));
    assert!(rest.is_some_and(|millis| millis.parse::<u64>().unwrap() < 600_000), "{line}");
    assert!(!second.has_more());
}

#[test]
fn a_member_that_rejects_new_connections_keeps_its_clients() {
    let full = Server::named("full").with(["--max-connections=12"]);
    let cluster = Cluster::founded_by([full, Server::named("b"), Server::named("c")]).started();
    cluster.put(1, "/k", "old");
    cluster.agree();
    let proxy =
        Proxy::start(&[0, 1, 2].map(|n| cluster[n].client_addr()), &["--proxy-failure-wait=0"]);
    let since = index_in(&proxy.get("/v2/keys/k").head);
    let request = Request::new("GET", &format!("/kv/k?since={since}"));
    let request = request.header("Accept", "text/event-stream");
    let open = |_| StreamingResponse::open(proxy.addr, &request, TIMEOUT).unwrap();
    let mut streams: Vec<_> = (0..60).map(open).collect();
    assert_ne!(proxy.metric("callboard_proxy_endpoint_failures_total").unwrap(), "0");
    // A poll that times out lets several checks pass.
    assert_eq!(proxy.get("/kv/quiet?wait&timeout=2").status(), 204);
    cluster.put(1, "/k", "new");
    for stream in &mut streams {
        while !stream.next_line(TIMEOUT).unwrap().unwrap().starts_with(b"data:") {}
    }
}

#[test]
fn a_poll_ends_although_its_member_does_not_respond() {
    let fake = fake_member();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    let client = proxy.begin(Request::new("GET", "/kv/k?wait&since=1&timeout=1"));
    fake.next().wait_closed();
    let response = client.join().unwrap();
    assert_eq!(response.status(), 503);
    assert!(response.text().contains("within the timeout of the poll"));
}

#[test]
fn a_v2_poll_continues_at_the_index_in_its_head() {
    let fake = fake_member();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    let client = proxy.begin(Request::new("GET", "/v2/keys/k?wait=true&nextEvent=3"));
    fake.next().begin_watch_response(5);
    let mut request = fake.next();
    assert_eq!(request.line(), "GET /v2/keys/k?wait=true&waitIndex=6&nextEvent=0");
    request.begin_watch_response(12);
    request.send_event(11);
    let response = client.join().unwrap();
    assert_eq!(response.header("X-Etcd-Index"), Some("5"));
    assert!(response.text().contains(r#""modifiedIndex":11"#));
}

#[test]
fn a_watch_that_cannot_continue_ends_with_an_error() {
    let fake = fake_member();
    let proxy = Proxy::start(&[fake.addr()], &[]);
    let addr = proxy.addr;
    let client_thread = thread::spawn(move || {
        StreamingResponse::open(addr, &Request::new("GET", "/v2/keys/k?wait=true"), TIMEOUT)
            .unwrap()
    });
    let mut request = fake.next();
    request.begin_watch_response(5);
    let mut client = client_thread.join().unwrap();
    drop(request);
    fake.next().respond("400 Bad Request", r#"{"errorCode":401}"#);
    assert!(client.read_rest(TIMEOUT).is_err(), "a clean end would look like an empty response");

    // An error before the head is the response.
    let client_thread =
        thread::spawn(move || Client::new(addr).get("/v2/keys/k?wait=true&waitIndex=1").unwrap());
    fake.next().respond("400 Bad Request", r#"{"errorCode":401}"#);
    assert_eq!(client_thread.join().unwrap().status(), 400);
}
