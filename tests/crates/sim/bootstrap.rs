//! The world's part in a startup: the configuration, the peers' answers, the operator, and disks that
//! are wiped.

use std::time::Duration;

use callboard::startup::eligibility::{Applicant, EligibilityError, EligibilityPolicy};
use callboard::startup::{
    Answer, Ask, InitialMembership, NotReplaced, Progress, Refusal, StartupOptions, Wait,
};
use callboard::storage::mvcc::Member as MemberRecord;
use callboard::storage::sim_disk::SimDisk;
use callboard::types::{ClusterId, MemberId};
use callboard::wire::rejoin::RejoinRejection;
use callboard::wire::report::{ClusterView, PeerReport};

use super::invariants::Invariant;
use super::invariants::durability::LogRecord;
use super::machine::{Call, Exit, Outcome, Starting, Stopped};
use super::plan::{Fault, Stop};
use super::settings::{MS, Planted};
use super::world::{Event, World, founder, id_of, number_of};

/// The duration of a round of queries, with and without a rejoin request.
const REJOIN_ROUND: u64 = 250 * MS;
const RETRY_DELAY: u64 = 100 * MS;

impl World {
    /// Starts a member's process, unless it has one or is gone.
    pub fn boot(&mut self, m: usize) {
        let member = &self.members[m];
        if member.run.is_some() || member.starting.is_some() || member.gone {
            return;
        }
        if member.down_until > self.now {
            return self.after(member.down_until - self.now, Event::Boot { m });
        }
        let (own, process) = (self.applicant(m).own, self.healing.next_process());
        let may_rejoin = self.healing.is_enabled;
        let options = StartupOptions { own, process, may_rejoin, ..StartupOptions::default() };
        self.members[m].starting = Some(Starting::new(self.members[m].disk.clone(), options));
        self.resume(m, None);
    }

    /// Runs a startup until it waits for its peers or ends.
    fn resume(&mut self, mut m: usize, mut outcome: Option<Outcome>) {
        loop {
            let clocks = (Duration::from_micros(self.now), self.members[m].wall_clock(self.now));
            let crash = self.plan_crash_in_rejoin(m);
            let starting = self.members[m].starting.as_mut().expect("it is starting");
            let (stopped, progress) = starting.resume(outcome, clocks);
            if crash.is_some() {
                self.members[m].disk.stop_at(u64::MAX);
            }
            for step in progress {
                self.note_rejoin_progress(m, step);
            }
            outcome = Some(match stopped {
                Stopped::At(Call::Discover(None)) => Outcome::Discovered(self.applicant(m)),
                Stopped::At(Call::Discover(Some(known))) => {
                    let Applicant { own, initial, .. } = self.applicant(m);
                    Outcome::Discovered(Applicant::former(own, initial, known))
                }
                Stopped::At(Call::Ask(ask)) => return self.begin_round(m, ask),
                Stopped::At(Call::Load(initial)) => {
                    m = initial.as_ref().map_or(m, |initial| self.admit(m, initial));
                    if self.members[m].gone {
                        return self.members[m].starting = None;
                    }
                    Outcome::Loaded(self.open(m, initial))
                }
                Stopped::Ended(result) => {
                    self.members[m].starting = None;
                    return match (result, crash) {
                        (Ok(opened), _) => self.start(m, *opened),
                        (Err(Exit::Refused(refusal)), _) => self.refused(m, &refusal),
                        (Err(Exit::Disk(_)), Some(stop)) => {
                            self.stop(m, stop);
                            self.after(REJOIN_ROUND, Event::Boot { m });
                        }
                        (Err(Exit::Disk(error)), None) => self.boot_failed(m, &error),
                    };
                }
            });
        }
    }

    /// Checks the identity with which a member is about to create its files. Returns the member as
    /// which its process continues.
    fn admit(&mut self, m: usize, initial: &InitialMembership) -> usize {
        let is_successor = initial.own != id_of(m);
        let m = if is_successor { self.continue_as(m, initial.own) } else { m };
        self.check_id_is_unused(m);
        self.stats.readmitted += u64::from(self.members[m].life > 0);
        m
    }

