//! Clusters that lose a majority of their disks, or the disk of a lone founder, and so may be
//! founded a second time under the same IDs, and clusters whose majority returns to older disks.
//!
//! The ledger of the main simulation describes one history, so these faults have a smaller world of
//! their own. It runs the product's startup decisions, handshake and Raft engine on instant disks, and checks
//! that members whose committed entries differ never exchange a message.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard::actors::peer::UploadOutcome;
use callboard::actors::raft_node::conf_change::conf_state;
use callboard::actors::raft_node::engine::{RaftEffect, RaftEngine, RaftInput, RaftStartState};
use callboard::command::{Command, MemberChange, Proposal, ProposalId};
use callboard::identity::cluster_id;
use callboard::published::{MemberIdentity, PublishedState};
use callboard::startup::eligibility::{Applicant, EligibilityPolicy, is_lone_founder};
use callboard::startup::{Answer, Ask, Input, Startup, StartupOptions, StartupStep};
use callboard::storage::data_dir::DataDir;
use callboard::storage::disk::Disk;
use callboard::storage::known_peers::{KnownPeers, init_roster};
use callboard::storage::mvcc::{Member, State};
use callboard::storage::roster::Roster;
use callboard::storage::sim_disk::SimDisk;
use callboard::types::{ClusterId, Index, Leadership, MemberId, Term, UnixNanos};
use callboard::wire::report::{ClusterView, PeerReport};
use raft::eraftpb::{Entry, EntryType, HardState, Message, SnapshotMetadata};

use super::handshakes::{Handshake, directory_id, handshake, load_roster};
use super::invariants::{Invariant, Violation};
use super::random::Random;
use super::settings::{Options, Planted};
use super::world::Stats;

/// The ticks with faults, and those without that follow.
const FAULTY_TICKS: u64 = 400;
const CALM_TICKS: u64 = 30;

/// An applied state, with a checksum of the log up to each index.
#[derive(Clone)]
struct Applied {
    state: State,
    checksums: Vec<u32>,
}

impl Applied {
    fn diverges_from(&self, other: &Applied) -> bool {
        let common = self.checksums.len().min(other.checksums.len());
        self.checksums[..common].last() != other.checksums[..common].last()
    }
}

/// The contents of a data directory.
#[derive(Clone)]
struct Files {
    /// Has the record of the peers.
    disk: SimDisk,
    applied: Applied,
    /// The snapshot entry that precedes the log.
    before: (Index, Term),
    entries: Vec<Entry>,
    hard_state: HardState,
    /// The states that were offered to peers.
    snapshots: Vec<Applied>,
    is_superseded: bool,
}

enum Process {
    Down,
    Waiting(Box<Startup>, Ask),
    Running(Box<RaftEngine>, Arc<PublishedState>, KnownPeers),
}

struct Refounding {
    random: Random,
    policy: EligibilityPolicy,
    /// The number of initial members. A lone founder is grown to three.
    founders: usize,
    cluster: ClusterId,
    files: Vec<Option<Files>>,
    /// Older copies of the directories. Empty unless the run rolls back instead of wiping.
    copies: Vec<Option<Files>>,
    /// The tick at which the copies are made, in such a run.
    copied_at: Option<u64>,
    processes: Vec<Process>,
    cuts: BTreeSet<(usize, usize)>,
    /// The pairs of which the first has rejected the second for its history.
    conflicts: BTreeSet<(usize, usize)>,
    /// A member was wiped, after which the operator adds no more.
    has_wiped: bool,
    ignores_conflicts: bool,
    now: u64,
    proposals: u64,
}

fn member(m: usize) -> Member {
    let peer_urls = vec![m.to_string()];
    Member { id: MemberId(m as u64 + 1), peer_urls, ..Member::default() }
}

