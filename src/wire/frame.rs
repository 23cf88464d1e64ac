//! Peer protocol framing: a [`HEADER_LEN`]-byte header with length, kind, version and checksums,
//! followed by the payload.
//!
//! The header has its own checksum, so a corrupt length is detected before any memory is allocated.

use crc32c::crc32c;

use super::WireError;

pub const HEADER_LEN: usize = 16;

/// A header with a valid checksum and an allowed length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub kind: u8,
    /// The version of the payload encoding, starting at 1.
    pub version: u8,
    pub len: usize,
    payload_crc: u32,
}

impl Header {
    /// Decodes a header. Fails if it is corrupt or the payload is longer than `payload_max`.
    pub fn decode(header: &[u8; HEADER_LEN], payload_max: usize) -> Result<Header, WireError> {
        let word = |at: usize| {
            u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let (stored, computed) = (word(12), crc32c(&header[..12]));
        if stored != computed {
            return Err(WireError::Header { stored, computed });
        }
        let (len, max) = (word(0) as usize, payload_max);
        if len > max {
            return Err(WireError::TooLong { len, max });
        }
        let [_, _, _, _, kind, version, reserved @ ..] = *header;
        if reserved[..2] != [0, 0] {
            return Err(WireError::Reserved);
        }
        Ok(Header { kind, version, len, payload_crc: word(8) })
    }

    /// Checks the payload against its checksum in the header.
    pub fn check(&self, payload: &[u8]) -> Result<(), WireError> {
        let (stored, computed) = (self.payload_crc, crc32c(payload));
        if stored == computed { Ok(()) } else { Err(WireError::Payload { stored, computed }) }
    }
}

/// Begins a frame at the end of `out`. The caller then appends the payload, and calls [`finish`]
/// with the returned position.
#[must_use]
pub fn begin(out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    start
}

/// Writes the header of the frame that extends from `start` to the end of `out`.
pub fn finish(out: &mut [u8], start: usize, kind: u8, version: u8) {
    let (header, payload) = out[start..].split_at_mut(HEADER_LEN);
    let len = u32::try_from(payload.len()).expect("batches are smaller than 4 GiB");
    header[..4].copy_from_slice(&len.to_le_bytes());
    header[4..8].copy_from_slice(&[kind, version, 0, 0]);
    header[8..12].copy_from_slice(&crc32c(payload).to_le_bytes());
    let header_crc = crc32c(&header[..12]);
    header[12..].copy_from_slice(&header_crc.to_le_bytes());
}
