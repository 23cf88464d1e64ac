//! Revisions with thousands of changes: the transactions that make them, and their messages.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
};

use callboard::http::v3::pb::etcdserverpb::{
    self as pb, request_op::Request as Operation, watch_request::RequestUnion,
};
use prost::Message as _;
use serde_json::Value;
use test_support::{grpc::Grpc, http::Request, process::WAIT, server::Server};

fn put(number: usize, value_bytes: usize) -> pb::PutRequest {
    let (key, value) = (format!("a/{number:05}").into(), vec![b'v'; value_bytes].into());
    pb::PutRequest { key, value, ..Default::default() }
}

fn deletion(key: &'static str, range_end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
}

/// Returns the revision of a transaction, or its error.
fn txn(grpc: &Grpc, operations: impl IntoIterator<Item = Operation>) -> Result<i64, String> {
    let success = operations.into_iter().map(|it| pb::RequestOp { request: Some(it) }).collect();
    let request = pb::TxnRequest { success, ..Default::default() };
    let response = grpc.unary::<_, pb::TxnResponse>("/etcdserverpb.KV/Txn", &request);
    response.map(|it| it.header.unwrap().revision).map_err(|status| format!("{status:?}"))
}

/// Writes this many keys with 5 MB of values, and returns the revision that deletes them.
fn fill_and_delete(grpc: &Grpc, keys: usize) -> i64 {
    let puts: Vec<_> = (0..keys).map(|number| put(number, 5_000_000 / keys)).collect();
    for puts in puts.chunks(keys / 5) {
        txn(grpc, puts.iter().cloned().map(Operation::RequestPut)).unwrap();
    }
    txn(grpc, [Operation::RequestDeleteRange(deletion("a/", "a0"))]).unwrap()
}

#[test]
fn only_plain_writes_may_exceed_the_default_limit_on_operations() {
    let plain = || Operation::RequestDeleteRange(deletion("b", ""));
    let with_previous = pb::PutRequest { prev_kv: true, ..put(99_999, 0) };
    let copying = pb::PutRequest { ignore_value: true, ..put(99_999, 0) };
    let servers = [&[][..], &["--max-txn-ops=128"], &["--max-batch-keys=200"]].map(Server::start);
    for (server, puts, last, is_accepted) in [
        (0, 9999, plain(), true),
        (0, 10_000, plain(), false),
        (0, 128, Operation::RequestDeleteRange(deletion("b", "c")), false),
        (0, 128, Operation::RequestPut(with_previous), false),
        (0, 128, Operation::RequestPut(copying), false),
        (0, 128, Operation::RequestTxn(pb::TxnRequest::default()), false),
        (1, 128, plain(), false),
        (2, 199, plain(), true),
        (2, 200, plain(), false),
    ] {
        let row = format!("{puts} puts and {last:?} on server {server}");
        let puts = (0..puts).map(|number| Operation::RequestPut(put(number, 1)));
        let result = txn(&Grpc::connect(servers[server].client_addr()), puts.chain([last]));
        assert_eq!(result.is_ok(), is_accepted, "{row}");
        assert!(result.err().is_none_or(|error| error.contains("too many operations")), "{row}");
    }
}

#[test]
fn a_revision_of_many_changes_fits_in_default_grpc_messages() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let responses = |start_revision, prev_kv| {
        let (key, range_end) = ("a/".into(), "a0".into());
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision, prev_kv, ..<_>::default() };
        let mut stream = grpc.stream("/etcdserverpb.Watch/Watch");
        stream.send(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let mut responses: Vec<pb::WatchResponse> = Vec::new();
        while responses.last().is_none_or(|last| last.created || last.fragment) {
            responses.push(stream.recv().unwrap().unwrap());
        }
        responses.split_off(1)
    };
    assert_eq!(responses(fill_and_delete(&grpc, 125), true).len(), 1, "as in etcd");

    let revision = fill_and_delete(&grpc, 5000);
    assert_eq!(responses(revision, false).len(), 1);
    let fragments = responses(revision, true);
    assert_eq!(fragments.iter().map(|it| it.events.len()).sum::<usize>(), 5000);
    for (at, fragment) in fragments.iter().enumerate() {
        let is_inner = at > 0 && fragment.fragment;
        assert_eq!(fragment.header.unwrap().revision, revision - i64::from(is_inner));
        assert!(!fragment.events.is_empty() && fragment.encoded_len() <= 4 << 20);
    }

    // The events of the compacted revision have no previous values, but their keys can be as large.
    let long = |n| pb::PutRequest { key: format!("a/{n:05000}").into(), ..<_>::default() };
    for start in (0..1000).step_by(200) {
        txn(&grpc, (start..start + 200).map(long).map(Operation::RequestPut)).unwrap();
    }
    let revision = txn(&grpc, [Operation::RequestDeleteRange(deletion("a/", "a0"))]).unwrap();
    let compaction = pb::CompactionRequest { revision, physical: true };
    grpc.unary::<_, pb::CompactionResponse>("/etcdserverpb.KV/Compact", &compaction).unwrap();
    let fragments = responses(revision, true);
    let events = fragments.iter().flat_map(|fragment| &fragment.events);
    assert_eq!(events.filter(|event| event.prev_kv.is_none()).count(), 1000);
    assert!(fragments.iter().all(|fragment| fragment.encoded_len() <= 4 << 20));
}

#[test]
fn each_http_chunk_of_the_gateway_is_one_whole_response() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for keys in [5, 5000] {
        fill_and_delete(&grpc, keys);
    }
    txn(&grpc, [Operation::RequestPut(put(0, 1))]).unwrap();
    let create = r#"{"key": "YS8=", "range_end": "YTA=", "start_revision": 1, "prev_kv": true}"#;
    let request =
        Request::new("POST", "/v3/watch").body(format!(r#"{{"create_request":{create}}}"#));
    let mut connection = TcpStream::connect(server.client_addr()).unwrap();
    connection.set_read_timeout(Some(WAIT)).unwrap();
    connection.write_all(&request.to_bytes("localhost")).unwrap();
    let mut reader = BufReader::new(connection);
    reader.by_ref().lines().find(|line| line.as_ref().unwrap().is_empty());
    let mut counts = Vec::new();
    while counts.len() < 14 {
        let mut size = String::new();
        reader.read_line(&mut size).unwrap();
        let mut chunk = vec![0; usize::from_str_radix(size.trim_end(), 16).unwrap() + 2];
        reader.read_exact(&mut chunk).unwrap();
        assert!(chunk.ends_with(b"}\n\r\n"), "a partial response after {counts:?}");
        let response: Value = serde_json::from_slice(&chunk).unwrap();
        counts.push(response["result"]["events"].as_array().map_or(0, Vec::len));
    }
    assert_eq!(counts, [0, 1, 1, 1, 1, 1, 5, 1000, 1000, 1000, 1000, 1000, 5000, 1]);
}
