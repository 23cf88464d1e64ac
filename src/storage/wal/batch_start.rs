//! Record kind 5: the start of a batch. Incomplete batches are discarded on replay.

use serde::{Deserialize, Serialize};

use super::record_kind::RecordKind;
use crate::storage::frame::{self, HEADER_LEN, Salt};

/// The first record of each batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BatchStart {
    /// The offset up to which the segment was durable when the batch was written. A bad frame
    /// before this offset is therefore corruption, never a torn tail.
    pub(super) synced: u64,
    /// Length in bytes of the frames that follow in this batch.
    pub(super) len: u64,
}

impl RecordKind for BatchStart {
    const KIND: u8 = 5;
}

/// Payload length: an array of two fixed-width 64-bit integers.
const PAYLOAD_LEN: usize = 1 + 9 + 9;

impl BatchStart {
    /// Frame length, which does not depend on the field values.
    pub(super) const FRAME_LEN: usize = PAYLOAD_LEN + HEADER_LEN;

    /// Overwrites the first bytes of `out` with the frame. `base` is the position of `out` in the
    /// segment.
    pub(super) fn encode_first(self, out: &mut [u8], salt: Salt, base: u64) {
        let mut bytes = Vec::with_capacity(BatchStart::FRAME_LEN);
        let start = frame::begin(&mut bytes);
        bytes.extend_from_slice(&[0x92, 0xcf]);
        bytes.extend_from_slice(&self.synced.to_be_bytes());
        bytes.push(0xcf);
        bytes.extend_from_slice(&self.len.to_be_bytes());
        frame::finish(&mut bytes, start, BatchStart::KIND, BatchStart::VERSION, salt, base);
        out[..BatchStart::FRAME_LEN].copy_from_slice(&bytes);
    }
}
