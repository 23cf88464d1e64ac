//! A small world for the adoption of an etcd cluster in place. An operator switches members and rolls
//! them back while `etcd` keeps running. The production engine and file operations run on simulated
//! disks that crash at any step, with reports that are late or lost. One member's data may be corrupt.

mod etcd;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use callboard::{
    admission::adoption::{self, AdoptionStep, Awaited, Peer, agreement},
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
    wire::{
        adoption::{AdoptionReport, DataSummary},
        report::ClusterView,
    },
};

use self::etcd::{CLUSTER, Etcd, IDS};
use crate::random::Random;

const ROOT: &str = "/data";
const OPTIONS: WalOptions = WalOptions { segment_bytes: 64 << 10, fsync: true };
/// More disk operations than one step of an adoption takes.
const DISK_STEPS_MAX: u64 = 110;

/// What has happened in a run.
#[derive(Debug, Default)]
pub struct Stats {
    /// The positions, within a step of the adoption, of the disk operations at which it has crashed.
    pub crash_points: BTreeSet<u64>,
    /// The disk operations of the longest step.
    pub disk_steps: Option<u64>,
    pub rollbacks: u64,
    /// Claimants that have given way.
    pub yielded: u64,
    /// Clusters that were adopted with an uncommitted membership change.
    pub pending_changes: u64,
    /// Members that have started with a state that they have caught up to.
    pub caught_up: u64,
    /// Clusters that were adopted from another member than the corrupt one with the best log.
    pub outvoted: u64,
}

#[expect(clippy::large_enum_variant, reason = "a run has only six")]
enum Process {
    /// etcd, or nothing.
    Other,
    Adopting {
        files: EtcdFiles,
        own: AdoptionReport,
        peers: BTreeMap<u64, Peer>,
        /// The member's own state and those that it has caught up to, by digest.
        states: BTreeMap<u32, State>,
    },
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
    /// A planted bug: the members ignore how up to date their logs are.
    ignores_logs: bool,
    stats: &'a mut Stats,
}

