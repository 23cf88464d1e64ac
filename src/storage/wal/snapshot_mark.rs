//! Record kind 4: a marker that a snapshot exists.

use serde::{Deserialize, Serialize};

use super::record_kind::RecordKind;
use crate::types::{Index, Term};

/// Records that a snapshot of the state after `index` is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMark {
    /// The index of the last entry in the snapshot.
    pub index: Index,
    pub term: Term,
    /// True if the snapshot came from another member and replaces the whole log, in which case the
    /// next entry has `index` + 1. False for a locally taken snapshot, which leaves the log
    /// unchanged.
    pub installed: bool,
}

impl RecordKind for SnapshotMark {
    const KIND: u8 = 4;
}
