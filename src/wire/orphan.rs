//! Recognizes *orphans*: replicas that a restore or `force-new-cluster` has left out of the cluster.
//!
//! An orphan's log may have entries that the cluster has discarded, so it never continues under its
//! ID. It serves its copy until an operator adds a new replica at its address, and then becomes that.

use super::{Hello, introduction::Kinship, report::ClusterView};
use crate::{
    storage::{mvcc::Membership, roster::RosterRecord},
    types::{ClusterId, MemberId},
};

/// Returns whether the caller of the member `own` is an orphan. `kinship` is the result of comparing
/// their histories.
pub fn is_orphan(
    hello: &Hello,
    kinship: Kinship,
    (cluster, own): (ClusterId, MemberId),
    membership: &Membership,
    history: &RosterRecord,
) -> bool {
    let from = hello.from;
    if !membership.is_replica(from) || membership.member(from).is_some() {
        return false;
    }
    match kinship {
        Kinship::Unknown => false,
        // Next to a cluster that was founded empty, the replica may have the only copy of the data.
        Kinship::Different => !history.roster.is_founded() || !history.orphans.is_empty(),
        // Only the forced member has the record. The others have new IDs, which the caller does not know.
        Kinship::Same => {
            hello.cluster != cluster
                || history.orphans.contains(&from)
                || (hello.to != own && membership.removed().contains(&from))
        }
    }
}

/// Returns the ID under which the replica `own` has been added again at `peer_urls`, if `view` proves
/// that.
pub fn successor(view: &ClusterView, own: MemberId, peer_urls: &[String]) -> Option<MemberId> {
    let mut replicas = view.members.iter().filter(|member| member.is_replica());
    let added =
        replicas.find(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url)))?;
    let is_listed = view.members.iter().any(|member| member.id == own);
    (view.is_linearizable && !is_listed && !view.has_started(added.id)).then_some(added.id)
}

#[cfg(test)]
mod tests {
    use callboard_common::replica::replica_id;

    use super::*;
    use crate::storage::mvcc::Member;

    #[test]
    fn only_an_unused_replica_at_the_same_address_is_a_successor() {
        let [own, new] = [1, 2].map(|n| MemberId(replica_id(n << 32)));
        let urls = vec!["http://r:2380".to_owned()];
        let added = Member { id: new, peer_urls: urls.clone(), learner: true, ..Member::default() };
        let view =
            |members| ClusterView { is_linearizable: true, members, ..ClusterView::default() };
        let proof = view(vec![added.clone()]);
        assert_eq!(successor(&proof, own, &urls), Some(new));
        for view in [
            ClusterView { is_linearizable: false, ..proof.clone() },
            ClusterView { connected: [new].into(), ..proof },
            view(vec![Member { id: MemberId(7), ..added.clone() }]),
            view(vec![Member { peer_urls: vec!["http://s:2380".to_owned()], ..added.clone() }]),
            view(vec![added, Member { id: own, ..Member::default() }]),
        ] {
            assert_eq!(successor(&view, own, &urls), None, "{view:?}");
        }
    }
}
