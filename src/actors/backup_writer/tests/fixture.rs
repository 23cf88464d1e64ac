//! A model of a cluster, with one member's BackupWriter and a destination that injects faults.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, Read},
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use crate::{
    actors::{
        backup_writer::{
            FlushBackup, FullBackupError, TakeFullBackup,
            driver::{BackupDriver, BackupOutput},
            engine::{
                BackupEngine,
                contract::{BackupInput, BackupOptions, Job, Lane, Observation, Problem, Role},
            },
            jobs::JobRunner,
        },
        mailbox::ReplySender,
    },
    command::{AuthChange, Command, Proposal, ProposalId, V3Command, V3Op, V3Put},
    metrics::Metrics,
    storage::{
        backup::{
            BackupCatalog, BackupError, BackupTarget, DirectoryTarget, FileName, Listing,
            RestorePoint, Restored, restore, retention::Retention,
        },
        disk::Disk,
        mvcc::{State, codec},
        roster::Roster,
        sim_disk::SimDisk,
        wal::Entry,
    },
    types::{ClusterId, ClusterVersion, Index, MemberId, Revision, Term, UnixNanos},
};

const SECOND: u64 = 1_000_000_000;
const OPTIONS: BackupOptions = BackupOptions {
    cluster: ClusterId(7),
    interval: Duration::from_secs(1),
    full_interval: Duration::from_secs(10),
    backoff_max: Duration::from_mins(10),
    pending_bytes_max: 64 << 20,
};

/// All committed entries, and the state after each.
#[derive(Clone)]
pub struct Cluster {
    entries: Vec<Entry>,
    pub digests: BTreeMap<Revision, u32>,
    pub state: Arc<State>,
    /// How many of the most recent entries are still in memory.
    pub in_memory: usize,
    /// The index of an entry that there is no memory to copy.
    pub no_room_at: Option<u64>,
    /// The index up to which a snapshot has replaced the log.
    replaced: u64,
}

impl Cluster {
    pub fn new() -> Cluster {
        let state = Arc::new(State::new(Vec::new()));
        Cluster {
            entries: Vec::new(),
            digests: BTreeMap::new(),
            state,
            in_memory: 99,
            no_room_at: None,
            replaced: 0,
        }
    }

    /// Commits a put at `second`.
    pub fn put(&mut self, second: u64) {
        let index = self.state.applied_index.next();
        let key = format!("k{}", index.0 % 7).into();
        self.commit(
            second,
            V3Op::Put(V3Put { key, value: index.0.to_string().into(), ..V3Put::default() }),
        );
    }

    /// Commits a change that creates no revision.
    pub fn add_role(&mut self, second: u64, name: &str) {
        self.commit(second, V3Op::Auth(AuthChange::RoleAdd { name: name.to_owned() }));
    }

    /// Discards the history, as a compaction does.
    pub fn compact(&mut self) {
        let state = Arc::make_mut(&mut self.state);
        state.compacted = state.revision;
        self.digests.insert(state.revision, codec::digest(state));
    }

    /// Raises the cluster version to the first that records the history in the backup.
    pub fn raise_version(&mut self) {
        Arc::make_mut(&mut self.state).raise_cluster_version(ClusterVersion::V0_11);
    }

    /// Replaces the log with a state whose revision is raised, as `force-new-cluster` does.
    pub fn force(&mut self) {
        let state = Arc::make_mut(&mut self.state);
        state.raise_revision(1_000_000).unwrap();
        state.apply(state.applied_index.next(), Term(1), None);
        self.entries.push(Entry::default());
        self.replaced = state.applied_index.0;
        self.digests = [(state.revision, codec::digest(state))].into();
    }

    fn commit(&mut self, second: u64, op: V3Op) {
        let state = Arc::make_mut(&mut self.state);
        let (index, time) = (state.applied_index.next(), UnixNanos(second * SECOND));
        let command = Command::V3(V3Command { caller: None, op });
        let proposal = Proposal { id: ProposalId(index.0), member: MemberId(1), time, command };
        state.apply(index, Term(1), Some(&proposal));
        let data = rmp_serde::to_vec(&proposal).unwrap().into();
        self.entries.push(Entry { term: Term(1), index, data, ..Entry::default() });
        self.digests.insert(state.revision, codec::digest(state));
    }
}

struct Output<'a>(&'a Cluster, &'a mut VecDeque<Job>);

impl BackupOutput for Output<'_> {
    fn read_log(&mut self, from: Index, to: Index) -> Option<Vec<Entry>> {
        let Cluster { entries, in_memory, no_room_at, replaced, .. } = self.0;
        let first_kept = (entries.len().saturating_sub(*in_memory) as u64).max(*replaced) + 1;
        let part = from.0..=to.0.min(from.0 + 1);
        let is_readable = from.0 >= first_kept && no_room_at.is_none_or(|at| !part.contains(&at));
        is_readable.then(|| part.map(|index| entries[index as usize - 1].clone()).collect())
    }

    fn start(&mut self, job: Job) {
        assert!(self.1.iter().all(|other| other.lane() != job.lane()), "the lane is busy");
        self.1.push_back(job);
    }
}

