//! Runs BackupWriter against a target that fails or crashes at every step, with leader changes and
//! clock jumps. After each fault, every restore point in the backup must restore exactly.

use std::{
    collections::BTreeMap,
    io::{self, Read},
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::{
    full_backup::{FullBackupDeps, FullBackupWriter, VerifyError},
    lag::BackupStatus,
    log_archiver::{LogArchiver, LogArchiverDeps, LogReader},
    *,
};
use crate::{
    command::{Command, Proposal, ProposalId, V3Command, V3Op, V3Put},
    metrics::Metrics,
    storage::{
        backup::{
            BackupTarget, Catalog, DirectoryTarget, RestorePoint, restore, retention::Retention,
        },
        disk::Disk,
        mvcc::codec,
        sim_disk::{Crash, InjectedFault, SimDisk},
    },
    types::{ClusterId, MemberId, Revision, Term, UnixNanos},
};

const SECOND: u64 = 1_000_000_000;

/// A model of a cluster: all committed entries, and the state after each.
#[derive(Clone, Default)]
struct Cluster {
    entries: Vec<Entry>,
    states: BTreeMap<Revision, u32>,
    state: Option<Arc<State>>,
    /// How many of the most recent entries are still in memory.
    in_memory: usize,
    has_lost_leadership: bool,
    /// A fault that applies to files with this suffix.
    put_fault: Option<(&'static str, PutFault)>,
}

impl Cluster {
    /// Commits a put at `time`.
    fn put(&mut self, time: UnixNanos) {
        let mut state = self.state.take().map_or_else(|| State::new(Vec::new()), |s| (*s).clone());
        let index = state.applied_index.next();
        let key = format!("k{}", index.0 % 7).into();
        let value = index.0.to_string().into();
        let op = V3Op::Put(V3Put { key, value, ..V3Put::default() });
        let command = Command::V3(V3Command { caller: None, op });
        let proposal = Proposal { id: ProposalId(index.0), member: MemberId(1), time, command };
        state.apply(index, Term(1), Some(&proposal));
        let data = rmp_serde::to_vec(&proposal).unwrap().into();
        self.entries.push(Entry { term: Term(1), index, data, ..Entry::default() });
        self.states.insert(state.revision, codec::digest(&state));
        self.state = Some(Arc::new(state));
    }
}

type SharedCluster = Arc<Mutex<Cluster>>;

fn lock(cluster: &SharedCluster) -> MutexGuard<'_, Cluster> {
    cluster.lock().unwrap_or_else(PoisonError::into_inner)
}

fn leader_state(cluster: &SharedCluster) -> LeaderState {
    let cluster = Arc::clone(cluster);
    Box::new(move || {
        let cluster = lock(&cluster);
        cluster.state.clone().filter(|_| !cluster.has_lost_leadership)
    })
}

fn log_reader(cluster: &SharedCluster) -> LogReader {
    let cluster = Arc::clone(cluster);
    Box::new(move |from, to| {
        let cluster = lock(&cluster);
        let first_kept = cluster.entries.len().saturating_sub(cluster.in_memory) as u64 + 1;
        (from.0 >= first_kept).then(|| cluster.entries[from.0 as usize - 1..to.0 as usize].to_vec())
    })
}

fn verify_backup(target: &SimDisk, backup: &FileName) -> Result<(), BackupError> {
    let mut dir = open(target, 0);
    restore::verify_full_backup(&mut dir, backup, &scratch_disk(), Path::new("/scratch"))
}

fn open(target: &SimDisk, writer: u64) -> DirectoryTarget {
    DirectoryTarget::new(Arc::new(target.clone()), Path::new("/backup"), MemberId(writer))
}

fn scratch_disk() -> Arc<dyn Disk> {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/scratch")).unwrap();
    Arc::new(disk)
}

/// What a faulty target does instead of storing a file.
#[derive(Clone, Copy, Debug)]
enum PutFault {
    Reject,
    Drop,
    Truncate,
    FlipBit,
}

/// A directory target that injects the cluster's `put_fault`.
struct FaultyTarget(DirectoryTarget, SharedCluster);

impl BackupTarget for FaultyTarget {
    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        match lock(&self.1).put_fault.filter(|(suffix, _)| name.ends_with(suffix)) {
            Some((_, PutFault::Reject)) => return Err(io::ErrorKind::StorageFull.into()),
            Some((_, PutFault::Drop)) => return Ok(()),
            Some((_, PutFault::Truncate)) => bytes.truncate(40),
            Some((_, PutFault::FlipBit)) => bytes[40] ^= 1,
            None => {}
        }
        self.0.put(name, &mut &bytes[..])
    }

    fn list(&mut self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        self.0.get(name)
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.0.delete(name)
    }
}

