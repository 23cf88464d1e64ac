//! [`HistoryStatus`] holds what the peer connections have learned about this member's history, and
//! the peers that have a different one.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::Instant};

use super::PublishedState;
use crate::{
    storage::{
        fingerprints::Fingerprints,
        roster::{HistoryConflict, Roster, RosterRecord, StoreSummary},
    },
    types::MemberId,
    wire::{
        Hello,
        hello::PROTOCOL,
        introduction::{Acquaintances, Introduction, Kinship},
    },
};

/// How long a conflict is reported after it was last seen. A rejected peer retries sooner.
const CONFLICT_LIFETIME: Duration = Duration::from_secs(15);
/// The maximum number of conflicting peers that are reported.
const CONFLICTS_MAX: usize = 64;

/// The roster of this member, and its conflicts.
#[derive(Debug, Default)]
pub struct HistoryStatus {
    acquaintances: Mutex<Acquaintances>,
    /// The size of the roster, which senders check before every write.
    roster_size: AtomicUsize,
    conflicts: Mutex<BTreeMap<MemberId, Conflict>>,
    fingerprints_changed: Notify,
}

/// The last contact with a peer that has a different history.
#[derive(Debug)]
struct Conflict {
    store: StoreSummary,
    seen: Instant,
    /// Whether the peer's ID had already been removed from this member's history.
    was_removed: bool,
}

impl HistoryStatus {
    /// Reads or changes what this member has learned.
    pub fn update<T>(&self, work: impl FnOnce(&mut Acquaintances) -> T) -> T {
        let mut acquaintances = self.acquaintances.lock().unwrap_or_else(PoisonError::into_inner);
        let result = work(&mut acquaintances);
        self.roster_size.store(acquaintances.roster().size(), Ordering::Release);
        result
    }

    /// Starts from the stored record of the member `own`.
    pub fn load(&self, own: MemberId, stored: &RosterRecord) {
        self.update(|it| {
            *it = Acquaintances::new(own, stored.roster.clone());
            it.fingerprints = stored.fingerprints.clone();
        });
    }

    /// Changes the fingerprints, which are then stored in the background.
    pub fn update_fingerprints(&self, change: impl FnOnce(&mut Fingerprints)) {
        self.update(|it| change(&mut it.fingerprints));
        self.fingerprints_changed.notify_one();
    }

    /// Waits until the fingerprints may have changed since the last call, and returns them.
    pub async fn changed_fingerprints(&self) -> Fingerprints {
        self.fingerprints_changed.notified().await;
        self.update(|it| it.fingerprints.clone())
    }

    pub fn roster(&self) -> Roster {
        self.update(|it| it.roster().clone())
    }

    pub fn roster_size(&self) -> usize {
        self.roster_size.load(Ordering::Acquire)
    }

    /// Merges a peer's roster. If that succeeds, any earlier conflict with it has been resolved.
    pub fn learn(&self, peer: MemberId, roster: &Roster) -> Result<(), HistoryConflict> {
        self.update(|it| it.learn(peer, roster))?;
        self.recent_conflicts().remove(&peer);
        Ok(())
    }

    fn recent_conflicts(&self) -> MutexGuard<'_, BTreeMap<MemberId, Conflict>> {
        let mut conflicts = self.conflicts.lock().unwrap_or_else(PoisonError::into_inner);
        conflicts.retain(|_, conflict| conflict.seen.elapsed() < CONFLICT_LIFETIME);
        conflicts
    }
}

impl PublishedState {
    /// Returns this member's part of a handshake.
    pub fn introduce(&self) -> Introduction {
        let state = self.state.load();
        self.history.update(|it| it.introduce(&state))
    }

    /// Returns the memory by which this member limits the cluster's writes. An added member has no
    /// name in its own state until it has held all the data, and limits nothing until then.
    pub fn announced_memory(&self) -> Option<u64> {
        let (state, own) = (self.state.load(), self.identity.member_id);
        state.membership().member(own).filter(|member| !member.name.is_empty())?;
        self.memory.limit(own)
    }

    /// Returns the handshake that identifies this member to a peer.
    pub fn hello(&self, to: MemberId) -> Hello {
        let (state, from) = (self.state.load(), self.identity.member_id);
        let own = state.membership().member(from);
        // A small replica must not shorten the history of the voters.
        let store_bytes_max = self.store_limits.load().get(&from).copied();
        let store_bytes_max = store_bytes_max.filter(|_| !self.is_replica());
        Hello {
            cluster: self.identity.cluster_id,
            from,
            to,
            protocol: PROTOCOL,
            server_version: env!("CARGO_PKG_VERSION").to_owned(),
            peer_urls: own.map_or_default(|member| member.peer_urls.clone()),
            memory_bytes: self.announced_memory(),
            store_bytes_max,
            introduction: self.introduce(),
        }
    }

    /// Compares a caller's history with this member's.
    pub fn compare_history(&self, from: MemberId, theirs: &Introduction) -> Kinship {
        let state = self.state.load();
        // A new member can call before Store has applied the entry that adds it.
        let is_settled =
            state.applied_index.0 >= self.raft.membership_change.load(Ordering::Acquire);
        let is_current = self.leader_term() == Some(state.applied_term) && is_settled;
        self.history.update(|it| it.compare(from, theirs, &state, is_current))
    }

    /// Returns the peers that have a different history, each with its store. Replacing a peer resolves
    /// its conflict.
    pub fn history_conflicts(&self) -> Vec<(MemberId, StoreSummary)> {
        let (state, conflicts) = (self.state.load(), self.history.recent_conflicts());
        let current = conflicts.iter().filter(|(peer, conflict)| {
            conflict.was_removed || !state.membership().removed().contains(peer)
        });
        current.map(|(&peer, conflict)| (peer, conflict.store)).collect()
    }

    /// Records that a peer has a different history, and logs it unless that is already known.
    pub fn report_conflict(&self, peer: MemberId, theirs: StoreSummary) {
        let mut conflicts = self.history.recent_conflicts();
        let has_room = conflicts.len() < CONFLICTS_MAX || conflicts.contains_key(&peer);
        let state = self.state.load();
        let was_removed = state.membership().removed().contains(&peer);
        let conflict = Conflict { store: theirs, seen: Instant::now(), was_removed };
        if has_room && conflicts.insert(peer, conflict).is_none() {
            let own = StoreSummary::of(&state);
            tracing::error!(
                peer = format!("{peer:x}"), peer_store = %theirs, store = %own,
                "a peer has a different history, so the two exchange no messages; \
                 keep both data directories, and run `callboard doctor`"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        published::MemberIdentity,
        storage::mvcc::{Member, State},
        types::ClusterId,
    };

    #[test]
    fn a_caller_is_not_judged_while_a_membership_change_is_unapplied() {
        let identity = MemberIdentity {
            cluster_id: ClusterId(9),
            member_id: MemberId(1),
            name: String::new(),
        };
        let state = State::new(vec![Member { id: MemberId(1), ..Member::default() }]);
        let (index, term) = (state.applied_index.0, state.applied_term);
        let published = PublishedState::new(identity, state);
        let theirs = Introduction::default();
        published.raft.set_leadership(crate::types::Leadership { leader: Some(MemberId(1)), term });
        assert_eq!(published.compare_history(MemberId(2), &theirs), Kinship::Different);
        published.raft.membership_change.store(index + 1, Ordering::Release);
        assert_eq!(published.compare_history(MemberId(2), &theirs), Kinship::Unknown);
    }
}
