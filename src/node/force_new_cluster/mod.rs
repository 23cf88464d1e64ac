//! `--force-new-cluster`: turns a member into a single-member cluster after the other members are
//! lost.
//!
//! As in a restore, the new history begins with the whole log applied, its open trials reverted, and
//! the revision at the [floor](revision_floor). That state is stored as a snapshot that replaces the
//! log. Unlike log commands, this depends on no user or alarm, and the snapshot's rename makes all of
//! it take effect together. An interrupted startup can therefore be retried with or without the flag.
//!
//! Every startup with the flag begins a new history, even that of a sole member. Its directory may be
//! an older copy, which nothing in it would show.

use std::{collections::VecDeque, mem, sync::Arc};

use crate::{
    command::{Command, MemberChange, Proposal, UnsupportedCommand},
    storage::{
        disk::{Disk, DiskError},
        fingerprints::Fingerprints,
        known_peers::KnownPeers,
        logins,
        mvcc::{Member, Membership, State},
        recovery::{RecentEntries, Recovered},
        revision_floor::{self, TooHigh},
        roster::HistoryStage,
        snapshot::{SnapshotDir, SnapshotError},
        state_file, v3,
        wal::{SnapshotMark, Wal, WalBatch, WalError},
    },
    types::UnixNanos,
};

/// Why a member cannot become a new cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    /// The member is waiting for its first snapshot.
    #[error(
        "this member has never received the cluster's data, so use force-new-cluster on another \
         one; if it was adopted from etcd, `callboard revert-adoption` brings etcd's data back"
    )]
    NoData,
    /// The member's log ends before the entry that adds it.
    #[error(
        "this member has not finished joining the cluster, so use force-new-cluster on another \
         one, or recover its data with `callboard restore`"
    )]
    NotListed,
    /// The new history would begin above the highest supported revision.
    #[error(
        "force-new-cluster cannot raise revision {} by {}, because the result must be below 2^48; \
         check this host's clock, or recover the data with `callboard restore`",
        .0.revision, .0.by
    )]
    Revision(#[from] TooHigh),
    /// This version cannot read an entry at the end of the log.
    #[error(transparent)]
    Entry(#[from] UnsupportedCommand),
    /// The snapshot of the new cluster cannot be written.
    #[error("force-new-cluster cannot write a snapshot: {0}")]
    Snapshot(#[from] SnapshotError),
    /// The WAL cannot be written.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The records of the member's history cannot be written.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The files of the member that is forced.
pub struct MemberFiles<'a> {
    pub disk: &'a Arc<dyn Disk>,
    pub snapshots: &'a SnapshotDir,
    pub wal: &'a mut Wal,
    pub known_peers: &'a mut KnownPeers,
}

/// Makes the recovered member the only member of its cluster. Does nothing if the member knows that it
/// was removed. After an error, `recovered` no longer matches the files.
pub fn force(
    recovered: &mut Recovered,
    files: MemberFiles<'_>,
    now: UnixNanos,
) -> Result<(), ForceError> {
    let MemberFiles { disk, snapshots, wal, known_peers } = files;
    let own = recovered.meta.member_id;
    if recovered.state.members().is_empty() {
        return Err(ForceError::NoData);
    }
    if recovered.state.membership().removed().contains(&own) {
        return Ok(());
    }
    // As with etcd's own option, data that has just come from etcd keeps its revisions.
    let is_from_etcd = recovered.is_new_cluster() && !known_peers.history().roster.is_founded();
    let uncommitted = recovered.entries.len();
    apply_tail(recovered)?;

    let state = &mut recovered.state;
    let former = Arc::clone(state.membership());
    let member = former.member(own).ok_or(ForceError::NotListed)?;
    keep_only(state, member);
    let mut notices: Vec<String> = v3::revert_open_trials(state).lines().map(Into::into).collect();
    let previous_revision = state.revision;
    if !is_from_etcd {
        let bump = revision_floor::default_bump(state.revision, now);
        state.raise_revision(bump.by)?;
        notices.extend(bump.notice());
    }

    // The fingerprints may describe entries that only peers have.
    known_peers.record_fingerprints(&Fingerprints::default())?;
    known_peers.record_orphans(former.replicas().filter(|&id| id != own))?;
    replace_log(recovered, disk, snapshots, wal)?;
    // Only a lone founder can be superseded.
    if recovered.meta.voters == [own] {
        known_peers.set_stage(HistoryStage::Forced)?;
    }

    for notice in notices {
        tracing::warn!("force-new-cluster: {notice}");
    }
    tracing::warn!(
        member = format!("{own:x}"),
        removed = former.members().len() - 1,
        uncommitted_entries_kept = uncommitted,
        %previous_revision,
        revision = %recovered.state.revision,
        "force-new-cluster: this member is now a single-member cluster; remove the option, or the \
         next startup will remove all other members and compact the history"
    );
    Ok(())
}

/// Applies the entries after the recorded commit index, except for a removal of this member. That
/// index is written late, so the last acknowledged writes are usually among them.
fn apply_tail(recovered: &mut Recovered) -> Result<(), UnsupportedCommand> {
    let own_removal = Command::Members(MemberChange::Remove { id: recovered.meta.member_id });
    let mut token_events = VecDeque::from(mem::take(&mut recovered.logins));
    for entry in mem::take(&mut recovered.entries) {
        let proposal = Proposal::decode_entry(entry.index, entry.proposal())?;
        let proposal = proposal.filter(|proposal| proposal.command != own_removal);
        recovered.state.replay(entry.index, entry.term, proposal.as_ref());
        if let Some(proposal) = proposal {
            logins::keep(&mut token_events, proposal);
        }
    }
    recovered.logins = token_events.into();
    Ok(())
}

/// Removes all other members with their alarms, and makes `own` a voter.
fn keep_only(state: &mut State, own: &Member) {
    let others = state.members().iter().map(|member| member.id).filter(|&id| id != own.id);
    let mut removed = state.membership().removed().clone();
    removed.extend(others);
    Arc::make_mut(&mut state.alarms).retain(|(member, _)| !removed.contains(member));
    let voter = Member { learner: false, ..own.clone() };
    state.membership = Arc::new(Membership::restore(vec![voter], removed));
}

/// Stores the state like a snapshot from a leader whose log is one entry longer. No log has that entry,
/// so neither this member nor a later one can reach the new history by replaying the old one.
fn replace_log(
    recovered: &mut Recovered,
    disk: &Arc<dyn Disk>,
    snapshots: &SnapshotDir,
    wal: &mut Wal,
) -> Result<(), ForceError> {
    let Recovered { state, hard_state, meta, .. } = recovered;
    let (index, term) = (state.applied_index.next(), hard_state.term);
    state.replay(index, term, None);
    let snapshot = state_file::meta_of(state, meta.cluster_id, meta.member_id);
    state_file::save(disk, snapshots.path(), &snapshot, state)?;
    // After a crash at this point, recovery writes the mark.
    hard_state.commit = index;
    let snapshot_mark = Some(SnapshotMark { index, term, installed: true });
    wal.append(&WalBatch { snapshot_mark, entries: &[], hard_state: Some(*hard_state) })?;
    wal.sync()?;
    recovered.snapshot = Some(snapshot);
    recovered.recent = RecentEntries { after: (index, term), entries: Vec::new() };
    Ok(())
}

#[cfg(test)]
mod tests;
