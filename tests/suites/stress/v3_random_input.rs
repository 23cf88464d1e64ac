//! Sends messages of random bytes to every RPC, over gRPC and the gateway. Each gets a response,
//! nothing panics, and the server still serves the next client. `CALLBOARD_GARBAGE=N` sends N
//! messages to each RPC; a failure prints the seed that reproduces it.

use std::{env, time::Duration};

use bytes::Bytes;
use callboard::http::v3::{
    methods::{Streaming, Unary},
    pb::etcdserverpb as pb,
};
use http::Method;
use prost::Message as _;
use test_support::{
    grpc::{Grpc, frame},
    http::{Client, Request, StreamingResponse},
    random::Random,
    server::Server,
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns random bytes, or a valid message with a few bytes changed, removed or repeated.
fn message(random: &mut Random, valid: &[Vec<u8>]) -> Vec<u8> {
    if random.below(3) == 0 {
        return (0..random.below(64)).map(|_| random.next() as u8).collect();
    }
    let mut bytes = valid[random.index(valid.len())].clone();
    for _ in 0..random.below(4) {
        if bytes.is_empty() {
            break;
        }
        let at = random.index(bytes.len());
        match random.below(4) {
            0 => bytes[at] = random.next() as u8,
            1 => bytes.truncate(at),
            2 => bytes.insert(at, random.next() as u8),
            _ => bytes.extend_from_within(at..),
        }
    }
    bytes
}

/// Valid messages of some RPCs.
fn valid_messages() -> Vec<Vec<u8>> {
    let key = Bytes::from_static(b"key");
    let put = pb::PutRequest { key: key.clone(), lease: -1, ..pb::PutRequest::default() };
    let range = pb::RangeRequest { key, limit: -5, revision: i64::MAX, ..Default::default() };
    let op = |request| pb::RequestOp { request: Some(request) };
    let mut txn = pb::TxnRequest {
        success: vec![op(pb::request_op::Request::RequestPut(put.clone()))],
        ..pb::TxnRequest::default()
    };
    for _ in 0..20 {
        let inner = op(pb::request_op::Request::RequestTxn(txn));
        txn = pb::TxnRequest { failure: vec![inner], ..pb::TxnRequest::default() };
    }
    let create =
        pb::WatchCreateRequest { start_revision: -3, fragment: true, ..Default::default() };
    let watch = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    let messages =
        [put.encode_to_vec(), range.encode_to_vec(), txn.encode_to_vec(), watch.encode_to_vec()];
    messages.into_iter().chain([Vec::new()]).collect()
}

fn messages_per_method() -> usize {
    env::var("CALLBOARD_GARBAGE").ok().and_then(|text| text.parse().ok()).unwrap_or(20)
}

fn assert_healthy(server: &mut Server) {
    assert_eq!(server.exited(), None, "the server has exited");
    let mut client = Client::new(server.client_addr());
    assert_eq!(client.get("/version").expect("a response").status(), 200);
    assert!(!server.log().contains("panicked"), "{}", server.log());
}

#[test]
fn random_messages_over_grpc_are_harmless() {
    let mut server = Server::start(&[]);
    let valid = valid_messages();
    let unary = Unary::ALL.iter().map(|row| row.1);
    let streaming = Streaming::ALL.iter().map(|row| row.1);
    for (number, path) in unary.chain(streaming).enumerate() {
        let grpc = Grpc::connect(server.client_addr());
        for round in 0..messages_per_method() {
            let seed = (number * 1_000_003 + round) as u64;
            let mut random = Random(seed);
            let message = message(&mut random, &valid);
            let framed = match random.below(8) {
                0 => Bytes::from(message), // no frame at all
                1 => frame(1, &message),   // marked as compressed
                _ => frame(0, &message),
            };
            // A deadline, because some calls wait for other clients or never end.
            let deadline = [("grpc-timeout", "50m")];
            let call = grpc.request(Method::POST, &deadline, path, false);
            let mut call = call.unwrap_or_else(|error| panic!("{path} seed {seed}: {error}"));
            call.send_bytes(framed, true);
            while let Ok(Some(_)) = call.recv_bytes() {}
        }
        assert_healthy(&mut server);
    }
}

#[test]
fn random_messages_over_the_gateway_are_harmless() {
    const VALID: [&str; 5] = [
        r#"{"key":"YQ==","value":"Yg==","lease":"-1","limit":1e3,"revision":9223372036854775807}"#,
        r#"{"success":[{"requestPut":{"key":"YQ=="}}],"compare":[{"result":"EQUAL","target":3,"key":"YQ=="}]}"#,
        r#"{"create_request":{"key":"YQ==","range_end":"AA==","filters":[0,"NODELETE",9]}}"#,
        r#"{"ID":1,"TTL":"18446744073709551616","name":"\ud800","peerURLs":[{}],"action":"GET"}"#,
        "",
    ];
    let mut server = Server::start(&[]);
    let valid: Vec<Vec<u8>> = VALID.iter().map(|text| text.as_bytes().to_vec()).collect();
    let unary = Unary::ALL.iter().flat_map(|row| row.2.iter().copied());
    let waits = |path: &str| path.ends_with("/lock") || path.ends_with("/campaign");
    for (number, path) in unary.filter(|path| !waits(path)).enumerate() {
        for round in 0..messages_per_method() {
            let seed = (number * 1_000_003 + round) as u64;
            let body = message(&mut Random(seed), &valid);
            let mut client = Client::new(server.client_addr());
            let response = client.send(&Request::new("POST", path).body(body));
            let response = response.unwrap_or_else(|error| panic!("{path} seed {seed}: {error}"));
            // Every response is JSON, and exactly the errors have a gRPC code.
            let text = response.text();
            let json: serde_json::Value = serde_json::from_str(&text)
                .unwrap_or_else(|error| panic!("{path} seed {seed}: {error}: {text}"));
            let is_error = json["code"].as_u64().is_some_and(|code| (1..=16).contains(&code));
            assert_eq!(is_error, response.status() != 200, "{path} seed {seed}: {text}");
        }
        assert_healthy(&mut server);
    }
    for (number, path) in Streaming::ALL.iter().filter_map(|row| row.2).enumerate() {
        for round in 0..messages_per_method() {
            let seed = (number * 1_000_003 + round) as u64;
            let request = Request::new("POST", path).body(message(&mut Random(seed), &valid));
            let opened = StreamingResponse::open(server.client_addr(), &request, TIMEOUT);
            opened.unwrap_or_else(|error| panic!("{path} seed {seed}: {error}")).hangup();
        }
        assert_healthy(&mut server);
    }
}
