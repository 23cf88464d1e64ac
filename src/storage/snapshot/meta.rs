//! Frame kind 1 of a snapshot file: the header, which describes the state.

use serde::{Deserialize, Serialize};

use super::SnapshotName;
use crate::storage::frame::Salt;
use crate::types::{ClusterId, Index, MemberId, Revision, Term};

pub(super) const KIND: u8 = 1;
pub(super) const VERSION: u8 = 1;

/// The voters and learners after the snapshot's last entry, as Raft's `ConfState`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfState {
    /// Voting members.
    pub voters: Vec<MemberId>,
    /// Non-voting members.
    pub learners: Vec<MemberId>,
    /// In a joint configuration: the voters of the outgoing configuration.
    pub voters_outgoing: Vec<MemberId>,
    /// In a joint configuration: voters that become learners when it ends.
    pub learners_next: Vec<MemberId>,
    /// True if a joint configuration ends automatically.
    pub auto_leave: bool,
}

/// Describes the state in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    pub cluster_id: ClusterId,
    /// The member that took the snapshot.
    pub member_id: MemberId,
    /// The term of the last entry in the snapshot.
    pub term: Term,
    /// The index of the last entry in the snapshot.
    pub index: Index,
    /// The voters and learners after that entry.
    pub conf_state: ConfState,
    /// The keyspace's revision after that entry.
    pub revision: Revision,
    /// The version of the record encoding.
    pub state_version: u32,
}

impl SnapshotMeta {
    pub fn name(&self) -> SnapshotName {
        SnapshotName { index: self.index, term: self.term }
    }

    /// Returns the salt of all frames after the header.
    pub(super) fn salt(&self) -> Salt {
        Salt::new(&[self.cluster_id.0, self.term.0, self.index.0])
    }
}

/// Returns the salt of the header frame, which is derived from the file name.
pub(super) fn name_salt(name: SnapshotName) -> Salt {
    Salt::new(&[name.term.0, name.index.0])
}
