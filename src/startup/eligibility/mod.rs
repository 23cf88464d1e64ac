//! Decides whether a member without data may start, and under which ID.
//!
//! A member that has lost its data has forgotten its votes and acknowledgements, so it may only
//! take an ID that has never started. A quorum records each member before it takes part (see
//! [`crate::wire::introduction`]), so half of the voters, not counting the member, can rule that
//! out. A learner has no vote, so one linearizable report is enough for it.
//!
//! While no peer reports data, a quorum founds a new cluster. It cannot know about data on members
//! that do not respond. If they have some, the rosters keep the two histories apart.
//!
//! [`Startup`](super::Startup) has the reports collected, and acts on the decision.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    identity::cluster_id,
    storage::{
        mvcc::{Member, Membership},
        roster::{HistoryStage, Roster, RosterRecord},
    },
    types::{ClusterId, Index, MemberId},
    wire::report::{ClusterView, PeerReport},
};

/// How long a quorum of empty members waits for the others, which may be restarting with data.
const FOUNDING_DELAY: Duration = Duration::from_secs(3);

/// Which reports a member without data can do without.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EligibilityPolicy {
    /// A quorum founds a new cluster after a delay.
    #[default]
    FoundingQuorum,
    /// A new cluster needs all of its founders: `wait-for-all-founders` or `founded-file`.
    AllFounders,
    /// Any quorum of reports is enough: `unsafe-quorum-bootstrap`.
    AnyQuorum,
}

/// The configuration of a member without data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applicant {
    /// This member, with the ID derived from its peer URLs and the cluster token.
    pub own: Member,
    /// All members of `initial-cluster` or from discovery, including this one.
    pub initial: Vec<Member>,
    /// Whether `initial-cluster-state` is `new`.
    pub is_new: bool,
    /// Which reports it can do without.
    pub policy: EligibilityPolicy,
}

impl Applicant {
    /// Returns the applicant for the member `own`, which has been part of a cluster. It queries the
    /// configured members and those that it has `known`, and never founds a cluster without them.
    pub fn former(own: Member, mut initial: Vec<Member>, known: Vec<Member>) -> Applicant {
        initial.extend(known.into_iter().filter(|member| !member.peer_urls.is_empty()));
        initial.retain(|member| member.name != own.name && member.peer_urls != own.peer_urls);
        initial.push(own.clone());
        initial.sort_by(|one, other| one.peer_urls.cmp(&other.peer_urls));
        initial.dedup_by(|one, other| one.peer_urls == other.peer_urls);
        Applicant { own, initial, is_new: true, policy: EligibilityPolicy::AllFounders }
    }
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
    Wait(Awaited, Vec<Member>),
}

/// What a member without data needs from the peers that it is waiting for, and what an operator can
/// do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Awaited {
    /// Too few founders are running.
    #[error(
        "to found a new cluster; start them with the same initial-cluster and token, and with \
         initial-root-password-file on all or on none"
    )]
    Quorum,
    /// All founders are required.
    #[error(
        "to found a new cluster, which needs all of them because of wait-for-all-founders or \
         auto-rejoin; start them with the same initial-cluster and token, or set \
         unsafe-quorum-bootstrap if they have never had data"
    )]
    AllFounders,
    /// These peers have data, or know of a cluster, but cannot report on it.
    #[error(
        "to load their data or to be replaced; their logs say what they need. No new cluster is \
         founded next to existing data"
    )]
    Busy,
    /// No peer has reported a cluster to join.
    #[error(
        "to report a cluster that it can join; start one that has data. If none has any, restore a \
         backup, or set initial-cluster-state=new"
    )]
    Cluster,
    /// Too few voters have confirmed that the ID is unused.
    #[error(
        "to confirm that its ID has never started; start them. If their data is lost, remove them \
         from the cluster or, if it has no quorum, use force-new-cluster on a member with data"
    )]
    Confirmation,
}

