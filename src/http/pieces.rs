//! Long responses are encoded in pieces while they are sent, so that a slow client does not make the member hold a copy of
//! all that it reads.

use std::fmt;

use bytes::Bytes;
use futures_util::stream;
use tokio::runtime::Handle;

use super::{blocking::run_blocking, response::ApiBody};
use crate::service::limits::{LimitExceeded, Limits, Permit};

/// A response up to about this length is encoded as a whole.
pub const WHOLE_BYTES_MAX: usize = 1 << 20;
/// The size of a piece. One may be longer by a key with its value.
const PIECE_BYTES: usize = 128 * 1024;

/// Encodes a response in small steps. It refers to keys and values of the store, which never change.
pub trait StepEncoder: Send + 'static {
    /// Appends the next part, with at most one key. Returns false if there is none.
    fn encode_next(&mut self, out: &mut Vec<u8>) -> bool;

    /// Returns to the start of the response.
    fn rewind(&mut self);
}

/// A response that is ready to be sent, as a whole or in pieces.
#[derive(Debug)]
pub enum EncodedResponse {
    /// All of it. Empty if it cannot be sent.
    Whole(Bytes),
    /// A long response, which is encoded while it is sent.
    Pieces(Box<Pieces>),
}

impl From<Bytes> for EncodedResponse {
    fn from(bytes: Bytes) -> EncodedResponse {
        EncodedResponse::Whole(bytes)
    }
}

impl From<Pieces> for EncodedResponse {
    fn from(pieces: Pieces) -> EncodedResponse {
        EncodedResponse::Pieces(Box::new(pieces))
    }
}

impl EncodedResponse {
    /// Counts a long response until it is sent. Fails beyond the limit, but only for a request that `only_reads`.
    pub fn track(
        self,
        limits: &Limits,
        only_reads: bool,
    ) -> Result<EncodedResponse, LimitExceeded> {
        Ok(match self {
            EncodedResponse::Whole(bytes) if only_reads => limits.track_response(bytes)?.into(),
            EncodedResponse::Whole(bytes) => limits.track_response_anyway(bytes).into(),
            // It counts in full, because it keeps its values in memory when they are overwritten.
            EncodedResponse::Pieces(mut pieces) => {
                let (limiter, len) = (limits.responses(), pieces.len);
                let permit =
                    if only_reads { limiter.acquire(len)? } else { limiter.acquire_anyway(len) };
                pieces.permit = Some(permit);
                EncodedResponse::Pieces(pieces)
            }
        })
    }

    /// Returns it as the body of an HTTP response. Pieces are encoded on the blocking pool.
    pub fn into_body(self) -> ApiBody {
        match self {
            EncodedResponse::Whole(bytes) => ApiBody::Whole(bytes),
            EncodedResponse::Pieces(pieces) => {
                let len = pieces.len as u64;
                let pieces = stream::unfold(pieces, async |mut pieces| {
                    run_blocking(move || Some((pieces.next()?, pieces))).await?
                });
                ApiBody::Pieces(len, Box::pin(pieces))
            }
        }
    }
}

/// The pieces of a response. Each is encoded when it is taken.
pub struct Pieces {
    /// `None` only while it is dropped.
    encoder: Option<Box<dyn StepEncoder>>,
    len: usize,
    permit: Option<Permit>,
    /// The length that the metrics of RPCs count: that in Protobuf.
    pub message_len: usize,
}

impl Pieces {
    /// Creates the pieces of a response with a known length.
    pub fn new(encoder: impl StepEncoder, len: usize) -> Pieces {
        Pieces { encoder: Some(Box::new(encoder)), len, permit: None, message_len: len }
    }

    /// Encodes a response once to learn its length. That is work for the blocking pool.
    pub fn measure(mut encoder: impl StepEncoder) -> Pieces {
        let (mut part, mut len) = (Vec::new(), 0);
        while encoder.encode_next(&mut part) {
            len += part.len();
            part.clear();
        }
        encoder.rewind();
        Pieces::new(encoder, len)
    }
}

impl Iterator for Pieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let encoder = self.encoder.as_mut()?;
        let mut piece = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 8);
        while piece.len() < PIECE_BYTES && encoder.encode_next(&mut piece) {}
        (!piece.is_empty()).then(|| piece.into())
    }
}

impl Drop for Pieces {
    /// Frees the keys on the blocking pool: each costs a cache miss.
    fn drop(&mut self) {
        let encoder = self.encoder.take();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(encoder));
        }
    }
}

impl fmt::Debug for Pieces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pieces({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::limits::LimitsConfig;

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
    }

    #[test]
    fn a_response_is_counted_until_its_last_piece_is_sent() {
        let limits = Limits::new(LimitsConfig { response_bytes: 1 << 20, ..Default::default() });
        let long = |only_reads| {
            EncodedResponse::from(Pieces::measure(Zeros(0))).track(&limits, only_reads)
        };
        let EncodedResponse::Pieces(mut pieces) = long(true).unwrap() else { panic!("in pieces") };
        assert_eq!(pieces.next().unwrap().len(), PIECE_BYTES);
        assert_eq!(limits.responses().used(), 6 * PIECE_BYTES);
        assert!(long(true).is_err(), "two exceed the limit");
        assert!(long(false).is_ok(), "the response to a write is always sent");
        assert_eq!(pieces.count(), 5);
        assert_eq!(limits.responses().used(), 0);
    }
}