/// Runs the scenario of a seed.
pub fn run(options: &Options, stats: &mut Stats) -> Result<(), Violation> {
    let mut random = Random::of(options.seed, "refounding", 0);
    let founders = random.pick(&[1, 3, 3, 5]);
    let size = founders.max(3);
    let copied_at = (founders > 1 && random.per_mille(400)).then(|| 60 + random.below(60));
    let mut world = Refounding {
        copies: Vec::new(),
        copied_at,
        policy: random.pick(&[EligibilityPolicy::FoundingQuorum, EligibilityPolicy::AnyQuorum]),
        random,
        founders,
        cluster: cluster_id(&(0..founders).map(|m| member(m).id).collect::<Vec<_>>()),
        files: (0..size).map(|_| None).collect(),
        processes: (0..size).map(|_| Process::Down).collect(),
        cuts: BTreeSet::new(),
        conflicts: BTreeSet::new(),
        has_wiped: false,
        ignores_conflicts: options.planted == Some(Planted::IgnoredConflict),
        now: 0,
        proposals: 0,
    };
    while world.now < FAULTY_TICKS + CALM_TICKS {
        world.now += 1;
        world.inject_faults(stats);
        (0..size).try_for_each(|m| world.tick(m))?;
    }
    world.check_conflicts_are_noticed(stats)
}

impl Refounding {
    fn size(&self) -> usize {
        self.processes.len()
    }

    fn inject_faults(&mut self, stats: &mut Stats) {
        let (size, is_calm) = (self.size(), self.now > FAULTY_TICKS);
        if is_calm || self.random.per_mille(20) {
            let per_mille = if is_calm { 0 } else { self.random.pick(&[0, 0, 200, 500]) };
            let pairs = (0..size).flat_map(|one| (0..one).map(move |other| (other, one)));
            self.cuts = pairs.filter(|_| self.random.per_mille(per_mille)).collect();
        }
        if self.copied_at == Some(self.now) {
            self.copies = self.files.iter().map(|files| files.as_ref().map(Files::copy)).collect();
            // After a restart, the next term is the one that a rolled-back majority reaches too.
            if self.random.per_mille(500) {
                self.processes.fill_with(|| Process::Down);
            }
        }
        let has_copies = !self.copies.is_empty() && self.copies.iter().all(Option::is_some);
        if !is_calm && has_copies && self.random.per_mille(15) {
            self.roll_back_majority();
            *stats.faults.entry("rolled-back majority").or_default() += 1;
        }
        if !is_calm && self.copied_at.is_none() && self.random.per_mille(8) {
            let first =
                if self.founders == 1 { 0 } else { self.random.below(size as u64) as usize };
            for m in (first..=first + self.founders / 2).map(|m| m % size) {
                (self.files[m], self.processes[m]) = (None, Process::Down);
                self.conflicts.retain(|pair| pair.0 != m && pair.1 != m);
            }
            // The survivors are often out of reach, or there would be no second founding.
            if self.random.per_mille(700) {
                let is_cut = |one: usize, other: usize| {
                    self.files[one].is_some() != self.files[other].is_some()
                };
                let pairs = (0..size).flat_map(|one| (0..one).map(move |other| (other, one)));
                self.cuts = pairs.filter(|&(one, other)| is_cut(one, other)).collect();
            }
            self.has_wiped = true;
            let kind = if self.founders == 1 { "wiped lone founder" } else { "wiped majority" };
            *stats.faults.entry(kind).or_default() += 1;
        }
        for m in 0..size {
            if !is_calm && self.random.per_mille(4) {
                self.processes[m] = Process::Down;
            }
            if matches!(self.processes[m], Process::Down) && (is_calm || self.random.per_mille(100))
            {
                self.start(m);
            }
        }
    }

    /// Returns a majority to its copies, once, and cuts the others off.
    fn roll_back_majority(&mut self) {
        let (size, copies) = (self.size(), std::mem::take(&mut self.copies));
        for (m, copy) in copies.into_iter().enumerate().take(size / 2 + 1) {
            (self.files[m], self.processes[m]) = (copy, Process::Down);
        }
        self.cuts =
            (0..=size / 2).flat_map(|m| (size / 2 + 1..size).map(move |it| (m, it))).collect();
    }

    fn can_talk(&self, one: usize, other: usize) -> bool {
        one != other && !self.cuts.contains(&(one.min(other), one.max(other)))
    }

