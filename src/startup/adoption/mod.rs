//! Decides from which member's etcd log a cluster continues when it is adopted in place.
//!
//! The choice is an election by Raft's rules, with a single round:
//!
//! 1. A member whose log is at least as up to date as those of a quorum of waiting members *claims*
//!    the cluster by pledging to itself, once these have caught up with it and found that their data
//!    agrees. Until then nothing changes, so etcd can start again.
//! 2. A member pledges to a claimant whose log is at least as up to date as its own. A pledge is
//!    durable and locks etcd out, so etcd can commit nothing once a quorum has pledged.
//! 3. With the pledges of a quorum, the claimant starts as a member with the state of its log, which
//!    has every committed entry. The others start with the same state if they have arrived at it.
//!    Otherwise, they start without data and receive a snapshot.
//!
//! A claimant that has not won gives way to a better one, and never claims again. A pledge is
//! released only by that, so each member counts toward at most one winner.
//!
//! An uncommitted membership change may or may not have been committed elsewhere, so a claimant
//! needs a quorum of the voters both before and after it.
//!
//! [`Election`] makes these decisions, and [`late`] those of a member whose cluster has been
//! adopted without it. [`driver::run`] executes both, on the real machine or in the simulator.

pub mod agreement;
pub mod driver;
mod late;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    storage::{etcd_dir::EtcdLog, mvcc::State},
    types::{Index, MemberId},
    wire::{
        adoption::{AdoptionReport, Verdict},
        report::ClusterView,
    },
};

/// How long a member waits for further voters if the present ones cannot confirm its data.
pub const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);

/// What is known about a peer. It may be out of date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// It has etcd's data and is waiting.
    Waiting(AdoptionReport),
    /// It is a running Callboard member.
    Running(ClusterView),
}

/// What a member with etcd's data does next.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AdoptionStep {
    /// Query the peers again.
    Wait(Awaited),
    /// Delay the claim, because a further voter may still confirm or dispute this member's data.
    AwaitConfirmation,
    /// Fetch the changes that this member has, and report an [`agreement::compare`] of the result.
    CatchUp(MemberId),
    /// Durably pledge to this member, and report the pledge.
    Pledge(MemberId),
    /// Start with the state of this member's log.
    Lead,
    /// Start with the state that has this digest. Without such a state, receive a snapshot.
    Join(Option<u32>),
}

/// What a member is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// More members must switch. Lists the voters that have not.
    Quorum(BTreeSet<MemberId>),
    /// This member must start the cluster, or give way.
    Claimant(MemberId),
    /// A quorum has switched, but the data of these members differs, and no quorum agrees.
    Agreement(BTreeSet<MemberId>),
}

/// Why a member cannot join the cluster that its peers have adopted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The directory is an old copy of one that was adopted.
    #[error(
        "member {0:x} has already run in the adopted cluster, so this directory is an old copy; \
         replace the member with `callboard member replace`, and start it with an empty directory. \
         If the adoption was reverted, stop and revert the members that still run it instead"
    )]
    AlreadyStarted(MemberId),
    /// The cluster does not list the member.
    #[error(
        "the adopted cluster has no member {0:x}; add one with `callboard member add`, and start \
         it with an empty directory"
    )]
    NotAMember(MemberId),
    /// etcd has committed entries that the cluster lacks, which takes `force-new-cluster` or a copy.
    #[error(
        "this member has committed etcd's log up to index {committed}, but the cluster was adopted \
         at index {adopted}; joining it would discard writes, so decide which data to keep"
    )]
    Ahead {
        /// The member's commit index.
        committed: Index,
        /// The last index of the adopted log.
        adopted: Index,
    },
}

/// One process's part in the election.
struct Election {
    /// Whether the member continues from its own log regardless of its peers.
    is_forced: bool,
    /// When the member could first have claimed the cluster without confirmation.
    electable_at: Option<Duration>,
}

impl Election {
    fn new(is_forced: bool) -> Election {
        Election { is_forced, electable_at: None }
    }

