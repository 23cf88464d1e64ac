//! Malformed requests: the server responds or closes the connection, and keeps working.

use super::{
    client::Client,
    member::{Limits, Member},
    websocket::handshake,
};

#[actix::test]
async fn malformed_requests_do_no_harm() {
    let member = Member::start(Limits::default()).await;
    let long = "x".repeat(200_000);
    let inputs: Vec<Vec<u8>> = vec![
        b"\r\n\r\n".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        b"GET /v2/keys/\xff\xfe HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        b"GET * HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        b"GET /v2/keys/a b HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        b"PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\n".to_vec(),
        b"PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999999999999\r\n\r\n".to_vec(),
        b"PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n".to_vec(),
        b"PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n"
            .to_vec(),
        format!("GET /v2/keys/{long} HTTP/1.1\r\nHost: localhost\r\n\r\n").into_bytes(),
        format!("GET /v2/keys HTTP/1.1\r\nHost: localhost\r\nX-Long: {long}\r\n\r\n").into_bytes(),
        format!("GET /v2/keys HTTP/1.1\r\nHost: localhost\r\n{}\r\n", "A: b\r\n".repeat(500)).into_bytes(),
    ];
    for bytes in inputs {
        let mut client = Client::connect(member.clients).await;
        client.send_bytes(&bytes).await;
        drop(client);
    }
    let mut client = Client::connect(member.clients).await;
    let response = client.request("GET", "/v2/keys", "").await;
    assert_eq!(response.header("X-Etcd-Index"), Some("1"), "nothing was written");
}

#[actix::test]
async fn several_requests_may_arrive_in_one_packet() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.clients).await;
    let put = "PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let get = "GET /v2/keys/a HTTP/1.1\r\nHost: localhost\r\n\r\n";
    client.send_bytes(format!("{put}{get}{get}").as_bytes()).await;
    assert_eq!(client.read_response("PUT").await.status, 201);
    assert_eq!(client.read_response("GET").await.status, 200);
    assert_eq!(client.read_response("GET").await.status, 200);
}

#[actix::test]
async fn an_unexpected_body_does_not_close_the_connection() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.clients).await;
    let response = client.request("DELETE", "/v2/keys/none", "recursive=nonsense").await;
    assert_eq!(response.status, 404);
    assert_eq!(response.header("Connection"), None);
    assert_eq!(client.request("GET", "/v2/keys", "x").await.status, 200);
}

/// The handshake of a `WebSocket` has no end of body to wait for, so routes without `WebSocket`
/// support must respond immediately.
#[actix::test]
async fn a_websocket_handshake_elsewhere_gets_a_response_at_once() {
    let member = Member::start(Limits::default()).await;
    for (target, status) in [("/version", 200), ("/v2/keys", 200), ("/v3/none", 404)] {
        let mut client = Client::connect(member.clients).await;
        client.send_bytes(handshake(target, "").as_bytes()).await;
        assert_eq!(client.read_response("GET").await.status, status, "{target}");
    }
}
