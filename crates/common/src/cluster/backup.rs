//! Derives the time of the last good backup from the members' metrics. Only a member that has been
//! the leader reports that time, so the members that respond may not know it.

use super::{ClusterState, MemberState, Role};
use crate::metric_names;

/// The last good backup, as far as the responding members know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupState {
    /// The latest known Unix time up to which all changes were in the backup.
    pub last_success: Option<i64>,
    /// Whether there may be a later backup that no responding member knows of.
    pub is_uncertain: bool,
}

impl ClusterState {
    /// Returns the state of the backup, if a member is known to have a destination.
    pub fn backup(&self) -> Option<BackupState> {
        let value = |member: &MemberState, name| {
            member.metrics.value(name).map(|value| value as i64).filter(|value| *value > 0)
        };
        // A time from a clock that is ahead must not keep the age at 0 once it is remembered.
        let last_success = |member| {
            value(member, metric_names::BACKUP_LAST_SUCCESS_SECONDS).map(|time| time.min(self.time))
        };
        let members = || self.members.iter().filter(|member| member.role != Role::NotStarted);
        let has_all_metrics = members().all(|member| !member.metrics.is_empty());
        let is_enabled =
            members().any(|member| value(member, metric_names::BACKUP_ENABLED).is_some());
        if !is_enabled && (has_all_metrics || self.earlier_backup.is_none()) {
            return None;
        }
        let reported = members().filter_map(last_success).max();
        let remembered = self.earlier_backup.and_then(|backup| backup.last_success);
        let leader = members().find(|member| member.role == Role::Leader);
        if leader.and_then(last_success).is_some() {
            return Some(BackupState { last_success: reported, is_uncertain: false });
        }
        Some(BackupState {
            last_success: reported.max(remembered),
            is_uncertain: leader.is_none() || !has_all_metrics || remembered > reported,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Metrics;

    fn member(role: Role, last_success: i64) -> MemberState {
        let metrics = Metrics::parse(&format!(
            "callboard_backup_enabled 1\ncallboard_backup_last_success_seconds {last_success}"
        ));
        MemberState { role, metrics, ..MemberState::default() }
    }

    fn cluster(members: [MemberState; 2], remembered: Option<i64>) -> ClusterState {
        let earlier_backup =
            remembered.map(|time| BackupState { last_success: Some(time), is_uncertain: false });
        ClusterState { time: 100, members: members.into(), earlier_backup, ..Default::default() }
    }

    #[test]
    fn the_last_backup_is_reported_remembered_or_unknown() {
        let (down, follower) = (MemberState::default, || member(Role::Follower, 0));
        let leader = |time| member(Role::Leader, time);
        let survivor = |time| member(Role::NoLeader, time);
        let private_leader = MemberState { role: Role::Leader, ..down() };
        for (case, members, remembered, last_success, is_uncertain) in [
            ("healthy", [leader(99), follower()], Some(90), Some(99), false),
            ("no backup yet", [leader(0), follower()], None, None, false),
            ("follower down", [leader(99), down()], None, Some(99), false),
            ("clock ahead", [leader(500), follower()], None, Some(100), false),
            ("new leader", [leader(0), down()], None, None, true),
            ("restarted leader", [leader(0), follower()], Some(90), Some(90), true),
            ("leader without metrics", [private_leader, follower()], None, None, true),
            ("survivor", [survivor(0), down()], Some(90), Some(90), true),
            ("survivor not asked before", [survivor(0), down()], None, None, true),
            ("former leader", [survivor(20), down()], Some(90), Some(90), true),
            ("last leader", [survivor(95), down()], Some(90), Some(95), true),
        ] {
            let state = cluster(members, remembered);
            assert_eq!(state.backup(), Some(BackupState { last_success, is_uncertain }), "{case}");
            let is_listed = state.missing().iter().any(|line| line.contains("backup"));
            assert_eq!(is_listed, is_uncertain && last_success.is_none(), "{case}");
        }
    }

    #[test]
    fn a_backup_is_forgotten_once_no_member_has_a_destination() {
        let metrics = Metrics::parse("callboard_backup_enabled 0");
        let disabled = || MemberState { metrics: metrics.clone(), ..member(Role::Follower, 0) };
        assert!(cluster([disabled(), MemberState::default()], Some(90)).backup().is_some());
        assert_eq!(cluster([disabled(), MemberState::default()], None).backup(), None);
        assert_eq!(cluster([disabled(), disabled()], Some(90)).backup(), None);
    }
}
