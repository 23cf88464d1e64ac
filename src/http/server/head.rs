//! Parses as much of an HTTP/1 request head as framing requires, and rewrites it for the actix-http
//! parser.

use std::mem;

use crate::http::{
    find_byte::{has_byte, split_at_byte},
    gateway,
    path::{needs_escape, push_escaped},
};

/// Maximum length of a recognized method.
const METHOD_BYTES_MAX: usize = 32;

/// The length of a body, according to the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// No length header is present, so there is no body.
    Absent,
    /// `Content-Length`
    Bytes(u64),
    /// `Transfer-Encoding: chunked`
    Chunked,
}

/// The properties of a request that affect how its response is encoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kind {
    /// The method is HEAD.
    pub is_head: bool,
    /// HTTP/1.0
    pub is_http10: bool,
    /// The connection closes after this request.
    pub is_last: bool,
}

/// The parsed head of a request.
#[allow(clippy::struct_excessive_bools, reason = "independent properties of a head")]
#[derive(Debug)]
pub struct Head {
    /// Length in bytes, including the empty line.
    pub len: usize,
    /// The properties that affect the response.
    pub kind: Kind,
    /// The length of the body.
    pub length: Length,
    /// Whether a header line continues on the next line.
    pub is_folded: bool,
    /// Whether the client requests a WebSocket on a path that supports it.
    pub is_websocket: bool,
    /// `Expect: 100-continue`
    pub is_expecting: bool,
    /// Whether actix-http's parser would reject or misread the head, so it must be rewritten.
    pub needs_rewrite: bool,
}

/// The head is invalid, ambiguous or not HTTP/1.
#[derive(Debug)]
pub struct UnsupportedHead;

impl Head {
    /// Parses a head. Returns `None` if it is incomplete.
    pub fn parse(bytes: &[u8]) -> Option<Result<Head, UnsupportedHead>> {
        let mut len = 0;
        let mut next_line = || {
            let end = len + memchr::memchr(b'\n', &bytes[len..])?;
            let line = without_return(&bytes[len..end]);
            len = end + 1;
            Some(line)
        };
        let line = next_line()?;
        let (method, rest) = split_at_byte(line, b' ');
        let (target, Some(version)) = split_at_byte(rest.unwrap_or_default(), b' ') else {
            return Some(Err(UnsupportedHead));
        };
        let is_http10 = version == b"HTTP/1.0";
        if !is_method(method) || (!is_http10 && version != b"HTTP/1.1") {
            return Some(Err(UnsupportedHead));
        }
        let mut needs_rewrite = has_byte(target, needs_escape) || method == b"CONNECT";
        let mut length = Length::Absent;
        let (mut is_folded, mut is_expecting, mut offers_websocket) = (false, false, false);
        let (mut closes, mut keeps_alive, mut has_type) = (false, false, false);
        loop {
            let line = next_line()?;
            let Some(&first) = line.first() else { break };
            if matches!(first, b' ' | b'\t') {
                is_folded = true;
                continue;
            }
            let Some(colon) = line.iter().position(|&b| b == b':') else {
                return Some(Err(UnsupportedHead));
            };
            let (name, value) = (&line[..colon], &line[colon + 1..]);
            match name.len() {
                14 if name.eq_ignore_ascii_case(b"content-length") => {
                    let declared = parse_number(value.trim_ascii(), 10).map(Length::Bytes);
                    match declared {
                        Some(declared) if length == Length::Absent => length = declared,
                        Some(declared) if length == declared => needs_rewrite = true, // repeated with the same value
                        _ => return Some(Err(UnsupportedHead)),
                    }
                }
                17 if name.eq_ignore_ascii_case(b"transfer-encoding") => {
                    let is_chunked = value.trim_ascii().eq_ignore_ascii_case(b"chunked");
                    if !is_chunked || length != Length::Absent {
                        return Some(Err(UnsupportedHead));
                    }
                    length = Length::Chunked;
                }
                10 if name.eq_ignore_ascii_case(b"connection") => {
                    for option in options(value) {
                        closes |= option.eq_ignore_ascii_case(b"close");
                        keeps_alive |= option.eq_ignore_ascii_case(b"keep-alive");
                        needs_rewrite |= option.eq_ignore_ascii_case(b"upgrade");
                    }
                }
                7 if name.eq_ignore_ascii_case(b"upgrade") => {
                    needs_rewrite = true;
                    offers_websocket |= value.trim_ascii().eq_ignore_ascii_case(b"websocket");
                }
                6 if name.eq_ignore_ascii_case(b"expect") => is_expecting = true,
                12 if name.eq_ignore_ascii_case(b"content-type") => {
                    needs_rewrite |= mem::replace(&mut has_type, true);
                }
                4 if name.eq_ignore_ascii_case(b"host") => {
                    needs_rewrite |= value.trim_ascii().is_empty();
                }
                _ => {}
            }
        }
        needs_rewrite |= is_http10 && method == b"POST" && length == Length::Absent;
        let is_last = closes || (is_http10 && !keeps_alive);
        let kind = Kind { is_head: method == b"HEAD", is_http10, is_last };
        let is_websocket = offers_websocket && method == b"GET" && gateway::is_gateway(target);
        Some(Ok(Head { len, kind, length, is_folded, is_websocket, is_expecting, needs_rewrite }))
    }

