//! Decodes gRPC length-prefixed messages: a one-byte compression flag, a four-byte length, and the
//! message.
//!
//! Memory is allocated only for bytes actually received, regardless of the declared length. A
//! message that arrives in one chunk is not copied.

use bytes::{Buf, Bytes, BytesMut};

/// The length of a frame's header.
pub const HEAD_BYTES: usize = 5;

/// A message as received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether the message is compressed with the call's `grpc-encoding`.
    pub compressed: bool,
    /// The message without its frame header.
    pub bytes: Bytes,
}

/// An invalid frame. The messages match grpc-go's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrpcFrameError {
    /// The message exceeds the limit.
    #[error("grpc: received message larger than max ({announced} vs. {limit})")]
    TooLarge {
        /// The length declared in the frame header.
        announced: u32,
        /// The maximum message size.
        limit: usize,
    },
    /// The compression flag (the first byte) is neither 0 nor 1.
    #[error("grpc: received unexpected payload format {0}")]
    Format(u8),
}

/// Splits a stream of chunks into messages.
#[derive(Debug)]
pub struct GrpcFrameDecoder {
    limit: usize,
    /// The unread remainder of the last chunk.
    chunk: Bytes,
    /// The bytes of an incomplete frame, including its header.
    partial: BytesMut,
}

impl GrpcFrameDecoder {
    /// Creates a decoder for messages of at most `limit` bytes.
    pub fn new(limit: usize) -> GrpcFrameDecoder {
        GrpcFrameDecoder { limit, chunk: Bytes::new(), partial: BytesMut::new() }
    }

    /// The maximum message size, in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Adds the next chunk. Call only after `take` has returned `None`.
    pub fn push(&mut self, chunk: Bytes) {
        debug_assert!(self.chunk.is_empty(), "the previous chunk is not decoded yet");
        self.chunk = chunk;
    }

    /// Returns the next message, or `None` if more bytes are needed.
    pub fn take(&mut self) -> Result<Option<Message>, GrpcFrameError> {
        if self.partial.is_empty() {
            if self.chunk.len() >= HEAD_BYTES {
                let (compressed, len) = self.head(&self.chunk)?;
                if self.chunk.len() >= HEAD_BYTES + len {
                    self.chunk.advance(HEAD_BYTES);
                    return Ok(Some(Message { compressed, bytes: self.chunk.split_to(len) }));
                }
            }
            self.take_bytes(usize::MAX);
            return Ok(None);
        }
        self.take_bytes(HEAD_BYTES.saturating_sub(self.partial.len()));
        if self.partial.len() < HEAD_BYTES {
            return Ok(None);
        }
        let (compressed, len) = self.head(&self.partial)?;
        self.take_bytes(HEAD_BYTES + len - self.partial.len());
        if self.partial.len() < HEAD_BYTES + len {
            return Ok(None);
        }
        let mut bytes = std::mem::take(&mut self.partial).freeze();
        bytes.advance(HEAD_BYTES);
        Ok(Some(Message { compressed, bytes }))
    }

    /// Returns the length of the incomplete message, if its header has arrived.
    pub fn announced_len(&self) -> Option<usize> {
        self.head(self.partial.get(..HEAD_BYTES)?).ok().map(|(_, len)| len)
    }

    /// Returns the number of bytes that have been pushed but not taken.
    pub fn buffered_len(&self) -> usize {
        self.partial.len() + self.chunk.len()
    }

    /// Allocates the memory for the rest of the incomplete message.
    pub fn reserve(&mut self) {
        let len = self.announced_len().map_or(0, |len| HEAD_BYTES + len);
        self.partial.reserve(len.saturating_sub(self.partial.len()));
    }

    /// Whether the input so far ends on a message boundary.
    pub fn is_between_messages(&self) -> bool {
        self.partial.is_empty() && self.chunk.is_empty()
    }

    fn head(&self, bytes: &[u8]) -> Result<(bool, usize), GrpcFrameError> {
        let compressed = match bytes[0] {
            0 => false,
            1 => true,
            other => return Err(GrpcFrameError::Format(other)),
        };
        let announced = u32::from_be_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]);
        if announced as usize > self.limit {
            return Err(GrpcFrameError::TooLarge { announced, limit: self.limit });
        }
        Ok((compressed, announced as usize))
    }

    /// Moves up to `wanted` bytes from the chunk to the incomplete frame.
    fn take_bytes(&mut self, wanted: usize) {
        let len = wanted.min(self.chunk.len());
        self.partial.extend_from_slice(&self.chunk[..len]);
        self.chunk.advance(len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(compressed: u8, message: &[u8]) -> Vec<u8> {
        let len = (message.len() as u32).to_be_bytes();
        [&[compressed][..], &len, message].concat()
    }

    #[test]
    fn messages_are_decoded_from_chunks_of_any_size() {
        let input = [frame(0, b"one"), frame(1, b""), frame(0, b""), frame(0, &[7; 40])].concat();
        for size in 1..=input.len() {
            let mut framing = GrpcFrameDecoder::new(40);
            let mut messages = Vec::new();
            for chunk in input.chunks(size) {
                framing.push(Bytes::copy_from_slice(chunk));
                while let Some(message) = framing.take().expect("well framed") {
                    messages.push((message.compressed, message.bytes.to_vec()));
                }
            }
            let expected =
                [(false, b"one".to_vec()), (true, vec![]), (false, vec![]), (false, vec![7; 40])];
            assert_eq!(messages, expected, "in chunks of {size}");
            assert!(framing.is_between_messages());
        }
    }

    #[test]
    fn a_message_in_one_chunk_is_not_copied() {
        let chunk = Bytes::from(frame(0, b"message"));
        let mut framing = GrpcFrameDecoder::new(7);
        framing.push(chunk.clone());
        let message = framing.take().expect("well framed").expect("a complete message");
        assert_eq!(message.bytes.as_ptr(), chunk[HEAD_BYTES..].as_ptr());
    }

    #[test]
    fn invalid_headers_are_rejected_without_an_allocation() {
        for (head, error) in [
            ([0, 0, 0, 0, 41], GrpcFrameError::TooLarge { announced: 41, limit: 40 }),
            ([0, 255, 255, 255, 255], GrpcFrameError::TooLarge { announced: u32::MAX, limit: 40 }),
            ([2, 0, 0, 0, 1], GrpcFrameError::Format(2)),
        ] {
            for size in 1..=HEAD_BYTES {
                let mut framing = GrpcFrameDecoder::new(40);
                let mut result = Ok(None);
                for chunk in head.chunks(size) {
                    framing.push(Bytes::copy_from_slice(chunk));
                    result = framing.take();
                }
                assert_eq!(result, Err(error), "{head:?} in chunks of {size}");
                assert!(framing.partial.capacity() < 1024);
            }
        }
    }

    #[test]
    fn an_incomplete_message_is_detected() {
        let mut framing = GrpcFrameDecoder::new(40);
        framing.push(Bytes::from_static(&[0, 0, 0, 0, 9, 1]));
        assert_eq!(framing.take(), Ok(None));
        assert!(!framing.is_between_messages());
    }
}
