//! `/watchers`: the watchers of every API, and whether they have been sent a change.

use std::{collections::BTreeSet, net::SocketAddr, thread};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use callboard_common::activity::{WatcherState, WatchersReport};
use serde_json::json;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    grpc::{Call, ClientOptions, Grpc},
    http::{Request, StreamingResponse, TIMEOUT},
    server::Server,
};

use crate::rest_ttl::{as_user, enable_auth, get, json_of, put, rpc, send};

/// The value of the filter that omits puts.
const NO_PUT: i32 = 0;

fn report(addr: SocketAddr, query: &str) -> WatchersReport {
    serde_json::from_value(json_of(&get(addr, &format!("/watchers?{query}")))).unwrap()
}

/// Waits until a report has these numbers of watchers and of those that are behind.
#[track_caller]
fn wait_for(addr: SocketAddr, query: &str, counts: (usize, usize)) -> WatchersReport {
    let matches = |report: &WatchersReport| (report.total, report.behind) == counts;
    let found = poll(SETTLE, || Some(report(addr, query)).filter(matches));
    found.unwrap_or_else(|| panic!("expected {counts:?}: {:#?}", report(addr, query)))
}

fn of_prefix(prefix: &str) -> WatchCreateRequest {
    let range_end = format!("{}0", prefix.strip_suffix('/').unwrap()).into();
    WatchCreateRequest { key: prefix.to_owned().into(), range_end, ..Default::default() }
}

/// Creates watches on a new stream.
fn watch(grpc: &Grpc, agent: &str, watches: impl IntoIterator<Item = WatchCreateRequest>) -> Call {
    let mut call = grpc.stream_with(&[("user-agent", agent)], "/etcdserverpb.Watch/Watch");
    for create in watches {
        call.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        assert!(call.recv::<WatchResponse>().unwrap().unwrap().created);
    }
    call
}

/// Connects a client to which the member can send only 1,000 bytes that it has not read.
fn with_small_window(addr: SocketAddr) -> Grpc {
    Grpc::connect_with(addr, ClientOptions { window_bytes: 1000, ..ClientOptions::default() })
}

fn open(addr: SocketAddr, request: &Request) -> StreamingResponse {
    StreamingResponse::open(addr, request, TIMEOUT).unwrap()
}

/// Opens a streaming watch of `/app/` with each HTTP API.
fn http_streams(addr: SocketAddr) -> [StreamingResponse; 3] {
    let keys = json!({"key": STANDARD.encode("/app/"), "range_end": STANDARD.encode("/app0")});
    let requests = [
        Request::new("POST", "/v3/watch").body(json!({"create_request": keys}).to_string()),
        Request::new("GET", "/kv/app/?prefix").header("Accept", "text/event-stream"),
        Request::new("GET", "/v2/keys/app?wait=true&recursive=true&stream=true"),
    ];
    requests.map(|request| open(addr, &request))
}

fn apis(report: &WatchersReport) -> BTreeSet<&str> {
    report.watchers.iter().map(|watcher| &*watcher.api).collect()
}

#[test]
fn streams_of_every_api_are_listed_until_they_end() {
    let server = Server::start(&[]);
    let (addr, grpc) = (server.client_addr(), Grpc::connect(server.client_addr()));
    let call = watch(&grpc, "app/1", [of_prefix("/app/"), of_prefix("/other/")]);
    let streams = http_streams(addr);
    let listed = wait_for(addr, "prefix=/app/", (4, 0));
    assert_eq!(apis(&listed), ["gateway", "grpc", "kv", "v2"].into());
    let of_grpc = &listed.watchers[0];
    let described = (&*of_grpc.client.agent, &*of_grpc.member, &*of_grpc.key, &*of_grpc.range_end);
    assert_eq!(described, ("app/1", "n1", "/app/", "/app0"));

    put(addr, "/kv/app/mode", "fast");
    let sent = wait_for(addr, "key=/app/mode&revision=2", (4, 0));
    assert!(sent.watchers.iter().all(|watcher| watcher.sent_revision == 2), "{sent:#?}");
    assert_eq!(report(addr, "prefix=/").total, 5);
    assert_eq!(report(addr, "prefix=/apple").total, 0);
    let future = report(addr, "prefix=/app/&revision=3");
    assert_eq!((future.revision, future.behind), (2, 4));

    drop((call, streams));
    wait_for(addr, "prefix=/", (0, 0));
}

