//! Fuzzes the v3 request parsers: every RPC's request as Protobuf and as JSON, gRPC framing, and
//! stateless request validation.

use std::fmt::Debug;

use actix_http::Payload;
use bytes::Bytes;
use callboard::http::{
    gateway::{
        codec::{Json, split_len},
        objects::Objects,
        request::to_protobuf,
    },
    grpc::{codec::Proto, framing::GrpcFrameDecoder},
    v3::{
        codec::{Codec, decode},
        is_sound,
        methods::{Streaming, Unary},
        pb::etcdserverpb::{
            Compare, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest,
            TxnRequest, WatchCreateRequest, WatchRequest, compare::TargetUnion,
            request_op::Request, watch_request::RequestUnion,
        },
    },
};
use futures_util::{FutureExt as _, StreamExt as _};

use super::{Input, chunks};

/// The default of `--max-txn-ops`.
const MAX_OPS: usize = 128;

const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Decodes the input as a request for the RPC at index `number` in the method table, and as the
/// messages of the streaming RPCs.
fn read(codec: &'static dyn Codec, number: u8, request: &[u8]) {
    let request = Bytes::copy_from_slice(request);
    if let Some((rpc, ..)) = Unary::ALL.get(usize::from(number)) {
        _ = rpc.read(codec, request.clone());
    }
    _ = decode::<WatchRequest>(codec, request.clone())
        .map(|read| check_json_round_trip(WATCH, &read));
    _ = decode::<LeaseKeepAliveRequest>(codec, request.clone());
    _ = decode::<SnapshotRequest>(codec, request.clone());
    if let Ok(txn) = decode::<TxnRequest>(codec, request) {
        _ = is_sound(&txn, MAX_OPS);
        check_json_round_trip(TXN, &txn);
    }
}

/// Like [`read`], for JSON. JSON that converts to Protobuf must yield a valid request, unless it is
/// nested too deeply.
fn read_json(number: u8, json: &[u8]) {
    if let Some((rpc, path, _)) = Unary::ALL.get(usize::from(number))
        && let Ok(request) = to_protobuf(path, json)
        && let Err(error) = rpc.read(&Json::Unary, request)
    {
        assert!(error.message().contains("recursion limit"), "{error}");
    }
    for (_, path, _) in Streaming::ALL {
        _ = to_protobuf(path, json);
    }
    for (path, is_txn) in [(TXN, true), (WATCH, false)] {
        let Ok(request) = to_protobuf(path, json) else { continue };
        if is_txn {
            _ = decode::<TxnRequest>(&Json::Unary, request)
                .map(|read| check_json_round_trip(path, &read));
        } else {
            _ = decode::<WatchRequest>(&Json::Unary, request)
                .map(|read| check_json_round_trip(path, &read));
        }
    }
}

/// Checks that a message survives a JSON round trip if it can be written as JSON at all, which is
/// not the case for unnamed enum values.
fn check_json_round_trip<M>(path: &str, message: &M)
where
    M: prost::Message + Default + PartialEq + Debug + serde::Serialize + 'static,
{
    if let Ok((_, text)) = split_len(Json::Unary.encode(message))
        && depth(&text) < 120
    {
        let decoded =
            to_protobuf(path, &text).and_then(|decoded| decode::<M>(&Json::Unary, decoded));
        assert_eq!(decoded.as_ref(), Ok(message), "{}", String::from_utf8_lossy(&text));
    }
}