    /// Returns the head in a form that the parser accepts, without `Expect` if `drops_expect` is
    /// set.
    pub fn rewrite(&self, bytes: &[u8], drops_expect: bool) -> Vec<u8> {
        let mut out = Vec::with_capacity(bytes.len() + 64);
        let mut lines = bytes.split(|&b| b == b'\n').map(without_return);
        let mut parts = lines.next().unwrap_or_default().split(|&b| b == b' ');
        let mut part = || parts.next().unwrap_or_default();
        let method = part();
        // The parser treats the lower-case form as an ordinary unknown method.
        out.extend_from_slice(if method == b"CONNECT" { b"connect" } else { method });
        out.push(b' ');
        push_escaped(&mut out, part());
        out.push(b' ');
        out.extend_from_slice(part());
        out.extend_from_slice(b"\r\n");
        let (mut has_length, mut has_type) = (false, false);
        for line in lines.take_while(|line| !line.is_empty()) {
            let name = line.split(|&b| b == b':').next().unwrap_or_default();
            let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
            let is_upgrade_offer = !self.is_websocket && (is("upgrade") || is("http2-settings"));
            let is_repeated = (is("content-length") && mem::replace(&mut has_length, true))
                || (is("content-type") && mem::replace(&mut has_type, true));
            if is_upgrade_offer || is_repeated || (drops_expect && is("expect")) {
                continue;
            }
            if is("connection") && !self.is_websocket {
                let left: Vec<&[u8]> = options(&line[name.len() + 1..])
                    .filter(|option| !option.eq_ignore_ascii_case(b"upgrade"))
                    .filter(|option| !option.eq_ignore_ascii_case(b"http2-settings"))
                    .collect();
                if left.is_empty() {
                    continue;
                }
                out.extend_from_slice(b"Connection: ");
                out.extend_from_slice(&left.join(&b", "[..]));
            } else if is("host") && line[name.len() + 1..].trim_ascii().is_empty() {
                // With an empty port, the host stays empty, and `host-whitelist` still rejects it.
                out.extend_from_slice(b"Host: :");
            } else {
                out.extend_from_slice(line);
            }
            out.extend_from_slice(b"\r\n");
        }
        if self.kind.is_http10 && self.length == Length::Absent && method == b"POST" {
            out.extend_from_slice(b"Content-Length: 0\r\n");
        }
        out.extend_from_slice(b"\r\n");
        out
    }
}

/// Whether the word can be an HTTP method.
pub fn is_method(word: &[u8]) -> bool {
    word.len() <= METHOD_BYTES_MAX
        && word.iter().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(b))
}

/// Returns the options in the value of a `Connection` header.
fn options(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|&b| b == b',').map(<[u8]>::trim_ascii).filter(|option| !option.is_empty())
}

/// Joins folded header lines.
pub fn unfold(head: &[u8]) -> Vec<u8> {
    let mut out: Vec<u8> = Vec::with_capacity(head.len());
    for line in head.split_inclusive(|&b| b == b'\n') {
        if matches!(line[0], b' ' | b'\t') {
            out.truncate(out.trim_ascii_end().len());
            out.push(b' ');
            out.extend_from_slice(line.trim_ascii_start());
        } else {
            out.extend_from_slice(line);
        }
    }
    out
}

/// Removes the carriage return at the end of a line.
pub fn without_return(line: &[u8]) -> &[u8] {
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Parses an unsigned number consisting only of digits.
pub fn parse_number(text: &[u8], radix: u32) -> Option<u64> {
    let text = std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?;
    u64::from_str_radix(text, radix).ok()
}
