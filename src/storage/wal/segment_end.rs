//! Record kind 6: the end of a segment. The log continues in the next one.

use serde::{Deserialize, Serialize};

use super::record_kind::RecordKind;

/// The last record of every segment except the newest. It is written only after the next segment is
/// durable, so finding it in the newest segment on disk means that a segment was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentEnd {
    pub(super) next_sequence: u64,
}

impl RecordKind for SegmentEnd {
    const KIND: u8 = 6;
}
