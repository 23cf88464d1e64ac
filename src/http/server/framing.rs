//! Tracks HTTP/1 request boundaries in a connection's byte stream, and rewrites request heads that
//! etcd accepts but the actix-http parser rejects or misinterprets:
//!
//! - Targets with unescaped bytes: `curl http://…/v2/keys/ä`.
//! - Upgrade offers for unsupported protocols (`Upgrade: h2c`, or a proxy's `Connection: upgrade`).
//!   These are removed, because the parser would close the connection.
//! - Folded header lines, and HTTP/1.0 POST requests without a body.
//! - A repeated `Content-Length` or `Content-Type`. As in Go, the first one counts.
//! - An empty `Host`, which Go sends if the URL's host is the path of a Unix socket.
//! - `CONNECT`, for which the parser expects an unbounded body.
//!
//! The parser encodes a response according to the request it read most recently. A request is
//! therefore held here until all earlier ones have received responses, unless it is of the same
//! `Kind` and has no body.
//!
//! If a head is ambiguous or invalid, the state becomes `Lost`: the rest of the connection is
//! passed through unchanged and validated only by the parser. A wrong guess therefore never
//! modifies a body.

use crate::http::server::head::{
    Head, Kind, Length, is_method, parse_number, unfold, without_return,
};

/// Maximum size of a head, which is buffered until complete. The parser has the same limit.
const HEAD_BYTES_MAX: usize = 128 * 1024;
/// Maximum length of a line between body chunks.
const LINE_BYTES_MAX: usize = 4096;

/// The part of a request that the next byte belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ParserState {
    /// A head, or empty lines before it.
    Head,
    /// A body with this many bytes left.
    Body(u64),
    /// A chunk size line.
    ChunkSize,
    /// A chunk with this many bytes left, including the line break after it.
    Chunk(u64),
    /// A line after the last chunk.
    Trailer,
    /// The connection's last request is complete; nothing follows.
    End,
    /// Unknown. Request boundaries are no longer tracked.
    Lost,
}

/// The next step in processing the input.
#[derive(Debug, PartialEq, Eq)]
pub enum FramingStep {
    /// Pass this many bytes to the parser unchanged.
    Pass(usize),
    /// Replace this many bytes with the given ones.
    Replace(usize, Vec<u8>),
    /// Discard this many bytes.
    Skip(usize),
    /// Call again when more bytes have arrived.
    Incomplete,
    /// Call again once earlier requests have received responses.
    Wait,
}

/// Tracks the requests on one connection. See the module documentation.
#[derive(Debug)]
pub struct RequestRewriter {
    state: ParserState,
    /// Number of bytes of an incomplete head already scanned for its end.
    searched: usize,
    /// Number of request heads passed to the parser.
    begun: u64,
    /// The kind of the most recent request passed to the parser.
    kind: Kind,
    /// Maximum body size that any handler reads.
    body_bytes_max: u64,
}

impl RequestRewriter {
    /// Creates a rewriter for a new connection. `body_bytes_max` is the maximum body size that any
    /// handler reads.
    pub fn new(body_bytes_max: usize) -> RequestRewriter {
        let body_bytes_max = body_bytes_max as u64;
        RequestRewriter {
            state: ParserState::Head,
            searched: 0,
            begun: 0,
            kind: Kind::default(),
            body_bytes_max,
        }
    }

    /// Returns the number of complete requests passed to the parser, or `None` if the state is
    /// `Lost`. Each receives a response even if the client sends nothing more.
    pub fn complete(&self) -> Option<u64> {
        (self.state != ParserState::Lost).then(|| self.begun - u64::from(self.is_in_body()))
    }

    /// Whether the last request received its response (as counted by `answered`) before its body
    /// was complete.
    pub fn is_answered_early(&self, answered: u64) -> bool {
        self.is_in_body() && answered >= self.begun
    }

    /// Whether the next byte belongs to a body.
    pub fn is_in_body(&self) -> bool {
        matches!(
            self.state,
            ParserState::Body(_)
                | ParserState::ChunkSize
                | ParserState::Chunk(_)
                | ParserState::Trailer
        )
    }

    /// Returns the number of bytes remaining in the body or chunk.
    pub fn body_bytes_left(&self) -> u64 {
        if let ParserState::Body(left) | ParserState::Chunk(left) = self.state { left } else { 0 }
    }

    /// Signals the end of input. The next call to `next` rescans an incomplete head from the start.
    pub fn end(&mut self) {
        self.searched = 0;
    }

