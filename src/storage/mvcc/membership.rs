//! Cluster membership and the rules for changing it.
//!
//! `RaftNode` uses these rules to decide whether a committed change takes effect, and the state
//! uses them to update its member list. Both apply the same entries, so they reach the same result.

use std::collections::BTreeSet;

use callboard_common::replica::is_replica;
use serde::{Deserialize, Serialize};

use crate::{command::MemberChange, types::MemberId};

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: MemberId,
    /// The member's name. Empty until the member has started for the first time.
    pub name: String,
    /// The peer URLs, sorted.
    pub peer_urls: Vec<String>,
    /// The client URLs. Empty until the member has started for the first time.
    pub client_urls: Vec<String>,
    /// True for a non-voting member.
    pub learner: bool,
}

impl Member {
    /// Returns whether this is a learner that is never promoted, and serves clients.
    pub fn is_replica(&self) -> bool {
        is_replica(self.id.0, self.learner)
    }

    /// Returns whether this is a learner that may become a voter, and serves few requests until then.
    pub fn is_ordinary_learner(&self) -> bool {
        self.learner && !self.is_replica()
    }

    /// Returns the client URLs that the member `lister` reports to clients that discover endpoints.
    /// Only a replica lists its own, because it is too far away from the clients of other members.
    pub fn discoverable_urls(&self, lister: MemberId) -> &[String] {
        if self.is_replica() && self.id != lister { &[] } else { &self.client_urls }
    }
}

/// The members of a cluster, and the IDs of removed members, which can never be reused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: Vec<Member>,
    removed: BTreeSet<MemberId>,
}

/// The reason that a membership change is invalid. The messages match etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// The ID belongs to a removed member.
    #[error("membership: ID removed")]
    IdRemoved,
    /// The ID belongs to an existing member.
    #[error("membership: ID exists")]
    IdExists,
    /// There is no such member.
    #[error("membership: ID not found")]
    IdNotFound,
    /// Another member has one of the peer URLs.
    #[error("membership: peerURL exists")]
    PeerUrlExists,
    #[error("membership: can only promote a learner member")]
    NotLearner,
    /// The cluster already has the maximum number of learners.
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    /// The cluster would have no voter.
    #[error("membership: the last voting member cannot be removed")]
    LastVoter,
}

impl Membership {
    /// Returns a membership with no removed IDs.
    pub fn new(members: Vec<Member>) -> Membership {
        Membership::restore(members, BTreeSet::new())
    }

    /// Rebuilds a membership from its saved parts.
    pub fn restore(mut members: Vec<Member>, removed: BTreeSet<MemberId>) -> Membership {
        members.sort_by_key(|member| member.id);
        Membership { members, removed }
    }

