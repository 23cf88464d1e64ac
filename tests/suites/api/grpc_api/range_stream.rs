//! Tests `RangeStream`, which returns a range in several messages.

use callboard::http::v3::pb::etcdserverpb::{
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse,
};
use test_support::{
    grpc::{Call, Grpc},
    server::Server,
};

use crate::grpc_api::calls::{PUT, RANGE, get, put};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

fn everything() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

fn start(grpc: &Grpc, request: &RangeRequest) -> Call {
    let mut call = grpc.stream(RANGE_STREAM);
    call.send(request);
    call.half_close();
    call
}

fn next(call: &mut Call) -> Option<RangeResponse> {
    let response: Option<RangeStreamResponse> = call.recv().unwrap();
    response.map(|response| response.range_response.expect("each message has a part of the range"))
}

/// 3 MB are returned in several messages. Together they equal the response of a Range at the
/// revision at which the stream started, regardless of concurrent writes.
#[test]
fn a_range_stream_returns_one_revision_in_parts() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for n in 0..300 {
        let _: PutResponse = grpc.unary(PUT, &put(&format!("k{n:03}"), &[b'v'; 10_000])).unwrap();
    }
    let range: RangeResponse = grpc.unary(RANGE, &everything()).unwrap();
    let mut call = start(&grpc, &everything());
    let mut parts = vec![next(&mut call).expect("a first part")];
    for n in 0..300 {
        let _: PutResponse = grpc.unary(PUT, &put(&format!("k{n:03}"), b"new")).unwrap();
    }
    while let Some(part) = next(&mut call) {
        parts.push(part);
    }
    assert!(parts.len() > 3, "{} parts", parts.len());
    let last = parts.last().unwrap();
    assert_eq!((last.header, last.count, last.more), (range.header, 300, false));
    assert!(parts[..parts.len() - 1].iter().all(|part| part.header.is_none() && part.count == 0));
    let kvs: Vec<_> = parts.into_iter().flat_map(|part| part.kvs).collect();
    assert!(kvs == range.kvs, "the parts make up the range");

    let limited = RangeRequest { limit: 7, ..everything() };
    let part = next(&mut start(&grpc, &limited)).expect("one part");
    assert_eq!((part.kvs.len(), part.count, part.more), (7, 300, true));
    let at_revision =
        RangeRequest { revision: range.header.unwrap().revision, keys_only: true, ..everything() };
    let part = next(&mut start(&grpc, &at_revision)).expect("one part");
    assert_eq!((part.kvs.len(), part.kvs[0].value().len()), (300, 0));
}

/// Unsupported requests are rejected before any message is sent.
#[test]
fn unsupported_range_streams_are_rejected() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for (name, request, code, message) in [
        ("no key", RangeRequest::default(), 3, "etcdserver: key is not provided"),
        ("in the future", RangeRequest { revision: 99, ..get("k") }, 11, "future revision"),
        (
            "an order",
            RangeRequest { sort_order: 2, sort_target: 4, ..everything() },
            12,
            "sort orders",
        ),
        ("a filter", RangeRequest { min_mod_revision: 2, ..everything() }, 12, "revision filters"),
    ] {
        let status = start(&grpc, &request).end();
        assert_eq!(status.code, Some(code), "{name}: {status:?}");
        assert!(status.message.contains(message), "{name}: {status:?}");
    }
    assert_eq!(next(&mut start(&grpc, &everything())).expect("an empty part").count, 0);
}
