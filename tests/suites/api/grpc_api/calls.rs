//! Valid gRPC calls, and the errors for malformed ones.

use std::io::Write as _;

use bytes::Bytes;
use callboard::http::v3::pb::{
    KeyValue,
    etcdserverpb::{
        PutRequest, PutResponse, RangeRequest, RangeResponse, StatusResponse, TxnRequest,
        TxnResponse,
    },
    grpc::health::v1::{HealthCheckRequest, HealthCheckResponse},
};
use flate2::{Compression, write::GzEncoder};
use http::Method;
use prost::Message as _;
use test_support::{
    cluster::Cluster,
    grpc::{Grpc, frame, framed},
    http::Client,
    server::Server,
};

pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";

const INVALID_ARGUMENT: u32 = 3;
const DEADLINE_EXCEEDED: u32 = 4;
const RESOURCE_EXHAUSTED: u32 = 8;
const UNIMPLEMENTED: u32 = 12;
const INTERNAL: u32 = 13;
const UNAVAILABLE: u32 = 14;

pub fn put(key: &str, value: &[u8]) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_vec().into(), ..PutRequest::default() }
}

pub fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

/// gRPC and HTTP/1.1 work on the same port, with any number of workers.
#[test]
fn grpc_and_http1_share_one_port() {
    for workers in ["1", "2"] {
        let server = Server::start(&[&format!("--http-workers={workers}")]);
        let grpc = Grpc::connect(server.client_addr());
        let response: PutResponse = grpc.unary(PUT, &put("a", b"1")).unwrap();
        let revision = response.header.unwrap().revision;
        let range: RangeResponse = grpc.unary(RANGE, &get("a")).unwrap();
        assert_eq!((range.count, range.header.unwrap().revision), (1, revision));
        let txn: TxnResponse = grpc.unary(TXN, &TxnRequest::default()).unwrap();
        assert!(txn.succeeded);
        let mut http = Client::new(server.client_addr());
        assert_eq!(http.put("/b", &[("value", "2")]).unwrap().status(), 201);
        let later: RangeResponse = grpc.unary(RANGE, &get("a")).unwrap();
        assert_eq!(later.header.unwrap().revision, revision + 1, "both write to one store");
    }
}

/// A message may arrive in any number of chunks, and the stream may end with it or later.
#[test]
fn messages_may_arrive_in_chunks() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let value = vec![7; 300_000];
    let bytes = framed(&put("k", &value));
    for size in [1, 4, 5, 6, 1000, 20_000, bytes.len()] {
        let mut call = grpc.stream(PUT);
        let head = bytes.slice(..bytes.len().min(10));
        head.chunks(size).for_each(|chunk| call.send_bytes(Bytes::copy_from_slice(chunk), false));
        for chunk in bytes[head.len()..].chunks(size.max(1000)) {
            call.send_bytes(Bytes::copy_from_slice(chunk), false);
        }
        if size != 1 {
            call.half_close(); // the server need not wait for this to respond
        }
        let response: PutResponse = call.recv().unwrap().unwrap();
        assert!(response.header.is_some(), "in chunks of {size}");
        let status = call.end();
        assert!(status.is(0, ""), "{status:?}");
    }
    let range: RangeResponse = grpc.unary(RANGE, &get("k")).unwrap();
    let KeyValue::Decoded(range) = &range.kvs[0] else { panic!("{range:?}") };
    assert_eq!(range.value, value);
}

/// A malformed call: name, metadata, path, bytes, and the code and text of its error.
type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str, Bytes, u32, &'a str);

