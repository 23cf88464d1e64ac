//! Requests snapshots for peers, and handles the outcome of their uploads.

use std::collections::BTreeMap;

use raft::{ProgressState, SnapshotStatus};

use super::{RaftEffect, RaftEngine};
use crate::{actors::peer::UploadOutcome, types::MemberId};

/// The uploads to one peer since it last accepted entries.
#[derive(Debug)]
struct Uploads {
    count: u32,
    /// The tick at which the next may begin.
    next_at: u64,
}

/// The snapshots that peers need.
#[derive(Debug, Default)]
pub(super) struct SnapshotTransfers {
    by_peer: BTreeMap<u64, Uploads>,
    /// The tick of the last [`RaftEffect::TakeSnapshot`].
    requested_at: Option<u64>,
}

impl RaftEngine {
    /// Requests a snapshot that a peer needs, at most once per tick.
    pub(super) fn request_snapshot(&mut self) {
        if let Some(index) = self.node.store().take_snapshot_request()
            && self.replication.transfers.requested_at.replace(self.now) != Some(self.now)
        {
            self.effects.push(RaftEffect::TakeSnapshot(index));
        }
    }

    /// Handles the end of an upload. The first retry may start immediately. After that the delay
    /// doubles each time, up to two election timeouts.
    pub(super) fn snapshot_sent(&mut self, to: MemberId, outcome: UploadOutcome) {
        let status = match outcome {
            UploadOutcome::Delivered => SnapshotStatus::Finish,
            UploadOutcome::Failed => SnapshotStatus::Failure,
            UploadOutcome::Invalid(index) => {
                self.node.mut_store().withdraw(index);
                self.effects.push(RaftEffect::VerifySnapshot(index));
                SnapshotStatus::Failure
            }
        };
        self.node.report_snapshot(to.0, status);
        let transfer = self
            .replication
            .transfers
            .by_peer
            .entry(to.0)
            .or_insert(Uploads { count: 0, next_at: 0 });
        transfer.count += 1;
        if transfer.count > 1 {
            let delay = (1 << transfer.count.min(16)).min(2 * self.config.election_ticks as u64);
            transfer.next_at = self.now + delay;
            self.node.mut_store().hold_back(to.0);
        }
    }

    /// Releases the peers whose delay has passed. Called with each tick.
    pub(super) fn release_transfers(&mut self) {
        let (node, now) = (&mut self.node, self.now);
        self.replication.transfers.by_peer.retain(|&id, transfer| {
            let progress = node.progress(id).map(|progress| progress.state);
            let accepts_entries = progress.is_none_or(|state| state == ProgressState::Replicate);
            if accepts_entries || now >= transfer.next_at {
                node.mut_store().release(id);
            }
            !accepts_entries
        });
    }
}
