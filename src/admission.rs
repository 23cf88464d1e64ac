//! Decides whether a member without data may start, and under which ID.
//!
//! A member that has lost its data has forgotten its votes and acknowledgements, so it may only
//! take an ID that has never started. It may have exchanged messages with just one voter, and the
//! others may be arbitrarily stale. Therefore every other voter must report that it has never heard
//! from the ID, and the member waits until they have. A learner has no vote, so one linearizable
//! report is enough for it.
//!
//! This is a pure engine: `crate::bootstrap` and the simulator collect the reports. With
//! `--auto-rejoin`, a member that has lost its data obtains a new ID: see [`rejoin`] for its side
//! and [`replacement`] for the leader's.

pub mod rejoin;
pub mod replacement;

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    identity::cluster_id,
    storage::mvcc::Member,
    types::{ClusterId, Index, MemberId},
    wire::report::{ClusterView, PeerReport},
};

/// The configuration of a member without data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applicant {
    /// This member, with the ID derived from its peer URLs and the cluster token.
    pub own: Member,
    /// All members of `initial-cluster` or from discovery, including this one.
    pub initial: Vec<Member>,
    /// Whether `initial-cluster-state` is `new`.
    pub is_new: bool,
    /// Whether reports from a quorum are enough: `unsafe-quorum-bootstrap`.
    pub accepts_quorum: bool,
}

/// What a member without data does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Start as one of the initial members of a new cluster.
    Found,
    /// Join a running cluster, to which this member has been added.
    Join {
        /// The ID that the cluster has assigned.
        own: MemberId,
        /// The ID of the cluster.
        cluster: ClusterId,
    },
    /// Query again, because these members have not sent a conclusive report.
    Wait(Vec<Member>),
}

/// Why a member without data must not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    /// The member has started before, so it has lost its data.
    #[error(
        "member {id:x} ({name:?}) has already been bootstrapped: it has lost its data and cannot \
         start under its old ID; replace it with `callboard member replace` and start it again, or \
         start it with --auto-rejoin"
    )]
    AlreadyBootstrapped {
        /// Its ID.
        id: MemberId,
        /// Its name.
        name: String,
    },
    /// A cluster is running at the configured addresses, and this member is not part of it.
    #[error(
        "{url} belongs to the running cluster {cluster:x}, which has no member with this member's \
         peer URLs; no new cluster is started next to it. Add this member with `callboard member \
         add`, or correct initial-cluster"
    )]
    NotAMember {
        /// The peer URL that responded.
        url: String,
        /// The ID of its cluster.
        cluster: ClusterId,
    },
    /// `initial-cluster` does not have as many members as the cluster to join.
    #[error(
        "error validating peerURLs: member count is unequal: initial-cluster names {configured}, \
         the cluster has {actual}"
    )]
    MemberCount {
        /// The number of members in the configuration.
        configured: usize,
        /// The number of members in the cluster.
        actual: usize,
    },
    /// A member of `initial-cluster` is not in the cluster to join.
    #[error(
        "error validating peerURLs: no member of the cluster has the peer URLs of {:?}: {}",
        .0.name, .0.peer_urls.join(",")
    )]
    UnknownPeerUrls(Member),
    /// There is no other member to join.
    #[error(
        "initial-cluster-state is existing, but initial-cluster names no other member to join: add \
         the members of the running cluster, or set initial-cluster-state=new to start a new one"
    )]
    NoOtherMember,
}

/// Returns whether two lists of peer URLs name the same addresses.
pub type IsSameAddress<'a> = &'a dyn Fn(&[String], &[String]) -> bool;

/// Collects the peers' reports for a member without data.
///
/// Reports do not expire: the member's ID cannot start while this process is waiting to take it.
#[derive(Debug)]
pub struct Admission {
    applicant: Applicant,
    /// The latest report from each peer URL.
    reports: BTreeMap<String, PeerReport>,
    /// Peer URLs at which a process is running, but TLS fails.
    incompatible: BTreeSet<String>,
}

impl Admission {
    /// Creates the engine with no reports.
    pub fn new(applicant: Applicant) -> Admission {
        Admission { applicant, reports: BTreeMap::new(), incompatible: BTreeSet::new() }
    }

    /// Returns the configuration.
    pub fn applicant(&self) -> &Applicant {
        &self.applicant
    }

