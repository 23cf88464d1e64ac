//! Record kind 1: the segment header, which records the state of the log when the segment was
//! created.

use serde::{Deserialize, Serialize};

use super::HardState;
use super::record_kind::RecordKind;
use crate::storage::frame::Salt;
use crate::types::{ClusterId, Index, MemberId};

/// The cluster and member that a WAL belongs to. Identical in all of its segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalMeta {
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    /// The voters before the first entry of the log.
    pub voters: Vec<MemberId>,
    /// The learners before the first entry of the log.
    pub learners: Vec<MemberId>,
}

/// The first record of each segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Metadata {
    pub(super) meta: WalMeta,
    /// The segment's zero-based sequence number.
    pub(super) sequence: u64,
    /// The index after the last entry of the log when the segment was created.
    pub(super) first_index: Index,
    /// The hard state when the segment was created.
    pub(super) hard_state: HardState,
    /// The end offset of the previous segment. Everything before it was synced before this segment
    /// was created.
    pub(super) previous_end: u64,
}

impl RecordKind for Metadata {
    const KIND: u8 = 1;
}

/// Returns the salt of a segment's first frame, which is derived from the file name.
pub(super) fn name_salt(sequence: u64, first_index: Index) -> Salt {
    Salt::new(&[sequence, first_index.0])
}

/// Returns the salt of all other frames of a segment.
pub(super) fn segment_salt(meta: &WalMeta, sequence: u64) -> Salt {
    Salt::new(&[meta.cluster_id.0, meta.member_id.0, sequence])
}
