//! `--force-new-cluster`: turns a member into a single-member cluster after the other members are
//! lost.
//!
//! As in etcd, entries not known to be committed are discarded, unless the member was the only
//! voter. Entries that remove all other members are then appended to the log as committed, and
//! synced. An interrupted startup can therefore be retried with or without the flag.

use raft::eraftpb;

use crate::{
    actors::raft_node::conf_change::entry_of,
    clock::wall_clock,
    command::{Command, MemberChange, Proposal, ProposalId},
    storage::{
        recovery::{RecentEntries, Recovered, RecoveryError},
        wal::{Entry, EntryType, Wal, WalBatch},
    },
    types::{Index, MemberId},
};

/// Makes `own` the only member of the recovered cluster.
pub fn force(recovered: &mut Recovered, wal: &mut Wal, own: MemberId) -> Result<(), RecoveryError> {
    let is_sole_voter = recovered.state.membership().voters().eq([own]);
    let kept = if is_sole_voter { apply_tail(recovered, own)? } else { 0 };
    let dropped = recovered.entries.len() - kept;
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
    if entries.is_empty() && kept == 0 {
        return Ok(());
    }
    recovered.hard_state.commit = recovered.state.applied_index;
    let hard_state = Some(recovered.hard_state);
    wal.append(&WalBatch { snapshot_mark: None, entries: &entries, hard_state })?;
    Ok(wal.sync()?)
}

/// Applies the entries after the recorded commit index, up to any that removes `own`, and returns
/// their number. A sole voter acknowledges an entry as soon as it is durable. That includes entries
/// after the addition of a voter, which takes effect only when it is applied.
fn apply_tail(recovered: &mut Recovered, own: MemberId) -> Result<usize, RecoveryError> {
    let Recovered { state, entries, .. } = recovered;
    for (at, entry) in entries.iter().enumerate() {
        let proposal = Proposal::decode_entry(entry.index, entry.proposal())?;
        if let Some(Proposal { command: Command::Members(change), .. }) = &proposal
            && matches!(change, MemberChange::Remove { id } if *id == own)
            && state.membership().check(change).is_ok()
        {
            return Ok(at);
        }
        state.replay(entry.index, entry.term, proposal.as_ref());
    }
    Ok(entries.len())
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
