//! Selects the request and response headers that the proxy forwards: all except hop-by-hop headers.

use std::io::Write as _;

use actix_http::{
    RequestHead,
    header::{self, HeaderMap, HeaderValue},
};
use smallvec::SmallVec;

/// Whether a header applies to a single connection, or describes the framing of the body.
/// `connection` has the values of the message's `Connection` header, which can name more of them.
fn is_hop_by_hop(name: &str, connection: &[HeaderValue]) -> bool {
    let is_listed = |value: &HeaderValue| {
        let mut names = value.as_bytes().split(|byte| *byte == b',');
        names.any(|listed| listed.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    };
    matches!(
        name,
        "connection"
            | "content-length"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "trailers"
            | "transfer-encoding"
            | "upgrade"
    ) || connection.iter().any(is_listed)
}

/// Whether a request header can change a member's response to a poll. A shared poll carries no others.
fn affects_poll(name: &str, has_origin: bool) -> bool {
    match name {
        "authorization"
        | "grpc-metadata-token"
        | "grpc-metadata-hasleader"
        | "cookie"
        | "if-match"
        | "if-none-match"
        | "content-range"
        | "x-forwarded-prefix"
        | "origin"
        | "sec-fetch-site"
        | "sec-fetch-mode"
        | "x-requested-with" => true,
        "x-forwarded-host" | "forwarded" => has_origin,
        _ => false,
    }
}

/// Appends the header lines of a client's request for an endpoint, except `Host`, `Via` and
/// `Content-Length`. Those that affect a poll come first, in a fixed order. Returns the length of
/// `text` at their end.
pub fn encode(head: &RequestHead, text: &mut Vec<u8>) -> usize {
    let headers = &head.headers;
    let connection = headers.get_all(header::CONNECTION).as_slice();
    let has_origin = headers.contains_key(header::ORIGIN);
    let mut lines = SmallVec::<_, 16>::new();
    for (name, value) in headers {
        let name = match name.as_str() {
            // Members compare the origin of a web page with the host that the browser addressed.
            "host" if !headers.contains_key(header::X_FORWARDED_HOST) => "x-forwarded-host",
            "host" | "expect" | "x-forwarded-for" => continue,
            name if is_hop_by_hop(name, connection) => continue,
            name => name,
        };
        lines.push((!affects_poll(name, has_origin), name, value.as_bytes()));
    }
    lines.sort_by_key(|&(is_other, name, _)| (is_other, name));
    let mut end = text.len();
    for (is_other, name, value) in lines {
        for part in [name.as_bytes(), b": ", value, b"\r\n"] {
            text.extend_from_slice(part);
        }
        if !is_other {
            end = text.len();
        }
    }
    if let Some(client) = head.peer_addr {
        text.extend_from_slice(b"x-forwarded-for: ");
        for earlier in headers.get_all(header::X_FORWARDED_FOR) {
            text.extend_from_slice(earlier.as_bytes());
            text.extend_from_slice(b", ");
        }
        _ = write!(text, "{}\r\n", client.ip()); // a vector does not fail
    }
    end
}

/// Removes the headers of an endpoint's response that a client must not get.
pub fn strip_response(headers: &mut HeaderMap) {
    let connection: Vec<HeaderValue> = headers.get_all(header::CONNECTION).cloned().collect();
    headers.retain(|name, _| !is_hop_by_hop(name.as_str(), &connection));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(lines: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines.split('|').filter_map(|line| line.split_once(": ")) {
            headers.append(name.parse().unwrap(), value.parse().unwrap());
        }
        headers
    }

    /// Returns the lines that affect a poll, and the others.
    fn encoded(lines: &str) -> [String; 2] {
        let (mut head, mut text) = (RequestHead::default(), Vec::new());
        head.headers = map(lines);
        head.peer_addr = Some(([127, 0, 0, 1], 1).into());
        let end = encode(&head, &mut text);
        let text = String::from_utf8(text).unwrap();
        [&text[..end], &text[end..]].map(|part| part.trim_end().replace("\r\n", "|"))
    }

    #[test]
    fn request_headers_exclude_hop_by_hop_headers() {
        let lines = "host: proxy:1|connection: keep-alive, X-Own|x-own: 1|te: trailers|\
            content-length: 7|x-many: b|x-many: a|x-forwarded-for: 10.0.0.9|if-none-match: 2|\
            authorization: t";
        let others =
            "x-forwarded-host: proxy:1|x-many: b|x-many: a|x-forwarded-for: 10.0.0.9, 127.0.0.1";
        assert_eq!(encoded(lines), ["authorization: t|if-none-match: 2", others]);
    }

    #[test]
    fn the_host_affects_only_the_poll_of_a_page() {
        assert_eq!(encoded("host: a|forwarded: for=1")[0], "");
        assert_eq!(encoded("host: a|origin: http://a")[0], "origin: http://a|x-forwarded-host: a");
    }

    #[test]
    fn response_headers_exclude_hop_by_hop_headers() {
        let mut headers = map("x-etcd-index: 7|content-length: 3|connection: x-hop|x-hop: 1");
        strip_response(&mut headers);
        assert_eq!(headers.keys().collect::<Vec<_>>(), ["x-etcd-index"]);
    }
}
