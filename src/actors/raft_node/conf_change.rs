//! Converts membership changes to the `raft` crate's configuration changes.
//!
//! They are built from Callboard's own commands, so that no peer data reaches the crate's protobuf
//! parser.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType};

use crate::{
    command::{Command, MemberChange, Proposal},
    storage::mvcc::Membership,
};

/// Returns the voters and learners as the crate expects them.
pub fn conf_state(membership: &Membership) -> ConfState {
    let voters: Vec<u64> = membership.voters().map(|id| id.0).collect();
    let learners: Vec<u64> = membership.learners().map(|id| id.0).collect();
    ConfState::from((voters, learners))
}

/// Returns the membership change in an encoded proposal, if there is one.
pub(super) fn membership_change(encoded: &[u8]) -> Option<MemberChange> {
    match rmp_serde::from_slice::<Proposal>(encoded).ok()?.command {
        Command::Members(change) => Some(change),
        _ => None,
    }
}

/// Returns the change of voters and learners; `None` if only URLs change.
pub(super) fn conf_change(change: &MemberChange) -> Option<ConfChangeV2> {
    let (kind, id) = match change {
        MemberChange::Add { id, learner: true, .. } => (ConfChangeType::AddLearnerNode, id),
        MemberChange::Add { id, .. } | MemberChange::Promote { id } => {
            (ConfChangeType::AddNode, id)
        }
        MemberChange::Remove { id } => (ConfChangeType::RemoveNode, id),
        MemberChange::Update { .. } => return None,
    };
    let mut single = ConfChangeSingle { node_id: id.0, ..ConfChangeSingle::default() };
    single.set_change_type(kind);
    let mut conf_change = ConfChangeV2::default();
    conf_change.mut_changes().push(single);
    Some(conf_change)
}

/// Returns the log entry for a proposal. A membership change becomes a configuration change; the
/// crate allows only one at a time. It takes effect when [`super::engine`] applies it.
pub fn entry_of(proposal: Bytes, members: bool) -> Entry {
    if !members {
        return Entry { data: proposal, ..Entry::default() };
    }
    // The crate requires a change, so a URL-only update targets a nonexistent member.
    let conf_change = membership_change(&proposal).as_ref().and_then(conf_change);
    let conf_change = conf_change.unwrap_or_else(|| {
        let mut no_change = ConfChangeV2::default();
        no_change.mut_changes().push(ConfChangeSingle::default());
        no_change
    });
    let data = conf_change.write_to_bytes().expect("plain data is encoded into memory");
    let mut entry = Entry { data: data.into(), context: proposal, ..Entry::default() };
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    entry
}
