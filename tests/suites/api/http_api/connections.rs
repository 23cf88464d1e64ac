//! HTTP/1 connections as different clients use them: every request gets a response, and a
//! keep-alive connection can be reused.

use std::time::Duration;

use tokio::time::timeout;

use super::{
    client::{Client, TIMEOUT},
    member::{Limits, Member},
};

/// Upgrade offers that the server does not accept; some clients send them with each request.
const UPGRADE_OFFERS: &[&str] = &[
    "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n",
    "connection: upgrade\r\n",
    "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n",
    "Upgrade: websocket\r\n",
    "UPGRADE: TLS/1.0\r\nCONNECTION: UPGRADE\r\n",
];

const FORM: &str = "Content-Type: application/x-www-form-urlencoded\r\n";

/// Returns a request with a body and its length.
fn with_body(line: &str, headers: &str, body: &str) -> String {
    let len = body.len();
    format!("{line} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len}\r\n\r\n{body}")
}

#[actix::test]
async fn an_upgrade_offer_is_ignored() {
    let member = Member::start(Limits::default()).await;
    for offer in UPGRADE_OFFERS {
        let mut client = Client::connect(member.clients).await;
        for (request, status) in [
            (with_body("PUT /v2/keys/a", &format!("{FORM}{offer}"), "value=1"), 2),
            (with_body("POST /v3/kv/range", offer, r#"{"key":"L2E="}"#), 2),
            (with_body("PUT /kv/b", offer, "1"), 2),
            (format!("GET /v2/keys/a HTTP/1.1\r\nHost: localhost\r\n{offer}\r\n"), 2),
            (format!("GET /none HTTP/1.1\r\nHost: localhost\r\n{offer}\r\n"), 4),
            (format!("GET /version HTTP/1.1\r\nHost: localhost\r\n{offer}\r\n"), 2),
        ] {
            client.send_bytes(request.as_bytes()).await;
            let response = client.read_response("").await;
            assert_eq!(response.status / 100, status, "{request}{response:?}");
            assert_eq!(response.header("Connection"), None, "{request}");
        }
    }
}

/// Scripts that use `nc` or socat close their sending side after the last request.
#[actix::test]
async fn a_half_closed_connection_gets_all_responses() {
    let member = Member::start(Limits::default()).await;
    let mut writer = Client::connect(member.clients).await;
    let filler = "x".repeat(200_000);
    for number in 0..20 {
        let form = format!("value={filler}");
        assert_eq!(
            writer.request("PUT", &format!("/v2/keys/large/{number}"), &form).await.status,
            201
        );
    }
    let put = |number: usize| with_body(&format!("PUT /v2/keys/{number}"), FORM, "value=1");
    let get = "GET /v2/keys/large?recursive=true HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let small = "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let many: String = (0..200).map(|number| put(number) + small + small).collect();
    let upload = with_body("PUT /kv/upload", "", &"x".repeat(1_000_000));
    for (requests, responses, bytes) in [
        (put(1000), 1, 0),
        (get.to_owned(), 1, 4_000_000),
        (upload, 1, 0),
        (many, 600, 0),
        (small.repeat(5000), 5000, 0),
        (format!("{get}{}", put(1001)), 2, 4_000_000),
    ] {
        let mut client = Client::connect(member.clients).await;
        client.send_bytes(requests.as_bytes()).await;
        client.half_close().await;
        let rest = client.read_rest().await;
        let beginning = &requests[..requests.len().min(100)];
        assert_eq!(rest.matches("HTTP/1.1 20").count(), responses, "{beginning}");
        assert!(rest.len() > bytes, "{beginning}");
    }
    assert_eq!(writer.request("GET", "/v2/keys/1001", "").await.status, 200);
}

/// A half-closed connection looks like one whose client is gone, so requests that wait for events
/// must end.
#[actix::test]
async fn watches_end_when_the_client_half_closes() {
    let member = Member::start(Limits::default()).await;
    let mut writer = Client::connect(member.clients).await;
    writer.request("PUT", "/v2/keys/a", "value=old").await;
    let watch = r#"{"create_request":{"key":"L2I="}}"#;
    let open_requests =
        || member.api.limits.class(callboard::service::limits::RequestClass::Held).used();
    for (request, expected) in [
        ("GET /v2/keys/b?wait=true HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(), "0\r\n\r\n"),
        ("GET /v2/keys/b?wait=true HTTP/1.0\r\n\r\n".to_owned(), "\r\n\r\n"),
        (
            "GET /v2/keys/b?wait=true&stream=true HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(),
            "0\r\n\r\n",
        ),
        // Events that have already happened are sent first.
        (
            "GET /v2/keys/a?wait=true&stream=true&waitIndex=1 HTTP/1.1\r\nHost: localhost\r\n\r\n"
                .to_owned(),
            "\"value\":\"old\"",
        ),
        ("GET /kv/b?wait HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(), "HTTP/1.1 408"),
        (
            "GET /kv/b HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n".to_owned(),
            "0\r\n\r\n",
        ),
        (with_body("POST /v3/watch", "", watch), "created"),
    ] {
        let mut client = Client::connect(member.clients).await;
        client.send_bytes(request.as_bytes()).await;
        client.half_close().await;
        let rest = client.read_rest().await;
        assert!(rest.contains(expected), "{request}{rest}");
    }
    let freed = async {
        while open_requests() > 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, freed).await.expect("no open requests");
    member.wait_for_watchers(0).await;
}

#[actix::test]
async fn http_1_0_clients_get_unchunked_bodies() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.clients).await;
    for _ in 0..2 {
        client.send_bytes(b"GET /version HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n").await;
        let response = client.read_response("GET").await;
        assert_eq!(response.header("Connection"), Some("keep-alive"));
        assert!(response.body.contains("etcdserver"), "{response:?}");
    }
    let mut client = Client::connect(member.clients).await;
    client.send_bytes(b"GET /version HTTP/1.0\r\n\r\n").await;
    assert!(client.read_rest().await.ends_with('}'), "the connection ends with the body");
    let mut client = Client::connect(member.clients).await;
    client.send_bytes(b"POST /v2/keys/queue?value=1 HTTP/1.0\r\n\r\n").await;
    assert!(client.read_rest().await.contains(" 201 "), "a request without a body is complete");

    for keep in ["", "Connection: keep-alive\r\n"] {
        let mut client = Client::connect(member.clients).await;
        let watch = format!("GET /v2/keys/a?wait=true HTTP/1.0\r\n{keep}\r\n");
        client.send_bytes(watch.as_bytes()).await;
        let head = client.read_head().await;
        assert_eq!((head.header("Transfer-Encoding"), head.header("Connection")), (None, None));
        member.wait_for_watchers(1).await;
        Client::connect(member.clients).await.request("PUT", "/v2/keys/a", "value=1").await;
        let body = client.read_rest().await;
        assert!(body.starts_with(r#"{"action":"set""#) && body.ends_with("}\n"), "{body}");
    }
}

/// nginx buffers a response unless a header forbids it.
#[actix::test]
async fn streams_forbid_proxies_to_buffer_them() {
    let member = Member::start(Limits::default()).await;
    // A member without data rejects event streams.
    Client::connect(member.clients).await.request("PUT", "/v2/keys/a", "value=1").await;
    let watch = with_body("POST /v3/watch", "", r#"{"create_request":{"key":"L2I="}}"#);
    for (request, expected) in [
        ("GET /v2/keys/b?wait=true HTTP/1.1\r\nHost: localhost\r\n\r\n", Some("no")),
        ("GET /v2/keys/b?wait=true&stream=true HTTP/1.0\r\n\r\n", Some("no")),
        ("GET /kv/b HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n", Some("no")),
        (&watch, Some("no")),
        ("GET /v2/keys HTTP/1.1\r\nHost: localhost\r\n\r\n", None),
    ] {
        let mut client = Client::connect(member.clients).await;
        client.send_bytes(request.as_bytes()).await;
        assert_eq!(client.read_head().await.header("X-Accel-Buffering"), expected, "{request}");
    }
}

/// Each request is sent twice on one connection. The statuses are those of etcd 3.4, except for
/// empty lines before a request, which etcd accepts only sometimes.
#[actix::test]
async fn unusual_requests_get_a_response() {
    let member = Member::start(Limits::default()).await;
    for (request, status) in [
        ("CONNECT 127.0.0.1:2379 HTTP/1.1\r\nHost: localhost\r\n\r\n", 404),
        ("CONNECT /v2/keys HTTP/1.1\r\nHost: localhost\r\n\r\n", 405),
        ("OPTIONS * HTTP/1.1\r\nHost: localhost\r\n\r\n", 200),
        ("NONSENSE /v2/keys HTTP/1.1\r\nHost: localhost\r\n\r\n", 405),
        ("NONSENSE /version HTTP/1.1\r\nHost: localhost\r\n\r\n", 405),
        ("GET http://other.localhost/v2/keys HTTP/1.1\r\nHost: localhost\r\n\r\n", 200),
        ("GET /version HTTP/1.1\nHost: x\n\n", 200),
        ("\r\n\r\nGET /version HTTP/1.1\r\nHost: localhost\r\n\r\n", 200),
        ("GET /version HTTP/1.1\r\nHost: localhost\r\nX-A: b\r\n  folded\r\n\r\n", 200),
        ("GET /v2/keys HTTP/1.1\r\nHost: \r\n\r\n", 200),
        (
            "GET /version HTTP/1.1\r\nHost: localhost\r\nContent-Type: a/b\r\nContent-Type: a/b\r\n\r\n",
            200,
        ),
        ("GET /version HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n\r\n", 200),
    ] {
        let mut client = Client::connect(member.clients).await;
        for _ in 0..2 {
            client.send_bytes(request.as_bytes()).await;
            assert_eq!(client.read_response("").await.status, status, "{request}");
        }
    }
}

#[actix::test]
async fn different_requests_may_arrive_in_one_packet() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.clients).await;
    let get = "GET /v2/keys/a HTTP/1.1\r\nHost: localhost\r\n";
    let expecting = format!("{FORM}Expect: 100-continue\r\n");
    let requests = [
        &with_body("PUT /v2/keys/a", FORM, "value=1"),
        "HEAD /v2/keys/a HTTP/1.1\r\nHost: localhost\r\n\r\n",
        &format!("{get}\r\n"),
        &with_body("PUT /v2/keys/a", &expecting, "value=2"),
        &format!("{get}Connection: close\r\n\r\n"),
        &with_body("PUT /v2/keys/a", FORM, "value=never"),
    ];
    client.send_bytes(requests.concat().as_bytes()).await;
    assert_eq!(client.read_response("PUT").await.status, 201);
    let head = client.read_response("HEAD").await;
    assert_eq!((head.status, head.header("Connection")), (200, None));
    assert!(client.read_response("GET").await.body.contains(r#""value":"1""#));
    assert_eq!(client.read_response("PUT").await.status, 100);
    let put = client.read_response("PUT").await;
    assert_eq!((put.status, put.header("Connection")), (200, None));
    let last = client.read_response("GET").await;
    assert_eq!(last.header("Connection"), Some("close"));
    assert!(last.body.contains(r#""value":"2""#));
    assert!(client.is_closed().await);
    let mut client = Client::connect(member.clients).await;
    assert!(client.request("GET", "/v2/keys/a", "").await.body.contains(r#""value":"2""#));
}

/// An unused body is read only up to the request size limit.
#[actix::test]
async fn an_endless_body_closes_the_connection() {
    const MIB: usize = 1 << 20;
    let member = Member::start(Limits::default()).await;
    for line in ["GET /version", "DELETE /v2/keys/none", "PUT /kv/a", "POST /v3/kv/none"] {
        let mut client = Client::connect(member.clients).await;
        let head =
            format!("{line} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n");
        client.send_bytes(head.as_bytes()).await;
        let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
        let mut sent = 0;
        while client.try_send_bytes(chunk.as_bytes()).await {
            sent += chunk.len();
            // Past the limit, only the socket buffers accept data. Linux grows them up to 36 MiB.
            assert!(sent < 64 * MIB, "{line}");
        }
        assert_eq!(client.read_head().await.header("Connection"), Some("close"), "{line}");
    }
}

#[actix::test]
async fn an_announced_body_that_is_too_long_is_rejected_at_once() {
    let member = Member::start(Limits::default()).await;
    for (line, status) in [("GET /version", 200), ("PUT /v2/keys/a", 400), ("PUT /kv/a", 413)] {
        let mut client = Client::connect(member.clients).await;
        let headers = "Expect: 100-continue\r\nContent-Length: 7000000000\r\n";
        client
            .send_bytes(
                format!("{line} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\nvalue=").as_bytes(),
            )
            .await;
        // A server that waited for the body would do so for at least 5 seconds.
        let response =
            timeout(Duration::from_secs(4), client.read_response("")).await.expect("no delay");
        assert_eq!(
            (response.status, response.header("Connection")),
            (status, Some("close")),
            "{line}"
        );
        assert!(client.is_closed().await);
    }
}
