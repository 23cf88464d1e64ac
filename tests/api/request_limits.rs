//! Limits on concurrent requests and on response memory, for each class of requests, on a real
//! process. Every request frees its permit when it ends, and a rejected request gets an error in
//! the format of its API; a write that was already applied always gets its response.

use std::net::SocketAddr;

use crate::support::{
    clock::poll,
    grpc::{Call, ClientOptions, Grpc, framed},
    http::{Client, Request, Response, StreamingResponse, TIMEOUT},
    server::Server,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::{
    etcdserverpb as pb,
    v3electionpb::{CampaignRequest, LeaderRequest},
    v3lockpb::LockRequest,
};
use prost::Message;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const MIB: usize = 1 << 20;
const TOO_MANY: &str = "etcdserver: too many requests";

/// Returns a value of `/metrics`; `name` includes the labels.
fn metric(addr: SocketAddr, name: &str) -> u64 {
    let page = Client::new(addr).get("/metrics").unwrap().text();
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in\n{page}")).parse().unwrap()
}

fn wait_for_metric(addr: SocketAddr, name: &str, expected: u64) {
    let reached = poll(TIMEOUT, || (metric(addr, name) == expected).then_some(()));
    let page = || Client::new(addr).get("/metrics").unwrap().text();
    assert!(reached.is_some(), "{name} is not {expected} in\n{}", page());
}

fn put(key: &'static str, len: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: vec![b'v'; len].into(), ..pb::PutRequest::default() }
}

fn range(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), ..pb::RangeRequest::default() }
}

/// Connects a client that reads almost nothing.
fn slow_client(addr: SocketAddr) -> Grpc {
    Grpc::connect_with(addr, ClientOptions { window_bytes: 1024, connection_window_bytes: 65_535 })
}

fn assert_too_many(response: &Response) {
    assert_eq!(response.status(), 429, "{}", response.text());
    assert_eq!(response.header("Retry-After"), Some("1"));
    assert!(response.text().contains(TOO_MANY), "{}", response.text());
}