    /// Returns the report that this process sends to other members without data.
    pub fn own_report(&self) -> PeerReport {
        PeerReport::Empty { cluster: self.applicant.is_new.then(|| self.new_cluster_id()) }
    }

    /// Returns the ID of the cluster that the configured members would form.
    pub fn new_cluster_id(&self) -> ClusterId {
        let ids: Vec<MemberId> = self.applicant.initial.iter().map(|member| member.id).collect();
        cluster_id(&ids)
    }

    /// Returns the peer URLs to query: the configured ones, and those that peers have reported.
    pub fn peer_urls(&self) -> BTreeSet<String> {
        let reported = self.views().flat_map(|(_, view)| &view.members);
        let urls = self.applicant.initial.iter().chain(reported).flat_map(|peer| &peer.peer_urls);
        urls.filter(|url| !self.applicant.own.peer_urls.contains(url)).cloned().collect()
    }

    /// Returns the ID of the cluster that lists `member`, if a peer has reported one.
    pub fn cluster_of(&self, member: MemberId) -> Option<ClusterId> {
        let mut views = self.views().map(|(_, view)| view);
        views.find(|view| view.members.iter().any(|it| it.id == member)).map(|view| view.cluster)
    }

    /// Records the report from a peer URL.
    pub fn record(&mut self, url: &str, report: PeerReport) {
        // What a peer knew remains true if it then loses its data.
        let had_data = matches!(self.reports.get(url), Some(PeerReport::Running(_)));
        if !had_data || matches!(report, PeerReport::Running(_)) {
            self.reports.insert(url.to_owned(), report);
        }
    }

    /// Records that a process is running at a peer URL, but one side rejects the other's
    /// certificate.
    pub fn record_tls_failure(&mut self, url: &str) {
        self.incompatible.insert(url.to_owned());
    }

    /// Makes a decision based on the reports so far.
    pub fn decide(&self, is_same: IsSameAddress<'_>) -> Result<Decision, AdmissionError> {
        let Applicant { own, is_new, .. } = &self.applicant;
        let Some((url, view)) = self.newest_view(is_same) else {
            return self.decide_without_view();
        };
        let entry = self.own_entry(view, is_same);
        if let Some(entry) = entry.filter(|entry| self.has_started(view.cluster, entry.id)) {
            return Err(AdmissionError::AlreadyBootstrapped {
                id: entry.id,
                name: own.name.clone(),
            });
        }
        let voters = view.members.iter().filter(|member| !member.learner);
        let others = voters.clone().filter(|voter| entry.is_none_or(|entry| entry.id != voter.id));
        let awaited: Vec<Member> =
            others.filter(|voter| !self.has_reported(view.cluster, voter)).cloned().collect();
        let is_linearizable = self
            .views_of(view.cluster)
            .any(|other| other.is_linearizable && self.own_entry(other, is_same) == entry);
        let not_a_member =
            || AdmissionError::NotAMember { url: url.clone(), cluster: view.cluster };
        let checked = if *is_new { Ok(()) } else { self.check_members(view, is_same) };
        let entry = match checked.and_then(|()| entry.ok_or_else(not_a_member)) {
            Ok(entry) => entry,
            Err(error) if awaited.is_empty() || is_linearizable => return Err(error),
            Err(_) => return Ok(Decision::Wait(awaited)), // the reporters may be behind
        };
        let is_founder = *is_new && view.cluster == self.new_cluster_id() && entry.id == own.id;
        let is_forming = is_founder && view.applied == Some(Index(1));
        let is_confirmed_learner = entry.learner && is_linearizable;
        if !is_confirmed_learner && !self.can_do_without(&awaited, voters.count(), is_forming) {
            return Ok(Decision::Wait(awaited));
        }
        let join = Decision::Join { own: entry.id, cluster: view.cluster };
        Ok(if is_founder { Decision::Found } else { join })
    }

    /// Decides while no peer has reported the members of a cluster.
    fn decide_without_view(&self) -> Result<Decision, AdmissionError> {
        let Applicant { own, initial, is_new, .. } = &self.applicant;
        let others = initial.iter().filter(|member| member.id != own.id);
        if !is_new && initial.len() == 1 {
            return Err(AdmissionError::NoOtherMember);
        }
        // A peer with data but no members has joined an existing cluster.
        if !is_new || self.views().next().is_some() {
            return Ok(Decision::Wait(others.cloned().collect()));
        }
        let cluster = self.new_cluster_id();
        let agrees = |url: &String| match self.reports.get(url) {
            Some(PeerReport::Empty { cluster: theirs }) => theirs.is_none_or(|id| id == cluster),
            _ => false,
        };
        let awaited: Vec<Member> =
            others.filter(|member| !member.peer_urls.iter().any(agrees)).cloned().collect();
        let may_found = self.can_do_without(&awaited, initial.len(), true);
        Ok(if may_found { Decision::Found } else { Decision::Wait(awaited) })
    }