/// Returns the nesting depth. The limit is 128 levels for JSON and 100 for Protobuf, and one
/// Protobuf level can take three JSON levels.
fn depth(text: &[u8]) -> usize {
    let (mut deepest, mut depth) = (0usize, 0usize);
    for byte in text {
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

pub fn protobuf(data: &[u8]) {
    let mut input = Input(data);
    let number = input.byte();
    read(if number % 2 == 0 { &Proto::Streamed } else { &Proto::Unary }, number, input.0);
}

fn requests() -> (TxnRequest, WatchRequest) {
    let put = PutRequest {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        lease: 7,
        prev_kv: true,
        ..PutRequest::default()
    };
    let range = RangeRequest {
        key: Bytes::from_static(b"a"),
        range_end: Bytes::from_static(b"b"),
        limit: 3,
        sort_order: 1,
        ..RangeRequest::default()
    };
    let op = |request| RequestOp { request: Some(request) };
    let compare = Compare {
        key: Bytes::from_static(b"k"),
        target: 1,
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Compare::default()
    };
    let inner = TxnRequest {
        success: vec![op(Request::RequestRange(range.clone()))],
        ..TxnRequest::default()
    };
    let txn = TxnRequest {
        compare: vec![compare],
        success: vec![op(Request::RequestPut(put)), op(Request::RequestRange(range))],
        failure: vec![op(Request::RequestTxn(inner))],
    };
    let create = WatchCreateRequest {
        key: Bytes::from_static(b"k"),
        start_revision: 3,
        filters: vec![0, 1],
        ..WatchCreateRequest::default()
    };
    (txn, WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

pub fn protobuf_seeds() -> Vec<Vec<u8>> {
    let (txn, watch) = requests();
    let encoded = |number: u8, message: Vec<u8>| [&[number], &message[..]].concat();
    let mut seeds = vec![
        encoded(3, prost::Message::encode_to_vec(&txn)),
        encoded(200, prost::Message::encode_to_vec(&watch)),
    ];
    seeds.extend(
        (0..Unary::ALL.len() as u8).map(|rpc| vec![rpc, 0x0a, 1, b'k', 0x12, 1, b'v', 0x18, 7]),
    );
    seeds
}

/// Parses a gateway request body, which may contain several JSON objects.
pub fn json(data: &[u8]) {
    let mut input = Input(data);
    let number = input.byte();
    read_json(number, input.0);
    let payload = Payload::from(Bytes::copy_from_slice(input.0));
    let mut objects = Objects::new(payload, 1 << 20);
    let mut objects_left = input.0.len() + 2;
    while let Some(Some(Ok(object))) = objects.next().now_or_never() {
        objects_left = objects_left.checked_sub(1).expect("a non-empty object");
        read_json(number, &object);
    }
}

pub fn json_seeds() -> Vec<Vec<u8>> {
    let (txn, watch) = requests();
    let [txn, watch] = [Json::Unary.encode(&txn), Json::Unary.encode(&watch)]
        .map(|encoded| split_len(encoded).expect("a message that can be written as JSON").1);
    let odd = br#"{"lease":7.0,"key":"-_8","nope":{"a":[1,null,"\ud83d\ude00"]}} {"ID":"-1"}"#;
    [(3, &txn[..]), (200, &watch), (1, odd), (5, br#"{"TTL":1e3,"ID":null}"#)]
        .map(|(number, text)| [&[number], text].concat())
        .to_vec()
}

type DecodedFrames = (Vec<(bool, Bytes)>, Option<callboard::http::grpc::framing::GrpcFrameError>);

fn decode_frames(bytes: &[u8], chunk_size: usize) -> DecodedFrames {
    let mut framing = GrpcFrameDecoder::new(4096);
    let mut messages = Vec::new();
    for chunk in bytes.chunks(chunk_size) {
        framing.push(Bytes::copy_from_slice(chunk));
        loop {
            match framing.take() {
                Ok(Some(message)) => messages.push((message.compressed, message.bytes)),
                Ok(None) => break,
                Err(error) => return (messages, Some(error)),
            }
        }
    }
    (messages, None)
}

/// Decodes gRPC frames. The result must not depend on the chunk size.
pub fn framing(data: &[u8]) {
    let expected = decode_frames(data, usize::MAX);
    for chunk_size in [1, 3, 6] {
        assert_eq!(decode_frames(data, chunk_size), expected, "chunks of {chunk_size} bytes");
    }
}

pub fn framing_seeds() -> Vec<Vec<u8>> {
    let (txn, _) = requests();
    let frame = Proto::Unary.encode(&txn);
    vec![
        [&frame[..], &frame].concat(),
        vec![0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 7],
        vec![0, 0xff, 0xff, 0xff, 0xff, 1],
        chunks(&[2], [b"x"]),
    ]
}
