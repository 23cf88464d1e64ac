//! Publishes what the other actors and the APIs need to know about Raft.

use std::sync::atomic::Ordering;

use super::{RaftDriver, RaftOutput};
use crate::{freshness::FreshnessInput, types::Leadership};

impl RaftDriver {
    /// Publishes the Raft status. Returns the change of the leader, if there is one.
    pub(super) fn publish(&self, output: &impl RaftOutput) -> Option<FreshnessInput> {
        let retained_from = self.engine.retained_from().map_or(0, |index| index.0);
        self.config.wal_status.retained_from.store(retained_from, Ordering::Release);
        let status = &self.config.published.raft;
        status.commit.store(self.engine.commit().0, Ordering::Release);
        status.last_term.store(self.engine.last_term().0, Ordering::Relaxed);
        status.last_index.store(self.engine.last_index().0, Ordering::Relaxed);
        let change = self.engine.last_membership_change().0;
        if status.membership_change.swap(change, Ordering::AcqRel) != change {
            // Until the next tick, a promoted learner would look like a voter that is behind.
            self.publish_progress();
        }
        let now = Leadership { leader: self.engine.leader(), term: self.engine.term() };
        if status.set_leadership(now).leader == now.leader {
            return None;
        }
        let Some(leader) = now.leader else {
            tracing::warn!(term = %self.engine.term(), "lost leader");
            return Some(FreshnessInput::LeaderLost);
        };
        status.leader_changes.fetch_add(1, Ordering::Relaxed);
        // The first leader is part of the startup, and a leader that is found again is no change.
        let earlier_term = status.last_leader_term.swap(now.term.0, Ordering::Relaxed);
        if ![0, now.term.0].contains(&earlier_term) && self.engine.is_term_unplanned() {
            status.unplanned_leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        status.leader_since.store(output.wall_clock().0, Ordering::Relaxed);
        tracing::info!(leader = format!("{leader:x}"), term = %self.engine.term(), "elected leader");
        Some(FreshnessInput::LeaderFound)
    }

    pub(super) fn publish_fingerprints(&mut self) {
        for found in self.engine.take_fingerprints() {
            self.config.published.history.update_fingerprints(|all| all.record(found));
        }
    }

    pub(super) fn publish_disk(&self) {
        let fault = self.engine.unwritable();
        if !self.config.published.disk.set_unwritable(fault.is_some()) {
            return;
        }
        if let Some(reason) = fault {
            tracing::error!(%reason, "cannot write to the WAL; sending clients to other members");
        } else {
            tracing::info!("no longer sending clients to other members");
        }
    }

    pub(super) fn publish_progress(&self) {
        for (&id, peer) in self.config.published.peers.load().iter() {
            peer.set_receiving_snapshot(self.engine.is_sending_snapshot_to(id));
            peer.set_lag_ticks(self.engine.replica_lag(id));
        }
    }
}