/// There is no memory left for responses above 4 KiB. Reads get an error in every API, but a write
/// always gets its response, however long.
#[test]
fn without_response_memory_reads_are_rejected_but_writes_get_a_response() {
    let server = Server::start(&["--max-response-bytes=1048576", "--stalled-client-timeout=10m"]);
    let addr = server.client_addr();
    let (grpc, mut http) = (Grpc::connect(addr), Client::new(addr));
    let long = http.put("/long", &[("value", &"v".repeat(100_000))]).unwrap();
    assert_eq!(long.status(), 201, "{}", long.text());
    grpc.unary::<_, pb::PutResponse>(PUT, &put("/long", MIB)).unwrap();
    let events = Request::new("GET", "/kv/long").header("Accept", "text/event-stream");
    let mut events = StreamingResponse::open(addr, &events, TIMEOUT).unwrap();
    let slow_reader = slow_client(addr);
    let mut unread = slow_reader.stream(RANGE);
    unread.send_bytes(framed(&range("/long")), true);
    let full = || (metric(addr, "callboard_response_bytes") > MIB as u64).then_some(());
    poll(TIMEOUT, full).expect("a response waits for its reader");

    let rejected = grpc.unary::<_, pb::RangeResponse>(RANGE, &range("/long")).unwrap_err();
    assert!(rejected.is(8, TOO_MANY), "{rejected:?}");
    let key = STANDARD.encode("/long");
    let read = Request::new("POST", "/v3/kv/range").body(format!(r#"{{"key":"{key}"}}"#));
    assert_too_many(&http.send(&read).unwrap());
    for target in ["/v2/keys/long", "/kv/long", "/kv/lo?prefix=true", "/kv/long?wait=true&since=1"]
    {
        assert_too_many(&http.get(target).unwrap());
    }
    assert_eq!(http.get("/v2/keys/none").unwrap().status(), 404, "short responses are not limited");

    let before = pb::PutRequest { prev_kv: true, ..put("/long", 10_000) };
    let response: pb::PutResponse = grpc.unary(PUT, &before).expect("the write succeeds");
    assert_eq!(response.prev_kv.unwrap().fields().value.len(), MIB);
    let body = format!(r#"{{"key":"{key}","prev_kv":true}}"#);
    let response = http.send(&Request::new("POST", "/v3/kv/deleterange").body(body)).unwrap();
    assert_eq!(response.status(), 200, "{}", response.text());
    assert!(response.text().len() > 10_000);
    let mut lines = Vec::new();
    while let Some(line) = events.next_line(TIMEOUT).unwrap() {
        lines.push(String::from_utf8(line).unwrap());
    }
    assert_eq!(lines[lines.len() - 3], "event: error", "{lines:?}");
    assert!(lines[lines.len() - 2].contains(TOO_MANY), "{lines:?}");

    drop(unread);
    wait_for_metric(addr, "callboard_response_bytes", 0);
    grpc.unary::<_, pb::PutResponse>(PUT, &put("/long", MIB)).unwrap();
    assert_eq!(http.get("/kv/long").unwrap().status(), 200);
}

/// Starts an RPC that stays open.
fn start<M: Message>(grpc: &Grpc, path: &str, request: &M) -> Call {
    let mut call = grpc.stream(path);
    call.send(request);
    call.half_close();
    call
}

/// With a limit of one open request, each kind of stream takes the permit, is rejected without it,
/// and frees it at its end.
#[test]
fn every_kind_of_stream_is_limited_and_frees_its_permit() {
    let server = Server::start(&["--max-requests-held=1", "--stalled-client-timeout=10m"]);
    let addr = server.client_addr();
    let grpc = Grpc::connect(addr);
    grpc.unary::<_, pb::PutResponse>(PUT, &put("long", MIB)).unwrap();
    let lease = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    grpc.unary::<_, pb::LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &lease).unwrap();
    // Another client holds the lock and is the leader.
    grpc.unary::<_, pb::PutResponse>(PUT, &put("queue/1", 1)).unwrap();

    let range_stream: fn(&Grpc) -> Call =
        |grpc| start(grpc, "/etcdserverpb.KV/RangeStream", &range("long"));
    let snapshot: fn(&Grpc) -> Call =
        |grpc| start(grpc, "/etcdserverpb.Maintenance/Snapshot", &pb::SnapshotRequest {});
    let observe: fn(&Grpc) -> Call = |grpc| {
        let request = LeaderRequest { name: "queue".into() };
        start(grpc, "/v3electionpb.Election/Observe", &request)
    };
    let lock: fn(&Grpc) -> Call =
        |grpc| start(grpc, "/v3lockpb.Lock/Lock", &LockRequest { name: "queue".into(), lease: 7 });
    let campaign: fn(&Grpc) -> Call = |grpc| {
        let request = CampaignRequest { name: "queue".into(), lease: 7, value: "x".into() };
        start(grpc, "/v3electionpb.Election/Campaign", &request)
    };
    let watch: fn(&Grpc) -> Call = |grpc| {
        let mut stream = grpc.stream("/etcdserverpb.Watch/Watch");
        let keys_in_queue = pb::WatchCreateRequest { key: "w".into(), ..Default::default() };
        let union = pb::watch_request::RequestUnion::CreateRequest(keys_in_queue);
        stream.send(&pb::WatchRequest { request_union: Some(union) });
        stream
    };
    let keep_alive: fn(&Grpc) -> Call = |grpc| {
        let mut stream = grpc.stream("/etcdserverpb.Lease/LeaseKeepAlive");
        stream.send(&pb::LeaseKeepAliveRequest { id: 7 });
        stream
    };
    // The keys of waiting lock and election requests are created and deleted in the background.
    let wait_for_queue = |expected: usize| {
        let reached = || {
            let contenders: pb::RangeResponse = grpc.unary(RANGE, &range("queue/7")).unwrap();
            (contenders.kvs.len() == expected).then_some(())
        };
        poll(TIMEOUT, reached).unwrap_or_else(|| panic!("not {expected} in the queue"));
    };
    for (name, class, start) in [
        ("RangeStream", "held", range_stream),
        ("Snapshot", "held", snapshot),
        ("Observe", "held", observe),
        ("Lock", "held", lock),
        ("Campaign", "held", campaign),
        ("Watch", "held", watch),
        ("LeaseKeepAlive", "keep-alives", keep_alive),
    ] {
        let open_requests = format!("callboard_requests_under_way{{class=\"{class}\"}}");
        let rejected = format!("callboard_requests_refused_total{{class=\"{class}\"}}");
        let keys_in_queue = usize::from(matches!(name, "Lock" | "Campaign"));
        let before = metric(addr, &rejected);
        let slow_reader = slow_client(addr); // so that most of a long response is not sent yet
        let mut first = start(&slow_reader);
        wait_for_metric(addr, &open_requests, 1);
        wait_for_queue(keys_in_queue);
        let status = start(&grpc).end();
        assert!(status.is(8, TOO_MANY), "{name}: {status:?}");
        assert_eq!(metric(addr, &rejected), before + 1, "{name}");
        if class == "held" {
            assert_eq!(
                keep_alive(&grpc).recv::<pb::LeaseKeepAliveResponse>().unwrap().unwrap().ttl,
                600
            );
        } else {
            assert!(first.recv::<pb::LeaseKeepAliveResponse>().unwrap().is_some());
        }
        assert_eq!(metric(addr, &open_requests), 1, "{name}");
        drop(first);
        wait_for_metric(addr, &open_requests, 0);
        wait_for_queue(0);
        let again = start(&slow_reader);
        wait_for_metric(addr, &open_requests, 1);
        wait_for_queue(keys_in_queue);
        drop(again);
        wait_for_metric(addr, &open_requests, 0);
        wait_for_queue(0);
    }
    // However early a client disconnects, its key is deleted.
    for _ in 0..50 {
        drop(lock(&grpc));
        drop(campaign(&grpc));
    }
    wait_for_metric(addr, "callboard_requests_under_way{class=\"held\"}", 0);
    grpc.unary::<_, pb::PutResponse>(PUT, &put("after", 1)).unwrap();
    wait_for_queue(0);
}

#[test]
fn a_response_in_chunks_arrives_whole_and_frees_its_permit() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let (mut http, value) = (Client::new(addr), "v".repeat(100_000));
    for number in 10..30 {
        assert_eq!(http.put(&format!("/d/{number}"), &[("value", &value)]).unwrap().status(), 201);
    }
    let (all, encoded) = (r#""key":"AA==","range_end":"AA==""#, STANDARD.encode(&value));
    let post = |rpc: &str, body: String| Request::new("POST", &format!("/v3/kv/{rpc}")).body(body);
    for (request, list, expected) in [
        (Request::new("GET", "/v2/keys/?recursive=true"), "/node/nodes/0/nodes", &value),
        (post("range", format!("{{{all}}}")), "/kvs", &encoded),
        (
            post("txn", format!(r#"{{"success":[{{"request_range":{{{all}}}}}]}}"#)),
            "/responses/0/response_range/kvs",
            &encoded,
        ),
        (post("deleterange", format!(r#"{{{all},"prev_kv":true}}"#)), "/prev_kvs", &encoded),
    ] {
        let response = http.send(&request).unwrap();
        assert!(response.header("Content-Length").is_some(), "{list}");
        let json: serde_json::Value = serde_json::from_str(&response.text()).unwrap();
        let keys = json.pointer(list).unwrap().as_array().unwrap();
        assert!(keys.len() == 20 && keys.iter().all(|key| key["value"] == *expected), "{list}");
        wait_for_metric(addr, "callboard_response_bytes", 0);
    }
}
