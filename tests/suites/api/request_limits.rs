//! Limits on concurrent requests and on response memory, for each class of requests, on a real
//! process. Every request frees its permit when it ends, and a rejected request gets an error in
//! the format of its API; a write that was already applied always gets its response.

use std::{net::SocketAddr, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::{
    etcdserverpb as pb,
    v3electionpb::{CampaignRequest, LeaderRequest},
    v3lockpb::LockRequest,
};
use prost::Message;
use test_support::{
    clock::poll,
    grpc::{Call, ClientOptions, Grpc},
    http::{Client, Request, StreamingResponse, TIMEOUT},
    server::Server,
};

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

/// The larger value makes a large read, whose memory also counts for the address.
#[test]
fn a_connection_that_does_not_read_delays_only_its_own_responses() {
    const RECEIVED: &str = r#"grpc_server_msg_received_total{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    for len in [200_000, 600_000] {
        let server =
            Server::start(&["--max-response-bytes=16777216", "--stalled-client-timeout=10m"]);
        let (addr, grpc) = (server.client_addr(), Grpc::connect(server.client_addr()));
        grpc.unary::<_, pb::PutResponse>(PUT, &put("/long", len)).unwrap();
        let read = || grpc.unary::<_, pb::RangeResponse>(RANGE, &range("/long")).unwrap().count;
        assert_eq!(read(), 1);
        let slow_reader = slow_client(addr);
        let _unread = [(); 100].map(|()| start(&slow_reader, RANGE, &range("/long")));
        wait_for_metric(addr, RECEIVED, 101);

        assert_eq!(read(), 1);
        assert_eq!(Client::new(addr).get("/kv/long").unwrap().text().len(), len);
        let held = metric(addr, "callboard_response_bytes");
        assert!(held < 6_000_000, "{held}");
    }
}

