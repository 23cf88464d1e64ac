//! The lag of replicas in time, as they and the leader report it.

use super::{ClusterState, MemberState, Role};
use crate::{metric_names, replica::is_replica};

impl MemberState {
    /// Whether the member is a learner that is never promoted, and serves clients.
    pub fn is_replica(&self) -> bool {
        is_replica(self.id, self.is_learner)
    }
}

impl ClusterState {
    /// Returns the seconds since a replica had every committed write, if it or the leader knows. Both
    /// report an upper bound.
    pub fn replica_lag(&self, replica: &MemberState) -> Option<f64> {
        let id = format!("{:x}", replica.id);
        let leaders = self.members.iter().filter(|member| member.role == Role::Leader);
        let lags = leaders
            .filter_map(|it| it.metrics.labelled(metric_names::REPLICA_LAG_SECONDS, "Remote", &id));
        let lags = lags.chain(replica.metrics.value(metric_names::REPLICA_DATA_AGE_SECONDS));
        lags.filter(|seconds| seconds.is_finite()).reduce(f64::min)
    }
}

/// Formats a lag in seconds, with less precision the longer it is.
pub fn format_lag(seconds: f64) -> String {
    match seconds {
        ..10.0 => format!("{seconds:.1} s"),
        ..120.0 => format!("{seconds:.0} s"),
        ..7200.0 => format!("{:.0} min", seconds / 60.0),
        _ => format!("{:.0} h", seconds / 3600.0),
    }
}
