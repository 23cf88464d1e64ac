//! `--force-new-cluster`: turns a member into a single-member cluster after the other members are
//! lost.
//!
//! As in etcd, entries not known to be committed are discarded. Entries that remove all other
//! members are then appended to the log as committed, and synced. An interrupted startup can
//! therefore be retried with or without the flag.

use raft::eraftpb;

use crate::{
    actors::raft_node::conf_change::entry_of,
    clock::wall_clock,
    command::{Command, MemberChange, Proposal, ProposalId},
    storage::{
        recovery::{RecentEntries, Recovered},
        wal::{Entry, EntryType, Wal, WalBatch, WalError},
    },
    types::{Index, MemberId},
};

/// Makes `own` the only member of the recovered cluster.
pub fn force(recovered: &mut Recovered, wal: &mut Wal, own: MemberId) -> Result<(), WalError> {
    let dropped = recovered.entries.len();
    recovered.entries.clear();
    let changes = changes(recovered, own);
    tracing::warn!(
        member = format!("{own:x}"),
        removed = changes.iter().filter(|c| matches!(c, MemberChange::Remove { .. })).count(),
        uncommitted_entries_dropped = dropped,
        "force-new-cluster: this member is now a single-member cluster"
    );
    let mut entries = Vec::with_capacity(changes.len());
    for (at, change) in changes.into_iter().enumerate() {
        let proposal = Proposal {
            id: ProposalId(at as u64),
            member: MemberId(0), // no request waits for the outcome
            time: wall_clock(),
            command: Command::Members(change),
        };
        let index = recovered.state.applied_index.next();
        recovered.state.apply(index, recovered.hard_state.term, Some(&proposal));
        let encoded =
            rmp_serde::to_vec(&proposal).expect("encoding plain data into memory cannot fail");
        entries.push(wal_entry(entry_of(encoded.into(), true), index, recovered));
    }
    // With no other members, there are no lagging followers to retain entries for.
    let applied = (recovered.state.applied_index, recovered.state.applied_term);
    recovered.recent = RecentEntries { after: applied, entries: Vec::new() };
    if entries.is_empty() && dropped == 0 {
        return Ok(());
    }
    recovered.hard_state.commit = recovered.state.applied_index;
    let hard_state = Some(recovered.hard_state);
    wal.append(&WalBatch { snapshot_mark: None, entries: &entries, hard_state })?;
    wal.sync()
}

/// Returns the changes that leave `own` as the only member. A learner is promoted first, as the
/// cluster needs a voter.
fn changes(recovered: &Recovered, own: MemberId) -> Vec<MemberChange> {
    let membership = recovered.state.membership();
    let promote = membership.learners().filter(|&id| id == own);
    let others = membership.members().iter().map(|member| member.id).filter(|&id| id != own);
    promote
        .map(|id| MemberChange::Promote { id })
        .chain(others.map(|id| MemberChange::Remove { id }))
        .collect()
}

fn wal_entry(entry: eraftpb::Entry, index: Index, recovered: &Recovered) -> Entry {
    Entry {
        term: recovered.hard_state.term,
        index,
        entry_type: EntryType::ConfChangeV2,
        data: entry.data,
        context: entry.context,
    }
}