    fn start(&mut self, m: usize) {
        let Some(files) = &self.files[m] else {
            let is_new = m < self.founders;
            let initial = (0..self.founders.max(m + 1)).map(member).collect();
            let applicant = Applicant { own: member(m), initial, is_new, policy: self.policy };
            let mut startup = Box::new(Startup::new(StartupOptions::default()));
            let StartupStep::Ask(ask) = startup.next(Input::Discovered(applicant)) else {
                panic!("it asks first")
            };
            self.processes[m] = Process::Waiting(startup, ask);
            return;
        };
        if files.is_superseded {
            return;
        }
        let (state, mut hard_state) = (&files.applied.state, files.hard_state.clone());
        hard_state.commit = hard_state.commit.max(state.applied_index.0); // as recovery does
        let start = RaftStartState {
            id: member(m).id,
            election_ticks: 5,
            pre_vote: true,
            promote_learners: false,
            proposal_ticks: 20,
            uncommitted_bytes_max: 1 << 20,
            catch_up_entries: 20,
            keeps_log: false,
            seed: self.random.next(),
            applied: state.applied_index,
            before: files.before,
            hard_state,
            membership: Arc::clone(state.membership()),
            entries: files.entries.clone(),
        };
        let engine = RaftEngine::new(start, &slog::Logger::root(slog::Discard, slog::o!()));
        let identity = MemberIdentity {
            cluster_id: self.cluster,
            member_id: member(m).id,
            name: String::new(),
        };
        let published = PublishedState::new(identity, state.clone());
        let (mut engine, known) = (engine.expect("the log is valid"), open_peers(&files.disk));
        load_roster(&published, &known);
        publish_fingerprints(&mut engine, &published);
        self.processes[m] = Process::Running(Box::new(engine), published, known);
    }

    fn tick(&mut self, m: usize) -> Result<(), Violation> {
        let Process::Running(engine, published, known) = &mut self.processes[m] else {
            self.query_peers(m);
            return Ok(());
        };
        engine.handle(RaftInput::Tick);
        let (membership, is_leader) = (Arc::clone(engine.membership()), engine.is_leader());
        let fingerprints = published.history.update(|it| it.fingerprints.clone());
        known.record_fingerprints(&fingerprints).expect("the disk is healthy");
        let (callers, roster) = (known.versions().clone(), known.history().roster.clone());
        for other in 0..self.size() {
            let id = member(other).id;
            if membership.member(id).is_some() || callers.contains_key(&id) {
                self.connect(m, other);
            }
        }
        let next = membership.members().len();
        if is_leader && next < self.size() && !self.has_wiped {
            let Member { id, peer_urls, .. } = member(next);
            let add = MemberChange::Add { id, peer_urls, learner: false, learners_max: None };
            self.propose(m, Command::Members(add));
        } else if is_leader && self.random.per_mille(300) {
            let id = member(self.random.below(self.size() as u64) as usize).id;
            // Only a member that has been heard from can have published itself.
            let is_heard = roster.members().any(|other| other == id);
            let client_urls = if is_heard { vec![id.to_string()] } else { Vec::new() };
            self.propose(m, Command::PublishMember { id, name: String::new(), client_urls });
        }
        self.settle(m)
    }

    fn propose(&mut self, m: usize, command: Command) {
        self.proposals += 1;
        let (id, members) = (ProposalId(self.proposals), matches!(command, Command::Members(_)));
        let proposal = Proposal { id, member: member(m).id, time: UnixNanos(0), command };
        let data = Bytes::from(rmp_serde::to_vec(&proposal).expect("plain data"));
        self.input(m, RaftInput::Propose { id, data, members });
    }

    fn input(&mut self, m: usize, input: RaftInput) {
        if let Process::Running(engine, ..) = &mut self.processes[m] {
            engine.handle(input);
        }
    }

    /// Runs one round of startup for a member without data.
    fn query_peers(&mut self, m: usize) {
        let reachable = (0..self.size()).filter(|&other| self.can_talk(m, other));
        let reports: Vec<_> = reachable.filter_map(|it| Some((it, self.report(it)?))).collect();
        let Process::Waiting(startup, ask) = &mut self.processes[m] else { return };
        let answers =
            reports.into_iter().map(|(other, it)| (other.to_string(), Answer::Report(it)));
        let answers = answers.filter(|(url, _)| ask.urls.contains(url)).collect();
        let (now, is_same) =
            (Duration::from_millis(200 * self.now), &|a: &[String], b: &[String]| a == b);
        let (state, roster) = match startup.next(Input::Answered {
            answers,
            now,
            is_same,
            has_disk_changed: false,
        }) {
            StartupStep::Load(Some(initial)) if !initial.founders.is_empty() => {
                (State::bootstrap(initial.founders), Roster::founded())
            }
            StartupStep::Load(_) => (State::new(Vec::new()), Roster::default()),
            StartupStep::Ask(next) => return *ask = next,
            _ => return self.processes[m] = Process::Down, // its supervisor restarts it
        };
        let disk = SimDisk::new();
        let dir = DataDir::open(&disk, Path::new("/data"), None).expect("the disk is healthy");
        init_roster(&disk, &dir, roster).expect("as above");
        drop(dir);
        let id = directory_id(self.random.next());
        open_peers(&disk).identify(member(m).id, id).expect("as above");
        let (index, term) = (state.applied_index, state.applied_term);
        self.files[m] = Some(Files {
            disk,
            applied: Applied { state, checksums: vec![0; index.0 as usize] },
            before: (index, term),
            entries: Vec::new(),
            hard_state: HardState { term: term.0, commit: index.0, ..HardState::default() },
            snapshots: Vec::new(),
            is_superseded: false,
        });
        self.start(m);
    }