    /// Decides the next step of the member with the report `own`. `now` is the time since an
    /// arbitrary epoch.
    fn next<'a>(
        &mut self,
        own: &'a AdoptionReport,
        peers: impl Iterator<Item = &'a Peer>,
        now: Duration,
    ) -> Result<AdoptionStep, JoinError> {
        let peers: Vec<&Peer> = peers.collect();
        let step = decide(own, peers.iter().copied(), self.is_forced)?;
        let is_claim = step == AdoptionStep::Pledge(own.log.member) && own.pledge.is_none();
        let must_wait = is_claim
            && !self.is_forced
            && lacks_confirmation(own, peers)
            && now < *self.electable_at.get_or_insert(now) + CONFIRMATION_WAIT;
        Ok(if must_wait { AdoptionStep::AwaitConfirmation } else { step })
    }
}

/// Returns the step that follows from the reports alone, regardless of the time.
fn decide<'a>(
    own: &'a AdoptionReport,
    peers: impl IntoIterator<Item = &'a Peer>,
    is_forced: bool,
) -> Result<AdoptionStep, JoinError> {
    let id = own.log.member;
    if is_forced {
        return Ok(if own.pledge == Some(id) {
            AdoptionStep::Lead
        } else {
            AdoptionStep::Pledge(id)
        });
    }
    let (mut reports, mut running) = (vec![own], Vec::new());
    for peer in peers {
        match peer {
            Peer::Waiting(report) if report.log.cluster == own.log.cluster => {
                reports.extend((report.log.member != id).then_some(report));
            }
            Peer::Running(view) if view.cluster == own.log.cluster => running.push(view),
            _ => {}
        }
    }
    if let Some((member, digest)) = check_running(&own.log, &running)? {
        // A claim must not outlast a crash during the join.
        let must_pledge = own.pledge.is_none_or(|pledge| pledge == id);
        return Ok(if must_pledge {
            AdoptionStep::Pledge(member)
        } else {
            AdoptionStep::Join(digest)
        });
    }
    let electable = reports.iter().copied().filter(|candidate| {
        let may_vouch = |it: &_| agreement::vouches_for(it, candidate, &reports) != Some(false);
        candidate.pledge.is_none_or(|pledge| pledge == candidate.log.member)
            && has_quorum(&candidate.log, &reports, may_vouch)
    });
    let favorite = electable.max_by_key(|it| rank(it));
    let step = elect(own, &reports, favorite);
    // A member serves its changes only until it starts, which a pledge may allow it to.
    let favorite = favorite.map(|it| it.log.member);
    let sources = match step {
        AdoptionStep::Pledge(member) => [Some(member), None],
        AdoptionStep::Wait(Awaited::Claimant(member)) => [Some(member), favorite],
        _ => [None, None],
    };
    let source = reports[1..].iter().find(|other| {
        sources.contains(&Some(other.log.member)) && agreement::should_catch_up(own, other)
    });
    Ok(source.map_or(step, |source| AdoptionStep::CatchUp(source.log.member)))
}

/// Returns whether the claim of the member `own` would rest on members that cannot compare their data,
/// while a voter that could confirm or dispute it has not reported.
pub fn lacks_confirmation<'a>(
    own: &'a AdoptionReport,
    peers: impl IntoIterator<Item = &'a Peer>,
) -> bool {
    let waiting = peers.into_iter().filter_map(|peer| match peer {
        Peer::Waiting(report) if report.log.cluster == own.log.cluster => Some(report),
        _ => None,
    });
    let reports: Vec<&AdoptionReport> = waiting.chain([own]).collect();
    let verdict = |report: &AdoptionReport| agreement::verdict(report, own);
    let has_judged = |id| reports.iter().any(|it| it.log.member == id && verdict(it).is_some());
    !has_quorum(&own.log, &reports, |it| verdict(it) == Some(Verdict::Same))
        && !own.log.voter_sets.iter().flatten().all(|id| has_judged(*id))
}

fn rank(report: &AdoptionReport) -> impl Ord + use<> {
    (report.log.end, report.log.member)
}