/// What a faulty target does instead of storing a file.
#[derive(Clone, Copy, Debug)]
pub enum PutFault {
    Reject,
    Drop,
    Truncate,
    FlipBit,
}

/// The faults of the destination and of the cluster, and a counter.
#[derive(Default)]
pub struct Faults {
    /// A fault that applies to files with this suffix.
    pub put: Option<(&'static str, PutFault)>,
    pub is_unreachable: bool,
    pub has_no_quorum: bool,
    pub cannot_verify: bool,
    /// The number of names that listings have returned.
    pub listed: usize,
}

struct FaultyTarget(DirectoryTarget, Arc<Mutex<Faults>>);

impl BackupTarget for FaultyTarget {
    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        match self.1.lock().unwrap().put.filter(|(suffix, _)| name.ends_with(suffix)) {
            Some((_, PutFault::Reject)) => return Err(io::ErrorKind::StorageFull.into()),
            Some((_, PutFault::Drop)) => return Ok(()),
            Some((_, PutFault::Truncate)) => bytes.truncate(40),
            Some((_, PutFault::FlipBit)) => bytes[40] ^= 1,
            None => {}
        }
        self.0.put(name, &mut &bytes[..])
    }

    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let mut faults = self.1.lock().unwrap();
        if faults.is_unreachable {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        self.0.list(prefix, after).inspect(|names| faults.listed += names.len())
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        self.0.get(name)
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.0.delete(name)
    }
}

fn open(disk: &SimDisk) -> DirectoryTarget {
    DirectoryTarget::new(Arc::new(disk.clone()), Path::new("/backup"), MemberId(1))
}

fn scratch_disk() -> Arc<dyn Disk> {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/scratch")).unwrap();
    Arc::new(disk)
}

/// A cluster and its backup.
pub struct Fixture {
    pub cluster: Cluster,
    pub role: Role,
    /// The disk of the destination.
    pub disk: SimDisk,
    faults: Arc<Mutex<Faults>>,
    driver: BackupDriver,
    runner: JobRunner,
    jobs: VecDeque<Job>,
    uptime: Duration,
    second: u64,
}

impl Fixture {
    pub fn new() -> Fixture {
        Fixture::on(&SimDisk::new())
    }

    /// Creates an empty cluster whose destination is on `disk`.
    pub fn on(disk: &SimDisk) -> Fixture {
        let faults = Arc::<Mutex<Faults>>::default();
        let (mut target, quorum) = (open(disk), Arc::clone(&faults));
        let verifier = Arc::clone(&faults);
        let runner = JobRunner {
            cluster: OPTIONS.cluster,
            member: MemberId(1),
            member_since: UnixNanos(0),
            roster: Box::new(Roster::default),
            target: Box::new(FaultyTarget(open(disk), Arc::clone(&faults))),
            verify: Box::new(move |_, full| {
                if verifier.lock().unwrap().cannot_verify {
                    return Err(BackupError::Unverified(full.to_string(), "no memory".into()));
                }
                let catalog = Listing::read(&mut target, full.cluster, Index(0))?.catalog;
                restore::verify_full_backup(
                    &mut target,
                    &catalog,
                    full,
                    &scratch_disk(),
                    Path::new("/scratch"),
                )
            }),
            read_barrier: Box::new(move || !quorum.lock().unwrap().has_no_quorum),
            disk: scratch_disk(),
            scratch: "/scratch".into(),
            full_interval: OPTIONS.full_interval,
            retention: Retention { recovery_window: Duration::from_secs(25), full_backups: vec![] },
            sent_bytes: Metrics::new().backup.bytes.clone(),
        };
        Fixture {
            cluster: Cluster::new(),
            role: Role::Leader,
            disk: disk.clone(),
            faults,
            driver: BackupDriver::new(OPTIONS, Metrics::new()),
            runner,
            jobs: VecDeque::new(),
            uptime: Duration::ZERO,
            second: 1,
        }
    }

    pub fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    pub fn engine(&self) -> &BackupEngine {
        self.driver.engine()
    }

    pub fn problems(&self) -> Vec<Problem> {
        let all = Problem::LABELS.into_iter().map(|(problem, _)| problem);
        all.filter(|problem| self.engine().has_problem(*problem)).collect()
    }

    fn now(&self) -> Observation {
        let (wall_clock, state) =
            (UnixNanos(self.second * SECOND), Arc::clone(&self.cluster.state));
        Observation { uptime: self.uptime, wall_clock, role: self.role, state }
    }

