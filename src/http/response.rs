//! HTTP API responses and their constructors. A body is either complete, a long poll or a stream.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use actix_web::{
    HttpResponse,
    body::{BodySize, MessageBody},
    http::{
        StatusCode,
        header::{self, HeaderName, HeaderValue},
    },
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use super::json;
use crate::memory::SHORT_BYTES;

/// An HTTP API response.
pub type ApiResponse = HttpResponse<ApiBody>;

/// The JSON content type.
pub const JSON: &str = "application/json";

/// Ends a body by breaking the connection, or by resetting the HTTP/2 stream. It is the only way to
/// report a failure after the status has been sent.
#[derive(Debug, thiserror::Error)]
#[error("the response was interrupted")]
pub struct Interrupted;

/// A part of a body.
pub type Chunk = Result<Bytes, Interrupted>;

pub enum ApiBody {
    /// A complete body, sent with its length.
    Whole(Bytes),
    /// A body of known length, encoded as it is sent.
    Chunked(u64, Pin<Box<dyn Stream<Item = Bytes>>>),
    /// A long poll: yields at most one message, when an event occurs. `None` afterwards.
    Once(Option<Pin<Box<dyn Future<Output = Option<Chunk>>>>>),
    /// A stream of chunks.
    Stream(Pin<Box<dyn Stream<Item = Chunk>>>),
}

impl ApiBody {
    /// Returns a stream that cannot fail.
    pub fn stream(chunks: impl Stream<Item = Bytes> + 'static) -> ApiBody {
        ApiBody::Stream(Box::pin(chunks.map(Ok)))
    }

    /// Whether the body does not depend on an event, so that its length is known.
    pub fn is_whole(&self) -> bool {
        matches!(self, ApiBody::Whole(_) | ApiBody::Chunked(..))
    }
}

impl MessageBody for ApiBody {
    type Error = Interrupted;