    fn report(&self, m: usize) -> Option<PeerReport> {
        match (&self.processes[m], &self.files[m]) {
            (Process::Waiting(_, ask), _) => ask.report.clone(),
            (Process::Running(engine, published, known), Some(Files { applied, .. })) => {
                let (connected, roster) =
                    (known.versions().keys().copied(), published.history.roster());
                let (id, change) = (member(m).id, engine.last_membership_change());
                let view =
                    ClusterView::new(self.cluster, id, &applied.state, connected, roster, change);
                Some(PeerReport::Running(view))
            }
            _ => None,
        }
    }

    /// Returns whether `to` accepts a stream from `from`.
    fn connect(&mut self, from: usize, to: usize) -> bool {
        if !self.can_talk(from, to) {
            return false;
        }
        let (Ok([Process::Running(_, caller, _), Process::Running(_, callee, known)]), Some(files)) =
            (self.processes.get_disjoint_mut([from, to]), &mut self.files[to])
        else {
            return false;
        };
        let outcome = handshake(caller, callee, known);
        if outcome != Handshake::DifferentHistory || self.ignores_conflicts {
            return matches!(outcome, Handshake::Accepted | Handshake::DifferentHistory);
        }
        self.conflicts.insert((to, from));
        let (membership, history) = (files.applied.state.membership(), known.history());
        if !membership.has_listed(member(from).id)
            && is_lone_founder(history, self.cluster, member(to).id, membership)
        {
            (files.is_superseded, self.processes[to]) = (true, Process::Down);
        }
        false
    }

    /// Carries out the effects of member `first`, and of all members that its messages reach.
    fn settle(&mut self, first: usize) -> Result<(), Violation> {
        let mut due = BTreeSet::from([first]);
        // A member that cannot get a snapshot keeps asking.
        for _ in 0..50 {
            let Some(m) = due.pop_first() else { break };
            for message in self.end_turn(m) {
                let to = message.to as usize - 1;
                self.deliver(m, to, message)?;
                due.insert(to);
            }
        }
        Ok(())
    }

    fn deliver(&mut self, from: usize, to: usize, message: Message) -> Result<(), Violation> {
        let is_accepted = self.connect(from, to);
        if message.has_snapshot() {
            let outcome =
                if is_accepted { UploadOutcome::Delivered } else { UploadOutcome::Failed };
            self.input(from, RaftInput::SnapshotSent { to: member(to).id, outcome });
        }
        let (Some(sender), Some(receiver), true) =
            (&self.files[from], &self.files[to], is_accepted)
        else {
            return Ok(());
        };
        if sender.applied.diverges_from(&receiver.applied) {
            let what = format!("member {} accepts {} at tick {}", to + 1, from + 1, self.now);
            return Err(Invariant::HistoriesNeverMix.broken(what));
        }
        if !message.has_snapshot() {
            self.input(to, RaftInput::Step(message));
            return Ok(());
        }
        let index = message.get_snapshot().get_metadata().index;
        let snapshot = sender.snapshots.iter().rfind(|it| it.state.applied_index.0 == index);
        let snapshot = snapshot.expect("it was offered").clone();
        let membership = Arc::clone(snapshot.state.membership());
        self.files[to].as_mut().expect("it runs").snapshots.push(snapshot);
        self.input(to, RaftInput::Snapshot { message, membership });
        Ok(())
    }