#[test]
fn a_grpc_watcher_is_behind_until_it_reads() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let (slow, fast) = (with_small_window(addr), Grpc::connect(addr));
    // Identical watches on one stream are served together.
    let mut stalled = watch(&slow, "stalled", vec![of_prefix("/app/"); 3]);
    let _reading = watch(&fast, "reading", [of_prefix("/app/")]);
    put(addr, "/kv/app/large", &"x".repeat(100_000));
    let listed = wait_for(addr, "prefix=/app/&revision=2", (4, 3));
    let states = listed.watchers.iter().map(|it| (&*it.client.agent, it.behind, it.sent_revision));
    let [first, .., last] = states.collect::<Vec<_>>()[..] else { panic!("{listed:#?}") };
    assert_eq!((first, last), (("stalled", true, 1), ("reading", false, 2)));
    assert_eq!(report(addr, "prefix=/app/&revision=1").behind, 0);
    assert_eq!(report(addr, "prefix=/app/quiet").behind, 0);

    // It stays behind when the history no longer has the change.
    put(addr, "/kv/other", "x");
    rpc(addr, "kv/compaction", &json!({"revision": 3, "physical": true}));
    assert_eq!(report(addr, "prefix=/app/").behind, 3);

    for _ in 0..3 {
        assert_eq!(stalled.recv::<WatchResponse>().unwrap().unwrap().events.len(), 1);
    }
    wait_for(addr, "prefix=/app/", (4, 0));
}

#[test]
fn a_revision_that_is_sent_in_pieces_counts_with_its_last_piece() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    for number in 0..4 {
        put(addr, &format!("/kv/app/{number}"), &"x".repeat(900_000));
    }
    let with_values = WatchCreateRequest { prev_kv: true, ..of_prefix("/app/") };
    let options = ClientOptions { window_bytes: 2_000_000, ..ClientOptions::default() };
    let grpc = Grpc::connect_with(addr, options);
    let live = watch(&grpc, "live", [with_values.clone()]);
    assert_eq!(send(addr, &Request::new("DELETE", "/kv/app/?prefix")).status(), 200);
    let late = watch(&grpc, "late", [WatchCreateRequest { start_revision: 6, ..with_values }]);
    let mut calls = [live, late];
    for (behind, call) in [2, 1].into_iter().zip(&mut calls) {
        wait_for(addr, "prefix=/app/", (2, behind));
        assert_eq!(call.recv::<WatchResponse>().unwrap().unwrap().events.len(), 4);
    }
    wait_for(addr, "prefix=/app/", (2, 0));
}

#[test]
fn a_watcher_that_disconnects_with_unsent_changes_is_not_confirmed() {
    let server = Server::start(&[]);
    let (addr, query) = (server.client_addr(), "prefix=/app/&revision=2&disconnected_within=1m");
    let grpc = with_small_window(addr);
    let call = watch(&grpc, "app", [of_prefix("/app/")]);
    put(addr, "/kv/app/large", &"x".repeat(100_000));
    wait_for(addr, query, (1, 1));
    drop((call, grpc));
    wait_for(addr, "prefix=/app/", (0, 0));
    assert_eq!(wait_for(addr, query, (1, 1)).watchers[0].state, WatcherState::Disconnected);

    let grpc = Grpc::connect(addr);
    let resumed = WatchCreateRequest { start_revision: 2, ..of_prefix("/app/") };
    let _call = watch(&grpc, "app", [resumed]);
    assert_eq!(wait_for(addr, query, (1, 0)).watchers[0].state, WatcherState::Open);
}

