//! A response stream fed by a future.
//!
//! The future pushes responses into a [`ResponseBuffer`] and is polled only when the buffer has
//! nothing to send. Both run in the same task, so delivering a response needs no wakeup, and
//! dropping the stream drops the future.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::Stream;

use super::{
    changes::{Changes, RESPONSE_BYTES_MAX, TEXT_RESPONSE_BYTES_MAX},
    response_buffer::ResponseBuffer,
    responses::cancel_reason,
};
use crate::{
    http::v3::{
        codec::{Codec, Piece},
        error::RpcError,
        methods::EncodedMessages,
        pb::etcdserverpb::WatchResponse,
    },
    service::{load::trace, progress::Receipt},
};

/// The future's handle to the buffer.
pub struct ResponseSender(Rc<RefCell<ResponseBuffer>>);

impl ResponseSender {
    /// Pushes a response, and waits while the buffer is full.
    pub async fn send(&self, response: &WatchResponse) -> Result<(), RpcError> {
        self.send_with(response, None).await
    }

    /// Like [`Self::send`], with a receipt for this response and the earlier ones.
    pub async fn send_with(
        &self,
        response: &WatchResponse,
        receipt: Option<Receipt>,
    ) -> Result<(), RpcError> {
        self.push(response)?;
        self.push_receipt(receipt);
        self.wait_for_room().await;
        Ok(())
    }

    /// Pushes a response. The caller must then call [`Self::wait_for_room`].
    pub fn push(&self, response: &WatchResponse) -> Result<(), RpcError> {
        self.0.borrow_mut().push(response, None)
    }

    /// Pushes a receipt for the responses so far. It is passed on with the last of them, so the
    /// caller must not have waited since it pushed that.
    pub fn push_receipt(&self, receipt: Option<Receipt>) {
        if let Some(receipt) = receipt {
            self.0.borrow_mut().push_receipt(receipt);
        }
    }

    /// Like [`Self::send`], for a response that cancels a watch because of an error.
    pub async fn send_canceled(
        &self,
        response: WatchResponse,
        cause: &RpcError,
    ) -> Result<(), RpcError> {
        let response = WatchResponse { cancel_reason: cancel_reason(cause), ..response };
        self.0.borrow_mut().push(&response, Some(cause))?;
        self.wait_for_room().await;
        Ok(())
    }

    /// Pushes a response with encoded events. The caller must then call [`Self::wait_for_room`].
    pub fn push_changes(&self, changes: &Changes<'_>) -> Result<(), RpcError> {
        self.0.borrow_mut().push_changes(changes)
    }

    /// Pushes the same events for as many of the watches `ids` as fit. Returns the number pushed,
    /// which is at least 1.
    pub fn push_shared(&self, changes: &mut Changes<'_>, ids: &[i64]) -> Result<usize, RpcError> {
        self.0.borrow_mut().push_shared(changes, ids)
    }

    /// Returns whether the transport has taken all responses.
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Returns the codec, if the API allows [`Self::push_piece`].
    pub fn codec(&self) -> Option<&'static dyn Codec> {
        self.0.borrow().codec()
    }

    /// Like [`Self::push`], for a piece of a response.
    pub fn push_piece(&self, response: &WatchResponse, piece: Piece) {
        self.0.borrow_mut().push_piece(response, piece);
    }

    /// Returns the size at which a response with past events or initial keys is full.
    pub fn chunk_bytes(&self) -> usize {
        if self.0.borrow().is_protobuf() { RESPONSE_BYTES_MAX } else { TEXT_RESPONSE_BYTES_MAX }
    }

    /// Waits until `--max-response-bytes` allows a response of `len` bytes.
    pub async fn wait_for_memory(&self, len: usize) {
        let connection = self.0.borrow().connection;
        if !self.0.borrow().budget().has_room(connection, len) {
            trace::set_blocked();
            let budget = Arc::clone(self.0.borrow().budget());
            budget.wait_for_room(connection, len).await;
        }
    }

    /// Waits while the buffer is full.
    pub async fn wait_for_room(&self) {
        // Needs no waker: the stream polls the future again when there is room.
        let poll = |_: &mut Context<'_>| {
            if self.0.borrow().has_room() { Poll::Ready(()) } else { Poll::Pending }
        };
        poll_fn(poll).await;
    }
}

