//! Fuzzes the HTTP parsers: protocol detection, request targets, gRPC request headers, and the
//! query and headers of `/kv`.

use std::{
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use actix_http::header::{HeaderMap, HeaderName, HeaderValue};

use callboard::{
    http::{
        grpc::metadata::Metadata,
        path::escape,
        rest::{self, conditions::Conditions, params::Params},
        server::{
            framing::RequestRewriter,
            protocol::{self, Protocol},
            stream::ClientStream,
        },
    },
    service::auth::{LastCredential, certificate::ClientInfo},
};
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use super::{Input, chunk, chunks};

/// A stream that returns at most the given number of bytes per read.
struct ChunkedReader<'a>(&'a [u8], usize);

impl AsyncRead for ChunkedReader<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let len = self.0.len().min(self.1).min(buf.remaining());
        let (returned, remaining) = self.0.split_at(len);
        buf.put_slice(returned);
        self.0 = remaining;
        Poll::Ready(Ok(()))
    }
}

fn detect_protocol(bytes: &[u8], read_size: usize) -> Option<(Protocol, Vec<u8>)> {
    let reading = async {
        let (protocol, mut opened) = protocol::read(ChunkedReader(bytes, read_size)).await.ok()?;
        let mut all = Vec::new();
        opened.read_to_end(&mut all).await.ok()?;
        Some((protocol, all))
    };
    reading.now_or_never().flatten()
}

/// Returns the bytes that reach the HTTP parser if each request gets its response as soon as the
/// next request is waiting.
fn read_all(bytes: &[u8], read_size: usize) -> Vec<u8> {
    let mut all = Vec::new();
    let mut stream = ClientStream::new(ChunkedReader(bytes, read_size), usize::MAX);
    let state = Rc::clone(stream.state());
    loop {
        match stream.read_buf(&mut all).now_or_never() {
            None => state.count_response(false),
            Some(read) => {
                if read.expect("a stream that never fails") == 0 {
                    return all;
                }
            }
        }
    }
}

/// Checks that the detected protocol, the forwarded bytes and the escaped targets do not depend on
/// how the input is split into reads.
pub fn opening(data: &[u8]) {
    let full = detect_protocol(data, usize::MAX);
    assert_eq!(full, detect_protocol(data, 1), "the result must not depend on the read size");
    assert_eq!(full.is_none(), data.is_empty());
    if let Some((_, all)) = full {
        assert_eq!(all, data, "all bytes must be forwarded");
    }
    let full = read_all(data, usize::MAX);
    for read_size in [1, 7] {
        assert_eq!(full, read_all(data, read_size), "the result must not depend on the read size");
    }
    _ = RequestRewriter::new(data.len()).next(data, 0);
    let escaped = escape(data).into_owned();
    assert_eq!(escape(&escaped), &escaped[..], "escaping must be idempotent");
}

pub fn opening_seeds() -> Vec<Vec<u8>> {
    [
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"[..],
        b"GET /v2/keys/\xc3\xa9 HTTP/1.1\r\nHost: a\r\n\r\nGET /\"x HTTP/1.1\r\n\r\n",
        b"PUT /v2/keys/a HTTP/1.1\r\nContent-Length: 7\r\n\r\nvalue=1GET / HTTP/1.1\r\n\r\n",
        b"POST /a|b HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\nabc\r\n0\r\nA: b\r\n\r\nGET /^ HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\n\rxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx: x\r\n\r\nGET /\xff H\r\n\r\n",
        b"PUT / HTTP/1.1\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ]
    .map(<[u8]>::to_vec)
    .to_vec()
}

/// Parses a query followed by header name and value pairs.
pub fn plain(data: &[u8]) {
    let mut input = Input(data);
    if let Ok(params) = Params::parse(&input.text()) {
        _ = params.allow_only(&["prefix", "limit"]);
    }
    _ = rest::patch_body::count_keys(data, 128);
    _ = rest::patch_body::parse(data);
    _ = rest::is_key(input.chunk());
    let mut headers = HeaderMap::new();
    let mut request = http::Request::builder().method("POST");
    while !input.is_empty() {
        let (name, value) = (input.byte(), input.chunk());
        let Ok(header_value) = HeaderValue::from_bytes(value) else { continue };
        let name = HEADER_NAMES[usize::from(name) % HEADER_NAMES.len()];
        headers.append(HeaderName::from_static(name), header_value);
        request = request.header(name, value);
    }
    if let Ok(conditions) = Conditions::parse(&headers) {
        _ = conditions.compares(&"k".into(), conditions.newest_match());
        _ = (conditions.matches(Some(7)), conditions.matches(None), conditions.is_not_modified(7));
    }
    if let Ok(request) = request.body(()) {
        _ = Metadata::read(
            &request.into_parts().0,
            &ClientInfo::default(),
            &LastCredential::default(),
        );
    }
}

const HEADER_NAMES: [&str; 8] = [
    "if-match",
    "if-none-match",
    "content-type",
    "grpc-timeout",
    "grpc-encoding",
    "token",
    "authorization",
    "hasleader",
];

pub fn plain_seeds() -> Vec<Vec<u8>> {
    let head = |query: &str, path: &str| chunks(&[], [query.as_bytes(), path.as_bytes()]);
    let header = |name: u8, value: &str| [&[name][..], &chunk(value)].concat();
    let grpc = [header(2, "application/grpc+proto; a=b"), header(3, "5000m"), header(4, "gzip")];
    vec![
        br#"{"a": 1.10, "b": null, "c": {"value_base64": "/w==", "mod_revision": 7}}"#.to_vec(),
        [head("prefix&limit=10&after=a%20b&rev=3", "/kv/a"), header(0, "\"7\", \"8\"")].concat(),
        [head("wait=true&since=3&list", "/kv"), header(1, "W/\"7\""), header(0, "*")].concat(),
        [head("", "/kv/%"), grpc.concat(), header(6, "Bearer x.y.z")].concat(),
    ]
}