#[test]
fn http_streams_are_behind_once_the_buffers_are_full() {
    let server = Server::start(&["--stalled-client-timeout=10m"]);
    let addr = server.client_addr();
    let mut streams = http_streams(addr);
    streams.iter().for_each(StreamingResponse::limit_receive_buffer);
    wait_for(addr, "prefix=/app/", (3, 0));
    let value = "x".repeat(1_000_000);
    for _ in 0..12 {
        put(addr, "/kv/app/large", &value);
    }
    put(addr, "/kv/app/last", "1");
    assert_eq!(report(addr, "prefix=/app/").behind, 3);

    let names = ["/app/last".to_owned(), STANDARD.encode("/app/last")];
    for stream in &mut streams {
        let mut next = || String::from_utf8(stream.next_line(TIMEOUT).unwrap().unwrap()).unwrap();
        let is_last = |line: String| names.iter().any(|name| line.contains(name));
        while !is_last(next()) {}
    }
    wait_for(addr, "prefix=/app/", (3, 0));
}

#[test]
fn watchers_of_quiet_keys_and_of_filtered_changes_are_current() {
    let server = Server::start(&[]);
    let (addr, grpc) = (server.client_addr(), Grpc::connect(server.client_addr()));
    let deletions = WatchCreateRequest { filters: vec![NO_PUT], ..of_prefix("/busy/") };
    let _call = watch(&grpc, "app", [of_prefix("/app/"), deletions]);
    let _streams = http_streams(addr);
    wait_for(addr, "", (5, 0));
    put(addr, "/kv/other", "x");
    send(addr, &Request::new("DELETE", "/kv/other"));
    put(addr, "/kv/busy/a", "x");
    assert_eq!(report(addr, "").behind, 0);
    rpc(addr, "kv/compaction", &json!({"revision": 4, "physical": true}));
    assert_eq!(report(addr, "").behind, 0);

    // v2 does not report hidden keys.
    put(addr, "/kv/app/_hidden", "x");
    wait_for(addr, "", (5, 0));
    assert_eq!(apis(&report(addr, "key=/app/_hidden")), ["gateway", "grpc", "kv"].into());
}

#[test]
fn long_polls_are_remembered_between_polls() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let change = |port: u8| put(addr, "/kv/services/web/a", &format!("10.0.0.1:{port}"));
    let polls = |since: u64| {
        let etag = Request::new("GET", "/kv/services/web/a?wait&timeout=1m");
        [
            Request::new("GET", &format!("/kv/services/web/?prefix&wait&since={since}")),
            etag.header("If-None-Match", &format!("\"{since}\"")),
            Request::new(
                "GET",
                &format!("/v2/keys/services/web/a?wait=true&waitIndex={}", since + 1),
            ),
            Request::new("GET", &format!("/services/web?wait&since={since}")),
        ]
    };
    change(1);
    thread::scope(|scope| {
        for request in polls(2) {
            scope.spawn(move || assert_eq!(send(addr, &request).status(), 200));
        }
        let waiting = wait_for(addr, "prefix=/services/web/", (4, 0));
        assert_eq!(apis(&waiting), ["kv", "services", "v2"].into());
        assert!(waiting.watchers.iter().all(|it| it.long_poll && it.state == WatcherState::Open));
        change(2);
    });
    let resting = wait_for(addr, "prefix=/services/web/", (4, 0));
    assert!(resting.watchers.iter().all(|watcher| watcher.sent_revision == 3), "{resting:#?}");

    change(3);
    let missed = wait_for(addr, "prefix=/services/web/", (4, 4));
    assert!(missed.watchers.iter().all(|watcher| watcher.state == WatcherState::BetweenPolls));
    for (done, request) in (1..).zip(polls(3)) {
        assert_eq!(send(addr, &request).status(), 200);
        wait_for(addr, "prefix=/services/web/", (4, 4 - done));
    }
}