/// Both parts of BackupWriter. In production, each runs on its own thread.
struct Writer {
    archiver: Arc<Mutex<LogArchiver>>,
    full_backups: FullBackupWriter,
    status: BackupStatus,
    now: Arc<Mutex<UnixNanos>>,
}

impl Writer {
    fn new(cluster: &SharedCluster, target: &SimDisk) -> Writer {
        let status = BackupStatus::default();
        let archiver = Arc::new(Mutex::new(LogArchiver::new(LogArchiverDeps {
            cluster: ClusterId(7),
            target: Box::new(FaultyTarget(open(target, 1), Arc::clone(cluster))),
            status: status.clone(),
            state: leader_state(cluster),
            log: log_reader(cluster),
            metrics: Metrics::new(),
        })));
        let now = Arc::new(Mutex::new(UnixNanos(0)));
        let full_backups = FullBackupWriter::new(FullBackupDeps {
            cluster: ClusterId(7),
            member: MemberId(1),
            target: Box::new(FaultyTarget(open(target, 1), Arc::clone(cluster))),
            status: status.clone(),
            state: leader_state(cluster),
            flush_log: Box::new({
                let (archiver, now) = (Arc::clone(&archiver), Arc::clone(&now));
                move |up_to| {
                    let mut archiver = archiver.lock().unwrap();
                    if archiver.stored().is_none_or(|stored| stored.last < up_to) {
                        _ = archiver.flush(*now.lock().unwrap());
                    }
                    archiver.stored()
                }
            }),
            verify: Box::new({
                let target = target.clone();
                move |backup| {
                    verify_backup(&target, backup)
                        .map_err(|error| VerifyError::Failed(error.to_string()))
                }
            }),
            disk: scratch_disk(),
            scratch: "/scratch".into(),
            full_interval: Duration::from_secs(10),
            retention: Retention {
                recovery_window: Duration::from_secs(25),
                full_backups: Vec::new(),
            },
            metrics: Metrics::new(),
        });
        Writer { archiver, full_backups, status, now }
    }

    fn step(&mut self, now: UnixNanos, is_forced: bool) -> Result<Option<FileName>, BackupError> {
        *self.now.lock().unwrap() = now;
        self.archiver.lock().unwrap().flush(now)?;
        self.full_backups.step(|| now, is_forced)
    }
}

/// Restores and checks every revision in the backup, and returns how many there are.
fn check_all(target: &SimDisk, cluster: &Cluster) -> usize {
    let (mut dir, disk) = (open(&target.fork(), 0), scratch_disk());
    let names = dir.list().unwrap();
    let Some(catalog) = Catalog::by_cluster(names).remove(&ClusterId(7)) else { return 0 };
    let mut restored = 0;
    for (revision, digest) in &cluster.states {
        let point = RestorePoint::Revision(*revision);
        if catalog.find(point).is_err() {
            continue;
        }
        let scratch = Path::new("/scratch");
        let found = restore(&mut dir, &catalog, point, &disk, scratch).unwrap();
        assert_eq!((found.state.revision, codec::digest(&found.state)), (*revision, *digest));
        restored += 1;
    }
    restored
}

