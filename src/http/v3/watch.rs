//! The Watch RPC: many watches on one stream.
//!
//! An event travels from a write to the client in these steps:
//!
//! 1. The Store actor applies a log entry and finds the subscriptions whose key ranges it changes. For each
//!    stream it puts one `WatchMessage::Record` into the stream's [channel]: the revision, and the tags of
//!    the watches that see it.
//! 2. [`stream::WatchStream`] takes the message from the channel, and [`stream`]'s `live` module selects each
//!    watch's events with its [`watcher::EventFilter`]. Watches that always get the same events are grouped,
//!    so that the next revision is not filtered for each of them again.
//! 3. The header and the events are encoded as Protobuf once per revision, for all streams. A response to one
//!    watch is [`changes::Changes`]: these bytes and the watch id.
//! 4. A [`response_buffer::ResponseBuffer`] collects the responses for all APIs. For gRPC it joins short ones
//!    into batches, and [`shared_encoding`] reuses a batch that another stream of this thread has just sent.
//!    For the others it calls the API's encoder: JSON for the gateway, server-sent events for `/kv`.
//! 5. [`queue::response_stream`] is what the transport polls: it returns what the buffer holds, and lets
//!    `WatchStream` run when the buffer is empty.
//!
//! A new watch does not begin at step 1. It first reads the revisions that it missed from the published state,
//! one bounded [`history::HistoryChunk`] at a time, and then subscribes at Store. A client that does not read
//! costs one bounded channel: when that is full, Store ends the subscription and the watch reads from history
//! again. So every watch gets each event once and in order.
//!
//! [`external_events`] are the other inputs of a stream: client requests, the progress timer and shutdown.
//! [`once`] lets locks and elections wait for one change without a stream.
//!
//! [channel]: crate::actors::store::watch_channel

mod changes;
mod external_events;
mod history;
mod initial_keys;
mod once;
mod queue;
mod response_buffer;
mod responses;
mod shared_encoding;
mod stream;
mod subscription;
mod watcher;

use std::sync::Arc;

use bytes::Bytes;

use self::{response_buffer::ResponseBuffer, stream::WatchStream};
use super::{
    RequestStream, ResponseStream, Services,
    codec::FrameHead,
    error::RpcError,
    methods::EncodedMessages,
    pb::etcdserverpb::{WatchRequest, WatchResponse},
};
use crate::service::{caller::RequestContext, limits::RequestClass};

impl Services {
    /// Serves a stream of watches. `encode` encodes a response for the client's API; with one that cancels a watch it
    /// also gets the cause. Its error ends the stream.
    ///
    /// With `frame_head`, events are sent in the Protobuf form that all watches share instead, and an
    /// item may hold several responses.
    pub fn watch(
        &self,
        caller: &RequestContext,
        requests: RequestStream<WatchRequest>,
        encode: impl FnMut(&WatchResponse, Option<&RpcError>) -> Result<Bytes, RpcError> + 'static,
        frame_head: Option<FrameHead>,
    ) -> Result<ResponseStream<EncodedMessages>, RpcError> {
        let permit = self.api.limits.acquire(RequestClass::Held)?;
        let response_limiter = Arc::clone(self.api.limits.responses());
        let buffer = ResponseBuffer::new(Box::new(encode), frame_head, response_limiter);
        let (services, caller) = (self.clone(), caller.clone());
        Ok(Box::pin(queue::response_stream(buffer, async move |sender| {
            let error = WatchStream::new(services, caller, sender).run(requests).await;
            drop(permit);
            Some(error)
        })))
    }
}
