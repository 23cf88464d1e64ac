//! A small world for the adoption of an etcd cluster in place. An operator switches members and rolls
//! them back while `etcd` keeps running. The production loop and file operations run on a `host`
//! whose disk crashes at any step, with reports that are late or lost. Reading etcd's data may
//! fail, and one member's data may be corrupt.

mod etcd;
mod host;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use callboard::{
    startup::adoption::{
        Awaited, CONFIRMATION_WAIT, Peer,
        driver::{AdoptionOptions, EtcdData},
        lacks_confirmation,
    },
    storage::{
        adoption::{EtcdFiles, etcd_dirs, revert},
        aside::AsideNumber,
        data_dir::{DataDir, DataDirError},
        disk::Disk,
        etcd_dir::EtcdPaths,
        known_peers::KnownPeers,
        mvcc::{State, codec},
        recovery,
        sim_disk::{Crash, SimDisk},
        snapshot::SnapshotDir,
        wal::WalOptions,
    },
    types::{Index, MemberId},
    wire::{adoption::AdoptionReport, report::ClusterView},
};

use self::{
    etcd::{CLUSTER, Etcd, IDS},
    host::{Adopter, Call, Failure, LateJoin, Outcome, Response, Status},
};
use crate::random::Random;

const ROOT: &str = "/data";
const OPTIONS: WalOptions = WalOptions { segment_bytes: 64 << 10, fsync: true };
/// More disk operations than one step of an adoption takes.
const DISK_STEPS_MAX: u64 = 110;

/// The parameters of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scenario {
    pub seed: u64,
    /// A planted bug: the members ignore how up to date their logs are.
    pub ignores_logs: bool,
    /// The number of a step that crashes, and the position of the failing disk operation within it.
    pub crash_at: Option<(u64, u64)>,
}

/// A step of one member in one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Step {
    pub seed: u64,
    pub number: u64,
    pub disk_steps: u64,
}

/// What has happened in a run.
#[derive(Debug, Default)]
pub struct Stats {
    /// The positions, within a step of the adoption, of the disk operations at which it has crashed.
    pub crash_points: BTreeSet<u64>,
    /// The step with the most disk operations.
    pub longest_step: Step,
    pub rollbacks: u64,
    /// Claimants that have given way.
    pub yielded: u64,
    /// Clusters that were adopted with an uncommitted membership change.
    pub pending_changes: u64,
    /// Members that have started with a state that they have caught up to.
    pub caught_up: u64,
    /// Clusters that were adopted from another member than the corrupt one with the best log.
    pub outvoted: u64,
    /// Processes that have delayed their claim to wait for confirmation.
    pub delayed_claims: u64,
    /// Claims that were made because that wait had expired.
    pub unconfirmed_claims: u64,
    /// Late members that have joined without reading their data.
    pub outdated_joins: u64,
    /// Late members that have joined after failing to read their data.
    pub unusable_joins: u64,
    /// Processes that have exited on unusable data while their peers were leaving etcd.
    pub late_failures: u64,
}

enum Process {
    /// etcd, or nothing.
    Other,
    Adopting(Adopter),
    Running(ClusterView),
}

struct World<'a> {
    random: Random,
    etcd: Etcd,
    disks: BTreeMap<u64, SimDisk>,
    processes: BTreeMap<u64, Process>,
    wal_dir: Option<&'static Path>,
    /// The member that has won, and the digest of its state.
    source: Option<(u64, u32)>,
    /// The digest of each member's state when it last tried to start the cluster.
    leading: BTreeMap<u64, u32>,
    corrupt: Option<u64>,
    /// Whether no member can serve its changes, so that data at different indexes is incomparable.
    is_compacted: bool,
    /// The client URLs of every member. With any, the winner adds them to its state.
    client_urls: Vec<String>,
    now: Duration,
    /// How many steps the members have taken.
    steps: u64,
    scenario: Scenario,
    stats: &'a mut Stats,
}