/// Each malformed call gets the same status as from grpc-go, and the connection stays open.
#[test]
fn malformed_calls_get_the_errors_of_grpc_go() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let valid = framed(&get("a"));
    let too_large_len = 1_572_864 + 512 * 1024 + 1_usize;
    let announced = [&[0][..], &u32::try_from(too_large_len).unwrap().to_be_bytes()].concat();
    let too_large = format!(
        "grpc: received message larger than max ({too_large_len} vs. {})",
        too_large_len - 1
    );
    let cases: [Case<'_>; 12] = [
        ("too large", &[], PUT, announced.into(), RESOURCE_EXHAUSTED, &too_large),
        ("no service", &[], "/x.Y/Z", valid.clone(), UNIMPLEMENTED, "unknown service x.Y"),
        (
            "no method",
            &[],
            "/etcdserverpb.KV/Rang",
            valid.clone(),
            UNIMPLEMENTED,
            "unknown method Rang for service etcdserverpb.KV",
        ),
        ("no path", &[], "/", valid.clone(), UNIMPLEMENTED, "malformed method name: \"/\""),
        (
            "nonsense",
            &[],
            RANGE,
            frame(0, b"\xff\xff"),
            INTERNAL,
            "grpc: error unmarshalling request: ",
        ),
        ("no message", &[], RANGE, Bytes::new(), INTERNAL, "cardinality violation: "),
        ("half a message", &[], RANGE, valid.slice(..valid.len() - 1), INTERNAL, "unexpected EOF"),
        (
            "a strange frame",
            &[],
            RANGE,
            frame(2, b""),
            INTERNAL,
            "grpc: received unexpected payload format 2",
        ),
        (
            "compressed without an encoding",
            &[],
            RANGE,
            frame(1, b""),
            INTERNAL,
            "grpc: compressed flag set with identity or empty encoding",
        ),
        (
            "unsupported compression",
            &[("grpc-encoding", "snappy")],
            RANGE,
            valid.clone(),
            UNIMPLEMENTED,
            "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
        ),
        (
            "no time at all",
            &[("grpc-timeout", "x")],
            RANGE,
            valid.clone(),
            INTERNAL,
            "malformed grpc-timeout",
        ),
        ("no key", &[], RANGE, frame(0, b""), INVALID_ARGUMENT, "etcdserver: key is not provided"),
    ];
    for (name, metadata, path, bytes, code, message) in cases {
        let mut call = grpc.stream_with(metadata, path);
        call.send_bytes(bytes, true);
        let status = call.end();
        assert_eq!(status.code, Some(code), "{name}: {status:?}");
        assert!(status.message.starts_with(message), "{name}: {status:?}");
    }
    for encoding in ["snappy", "deflate", "zstd"] {
        let encoding_header = [("grpc-encoding", encoding)];
        let (_, headers, _) =
            grpc.request(Method::POST, &encoding_header, RANGE, true).unwrap().http_response();
        assert_eq!(headers["grpc-status"], "12", "{encoding}");
        assert_eq!(headers["grpc-accept-encoding"], "identity,gzip", "{encoding}");
    }
    for (method, metadata, http) in [
        (Method::GET, &[][..], 405),
        (Method::POST, &[("content-type", "application/grpc+json")], 415),
        (Method::POST, &[("content-type", "application/grpc-web")], 415),
        (Method::POST, &[("grpc-timeout", "1")], 400),
    ] {
        let mut call = grpc.request(method, metadata, RANGE, true).unwrap();
        assert_eq!(call.end().http, http, "{metadata:?}");
    }
    assert_eq!(grpc.unary::<_, RangeResponse>(RANGE, &get("a")).unwrap().count, 0);
}

