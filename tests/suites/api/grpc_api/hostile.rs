//! Malicious or broken gRPC and HTTP/2 clients: each affects only its own connection.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use callboard::http::v3::{
    methods::{Streaming, Unary},
    pb::etcdserverpb::{RangeRequest, RangeResponse},
};
use test_support::{
    clock::poll,
    grpc::{ClientOptions, Grpc, framed},
    http::{Client, RawResponse, TIMEOUT, exchange_raw, exchange_until},
    server::Server,
};

use crate::grpc_api::calls::{PUT, RANGE, get, put};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// How long a connection must be silent before a test assumes that no further frame comes.
const QUIET: Duration = Duration::from_millis(500);

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut bytes = len[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// Encodes the headers of a POST to `path` in HPACK, without compression.
fn head(path: &str) -> Vec<u8> {
    head_to("x", path)
}

/// Encodes the same headers with another authority.
fn head_to(authority: &str, path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86]; // :method POST, :scheme http
    let mut literal = |index: u8, value: &str| {
        block.extend([index, u8::try_from(value.len()).unwrap()]);
        block.extend(value.bytes());
    };
    literal(0x04, path);
    literal(0x01, authority);
    literal(0x0f, ""); // this index takes a second byte:
    block.truncate(block.len() - 1);
    block.push(0x10); // content-type is entry 31
    block.push(16);
    block.extend(b"application/grpc");
    block
}

/// Sends bytes and reads until the server closes the connection or is silent for [`TIMEOUT`]. Also
/// returns whether it closed.
fn exchange(addr: SocketAddr, bytes: &[u8]) -> (Vec<u8>, bool) {
    let response = exchange_raw(addr, bytes, false, TIMEOUT).unwrap();
    (response.bytes, response.closed)
}

/// Returns how many frames of this kind a response has.
fn count(response: &RawResponse, kind: u8) -> usize {
    frames(&response.bytes).iter().filter(|frame| frame.0 == kind).count()
}

/// Splits the response into frames and returns the kind and payload of each.
fn frames(mut bytes: &[u8]) -> Vec<(u8, Vec<u8>)> {
    let mut found = Vec::new();
    while bytes.len() >= 9 {
        let len = u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]) as usize;
        let end = (9 + len).min(bytes.len());
        found.push((bytes[3], bytes[9..end].to_vec()));
        bytes = &bytes[end..];
    }
    found
}

fn assert_healthy(server: &Server) {
    let grpc = Grpc::connect(server.client_addr());
    grpc.unary::<_, RangeResponse>(RANGE, &get("a")).unwrap();
    assert_eq!(Client::new(server.client_addr()).get("/readyz").unwrap().status(), 200);
}

/// After the preface: random bytes, frames that are too long, endless headers, and streams that are
/// reset as soon as they are opened. The server closes the connection.
#[test]
fn connections_with_protocol_errors_are_closed() {
    let server = Server::start(&[]);
    let settings = frame(SETTINGS, 0, 0, &[]);
    let preface = [PREFACE, &settings].concat();
    let mut resets = preface.clone();
    for n in 0..20_000_u32 {
        resets.extend(frame(HEADERS, 4, 2 * n + 1, &head(RANGE)));
        resets.extend(frame(RST_STREAM, 0, 2 * n + 1, &8_u32.to_be_bytes()));
    }
    let mut endless = preface.clone();
    endless.extend(frame(HEADERS, 0, 1, &head(RANGE)));
    for _ in 0..2000 {
        let mut block = vec![0x00, 1, b'a', 0x7f, 0x80, 0x3e]; // a literal of 8063 bytes
        block.extend(vec![b'b'; 8063]);
        endless.extend(frame(9, 0, 1, &block));
    }
    let cases = [
        ("nonsense", [PREFACE, &[0xff; 400]].concat()),
        ("HTTP/1.1", [PREFACE, b"GET / HTTP/1.1\r\n\r\n........................"].concat()),
        ("oversized frame", [&preface[..], &[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]].concat()),
        ("rapid resets", resets),
        ("endless headers", endless),
        ("an even stream", [&preface[..], &frame(HEADERS, 5, 2, &head(RANGE))].concat()),
        ("bad HPACK", [&preface[..], &frame(HEADERS, 5, 1, &[0xff; 20])].concat()),
    ];
    for (name, bytes) in cases {
        let (response, closed) = exchange(server.client_addr(), &bytes);
        assert!(closed, "{name}: {:?}", frames(&response).last());
        assert_healthy(&server);
    }
}

