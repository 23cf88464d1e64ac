//! A client's request in the form in which the proxy keeps it and sends it to endpoints.

use std::{fmt::Display, io::Write as _, time::Duration};

use actix_http::{Method, RequestHead};
use bytes::Bytes;
use callboard_common::activity::SHARED_POLL_AGENT;
use tokio::time::Instant;

use super::{endpoint::client_number, headers, waiting::Waiting};
use crate::http::long_poll::TIMEOUT_MIN;

const VERSION: &[u8] = b" HTTP/1.1\r\n";
/// A poll that is sent within this time of its arrival keeps its `timeout`.
const PROMPT: Duration = Duration::from_millis(200);

/// A fully buffered request, which can be sent more than once.
#[derive(Clone, Debug)]
pub struct UpstreamRequest {
    pub method: Method,
    /// The target, the version, and the header lines from [`headers::encode`].
    text: Bytes,
    target_len: usize,
    /// The length of `text` up to the last header that affects a poll.
    poll_len: usize,
    pub body: Bytes,
    pub waiting: Waiting,
    arrived: Instant,
}

impl UpstreamRequest {
    pub fn new(head: &RequestHead, waiting: Waiting, body: Bytes) -> UpstreamRequest {
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let mut text = Vec::with_capacity(target.len() + 256);
        text.extend_from_slice(target.as_bytes());
        text.extend_from_slice(VERSION);
        let poll_len = headers::encode(head, &mut text);
        UpstreamRequest {
            method: head.method.clone(),
            text: text.into(),
            target_len: target.len(),
            poll_len,
            body,
            waiting,
            arrived: Instant::now(),
        }
    }

    /// Whether the request changes nothing.
    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD | Method::OPTIONS)
    }

    /// Whether it can be sent again after an endpoint may have received it.
    pub fn is_repeatable(&self) -> bool {
        self.is_read() && self.waiting != Waiting::NextChange
    }

    fn path_and_query(&self) -> (&[u8], &[u8]) {
        let mut parts = self.text[..self.target_len].splitn(2, |byte| *byte == b'?');
        (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
    }

    pub fn path(&self) -> &[u8] {
        self.path_and_query().0
    }

    /// Returns the bytes that identical polls have in common.
    pub fn poll_key(&self) -> Bytes {
        self.text.slice(..self.poll_len)
    }

    /// Returns a number that selects the same endpoint for the successive polls of a group.
    pub fn poll_affinity(&self) -> u64 {
        let mut lines = self.text[self.target_len..self.poll_len].split(|byte| *byte == b'\n');
        client_number(&(self.path(), lines.find(|line| line.starts_with(b"authorization:"))))
    }

    /// Returns the poll without what is particular to its client, and marked as shared.
    pub fn for_several_clients(&self) -> UpstreamRequest {
        let mark = format!("user-agent: {SHARED_POLL_AGENT}\r\n");
        let text = [&self.text[..self.poll_len], mark.as_bytes()].concat().into();
        UpstreamRequest { text, ..self.clone() }
    }

    /// Returns the request with a query parameter set to `value`.
    pub fn with_parameter(&self, name: &str, value: impl Display) -> UpstreamRequest {
        let (path, query) = self.path_and_query();
        let mut text = [path, b"?"].concat();
        for pair in query.split(|byte| *byte == b'&') {
            if form_urlencoded::parse(pair).next().is_some_and(|(other, _)| other != name) {
                text.extend_from_slice(pair);
                text.push(b'&');
            }
        }
        _ = write!(text, "{name}={value}"); // a vector does not fail
        let target_len = text.len();
        text.extend_from_slice(&self.text[self.target_len..]);
        let poll_len = self.poll_len - self.target_len + target_len;
        UpstreamRequest { text: text.into(), target_len, poll_len, ..self.clone() }
    }

    /// Returns the head of the request for an endpoint. A poll that has already waited gets the rest of
    /// its timeout.
    pub fn encode(&self, host: &str, via: &str) -> Vec<u8> {
        let shortened;
        let text = match self.waiting {
            Waiting::Positioned { deadline: Some(deadline), .. }
                if self.arrived.elapsed() > PROMPT =>
            {
                let rest = deadline.duration_since(Instant::now()).max(TIMEOUT_MIN);
                shortened = self.with_parameter("timeout", format_args!("{}ms", rest.as_millis()));
                &shortened.text
            }
            _ => &self.text,
        };
        let mut head = Vec::with_capacity(text.len() + host.len() + via.len() + 64);
        let method = self.method.as_str().as_bytes();
        // `Via` also tells members that the connection's certificate is not the client's.
        for part in [method, b" ", text, b"Host: ", host.as_bytes(), b"\r\n", via.as_bytes()] {
            head.extend_from_slice(part);
        }
        if !self.body.is_empty() || !self.is_read() {
            _ = write!(head, "Content-Length: {}\r\n", self.body.len()); // a vector does not fail
        }
        head.extend_from_slice(b"\r\n");
        head
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(target: &str, headers: &[(&str, &str)]) -> UpstreamRequest {
        let mut head = RequestHead::default();
        head.uri = target.parse().unwrap();
        for (name, value) in headers {
            head.headers.append(name.parse().unwrap(), value.parse().unwrap());
        }
        UpstreamRequest::new(&head, Waiting::of(&head), Bytes::new())
    }

    fn encoded(request: &UpstreamRequest) -> String {
        String::from_utf8(request.encode("m:1", "")).unwrap().trim_end().replace("\r\n", "|")
    }

    #[test]
    fn polls_are_identical_unless_their_responses_can_differ() {
        let key = |target, headers| request(target, headers).poll_key();
        let plain = key("/kv/a?wait&since=1", &[]);
        assert_eq!(key("/kv/a?wait&since=1", &[("user-agent", "b"), ("traceparent", "1")]), plain);
        assert_ne!(key("/kv/a?wait&since=1&timeout=9", &[]), plain);
        for name in ["authorization", "grpc-metadata-token", "if-none-match", "origin"] {
            assert_ne!(request("/kv/a?wait&since=1", &[(name, "x")]).poll_key(), plain, "{name}");
        }
        let own = request("/kv/a?wait&since=1", &[("user-agent", "b"), ("authorization", "t")]);
        assert_eq!(
            encoded(&own.for_several_clients()),
            "GET /kv/a?wait&since=1 HTTP/1.1|authorization: t|user-agent: callboard-proxy-shared|Host: m:1"
        );
    }

    #[test]
    fn a_poll_that_is_sent_late_gets_the_rest_of_its_timeout() {
        let mut poll = request("/kv/a?wait&t%69meout=30&since=1", &[]);
        poll.arrived += Duration::from_secs(60);
        assert_eq!(encoded(&poll), "GET /kv/a?wait&t%69meout=30&since=1 HTTP/1.1|Host: m:1");
        poll.arrived -= Duration::from_secs(61);
        poll.waiting = Waiting::Positioned { deadline: Some(poll.arrived), is_named: false };
        assert_eq!(encoded(&poll), "GET /kv/a?wait&since=1&timeout=1000ms HTTP/1.1|Host: m:1");
    }
}
