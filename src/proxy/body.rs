//! The response body sent to a client: complete, streamed from an endpoint, or a shared watch's
//! event.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use actix_http::body::{BodySize, MessageBody};
use bytes::Bytes;

use super::{
    share::SharedEventReceiver,
    upstream::{BodyInterrupted, UpstreamBody},
};

/// Completes when a watch must end without an event, for example on proxy shutdown. An error breaks
/// the connection.
pub type WatchEnd = Pin<Box<dyn Future<Output = Option<BodyInterrupted>>>>;

/// The body of a response to a client.
pub enum ProxyBody {
    Complete(Bytes),
    /// A body that is forwarded as it arrives from an endpoint.
    Streamed {
        /// The body from the endpoint.
        body: UpstreamBody,
        /// Its length, if known.
        size: BodySize,
        /// For a watch: when to end it without an event.
        end: Option<WatchEnd>,
    },
    /// The event of a shared watch.
    SharedEvent {
        event: SharedEventReceiver,
        /// When to end the watch without an event.
        end: WatchEnd,
    },
}

impl MessageBody for ProxyBody {
    type Error = BodyInterrupted;

    fn size(&self) -> BodySize {
        match self {
            ProxyBody::Complete(bytes) => BodySize::Sized(bytes.len() as u64),
            ProxyBody::Streamed { size, .. } => *size,
            ProxyBody::SharedEvent { .. } => BodySize::Stream,
        }
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, BodyInterrupted>>> {
        match &mut *self {
            ProxyBody::Complete(bytes) if bytes.is_empty() => Poll::Ready(None),
            ProxyBody::Complete(bytes) => Poll::Ready(Some(Ok(std::mem::take(bytes)))),
            ProxyBody::Streamed { body, end, .. } => {
                if let Poll::Ready(chunk) = body.poll_chunk(cx) {
                    return Poll::Ready(chunk);
                }
                match end {
                    Some(end) => end.as_mut().poll(cx).map(|error| error.map(Err)),
                    None => Poll::Pending,
                }
            }
            ProxyBody::SharedEvent { event, end } => {
                if let Poll::Ready(event) = event.poll_event(cx) {
                    *self = ProxyBody::Complete(Bytes::new()); // single-event watch
                    return Poll::Ready(Some(event));
                }
                end.as_mut().poll(cx).map(|error| error.map(Err))
            }
        }
    }
}