/// A member that has paused finds the calls that have timed out together with their resets.
#[test]
fn calls_that_time_out_during_a_pause_keep_their_connection() {
    let server = Server::start(&[]);
    let call =
        |id| [frame(HEADERS, 4, id, &head(RANGE)), frame(DATA, 1, id, &framed(&get("a")))].concat();
    let mut bytes = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    for id in (1..1000).step_by(2) {
        bytes.extend(call(id));
        bytes.extend(frame(RST_STREAM, 0, id, &8_u32.to_be_bytes()));
    }
    bytes.extend(call(1001));
    let has_data = |response: &RawResponse| count(response, DATA) > 0;
    let response = exchange_until(server.client_addr(), &bytes, QUIET, has_data).unwrap();
    assert!(has_data(&response) && !response.closed, "{:?}", frames(&response.bytes).last());
}

/// A path must begin with a slash; otherwise checks that look at the beginning of a path could be
/// bypassed.
#[test]
fn a_path_without_a_slash_is_rejected() {
    let server = Server::start(&[]);
    let preface = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    for (path, is_valid) in
        [(RANGE, true), (&RANGE[1..], false), ("a/b", false), ("", false), ("v2/keys", false)]
    {
        let request =
            [&preface[..], &frame(HEADERS, 4, 1, &head(path)), &frame(0, 1, 1, &framed(&get("a")))];
        let is_complete = |response: &RawResponse| !is_valid || count(response, DATA) > 0;
        let response =
            exchange_until(server.client_addr(), &request.concat(), QUIET, is_complete).unwrap();
        assert_eq!(count(&response, DATA) > 0, is_valid, "{path:?}: {:?}", frames(&response.bytes));
    }
    assert_healthy(&server);
}

/// 20 bytes that declare a key, a stream or a field of 2^63 bytes or more: no memory is reserved
/// for them.
#[test]
fn impossible_declared_lengths_are_rejected() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let huge: [&[u8]; 3] = [
        &[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 1], // 2^63
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1], // 2^64 - 1
        &[0xff, 0xff, 0xff, 0xff, 0x7f],
    ];
    let paths = Unary::ALL.iter().map(|row| row.1).chain(Streaming::ALL.iter().map(|row| row.1));
    for path in paths {
        for len in huge {
            for tag in [0x0a, 0x12] {
                let message = [&[tag][..], len, b"k"].concat();
                let head = [&[0][..], &(message.len() as u32).to_be_bytes()].concat();
                let mut call = grpc.stream(path);
                call.send_bytes([head, message].concat().into(), true);
                let status = call.end();
                assert!(status.code.is_some_and(|code| code != 0), "{path}, {tag}: {status:?}");
            }
        }
        let mut call = grpc.stream(path);
        call.send_bytes(Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 1]), true);
        let status = call.end();
        assert!(status.code.is_some_and(|code| code != 0), "{path}: {status:?}");
    }
    assert_healthy(&server);
}

/// A client that pings too often is disconnected with the message that makes Go clients ping less
/// often; a client that pings within the limit is not.
#[test]
fn a_client_that_pings_too_often_is_disconnected() {
    let server = Server::start(&["--grpc-keepalive-min-time=5s"]);
    let mut bytes = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    for n in 0..10_u64 {
        bytes.extend(frame(PING, 0, 0, &n.to_be_bytes()));
    }
    let (response, closed) = exchange(server.client_addr(), &bytes);
    let frames = frames(&response);
    let goaway = frames.iter().find(|(kind, _)| *kind == GOAWAY).expect("a GOAWAY frame");
    assert_eq!(goaway.1[4..], *b"\0\0\0\x0btoo_many_pings");
    assert!(closed);

    let server = Server::start(&["--grpc-keepalive-min-time=0s"]);
    let mut grpc = Grpc::connect(server.client_addr());
    let mut open = grpc.stream(PUT); // without an open call, only one ping in two hours is allowed
    open.send_bytes(Bytes::from_static(&[0]), false);
    (0..10).for_each(|_| grpc.ping().unwrap());
    assert!(grpc.unary::<_, RangeResponse>(RANGE, &get("a")).is_ok());
}