    fn handle(&mut self, input: BackupInput) {
        self.driver.handle(&self.now(), input, &mut Output(&self.cluster, &mut self.jobs));
    }

    /// Lets time pass without finishing any job.
    pub fn tick(&mut self, elapsed: Duration) {
        self.uptime += elapsed;
        self.handle(BackupInput::Tick);
    }

    fn run_jobs(&mut self) {
        while let Some(job) = self.jobs.pop_front() {
            let outcome = self.runner.run(job);
            self.handle(BackupInput::Finished(outcome));
        }
    }

    /// Runs the jobs of the log lane, and leaves that of the other lane in progress.
    pub fn run_log_lane(&mut self) {
        self.tick(Duration::ZERO);
        while let Some(at) = self.jobs.iter().position(|job| job.lane() == Lane::Log) {
            let outcome = self.runner.run(self.jobs.remove(at).unwrap());
            self.handle(BackupInput::Finished(outcome));
        }
    }

    /// Commits entries with the wall clock at `second`, lets 3 seconds of uptime pass, and runs all
    /// jobs. Returns whether nothing failed.
    pub fn commit(&mut self, entries: usize, second: u64) -> bool {
        let failures = self.engine().failures();
        self.second = second;
        (0..entries).for_each(|_| self.cluster.put(second));
        self.tick(Duration::from_secs(3));
        self.run_jobs();
        self.engine().failures() == failures
    }

    pub fn take_full_backup(&mut self) -> Result<String, FullBackupError> {
        let (now, (reply, mut response)) = (self.now(), ReplySender::channel());
        let mut output = Output(&self.cluster, &mut self.jobs);
        self.driver.take_full_backup(&now, TakeFullBackup(reply), &mut output);
        self.run_jobs();
        response.close().expect("the request has a response")
    }

    pub fn flush(&mut self) -> bool {
        let (now, (reply, mut response)) = (self.now(), ReplySender::channel());
        self.driver.flush(&now, FlushBackup(reply), &mut Output(&self.cluster, &mut self.jobs));
        self.run_jobs();
        response.close().expect("the request has a response")
    }

    /// Replaces BackupWriter with that of another member.
    pub fn change_leader(&mut self) {
        self.driver = BackupDriver::new(OPTIONS, Metrics::new());
        self.jobs.clear();
    }

    /// Replaces BackupWriter with that of a member which has joined or founded its cluster at `second`.
    pub fn elect_member_since(&mut self, second: u64) {
        self.change_leader();
        self.runner.member_since = UnixNanos(second * SECOND);
    }

    /// Sets the roster of the current member and its successors.
    pub fn set_roster(&mut self, text: &str) {
        let roster: Roster = text.parse().unwrap();
        self.runner.roster = Box::new(move || roster.clone());
    }

    /// Returns the number of markers that record the history.
    pub fn history_markers(&self) -> usize {
        let listing = Listing::read(&mut self.open(), OPTIONS.cluster, Index(0)).unwrap();
        listing.markers.iter().filter_map(|name| FileName::parse_history_marker(name)).count()
    }

    /// Flips a bit in a file, without changing its size.
    pub fn corrupt(&self, file: &FileName) {
        let (name, mut bytes) = (file.to_string(), Vec::new());
        self.open().get(&name).unwrap().read_to_end(&mut bytes).unwrap();
        bytes[40] ^= 1;
        self.open().put(&name, &mut &bytes[..]).unwrap();
    }

    pub fn open(&self) -> DirectoryTarget {
        open(&self.disk)
    }

    pub fn catalog(&self) -> BackupCatalog {
        Listing::read(&mut open(&self.disk.fork()), OPTIONS.cluster, Index(0)).unwrap().catalog
    }

    /// Returns the first and last revision of each chain.
    pub fn ranges(&self) -> Vec<(u64, u64)> {
        let chains = self.catalog().chains;
        chains.iter().map(|chain| (chain.full.revision.0, chain.end().revision.0)).collect()
    }

    pub fn restore(&self, point: RestorePoint) -> Result<Restored, BackupError> {
        let mut dir = open(&self.disk.fork());
        restore(&mut dir, &self.catalog(), point, &scratch_disk(), Path::new("/scratch"))
    }

    /// Restores and checks every revision in the backup, and returns how many there are.
    pub fn restore_points(&self) -> usize {
        let (catalog, mut restored) = (self.catalog(), 0);
        for (revision, digest) in &self.cluster.digests {
            let point = RestorePoint::Revision(*revision);
            if catalog.resolve(point).is_ok() {
                let found = self.restore(point).unwrap();
                assert_eq!(
                    (found.state.revision, codec::digest(&found.state)),
                    (*revision, *digest)
                );
                restored += 1;
            }
        }
        restored
    }
}