    /// Returns the members, ordered by ID.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub fn removed(&self) -> &BTreeSet<MemberId> {
        &self.removed
    }

    /// Returns whether an ID belongs to a current or removed member.
    pub fn has_listed(&self, id: MemberId) -> bool {
        self.member(id).is_some() || self.removed.contains(&id)
    }

    /// Returns the IDs of the voting members, in order.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(|member| !member.learner).map(|member| member.id)
    }

    /// Returns the IDs of the learners, in order.
    pub fn learners(&self) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(|member| member.learner).map(|member| member.id)
    }

    /// Returns the IDs of the replicas, in order. They are among the [learners](Self::learners).
    pub fn replicas(&self) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(|member| member.is_replica()).map(|member| member.id)
    }

    /// Returns whether a member is a replica, even if it has not received its own addition yet.
    pub fn is_replica(&self, id: MemberId) -> bool {
        is_replica(id.0, true) && self.member(id).is_none_or(|member| member.learner)
    }

    /// Returns whether a member has published its client URLs, which shows that it has started.
    pub fn has_published(&self, id: MemberId) -> bool {
        self.member(id).is_some_and(|member| !member.client_urls.is_empty())
    }

    /// Sets a member's name and client URLs. Ignored if there is no such member.
    pub fn publish(&mut self, id: MemberId, name: &str, client_urls: &[String]) {
        if let Some(member) = self.members.iter_mut().find(|member| member.id == id) {
            name.clone_into(&mut member.name);
            client_urls.clone_into(&mut member.client_urls);
        }
    }

    /// Checks whether a change is valid for the current membership.
    pub fn check(&self, change: &MemberChange) -> Result<(), MemberError> {
        let (MemberChange::Add { id, .. }
        | MemberChange::Promote { id }
        | MemberChange::Remove { id }
        | MemberChange::Update { id, .. }) = change;
        if self.removed.contains(id) {
            return Err(MemberError::IdRemoved);
        }
        match (change, self.member(*id)) {
            (MemberChange::Add { .. }, Some(_)) => Err(MemberError::IdExists),
            (MemberChange::Add { peer_urls, learner, learners_max, .. }, None) => {
                self.check_urls(*id, peer_urls)?;
                let is_reached = |max: &u64| *learner && self.learners().count() as u64 >= *max;
                let has_too_many = learners_max.as_ref().is_some_and(is_reached);
                if has_too_many { Err(MemberError::TooManyLearners) } else { Ok(()) }
            }
            (MemberChange::Update { peer_urls, .. }, Some(_)) => self.check_urls(*id, peer_urls),
            (_, None) => Err(MemberError::IdNotFound),
            (MemberChange::Promote { .. }, Some(member)) if !member.learner => {
                Err(MemberError::NotLearner)
            }
            (MemberChange::Promote { .. }, Some(_)) => Ok(()),
            (MemberChange::Remove { .. }, Some(_)) => {
                let has_other_voter = self.voters().any(|voter| voter != *id);
                if has_other_voter { Ok(()) } else { Err(MemberError::LastVoter) }
            }
        }
    }

    fn check_urls(&self, id: MemberId, urls: &[String]) -> Result<(), MemberError> {
        let is_in_use = self
            .members
            .iter()
            .filter(|member| member.id != id)
            .any(|member| member.peer_urls.iter().any(|url| urls.contains(url)));
        if is_in_use { Err(MemberError::PeerUrlExists) } else { Ok(()) }
    }

    /// Applies a change. Returns an error and changes nothing if it is invalid.
    pub fn apply(&mut self, change: &MemberChange) -> Result<(), MemberError> {
        self.check(change)?;
        match change {
            MemberChange::Add { id, peer_urls, learner, .. } => {
                let at = self.members.partition_point(|member| member.id < *id);
                let member = Member {
                    id: *id,
                    name: String::new(),
                    peer_urls: peer_urls.clone(),
                    client_urls: Vec::new(),
                    learner: *learner,
                };
                self.members.insert(at, member);
            }
            MemberChange::Remove { id } => {
                self.members.retain(|member| member.id != *id);
                self.removed.insert(*id);
            }
            MemberChange::Promote { id } => {
                for member in self.members.iter_mut().filter(|member| member.id == *id) {
                    member.learner = false;
                }
            }
            MemberChange::Update { id, peer_urls } => {
                for member in self.members.iter_mut().filter(|member| member.id == *id) {
                    member.peer_urls.clone_from(peer_urls);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member { id: MemberId(id), peer_urls: vec![url.to_owned()], ..Member::default() }
    }

    fn add(id: u64, url: &str, learner: bool) -> MemberChange {
        let (id, peer_urls) = (MemberId(id), vec![url.to_owned()]);
        MemberChange::Add { id, peer_urls, learner, learners_max: None }
    }

    /// The limit is part of the command, so it is also enforced if other learners were added since
    /// the proposal.
    #[test]
    fn the_learner_limit_is_checked_when_the_change_is_applied() {
        let mut membership = Membership::new(vec![member(1, "http://a:1")]);
        for (change, expected) in [
            (add(2, "http://b:1", true).with_learners_max(0), Err(MemberError::TooManyLearners)),
            (add(2, "http://b:1", true).with_learners_max(1), Ok(())),
            (add(3, "http://c:1", true).with_learners_max(1), Err(MemberError::TooManyLearners)),
            (add(3, "http://b:1", true).with_learners_max(1), Err(MemberError::PeerUrlExists)),
            (add(3, "http://c:1", true).with_learners_max(2), Ok(())),
            (add(4, "http://d:1", false).with_learners_max(1), Ok(())),
            (add(5, "http://e:1", true), Ok(())), // without a limit
            (MemberChange::Promote { id: MemberId(2) }, Ok(())),
            (add(6, "http://f:1", true).with_learners_max(2), Err(MemberError::TooManyLearners)),
            (add(6, "http://f:1", true).with_learners_max(3), Ok(())),
        ] {
            assert_eq!(membership.apply(&change), expected, "{change:?}");
        }
    }

    #[test]
    fn changes_are_checked_by_etcds_rules() {
        let mut membership =
            Membership::new(vec![member(2, "http://b:1"), member(1, "http://a:1")]);
        let update = |id, url: &str| MemberChange::Update {
            id: MemberId(id),
            peer_urls: vec![url.to_owned()],
        };
        let promote = |id| MemberChange::Promote { id: MemberId(id) };
        let remove = |id| MemberChange::Remove { id: MemberId(id) };
        for (change, expected) in [
            (add(1, "http://c:1", false), Err(MemberError::IdExists)),
            (add(3, "http://a:1", false), Err(MemberError::PeerUrlExists)),
            (add(3, "http://c:1", true), Ok(())),
            (promote(1), Err(MemberError::NotLearner)),
            (promote(4), Err(MemberError::IdNotFound)),
            (update(1, "http://c:1"), Err(MemberError::PeerUrlExists)),
            (update(1, "http://a:2"), Ok(())),
            (remove(1), Ok(())),
            (remove(1), Err(MemberError::IdRemoved)),
            (add(1, "http://d:1", false), Err(MemberError::IdRemoved)),
            (remove(2), Err(MemberError::LastVoter)),
            (promote(3), Ok(())),
            (remove(2), Ok(())),
        ] {
            assert_eq!(membership.apply(&change), expected, "{change:?}");
        }
        assert_eq!(membership.voters().collect::<Vec<_>>(), [MemberId(3)]);
        assert_eq!(membership.removed().len(), 2);
    }
}