#[test]
fn every_restore_point_restores_exactly() {
    let (mut restored, mut faults) = (0, 0);
    for fault_step in 0..90_u64 {
        let target = SimDisk::new();
        let cluster = Arc::new(Mutex::new(Cluster { in_memory: 12, ..Cluster::default() }));
        let mut writer = Writer::new(&cluster, &target);
        let mut now = 1000 * SECOND;
        for round in 0..14_u64 {
            // The clock jumps back once.
            now = if round == 9 { now - 20 * SECOND } else { now + 4 * SECOND };
            for _ in 0..round % 5 * 2 {
                cluster.lock().unwrap().put(UnixNanos(now));
                if round % 2 == 0 {
                    writer.archiver.lock().unwrap().collect(UnixNanos(now));
                }
            }
            if round == fault_step % 14 {
                match fault_step % 3 {
                    0 => target.fail_at(target.steps() + fault_step / 9, InjectedFault::Eio),
                    1 => target.fail_at(target.steps() + fault_step / 9, InjectedFault::NoSpace),
                    _ => target.stop_at(target.steps() + fault_step / 9),
                }
            }
            if writer.step(UnixNanos(now), round == 6).is_err() {
                faults += 1;
                restored += check_all(&target, &cluster.lock().unwrap());
                target.heal();
                if fault_step % 2 == 0 {
                    target.crash(Crash::Random { seed: fault_step });
                    writer = Writer::new(&cluster, &target); // another member is now the leader
                }
            }
        }
        restored += check_all(&target, &cluster.lock().unwrap());
        let newest = cluster.lock().unwrap().state.clone().unwrap().revision;
        writer.step(UnixNanos(now + SECOND), false).unwrap();
        let mut dir = open(&target, 0);
        let catalog = Catalog::by_cluster(dir.list().unwrap()).remove(&ClusterId(7)).unwrap();
        assert_eq!(catalog.chains.last().unwrap().end().revision, newest, "nothing is missing");
    }
    assert!(faults > 30 && restored > 500, "{faults} faults, {restored} restored revisions");
}

fn catalog(target: &SimDisk) -> Catalog {
    files::list(&mut open(target, 0), ClusterId(7)).unwrap()
}

/// Returns the first and last revision of each contiguous range.
fn ranges(target: &SimDisk) -> Vec<(u64, u64)> {
    catalog(target)
        .chains
        .iter()
        .map(|chain| (chain.full.revision.0, chain.end().revision.0))
        .collect()
}

#[test]
fn gap_triggers_a_new_full_backup() {
    let target = SimDisk::new();
    let cluster = SharedCluster::new(Mutex::new(Cluster { in_memory: 5, ..Cluster::default() }));
    let mut writer = Writer::new(&cluster, &target);
    for entries in [1, 5, 6, 5] {
        for _ in 0..entries {
            lock(&cluster).put(UnixNanos(SECOND));
        }
        writer.step(UnixNanos(SECOND), false).unwrap();
    }
    assert_eq!(ranges(&target), [(2, 7), (13, 18)]);
    assert_eq!(check_all(&target, &lock(&cluster)), 12);
}

#[test]
fn reelected_leader_resumes_without_a_gap() {
    for stores_meanwhile in [false, true] {
        let target = SimDisk::new();
        let cluster =
            SharedCluster::new(Mutex::new(Cluster { in_memory: 1, ..Cluster::default() }));
        let mut writer = Writer::new(&cluster, &target);
        let now = UnixNanos(SECOND);
        lock(&cluster).put(now);
        writer.step(now, false).unwrap();
        for _ in 0..3 {
            lock(&cluster).put(now);
            writer.archiver.lock().unwrap().collect(now);
        }
        lock(&cluster).has_lost_leadership = true;
        writer.archiver.lock().unwrap().collect(now);
        if stores_meanwhile {
            writer.archiver.lock().unwrap().flush(now).unwrap();
        }
        lock(&cluster).has_lost_leadership = false;
        lock(&cluster).put(now);
        writer.step(now, false).unwrap();
        assert_eq!(ranges(&target), [(2, 6)]);
        assert_eq!(check_all(&target, &lock(&cluster)), 5);
    }
}

/// A cluster and its backup.
struct Fixture {
    cluster: SharedCluster,
    target: SimDisk,
    writer: Writer,
}

impl Fixture {
    fn new() -> Fixture {
        let cluster =
            SharedCluster::new(Mutex::new(Cluster { in_memory: 99, ..Cluster::default() }));
        let target = SimDisk::new();
        Fixture { writer: Writer::new(&cluster, &target), cluster, target }
    }

    /// Commits entries at `second`, then runs one step of the writer. Returns whether the step
    /// succeeded.
    fn commit(&mut self, entries: usize, second: u64) -> bool {
        let now = UnixNanos(second * SECOND);
        (0..entries).for_each(|_| lock(&self.cluster).put(now));
        self.writer.step(now, false).is_ok()
    }

    fn change_leader(&mut self) {
        self.writer = Writer::new(&self.cluster, &self.target);
    }

    fn restore_points(&self) -> usize {
        check_all(&self.target, &lock(&self.cluster))
    }
}