/// Returns the responses sent by the future that `start` creates. The stream ends with the future's
/// error, if any.
pub fn response_stream<W: Future<Output = Option<RpcError>>>(
    buffer: ResponseBuffer,
    start: impl FnOnce(ResponseSender) -> W,
) -> impl Stream<Item = Result<EncodedMessages, RpcError>> {
    let buffer = Rc::new(RefCell::new(buffer));
    ProducedStream {
        producer: Some(Box::pin(start(ResponseSender(Rc::clone(&buffer))))),
        buffer,
        end: None,
    }
}

struct ProducedStream<W> {
    producer: Option<Pin<Box<W>>>,
    buffer: Rc<RefCell<ResponseBuffer>>,
    end: Option<RpcError>,
}

impl<W: Future<Output = Option<RpcError>>> Stream for ProducedStream<W> {
    type Item = Result<EncodedMessages, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let closed = self.buffer.borrow_mut().take_closed();
        if let Some(item) = closed {
            trace::attach(self.buffer.borrow_mut().take_receipts());
            return Poll::Ready(Some(Ok(item)));
        }
        let mut is_idle = false;
        if let Some(producer) = &mut self.producer {
            match producer.as_mut().poll(cx) {
                Poll::Ready(end) => (self.producer, self.end) = (None, end),
                Poll::Pending => is_idle = self.buffer.borrow().has_room(), // not waiting for room
            }
        }
        let mut buffer = self.buffer.borrow_mut();
        if let Some(mut item) = buffer.take() {
            trace::attach(buffer.take_receipts());
            item.is_last = is_idle && buffer.is_empty();
            return Poll::Ready(Some(Ok(item)));
        }
        drop(buffer);
        if self.producer.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(self.end.take().map(Err))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use bytes::Bytes;
    use futures_util::StreamExt as _;

    use super::*;
    use crate::{
        http::v3::{codec::FrameHead, error::RpcError},
        memory::SHORT_BYTES,
        types::ConnectionId,
    };

    /// Creates a buffer in which every response has the maximum length that still counts as short.
    fn buffer(frame_head: Option<FrameHead>) -> ResponseBuffer {
        let encode = |response: &WatchResponse, _: Option<&RpcError>| {
            Ok(Bytes::from(vec![response.watch_id as u8; SHORT_BYTES]))
        };
        ResponseBuffer::new(Box::new(encode), None, Arc::default(), ConnectionId::MEMBER)
            .batching(frame_head)
    }

    fn response(watch_id: i64) -> WatchResponse {
        WatchResponse { watch_id, ..WatchResponse::default() }
    }

    #[actix::test]
    async fn responses_come_in_order_and_the_producer_waits_while_the_buffer_is_full() {
        let (sent, mut received) = (Rc::new(RefCell::new(0)), 0);
        let producer = Rc::clone(&sent);
        let mut responses = Box::pin(response_stream(buffer(None), async move |out| {
            for id in 0..100 {
                *producer.borrow_mut() = id;
                if let Err(error) = out.send(&response(id)).await {
                    return Some(error);
                }
                if id % 7 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            Some(RpcError::Stopped)
        }));
        while let Some(response) = responses.next().await {
            let expected = if received < 100 { Ok(received as u8) } else { Err(RpcError::Stopped) };
            assert_eq!(response.map(|response| response.bytes[0]), expected);
            assert!(*sent.borrow() <= received);
            received += 1;
        }
        assert_eq!(received, 101);
    }

    /// The transport may send the last item without polling for more, and must do so when the
    /// producer is waiting on a waker. An item is not the last if the producer is only waiting for
    /// buffer space.
    #[test]
    fn the_last_item_is_marked_when_the_producer_waits() {
        let mut responses = Box::pin(response_stream(buffer(Some(|_, _| {})), async move |out| {
            for id in 0..10 {
                out.send(&response(id)).await.ok()?;
            }
            std::future::pending().await
        }));
        let mut cx = Context::from_waker(Waker::noop());
        for expected in [(4, false), (4, false), (2, true)] {
            let Poll::Ready(Some(Ok(item))) = responses.poll_next_unpin(&mut cx) else {
                panic!("an item is ready")
            };
            assert_eq!((item.messages, item.is_last), expected);
        }
        assert!(responses.poll_next_unpin(&mut cx).is_pending());
    }
}
