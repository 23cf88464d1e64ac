//! Decodes a byte stream into frames.
//!
//! Memory for a frame is allocated only after its length has been checked, and in full only
//! after 64 KiB have arrived. The values decoded from a frame share its buffer. Each frame has a
//! separate buffer, because log entries are long-lived and would otherwise pin all data from the
//! same read.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

use super::{
    WireError,
    frame::{HEADER_LEN, Header},
    peer_frame::{self, PeerFrame},
};

/// Shorter payloads are copied to a separate buffer. Longer ones keep the read buffer.
const COPY_BYTES_MAX: usize = 64 * 1024;

/// Decodes the frames of one direction of a stream.
pub struct Decoder {
    payload_max: usize,
    chunks: VecDeque<Bytes>,
    /// The start of a frame that spans several chunks.
    partial: BytesMut,
    failed: Option<WireError>,
}

impl Decoder {
    /// Creates a decoder for frames with payloads of up to `payload_max` bytes; see
    /// [`peer_frame::payload_max`].
    pub fn new(payload_max: usize) -> Decoder {
        Decoder { payload_max, chunks: VecDeque::new(), partial: BytesMut::new(), failed: None }
    }

    /// Adds received bytes. The caller must then call [`Decoder::next`] until it returns `None`, so
    /// that the decoder never buffers more than one incomplete frame.
    pub fn feed(&mut self, bytes: Bytes) {
        if self.failed.is_none() && !bytes.is_empty() {
            self.chunks.push_back(bytes);
        }
    }

    /// Returns the next complete frame, or `None` if more bytes are needed. After an error, every
    /// later call returns the same error.
    #[expect(
        clippy::should_implement_trait,
        reason = "`None` is not the end, unlike in an iterator"
    )]
    pub fn next(&mut self) -> Result<Option<PeerFrame>, WireError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let next = self.try_next();
        if let Err(error) = next {
            self.failed = Some(error);
            self.chunks.clear();
            self.partial = BytesMut::new();
        }
        next
    }

    fn try_next(&mut self) -> Result<Option<PeerFrame>, WireError> {
        let Some((header, payload)) = self.take_frame()? else { return Ok(None) };
        header.check(&payload)?;
        let frame = peer_frame::decode(header.kind, payload);
        frame.map(Some).map_err(|source| WireError::Malformed { kind: header.kind, source })
    }

    /// Removes the next complete frame from the buffered bytes.
    fn take_frame(&mut self) -> Result<Option<(Header, Bytes)>, WireError> {
        while let Some(chunk) = self.chunks.front_mut() {
            if self.partial.is_empty()
                && let Some(header) = chunk.first_chunk::<HEADER_LEN>()
            {
                let header = decode_header(header, self.payload_max)?;
                if chunk.len() - HEADER_LEN >= header.len {
                    chunk.advance(HEADER_LEN);
                    let payload = chunk.split_to(header.len);
                    if chunk.is_empty() {
                        self.chunks.pop_front();
                    }
                    let is_short = payload.len() < COPY_BYTES_MAX;
                    let payload = if is_short { Bytes::copy_from_slice(&payload) } else { payload };
                    return Ok(Some((header, payload)));
                }
            }
            // Complete the header first, since it contains the payload length.
            let header = match self.partial.first_chunk::<HEADER_LEN>() {
                Some(header) => Some(decode_header(header, self.payload_max)?),
                None => None,
            };
            let wanted = HEADER_LEN + header.map_or(0, |header| header.len);
            let missing = wanted - self.partial.len();
            if self.partial.len() >= COPY_BYTES_MAX {
                self.partial.reserve(missing); // doubling could take twice the size of the frame
            }
            let part = chunk.split_to(missing.min(chunk.len()));
            self.partial.extend_from_slice(&part);
            if chunk.is_empty() {
                self.chunks.pop_front();
            }
            let Some(header) = self.partial.first_chunk::<HEADER_LEN>() else { continue };
            let header = decode_header(header, self.payload_max)?;
            if self.partial.len() == HEADER_LEN + header.len {
                let payload = std::mem::take(&mut self.partial).freeze().split_off(HEADER_LEN);
                return Ok(Some((header, payload)));
            }
        }
        Ok(None)
    }
}

/// Decodes a header. Fails if the kind or version of the frame is unknown.
fn decode_header(bytes: &[u8; HEADER_LEN], payload_max: usize) -> Result<Header, WireError> {
    let header = Header::decode(bytes, payload_max)?;
    let Header { kind, version, .. } = header;
    if peer_frame::is_known(kind, version) {
        Ok(header)
    } else {
        Err(WireError::Unknown { kind, version })
    }
}
