//! Decides whether the cluster has been adopted without this member, which then needs none of its
//! own data.

use std::time::Duration;

use super::{AdoptionStep, JoinError, Peer, decide};
use crate::{
    storage::etcd_dir::EtcdLog,
    types::{ClusterId, Index},
    wire::adoption::AdoptionReport,
};

/// How long the peers have to respond before the data is read. It may be part of the downtime.
pub const FIRST_QUERY_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a member with unusable data waits for peers that are in the middle of the adoption.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The peers' responses to a member that does not take part in the election.
pub struct Responses<'a> {
    pub peers: Vec<&'a Peer>,
    pub has_pending_peer: bool,
    pub has_busy_peer: bool,
}

impl Responses<'_> {
    /// Returns whether a peer reports an adopted cluster, which may be another than this member's.
    pub fn has_adopted_cluster(&self) -> bool {
        self.adopted().next().is_some()
    }

    /// Returns whether the first queries have shown all that they can.
    pub fn is_complete(&self) -> bool {
        self.has_adopted_cluster() || !self.has_pending_peer
    }

    /// Returns whether an adoption has either finished or is not running.
    pub fn is_settled(&self) -> bool {
        self.has_adopted_cluster()
            || !(self.has_pending_peer || self.has_busy_peer || self.has_pledged_peer())
    }

    /// Returns whether some peer can no longer run etcd.
    pub fn has_fenced_peer(&self) -> bool {
        self.has_adopted_cluster() || self.has_pledged_peer()
    }

    /// Returns the index at which the cluster of `log` has been adopted, if it has.
    pub fn adopted_at(&self, log: &EtcdLog) -> Option<Index> {
        self.adopted().find(|(cluster, _)| *cluster == log.cluster).map(|(_, index)| index)
    }

    /// Returns whether the cluster has been adopted at another entry than the last of `log`.
    pub fn is_outdated(&self, log: &EtcdLog) -> bool {
        self.adopted_at(log).is_some_and(|index| index != log.end.1)
    }

    /// Decides the next step of a member that joins without data. Only running members count.
    pub(super) fn next_step(&self, own: &AdoptionReport) -> Result<AdoptionStep, JoinError> {
        let running = self.peers.iter().copied().filter(|peer| matches!(peer, Peer::Running(_)));
        decide(own, running, false)
    }

    fn has_pledged_peer(&self) -> bool {
        self.peers.iter().any(|peer| matches!(peer, Peer::Waiting(it) if it.pledge.is_some()))
    }

    /// Returns the adopted clusters, each with the last index of etcd's log.
    fn adopted(&self) -> impl Iterator<Item = (ClusterId, Index)> {
        self.peers.iter().filter_map(|peer| match peer {
            Peer::Running(view) if !view.members.is_empty() => {
                Some((view.cluster, view.roster.adopted_at()?))
            }
            _ => None,
        })
    }
}
