//! The request body of a snapshot upload: chunks of the file, each with an offset and a checksum,
//! followed by the corresponding Raft message.
//!
//! The body consists of frames ([`super::frame`]) with dedicated kinds. The decoder buffers at most
//! one incomplete frame plus the last read.

use bytes::{Buf, Bytes, BytesMut};
use raft::eraftpb::Message;

use super::{
    WireError, frame,
    frame::{HEADER_LEN, Header},
    message,
    pack::{MsgpackError, MsgpackReader},
};

/// The request path prefix. It is followed by `<term>-<index>`, each as 16 lowercase hex digits.
pub const PATH: &str = "/raft/snapshot/";
/// Request header with the length of the file, as a decimal number.
pub const LEN: &str = "x-callboard-snapshot-len";
/// Request header with the CRC-32C of the first [`HEAD_BYTES`] of the file, as a decimal number. It
/// identifies the file.
pub const HEAD_CRC: &str = "x-callboard-snapshot-head-crc";
/// Header with a decimal number: in a request, the offset at which the body starts; in a response,
/// the number of bytes that the receiver has.
pub const OFFSET: &str = "x-callboard-snapshot-offset";
/// The length of the part of the file that [`HEAD_CRC`] covers.
pub const HEAD_BYTES: usize = 4096;

/// The maximum bytes of file data per frame.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;
/// The kind of a chunk frame, which holds an 8-byte little-endian offset followed by the data.
const CHUNK: u8 = 32;
/// The kind of the last frame, with the message.
const END: u8 = 33;
const VERSION: u8 = 1;
const OFFSET_LEN: usize = 8;
/// The size limit of the final frame. Its message has no entries and a bounded number of members,
/// so it always fits.
const END_BYTES_MAX: usize = 64 << 10;

/// A frame of the body.
#[derive(Clone, Debug, PartialEq)]
pub enum UploadFrame {
    Chunk {
        offset: u64,
        /// The bytes. Never empty.
        bytes: Bytes,
    },
    /// The last frame: the file is complete.
    End(Box<Message>),
}

/// Encodes a chunk of at most [`CHUNK_BYTES_MAX`] bytes.
pub fn encode_chunk(offset: u64, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_LEN + OFFSET_LEN + bytes.len());
    let start = frame::begin(&mut out);
    out.extend_from_slice(&offset.to_le_bytes());
    out.extend_from_slice(bytes);
    frame::finish(&mut out, start, CHUNK, VERSION);
    out
}

/// Encodes the last frame.
pub fn encode_end(message: &Message) -> Vec<u8> {
    let mut out = Vec::new();
    let start = frame::begin(&mut out);
    message::encode(message, &mut out);
    frame::finish(&mut out, start, END, VERSION);
    out
}

/// Decodes the body as it arrives.
#[derive(Debug, Default)]
pub struct ChunkDecoder {
    buffer: BytesMut,
}

impl ChunkDecoder {
    /// Adds received bytes. The caller must then call [`ChunkDecoder::next`] until it returns
    /// `None`.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the number of bytes of the incomplete frame.
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the next complete frame, or `None` if more bytes are needed. The decoder must not be
    /// used after an error.
    #[expect(
        clippy::should_implement_trait,
        reason = "`None` is not the end, unlike in an iterator"
    )]
    pub fn next(&mut self) -> Result<Option<UploadFrame>, WireError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_LEN>() else { return Ok(None) };
        let header = Header::decode(header, OFFSET_LEN + CHUNK_BYTES_MAX)?;
        let Header { kind, version, len, .. } = header;
        match (kind, version) {
            (END, VERSION) if len > END_BYTES_MAX => {
                return Err(WireError::TooLong { len, max: END_BYTES_MAX });
            }
            (CHUNK | END, VERSION) => {}
            _ => return Err(WireError::Unknown { kind, version }),
        }
        if self.buffer.len() < HEADER_LEN + len {
            self.buffer.reserve(HEADER_LEN + len - self.buffer.len());
            return Ok(None);
        }
        self.buffer.advance(HEADER_LEN);
        let mut payload = self.buffer.split_to(len).freeze();
        header.check(&payload)?;
        if kind == END {
            let malformed = |source| WireError::Malformed { kind, source };
            return decode_end(payload).map(Some).map_err(malformed);
        }
        if len <= OFFSET_LEN {
            let source = MsgpackError::Range { what: "length of a chunk" };
            return Err(WireError::Malformed { kind, source });
        }
        let offset = payload.get_u64_le();
        Ok(Some(UploadFrame::Chunk { offset, bytes: payload }))
    }
}

