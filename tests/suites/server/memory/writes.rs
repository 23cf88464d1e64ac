//! The memory that bursts of writes and slow uploads take.

use std::sync::Barrier;

use test_support::{clock::now, grpc::frame};

use super::*;

/// The longest that one write may take beside stalled ones. Their permits would last 30 seconds.
const UNBLOCKED_WAIT: Duration = Duration::from_secs(15);

/// Returns how many times a key has been written.
fn version(grpc: &Grpc, key: &'static str) -> i64 {
    let range = pb::RangeRequest { key: key.into(), keys_only: true, ..Default::default() };
    let response: pb::RangeResponse = grpc.unary("/etcdserverpb.KV/Range", &range).unwrap();
    response.kvs.first().map_or(0, |kv| kv.to_message().version)
}

#[track_caller]
fn assert_lease_not_found(message: &str) {
    assert!(message.contains("lease not found"), "{message}");
}

/// Together, the requests are larger than the bound.
#[test]
fn a_burst_of_large_writes_is_received_a_few_at_a_time() {
    const WRITES: usize = 200;
    let (server, grpc) = start(32 * MIB);
    let value = Bytes::from(vec![b'v'; MIB + MIB / 3]);
    // They are rejected when they are applied, so they leave nothing behind.
    let put =
        pb::PutRequest { key: "k".into(), value: value.clone(), lease: 7, ..Default::default() };
    let (put, mut calls) =
        (framed(&put), [(); WRITES].map(|()| grpc.stream("/etcdserverpb.KV/Put")));
    for call in &mut calls {
        call.send_bytes(put.clone(), true);
    }
    put_all(&grpc, ["small".to_owned()].into_iter(), 1);
    for mut call in calls {
        assert_lease_not_found(&call.end().message);
    }
    let put = Request::new("PUT", "/kv/k?lease=7").body(value);
    std::thread::scope(|scope| {
        for _ in 0..WRITES {
            scope.spawn(|| assert_lease_not_found(&client(&server).send(&put).unwrap().text()));
        }
    });
    let peak = memory(&server, "VmHWM:");
    assert!(peak < 256 * MIB, "the peak was {} MiB", peak / MIB);
}

/// Each connection would otherwise keep a buffer of 128 KiB, and a request that waits another.
#[test]
fn bodies_that_wait_stay_in_their_sockets() {
    const CONNECTIONS: usize = 800;
    let (server, _grpc) = start(32 * MIB);
    let put = Request::new("PUT", "/kv/k?lease=7").body(vec![b'v'; 300_000]);
    let (before, barrier) = (memory(&server, "VmHWM:"), Barrier::new(CONNECTIONS));
    std::thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            scope.spawn(|| {
                let mut client = client(&server);
                barrier.wait();
                let response = client.send(&put);
                barrier.wait();
                assert_lease_not_found(&response.unwrap().text());
            });
        }
    });
    let grown = memory(&server, "VmHWM:") - before;
    assert!(grown < 100 * MIB, "{} MiB more", grown / MIB);
}

/// Each byte of the value takes six in JSON, and the responses have it twice.
#[test]
fn unread_v2_responses_are_counted_or_shared() {
    let server = start_with(&["--max-response-bytes=1073741824"]);
    let set = Request::new("PUT", "/v2/keys/k")
        .header("Content-Type", "application/x-www-form-urlencoded")
        .body(format!("value={}", "<".repeat(MIB)));
    assert_eq!(client(&server).send(&set).unwrap().status(), 201);
    let wait = Request::new("GET", "/v2/keys/k?wait=true");
    let open = |request| StreamingResponse::open(server.client_addr(), request, WAIT).unwrap();
    let mut polls = [&wait; 30].map(open);
    let _unread = open(&set);
    let metrics = client(&server).get("/metrics").unwrap().text();
    let counted = metrics.lines().find_map(|line| line.strip_prefix("callboard_response_bytes "));
    assert!(counted.unwrap().parse::<usize>().unwrap() > 12 * MIB);
    assert!(polls[29].next_line(WAIT).unwrap().unwrap().len() > 12 * MIB);
    let peak = memory(&server, "VmHWM:");
    assert!(peak < 256 * MIB, "the peak was {} MiB", peak / MIB);
}

/// The responses have few keys, and together they are larger than the bound.
#[test]
fn a_burst_of_writes_with_large_responses_stays_within_the_bound() {
    let (server, grpc) = start(32 * MIB);
    put_all(&grpc, (0..100).map(|key| format!("a/{key}")), 9000);
    let range = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    let put = pb::PutRequest { key: "b".into(), ..Default::default() };
    let ops = [request_op::Request::RequestPut(put), request_op::Request::RequestRange(range)];
    let success = ops.map(|op| pb::RequestOp { request: Some(op) }).to_vec();
    let txn = framed(&pb::TxnRequest { success, ..Default::default() });
    let mut unread = [(); 500].map(|()| grpc.stream("/etcdserverpb.KV/Txn"));
    for call in &mut unread {
        call.send_bytes(txn.clone(), true);
    }
    let other = Grpc::connect(server.client_addr());
    for _ in 0..50 {
        put_all(&other, ["c".to_owned()].into_iter(), 1);
    }
    poll(WAIT, || (version(&other, "b") == 500).then_some(())).expect("they are applied");
    let peak = memory(&server, "VmHWM:");
    assert!(peak < 256 * MIB, "the peak was {} MiB", peak / MIB);
}

