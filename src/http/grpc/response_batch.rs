//! Batches small stream responses that are ready at the same time, because a write to h2 costs
//! about the same for one message as for many.

use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};

use super::codec;
use crate::{
    http::v3::{ResponseStream, error::RpcError, methods::EncodedMessages},
    memory::SHORT_BYTES,
};

/// A batch is closed once it reaches this size, which fills an HTTP/2 frame.
const BATCH_BYTES: usize = 16 * 1024;

/// Responses that are sent together.
#[derive(Debug)]
pub struct ResponseBatch {
    /// The encoded messages with their gRPC frame headers.
    pub bytes: Bytes,
    /// Number of messages in the batch.
    pub messages: usize,
    /// Whether no further responses are ready. The stream wakes the task when more arrive.
    pub is_last: bool,
    /// Set if the stream ends after this batch.
    pub end: Option<Result<(), RpcError>>,
}

/// Takes responses from a stream and returns them in batches.
pub struct ResponseBatcher {
    responses: ResponseStream<EncodedMessages>,
    /// A large response that was read while building a batch of small ones.
    next: Option<EncodedMessages>,
}

impl ResponseBatcher {
    /// Reads a stream of framed responses.
    pub fn new(responses: ResponseStream<EncodedMessages>) -> ResponseBatcher {
        ResponseBatcher { responses, next: None }
    }

    /// Whether it holds a response that no batch has included yet.
    pub fn has_next(&self) -> bool {
        self.next.is_some()
    }

    /// Polls for the next batch. Only small responses are copied: the limiter accounts for a large
    /// one as long as its bytes exist, and a copy would escape that accounting.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ResponseBatch> {
        let mut batch =
            ResponseBatch { bytes: Bytes::new(), messages: 0, is_last: false, end: None };
        let mut joined = BytesMut::new();
        loop {
            let next = match self.next.take() {
                Some(next) => Poll::Ready(Some(Ok(next))),
                None => self.responses.as_mut().poll_next(cx),
            };
            let is_first = batch.bytes.is_empty() && joined.is_empty();
            match next {
                Poll::Ready(Some(Ok(next))) if next.bytes.is_empty() => {
                    batch.end = Some(Err(codec::too_long()));
                }
                Poll::Ready(Some(Ok(next))) if is_first => {
                    let is_complete = next.bytes.len() > SHORT_BYTES || next.is_last;
                    (batch.bytes, batch.messages) = (next.bytes, next.messages);
                    batch.is_last = next.is_last;
                    if !is_complete {
                        continue;
                    }
                }
                Poll::Ready(Some(Ok(next))) if next.bytes.len() > SHORT_BYTES => {
                    self.next = Some(next);
                }
                Poll::Ready(Some(Ok(next))) => {
                    if joined.is_empty() {
                        let expected_len = 4 * (batch.bytes.len() + next.bytes.len());
                        joined.reserve(expected_len.min(BATCH_BYTES + SHORT_BYTES));
                        joined.extend_from_slice(&std::mem::take(&mut batch.bytes));
                    }
                    joined.extend_from_slice(&next.bytes);
                    batch.messages += next.messages;
                    batch.is_last = next.is_last;
                    if joined.len() < BATCH_BYTES && !next.is_last {
                        continue;
                    }
                }
                Poll::Ready(Some(Err(error))) => batch.end = Some(Err(error)),
                Poll::Ready(None) => batch.end = Some(Ok(())),
                Poll::Pending if is_first => return Poll::Pending,
                Poll::Pending => batch.is_last = true,
            }
            if !joined.is_empty() {
                batch.bytes = joined.freeze();
            }
            return Poll::Ready(batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures_util::{StreamExt as _, stream};

    use super::*;
    use crate::http::v3::error::RpcError;

    fn batcher(lens: &[usize], last: Option<RpcError>) -> Vec<(usize, usize)> {
        let frames: Vec<_> =
            lens.iter().map(|&len| Ok(Bytes::from(vec![b'm'; len]).into())).collect();
        let responses = stream::iter(frames).chain(stream::iter(last.clone().map(Err)));
        let mut batcher = ResponseBatcher::new(Box::pin(responses));
        let mut batches = Vec::new();
        loop {
            let Poll::Ready(batch) = batcher.poll(&mut Context::from_waker(Waker::noop())) else {
                panic!("a batch is always ready")
            };
            batches.push((batch.messages, batch.bytes.len()));
            if let Some(end) = batch.end {
                assert_eq!(end.err(), last);
                return batches;
            }
        }
    }

    #[test]
    fn short_responses_are_joined_and_long_ones_are_not() {
        let long = SHORT_BYTES + 1;
        for (lens, expected) in [
            (&[][..], vec![(0, 0)]),
            (&[5], vec![(1, 5)]),
            (&[5, 6, 7], vec![(3, 18)]),
            (&[4000; 6], vec![(5, 20_000), (1, 4000)]),
            (&[5, long, 6, 7], vec![(1, 5), (1, long), (2, 13)]),
            (&[long, long], vec![(1, long), (1, long), (0, 0)]),
        ] {
            assert_eq!(batcher(lens, None), expected, "{lens:?}");
        }
        assert_eq!(batcher(&[5, 6], Some(RpcError::Stopped)), [(2, 11)]);
        assert_eq!(batcher(&[long], Some(RpcError::Stopped)), [(1, long), (0, 0)]);
    }

    #[test]
    fn long_responses_are_not_copied() {
        let long = Bytes::from(vec![b'm'; SHORT_BYTES + 1]);
        let frames = [Ok(Bytes::from_static(b"short").into()), Ok(long.clone().into())];
        let mut batcher = ResponseBatcher::new(Box::pin(stream::iter(frames)));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(matches!(batcher.poll(&mut cx), Poll::Ready(ResponseBatch { messages: 1, .. })));
        let Poll::Ready(batch) = batcher.poll(&mut cx) else {
            panic!("the long response is ready")
        };
        assert_eq!(batch.bytes.as_ptr(), long.as_ptr());
    }

    #[test]
    fn the_last_ready_response_is_marked() {
        let mut cx = Context::from_waker(Waker::noop());
        let short = || EncodedMessages::from(Bytes::from_static(b"short"));
        let last = || EncodedMessages { messages: 3, is_last: true, ..short() };
        for (items, messages) in
            [(vec![last()], 3), (vec![short(), last()], 4), (vec![short(), short()], 2)]
        {
            let waits = stream::poll_fn(|_| Poll::Pending);
            let mut batcher =
                ResponseBatcher::new(Box::pin(stream::iter(items).map(Ok).chain(waits)));
            let Poll::Ready(batch) = batcher.poll(&mut cx) else { panic!("a batch is ready") };
            assert_eq!((batch.messages, batch.is_last), (messages, true));
        }
        let long = EncodedMessages::from(Bytes::from(vec![b'm'; SHORT_BYTES + 1]));
        let mut batcher = ResponseBatcher::new(Box::pin(stream::iter([Ok(long)])));
        let Poll::Ready(batch) = batcher.poll(&mut cx) else { panic!("a batch is ready") };
        assert!(!batch.is_last, "the stream was not polled again");
    }

    #[test]
    fn a_response_that_is_too_long_ends_the_stream_after_the_previous_ones() {
        let frames = [Ok(Bytes::from_static(b"short").into()), Ok(Bytes::new().into())];
        let mut batcher = ResponseBatcher::new(Box::pin(stream::iter(frames)));
        let Poll::Ready(batch) = batcher.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("a batch is ready")
        };
        assert_eq!(batch.messages, 1);
        assert!(batch.end.is_some_and(|end| end.is_err()));
    }
}