    /// Decides how to handle the next bytes and advances past them. After `Incomplete` or `Wait`,
    /// the same bytes must be passed again. `answered` is the number of responses so far.
    pub fn next(&mut self, bytes: &[u8], answered: u64) -> FramingStep {
        match self.state {
            ParserState::Head => self.head(bytes, answered),
            ParserState::Body(left) => {
                let consumed = left.min(bytes.len() as u64);
                self.state = if consumed == left {
                    self.state_after_request()
                } else {
                    ParserState::Body(left - consumed)
                };
                FramingStep::Pass(consumed as usize)
            }
            ParserState::Chunk(left) => {
                let consumed = left.min(bytes.len() as u64);
                self.state = if consumed == left {
                    ParserState::ChunkSize
                } else {
                    ParserState::Chunk(left - consumed)
                };
                FramingStep::Pass(consumed as usize)
            }
            ParserState::ChunkSize | ParserState::Trailer => {
                let Some(end) = bytes.iter().position(|&b| b == b'\n') else {
                    let is_size = self.state == ParserState::ChunkSize;
                    let is_broken = is_size && !bytes.first().is_some_and(u8::is_ascii_hexdigit);
                    return if is_broken || bytes.len() > LINE_BYTES_MAX {
                        self.stop_following(bytes)
                    } else {
                        FramingStep::Incomplete
                    };
                };
                let line = without_return(&bytes[..end]);
                self.state = match self.state {
                    ParserState::ChunkSize => chunk_size(line),
                    _ if line.is_empty() => self.state_after_request(),
                    state => state,
                };
                FramingStep::Pass(end + 1)
            }
            ParserState::End => FramingStep::Skip(bytes.len()),
            ParserState::Lost => FramingStep::Pass(bytes.len()),
        }
    }

    /// The state after the end of a request.
    fn state_after_request(&self) -> ParserState {
        if self.kind.is_last { ParserState::End } else { ParserState::Head }
    }

    fn stop_following(&mut self, bytes: &[u8]) -> FramingStep {
        self.state = ParserState::Lost;
        FramingStep::Pass(bytes.len())
    }

    fn head(&mut self, bytes: &[u8], answered: u64) -> FramingStep {
        let empty = bytes.iter().take_while(|b| matches!(b, b'\r' | b'\n')).count();
        if empty > 0 {
            return FramingStep::Skip(empty);
        }
        let is_resumed = self.searched > 0;
        let parsed = if is_resumed && !has_empty_line(&bytes[self.searched.saturating_sub(3)..]) {
            None
        } else {
            Head::parse(bytes)
        };
        let Some(parsed) = parsed else {
            self.searched = bytes.len();
            let is_http = is_resumed || begins_with_method(bytes);
            let is_too_long = bytes.len() >= HEAD_BYTES_MAX;
            return if is_too_long || !is_http {
                self.stop_following(bytes)
            } else {
                FramingStep::Incomplete
            };
        };
        self.searched = 0;
        let Ok(head) = parsed else { return self.stop_following(bytes) };
        if !head.is_folded {
            return self.pass_head(&head, bytes, head.len, answered);
        }
        let unfolded = unfold(&bytes[..head.len]);
        match Head::parse(&unfolded) {
            Some(Ok(unfolded_head)) => {
                self.pass_head(&unfolded_head, &unfolded, head.len, answered)
            }
            _ => self.stop_following(bytes),
        }
    }

    /// Passes a head to the parser, unless it must wait. `len` is its length as received.
    fn pass_head(&mut self, head: &Head, bytes: &[u8], len: usize, answered: u64) -> FramingStep {
        let has_body = !matches!(head.length, Length::Absent | Length::Bytes(0));
        let is_websocket = head.is_websocket;
        let must_wait = head.kind != self.kind || has_body || is_websocket;
        if must_wait && answered < self.begun {
            return FramingStep::Wait;
        }
        self.begun += 1;
        self.kind = head.kind;
        self.state = match head.length {
            _ if is_websocket => ParserState::Lost, // WebSocket frames follow
            Length::Absent | Length::Bytes(0) => self.state_after_request(),
            Length::Bytes(bytes) => ParserState::Body(bytes),
            Length::Chunked => ParserState::ChunkSize,
        };
        // The client is waiting for "100 Continue" but must get an error instead, so hide `Expect`
        // from the parser.
        let is_rejected = matches!(head.length, Length::Bytes(len) if len > self.body_bytes_max);
        let drops_expect = head.is_expecting && (!has_body || is_rejected);
        if head.needs_rewrite || drops_expect || len != head.len {
            return FramingStep::Replace(len, head.rewrite(&bytes[..head.len], drops_expect));
        }
        FramingStep::Pass(len)
    }
}

/// Whether the bytes contain an empty line.
fn has_empty_line(bytes: &[u8]) -> bool {
    let breaks = bytes.iter().enumerate().filter(|(_, b)| **b == b'\n');
    breaks
        .map(|(at, _)| &bytes[at + 1..])
        .any(|rest| rest.starts_with(b"\n") || rest.starts_with(b"\r\n"))
}

