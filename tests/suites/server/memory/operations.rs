//! The memory that the operations of transactions and batches take, however small they are.

use std::thread;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::callboardpb::{KeyWrite, WriteKeysRequest};
use test_support::grpc::frame;

use super::*;

const TXN: &str = "/etcdserverpb.KV/Txn";
const WRITE_KEYS: &str = "/callboardpb.Batch/WriteKeys";
const BATCH_KEYS: usize = 10_000;

fn start_small() -> Server {
    start_with(&["--memory-limit=268435456", "--unsafe-no-fsync"])
}

fn txn(ops: impl IntoIterator<Item = request_op::Request>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn delete(key: usize) -> request_op::Request {
    let delete = pb::DeleteRangeRequest { key: key.to_string().into(), ..Default::default() };
    request_op::Request::RequestDeleteRange(delete)
}

/// Checks by how much `burst` raises the peak of a new member.
#[track_caller]
fn assert_grows_little(what: &str, burst: impl FnOnce(&Server)) {
    let server = start_small();
    let before = memory(&server, "VmHWM:");
    burst(&server);
    let grown = (memory(&server, "VmHWM:") - before) / MIB;
    assert!(grown < 45, "{what}: {grown} MiB more");
}

/// Sends copies of a message together. Returns the errors.
fn send_together(server: &Server, path: &str, message: &Bytes, count: usize) -> Vec<String> {
    let connections: Vec<_> = (0..count).map(|_| Grpc::connect(server.client_addr())).collect();
    let mut calls: Vec<_> = connections.iter().map(|grpc| grpc.stream(path)).collect();
    for call in &mut calls {
        call.send_bytes(message.clone(), true);
    }
    let outcome = |mut call: Call| call.recv_bytes().err().map(|status| status.message);
    calls.into_iter().filter_map(outcome).collect()
}

fn request_together(server: &Server, request: &Request, count: usize) {
    thread::scope(|scope| {
        for _ in 0..count {
            scope.spawn(|| assert_eq!(client(server).send(request).unwrap().status(), 200));
        }
    });
}

#[test]
fn concurrent_batches_of_deletions_are_decoded_a_few_at_a_time() {
    const CLIENTS: usize = 40;
    let compare = vec![pb::Compare { key: "k".into(), ..Default::default() }; 60];
    let conditions = pb::TxnRequest { compare, ..txn([delete(0)]) };
    let nested = txn(vec![request_op::Request::RequestTxn(conditions); 60]);
    let write =
        |key: usize| KeyWrite { key: key.to_string().into(), delete: true, ..<_>::default() };
    let batch = WriteKeysRequest { writes: (0..BATCH_KEYS).map(write).collect() };
    for (what, path, message, count) in [
        ("deletions", TXN, framed(&txn((0..BATCH_KEYS).map(delete))), CLIENTS),
        ("nested conditions", TXN, framed(&nested), 4 * CLIENTS),
        ("a batch", WRITE_KEYS, framed(&batch), CLIENTS),
    ] {
        assert_grows_little(what, |server| {
            assert_eq!(send_together(server, path, &message, count), [""; 0], "{what}");
        });
    }
}

#[test]
fn concurrent_deletions_in_json_are_decoded_a_few_at_a_time() {
    let list = |item: fn(usize) -> String| (0..BATCH_KEYS).map(item).collect::<Vec<_>>().join(",");
    let names = list(|key| format!(r#""{key}":null"#));
    let patch = Request::new("PATCH", "/kv/a/?prefix").body(format!("{{{names}}}"));
    assert_grows_little("PATCH", |server| request_together(server, &patch, 40));
    let ops = list(|key| {
        format!(r#"{{"requestDeleteRange":{{"key":"{}"}}}}"#, STANDARD.encode(key.to_string()))
    });
    let post = Request::new("POST", "/v3/kv/txn").body(format!(r#"{{"success":[{ops}]}}"#));
    assert_grows_little("the gateway", |server| request_together(server, &post, 20));
}

#[test]
fn a_list_that_is_too_long_is_not_decoded() {
    for (path, item) in [(TXN, b"\x0a\0"), (TXN, b"\x12\0"), (WRITE_KEYS, b"\x0a\0")] {
        assert_grows_little(path, |server| {
            let errors = send_together(server, path, &frame(0, &item.repeat(MIB)), 1);
            assert_eq!(errors, ["etcdserver: too many operations in txn request"]);
        });
    }
}

#[test]
fn a_full_store_accepts_a_batch_of_deletions() {
    let (_server, grpc) = start(MIB);
    let put = pb::PutRequest { key: "k".into(), value: vec![0; MIB].into(), ..Default::default() };
    let error = grpc.unary::<_, pb::PutResponse>("/etcdserverpb.KV/Put", &put).unwrap_err();
    assert!(error.message.contains("database space exceeded"), "{error:?}");
    grpc.unary::<_, pb::TxnResponse>(TXN, &txn((0..BATCH_KEYS).map(delete))).unwrap();
}

/// The writes that copy the value are admitted while it is still small.
#[test]
fn a_value_that_grows_is_not_copied_by_many_writes_at_once() {
    const PUT: &str = "/etcdserverpb.KV/Put";
    let (server, grpc) = start(32 * MIB);
    put_all(&grpc, ["/k".to_owned()].into_iter(), 1);
    let put = pb::PutRequest { key: "/k".into(), value: vec![0; MIB].into(), ..Default::default() };
    let touch = pb::PutRequest { key: "/k".into(), ignore_value: true, ..Default::default() };
    let in_flight = |count: usize| {
        let line = format!("callboard_requests_under_way{{class=\"writes\"}} {count}\n");
        let is_reached = || client(&server).get("/metrics").unwrap().text().contains(&line);
        poll(WAIT, || is_reached().then_some(())).expect(&line);
    };
    let send = |request| {
        let mut call = grpc.stream(PUT);
        call.send_bytes(framed(request), true);
        call
    };
    let frozen = test_support::busy_store::freeze_store(&server);
    let mut calls = vec![send(&put)];
    in_flight(1);
    calls.extend((0..400).map(|_| send(&touch)));
    in_flight(401);
    drop(frozen);
    for mut call in calls {
        call.recv::<pb::PutResponse>().unwrap().expect("a response");
    }
    let peak = memory(&server, "VmHWM:");
    assert!(peak < 256 * MIB, "the peak was {} MiB", peak / MIB);
}