/// Runs one seed. Returns the invariant that it breaks, if any.
pub fn run(seed: u64, ignores_logs: bool, stats: &mut Stats) -> Result<(), String> {
    let mut random = Random::of(seed, "adoption", 0);
    let mut world = World {
        etcd: Etcd::new(random.pick(&[1, 2, 3, 3, 3, 5])),
        disks: IDS.map(|id| (id, SimDisk::new())).into(),
        processes: IDS.map(|id| (id, Process::Other)).into(),
        wal_dir: random.per_mille(500).then_some(Path::new("/wal")),
        source: None,
        leading: BTreeMap::new(),
        corrupt: random.per_mille(400).then(|| random.pick(&[1, 2, 3])),
        random,
        ignores_logs,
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
    for _ in 0..400 {
        let id = world.random.pick(&IDS);
        if world.random.per_mille(operator_rate) {
            world.operate(id)?;
        }
        world.etcd.step(&mut world.random);
        for _ in 0..3 {
            let other = world.random.pick(&IDS);
            world.query(id, other);
        }
        world.step(id, true)?;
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
        let was_adopting = matches!(self.processes[&id], Process::Adopting { .. });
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
                let mut log = self.etcd.nodes[&id].summary(id);
                if self.ignores_logs {
                    log.end = <_>::default();
                }
                let state = self.etcd.nodes[&id].state(id, self.corrupt == Some(id));
                let (summary, pledge) = (DataSummary::of(&state, false), files.pledged());
                let own = AdoptionReport { log, pledge, data: Some(summary), ..<_>::default() };
                let states = [(summary.digest, state)].into();
                Process::Adopting { files, own, peers: BTreeMap::new(), states }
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

    /// Updates what the member `id` knows about `other`. Until then, it has an old report.
    fn query(&mut self, id: u64, other: u64) {
        let report = match &self.processes[&other] {
            Process::Other => None,
            Process::Adopting { own, .. } => Some(Peer::Waiting(own.clone())),
            Process::Running(view) => Some(Peer::Running(view.clone())),
        };
        if let Process::Adopting { peers, .. } = self.processes.get_mut(&id).unwrap() {
            _ = match report {
                Some(report) => peers.insert(other, report),
                None => peers.remove(&other),
            };
        }
    }

    /// Carries out a member's next step, as `src/node/adoption.rs` does.
    fn step(&mut self, id: u64, may_crash: bool) -> Result<(), String> {
        let Process::Adopting { own, peers, .. } = &self.processes[&id] else { return Ok(()) };
        let step = adoption::decide(own, peers.values(), false);
        let step = step.map_err(|error| format!("member {id} is rejected: {error}"))?;
        match step {
            AdoptionStep::Wait(_) => return Ok(()),
            AdoptionStep::CatchUp(other) => {
                self.catch_up(id, other.0);
                return Ok(());
            }
            AdoptionStep::Pledge(member) if member.0 == id => self.check_claim(own, peers)?,
            _ => {}
        }
        let Some(Process::Adopting { mut files, mut own, peers, states }) =
            self.processes.insert(id, Process::Other)
        else {
            unreachable!()
        };
        let disk = self.disks[&id].clone();
        let (first, crash_point) = (disk.steps(), self.random.below(DISK_STEPS_MAX));
        if may_crash && self.random.per_mille(600) {
            disk.stop_at(first + crash_point);
        }
        let own_digest = own.data.map(|data| data.digest);
        let origin = |digest: Option<u32>| Some((states.get(&digest?)?, digest?));
        let is_done = if let AdoptionStep::Pledge(member) = step {
            self.stats.yielded += u64::from(own.pledge == Some(own.log.member));
            own.pledge = Some(member);
            let expected = match peers.get(&member.0) {
                Some(Peer::Waiting(report)) => origin(report.data.map(|data| data.digest)),
                _ => origin(own_digest.filter(|_| member.0 == id)),
            };
            let is_done = files.pledge(member).is_ok()
                && (expected.is_none() || files.prepare(&own.log, expected, OPTIONS).is_ok());
            self.processes.insert(id, Process::Adopting { files, own, peers, states });
            is_done
        } else {
            let origin =
                origin(if let AdoptionStep::Join(digest) = step { digest } else { own_digest });
            if step == AdoptionStep::Lead {
                self.stats.pending_changes += u64::from(self.etcd.nodes[&id].has_pending_change());
                self.leading.extend(own_digest.map(|digest| (id, digest)));
            } else {
                self.stats.caught_up +=
                    u64::from(origin.is_some_and(|it| Some(it.1) != own_digest));
                self.leading.remove(&id);
            }
            files.prepare(&own.log, origin, OPTIONS).is_ok() && files.finish().is_ok()
        };
        if is_done {
            let steps = disk.steps() - first;
            self.stats.disk_steps = Some(self.stats.disk_steps.map_or(steps, |it| it.max(steps)));
        }
        disk.heal();
        if !is_done {
            self.stats.crash_points.insert(crash_point);
            return self.operate(id);
        }
        if matches!(step, AdoptionStep::Pledge(_)) { Ok(()) } else { self.start(id) }
    }

    /// Fails if the corrupt member claims the cluster although a peer with the same log is waiting.
    fn check_claim(&self, own: &AdoptionReport, peers: &BTreeMap<u64, Peer>) -> Result<(), String> {
        let id = own.log.member;
        let is_witness = |peer: &Peer| matches!(peer, Peer::Waiting(it) if it.log.member != id && it.log.end == own.log.end);
        let has_other_voter = own.log.voter_sets.iter().flatten().any(|voter| *voter != id);
        let is_wrong = self.corrupt == Some(id.0) && has_other_voter && !self.ignores_logs;
        if is_wrong && peers.values().any(is_witness) {
            return Err(format!("the corrupt member {id} claims the cluster"));
        }
        Ok(())
    }

    /// Lets the member `id` fetch the changes of `other`, which may fail.
    fn catch_up(&mut self, id: u64, other: u64) {
        let served = match &self.processes[&other] {
            Process::Adopting { own, states, .. } if self.random.per_mille(900) => {
                own.data.map(|data| (data.digest, states[&data.digest].clone()))
            }
            _ => None,
        };
        let Some(Process::Adopting { own, peers, states, .. }) = self.processes.get_mut(&id) else {
            unreachable!()
        };
        let Peer::Waiting(report) = &peers[&other] else { unreachable!() };
        let served = served.filter(|served| report.data.is_some_and(|it| it.digest == served.0));
        let summary = served.and_then(|(_, source)| {
            let mut state = states[&own.data?.digest].clone();
            let mut is_complete = false;
            while !is_complete {
                let page = codec::encode_delta(&source, state.revision)?;
                is_complete = codec::apply_delta(&mut state, &page).unwrap();
            }
            let summary = DataSummary::of(&state, false);
            states.insert(summary.digest, state);
            Some(summary)
        });
        let comparison = agreement::compare(own, report, summary.as_ref());
        own.comparisons.extend(comparison);
    }

    /// Switches the remaining members, and checks that all of them end up in one cluster that has
    /// every committed entry.
    fn finish(&mut self) -> Result<(), String> {
        for id in IDS {
            if matches!(self.processes[&id], Process::Other) {
                self.crash(id);
                self.start(id)?;
            }
        }
        for id in IDS.into_iter().cycle().take(15 * IDS.len()) {
            for other in IDS {
                self.query(id, other);
            }
            self.step(id, false)?;
        }
        // A real member whose log removes it does not take part, and asks for etcd to be started.
        let best = self.etcd.nodes.iter().map(|(&id, node)| node.summary(id));
        let best =
            best.map(|log| (log.end, log.voter_sets.last().unwrap().contains(&log.member))).max();
        if self.source.is_none() && best.is_some_and(|(_, is_voter)| !is_voter) {
            return Ok(());
        }
        let is_in_dispute = |process: &Process| {
            let Process::Adopting { own, peers, .. } = process else { return false };
            let step = adoption::decide(own, peers.values(), false);
            matches!(step, Ok(AdoptionStep::Wait(Awaited::Agreement(_))))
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
