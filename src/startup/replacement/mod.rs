//! The leader's side of an automatic rejoin: decides whether to replace a member that has lost its
//! data, and which membership change comes next.
//!
//! Each step follows from the request and the replicated membership, so any leader can continue
//! where another one stopped. The changes are an ordinary removal and addition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{
    command::{AlarmKind, MemberChange},
    identity::{replaces_voter, replica_successor_id, successor_id},
    storage::{
        mvcc::{Member, State},
        roster::Roster,
    },
    types::{ClusterId, MemberId},
    wire::{
        rejoin::{RejoinRejection, RejoinRequest, RejoinResponse},
        report::Busy,
    },
};

/// A member's silence counts as continuous only if its requests are at most this far apart.
const REQUEST_GAP_MAX: Duration = Duration::from_secs(30);

/// The Raft role of the member that has received a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is not the leader.
    Follower,
    /// It believes it is the leader, but could not obtain a read index.
    UnconfirmedLeader,
    /// It is the leader, and has obtained a read index since the request arrived.
    Leader,
}

/// What the member that has received a request knows.
#[derive(Debug)]
pub struct LocalView<'a> {
    pub cluster: ClusterId,
    pub role: Role,
    /// Its applied state.
    pub state: &'a State,
    /// The members that currently respond to it, including itself.
    pub active: BTreeSet<MemberId>,
    /// The peers that have ever connected to it.
    pub connected: BTreeSet<MemberId>,
    pub roster: &'a Roster,
    /// The process without usable data that responds at the peer URLs of the requested member.
    pub at_peer_url: Option<Busy>,
    /// The time since an arbitrary epoch.
    pub now: Duration,
}

/// What to do about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Send this response.
    Respond(RejoinResponse),
    /// Propose this change, and decide again once it is applied.
    Propose(MemberChange),
}

/// Decides on requests for replacement.
#[derive(Debug)]
pub struct Replacements {
    silence_min: Duration,
    /// The first and the latest request that found each member silent.
    silent: BTreeMap<MemberId, (Duration, Duration)>,
}

impl Replacements {
    /// Creates the engine. A member is replaced only after it has been silent for `silence_min`.
    pub fn new(silence_min: Duration) -> Replacements {
        Replacements { silence_min, silent: BTreeMap::new() }
    }

    /// Returns the next step for a request.
    pub fn decide(&mut self, request: &RejoinRequest, view: &LocalView<'_>) -> Verdict {
        self.silent.retain(|id, (_, latest)| {
            !view.active.contains(id) && view.now.saturating_sub(*latest) <= REQUEST_GAP_MAX
        });
        self.next_step(request, view).unwrap_or_else(|reason| {
            let is_own_cluster = reason != RejoinRejection::OtherCluster;
            let members = view.state.members().iter().filter(|_| is_own_cluster);
            let peers = members.flat_map(|member| member.peer_urls.clone()).collect();
            Verdict::Respond(RejoinResponse::Rejected { reason, peers })
        })
    }

    fn next_step(
        &mut self,
        request: &RejoinRequest,
        view: &LocalView<'_>,
    ) -> Result<Verdict, RejoinRejection> {
        let membership = view.state.membership();
        let old = membership.member(request.member);
        let is_conflict = request.roster.as_ref().is_some_and(|it| it.conflicts_with(view.roster));
        if request.cluster != view.cluster || is_conflict {
            return Err(RejoinRejection::OtherCluster);
        }
        // Any member can report this, which matters because such a cluster has no leader.
        let other_voters = membership.voters().filter(|&id| id != request.member).count();
        if old.is_some_and(|old| !old.is_replica()) && other_voters < 2 {
            return Err(RejoinRejection::TooFewVoters);
        }
        match view.role {
            Role::Follower => return Err(RejoinRejection::NotLeader),
            Role::UnconfirmedLeader => return Err(RejoinRejection::NoQuorum),
            Role::Leader => {}
        }
        if view.state.alarms().iter().any(|(_, kind)| *kind == AlarmKind::Corrupt) {
            return Err(RejoinRejection::CorruptAlarm);
        }
        match old {
            Some(old) => self.remove(old, request, view),
            None => add_successor(request, view),
        }
    }

    /// Decides while the old ID is still a member.
    fn remove(
        &mut self,
        old: &Member,
        request: &RejoinRequest,
        view: &LocalView<'_>,
    ) -> Result<Verdict, RejoinRejection> {
        let membership = view.state.membership();
        // An added member has no name until it has published one.
        if old.peer_urls != request.peer_urls || !(old.name.is_empty() || old.name == request.name)
        {
            return Err(RejoinRejection::Mismatch);
        }
        if view.active.contains(&old.id) {
            return Err(RejoinRejection::NotSilent);
        }
        let (since, latest) = self.silent.entry(old.id).or_insert((view.now, view.now));
        *latest = view.now;
        let silence = view.now.saturating_sub(*since);
        let active_voters = membership.voters().filter(|id| view.active.contains(id)).count();
        if 2 * active_voters <= membership.voters().count() {
            return Err(RejoinRejection::NoQuorum);
        }
        let is_replacement = |id: MemberId| {
            !membership.is_replica(id)
                && (replaces_voter(id, membership.removed()) || !membership.has_published(id))
        };
        if membership.learners().any(|id| id != old.id && is_replacement(id)) {
            return Err(RejoinRejection::OtherReplacement);
        }
        if view.at_peer_url != Some(Busy { process: request.process }) {
            return Err(RejoinRejection::NotAtPeerUrl);
        }
        if silence < self.silence_min {
            return Err(RejoinRejection::NotSilent);
        }
        let is_voter = !old.learner || replaces_voter(old.id, membership.removed());
        let successor = if old.is_replica() {
            replica_successor_id(old.id)
        } else {
            successor_id(old.id, is_voter)
        };
        Ok(if request.successor == Some(successor) {
            Verdict::Propose(MemberChange::Remove { id: old.id })
        } else {
            Verdict::Respond(RejoinResponse::Agreed { successor })
        })
    }
}

/// Decides once the old ID is no longer a member.
fn add_successor(
    request: &RejoinRequest,
    view: &LocalView<'_>,
) -> Result<Verdict, RejoinRejection> {
    let membership = view.state.membership();
    let successors = [true, false].map(|is_voter| successor_id(request.member, is_voter));
    let is_successor =
        |id: &MemberId| successors.contains(id) || *id == replica_successor_id(request.member);
    // Without an earlier agreement, it was an operator who removed the member.
    let id = (request.successor)
        .filter(|id| is_successor(id) && membership.removed().contains(&request.member))
        .ok_or(RejoinRejection::Superseded)?;
    let Some(successor) = membership.member(id) else {
        // The learner takes the place of a member, so `max-learners` does not apply.
        let peer_urls = request.peer_urls.clone();
        let add = MemberChange::Add { id, peer_urls, learner: true, learners_max: None };
        membership.check(&add).map_err(|_| RejoinRejection::Superseded)?;
        return Ok(Verdict::Propose(add));
    };
    // The sender has no data, so it may only take an ID whose acknowledgements no leader counts.
    if !successor.learner || membership.has_published(id) || view.connected.contains(&id) {
        return Err(RejoinRejection::Superseded);
    }
    if successor.peer_urls != request.peer_urls {
        return Err(RejoinRejection::Mismatch);
    }
    Ok(Verdict::Respond(RejoinResponse::Added))
}

#[cfg(test)]
pub(super) mod tests;