/// gzip is accepted, as by etcd. Messages that are too large after decompression, or invalid, are
/// rejected.
#[test]
fn gzip_messages_are_accepted_up_to_the_size_limit() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    let encoding_header = [("grpc-encoding", "gzip")];
    let put =
        PutRequest { key: "z".into(), value: vec![b'v'; 5000].into(), ..PutRequest::default() };
    let compressed = gzip(&put.encode_to_vec());
    assert!(compressed.len() < 200, "{}", compressed.len());
    let mut call = grpc.stream_with(&encoding_header, PUT);
    call.send_bytes(frame(1, &compressed), true);
    assert_eq!(call.recv::<PutResponse>().unwrap().unwrap().header.unwrap().revision, 2);
    assert_eq!(call.end().code, Some(0));
    // frames may still be uncompressed
    let range: RangeResponse = grpc.unary_with(&encoding_header, RANGE, &get("z")).unwrap();
    assert_eq!(range.kvs[0].value().len(), 5000);
    let bomb = gzip(&vec![0; 100_000_000]);
    for (name, bytes, code, message) in [
        (
            "a bomb",
            &bomb[..],
            RESOURCE_EXHAUSTED,
            "grpc: received message after decompression larger",
        ),
        ("nonsense", b"nonsense", INTERNAL, "grpc: failed to decompress the received message"),
        (
            "cut",
            &compressed[..compressed.len() - 9],
            INTERNAL,
            "grpc: failed to decompress the received",
        ),
    ] {
        let mut call = grpc.stream_with(&encoding_header, PUT);
        call.send_bytes(frame(1, bytes), true);
        let status = call.end();
        assert_eq!(status.code, Some(code), "{name}: {status:?}");
        assert!(status.message.starts_with(message), "{name}: {status:?}");
    }
}

/// A call fails when its deadline passes.
#[test]
fn calls_fail_at_their_deadline() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let status = grpc.stream_with(&[("grpc-timeout", "50m")], PUT).end();
    assert!(status.is(DEADLINE_EXCEEDED, "context deadline exceeded"), "{status:?}");
    let status = grpc.unary_with::<_, RangeResponse>(&[("grpc-timeout", "0n")], RANGE, &get("a"));
    if let Err(status) = status {
        assert!(status.is(DEADLINE_EXCEEDED, "context deadline exceeded"), "{status:?}");
    }
    let in_time = [("grpc-timeout", "10S")];
    assert!(grpc.unary_with::<_, RangeResponse>(&in_time, RANGE, &get("a")).is_ok());
}

/// A stream with the metadata `hasleader` ends when the leader is lost; one without stays open.
#[test]
fn streams_that_require_a_leader_end_without_one() {
    let mut cluster = Cluster::start(3, &[]);
    let grpc = Grpc::connect(cluster.member(0).client_addr());
    let needs_leader = [("hasleader", "true")];
    let watch = |metadata: &[(&str, &str)]| {
        let mut watch = grpc.stream_with(metadata, "/grpc.health.v1.Health/Watch");
        watch.send_bytes(framed(&HealthCheckRequest::default()), true);
        let first: HealthCheckResponse = watch.recv().unwrap().unwrap();
        assert_eq!(first.status, 1, "serving");
        watch
    };
    let (mut with_leader, without_leader) = (watch(&needs_leader), watch(&[]));
    assert!(grpc.unary_with::<_, RangeResponse>(&needs_leader, RANGE, &get("a")).is_ok());
    cluster.member(1).kill();
    cluster.member(2).kill();
    let status = with_leader.recv::<HealthCheckResponse>().unwrap_err();
    assert!(status.is(UNAVAILABLE, "etcdserver: no leader"), "{status:?}");
    // As in etcd: a probe must not restart members just because the quorum is lost.
    let path = "/grpc.health.v1.Health/Check";
    let health: HealthCheckResponse = grpc.unary(path, &HealthCheckRequest::default()).unwrap();
    assert_eq!(health.status, 1, "still serving");
    drop(without_leader);
    let status = grpc.unary_with::<_, RangeResponse>(&needs_leader, RANGE, &get("a")).unwrap_err();
    assert!(status.is(UNAVAILABLE, "etcdserver: no leader"), "{status:?}");
    let local = RangeRequest { serializable: true, ..get("a") };
    assert!(grpc.unary::<_, RangeResponse>(RANGE, &local).is_ok(), "needs no leader");
}

/// h2 resets a stream that the server drops before its request has ended, and closes the connection
/// after 1024 of them.
#[test]
fn a_request_may_end_after_its_response() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for call_number in 0..1200 {
        let mut call = grpc.stream("/etcdserverpb.Maintenance/Status");
        call.send_bytes(frame(0, &[]), false);
        let status: Option<StatusResponse> = call.recv().unwrap();
        assert!(status.is_some(), "call {call_number}");
        call.send_bytes(Bytes::new(), true);
    }
}