    fn note_rejoin_progress(&mut self, m: usize, progress: Progress) {
        self.trace.line(self.now, || format!("{} rejoins: {progress:?}", m + 1));
        match progress {
            Progress::Requested(_)
                if self.members[m].life == 0
                    && self.lost.is_none_or(|lost| self.on_machine_of(lost) != m) =>
            {
                let what = format!("member {} has never started, but rejoins", m + 1);
                self.check(Err(Invariant::UnusedId.broken(what)));
            }
            Progress::Requested(_) => {
                self.stats.wiped_rejected += u64::from(!self.members[m].corrupt);
            }
            Progress::Abandoned(RejoinRejection::Mismatch) => self.correct_peer_urls(m),
            _ => {}
        }
    }

    /// Returns a member's configuration. That of an added member is what `member add` prints, and
    /// is corrected until the member has started. It stays unchanged when a disk is wiped.
    fn applicant(&mut self, m: usize) -> Applicant {
        let member = &self.members[m];
        let is_successor = self.lost.is_some_and(|lost| lost != m && self.on_machine_of(lost) == m);
        if let Some(applicant) =
            member.applicant.clone().filter(|_| member.life > 0 || is_successor)
        {
            return applicant;
        }
        let founders = (0..self.settings.members as usize).map(founder).collect();
        let current = self.ledger.state.membership();
        let (own, initial) = if member.founder {
            (founder(m), founders)
        } else {
            // The ID in the configuration is not the one that the cluster has assigned.
            let own = current.member(id_of(m)).cloned().unwrap_or_else(|| founder(m));
            let own = MemberRecord { id: MemberId(u64::MAX), name: founder(m).name, ..own };
            let others = current.members().iter().filter(|other| other.id != id_of(m));
            (own.clone(), others.cloned().chain([own]).collect())
        };
        // With a wiped disk, a founding quorum could start a second history: see `refounding`.
        let has_wipe = self.plan.0.iter().any(|it| matches!(it.fault, Fault::WipeDisk { .. }));
        let policy = match member.accepts_any_quorum {
            true => EligibilityPolicy::AnyQuorum,
            false if has_wipe => EligibilityPolicy::AllFounders,
            false => EligibilityPolicy::FoundingQuorum,
        };
        let applicant = Applicant { own, initial, is_new: member.founder, policy };
        self.members[m].applicant = Some(applicant.clone());
        applicant
    }

    /// Sends a round's rejoin request. The reports are collected at its end.
    fn begin_round(&mut self, m: usize, ask: Ask) {
        if self.needs_any_quorum(m, &ask) {
            (self.members[m].accepts_any_quorum, self.members[m].starting) = (true, None);
            return self.after(RETRY_DELAY, Event::Boot { m });
        }
        let starting = self.members[m].starting.as_mut().expect("it is starting");
        let process = starting.process;
        starting.ask = Some(ask.clone());
        if let Some(request) = ask.rejoin {
            for url in &ask.urls {
                if let Some(to) = self.reachable_at(m, url) {
                    self.receive_request(to, process, request.clone());
                }
            }
            self.after(REJOIN_ROUND, Event::Round { process });
        } else {
            self.after(if ask.wait.is_some() { RETRY_DELAY } else { 1 }, Event::Round { process });
        }
    }

    /// Gives a starting process the answers of its peers.
    pub fn end_round(&mut self, process: u64) {
        let Some(m) = self.starting_as(process) else { return };
        let starting = self.members[m].starting.as_mut().expect("it is starting");
        let urls = starting.ask.as_ref().expect("it has asked").urls.clone();
        let mut answers = std::mem::take(&mut starting.replies);
        answers.extend(
            urls.into_iter().filter_map(|url| Some((url.clone(), self.answer_at(m, &url)?))),
        );
        self.resume(m, Some(Outcome::Answered(answers)));
    }

    /// Returns the member whose starting process has this number.
    pub fn starting_as(&self, process: u64) -> Option<usize> {
        self.members
            .iter()
            .position(|it| it.starting.as_ref().is_some_and(|it| it.process == process))
    }

