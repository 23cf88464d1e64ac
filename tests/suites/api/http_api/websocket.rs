//! The JSON gateway over a WebSocket, with frames as a browser sends them.

use std::{net::SocketAddr, time::Duration};

use actix_http::ws::{Codec, Frame, Item, Message};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::BytesMut;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::{
    client::{Client, TIMEOUT},
    member::{Limits, Member},
};

/// Returns the request that opens a WebSocket.
pub fn handshake(target: &str, headers: &str) -> String {
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13";
    let key = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n{upgrade}\r\n{key}\r\n{headers}\r\n")
}

struct Socket {
    stream: TcpStream,
    codec: Codec,
    read: BytesMut,
}

impl Socket {
    async fn open(to: SocketAddr, target: &str) -> Socket {
        let mut stream = TcpStream::connect(to).await.unwrap();
        stream.write_all(handshake(target, "").as_bytes()).await.unwrap();
        let mut socket = Socket {
            stream,
            codec: Codec::new().max_size(1 << 20).client_mode(),
            read: BytesMut::new(),
        };
        let head = loop {
            if let Some(rest) = socket.read.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break socket.read.split_to(rest + 4);
            }
            socket.read_more().await;
        };
        let head = String::from_utf8_lossy(&head).to_lowercase();
        assert!(head.starts_with("http/1.1 101 "), "{head}");
        assert!(head.contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo="), "{head}");
        socket
    }

    async fn read_more(&mut self) {
        let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.read)).await;
        assert!(read.expect("bytes in time").unwrap() > 0, "the connection has ended");
    }

    async fn send(&mut self, message: Message) {
        let mut out = BytesMut::new();
        self.codec.encode(message, &mut out).unwrap();
        self.stream.write_all(&out).await.unwrap();
    }

    async fn send_json(&mut self, message: &Value) {
        self.send(Message::Text(message.to_string().into())).await;
    }

    async fn next_frame(&mut self) -> Frame {
        loop {
            if let Some(frame) = self.codec.decode(&mut self.read).unwrap() {
                return frame;
            }
            self.read_more().await;
        }
    }

    async fn next_json(&mut self) -> Value {
        match self.next_frame().await {
            Frame::Text(text) => serde_json::from_slice(&text).unwrap(),
            other => panic!("{other:?} is not text"),
        }
    }
}

fn key(key: &str) -> Value {
    json!({ "key": STANDARD.encode(key) })
}

#[actix::test]
async fn a_unary_call_gets_one_response_and_the_socket_closes() {
    let member = Member::start(Limits::default()).await;
    let mut socket = Socket::open(member.clients, "/v3/kv/put").await;
    let put = json!({ "key": STANDARD.encode("/a"), "value": STANDARD.encode("1") }).to_string();
    let (first, rest) = put.split_at(10);
    socket.send(Message::Continuation(Item::FirstText(first.to_owned().into()))).await;
    socket.send(Message::Ping("p".into())).await; // control frames may come between fragments
    socket.send(Message::Continuation(Item::Last(rest.to_owned().into()))).await;
    assert_eq!(socket.next_frame().await, Frame::Pong("p".into()));
    assert_eq!(socket.next_json().await["header"]["revision"], "2");
    assert!(matches!(socket.next_frame().await, Frame::Close(Some(_))));

    let mut socket = Socket::open(member.clients, "/v3/kv/range").await;
    socket.send_json(&key("/a")).await;
    assert_eq!(socket.next_json().await["kvs"][0]["value"], STANDARD.encode("1"));

    let mut socket = Socket::open(member.clients, "/v3/kv/range").await;
    socket.send(Message::Text("nonsense".into())).await;
    assert_eq!(socket.next_json().await["code"], 3);
    assert!(matches!(socket.next_frame().await, Frame::Close(Some(_))));
}

#[actix::test]
async fn a_watch_accepts_requests_and_sends_events_until_it_is_closed() {
    let member = Member::start(Limits::default()).await;
    let mut socket = Socket::open(member.clients, "/v3/watch").await;
    for watch in ["/a", "/b"] {
        socket.send_json(&json!({ "create_request": key(watch) })).await;
        assert_eq!(socket.next_json().await["result"]["created"], true);
    }
    let mut client = Client::connect(member.clients).await;
    for path in ["/b", "/a"] {
        client.request("PUT", &format!("/v2/keys{path}"), "value=1").await;
        let event = socket.next_json().await;
        assert_eq!(event["result"]["events"][0]["kv"]["key"], STANDARD.encode(path), "{event}");
    }
    socket.send(Message::Ping("there?".into())).await;
    assert_eq!(socket.next_frame().await, Frame::Pong("there?".into()));
    socket.send(Message::Close(None)).await;
    assert!(matches!(socket.next_frame().await, Frame::Close(_)));
    let ended = timeout(TIMEOUT, socket.stream.read_buf(&mut socket.read)).await;
    assert_eq!(ended.expect("no timeout").unwrap(), 0);
}

#[actix::test]
async fn invalid_handshakes_and_frames_close_the_connection() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.clients).await;
    let old_version = handshake("/v3/watch", "").replace("Version: 13", "Version: 8");
    client.send_bytes(old_version.as_bytes()).await;
    assert_eq!(client.read_response("GET").await.status, 400);
    for nonsense in [&b"\xff\xff\xff\xff\xff\xff"[..], b"\x81\x05hello"] {
        let mut socket = Socket::open(member.clients, "/v3/watch").await;
        socket.stream.write_all(nonsense).await.unwrap();
        let mut rest = Vec::new();
        let ended = timeout(Duration::from_secs(10), socket.stream.read_to_end(&mut rest)).await;
        ended.expect("the connection closes without waiting for more").unwrap();
    }
}

#[actix::test]
async fn a_long_response_is_one_message_in_fragments() {
    let member = Member::start(Limits::default()).await;
    let value = STANDARD.encode(vec![7; 50_000]);
    for number in 0..25 {
        let mut socket = Socket::open(member.clients, "/v3/kv/put").await;
        socket.send_json(&json!({ "key": STANDARD.encode([1, number]), "value": value })).await;
        socket.next_json().await;
    }
    let mut socket = Socket::open(member.clients, "/v3/kv/range").await;
    socket.send_json(&json!({ "key": "AA==", "range_end": "AA==" })).await;
    let mut text = Vec::new();
    loop {
        match socket.next_frame().await {
            Frame::Continuation(Item::FirstText(part) | Item::Continue(part)) => text.extend(part),
            Frame::Continuation(Item::Last(part)) => break text.extend(part),
            other => panic!("{other:?} is not a fragment"),
        }
    }
    assert_eq!(serde_json::from_slice::<Value>(&text).unwrap()["kvs"][24]["value"], value);
}