#[test]
fn pages_cover_all_members_once() {
    let mut cluster = Cluster::start(3, &[]);
    let addrs = [0, 1, 2].map(|n| cluster.client(n).addr());
    let clients = addrs.map(Grpc::connect);
    let _calls = clients.each_ref().map(|grpc| watch(grpc, "app", vec![of_prefix("/app/"); 5]));
    let (mut seen, mut query) = (Vec::new(), "limit=4".to_owned());
    loop {
        let page = report(addrs[1], &query);
        assert_eq!((page.total, page.unavailable.len()), (15, 0), "{page:#?}");
        seen.extend(page.watchers.into_iter().map(|watcher| (watcher.member, watcher.id)));
        let Some(next) = page.next else { break };
        query = format!("limit=4&after={next}");
    }
    assert_eq!((seen.len(), seen.iter().collect::<BTreeSet<_>>().len()), (15, 15));

    cluster.member(2).kill();
    let partial = report(addrs[0], "");
    assert_eq!((partial.total, &*partial.unavailable[0].member), (10, "n2"));
}

#[test]
fn a_long_poll_that_moves_to_another_member_is_listed_once() {
    let cluster = Cluster::start(2, &[]);
    let addrs = [0, 1].map(|n| cluster.client(n).addr());
    for (since, n) in (1..).zip([0, 1, 0, 1, 0]) {
        put(addrs[n], "/kv/app/a", "x");
        assert_eq!(get(addrs[n], &format!("/kv/app/?prefix&wait&since={since}")).status(), 200);
        let listed = wait_for(addrs[0], "prefix=/app/", (1, 0));
        assert_eq!(listed.watchers[0].member, format!("n{n}"));
    }
}

#[test]
fn watchers_that_cannot_receive_a_change_are_behind() {
    let server = Server::start(&[]);
    let (addr, grpc) = (server.client_addr(), Grpc::connect(server.client_addr()));
    let future = WatchCreateRequest { start_revision: 99, ..of_prefix("/a/") };
    let _call = watch(&grpc, "restored", [future]);
    assert_eq!(wait_for(addr, "prefix=/a/", (1, 1)).watchers[0].state, WatcherState::Ahead);

    let exited = open(addr, &Request::new("GET", "/v2/keys/b?wait=true"));
    wait_for(addr, "key=/b", (1, 0));
    exited.hangup();
    assert_eq!(report(addr, "key=/b").total, 1);
    put(addr, "/kv/b", "1");
    assert_eq!(report(addr, "key=/b").behind, 1);
}

#[test]
fn a_watcher_that_missed_a_compacted_deletion_is_behind() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/b", "1");
    let exited = open(addr, &Request::new("GET", "/v2/keys/b?wait=true"));
    exited.hangup();
    let between_polls = |report: &WatchersReport| report.watchers[0].state != WatcherState::Open;
    poll(SETTLE, || Some(report(addr, "key=/b")).filter(between_polls)).unwrap();
    assert_eq!(send(addr, &Request::new("DELETE", "/kv/b")).status() / 100, 2);
    put(addr, "/kv/other", "1");
    let compaction = Request::new("POST", "/v3/kv/compaction").body(r#"{"revision":4}"#);
    assert_eq!(send(addr, &compaction).status(), 200);
    assert_eq!(report(addr, "key=/b").behind, 1);
}