    /// Returns whether this member may start although some of the `voters` have not reported.
    ///
    /// As in etcd, a quorum forms a new cluster without an initial member whose certificate it
    /// rejects. That member could have data only if a quorum had lost theirs.
    fn can_do_without(&self, awaited: &[Member], voters: usize, is_forming: bool) -> bool {
        let is_incompatible =
            |member: &Member| member.peer_urls.iter().any(|url| self.incompatible.contains(url));
        let is_excused =
            self.applicant.accepts_quorum || (is_forming && awaited.iter().all(is_incompatible));
        awaited.is_empty() || (is_excused && 2 * awaited.len() < voters)
    }

    fn views(&self) -> impl Iterator<Item = (&String, &ClusterView)> {
        self.reports.iter().filter_map(|(url, report)| match report {
            PeerReport::Running(view) => Some((url, view)),
            PeerReport::Empty { .. } => None,
        })
    }

    fn views_of(&self, cluster: ClusterId) -> impl Iterator<Item = &ClusterView> {
        self.views().map(|(_, view)| view).filter(move |view| view.cluster == cluster)
    }

    /// Returns the most recent view with members. If several clusters respond, it is a view of one
    /// that lists this member.
    fn newest_view(&self, is_same: IsSameAddress<'_>) -> Option<(&String, &ClusterView)> {
        let views = || self.views().filter(|(_, view)| !view.members.is_empty());
        let (_, listing) =
            views().max_by_key(|(_, view)| self.own_entry(view, is_same).is_some())?;
        // Release 0.1.0 reports no index, so prefer a view in which this member was just added.
        let is_added = |view: &ClusterView| {
            self.own_entry(view, is_same).is_some_and(|entry| !view.has_started(entry.id))
        };
        let views = views().filter(|(_, view)| view.cluster == listing.cluster);
        views.max_by_key(|(_, view)| (view.applied, is_added(view)))
    }

    /// Finds this member in a view: by its peer URLs or, if they were updated, by its ID.
    fn own_entry<'a>(
        &self,
        view: &'a ClusterView,
        is_same: IsSameAddress<'_>,
    ) -> Option<&'a Member> {
        let own = &self.applicant.own;
        let by_urls = view.members.iter().find(|member| is_same(&member.peer_urls, &own.peer_urls));
        by_urls.or_else(|| view.members.iter().find(|member| member.id == own.id))
    }

    fn has_started(&self, cluster: ClusterId, id: MemberId) -> bool {
        self.views_of(cluster).any(|view| view.has_started(id))
    }

    /// Returns whether a member has reported everything it ever knew. A member that has lost its
    /// data cannot do so, nor can another process at its address.
    fn has_reported(&self, cluster: ClusterId, member: &Member) -> bool {
        let is_reporter = |view: &ClusterView| view.reporter == Some(member.id);
        self.views_of(cluster).any(is_reporter)
            || member.peer_urls.iter().any(|url| match self.reports.get(url) {
                Some(PeerReport::Running(view)) => {
                    view.cluster == cluster && view.reporter.is_none()
                }
                Some(PeerReport::Empty { .. }) => !self.has_started(cluster, member.id),
                None => false,
            })
    }

    /// Checks, as etcd does, that the configuration lists exactly the members of the cluster.
    fn check_members(
        &self,
        view: &ClusterView,
        is_same: IsSameAddress<'_>,
    ) -> Result<(), AdmissionError> {
        let initial = &self.applicant.initial;
        let (configured, actual) = (initial.len(), view.members.len());
        if configured != actual {
            return Err(AdmissionError::MemberCount { configured, actual });
        }
        let is_unknown = |configured: &&Member| {
            !view.members.iter().any(|member| is_same(&member.peer_urls, &configured.peer_urls))
        };
        let unknown = initial.iter().find(is_unknown);
        unknown.map_or(Ok(()), |member| Err(AdmissionError::UnknownPeerUrls(member.clone())))
    }
}

#[cfg(test)]
mod tests;