/// A single response that is not read takes all memory for responses. Reads of every API wait until it is
/// disconnected, but short responses and writes do not.
#[test]
fn without_response_memory_reads_wait_but_writes_get_a_response() {
    let server = Server::start(&["--max-response-bytes=1048576", "--stalled-client-timeout=10m"]);
    let addr = server.client_addr();
    let (grpc, mut http) = (Grpc::connect(addr), Client::new(addr));
    grpc.unary::<_, pb::PutResponse>(PUT, &put("/long", 200_000)).unwrap();
    let events = Request::new("GET", "/kv/long").header("Accept", "text/event-stream");
    let mut events = StreamingResponse::open(addr, &events, TIMEOUT).unwrap();
    let slow_reader = slow_client(addr);
    let _unread = [(); 3].map(|()| start(&slow_reader, RANGE, &range("/long")));
    let full = || (metric(addr, "callboard_response_bytes") > 200_000).then_some(());
    poll(TIMEOUT, full).expect("the responses wait for their reader");

    assert_eq!(http.get("/v2/keys/none").unwrap().status(), 404, "short responses are not limited");
    let before = pb::PutRequest { prev_kv: true, ..put("/long", 100_000) };
    let response: pb::PutResponse = grpc.unary(PUT, &before).expect("the write succeeds");
    assert_eq!(response.prev_kv.unwrap().fields().value.len(), 200_000);
    let mut waiting = start(&grpc, RANGE, &range("/long"));
    if !waiting.is_silent_for(Duration::from_millis(200)) {
        server.wait_for_log("other responses wait; see max-response-bytes");
    }

    let key = STANDARD.encode("/long");
    let gateway = Request::new("POST", "/v3/kv/range").body(format!(r#"{{"key":"{key}"}}"#));
    let gets =
        ["/v2/keys/long", "/kv/long", "/kv/lo?prefix=true"].map(|it| Request::new("GET", it));
    std::thread::scope(|scope| {
        for request in gets.iter().chain([&gateway]) {
            scope.spawn(|| {
                assert!(Client::new(addr).send(request).unwrap().text().len() >= 100_000);
            });
        }
    });
    assert_eq!(waiting.recv::<pb::RangeResponse>().unwrap().unwrap().count, 1);
    while events.next_line(TIMEOUT).unwrap().expect("the stream stays open").len() < 100_000 {}
    server.wait_for_log("other responses wait; see max-response-bytes");
}

/// etcd's Go client opens its watches again only after `Unavailable` and `Internal`.
#[test]
fn a_paused_watcher_is_reset_with_a_code_after_which_clients_resume() {
    let server = Server::start(&["--stalled-client-timeout=1s"]);
    let paused = slow_client(server.client_addr());
    let mut stream = paused.stream("/etcdserverpb.Watch/Watch");
    let create = pb::WatchCreateRequest { key: "w".into(), ..Default::default() };
    let union = pb::watch_request::RequestUnion::CreateRequest(create);
    stream.send(&pb::WatchRequest { request_union: Some(union) });
    assert!(stream.recv::<pb::WatchResponse>().unwrap().unwrap().created);
    Grpc::connect(server.client_addr()).unary::<_, pb::PutResponse>(PUT, &put("w", MIB)).unwrap();
    server.wait_for_log(r#"does not read","remote":"127.0.0.1:"#);
    let status = stream.recv_bytes().unwrap_err();
    assert!(status.message.contains("internal error"), "{status:?}");
}

#[test]
fn a_transaction_cannot_read_the_store_many_times_over() {
    let server = Server::start(&["--max-txn-ops=2000"]);
    let grpc = Grpc::connect(server.client_addr());
    let txn = |ops: Vec<pb::request_op::Request>| {
        let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
        let request = pb::TxnRequest { success, ..Default::default() };
        grpc.unary::<_, pb::TxnResponse>("/etcdserverpb.KV/Txn", &request)
    };
    let puts = (0..1000).map(|key| pb::PutRequest { key: format!("k{key}").into(), ..put("", 1) });
    txn(puts.map(pb::request_op::Request::RequestPut).collect()).unwrap();
    let all = pb::request_op::Request::RequestRange(pb::RangeRequest {
        range_end: "l".into(),
        ..range("k")
    });
    assert!(txn(vec![all.clone(); 10]).is_ok());
    assert!(txn(vec![all; 2000]).unwrap_err().message.contains("cover too many keys"));
}

#[test]
fn a_transaction_whose_ranges_are_rejected_writes_nothing() {
    use pb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
    let server = Server::start(&["--max-txn-ops=2000"]);
    let grpc = Grpc::connect(server.client_addr());
    let txn = |ops: Vec<pb::request_op::Request>| {
        let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
        let request = pb::TxnRequest { success, ..Default::default() };
        grpc.unary::<_, pb::TxnResponse>("/etcdserverpb.KV/Txn", &request)
    };
    let puts = (0..1000).map(|key| pb::PutRequest { key: format!("k{key}").into(), ..put("", 1) });
    let revision = txn(puts.map(RequestPut).collect()).unwrap().header.unwrap().revision;
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    txn(vec![RequestDeleteRange(delete), RequestPut(put("large", MIB + MIB / 4))]).unwrap();

    let deleted = pb::RangeRequest { range_end: "l".into(), revision, ..range("k") };
    let write_and_read = |range: &pb::RangeRequest, count| {
        txn([vec![RequestPut(put("written", 1))], vec![RequestRange(range.clone()); count]]
            .concat())
    };
    for (query, error) in [(&deleted, "overlap"), (&range("large"), "too many keys")] {
        let status = write_and_read(query, 1999).unwrap_err();
        assert_eq!(grpc.unary::<_, pb::RangeResponse>(RANGE, &range("written")).unwrap().count, 0);
        assert!(status.code == Some(3) && status.message.contains(error), "{status:?}");
    }
    let last = write_and_read(&deleted, 16).unwrap().responses.pop().unwrap().response;
    assert!(matches!(last, Some(pb::response_op::Response::ResponseRange(it)) if it.count == 1000));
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
        // etcd's client reopens a watch stream only after `Unavailable`.
        assert!(status.is(if name == "Watch" { 14 } else { 8 }, TOO_MANY), "{name}: {status:?}");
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
