//! The progress of a snapshot that the leader is sending to a member, from the leader's metrics.

use std::fmt;

use super::Metrics;
use crate::{metric_names, sizes::format_size};

/// A snapshot transfer to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotTransfer {
    /// The size of the snapshot; 0 while the leader is still writing it.
    pub size_bytes: u64,
    /// The bytes sent so far.
    pub sent_bytes: u64,
}

/// The stage that a snapshot transfer has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotPhase {
    /// The leader is writing the snapshot.
    Writing,
    /// The leader is sending the snapshot.
    Sending,
    /// The member has all bytes and is loading them.
    Loading,
}

impl SnapshotTransfer {
    /// Returns the transfer to the member with this ID, if one is in progress.
    pub(super) fn from_metrics(leader: &Metrics, member_id: u64) -> Option<SnapshotTransfer> {
        let id = format!("{member_id:x}");
        let gauge = |name| leader.labelled(name, "To", &id).map(|bytes| bytes as u64);
        let size_bytes = gauge(metric_names::PEER_SNAPSHOT_SIZE_BYTES)?;
        // The two gauges are not read atomically.
        let sent_bytes = gauge(metric_names::PEER_SNAPSHOT_SENT_BYTES).unwrap_or(0).min(size_bytes);
        Some(SnapshotTransfer { size_bytes, sent_bytes })
    }

    /// Returns the stage that the transfer has reached.
    pub fn phase(self) -> SnapshotPhase {
        match self.size_bytes {
            0 => SnapshotPhase::Writing,
            size if self.sent_bytes < size => SnapshotPhase::Sending,
            _ => SnapshotPhase::Loading,
        }
    }
}

/// Describes the progress, for example `500 MB of 2.0 GB sent (25 %)`.
impl fmt::Display for SnapshotTransfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sent, size) = (format_size(self.sent_bytes), format_size(self.size_bytes));
        match self.phase() {
            SnapshotPhase::Writing => f.write_str("the leader is still writing it"),
            SnapshotPhase::Sending => {
                let percent = u128::from(self.sent_bytes) * 100 / u128::from(self.size_bytes);
                write!(f, "{sent} of {size} sent ({percent} %)")
            }
            SnapshotPhase::Loading => write!(f, "all {size} sent, now loading"),
        }
    }
}
