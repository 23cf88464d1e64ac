//! Splits a request body into JSON objects, yielding each as soon as it is complete. A streaming
//! client may keep the body open indefinitely. The objects are not parsed here.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use actix_http::Payload;
use bytes::{Buf as _, Bytes, BytesMut};
use callboard_common::text::BYTE_ORDER_MARK;
use futures_util::Stream;

use super::reader::{JsonReader, excerpt, invalid};
use crate::http::v3::error::{Code, RpcError};

/// Maximum nesting depth of objects and arrays.
const DEPTH_MAX: usize = 128;

const TOO_DEEP: RpcError = RpcError::new(Code::InvalidArgument, "exceeded max depth");
const INCOMPLETE: RpcError = RpcError::new(Code::InvalidArgument, "unexpected EOF");

/// The error for input that does not start with an object.
fn not_an_object(text: &[u8]) -> RpcError {
    match JsonReader::new(text).value() {
        Ok(_) => invalid(format!("proto: syntax error: unexpected token {}", excerpt(&text[..1]))),
        Err(error) => error,
    }
}

/// The error for a message longer than `limit`.
pub fn too_large(limit: usize) -> RpcError {
    let text = format!("grpc: received message larger than max (vs. {limit})");
    RpcError::with_text(Code::ResourceExhausted, text)
}

/// The stream of objects in a body. It ends after the first error.
pub struct Objects {
    /// `None` after the end of the body or an error.
    payload: Option<Payload>,
    splitter: JsonSplitter,
}

impl Objects {
    /// Reads objects of at most `bytes_max` bytes each.
    pub fn new(payload: Payload, bytes_max: usize) -> Objects {
        Objects { payload: Some(payload), splitter: JsonSplitter::new(bytes_max) }
    }
}

impl Stream for Objects {
    type Item = Result<Bytes, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Objects { payload: open_payload, splitter } = &mut *self;
        loop {
            let Some(payload) = open_payload else { return Poll::Ready(None) };
            let chunk = match splitter.next() {
                Ok(None) => ready!(Pin::new(payload).poll_next(cx)),
                Ok(Some(object)) => return Poll::Ready(Some(Ok(object))),
                Err(error) => {
                    *open_payload = None;
                    return Poll::Ready(Some(Err(error)));
                }
            };
            match chunk {
                Some(Ok(chunk)) => splitter.buffer.extend_from_slice(&chunk),
                None if splitter.buffer.is_empty() => *open_payload = None,
                None | Some(Err(_)) => {
                    *open_payload = None;
                    return Poll::Ready(Some(Err(INCOMPLETE)));
                }
            }
        }
    }
}

/// Finds the boundaries of JSON objects.
struct JsonSplitter {
    buffer: BytesMut,
    /// Number of bytes of `buffer` already scanned.
    searched: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    bytes_max: usize,
}

impl JsonSplitter {
    fn new(bytes_max: usize) -> JsonSplitter {
        let buffer = BytesMut::new();
        JsonSplitter { buffer, searched: 0, depth: 0, in_string: false, escaped: false, bytes_max }
    }

    /// Returns the next object, or `None` if more input is needed.
    fn next(&mut self) -> Result<Option<Bytes>, RpcError> {
        if self.depth == 0 {
            let is_blank = |byte: &&u8| {
                byte.is_ascii_whitespace() || BYTE_ORDER_MARK.as_bytes().contains(byte)
            };
            let blank_len = self.buffer.iter().take_while(is_blank).count();
            self.buffer.advance(blank_len);
        }
        while let Some(&byte) = self.buffer.get(self.searched) {
            self.searched += 1;
            if self.depth == 0 && byte != b'{' {
                return Err(not_an_object(&self.buffer));
            }
            if self.is_end(byte)? {
                let object = self.buffer.split_to(self.searched).freeze();
                self.searched = 0;
                return Ok(Some(object));
            }
            if self.searched > self.bytes_max {
                return Err(too_large(self.bytes_max));
            }
        }
        Ok(None)
    }

    fn is_end(&mut self, byte: u8) -> Result<bool, RpcError> {
        if self.in_string {
            self.in_string = self.escaped || byte != b'"';
            self.escaped = byte == b'\\' && !self.escaped;
            return Ok(false);
        }
        match byte {
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            b'"' => self.in_string = true,
            _ => {}
        }
        if self.depth > DEPTH_MAX { Err(TOO_DEEP) } else { Ok(self.depth == 0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds a body in chunks of `len` bytes. Returns the objects, and either the remaining length
    /// or an error.
    fn split(body: &[u8], len: usize) -> (Vec<Bytes>, Result<usize, RpcError>) {
        let mut splitter = JsonSplitter::new(400);
        let mut objects = Vec::new();
        for chunk in body.chunks(len) {
            splitter.buffer.extend_from_slice(chunk);
            loop {
                match splitter.next() {
                    Ok(Some(object)) => objects.push(object),
                    Ok(None) => break,
                    Err(error) => return (objects, Err(error)),
                }
            }
        }
        (objects, Ok(splitter.buffer.len()))
    }

    #[test]
    fn objects_are_found_in_chunks_of_any_size() {
        let body = br#" {"a":1}{"b":{"c":["}",{}]}}
            {"d":"\"}{\\"}{}	{"e":[[]]}"#;
        let expected = [
            &br#"{"a":1}"#[..],
            br#"{"b":{"c":["}",{}]}}"#,
            br#"{"d":"\"}{\\"}"#,
            b"{}",
            br#"{"e":[[]]}"#,
        ];
        for len in 1..body.len() {
            assert_eq!(
                split(body, len),
                (expected.map(Bytes::from_static).to_vec(), Ok(0)),
                "{len}"
            );
        }
    }

    #[test]
    fn other_values_are_rejected_and_incomplete_objects_kept() {
        const UNEXPECTED: &str = "invalid character";
        const BEGINNING: &str = "looking for beginning of value";
        let deep = "{\"a\":".repeat(DEPTH_MAX + 1);
        let long = format!("{{\"a\":\"{}\"}}", "x".repeat(400));
        for (body, objects, expected) in [
            ("[]", 0, Err(invalid("proto: syntax error: unexpected token [".to_owned()))),
            ("{}7", 1, Err(invalid("proto: syntax error: unexpected token 7".to_owned()))),
            ("}", 0, Err(invalid(format!("{UNEXPECTED} '}}' {BEGINNING}")))),
            ("\u{0}", 0, Err(invalid(format!("{UNEXPECTED} '\\x00' {BEGINNING}")))),
            (deep.as_str(), 0, Err(too_large(400))),
            (&deep.replace("\"a\":", ""), 0, Err(TOO_DEEP)),
            (&long, 0, Err(too_large(400))),
            ("{} {\"a\":\"}", 1, Ok(7)),
            ("", 0, Ok(0)),
            (" \n", 0, Ok(0)),
        ] {
            let (found, ended) = split(body.as_bytes(), 3);
            assert_eq!((found.len(), ended), (objects, expected), "{body:?}");
        }
    }
}