/// Runs one seed. Returns the invariant that it breaks, if any.
pub fn run(scenario: Scenario, stats: &mut Stats) -> Result<(), String> {
    let mut random = Random::of(scenario.seed, "adoption", 0);
    let corrupt = random.per_mille(400).then(|| random.pick(&[1, 2, 3]));
    let mut world = World {
        etcd: Etcd::new(random.pick(&[1, 2, 3, 3, 3, 5])),
        disks: IDS.map(|id| (id, SimDisk::new())).into(),
        processes: IDS.map(|id| (id, Process::Other)).into(),
        wal_dir: random.per_mille(500).then_some(Path::new("/wal")),
        source: None,
        leading: BTreeMap::new(),
        corrupt,
        is_compacted: corrupt.is_none() && random.per_mille(500),
        client_urls: random
            .per_mille(100)
            .then(|| "http://client".to_owned())
            .into_iter()
            .collect(),
        now: Duration::ZERO,
        steps: 0,
        random,
        scenario,
        stats,
    };
    for disk in world.disks.values() {
        for (path, contents) in etcd_files(&world.paths()) {
            disk.put(&path, contents);
        }
    }
    for _ in 0..world.random.below(100) {
        world.etcd.step(&mut world.random);
    }
    let operator_rate = world.random.pick(&[30, 100, 400]);
    let tick = Duration::from_millis(world.random.pick(&[20, 200, 500]));
    for _ in 0..400 {
        world.now += tick;
        let id = world.random.pick(&IDS);
        if world.random.per_mille(operator_rate) {
            world.operate(id)?;
        }
        world.etcd.step(&mut world.random);
        for _ in 0..world.random.between(1, 3) {
            world.step(id, true)?;
        }
    }
    world.finish()
}

