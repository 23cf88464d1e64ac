//! Frame decoding errors.

use super::pack::MsgpackError;

/// Why a frame is invalid. The connection is closed after any of these errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The header does not match its checksum.
    #[error("frame header checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Header {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the received header.
        computed: u32,
    },
    /// The payload does not match its checksum.
    #[error("frame payload checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Payload {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the received payload.
        computed: u32,
    },
    /// The frame is longer than the limit.
    #[error("frame of {len} bytes exceeds the limit of {max}")]
    TooLong { len: usize, max: usize },
    #[error("reserved bytes of a frame header are not zero")]
    Reserved,
    /// The kind of the frame, or its version, is unknown.
    #[error("frame kind {kind} version {version} is unknown")]
    Unknown { kind: u8, version: u8 },
    /// The payload is not valid for its kind.
    #[error("frame kind {kind}: {source}")]
    Malformed { kind: u8, source: MsgpackError },
}