/// Why a member without data must not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EligibilityError {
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
    /// The running cluster expects a founder at this member's peer URLs, but with another token.
    #[error(
        "{url} belongs to the running cluster {cluster:x}, which was founded with a different \
         initial-cluster-token or initial-cluster. Correct them, or set \
         initial-cluster-state=existing to join it. initial-root-password-file must be set on all \
         founders or on none"
    )]
    OtherToken {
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

/// Returns whether the member `own` has recently founded its cluster alone and is still its only
/// voter. If a member of another history calls it, it may have lost the data of its real cluster
/// and must stop serving.
pub fn is_lone_founder(
    history: &RosterRecord,
    cluster: ClusterId,
    own: MemberId,
    membership: &Membership,
) -> bool {
    history.stage == HistoryStage::Started
        && history.is_provisional
        && cluster == cluster_id(&[own])
        && membership.voters().eq([own])
}

/// Collects the peers' reports for a member without data.
///
/// A report holds until the same URL sends another. In particular, a peer that has reported data and
/// then stops still forbids a new cluster.
#[derive(Debug)]
pub struct Eligibility {
    applicant: Applicant,
    /// The latest report from each peer URL.
    reports: BTreeMap<String, PeerReport>,
    /// The peer URLs at which a member has last responded without a report.
    busy: BTreeSet<String>,
    /// Since when a quorum could have founded the cluster.
    quorum_since: Option<Duration>,
}

impl Eligibility {
    /// Creates the engine with no reports.
    pub fn new(applicant: Applicant) -> Eligibility {
        Eligibility {
            applicant,
            reports: BTreeMap::new(),
            busy: BTreeSet::new(),
            quorum_since: None,
        }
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
        self.busy.remove(url);
        self.reports.insert(url.to_owned(), report);
    }

    /// Returns whether the member at a peer URL has reported.
    pub(super) fn has_report_from(&self, url: &str) -> bool {
        self.reports.contains_key(url)
    }

    /// Records that the member at a peer URL is [busy](crate::wire::report::Busy).
    pub fn record_busy(&mut self, url: &str) {
        self.busy.insert(url.to_owned());
        self.reports
            .retain(|other, report| other != url || matches!(report, PeerReport::Running(_)));
    }

    /// Returns whether an error may pass without a change to this member: it comes from a cluster
    /// other than the one to be founded, which may be about to be rebuilt or to add this member.
    pub fn may_pass(&self, error: &EligibilityError) -> bool {
        let cluster = match *error {
            EligibilityError::AlreadyBootstrapped { id, .. } => self.cluster_of(id),
            EligibilityError::NotAMember { cluster, .. }
            | EligibilityError::OtherToken { cluster, .. } => Some(cluster),
            _ => None,
        };
        self.applicant.is_new && cluster.is_some_and(|id| id != self.new_cluster_id())
    }

    /// Makes a decision based on the reports so far. `now` is the time since an arbitrary epoch.
    pub fn decide(
        &mut self,
        now: Duration,
        is_same: IsSameAddress<'_>,
    ) -> Result<Decision, EligibilityError> {
        let is_forming = self.applicant.is_new && self.views().all(|(_, it)| self.is_unused(it));
        if is_forming {
            return Ok(self.decide_founding(now));
        }
        self.quorum_since = None;
        let Applicant { own, initial, is_new, policy } = &self.applicant;
        let Some((url, view)) = self.newest_view(is_same) else {
            if !is_new && initial.len() == 1 {
                return Err(EligibilityError::NoOtherMember);
            }
            let others = initial.iter().filter(|member| member.id != own.id);
            return Ok(Decision::Wait(Awaited::Cluster, others.cloned().collect()));
        };
        let entry = self.own_entry(view, is_same);
        if let Some(entry) = entry.filter(|entry| self.has_started(view.cluster, entry.id)) {
            return Err(EligibilityError::AlreadyBootstrapped {
                id: entry.id,
                name: own.name.clone(),
            });
        }
        let voters = view.members.iter().filter(|member| !member.learner);
        let others = voters.clone().filter(|voter| entry.is_none_or(|entry| entry.id != voter.id));
        let awaited: Vec<Member> = others
            .clone()
            .filter(|voter| !self.has_reported(view.cluster, voter))
            .cloned()
            .collect();
        let is_linearizable = self
            .views_of(view.cluster)
            .any(|other| other.is_linearizable && self.own_entry(other, is_same) == entry);
        let not_a_member =
            || EligibilityError::NotAMember { url: url.clone(), cluster: view.cluster };
        let checked = if *is_new { Ok(()) } else { self.check_members(view, is_same) };
        let entry = match checked.and_then(|()| entry.ok_or_else(not_a_member)) {
            Ok(entry) => entry,
            Err(error) if awaited.is_empty() || is_linearizable => return Err(error),
            // The reporters may be behind.
            Err(_) => return Ok(Decision::Wait(Awaited::Confirmation, awaited)),
        };
        // Only founders and restored members have a name before they start. With the same token, the
        // configuration leads to the IDs of at least some founders.
        let is_configured = |member: &Member| initial.iter().any(|it| it.id == member.id);
        let has_other_token = view.roster.is_founded()
            && view.cluster != self.new_cluster_id()
            && !view.members.iter().any(is_configured);
        if *is_new && has_other_token && !entry.name.is_empty() {
            return Err(EligibilityError::OtherToken { url: url.clone(), cluster: view.cluster });
        }
        let is_witness = |voter: &&Member| {
            self.views_of(view.cluster).any(|it| it.reporter == Some(voter.id) && it.is_settled)
        };
        let size = voters.count();
        let is_confirmed = awaited.is_empty()
            || (entry.learner && is_linearizable)
            || (!entry.learner && 2 * others.filter(is_witness).count() >= size)
            || (*policy == EligibilityPolicy::AnyQuorum && 2 * awaited.len() < size);
        if !is_confirmed {
            return Ok(Decision::Wait(Awaited::Confirmation, awaited));
        }
        // A cluster that was restored under the same IDs has another initial state.
        let is_founder = *is_new
            && (view.cluster, entry.id) == (self.new_cluster_id(), own.id)
            && !view.roster.conflicts_with(&Roster::founded());
        let join = Decision::Join { own: entry.id, cluster: view.cluster };
        Ok(if is_founder { Decision::Found } else { join })
    }

    /// Returns whether a view is that of a founder of this cluster that has no entries, and has met
    /// neither this member nor a quorum.
    fn is_unused(&self, view: &ClusterView) -> bool {
        view.cluster == self.new_cluster_id()
            && view.applied == Some(Index(1))
            && !view.roster.conflicts_with(&Roster::founded())
            && !view.has_started(self.applicant.own.id)
            && 2 * (view.connected.len() + 1) <= view.members.len()
    }

    /// Decides while no peer has reported data.
    fn decide_founding(&mut self, now: Duration) -> Decision {
        let (Applicant { own, initial, policy, .. }, cluster) =
            (&self.applicant, self.new_cluster_id());
        let others = || initial.iter().filter(|member| member.id != own.id);
        let others_where = |test: &dyn Fn(&String) -> bool| -> Vec<Member> {
            others().filter(|member| member.peer_urls.iter().any(test)).cloned().collect()
        };
        let busy = others_where(&|url| self.busy.contains(url));
        let founders = others_where(&|url| match self.reports.get(url) {
            Some(PeerReport::Empty { cluster: theirs }) => *theirs == Some(cluster),
            report => report.is_some(),
        });
        // A member that expects an existing cluster does not prevent a new one, but is no founder.
        let joiners = others_where(&|url| {
            self.reports.get(url) == Some(&PeerReport::Empty { cluster: None })
        });
        let is_missing = |member: &&Member| !founders.contains(member) && !joiners.contains(member);
        let missing: Vec<Member> = others().filter(is_missing).cloned().collect();
        let is_quorum = 2 * (founders.len() + 1) > initial.len();
        let is_possible = is_quorum && (busy.is_empty() || *policy == EligibilityPolicy::AnyQuorum);
        self.quorum_since = is_possible.then(|| self.quorum_since.unwrap_or(now));
        let has_waited = self.quorum_since.is_some_and(|since| now >= since + FOUNDING_DELAY);
        match policy {
            EligibilityPolicy::AnyQuorum if is_possible => Decision::Found,
            _ if !busy.is_empty() => Decision::Wait(Awaited::Busy, busy),
            _ if missing.is_empty() => Decision::Found,
            EligibilityPolicy::AllFounders => Decision::Wait(Awaited::AllFounders, missing),
            _ if has_waited => Decision::Found,
            _ => Decision::Wait(Awaited::Quorum, missing),
        }
    }

    /// Returns the views. If there are two histories, only those of the one that has a quorum.
    fn views(&self) -> impl Iterator<Item = (&String, &ClusterView)> {
        let all = self.reports.iter().filter_map(|(url, report)| match report {
            PeerReport::Running(view) => Some((url, view)),
            PeerReport::Empty { .. } => None,
        });
        let serving = all.clone().map(|(_, view)| view).find(|view| view.is_linearizable);
        all.filter(move |(_, view)| {
            serving.is_none_or(|it| {
                it.cluster != view.cluster || !it.roster.conflicts_with(&view.roster)
            })
        })
    }

    pub(super) fn views_of(&self, cluster: ClusterId) -> impl Iterator<Item = &ClusterView> {
        self.views().map(|(_, view)| view).filter(move |view| view.cluster == cluster)
    }

    /// Returns the most recent view with members. If several clusters respond, it is a view of one
    /// that lists this member, preferably the configured one.
    fn newest_view(&self, is_same: IsSameAddress<'_>) -> Option<(&String, &ClusterView)> {
        let views = || self.views().filter(|(_, view)| !view.members.is_empty());
        let (_, listing) = views().max_by_key(|(_, view)| {
            (self.own_entry(view, is_same).is_some(), view.cluster == self.new_cluster_id())
        })?;
        // etcd reports no index, so prefer a view in which this member was just added.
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

    pub(super) fn has_started(&self, cluster: ClusterId, id: MemberId) -> bool {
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

    /// Checks, as etcd does, that the configuration lists exactly the members of the cluster. It need
    /// not list replicas, so that they come and go without a change to the other members' files.
    fn check_members(
        &self,
        view: &ClusterView,
        is_same: IsSameAddress<'_>,
    ) -> Result<(), EligibilityError> {
        let replicas = || view.members.iter().filter(|member| member.is_replica());
        // etcdctl lists all members that have not started under one empty name.
        let is_replica = |configured: &Member| {
            let has_url = |url| replicas().any(|replica| replica.peer_urls.contains(url));
            configured.peer_urls.iter().all(has_url)
                || replicas().any(|replica| is_same(&replica.peer_urls, &configured.peer_urls))
        };
        let initial: Vec<_> = self.applicant.initial.iter().filter(|it| !is_replica(it)).collect();
        let (configured, actual) = (initial.len(), view.members.len() - replicas().count());
        if configured != actual {
            return Err(EligibilityError::MemberCount { configured, actual });
        }
        let is_unknown = |configured: &&Member| {
            !view.members.iter().any(|member| is_same(&member.peer_urls, &configured.peer_urls))
        };
        let unknown = initial.into_iter().find(is_unknown);
        unknown.map_or(Ok(()), |member| Err(EligibilityError::UnknownPeerUrls(member.clone())))
    }
}

#[cfg(test)]
mod tests;