/// Returns etcd's files, with contents that identify them.
fn etcd_files(paths: &EtcdPaths) -> [(PathBuf, &'static [u8]); 4] {
    [
        (paths.snap.join("db"), b"database"),
        (paths.snap.join("0000000000000001-0000000000000001.snap"), b"snapshot"),
        (paths.wal.join("0000000000000000-0000000000000000.wal"), b"\x04\0\0\0\0\0\0\x84first"),
        (paths.wal.join("0000000000000001-0000000000000002.wal"), b"\x04\0\0\0\0\0\0\x84second"),
    ]
}

impl World<'_> {
    fn paths(&self) -> EtcdPaths {
        EtcdPaths::new(Path::new(ROOT), self.wal_dir)
    }

    fn check_files(&self, id: u64, paths: &EtcdPaths) -> Result<(), String> {
        let is_lost =
            |file: &(PathBuf, &[u8])| self.disks[&id].contents(&file.0).as_deref() != Some(file.1);
        let lost = etcd_files(paths).into_iter().find(is_lost);
        lost.map_or(Ok(()), |file| Err(format!("member {id} has lost {}", file.0.display())))
    }

    /// Stops a member's process, and starts etcd or Callboard in its place.
    fn operate(&mut self, id: u64) -> Result<(), String> {
        let was_adopting = matches!(self.processes[&id], Process::Adopting(_));
        self.crash(id);
        // etcd starts whenever its database is in place.
        let database = self.disks[&id].contents(&self.paths().snap.join("db"));
        if self.random.per_mille(300) && database.as_deref() == Some(b"database") {
            self.stats.rollbacks += u64::from(was_adopting);
            self.etcd.nodes.get_mut(&id).unwrap().is_running = true;
            return self.check_files(id, &self.paths());
        }
        self.start(id)
    }

    fn crash(&mut self, id: u64) {
        self.etcd.nodes.get_mut(&id).unwrap().stop();
        self.processes.insert(id, Process::Other);
        let seed = self.random.next();
        let crashes =
            [Crash::Process, Crash::LoseAll, Crash::Random { seed }, Crash::Torn { seed }];
        self.disks[&id].crash(self.random.pick(&crashes));
    }

    /// Starts Callboard with `adopt-etcd-data`.
    fn start(&mut self, id: u64) -> Result<(), String> {
        let disk: Arc<dyn Disk> = Arc::new(self.disks[&id].clone());
        let failed = |error: &dyn std::error::Error| format!("member {id} cannot start: {error}");
        let process = match DataDir::check(&*disk, Path::new(ROOT), self.wal_dir) {
            Ok(()) => Process::Running(self.recover(id, &disk)?),
            Err(DataDirError::Etcd(_) | DataDirError::Adopting(_)) => {
                let files = EtcdFiles::lock(disk, Path::new(ROOT), self.wal_dir);
                let mut files = files.map_err(|error| failed(&error))?;
                self.check_files(id, &files.locate().map_err(|error| failed(&error))?)?;
                let options =
                    AdoptionOptions { client_urls: self.client_urls.clone(), is_forced: false };
                Process::Adopting(Adopter::new(files, self.etcd.nodes[&id].summary(id), options))
            }
            Err(error) => return Err(failed(&error)),
        };
        self.processes.insert(id, process);
        Ok(())
    }

    /// Opens an adopted directory as a member does, and returns the member's report.
    fn recover(&mut self, id: u64, disk: &Arc<dyn Disk>) -> Result<ClusterView, String> {
        self.check_files(id, &etcd_dirs(&self.paths(), AsideNumber::default()))?;
        let dir = DataDir::open(&**disk, Path::new(ROOT), self.wal_dir).unwrap();
        let snapshots = SnapshotDir::new(Arc::clone(disk), dir.snap());
        let recovered = recovery::read(
            disk,
            dir.wal(),
            &snapshots,
            OPTIONS,
            |_| State::new(Vec::new()),
            |_| {},
        );
        let state =
            recovered.map_err(|error| format!("member {id} cannot recover: {error}"))?.state;
        let roster = KnownPeers::open(disk, &dir).unwrap().history().roster.clone();
        let digest = codec::digest(&state);
        if self.leading.get(&id) == Some(&digest) && self.source.get_or_insert((id, digest)).0 != id
        {
            return Err(format!("members {id} and {:?} both start the cluster", self.source));
        }
        if state.applied_index > Index(0) && self.source.is_none_or(|source| source.1 != digest) {
            return Err(format!("member {id} starts with another state than {:?}", self.source));
        }
        Ok(ClusterView::new(CLUSTER, MemberId(id), &state, [].into_iter(), roster, Index(0)))
    }

    /// Runs a member's loop from one call to the next.
    fn step(&mut self, id: u64, has_faults: bool) -> Result<(), String> {
        let mut adopter = match self.processes.insert(id, Process::Other).unwrap() {
            Process::Adopting(adopter) => adopter,
            other => {
                self.processes.insert(id, other);
                return Ok(());
            }
        };
        self.steps += 1;
        let call = adopter.take_call();
        let outcome = self.answer(id, call, &adopter.status(), has_faults)?;
        let delayed_at = adopter.status().delayed_at;

        let disk = self.disks[&id].clone();
        let first = disk.steps();
        let crash_point = match self.scenario.crash_at {
            Some((step, point)) if step == self.steps => Some(point),
            _ => (has_faults && self.random.per_mille(600))
                .then(|| self.random.below(DISK_STEPS_MAX)),
        };
        if let Some(point) = crash_point {
            disk.stop_at(first + point);
        }
        let polled = adopter.resume(outcome, self.now);
        disk.heal();
        let disk_steps = disk.steps() - first;
        if !matches!(polled, Poll::Ready(Err(_))) && disk_steps > self.stats.longest_step.disk_steps
        {
            self.stats.longest_step =
                Step { seed: self.scenario.seed, number: self.steps, disk_steps };
        }
        self.stats.delayed_claims += u64::from(adopter.status().delayed_at != delayed_at);

        match polled {
            Poll::Pending => _ = self.processes.insert(id, Process::Adopting(adopter)),
            Poll::Ready(Ok(())) => {
                let late_join = adopter.status().late_join;
                self.stats.outdated_joins += u64::from(late_join == Some(LateJoin::Outdated));
                self.stats.unusable_joins += u64::from(late_join == Some(LateJoin::Unusable));
                self.start(id)?;
            }
            Poll::Ready(Err(Failure::Disk)) => {
                let point =
                    crash_point.ok_or_else(|| format!("member {id} fails on a good disk"))?;
                self.stats.crash_points.insert(point);
                self.operate(id)?;
            }
            Poll::Ready(Err(Failure::Unreadable { is_late })) => {
                self.stats.late_failures += u64::from(is_late);
                self.operate(id)?;
            }
            Poll::Ready(Err(Failure::Rejected(error))) => {
                return Err(format!("member {id} is rejected: {error}"));
            }
        }
        Ok(())
    }

    /// Checks a call of the member `id`, and returns its outcome.
    fn answer(
        &mut self,
        id: u64,
        call: Call,
        status: &Status,
        has_faults: bool,
    ) -> Result<Outcome, String> {
        let own = status.published.as_ref().map(|(own, _)| own);
        if status.late_join.is_some() && self.source.is_none() {
            return Err(format!("member {id} gives up its data before the cluster has started"));
        }
        if status.late_join.is_some() && own.is_some() {
            return Err(format!("member {id} reports a log that it has not read"));
        }
        Ok(match call {
            Call::Start => Outcome::Proceed,
            Call::Receive => {
                // The member keeps its old reports from the other peers.
                let mut others = IDS.to_vec();
                others.retain(|_| !has_faults || self.random.per_mille(300));
                Outcome::Responses(others.into_iter().map(|it| (it, self.query(it))).collect())
            }
            Call::Read if has_faults && self.random.per_mille(100) => Outcome::Unavailable,
            Call::Read => {
                let node = &self.etcd.nodes[&id];
                let (mut log, state) = (node.summary(id), node.state(id, self.corrupt == Some(id)));
                if self.scenario.ignores_logs {
                    log.end = <_>::default();
                }
                Outcome::Data(Box::new(EtcdData { log, state, has_v2_data: false }))
            }
            Call::CatchUp { member, digest } => {
                let is_available = !self.is_compacted && self.random.per_mille(900);
                let served = self.served_state(member.0, digest).filter(|_| is_available);
                served.map_or(Outcome::Unavailable, |state| Outcome::Served(Box::new(state)))
            }
            Call::Pledge { member, peers } => {
                if member.0 == id {
                    let own = own.ok_or_else(|| format!("member {id} claims without a report"))?;
                    self.check_claim(own, &peers, status.delayed_at)?;
                }
                self.stats.yielded +=
                    u64::from(own.is_some_and(|it| it.pledge == Some(MemberId(id))));
                Outcome::Proceed
            }
            Call::Finish { digest, is_source: true } => {
                self.stats.pending_changes += u64::from(self.etcd.nodes[&id].has_pending_change());
                self.leading.extend(digest.map(|digest| (id, digest)));
                Outcome::Proceed
            }
            Call::Finish { digest, is_source: false } => {
                let own_digest = own.map(|own| own.data.digest);
                self.stats.caught_up += u64::from(digest.is_some() && digest != own_digest);
                self.leading.remove(&id);
                Outcome::Proceed
            }
        })
    }

    /// Returns the response of a member's peer port.
    fn query(&self, id: u64) -> Response {
        match &self.processes[&id] {
            Process::Other => Response::Absent,
            Process::Adopting(adopter) => match &adopter.status().published {
                Some((report, _)) => Response::Report(Box::new(Peer::Waiting(report.clone()))),
                None => Response::Busy,
            },
            Process::Running(view) => Response::Report(Box::new(Peer::Running(view.clone()))),
        }
    }

    /// Returns the state that a member has published, if it has this digest.
    fn served_state(&self, id: u64, digest: u32) -> Option<State> {
        let Process::Adopting(adopter) = &self.processes[&id] else { return None };
        let (report, state) = adopter.status().published.clone()?;
        (report.data.digest == digest).then_some(state)
    }

    /// Fails if the corrupt member claims the cluster although a peer with the same log is waiting,
    /// or if a member with unconfirmed data claims it too early.
    fn check_claim(
        &mut self,
        own: &AdoptionReport,
        peers: &[Peer],
        delayed_at: Option<Duration>,
    ) -> Result<(), String> {
        let id = own.log.member;
        let is_witness = |peer: &Peer| matches!(peer, Peer::Waiting(it) if it.log.member != id && it.log.end == own.log.end);
        let has_other_voter = own.log.voter_sets.iter().flatten().any(|voter| *voter != id);
        let is_wrong = self.corrupt == Some(id.0) && has_other_voter && !self.scenario.ignores_logs;
        if is_wrong && peers.iter().any(is_witness) {
            return Err(format!("the corrupt member {id} claims the cluster"));
        }
        if lacks_confirmation(own, peers) {
            if delayed_at.is_none_or(|at| self.now < at + CONFIRMATION_WAIT) {
                return Err(format!("member {id} does not wait for confirmation"));
            }
            self.stats.unconfirmed_claims += 1;
        }
        Ok(())
    }

    /// Switches the remaining members, and checks that all of them end up in one cluster that has
    /// every committed entry.
    fn finish(&mut self) -> Result<(), String> {
        for _ in 0..50 {
            self.now += Duration::from_secs(1);
            for id in IDS {
                if matches!(self.processes[&id], Process::Other) {
                    self.crash(id);
                    self.start(id)?;
                }
                self.step(id, false)?;
            }
        }
        // A real member whose log removes it does not take part, and asks for etcd to be started.
        let best = self.etcd.nodes.iter().map(|(&id, node)| node.summary(id));
        let best =
            best.map(|log| (log.end, log.voter_sets.last().unwrap().contains(&log.member))).max();
        if self.source.is_none() && best.is_some_and(|(_, is_voter)| !is_voter) {
            return Ok(());
        }
        let is_in_dispute = |process: &Process| {
            let Process::Adopting(adopter) = process else { return false };
            matches!(adopter.status().awaited, Some(Awaited::Agreement(_)))
        };
        if self.corrupt.is_some() && self.processes.values().any(is_in_dispute) {
            return Ok(()); // the healthy members are no quorum
        }
        if let Some(id) = IDS.iter().find(|id| !matches!(self.processes[id], Process::Running(_))) {
            return Err(format!("member {id} waits although all members have switched"));
        }
        let (source, _) = self.source.ok_or("no member has started the cluster")?;
        let rank = |id: u64| (self.etcd.nodes[&id].summary(id).end, id);
        self.stats.outvoted += u64::from(self.corrupt.is_some_and(|id| rank(id) > rank(source)));
        if !self.etcd.nodes[&source].log.starts_with(&self.etcd.committed) {
            return Err(format!("the log of member {source} lacks committed entries"));
        }
        self.revert(source)
    }

    /// Returns a directory to etcd. Until that has succeeded, etcd must stay locked out.
    fn revert(&mut self, id: u64) -> Result<(), String> {
        let (disk, database) = (self.disks[&id].clone(), self.paths().snap.join("db"));
        self.crash(id);
        let segments = |dir: &Path| {
            let paths = disk.list(dir).unwrap_or_default().into_iter().map(|name| dir.join(name));
            let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "wal"));
            paths.map(|path| disk.contents(&path)).collect::<Vec<_>>()
        };
        let own_segments = segments(&self.paths().wal);
        while disk.contents(&database).as_deref() != Some(b"database") {
            let stop = disk.steps() + self.random.below(DISK_STEPS_MAX);
            disk.stop_at(stop);
            let reverted = revert(Arc::new(disk.clone()), Path::new(ROOT), self.wal_dir);
            if let (Err(error), true) = (reverted, disk.steps() < stop) {
                return Err(format!("member {id} cannot be reverted: {error}"));
            }
            self.crash(id);
            let checked = DataDir::check(&disk, Path::new(ROOT), self.wal_dir);
            if let Err(DataDirError::Adopting(_)) = checked {
                return Err(format!("member {id} would be adopted again after a failed revert"));
            }
        }
        if segments(&self.paths().wal.join("reverted")) != own_segments {
            return Err(format!("the revert has not kept the log of member {id}"));
        }
        self.check_files(id, &self.paths())
    }
}
