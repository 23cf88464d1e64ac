//! Encodes large responses incrementally as they are sent, so that a slow client does not force the
//! member to hold a copy of the entire response. This is unrelated to HTTP chunked transfer
//! encoding: the length is known in advance.

use std::fmt;

use bytes::Bytes;
use futures_util::stream;
use tokio::runtime::Handle;

use super::response::ApiBody;
use crate::{
    memory::{BudgetPermit, ResponseBudget, attach},
    service::jobs::JOBS,
    types::ConnectionId,
};

/// Responses up to roughly this size are encoded in a single step.
pub const WHOLE_BYTES_MAX: usize = 1 << 20;
/// Target chunk size. A chunk may exceed it by one key-value pair.
const CHUNK_BYTES: usize = 128 * 1024;

/// Encodes a response incrementally. It references the store's keys and values, which are
/// immutable.
pub trait StepEncoder: Send + 'static {
    /// Appends the next part, containing at most one key. Returns false if nothing is left.
    fn encode_next(&mut self, out: &mut Vec<u8>) -> bool;

    /// Rewinds to the start of the response.
    fn rewind(&mut self);

    /// Returns the memory that the encoder holds in bytes, without the store's keys and values.
    fn held_bytes(&self) -> usize;
}

/// A response that is ready to send, either whole or in chunks.
#[derive(Debug)]
pub enum EncodedResponse {
    /// The complete response. Empty if it cannot be sent.
    Whole(Bytes),
    /// A large response, encoded as it is sent.
    Chunked(Box<Chunks>),
}

impl From<Bytes> for EncodedResponse {
    fn from(bytes: Bytes) -> EncodedResponse {
        EncodedResponse::Whole(bytes)
    }
}

impl From<Chunks> for EncodedResponse {
    fn from(chunks: Chunks) -> EncodedResponse {
        EncodedResponse::Chunked(Box::new(chunks))
    }
}

impl EncodedResponse {
    /// Accounts for the response's memory until it is sent: in `permit` if it belongs to a large
    /// read.
    #[must_use]
    pub fn track(
        self,
        budget: &ResponseBudget,
        connection: ConnectionId,
        permit: Option<BudgetPermit>,
    ) -> EncodedResponse {
        match (self, permit) {
            (EncodedResponse::Whole(bytes), None) => budget.track(connection, bytes).into(),
            (EncodedResponse::Whole(bytes), Some(mut permit)) => {
                permit.finish(bytes.len());
                attach(bytes, permit).into()
            }
            (EncodedResponse::Chunked(mut chunks), permit) => {
                let encoder = chunks.encoder.as_ref().map_or(0, |encoder| encoder.held_bytes());
                let bytes = encoder + 2 * CHUNK_BYTES; // one is sent while the next is encoded
                chunks
                    .permit
                    .insert(permit.unwrap_or_else(|| budget.hold(connection, bytes)))
                    .finish(bytes);
                EncodedResponse::Chunked(chunks)
            }
        }
    }

    /// Converts the response to an HTTP body. Chunks are encoded on the blocking pool.
    pub fn into_body(self, connection: ConnectionId) -> ApiBody {
        match self {
            EncodedResponse::Whole(bytes) => ApiBody::Whole(bytes),
            EncodedResponse::Chunked(chunks) => {
                let len = chunks.len as u64;
                let chunks = stream::unfold(chunks, move |mut chunks| async move {
                    JOBS.encodings
                        .run(connection, move || Some((chunks.next()?, chunks)))
                        .await
                        .ok()?
                });
                ApiBody::Chunked(len, Box::pin(chunks))
            }
        }
    }
}

/// The chunks of a response, encoded on demand.
pub struct Chunks {
    /// `None` only during drop.
    encoder: Option<Box<dyn StepEncoder>>,
    len: usize,
    /// Accounts for the memory until dropped.
    permit: Option<BudgetPermit>,
    /// The Protobuf-encoded length, reported in RPC metrics.
    pub message_len: usize,
}

impl Chunks {
    /// Creates the chunks of a response with a known length.
    pub fn new(encoder: impl StepEncoder, len: usize) -> Chunks {
        Chunks { encoder: Some(Box::new(encoder)), len, permit: None, message_len: len }
    }

    /// Encodes a response once to determine its length. Call this on the blocking pool.
    pub fn measure(mut encoder: impl StepEncoder) -> Chunks {
        let (mut part, mut len) = (Vec::new(), 0);
        while encoder.encode_next(&mut part) {
            len += part.len();
            part.clear();
        }
        encoder.rewind();
        Chunks::new(encoder, len)
    }
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let encoder = self.encoder.as_mut()?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
        while chunk.len() < CHUNK_BYTES && encoder.encode_next(&mut chunk) {}
        (!chunk.is_empty()).then(|| chunk.into())
    }
}

impl Drop for Chunks {
    /// Frees the keys on the blocking pool: each costs a cache miss.
    fn drop(&mut self) {
        let encoder = self.encoder.take();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(encoder));
        }
    }
}

impl fmt::Debug for Chunks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunks({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes 768 parts of 1 KiB.
    struct Zeros(usize);

    impl StepEncoder for Zeros {
        fn encode_next(&mut self, out: &mut Vec<u8>) -> bool {
            if self.0 == 768 {
                return false;
            }
            self.0 += 1;
            out.extend([0; 1024]);
            true
        }

        fn rewind(&mut self) {
            self.0 = 0;
        }

        fn held_bytes(&self) -> usize {
            8
        }
    }

    #[test]
    fn a_response_is_counted_until_its_last_chunk_is_sent() {
        let budget = ResponseBudget::default();
        let long = EncodedResponse::from(Chunks::measure(Zeros(0))).track(
            &budget,
            ConnectionId::MEMBER,
            None,
        );
        let EncodedResponse::Chunked(mut chunks) = long else { panic!("in chunks") };
        assert_eq!(chunks.next().unwrap().len(), CHUNK_BYTES);
        assert_eq!(budget.bytes(), 2 * CHUNK_BYTES + 8, "only what it holds");
        assert_eq!(chunks.count(), 5);
        assert_eq!(budget.bytes(), 0);
    }
}
