//! Members without data: the product's bootstrap decision, and disks that are wiped.

use std::time::Duration;

use callboard::admission::{Admission, AdmissionError, AdmissionPolicy, Applicant, Decision};
use callboard::storage::mvcc::Member as MemberRecord;
use callboard::storage::sim_disk::SimDisk;
use callboard::types::{ClusterId, MemberId};
use callboard::wire::report::{ClusterView, PeerReport};

use super::invariants::Invariant;
use super::invariants::durability::LogRecord;
use super::plan::{Fault, Stop};
use super::settings::{MS, Planted};
use super::world::{Event, World, founder, id_of, number_of};

/// The delay between two rounds of queries.
const RETRY_DELAY: u64 = 100 * MS;

/// The identity with which a member without data may start.
#[derive(Clone, Copy)]
pub struct Admitted {
    pub cluster: ClusterId,
    pub is_founder: bool,
}

impl World {
    /// Starts the bootstrap of a member without data, unless it is in progress.
    pub fn begin_bootstrap(&mut self, m: usize) {
        if self.members[m].admission.is_none() {
            let mut applicant = self.applicant(m);
            if self.members[m].corrupt {
                applicant.policy = AdmissionPolicy::AllFounders; // as in `former_member`
            }
            self.members[m].admission = Some(Admission::new(applicant));
            self.bootstrap(m);
        }
    }

    /// Returns a member's configuration. That of an added member is what `member add` prints, and
    /// is corrected until the member has started. It stays unchanged when a disk is wiped.
    fn applicant(&mut self, m: usize) -> Applicant {
        let member = &self.members[m];
        if let Some(applicant) = member.applicant.clone().filter(|_| member.life > 0) {
            return applicant;
        }
        let founders = (0..self.settings.members as usize).map(founder).collect();
        let current = self.ledger.state.membership();
        let (own, initial) = if member.founder {
            (founder(m), founders)
        } else {
            // The ID in the configuration is not the one that the cluster has assigned.
            let own = current.member(id_of(m)).cloned().unwrap_or_else(|| founder(m));
            let own = MemberRecord { id: MemberId(u64::MAX), ..own };
            let others = current.members().iter().filter(|other| other.id != id_of(m));
            (own.clone(), others.cloned().chain([own]).collect())
        };
        // With a wiped disk, a founding quorum could start a second history: see `refounding`.
        let has_wipe = self.plan.0.iter().any(|it| matches!(it.fault, Fault::WipeDisk { .. }));
        let policy =
            if has_wipe { AdmissionPolicy::AllFounders } else { AdmissionPolicy::FoundingQuorum };
        let applicant = Applicant { own, initial, is_new: member.founder, policy };
        self.members[m].applicant = Some(applicant.clone());
        applicant
    }

    /// Queries the peers once, and acts on the decision.
    pub fn bootstrap(&mut self, m: usize) {
        let Some(mut admission) = self.members[m].admission.take() else { return };
        for url in admission.peer_urls() {
            if let Some(report) = self.report_at(m, &url) {
                admission.record(&url, report);
            }
        }
        let mut decision = admission.decide(Duration::from_micros(self.now), &|a, b| a == b);
        if self.options.planted == Some(Planted::WipedMemberRejoins) && self.members[m].life > 0 {
            decision = Ok(Decision::Join { own: id_of(m), cluster: self.cluster_id() });
        }
        if self.rejoin_after(m, &admission, &decision) {
            return;
        }
        let admitted = match decision {
            Ok(Decision::Found) => {
                Admitted { cluster: admission.new_cluster_id(), is_founder: true }
            }
            Ok(Decision::Join { own, cluster }) => {
                assert_eq!(own, id_of(m), "a member takes the ID of another");
                Admitted { cluster, is_founder: false }
            }
            Ok(Decision::Wait(_, awaited)) => return self.wait_for_peers(m, admission, &awaited),
            Err(error) => return self.bootstrap_failed(m, &error),
        };
        self.check_id_is_unused(m);
        self.stats.readmitted += u64::from(self.members[m].life > 0);
        self.members[m].admitted = Some(admitted);
        self.boot(m);
    }