#[test]
fn lost_or_corrupt_upload_is_retried() {
    for suffix in [".log", ".full"] {
        for fault in [PutFault::Drop, PutFault::Truncate, PutFault::FlipBit] {
            let mut backup = Fixture::new();
            assert!(backup.commit(1, 1));
            lock(&backup.cluster).put_fault = Some((suffix, fault));
            assert!(!backup.commit(3, 11), "{suffix} {fault:?}");
            assert_eq!(ranges(&backup.target), [(2, if suffix == ".log" { 2 } else { 5 })]);
            lock(&backup.cluster).put_fault = None;
            assert!(backup.commit(1, 12));
            assert_eq!(backup.restore_points(), 5);
        }
    }
}

#[test]
fn failed_full_backups_back_off_and_leave_nothing_restorable() {
    let (mut backup, interval) = (Fixture::new(), Duration::from_secs(100));
    lock(&backup.cluster).put_fault = Some((".full", PutFault::Reject));
    for delay in [200, 400, 600, 600] {
        assert!(!backup.commit(1, 1));
        assert_eq!(backup.writer.status.restorable(), None);
        assert_eq!(backup.writer.full_backups.delay(interval).as_secs(), delay);
    }
    lock(&backup.cluster).put_fault = None;
    assert!(backup.commit(1, 1));
    assert_eq!(backup.writer.status.restorable(), Some(Index(5)));
    assert_eq!(backup.writer.full_backups.delay(interval), interval);
}

#[test]
fn missing_file_is_detected() {
    for lost in 0..3 {
        let mut backup = Fixture::new();
        assert!((1..=3).all(|second| backup.commit(1, second)));
        let name = catalog(&backup.target).files[lost].to_string();
        let check =
            |second| backup.writer.archiver.lock().unwrap().flush(UnixNanos(second * SECOND));
        check(400).unwrap();
        assert_eq!(backup.writer.status.restorable(), Some(Index(3)));
        open(&backup.target, 0).delete(&name).unwrap();
        check(800).unwrap();
        assert_eq!(backup.writer.status.restorable(), None);
        assert!(backup.commit(1, 4), "no full backup is due by age at this time");
        assert_eq!(ranges(&backup.target).last(), Some(&(5, 5)));
    }
}

#[test]
fn rolled_back_cluster_starts_a_new_generation() {
    // By the time of its first upload, the new log is shorter than the lost one, equally long, or
    // longer.
    for entries in [1, 4, 6] {
        let mut backup = Fixture::new();
        assert!(backup.commit(1, 1));
        let older = lock(&backup.cluster).clone();
        assert!(backup.commit(4, 2));
        *lock(&backup.cluster) = older;
        backup.change_leader();
        assert!(backup.commit(entries, 3) && backup.commit(1, 4));
        backup.change_leader();
        assert!(backup.commit(8, 5));
        let first = 2 + entries as u64;
        assert_eq!(ranges(&backup.target), [(2, 6), (first, first + 9)]);
        lock(&backup.cluster).states.retain(|revision, _| revision.0 >= first);
        assert_eq!(backup.restore_points(), 10);
    }
}

#[test]
fn new_leader_verifies_an_unverified_full_backup() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1));
    let (full, mut dir) = (catalog(&backup.target).files[0], open(&backup.target, 0));
    dir.put(&full.to_string(), &mut &b"corrupt"[..]).unwrap();
    backup.change_leader();
    assert!(backup.commit(1, 2), "a verified backup is not read again");
    dir.delete(&full.verified_marker()).unwrap();
    backup.change_leader();
    assert!(!backup.commit(1, 3));
    assert_eq!(backup.writer.status.restorable(), None);
}

#[test]
fn restore_falls_back_to_an_earlier_full_backup() {
    let mut backup = Fixture::new();
    assert!([1, 11, 12].into_iter().all(|second| backup.commit(1, second)));
    let newest = catalog(&backup.target).chains[1].full.to_string();
    open(&backup.target, 0).put(&newest, &mut &b"corrupt"[..]).unwrap();
    assert_eq!(backup.restore_points(), 3);
}

#[test]
fn forward_clock_jump_neither_expires_recent_files_nor_stops_backups() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1) && backup.commit(1, 11) && backup.commit(1, 1_000_000));
    assert_eq!(backup.restore_points(), 3);
    assert!(backup.commit(1, 13));
    assert_eq!(ranges(&backup.target).last(), Some(&(5, 5)));
}