/// A silent client is pinged, and disconnected when it does not respond.
#[test]
fn a_dead_client_is_disconnected() {
    let flags = ["--grpc-keepalive-interval=200ms", "--grpc-keepalive-timeout=2s"];
    let server = Server::start(&flags);
    let preface = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    let (response, closed) = exchange(server.client_addr(), &preface);
    assert!(frames(&response).iter().any(|(kind, _)| *kind == PING), "a ping was sent");
    assert!(closed, "closed without a response to the ping");

    let mut grpc = Grpc::connect(server.client_addr()); // this client responds to pings automatically
    let mut idle = grpc.stream(PUT);
    assert!(idle.is_silent_for(Duration::from_secs(3)));
    assert!(grpc.ping().is_ok());
}

/// A client that does not read its large responses delays no other client and no other connection,
/// and gets all responses once it reads.
#[test]
fn a_slow_reader_does_not_delay_others() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let value = vec![b'v'; 1 << 20];
    for n in 0..4 {
        grpc.unary::<_, callboard::http::v3::pb::etcdserverpb::PutResponse>(
            PUT,
            &put(&format!("big{n}"), &value),
        )
        .unwrap();
    }
    let all =
        RangeRequest { key: "big".into(), range_end: "bih".into(), ..RangeRequest::default() };
    let slow_client = Grpc::connect_with(
        server.client_addr(),
        ClientOptions { window_bytes: 65_535, connection_window_bytes: 8 * 65_535 },
    );
    let mut calls: Vec<_> = (0..8).map(|_| slow_client.stream(RANGE)).collect();
    for call in &mut calls {
        call.send_bytes(framed(&all), true);
    }
    for _ in 0..20 {
        assert_eq!(grpc.unary::<_, RangeResponse>(RANGE, &get("big1")).unwrap().count, 1);
    }
    for mut call in calls {
        let response: RangeResponse = call.recv().unwrap().unwrap();
        assert_eq!(response.kvs.len(), 4);
        assert!(call.end().is(0, ""));
    }
}

/// Streams beyond the limit wait until another one ends.
#[test]
fn streams_beyond_the_limit_wait() {
    let server = Server::start(&["--max-concurrent-streams=4"]);
    let grpc = Grpc::connect(server.client_addr());
    grpc.unary::<_, RangeResponse>(RANGE, &get("a")).unwrap(); // now the server's settings have arrived
    let open: Vec<_> = (0..4).map(|_| grpc.stream(PUT)).collect();
    let fifth = std::thread::scope(|scope| {
        let fifth_call = scope.spawn(|| grpc.unary::<_, RangeResponse>(RANGE, &get("a")));
        drop(open); // the fifth call waits until one of them ends
        fifth_call.join().unwrap()
    });
    assert!(fifth.is_ok());
}

/// Cancelled calls are dropped at once.
#[test]
fn cancelled_calls_are_counted_and_dropped() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for _ in 0..50 {
        let mut call = grpc.stream(PUT);
        call.send_bytes(framed(&put("a", b"1")).slice(..6), false);
        call.cancel();
    }
    let line = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 50"#;
    let mut http = Client::new(server.client_addr());
    let counted = poll(TIMEOUT, || {
        http.get("/metrics").unwrap().text().lines().any(|found| found == line).then_some(())
    });
    assert!(counted.is_some(), "{line}");
    assert_healthy(&server);
}

/// Go's gRPC server accepts any authority. etcd's 3.4 clients, and all clients on Unix sockets,
/// send unusual ones.
#[test]
fn unusual_authorities_are_accepted() {
    let server = Server::start(&[]);
    for authority in [
        "http://127.0.0.1:2379",
        "/tmp/a.sock",
        "tmp%2Fa.sock",
        "unix:/tmp/a",
        "my a.sock",
        "a:b:c",
    ] {
        let bytes = [
            PREFACE.to_vec(),
            frame(SETTINGS, 0, 0, &[]),
            frame(HEADERS, 0x4, 1, &head_to(authority, RANGE)),
            frame(0, 0x1, 1, &framed(&get("a"))),
        ];
        let is_complete = |response: &RawResponse| count(response, HEADERS) >= 2;
        let response =
            exchange_until(server.client_addr(), &bytes.concat(), QUIET, is_complete).unwrap();
        let (heads, resets) = (count(&response, HEADERS), count(&response, RST_STREAM));
        assert_eq!((heads, resets), (2, 0), "{authority}: headers and trailers");
    }
}