#[test]
fn senders_that_stall_do_not_block_large_writes() {
    let (server, grpc) = start(32 * MIB);
    let put =
        pb::PutRequest { key: "k".into(), value: vec![b'v'; MIB].into(), ..Default::default() };
    let mut stalled = [(); 200].map(|()| grpc.stream("/etcdserverpb.KV/Put"));
    for call in &mut stalled {
        call.send_bytes(framed(&put).slice(..100), false);
    }
    let started = now();
    put_all(&grpc, ["behind them".to_owned()].into_iter(), 1);
    Grpc::connect(server.client_addr())
        .unary::<_, pb::PutResponse>("/etcdserverpb.KV/Put", &put)
        .unwrap();
    assert!(started.elapsed() < UNBLOCKED_WAIT, "{:?}", started.elapsed());
}

#[test]
fn uploads_that_stall_before_their_bodies_hold_no_permits() {
    let (server, _grpc) = start(32 * MIB);
    let put = Request::new("PUT", "/kv/k").body(vec![b'v'; MIB + MIB / 3]);
    let start = &put.to_bytes("localhost")[..1000];
    let _stalled = [(); 800].map(|()| {
        let mut connection = TcpStream::connect(server.client_addr()).unwrap();
        connection.write_all(start).unwrap();
        connection
    });
    assert_eq!(server.client().timeout(UNBLOCKED_WAIT).send(&put).unwrap().status(), 201);
}

/// h2 closes a connection on which too many streams are reset, and with it the client's leases.
#[test]
fn a_connection_outlasts_the_rejection_of_many_large_writes() {
    let (_server, grpc) = start(32 * MIB);
    let value = vec![b'v'; 200_000].into();
    let put = framed(&pb::PutRequest { key: "k".into(), value, lease: 7, ..Default::default() });
    let mut calls: Vec<_> = (0..2500).map(|_| grpc.stream("/etcdserverpb.KV/Put")).collect();
    for call in &mut calls {
        call.send_bytes(put.clone(), true);
    }
    let messages = calls.into_iter().map(|mut call| call.end().message);
    let (rejected, applied): (Vec<_>, Vec<_>) = messages.partition(|it| it.contains("too many"));
    for message in &applied {
        assert_lease_not_found(message);
    }
    assert!(!rejected.is_empty() && !applied.is_empty(), "{} were rejected", rejected.len());
    put_all(&grpc, ["afterward".to_owned()].into_iter(), 1);
}

#[test]
fn compressed_writes_are_decompressed_a_few_at_a_time() {
    let (server, grpc) = start(32 * MIB);
    let value = vec![b'v'; MIB + MIB / 3].into();
    let put = pb::PutRequest { key: "k".into(), value, lease: 7, ..Default::default() };
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    encoder.write_all(&framed(&put)[5..]).unwrap();
    let put = frame(1, &encoder.finish().unwrap());
    let open = |()| grpc.stream_with(&[("grpc-encoding", "gzip")], "/etcdserverpb.KV/Put");
    let mut calls = [(); 200].map(open);
    for call in &mut calls {
        call.send_bytes(put.clone(), true);
    }
    for mut call in calls {
        assert_lease_not_found(&call.end().message);
    }
    let peak = memory(&server, "VmHWM:");
    assert!(peak < 256 * MIB, "the peak was {} MiB", peak / MIB);
}

#[test]
fn tiny_writes_that_copy_a_large_value_wait_for_permits() {
    let (server, grpc) = start(32 * MIB);
    put_all(&grpc, ["/k".to_owned()].into_iter(), MIB);
    let touch =
        framed(&pb::PutRequest { key: "/k".into(), ignore_value: true, ..Default::default() });
    let mut calls: Vec<_> = (0..600).map(|_| grpc.stream("/etcdserverpb.KV/Put")).collect();
    for call in &mut calls {
        call.send_bytes(touch.clone(), true);
    }
    for mut call in calls {
        call.recv::<pb::PutResponse>().unwrap().expect("a response");
    }
    assert_eq!(version(&grpc, "/k"), 601);
    let peak = memory(&server, "VmHWM:");
    assert!(peak < 256 * MIB, "the peak was {} MiB", peak / MIB);
}

#[test]
fn doctor_names_a_request_limit_that_the_memory_cannot_serve() {
    for (limit, is_named) in [(32 * MIB, true), (10 * MIB, false)] {
        let server =
            Server::start(&["--memory-limit=268435456", &format!("--max-request-bytes={limit}")]);
        let mut command = callboard_command();
        let output = command.args(["--endpoints", &server.endpoint(), "doctor"]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(text.contains("a write of max-request-bytes needs"), is_named, "{text}");
    }
}