/// Takes the next step in the election. `favorite` is the best member that could claim the cluster.
fn elect(
    own: &AdoptionReport,
    reports: &[&AdoptionReport],
    favorite: Option<&AdoptionReport>,
) -> AdoptionStep {
    let id = own.log.member;
    let claimants = reports.iter().copied().filter(|it| it.pledge == Some(it.log.member));
    let vouches = |it: &_| agreement::vouches_for(it, own, reports) == Some(true);
    match (own.pledge, claimants.max_by_key(|it| rank(it)), favorite.map(|it| it.log.member)) {
        (Some(pledge), ..) if pledge != id => {
            let report = reports.iter().find(|it| it.log.member == pledge);
            match report.and_then(|it| it.pledge) {
                Some(next) if next != pledge && next != id => AdoptionStep::Pledge(next),
                _ => AdoptionStep::Wait(Awaited::Claimant(pledge)),
            }
        }
        (Some(_), ..) if has_quorum(&own.log, reports, |it| it.pledge == Some(id)) => {
            AdoptionStep::Lead
        }
        (Some(_), Some(best), _) if best.log.member != id => AdoptionStep::Pledge(best.log.member),
        (None, Some(best), _) if best.log.end >= own.log.end => {
            AdoptionStep::Pledge(best.log.member)
        }
        (None, _, Some(best)) if best == id && has_quorum(&own.log, reports, vouches) => {
            AdoptionStep::Pledge(id)
        }
        (.., Some(best)) => AdoptionStep::Wait(Awaited::Claimant(best)),
        (.., None) => {
            let with_quorum = reports.iter().filter(|it| has_quorum(&it.log, reports, |_| true));
            let disputes = with_quorum.flat_map(|it| {
                let dissenters = agreement::dissenters(it, reports).into_iter();
                dissenters.flat_map(|other| [it.log.member, other])
            });
            let disputed: BTreeSet<MemberId> = disputes.collect();
            if !disputed.is_empty() {
                return AdoptionStep::Wait(Awaited::Agreement(disputed));
            }
            let voters = own.log.voter_sets.iter().flatten().copied();
            let is_missing = |id: &MemberId| reports.iter().all(|it| it.log.member != *id);
            AdoptionStep::Wait(Awaited::Quorum(voters.filter(is_missing).collect()))
        }
    }
}

/// Publishes the members that have pledged to the winner `own` but never did so under etcd. They know
/// no other peers before they have its snapshot, so no quorum could [witness](crate::wire::introduction)
/// them, and their votes would be rejected.
fn publish_supporters<'a>(
    state: &mut State,
    own: &'a AdoptionReport,
    peers: impl IntoIterator<Item = &'a Peer>,
) {
    let waiting = peers.into_iter().filter_map(|peer| match peer {
        Peer::Waiting(report) => Some(report),
        Peer::Running(_) => None,
    });
    let membership = Arc::make_mut(&mut state.membership);
    for report in waiting.filter(|it| it.pledge == own.pledge).chain([own]) {
        let id = report.log.member;
        if let Some(member) = membership.member(id).filter(|it| it.client_urls.is_empty()) {
            membership.publish(id, &member.name.clone(), &report.client_urls);
        }
    }
}

/// Returns a running member of the adopted cluster and the digest of its first state, if there is
/// one and this member may join it.
fn check_running(
    own: &EtcdLog,
    views: &[&ClusterView],
) -> Result<Option<(MemberId, Option<u32>)>, JoinError> {
    // Another cluster that was founded or restored with the same configuration has the same ID.
    let adopted = || views.iter().filter_map(|it| Some((*it, it.roster.adopted_at()?)));
    if adopted().any(|(view, _)| view.connected.contains(&own.member)) {
        return Err(JoinError::AlreadyStarted(own.member));
    }
    let newest = adopted().filter(|it| !it.0.members.is_empty()).max_by_key(|it| it.0.applied);
    let Some((view, adopted)) = newest else { return Ok(None) };
    if own.committed > adopted {
        return Err(JoinError::Ahead { committed: own.committed, adopted });
    }
    if !view.members.iter().any(|member| member.id == own.member) {
        return Err(JoinError::NotAMember(own.member));
    }
    Ok(view.reporter.map(|reporter| (reporter, view.roster.adopted_digest())))
}

/// Returns whether `candidate` is a voter, and its log is at least as up to date as those of a
/// quorum for which `counts` is true.
fn has_quorum(
    candidate: &EtcdLog,
    reports: &[&AdoptionReport],
    counts: impl Fn(&AdoptionReport) -> bool,
) -> bool {
    let supporters = reports.iter().filter(|it| it.log.end <= candidate.end && counts(it));
    let supporters: BTreeSet<MemberId> = supporters.map(|it| it.log.member).collect();
    let sets = &candidate.voter_sets;
    sets.last().is_some_and(|voters| voters.contains(&candidate.member))
        && sets.iter().all(|voters| 2 * voters.intersection(&supporters).count() > voters.len())
}