    /// Ends turns until a member has no more effects. Returns its messages.
    fn end_turn(&mut self, m: usize) -> Vec<Message> {
        let mut sent = Vec::new();
        let (Process::Running(engine, published, _), Some(files)) =
            (&mut self.processes[m], &mut self.files[m])
        else {
            return sent;
        };
        while let effects = engine.end_turn(true)
            && !effects.is_empty()
        {
            for effect in effects {
                match effect {
                    RaftEffect::Send(messages) => sent.extend(messages),
                    effect => files.perform(effect).into_iter().for_each(|it| engine.handle(it)),
                }
            }
        }
        if published.state.load().applied_index != files.applied.state.applied_index {
            published.state.store(Arc::new(files.applied.state.clone()));
        }
        publish_fingerprints(engine, published);
        published.raft.set_leadership(Leadership { leader: engine.leader(), term: engine.term() });
        sent
    }

    /// Checks that one of any two diverged members that are running has rejected the other, and that
    /// no lone founder is still serving next to its earlier cluster.
    fn check_conflicts_are_noticed(&self, stats: &mut Stats) -> Result<(), Violation> {
        let running = |m: usize| self.files[m].as_ref().filter(|files| !files.is_superseded);
        stats.superseded = self.files.iter().flatten().filter(|it| it.is_superseded).count() as u64;
        for (one, other) in (0..self.size()).flat_map(|one| (0..one).map(move |it| (one, it))) {
            let Some((ours, theirs)) = running(one).zip(running(other)) else { continue };
            if !ours.applied.diverges_from(&theirs.applied) {
                continue;
            }
            stats.diverged = 1;
            let is_noticed =
                [(one, other), (other, one)].iter().any(|it| self.conflicts.contains(it));
            if !is_noticed || self.founders == 1 {
                let what =
                    format!("members {} and {} serve different histories", other + 1, one + 1);
                return Err(Invariant::HistoriesNeverMix.broken(what));
            }
        }
        Ok(())
    }
}

fn open_peers(disk: &SimDisk) -> KnownPeers {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let dir = DataDir::open(&*disk, Path::new("/data"), None).expect("the disk is healthy");
    KnownPeers::open(&disk, &dir).expect("as above")
}

fn publish_fingerprints(engine: &mut RaftEngine, published: &PublishedState) {
    for found in engine.take_fingerprints() {
        published.history.update_fingerprints(|all| all.record(found));
    }
}

impl Files {
    fn copy(&self) -> Files {
        Files { disk: self.disk.fork(), ..self.clone() }
    }

    /// Carries out an effect on the disk or the Store, and returns the input that follows.
    fn perform(&mut self, effect: RaftEffect) -> Option<RaftInput> {
        match effect {
            RaftEffect::Append { number, installed, entries, hard_state, .. } => {
                if let Some(mark) = installed {
                    (self.before, self.entries) = ((mark.index, mark.term), Vec::new());
                }
                if let Some(first) = entries.first() {
                    self.entries.truncate((first.index - self.before.0.0 - 1) as usize);
                }
                self.entries.extend(entries);
                self.hard_state = hard_state.unwrap_or_else(|| self.hard_state.clone());
                return Some(RaftInput::Persisted { number });
            }
            RaftEffect::TakeSnapshot(_) => {
                self.snapshots.push(self.applied.clone());
                let state = &self.applied.state;
                let (index, term) = (state.applied_index.0, state.applied_term.0);
                let mut taken = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
                taken.set_conf_state(conf_state(state.membership()));
                return Some(RaftInput::SnapshotTaken(taken));
            }
            RaftEffect::Install(taken) => {
                let found =
                    self.snapshots.iter().rfind(|it| it.state.applied_index.0 == taken.index);
                self.applied = found.expect("it was received").clone();
            }
            RaftEffect::Apply(entries) => {
                let Applied { state, checksums } = &mut self.applied;
                for entry in entries {
                    let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
                    let data = if is_normal { entry.data } else { entry.context };
                    let proposal =
                        Proposal::decode_entry(Index(entry.index), &data).expect("valid");
                    state.apply(Index(entry.index), Term(entry.term), proposal.as_ref());
                    let before = checksums.last().map_or(0, |last| last ^ entry.term as u32);
                    checksums.push(crc32c::crc32c_append(before, &data));
                }
            }
            _ => return None,
        }
        Some(RaftInput::Applied { index: self.applied.state.applied_index })
    }
}
