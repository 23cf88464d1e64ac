//! Writes large response bodies to an HTTP/1 connection without copying them.
//!
//! actix-http copies each chunk into a buffer that no budget counts, and keeps up to 128 KiB of it
//! while the connection is open. Large chunks therefore bypass that buffer: the connection's stream
//! sends them after the buffer's contents. So does a chunk that the body produces in several parts.

use std::{
    rc::Rc,
    task::{Poll, ready},
};

use actix_web::{
    body::{BodySize, BoxBody, MessageBody},
    dev::ResponseHead,
    http::{Method, StatusCode, header::CONTENT_LENGTH},
};
use bytes::{Buf as _, Bytes};

use super::{
    connection::ConnectionState,
    response::{Interrupted, body_fn, poll_chunk},
};

/// Chunks up to this size go through the buffer, so that they can share a system call.
const COPIED_BYTES_MAX: usize = 2 << 10;
/// The length at which the buffer is sent. One more chunk still fits in its initial 8 KiB.
pub const WRITE_BUFFER_BYTES: usize = 6000;

/// Returns a body that passes its large chunks to `connection`. `method` is that of the request.
pub fn direct_body(
    connection: &Rc<ConnectionState>,
    method: &Method,
    head: &mut ResponseHead,
    mut body: impl MessageBody + Unpin + 'static,
) -> BoxBody {
    let mut left = match body.size() {
        // actix-http discards the body, but waits for its end before it serves the next request.
        BodySize::Stream if method == Method::HEAD => {
            return body_fn(BodySize::Stream, |_| Poll::Ready(None)).boxed();
        }
        _ if method == Method::HEAD => return body.boxed(),
        BodySize::Sized(len) if len > COPIED_BYTES_MAX as u64 => {
            // With a sized body, actix-http would miss the bytes that it has not written itself.
            head.no_chunking(true);
            head.headers.insert(CONTENT_LENGTH, len.into());
            Some(len)
        }
        BodySize::Stream => None,
        BodySize::Sized(_) | BodySize::None => return body.boxed(),
    };
    let is_chunked = head.chunked() && head.status != StatusCode::SWITCHING_PROTOCOLS;
    let connection = Rc::clone(connection);
    // The bytes that the current HTTP chunk still lacks.
    let mut missing = 0;
    body_fn(BodySize::Stream, move |cx| {
        if connection.unsent.borrow().is_some() {
            return Poll::Pending; // the stream wakes this task when it has sent the chunk
        }
        if left == Some(0) {
            return Poll::Ready(None);
        }
        let chunk = match ready!(poll_chunk(&mut body, cx)) {
            Some(Ok(chunk)) => chunk,
            None if left.is_none() && missing == 0 => return Poll::Ready(None),
            None | Some(Err(_)) => return Poll::Ready(Some(Err(Interrupted))),
        };
        left = left.map(|left| left.saturating_sub(chunk.len() as u64));
        if left == Some(0) {
            // The end of a body passes on its receipts. The client may leave right after this chunk.
            _ = poll_chunk(&mut body, cx);
        }
        let rest_len = connection.chunk_rest_len.take();
        if chunk.len() <= COPIED_BYTES_MAX && (!is_chunked || missing + rest_len == 0) {
            return Poll::Ready(Some(Ok(chunk)));
        }
        let (mut start, mut end) = (Bytes::new(), Bytes::new());
        if is_chunked {
            if missing == 0 {
                missing = chunk.len() + rest_len;
                start = format!("{missing:X}\r\n").into();
            }
            let Some(rest) = missing.checked_sub(chunk.len()) else {
                return Poll::Ready(Some(Err(Interrupted)));
            };
            missing = rest;
            if missing == 0 {
                end = "\r\n".into();
            }
        }
        connection.unsent.replace(Some(Box::new(start.chain(chunk).chain(end))));
        Poll::Pending
    })
    .boxed()
}
