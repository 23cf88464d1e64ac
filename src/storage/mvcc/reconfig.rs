//! Checks whether a membership change is currently safe, using the rules of etcd's
//! `--strict-reconfig-check`: the started members must form a quorum of the new cluster, and so
//! must the reachable members.
//!
//! [`Membership::check`] decides whether a change is valid, with the same result on every member.
//! The checks here depend on which peers the local member can reach.

use callboard_common::error_messages;

use super::membership::{Member, Membership};
use crate::types::MemberId;

/// The reason that a change is currently unsafe. The messages match etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigError {
    /// The started members do not form a quorum of the new cluster.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// Too few members are reachable, or they have not been reachable for long enough.
    #[error("{}", error_messages::UNHEALTHY)]
    Unhealthy,
}

/// Whether a member can reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHealth {
    Unreachable,
    /// The peer became reachable only recently.
    RecentlyReachable,
    /// The peer has been reachable for long enough to count as healthy.
    Healthy,
}

/// The health of the cluster from the point of view of one member.
pub struct ClusterHealth<'a, F> {
    /// The members of the cluster.
    pub membership: &'a Membership,
    /// The member that runs the check.
    pub own: MemberId,
    /// Returns the health of another member.
    pub peer_health: F,
}

impl<F: Fn(MemberId) -> PeerHealth> ClusterHealth<'_, F> {
    /// Checks whether a member may be added now. The healthy members must form a quorum of the new
    /// cluster even without the new member.
    pub fn may_add(&self, learner: bool) -> Result<(), ReconfigError> {
        let (voters, started) = self.count(|_| true);
        // A single member may always add a second one; otherwise a one-member cluster could never
        // grow.
        let is_single_member = voters == 1 && started == 1;
        if !learner && !is_single_member && started < quorum(voters + 1) {
            return Err(ReconfigError::NotEnoughStarted);
        }
        // Two voters that have never started cannot confirm each other's IDs. After one failure,
        // neither could start, and the cluster would have no quorum to remove them.
        let is_safe =
            voters == 1 || (self.healthy() >= quorum(voters + 1) && (learner || started == voters));
        if is_safe { Ok(()) } else { Err(ReconfigError::Unhealthy) }
    }

    /// Checks whether a learner may be promoted now.
    pub fn may_promote(&self) -> Result<(), ReconfigError> {
        let (voters, started) = self.count(|_| true);
        // The promoted learner counts as started.
        if started + 1 < quorum(voters + 1) { Err(ReconfigError::NotEnoughStarted) } else { Ok(()) }
    }

    /// Checks whether a member may be removed now.
    pub fn may_remove(&self, id: MemberId) -> Result<(), ReconfigError> {
        if self.membership.member(id).is_some_and(|member| member.learner) {
            return Ok(());
        }
        let (voters_left, started_left) = self.count(|member| member.id != id);
        if started_left < quorum(voters_left) {
            return Err(ReconfigError::NotEnoughStarted);
        }
        if id != self.own && (self.peer_health)(id) == PeerHealth::Unreachable {
            return Ok(()); // removing an unreachable member does not weaken the others
        }
        let voters = self.membership.voters().count();
        let healthy_left = self.healthy().saturating_sub(1);
        let needed = quorum(voters.saturating_sub(1));
        if healthy_left < needed { Err(ReconfigError::Unhealthy) } else { Ok(()) }
    }

    /// Returns the number of voters that match `counts`, and how many of them have started.
    fn count(&self, counts: impl Fn(&Member) -> bool) -> (usize, usize) {
        let voters = self.membership.members().iter().filter(|member| !member.learner);
        voters.filter(|member| counts(member)).fold((0, 0), |(all, started), member| {
            (all + 1, started + usize::from(!member.name.is_empty()))
        })
    }

    /// Returns the number of healthy voters, including this member.
    fn healthy(&self) -> usize {
        let is_healthy =
            |id: &MemberId| *id == self.own || (self.peer_health)(*id) == PeerHealth::Healthy;
        self.membership.voters().filter(is_healthy).count()
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `check` on a cluster described by one letter per member, with IDs starting at 1: `S`
    /// is healthy, `l` was unreachable until recently, `d` is down, `n` has never started, and `L`
    /// is a learner. The first member runs the check.
    fn check_cluster<R>(
        cluster: &str,
        check: impl Fn(&ClusterHealth<'_, &dyn Fn(MemberId) -> PeerHealth>) -> R,
    ) -> R {
        let letter = |id: u64| cluster.as_bytes().get(id as usize - 1).copied().unwrap_or(b'd');
        let members = (1..=cluster.len() as u64).map(|id| Member {
            id: MemberId(id),
            name: if letter(id) == b'n' { String::new() } else { format!("m{id}") },
            peer_urls: vec![format!("http://m{id}:1")],
            client_urls: Vec::new(),
            learner: letter(id) == b'L',
        });
        let membership = Membership::new(members.collect());
        let peer_health = move |id: MemberId| match letter(id.0) {
            b'S' | b'L' => PeerHealth::Healthy,
            b'l' => PeerHealth::RecentlyReachable,
            _ => PeerHealth::Unreachable,
        };
        let peer_health: &dyn Fn(MemberId) -> PeerHealth = &peer_health;
        check(&ClusterHealth { membership: &membership, own: MemberId(1), peer_health })
    }

    const NOT_STARTED: Result<(), ReconfigError> = Err(ReconfigError::NotEnoughStarted);
    const UNHEALTHY: Result<(), ReconfigError> = Err(ReconfigError::Unhealthy);

    #[test]
    fn members_that_may_be_added() {
        for (cluster, voter, learner) in [
            ("S", Ok(()), Ok(())),
            ("Sn", NOT_STARTED, UNHEALTHY),
            ("Sl", UNHEALTHY, UNHEALTHY),
            ("SS", Ok(()), Ok(())),
            ("Sd", UNHEALTHY, UNHEALTHY),
            ("SL", Ok(()), Ok(())),
            ("SSS", Ok(()), Ok(())),
            ("SSl", UNHEALTHY, UNHEALTHY),
            ("SSd", UNHEALTHY, UNHEALTHY),
            ("SSn", NOT_STARTED, UNHEALTHY),
            ("SSSS", Ok(()), Ok(())),
            ("SSSd", Ok(()), Ok(())),
            ("SSSl", Ok(()), Ok(())),
            ("SSSn", UNHEALTHY, Ok(())),
            ("SSdd", UNHEALTHY, UNHEALTHY),
            ("SSSSd", Ok(()), Ok(())),
            ("SSSSn", UNHEALTHY, Ok(())),
            ("SSSdd", UNHEALTHY, UNHEALTHY),
            ("SSSdL", Ok(()), Ok(())), // a learner does not count
            ("SSnn", NOT_STARTED, UNHEALTHY),
        ] {
            assert_eq!(
                check_cluster(cluster, |health| health.may_add(false)),
                voter,
                "voter to {cluster}"
            );
            assert_eq!(
                check_cluster(cluster, |health| health.may_add(true)),
                learner,
                "learner to {cluster}"
            );
        }
    }

    #[test]
    fn members_that_may_be_removed() {
        for (cluster, id, expected) in [
            ("S", 1, NOT_STARTED),
            ("Sn", 1, NOT_STARTED),
            ("Sn", 2, Ok(())), // this member never started; without it, the first one is a quorum again
            ("SS", 2, Ok(())),
            ("SS", 1, Ok(())),
            ("Sl", 2, UNHEALTHY),
            ("Sd", 2, Ok(())),
            ("SSS", 3, Ok(())),
            ("SSS", 1, Ok(())),
            ("SSd", 3, Ok(())),
            ("SSd", 2, UNHEALTHY),
            ("SSl", 3, UNHEALTHY),
            ("SSn", 2, NOT_STARTED),
            ("SSn", 3, Ok(())),
            ("SSnd", 2, UNHEALTHY),
            ("SSL", 3, Ok(())),
            ("SL", 1, NOT_STARTED),
            ("SS", 9, Ok(())), // unknown members are left to `Membership::check`
        ] {
            let result = check_cluster(cluster, |health| health.may_remove(MemberId(id)));
            assert_eq!(result, expected, "{id} of {cluster}");
        }
    }

    #[test]
    fn learners_that_may_be_promoted() {
        for (cluster, expected) in [
            ("SL", Ok(())),
            ("SnL", Ok(())),
            ("SnnL", NOT_STARTED),
            ("SSnL", Ok(())),
            ("SdL", Ok(())),
        ] {
            let result = check_cluster(cluster, |health| (health.may_promote(), health.own));
            assert_eq!(result, (expected, MemberId(1)), "{cluster}");
        }
    }
}