/// Whether the bytes can be the beginning of a request.
fn begins_with_method(bytes: &[u8]) -> bool {
    bytes.split(|&b| b == b' ').next().is_some_and(is_method)
}

fn chunk_size(line: &[u8]) -> ParserState {
    let size = line.split(|&b| b == b';').next().unwrap_or_default();
    match parse_number(size.trim_ascii(), 16) {
        Some(0) => ParserState::Trailer,
        Some(size) => size.checked_add(2).map_or(ParserState::Lost, ParserState::Chunk),
        None => ParserState::Lost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds `input` in chunks of `size` bytes, responding to each request immediately. Returns
    /// what the parser receives and the number of complete requests.
    fn parser_input(input: &[u8], size: usize) -> (Vec<u8>, Option<u64>) {
        let mut rewriter = RequestRewriter::new(100);
        let (mut held, mut out) = (Vec::new(), Vec::new());
        for chunk in input.chunks(size) {
            held.extend_from_slice(chunk);
            while !held.is_empty() {
                let (consumed, new_bytes) = match rewriter.next(&held, rewriter.begun) {
                    FramingStep::Pass(len) => (len, held[..len].to_vec()),
                    FramingStep::Replace(len, new_bytes) => (len, new_bytes),
                    FramingStep::Skip(len) => (len, Vec::new()),
                    FramingStep::Incomplete => break,
                    FramingStep::Wait => panic!("all requests have been answered"),
                };
                held.drain(..consumed);
                out.extend(new_bytes);
            }
        }
        (out, rewriter.complete())
    }

    const PUT: &str = "PUT /é HTTP/1.1\r\nHost: é\r\nContent-Length: 14\r\n\r\nGET /é <>`#\r\n\n";
    const CHUNKED: &str = "POST /<a> HTTP/1.1\r\ntransfer-encoding: Chunked\r\n\r\n\
                           7;x=é\r\nGET /é\r\n1\r\n<\r\n0\r\nTrailer: é\r\n\r\n";
    const GET: &str = "GET /a#b?c=\"é\" HTTP/1.1\r\nHost: x\r\n\r\n";

    #[test]
    fn only_targets_are_escaped_in_chunks_of_any_size() {
        let input = [PUT, CHUNKED, GET, GET].concat();
        let put = PUT.replacen("/é", "/%C3%A9", 1);
        let put = &put[..put.len() - 1]; // without the empty line after it
        let chunked = CHUNKED.replacen("/<a>", "/%3Ca%3E", 1);
        let get = GET.replacen("/a#b?c=\"é\"", "/a%23b?c=%22%C3%A9%22", 1);
        let expected = [put, &chunked, &get, &get].concat();
        for size in 1..=input.len() {
            let (out, complete) = parser_input(input.as_bytes(), size);
            assert_eq!(String::from_utf8_lossy(&out), expected, "in chunks of {size}");
            assert_eq!(complete, Some(4), "in chunks of {size}");
        }
    }

    /// Heads as sent by clients, and as passed to the parser (`None`: unchanged).
    #[test]
    fn heads_are_rewritten_for_the_parser() {
        for (head, expected) in [
            ("GET / HTTP/1.1\r\nHost: x\r\n\r\n", None),
            ("GET / HTTP/1.1\nHost: x\n\n", None),
            ("\r\n\nGET / HTTP/1.1\r\nA: b\r\n\r\n", Some("GET / HTTP/1.1\r\nA: b\r\n\r\n")),
            (
                "GET / HTTP/1.1\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n\
                 HTTP2-Settings: AAMAAABk\r\nA: b\r\n\r\n",
                Some("GET / HTTP/1.1\r\nA: b\r\n\r\n"),
            ),
            ("GET / HTTP/1.1\r\nconnection: upgrade\r\n\r\n", Some("GET / HTTP/1.1\r\n\r\n")),
            (
                "GET / HTTP/1.0\r\nCONNECTION: Keep-Alive,UPGRADE\r\nupgrade: TLS/1.0\r\n\r\n",
                Some("GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n"),
            ),
            (
                "POST /v3/watch HTTP/1.1\r\nUpgrade: websocket\r\nContent-Length: 0\r\n\r\n",
                Some("POST /v3/watch HTTP/1.1\r\nContent-Length: 0\r\n\r\n"),
            ),
            (
                "GET / HTTP/1.1\r\nA: b\r\n  c\r\n\td\r\nHost: x\r\n\r\n",
                Some("GET / HTTP/1.1\r\nA: b c d\r\nHost: x\r\n\r\n"),
            ),
            (
                "PUT / HTTP/1.1\r\nContent-Length: 0\r\ncontent-length: 0\r\n\r\n",
                Some("PUT / HTTP/1.1\r\nContent-Length: 0\r\n\r\n"),
            ),
            (
                "PUT / HTTP/1.1\r\nContent-Type: a/b\r\ncontent-type: c/d\r\n\r\n",
                Some("PUT / HTTP/1.1\r\nContent-Type: a/b\r\n\r\n"),
            ),
            ("GET / HTTP/1.1\r\nhost: \r\n\r\n", Some("GET / HTTP/1.1\r\nHost: :\r\n\r\n")),
            ("POST / HTTP/1.0\r\n\r\n", Some("POST / HTTP/1.0\r\nContent-Length: 0\r\n\r\n")),
            ("CONNECT a:1 HTTP/1.1\r\n\r\n", Some("connect a:1 HTTP/1.1\r\n\r\n")),
            ("GET / HTTP/1.1\r\nExpect: 100-continue\r\n\r\n", Some("GET / HTTP/1.1\r\n\r\n")),
        ] {
            for size in [1, 7, head.len()] {
                let (out, complete) = parser_input(head.as_bytes(), size);
                assert_eq!(String::from_utf8_lossy(&out), expected.unwrap_or(head), "by {size}");
                assert_eq!(complete, Some(1), "{head}");
            }
        }
    }

    #[test]
    fn expect_is_passed_on_if_the_body_is_not_too_long() {
        for (len, is_asked) in [(100, true), (101, false)] {
            let head =
                format!("PUT / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: {len}\r\n\r\n");
            let (out, _) = parser_input(head.as_bytes(), head.len());
            assert_eq!(String::from_utf8_lossy(&out).contains("Expect"), is_asked, "{len}");
        }
    }

    #[test]
    fn plain_requests_are_not_copied() {
        let mut rewriter = RequestRewriter::new(100);
        let get = b"GET /a%20b HTTP/1.1\r\nHost: x\r\n\r\n";
        assert_eq!(rewriter.next(get, 0), FramingStep::Pass(get.len()));
        assert_eq!(rewriter.state, ParserState::Head);
    }

    #[test]
    fn a_request_of_another_kind_waits_for_earlier_responses() {
        const PLAIN: &str = "GET / HTTP/1.1\r\n\r\n";
        for (next, must_wait) in [
            (PLAIN, false),
            ("DELETE /a HTTP/1.1\r\nHost: x\r\n\r\n", false),
            ("HEAD / HTTP/1.1\r\n\r\n", true),
            ("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", true),
            ("GET / HTTP/1.1\r\nConnection: close\r\n\r\n", true),
            ("PUT / HTTP/1.1\r\nContent-Length: 1\r\n\r\n", true),
            ("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", true),
            ("GET /v3/watch HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n", true),
        ] {
            let mut rewriter = RequestRewriter::new(100);
            assert_eq!(rewriter.next(PLAIN.as_bytes(), 0), FramingStep::Pass(PLAIN.len()));
            assert_eq!(rewriter.next(next.as_bytes(), 0) == FramingStep::Wait, must_wait, "{next}");
            if must_wait {
                assert_ne!(rewriter.next(next.as_bytes(), 1), FramingStep::Wait, "{next}");
            }
        }
    }

    #[test]
    fn bytes_after_the_last_request_are_dropped() {
        for last in ["GET / HTTP/1.1\r\nConnection: close\r\n\r\n", "GET / HTTP/1.0\r\n\r\n"] {
            let (out, _) = parser_input(format!("{last}{GET}").as_bytes(), 7);
            assert_eq!(String::from_utf8_lossy(&out), last);
        }
    }

    #[test]
    fn ambiguous_heads_pass_unchanged() {
        let long = format!("GET / HTTP/1.1\r\nA: {}", "x".repeat(HEAD_BYTES_MAX));
        for head in [
            "GET / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
            "GET / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
            "GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n",
            "GET / HTTP/1.1\r\nContent-Length: +1\r\n\r\n",
            "GET / HTTP/1.1\r\nTransfer-Encoding: gzip\r\n\r\n",
            "GET / HTTP/1.1\r\nNonsense\r\n\r\n",
            "GET / HTTP/1.1\r\n folded\r\n\r\n",
            "GET / HTTP/1.1\r\nContent-Length: 1\r\n 2\r\n\r\n",
            "GET / HTTP/2\r\n\r\n",
            "GE\u{14} /é HTTP/1.1\r\n\r\n",
            "GET /a b HTTP/1.1\r\n\r\n",
            "GET /v3/watch HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
            "GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
            "GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
            "\u{16}\u{3}\u{1} /é ",
            &long,
        ] {
            let input = format!("{head}{GET}");
            let (out, complete) = parser_input(input.as_bytes(), 7);
            assert_eq!(out, input.as_bytes(), "{head}");
            assert_eq!(complete, None, "{head}");
        }
    }
}