fn decode_end(payload: Bytes) -> Result<UploadFrame, MsgpackError> {
    let mut reader = MsgpackReader::new(payload);
    let message = message::decode(&mut reader, &mut 0)?;
    reader.end()?;
    Ok(UploadFrame::End(Box::new(message)))
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::MessageType;

    use super::*;

    fn message() -> Message {
        let mut message = Message { from: 1, to: 2, term: 3, ..Message::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        let metadata = message.mut_snapshot().mut_metadata();
        metadata.index = 100;
        metadata.term = 2;
        metadata.mut_conf_state().voters = vec![1, 2, 3];
        message
    }

    fn body() -> Vec<u8> {
        let mut body = encode_chunk(0, &[7; 1000]);
        body.extend(encode_chunk(1000, &[8; 10]));
        body.extend(encode_end(&message()));
        body
    }

    fn decode(body: &[u8], read_len: usize) -> Result<Vec<UploadFrame>, WireError> {
        let mut decoder = ChunkDecoder::default();
        let mut frames = Vec::new();
        for bytes in body.chunks(read_len) {
            decoder.feed(bytes);
            while let Some(frame) = decoder.next()? {
                frames.push(frame);
            }
        }
        assert_eq!(decoder.buffered(), 0);
        Ok(frames)
    }

    #[test]
    fn frames_are_decoded_from_reads_of_any_length() {
        let expected = vec![
            UploadFrame::Chunk { offset: 0, bytes: Bytes::from(vec![7; 1000]) },
            UploadFrame::Chunk { offset: 1000, bytes: Bytes::from(vec![8; 10]) },
            UploadFrame::End(Box::new(message())),
        ];
        for read_len in [1, 2, 15, 16, 17, 100, 1 << 20] {
            assert_eq!(decode(&body(), read_len), Ok(expected.clone()), "{read_len}");
        }
    }

    #[test]
    fn any_changed_byte_is_detected() {
        for at in 0..body().len() {
            let mut bad = body();
            bad[at] ^= 1;
            assert!(decode(&bad, 100).is_err(), "byte {at}");
        }
    }

    #[test]
    fn invalid_frames_are_rejected_before_memory_is_allocated() {
        let framed = |kind, version, payload: &[u8]| {
            let mut out = Vec::new();
            let start = frame::begin(&mut out);
            out.extend_from_slice(payload);
            frame::finish(&mut out, start, kind, version);
            out
        };
        for (kind, version, payload) in [
            (1, 1, vec![0; 20]),
            (CHUNK, 2, vec![0; 20]),
            (CHUNK, VERSION, vec![0; OFFSET_LEN]),
            (CHUNK, VERSION, vec![0; 3]),
            (CHUNK, VERSION, vec![0; OFFSET_LEN + CHUNK_BYTES_MAX + 1]),
            (END, VERSION, vec![0; END_BYTES_MAX + 1]),
            (END, VERSION, vec![0xc1]),
        ] {
            let what = format!("kind {kind} version {version}, {} bytes", payload.len());
            let bytes = framed(kind, version, &payload);
            let mut decoder = ChunkDecoder::default();
            decoder.feed(&bytes[..bytes.len().min(HEADER_LEN + 20)]);
            let early = decoder.next();
            assert!(early.is_err() || payload.len() <= 20, "{what}: {early:?}");
            if early.is_ok() {
                decoder.feed(&bytes[HEADER_LEN + 20..]);
                assert!(decoder.next().is_err(), "{what}");
            }
        }
    }
}
