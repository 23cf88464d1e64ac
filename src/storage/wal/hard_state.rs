//! Record kind 3: Raft's persistent state other than the log entries.

use serde::{Deserialize, Serialize};

use super::record_kind::RecordKind;
use crate::types::{Index, MemberId, Term};

/// Raft's term, vote and commit index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this member voted for in `term`, or 0 for none.
    pub vote: MemberId,
    /// The highest index that is known to be committed.
    pub commit: Index,
}

impl RecordKind for HardState {
    const KIND: u8 = 3;
}
