//! Reads request bodies, enforcing size and time limits.

use std::time::Duration;

use actix_http::{Payload, RequestHead, header};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;

use crate::service::activity::{
    clients::Counter,
    trace::{self, Stage},
};

/// How long a client may take to send a body.
const BODY_SECONDS_MAX: u64 = 30;

/// An error reading a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body exceeds the limit. The rest was not read.
    #[error("http: POST too large")]
    TooLarge,
    /// The connection closed before the body was complete, or the framing is invalid.
    #[error("unexpected EOF")]
    Broken,
    /// The body took longer than `BODY_SECONDS_MAX`.
    #[error("i/o timeout")]
    Slow,
}

/// Returns the request's `Content-Length`, if it has one.
pub fn declared_len(head: &RequestHead) -> Option<u64> {
    head.headers().get(header::CONTENT_LENGTH)?.to_str().ok()?.trim().parse().ok()
}

/// Reads a body of at most `limit` bytes. If `declared` exceeds the limit, nothing is read. A body
/// that arrives in one chunk is not copied.
pub async fn read(
    payload: Payload,
    declared: Option<u64>,
    limit: usize,
) -> Result<Bytes, BodyError> {
    if declared.is_some_and(|len| len > limit as u64) {
        return Err(BodyError::TooLarge);
    }
    let body = collect(payload, declared.unwrap_or(0) as usize, limit);
    let _stage = Stage::Receive.start();
    let body = tokio::time::timeout(Duration::from_secs(BODY_SECONDS_MAX), body).await;
    let body = body.unwrap_or(Err(BodyError::Slow))?;
    trace::count(Counter::ReceivedBytes, body.len());
    Ok(body)
}

async fn collect(mut payload: Payload, declared: usize, limit: usize) -> Result<Bytes, BodyError> {
    let Some(first) = payload.next().await else { return Ok(Bytes::new()) };
    let first = first.map_err(|_| BodyError::Broken)?;
    if first.len() > limit {
        return Err(BodyError::TooLarge);
    }
    let Some(mut chunk) = payload.next().await else { return Ok(first) };
    let mut whole = BytesMut::with_capacity(declared.max(first.len()));
    whole.extend_from_slice(&first);
    loop {
        let bytes = chunk.map_err(|_| BodyError::Broken)?;
        if whole.len() + bytes.len() > limit {
            return Err(BodyError::TooLarge);
        }
        whole.extend_from_slice(&bytes);
        match payload.next().await {
            Some(next) => chunk = next,
            None => return Ok(whole.freeze()),
        }
    }
}

/// Maximum size of an unused body that is drained.
const DISCARD_BYTES_MAX: usize = 256 * 1024;

/// Drains an unused body so that the connection can be reused. An oversized body is not fully
/// drained, and the connection is closed after the response.
pub async fn discard(mut payload: Payload, declared: Option<u64>) {
    if declared.is_some_and(|len| len > DISCARD_BYTES_MAX as u64) {
        return;
    }
    let drain = async {
        let mut read_len = 0;
        while let Some(Ok(chunk)) = payload.next().await {
            read_len += chunk.len();
            if read_len > DISCARD_BYTES_MAX {
                break;
            }
        }
    };
    _ = tokio::time::timeout(Duration::from_secs(BODY_SECONDS_MAX), drain).await;
}