    fn size(&self) -> BodySize {
        match self {
            ApiBody::Whole(bytes) => BodySize::Sized(bytes.len() as u64),
            ApiBody::Chunked(len, _) => BodySize::Sized(*len),
            ApiBody::Once(_) | ApiBody::Stream(_) => BodySize::Stream,
        }
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Chunk>> {
        let chunk = match &mut *self {
            ApiBody::Whole(bytes) if bytes.is_empty() => None,
            ApiBody::Whole(bytes) => Some(std::mem::take(bytes)),
            ApiBody::Once(None) => None,
            ApiBody::Once(poll @ Some(_)) => {
                let future = poll.as_mut().expect("it was just matched");
                let Poll::Ready(chunk) = future.as_mut().poll(cx) else { return Poll::Pending };
                *poll = None;
                return Poll::Ready(chunk);
            }
            ApiBody::Stream(stream) => return stream.as_mut().poll_next(cx),
            ApiBody::Chunked(_, stream) => ready!(stream.as_mut().poll_next(cx)),
        };
        Poll::Ready(chunk.map(Ok))
    }

    fn try_into_bytes(self) -> Result<Bytes, ApiBody> {
        match self {
            ApiBody::Whole(bytes) => Ok(bytes),
            body => Err(body),
        }
    }
}

/// Returns a body whose chunks come from a function.
pub fn body_fn(
    size: BodySize,
    poll: impl FnMut(&mut Context<'_>) -> Poll<Option<Chunk>> + Unpin + 'static,
) -> impl MessageBody + Unpin {
    struct BodyFn<F>(BodySize, F);
    impl<F: FnMut(&mut Context<'_>) -> Poll<Option<Chunk>> + Unpin> MessageBody for BodyFn<F> {
        type Error = Interrupted;

        fn size(&self) -> BodySize {
            self.0
        }

        fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Chunk>> {
            (self.1)(cx)
        }
    }
    BodyFn(size, poll)
}

/// Polls a body for its next chunk.
pub fn poll_chunk(
    body: &mut (impl MessageBody + Unpin),
    cx: &mut Context<'_>,
) -> Poll<Option<Chunk>> {
    Pin::new(body).poll_next(cx).map(|chunk| Some(chunk?.map_err(|_| Interrupted)))
}

/// Builds a response with a complete body.
pub fn whole(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> ApiResponse {
    with_body(status, content_type, ApiBody::Whole(body.into()))
}

/// The header that tells nginx not to buffer a response.
const X_ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Builds a response with any kind of body. Unless the body is complete, proxy buffering is
/// disabled.
pub fn with_body(status: StatusCode, content_type: &'static str, body: ApiBody) -> ApiResponse {
    let is_whole = body.is_whole();
    let mut response = HttpResponse::with_body(status, body);
    response.head_mut().set_camel_case_headers(true); // like etcd: scripts search for these names
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    if !is_whole {
        response.headers_mut().insert(X_ACCEL_BUFFERING, HeaderValue::from_static("no"));
    }
    response
}

/// Builds a response without a body.
pub fn empty(status: StatusCode) -> ApiResponse {
    let mut response = HttpResponse::with_body(status, ApiBody::Whole(Bytes::new()));
    response.head_mut().set_camel_case_headers(true);
    response
}

pub fn json(status: StatusCode, body: impl Into<Bytes>) -> ApiResponse {
    whole(status, JSON, body)
}

/// Builds a JSON response from its own `start`, and a `rest` that other responses share.
pub fn shared_json(mut start: Vec<u8>, rest: Bytes) -> ApiResponse {
    if rest.len() <= SHORT_BYTES {
        start.extend_from_slice(&rest);
        return json(StatusCode::OK, start);
    }
    let length = (start.len() + rest.len()) as u64;
    let start = (!start.is_empty()).then(|| Bytes::from(start));
    let body = Box::pin(stream::iter(start.into_iter().chain([rest])));
    with_body(StatusCode::OK, JSON, ApiBody::Chunked(length, body))
}

/// Builds a plain-text response.
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> ApiResponse {
    whole(status, "text/plain; charset=utf-8", body)
}

/// Builds a plain-text error like Go's `http.Error`, with `X-Content-Type-Options: nosniff`.
pub fn error_text(status: StatusCode, body: impl Into<Bytes>) -> ApiResponse {
    let mut response = text(status, body);
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Builds a 404 response in plain text.
pub fn not_found() -> ApiResponse {
    error_text(StatusCode::NOT_FOUND, &b"404 page not found\n"[..])
}

/// Builds a 405 response in plain text. `allow` lists the allowed methods for the `Allow` header.
pub fn method_not_allowed(allow: Option<&'static str>) -> ApiResponse {
    let mut response = error_text(StatusCode::METHOD_NOT_ALLOWED, &b"Method Not Allowed\n"[..]);
    if let Some(allow) = allow {
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allow));
    }
    response
}

/// Builds a `{"message":…}` error without a trailing newline, like etcd's routes outside
/// `/v2/keys`.
pub fn message(status: StatusCode, text: &[u8]) -> ApiResponse {
    let mut body = br#"{"message":"#.to_vec();
    json::push_string(&mut body, text);
    body.push(b'}');
    json(status, body)
}

/// Adds a header. The value must be visible ASCII.
pub fn set_header(response: &mut ApiResponse, name: &HeaderName, value: impl Into<Bytes>) {
    if let Ok(value) = HeaderValue::from_maybe_shared(value.into()) {
        response.headers_mut().insert(name.clone(), value);
    }
}

/// Adds a header with a numeric value.
pub fn set_number(response: &mut ApiResponse, name: &HeaderName, number: u64) {
    response.headers_mut().insert(name.clone(), number.into());
}

/// Caches a header's most recent number and its formatted value. Most responses repeat it and so
/// avoid an allocation.
#[derive(Default)]
pub struct LastValue(Option<(u64, HeaderValue)>);

impl LastValue {
    pub fn get(&mut self, number: u64, format: fn(u64) -> HeaderValue) -> HeaderValue {
        self.0.take_if(|(last, _)| *last != number);
        self.0.get_or_insert_with(|| (number, format(number))).1.clone()
    }
}
