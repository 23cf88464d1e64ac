//! Record kind 4: a note that a snapshot exists.

use serde::{Deserialize, Serialize};

use super::record_kind::RecordKind;
use crate::types::{Index, Term};

/// Records that a snapshot of the state after `index` is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMark {
    /// The index of the last entry in the snapshot.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// True if the snapshot came from another member and replaces the whole log: the next entry then has
    /// `index` + 1. A snapshot that this member has made (false) leaves the log unchanged.
    pub installed: bool,
}

impl RecordKind for SnapshotMark {
    const KIND: u8 = 4;
}
