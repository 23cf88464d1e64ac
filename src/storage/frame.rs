//! On-disk framing of records and chunks: length, kind, version and checksums.
//!
//! A frame is a header of [`HEADER_LEN`] bytes followed by the payload. The header checksum also
//! covers the file's identity and the frame's offset, so stale or misdirected sectors, and data
//! left from an earlier use of the file, are never mistaken for a frame.
//!
//! This module reports bad frames but does not classify them. The file's reader decides whether a
//! bad frame is a torn tail or corruption.

use crc32c::{crc32c, crc32c_append};

/// Length of a frame's header in bytes.
pub const HEADER_LEN: usize = 16;
/// The maximum payload length in bytes. Far above the size limit of a proposal.
pub const PAYLOAD_MAX: usize = 1 << 30;

/// The reason that bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The header is all zeros: nothing was written here, or it was lost.
    #[error("no frame")]
    End,
    #[error("frame of {needed} bytes is truncated")]
    Cut {
        /// Length in bytes of the whole frame, or of the header if that is incomplete.
        needed: usize,
    },
    /// The header does not match its checksum, or belongs to another file or offset.
    #[error("header checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Header {
        /// The checksum in the header.
        stored: u32,
        /// The checksum computed from the header, the file's identity and the offset.
        computed: u32,
    },
    /// The payload does not match its checksum.
    #[error("payload checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Payload {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the payload.
        computed: u32,
    },
}

/// The identity of a file, mixed into every frame's header checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Salt(u32);

impl Salt {
    /// Derives a file's salt from the numbers that identify the file.
    pub fn new(parts: &[u64]) -> Salt {
        Salt(parts.iter().fold(0, |crc, part| crc32c_append(crc, &part.to_le_bytes())))
    }

    fn header_crc(self, first: &[u8], offset: u64) -> u32 {
        let mut bytes = [0; 20];
        bytes[..12].copy_from_slice(first);
        bytes[12..].copy_from_slice(&offset.to_le_bytes());
        crc32c_append(self.0, &bytes)
    }
}

/// A frame header whose checksum has been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The kind of the payload. Never 0.
    pub kind: u8,
    /// The version of the payload encoding, starting at 1.
    pub version: u8,
    len: u32,
    /// The checksum of the payload.
    pub payload_crc: u32,
}

/// A complete frame whose checksums have been verified.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: u8,
    /// The version of the payload's encoding.
    pub version: u8,
    pub payload: &'a [u8],
    /// Length of the whole frame in bytes.
    pub len: usize,
}

impl Header {
    /// Creates the header for a payload with this length and checksum.
    pub fn new(kind: u8, version: u8, len: u32, payload_crc: u32) -> Header {
        assert!(kind != 0, "a frame's first byte must not look unwritten");
        Header { kind, version, len, payload_crc }
    }

    /// Encodes the header of a frame at `offset` in the file.
    pub fn encode(&self, salt: Salt, offset: u64) -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        header[..2].copy_from_slice(&[self.kind, self.version]);
        header[4..8].copy_from_slice(&self.len.to_le_bytes());
        header[8..12].copy_from_slice(&self.payload_crc.to_le_bytes());
        let header_crc = salt.header_crc(&header[..12], offset);
        header[12..].copy_from_slice(&header_crc.to_le_bytes());
        header
    }

    /// Decodes the header at the start of `bytes`, which were read at `offset` in the file.
    pub fn decode(bytes: &[u8], salt: Salt, offset: u64) -> Result<Header, FrameError> {
        let Some(header) = bytes.first_chunk::<HEADER_LEN>() else {
            return Err(FrameError::Cut { needed: HEADER_LEN });
        };
        let word = |at: usize| {
            u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        if *header == [0; HEADER_LEN] {
            return Err(FrameError::End);
        }
        let (stored, computed) = (word(12), salt.header_crc(&header[..12], offset));
        if stored != computed {
            return Err(FrameError::Header { stored, computed });
        }
        let [kind, version, ..] = *header;
        Ok(Header { kind, version, len: word(4), payload_crc: word(8) })
    }

    /// Returns the length of the whole frame in bytes.
    pub fn frame_len(&self) -> usize {
        HEADER_LEN + self.len as usize
    }
}

/// Decodes the frame at the start of `bytes`, which were read at `offset` in the file.
pub fn decode(bytes: &[u8], salt: Salt, offset: u64) -> Result<Frame<'_>, FrameError> {
    let header = Header::decode(bytes, salt, offset)?;
    let len = header.frame_len();
    if bytes.len() < len {
        return Err(FrameError::Cut { needed: len });
    }
    let payload = &bytes[HEADER_LEN..len];
    let (stored, computed) = (header.payload_crc, crc32c(payload));
    if stored != computed {
        return Err(FrameError::Payload { stored, computed });
    }
    Ok(Frame { kind: header.kind, version: header.version, payload, len })
}

/// Appends space for a header to `out`. The caller then appends the payload and passes the returned
/// position to [`finish`].
#[must_use]
pub fn begin(out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    start
}

/// Completes the frame that [`begin`] started at `start`. `offset` is the frame's position in the
/// file.
pub fn finish(out: &mut [u8], start: usize, kind: u8, version: u8, salt: Salt, offset: u64) {
    let payload_start = start + HEADER_LEN;
    let len = out.len() - payload_start;
    assert!(len <= PAYLOAD_MAX, "the size is limited when a proposal is accepted");
    let header = Header::new(kind, version, len as u32, crc32c(&out[payload_start..]));
    out[start..payload_start].copy_from_slice(&header.encode(salt, offset));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: Salt = Salt(0x1234_5678);

    fn framed(payload: &[u8], offset: u64) -> Vec<u8> {
        let mut out = Vec::new();
        let start = begin(&mut out);
        out.extend_from_slice(payload);
        finish(&mut out, start, 3, 1, SALT, offset);
        out
    }

    #[test]
    fn round_trip_every_cut_and_every_flipped_bit() {
        let bytes = framed(b"the payload", 77);
        let frame = decode(&bytes, SALT, 77).unwrap();
        assert_eq!((frame.kind, frame.version, frame.len), (3, 1, bytes.len()));
        assert_eq!(frame.payload, b"the payload");
        for cut in 0..bytes.len() {
            assert!(matches!(decode(&bytes[..cut], SALT, 77), Err(FrameError::Cut { .. })));
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped, SALT, 77).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_frame_of_another_offset_or_file_is_invalid() {
        let bytes = framed(b"x", 77);
        assert!(matches!(decode(&bytes, SALT, 78), Err(FrameError::Header { .. })));
        assert!(matches!(decode(&bytes, Salt::new(&[1]), 77), Err(FrameError::Header { .. })));
    }
}
