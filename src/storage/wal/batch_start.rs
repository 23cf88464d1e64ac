//! Record kind 5: the start of a batch. A batch counts only if it is complete.

use serde::{Deserialize, Serialize};

use super::record_kind::RecordKind;
use crate::storage::frame::{self, HEADER_LEN, Salt};

/// The first record of each batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BatchStart {
    /// The segment was durable up to this offset when the batch was written. A bad frame below it is therefore
    /// damage, never the torn end of a crash.
    pub(super) synced: u64,
    /// Length in bytes of the frames that follow in this batch.
    pub(super) len: u64,
}

impl RecordKind for BatchStart {
    const KIND: u8 = 5;
}

/// Length of the payload: an array of two integers, each written with all 64 bits.
const PAYLOAD_LEN: usize = 1 + 9 + 9;

impl BatchStart {
    /// Length of the frame, which is the same for all values.
    pub(super) const FRAME_LEN: usize = PAYLOAD_LEN + HEADER_LEN;

    /// Writes the frame over the first bytes of `out`. `base` is the position of `out` in the segment.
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
