//! The Watch RPC, which multiplexes many watches on one stream.
//!
//! An event travels from a write to the client in these steps:
//!
//! 1. The Store actor applies a log entry and finds the subscriptions whose key ranges it affects.
//!    For each stream, it sends one `WatchMessage::Record` to the stream's [channel], containing
//!    the revision and the tags of the matching watches.
//! 2. [`stream::WatchStream`] receives the message, and [`stream`]'s `live` module selects each
//!    watch's events with its [`watcher::EventFilter`]. Watches that always receive the same events
//!    are grouped, so the next revision need not be filtered for each of them.
//! 3. The header and the events are encoded as Protobuf once per revision, for all streams. The
//!    response for one watch is a [`changes::Changes`]: these bytes plus the watch ID.
//! 4. A [`response_buffer::ResponseBuffer`] collects the responses, whatever the API. For gRPC it
//!    batches small ones, and [`shared_encoding`] reuses a batch that another stream on this thread
//!    has just sent. For other APIs it calls their encoder: JSON for the gateway, server-sent
//!    events for `/kv`.
//! 5. The transport polls [`queue::response_stream`], which returns the buffered responses and runs
//!    `WatchStream` when the buffer is empty.
//!
//! A new watch, or one whose client has stopped reading, does not begin at step 1. It first reads the
//! backlog of the [change feed](crate::service::feed), one [`history::HistoryChunk`] at a time.
//!
//! [`external_events`] are a stream's other inputs: client requests, the progress timer and
//! shutdown.
//!
//! [channel]: crate::actors::store::watch_channel

mod changes;
mod external_events;
mod history;
mod initial_keys;
mod queue;
mod response_buffer;
mod responses;
mod shared_encoding;
mod stream;
mod watcher;

use std::sync::Arc;

use bytes::Bytes;

use self::{response_buffer::ResponseBuffer, stream::WatchStream};
use super::{
    RequestStream, ResponseStream, RpcHandlers,
    codec::Codec,
    error::RpcError,
    methods::EncodedMessages,
    pb::etcdserverpb::{WatchRequest, WatchResponse},
};
use crate::service::{caller::RequestContext, limits::RequestClass};

impl RpcHandlers {
    /// Serves a watch stream. `encode` encodes a response for the client's API and, if the response
    /// cancels a watch, also receives the cause. An error from `encode` ends the stream.
    ///
    /// With `codec`, an item may be a part of a response or, for gRPC, several responses. Without it,
    /// a large revision is sent as fragments.
    pub fn watch(
        &self,
        caller: &RequestContext,
        requests: RequestStream<WatchRequest>,
        encode: impl FnMut(&WatchResponse, Option<&RpcError>) -> Result<Bytes, RpcError> + 'static,
        codec: Option<&'static dyn Codec>,
    ) -> Result<ResponseStream<EncodedMessages>, RpcError> {
        let permit = self.api.limits.acquire(RequestClass::Held)?;
        let budget = Arc::clone(&self.api.budgets.events);
        let buffer = ResponseBuffer::new(Box::new(encode), codec, budget, self.api.connection());
        let (rpcs, caller) = (self.clone(), caller.clone());
        Ok(Box::pin(queue::response_stream(buffer, async move |sender| {
            let error = WatchStream::new(rpcs, caller, sender).run(requests).await;
            drop(permit);
            Some(error)
        })))
    }
}