#[test]
fn only_root_and_members_get_the_reports() {
    let mut cluster = Cluster::start(2, &["--bcrypt-cost=4"]);
    let (addr, peer) = (cluster.client(0).addr(), cluster.member(1).peer_addr());
    enable_auth(addr, &[("ann", "READWRITE")]);
    let root = as_user(Request::new("GET", "/watchers"), "root");
    let is_complete = || json_of(&send(addr, &root))["unavailable"] == json!([]);
    poll(SETTLE, || is_complete().then_some(())).expect("the other member responds");
    for route in ["clients", "watchers"] {
        let request = as_user(Request::new("GET", &format!("/{route}")), "ann");
        assert_eq!(send(addr, &request).status(), 403);
        assert_eq!(get(peer, &format!("/activity/{route}")).status(), 403);
    }
}

#[test]
fn a_restarted_member_cannot_confirm_a_revision() {
    let mut server = Server::start(&[]);
    let addr = server.client_addr();
    assert_eq!(report(addr, "revision=1").unavailable, []);
    server.restart();
    assert_eq!(report(addr, "").unavailable, []);
    assert!(report(addr, "revision=1").unavailable[0].error.contains("restarted"));
}

#[test]
fn pollers_that_can_hide_each_other_cannot_confirm_a_revision() {
    let cluster = Cluster::start(2, &[]);
    let addrs = [0, 1].map(|n| cluster.client(n).addr());
    // Two hosts behind a proxy poll different members. Then one is stuck, and the other moves there.
    let poll_as = |prefix: &str, hosts: [&str; 2]| {
        let request = |host: usize, seconds: u8| {
            let target = format!("/kv{prefix}?prefix&wait&since=1&timeout={seconds}");
            Request::new("GET", &target).header("X-Forwarded-For", hosts[host])
        };
        thread::scope(|scope| {
            scope.spawn(|| send(addrs[1], &request(1, 3)));
            send(addrs[0], &request(0, 7));
        });
        send(addrs[1], &request(0, 1));
        report(addrs[0], &format!("prefix={prefix}&revision=1"))
    };
    let (distinct, same) = thread::scope(|scope| {
        let same = scope.spawn(|| poll_as("/same/", ["10.0.0.9"; 2]));
        (poll_as("/distinct/", ["10.0.0.5", "10.0.0.6"]), same.join().unwrap())
    });
    assert!(same.unavailable[0].error.contains("X-Forwarded-For"), "{same:#?}");
    assert_eq!(distinct.unavailable, []);
    assert!(distinct.watchers.iter().any(|it| it.client.forwarded_for == "10.0.0.6"));
}

#[test]
fn watchers_count_as_distinct_only_if_they_are_known_to_differ() {
    let cluster = Cluster::start(2, &[]);
    let addrs = [0, 1].map(|n| cluster.client(n).addr());
    let count = |total| wait_for(addrs[0], "prefix=/app/", (total, 0)).distinct;
    // One program has watches on one connection, and for other keys on another one.
    let connections = [0, 1, 0].map(|n| Grpc::connect(addrs[n]));
    let _first = watch(&connections[0], "app", [of_prefix("/app/"), of_prefix("/app/")]);
    let _second = watch(&connections[1], "app", [of_prefix("/app/db/")]);
    assert_eq!(count(3), 1);
    let _lookalike = watch(&connections[2], "app", [of_prefix("/app/")]);
    assert_eq!(count(4), 2);

    // A poller that moves to another member and starts again from an earlier revision has two entries.
    assert_eq!(put(addrs[0], "/kv/jobs/a", "1").status(), 201);
    assert_eq!(put(addrs[0], "/kv/jobs/b", "1").status(), 201);
    assert_eq!(get(addrs[0], "/kv/jobs/?prefix&wait&since=2").status(), 200);
    // Polls in quick succession would pass for one client in either order.
    assert_eq!(get(addrs[0], "/kv/other/?prefix&wait&since=3&timeout=1").status(), 204);
    assert_eq!(get(addrs[1], "/kv/jobs/?prefix&wait&since=1&limit=1").status(), 200);
    let report = report(addrs[0], "prefix=/jobs/");
    assert_eq!((report.total, report.distinct), (2, 1), "{report:#?}");
}