    fn wait_for_peers(&mut self, m: usize, mut admission: Admission, awaited: &[MemberRecord]) {
        // If the awaited member has lost its data, the operator resorts to the unsafe option, but
        // only for a member that has never started.
        let is_gone = |other: &MemberRecord| {
            let other = number_of(other.id);
            self.members.get(other).is_some_and(|other| other.gone) || self.is_rejoining(other)
        };
        let policy = AdmissionPolicy::AnyQuorum;
        let is_stuck = self.healed_at.is_some() && awaited.iter().any(is_gone);
        if is_stuck && self.members[m].life == 0 && admission.applicant().policy != policy {
            let applicant = Applicant { policy, ..admission.applicant().clone() };
            admission = Admission::new(applicant);
        }
        self.members[m].admission = Some(admission);
        self.after(RETRY_DELAY, Event::Bootstrap { m });
    }

    fn bootstrap_failed(&mut self, m: usize, error: &AdmissionError) {
        self.trace.line(self.now, || format!("{} cannot start: {error}", m + 1));
        let is_member = self.ledger.state.membership().member(id_of(m)).is_some();
        if self.members[m].life > 0 {
            self.stats.wiped_rejected += 1;
            self.members[m].gone = true; // its operator replaces it
        } else if matches!(error, AdmissionError::AlreadyBootstrapped { .. }) {
            let what = format!("member {} has never started: {error}", m + 1);
            self.check(Err(Invariant::UnusedId.broken(what)));
        } else if is_member {
            self.after(RETRY_DELAY, Event::Boot { m }); // with a corrected configuration
        }
    }

    /// Returns the member at `url`, if member `m` can reach its machine.
    pub fn reachable_at(&self, m: usize, url: &str) -> Option<usize> {
        let host = url.strip_prefix("http://m")?.split(['.', ':']).next()?;
        let other = self.on_machine_of(number_of(MemberId(host.parse().ok()?)));
        self.can_talk(m, other).then_some(other)
    }

    /// Returns whether member `other` responds to member `m`, provided that it is running.
    pub fn can_talk(&self, m: usize, other: usize) -> bool {
        let is_cut = self.links.is_cut(m, other) || self.links.is_cut(other, m);
        !is_cut && self.members[other].paused_until <= self.now
    }

    /// Returns the response of the process at `url` to member `m`, if there is one.
    fn report_at(&self, m: usize, url: &str) -> Option<PeerReport> {
        let peer = &self.members[self.reachable_at(m, url)?];
        let Some(run) = &peer.run else {
            return peer.admission.as_ref().filter(|_| !peer.corrupt).map(Admission::own_report);
        };
        let (state, cluster) = (run.state(), run.published.identity.cluster_id);
        let connected = run.known_peers.versions().keys().copied();
        let (roster, last_change) =
            (run.published.history.roster(), run.raft.engine().last_membership_change());
        let is_linearizable =
            self.leader().is_some() && state.applied_index.0 == self.ledger.last();
        let view = ClusterView::new(cluster, peer.id, &state, connected, roster, last_change);
        Some(PeerReport::Running(ClusterView { is_linearizable, ..view }))
    }

    /// Checks that no earlier process has used the ID of a member that starts without data. An
    /// unpublished learner does not count, because it has never had a vote.
    pub fn check_id_is_unused(&mut self, m: usize) {
        let record = self.ledger.state.membership().member(id_of(m));
        let counts = record.is_some_and(|record| !record.learner || !record.client_urls.is_empty());
        if counts && self.members[m].was_heard {
            let what = format!("member {} starts without data under its old ID", m + 1);
            self.check(Err(Invariant::UnusedId.broken(what)));
        }
    }

    /// Replaces a member's disk with an empty one. It restarts with its configuration unchanged,
    /// except that `initial-cluster-state` may be `existing`.
    pub fn wipe_disk(&mut self, m: usize, is_existing: bool, down: u64) {
        self.stop(m, Stop::Process);
        self.drop_sent_by(m);
        self.votes.forget_after(id_of(m), 0);
        let member = &mut self.members[m];
        (member.disk, member.log, member.admitted) = (SimDisk::new(), LogRecord::default(), None);
        if let Some(applicant) = member.applicant.as_mut().filter(|_| is_existing) {
            applicant.is_new = false;
        }
        member.down_until = self.now + down;
        self.lost = Some(m);
        self.after(down, Event::Boot { m });
    }

    pub fn cluster_id(&self) -> ClusterId {
        let founders: Vec<MemberId> = (0..self.settings.members as usize).map(id_of).collect();
        callboard::identity::cluster_id(&founders)
    }
}
