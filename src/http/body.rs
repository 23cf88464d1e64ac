//! Reads request bodies, enforcing size and time limits.

use std::{
    future::{Ready, ready},
    time::Duration,
};

use actix_web::{
    FromRequest, HttpMessage as _, HttpRequest,
    dev::{Payload, RequestHead},
    http::header,
};
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::context::ConnectionContext;
use crate::{
    memory::{BUFFERED_BODY_BYTES, BodyPermit, SMALL_WRITE_BYTES},
    service::{
        error::RequestError,
        load::{
            clients::Counter,
            trace::{self, Stage},
        },
    },
};

/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// An error reading a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body exceeds the limit. The rest was not read.
    #[error("http: POST too large")]
    TooLarge,
    /// The connection closed before the body was complete, or the framing is invalid.
    #[error("unexpected EOF")]
    Broken,
    /// The body took longer than `BODY_TIMEOUT`.
    #[error("i/o timeout")]
    Slow,
    /// The body did not get its permit.
    #[error(transparent)]
    NoPermit(#[from] RequestError),
}

/// Extracts a request's body. Until a handler takes it, it stays in the request's extensions, so that
/// the middleware can discard it and reuse the connection.
pub struct RequestBody(HttpRequest);

impl FromRequest for RequestBody {
    type Error = !;
    type Future = Ready<Result<RequestBody, !>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(RequestBody::of(request)))
    }
}

impl RequestBody {
    pub fn of(request: &HttpRequest) -> RequestBody {
        RequestBody(request.clone())
    }

    /// Returns the stream of chunks, and its declared length.
    pub fn take(self) -> (Payload, Option<u64>) {
        let payload = self.0.extensions_mut().remove::<Payload>();
        (payload.unwrap_or(Payload::None), declared_len(self.0.head()))
    }

    /// See [`read`].
    pub async fn read(
        self,
        limit: usize,
        api: Option<&ConnectionContext>,
    ) -> Result<Bytes, BodyError> {
        let (payload, declared) = self.take();
        read(payload, declared, limit, api).await
    }
}

/// Returns the request's `Content-Length`, if it has one.
pub fn declared_len(head: &RequestHead) -> Option<u64> {
    head.headers().get(header::CONTENT_LENGTH)?.to_str().ok()?.trim().parse().ok()
}

/// Reads a body of at most `limit` bytes. If `declared` exceeds the limit, nothing is read. A short
/// body that arrives in one chunk is not copied. With `api`, a longer one waits for a permit, which
/// lasts as long as the result.
pub async fn read(
    mut payload: Payload,
    declared: Option<u64>,
    limit: usize,
    api: Option<&ConnectionContext>,
) -> Result<Bytes, BodyError> {
    if declared.is_some_and(|len| len > limit as u64) {
        return Err(BodyError::TooLarge);
    }
    let _stage = Stage::Receive.start();
    let deadline = Instant::now() + BODY_TIMEOUT;
    let declared = declared.map(|len| len as usize);
    let mut body = Bytes::new();
    if declared.is_some_and(|len| (1..=BUFFERED_BODY_BYTES).contains(&len)) {
        body = next_chunk(&mut payload, deadline, limit).await?.unwrap_or_default();
    }
    let is_complete =
        declared == Some(body.len()) && next_chunk(&mut payload, deadline, 0).await?.is_none();
    if !is_complete {
        body = Box::pin(read_rest(payload, body.into(), declared, limit, deadline, api)).await?;
    }
    trace::count(Counter::ReceivedBytes, body.len());
    Ok(body)
}

/// Appends the remaining chunks to `body`.
async fn read_rest(
    mut payload: Payload,
    mut body: BytesMut,
    declared: Option<usize>,
    limit: usize,
    deadline: Instant,
    api: Option<&ConnectionContext>,
) -> Result<Bytes, BodyError> {
    let (mut permit, mut waited) = (None, Duration::ZERO);
    while let Some(chunk) = next_chunk(&mut payload, deadline + waited, limit - body.len()).await? {
        let received = body.len() + chunk.len();
        // A body of unknown length counts as the largest possible once it is not small.
        let len = declared.or((received > SMALL_WRITE_BYTES).then_some(limit)).unwrap_or(0);
        // A client that has sent next to nothing would waste its permit.
        let needs_permit = len > BUFFERED_BODY_BYTES && received > BUFFERED_BODY_BYTES / 2;
        if let Some(api) = api.filter(|_| needs_permit) {
            while !permit.as_ref().is_some_and(|permit: &BodyPermit| permit.grow_to(received)) {
                let started = Instant::now();
                permit = Some(api.body_permit(&api.tracked, len).await?);
                api.reserve_body(declared.unwrap_or(0)).await?;
                waited += started.elapsed();
                body.reserve(declared.unwrap_or(0).saturating_sub(body.len()));
            }
        }
        body.extend_from_slice(&chunk);
    }
    Ok(match permit {
        Some(permit) => permit.attach_to(body.freeze()),
        None => body.freeze(),
    })
}

async fn next_chunk(
    payload: &mut Payload,
    deadline: Instant,
    len_max: usize,
) -> Result<Option<Bytes>, BodyError> {
    // Most chunks have arrived already, and need no timer.
    let chunk = match payload.next().now_or_never() {
        Some(chunk) => chunk,
        None => timeout_at(deadline, payload.next()).await.map_err(|_| BodyError::Slow)?,
    };
    match chunk {
        Some(Ok(chunk)) if chunk.len() > len_max => Err(BodyError::TooLarge),
        chunk => chunk.transpose().map_err(|_| BodyError::Broken),
    }
}

/// Maximum size of an unused body that is discarded.
const DISCARD_BYTES_MAX: usize = 256 * 1024;

/// Discards an unused body so that the connection can be reused. An oversized body is not fully
/// read, and the connection is closed after the response.
pub async fn discard(mut payload: Payload, declared: Option<u64>) {
    if declared.is_some_and(|len| len > DISCARD_BYTES_MAX as u64) {
        return;
    }
    let discard = async {
        let mut read_len = 0;
        while let Some(Ok(chunk)) = payload.next().await {
            read_len += chunk.len();
            if read_len > DISCARD_BYTES_MAX {
                break;
            }
        }
    };
    _ = timeout(BODY_TIMEOUT, discard).await;
}
