//! Why a running member stops.

use tokio::sync::watch;

use crate::types::{ClusterId, MemberId};

/// Why a running member stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopReason {
    /// It received this signal.
    Signal(&'static str),
    /// It was removed from the cluster.
    Removed,
    /// It had founded a cluster alone, and a member of its real cluster has called.
    Superseded,
    /// It has stored a snapshot from the leader that does not fit in memory next to its data.
    LoadSnapshot,
    /// It is a replica that its cluster had left out, and has been added again under these IDs.
    AddedAgain(ClusterId, MemberId),
}

impl StopReason {
    /// Returns whether the process starts again afterward.
    pub(super) fn is_restart(self) -> bool {
        matches!(
            self,
            StopReason::Superseded | StopReason::LoadSnapshot | StopReason::AddedAgain(..)
        )
    }

    pub(super) fn log(self) {
        match self {
            StopReason::Signal(signal) => tracing::info!(signal, "shutting down"),
            StopReason::Removed => tracing::error!(
                "this member was removed from the cluster and its ID cannot be reused; shutting \
                 down. To rejoin, add it as a new member and start it with an empty data directory"
            ),
            StopReason::LoadSnapshot => tracing::warn!(
                "restarting to load the leader's snapshot, which does not fit in memory next to the \
                 current data"
            ),
            StopReason::AddedAgain(cluster, member) => tracing::warn!(
                cluster = format!("{cluster:x}"),
                member = format!("{member:x}"),
                "this replica was added again; moving its files aside, and restarting under its new ID"
            ),
            StopReason::Superseded => {
                tracing::error!("another cluster lists this member; no longer serving");
            }
        }
    }
}

/// Lets any thread stop the member.
#[derive(Clone, Debug, Default)]
pub(super) struct StopSignal(watch::Sender<Option<StopReason>>);

impl StopSignal {
    pub(super) fn trigger(&self, reason: StopReason) {
        self.0.send_replace(Some(reason));
    }

    pub(super) fn reason(&self) -> Option<StopReason> {
        *self.0.borrow()
    }

    pub(super) async fn triggered(&self) -> StopReason {
        let reason = self.0.subscribe().wait_for(Option::is_some).await.ok().and_then(|it| *it);
        reason.expect("the sender exists, and the value is set")
    }
}