    /// Returns whether the operator resorts to the unsafe option, because an awaited member has lost
    /// its data. That is only done for a member that has never started.
    fn needs_any_quorum(&self, m: usize, ask: &Ask) -> bool {
        let Some(Wait::Peers(_, awaited)) = &ask.wait else { return false };
        let is_gone = |other: &MemberRecord| {
            let other = number_of(other.id);
            self.members.get(other).is_some_and(|other| other.gone) || self.is_rejoining(other)
        };
        let member = &self.members[m];
        self.healed_at.is_some()
            && member.life == 0
            && !member.accepts_any_quorum
            && awaited.iter().any(is_gone)
    }

    /// Does what an operator would about a process that has refused to start.
    fn refused(&mut self, m: usize, refusal: &Refusal) {
        self.trace.line(self.now, || format!("{} cannot start: {refusal}", m + 1));
        let is_member = self.ledger.state.membership().member(id_of(m)).is_some();
        match refusal {
            Refusal::Rejected(_)
            | Refusal::Unusable {
                reason: Some(NotReplaced::Rejected(RejoinRejection::Mismatch)),
                ..
            } => {
                self.after(RETRY_DELAY, Event::Boot { m }); // with corrected peer URLs
            }
            Refusal::Unusable { .. } if !self.members[m].corrupt => {
                let what = format!("member {} does not start: {refusal}", m + 1);
                self.check(Err(Invariant::Recovery.broken(what)));
            }
            _ if self.members[m].life > 0 => {
                self.stats.wiped_rejected += u64::from(!self.members[m].corrupt);
                self.members[m].gone = true; // its operator replaces it
                if !self.members[m].was_heard {
                    self.excuse_lost_member();
                }
            }
            Refusal::Ineligible(EligibilityError::AlreadyBootstrapped { .. }) => {
                let what = format!("member {} has never started: {refusal}", m + 1);
                self.check(Err(Invariant::UnusedId.broken(what)));
            }
            _ if is_member => self.after(RETRY_DELAY, Event::Boot { m }), // with a corrected configuration
            _ => {}
        }
    }

    /// Returns the member at `url`, if member `m` can reach its machine.
    pub fn reachable_at(&self, m: usize, url: &str) -> Option<usize> {
        let host = url.strip_prefix("http://m")?.split(['.', ':']).next()?;
        let other = self.on_machine_of(number_of(MemberId(host.parse().ok()?)));
        self.can_dial(m, other).then_some(other)
    }

    /// Returns whether member `m` can open a connection to `other`.
    pub fn can_dial(&self, m: usize, other: usize) -> bool {
        self.can_talk(m, other) && !self.links.firewalled.contains(&other)
    }

    /// Returns whether member `other` responds to member `m`, provided that it is running.
    pub fn can_talk(&self, m: usize, other: usize) -> bool {
        let is_cut = self.links.is_cut(m, other) || self.links.is_cut(other, m);
        !is_cut && self.members[other].paused_until <= self.now
    }

    /// Returns the response of the process at `url` to member `m`, if there is one.
    fn answer_at(&self, m: usize, url: &str) -> Option<Answer> {
        let peer = &self.members[self.reachable_at(m, url)?];
        let Some(run) = &peer.run else {
            let report = peer.starting.as_ref()?.ask.as_ref().and_then(|ask| ask.report.clone());
            return Some(report.map_or(Answer::Busy, Answer::Report));
        };
        let (state, cluster) = (run.state(), run.published.identity.cluster_id);
        let connected = run.known_peers.versions().keys().copied();
        let (roster, last_change) =
            (run.published.history.roster(), run.raft.engine().last_membership_change());
        let is_linearizable =
            self.leader().is_some() && state.applied_index.0 == self.ledger.last();
        let mut view = ClusterView::new(cluster, peer.id, &state, connected, roster, last_change);
        if self.options.planted == Some(Planted::WipedMemberRejoins) {
            view.connected.clear();
            view.members.iter_mut().for_each(|member| member.client_urls.clear());
        }
        Some(Answer::Report(PeerReport::Running(ClusterView { is_linearizable, ..view })))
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
        (member.disk, member.log) = (SimDisk::new(), LogRecord::default());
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
