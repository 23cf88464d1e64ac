//! The continuous backup: every member runs BackupWriter's driver against one shared destination,
//! which is slow at times, fails, and loses responses.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use callboard::actors::backup_writer::driver::{BackupDriver, BackupOutput, observe};
use callboard::actors::backup_writer::engine::contract::{
    BackupInput, BackupOptions, Job, Lane, Problem, Role,
};
use callboard::actors::backup_writer::jobs::JobRunner;
use callboard::actors::raft_node::{driver::RaftDriver, wal_entry::to_wal};
use callboard::storage::backup::restore::{restore, verify_full_backup};
use callboard::storage::backup::retention::Retention;
use callboard::storage::backup::scan::verify_by_streaming;
use callboard::storage::backup::{BackupCatalog, BackupError, BackupTarget, Listing, RestorePoint};
use callboard::storage::disk::Disk;
use callboard::storage::mvcc::codec;
use callboard::storage::sim_disk::SimDisk;
use callboard::storage::wal::Entry;
use callboard::types::{ClusterId, Index, UnixNanos};

use super::invariants::{Invariant, Violation};
use super::random::Random;
use super::settings::{MS, SECOND};
use super::world::World;

const INTERVAL: Duration = Duration::from_secs(1);
const FULL_INTERVAL: Duration = Duration::from_secs(15);
const SCRATCH: &str = "/scratch";
/// How often the latest restore point is restored and compared with the ledger.
const RESTORE_INTERVAL: u64 = 12 * SECOND;
/// How long after the clients have stopped the backup must have caught up.
const CATCH_UP: u64 = 12 * SECOND;

/// The name under which the summary counts leaders that continue another member's backup.
pub const TAKEOVER: &str = "backup takeover";

#[derive(Default)]
struct Files {
    contents: BTreeMap<String, Vec<u8>>,
    /// Whether requests take effect but then fail, as when the response is lost.
    loses_responses: bool,
    is_down: bool,
}

/// The destination. Clones share the same files.
#[derive(Clone, Default)]
struct Destination(Arc<Mutex<Files>>);

impl Destination {
    fn request<T>(&self, run: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T) -> io::Result<T> {
        let mut files = self.0.lock().unwrap();
        let response = (!files.is_down).then(|| run(&mut files.contents));
        response.filter(|_| !files.loses_responses).ok_or(io::ErrorKind::TimedOut.into())
    }

    fn set_faults(&self, is_down: bool, loses_responses: bool) {
        let mut files = self.0.lock().unwrap();
        (files.is_down, files.loses_responses) = (is_down, loses_responses);
    }

    fn catalog(&mut self, cluster: ClusterId) -> Result<BackupCatalog, BackupError> {
        Ok(Listing::read(self, cluster, Index(0))?.catalog)
    }
}

impl BackupTarget for Destination {
    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let is_listed = |(name, _): &(String, u64)| name.starts_with(prefix) && **name > *after;
        self.request(|files| {
            let sizes = files.iter().map(|(name, file)| (name.clone(), file.len() as u64));
            sizes.filter(is_listed).collect()
        })
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        self.request(|files| _ = files.insert(name.to_owned(), bytes))
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let file = self.request(|files| files.get(name).cloned())?;
        Ok(Box::new(io::Cursor::new(file.ok_or(io::ErrorKind::NotFound)?)))
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.request(|files| _ = files.remove(name))
    }
}

/// The BackupWriter of one process.
struct Writer {
    life: u64,
    driver: BackupDriver,
    runner: JobRunner,
    /// The result of the runner's read barrier.
    is_current: Arc<AtomicBool>,
    /// The running jobs, each with the time when it takes effect and finishes.
    jobs: Vec<(u64, Job)>,
    /// The last claim that was checked.
    restorable: Option<Index>,
}

/// The destination and all writers.
pub struct Backups {
    destination: Destination,
    writers: BTreeMap<usize, Writer>,
    random: Random,
    outage_until: u64,
    last_writer: Option<usize>,
    restored_at: u64,
    clients_stopped_at: Option<u64>,
}

impl Backups {
    pub fn new(seed: u64) -> Backups {
        Backups {
            destination: Destination::default(),
            writers: BTreeMap::new(),
            random: Random::of(seed, "backup", 0),
            outage_until: 0,
            last_writer: None,
            restored_at: 0,
            clients_stopped_at: None,
        }
    }
}

struct Output<'a> {
    raft: &'a mut RaftDriver,
    jobs: &'a mut Vec<(u64, Job)>,
    random: &'a mut Random,
    now: u64,
    has_faults: bool,
}

impl BackupOutput for Output<'_> {
    fn read_log(&mut self, from: Index, to: Index) -> Option<Vec<Entry>> {
        Some(self.raft.read_log(from, to, 16 << 10)?.into_iter().map(to_wal).collect())
    }

    fn start(&mut self, job: Job) {
        assert!(self.jobs.iter().all(|(_, other)| other.lane() != job.lane()), "a lane is busy");
        let latency = match job.lane() {
            _ if self.has_faults && self.random.per_mille(50) => self.random.below(5 * SECOND),
            Lane::Full => self.random.between(300 * MS, SECOND),
            Lane::Log => self.random.below(200 * MS),
        };
        self.jobs.push((self.now + latency, job));
    }
}

fn scratch_disk() -> Arc<dyn Disk> {
    let disk = SimDisk::new();
    disk.create_dir(Path::new(SCRATCH)).expect("the disk has no faults");
    Arc::new(disk)
}

impl World {
    /// Runs a member's BackupWriter for one tick, and checks what it reports.
    pub fn tick_backup(&mut self, m: usize) {
        let Some(run) = self.members[m].run.as_ref().filter(|_| self.settings.keeps_log()) else {
            return;
        };
        let cluster = run.published.identity.cluster_id;
        let uptime = Duration::from_micros(self.now);
        let now = observe(&run.published, uptime, self.members[m].wall_clock(self.now));
        let writer = self.backups.writers.remove(&m);
        let writer = writer.filter(|writer| writer.life == self.members[m].life);
        let mut writer = writer.unwrap_or_else(|| self.start_backup(m, cluster));

        // A read index fails on a leader whose successor has committed an entry.
        let committed_term = self.ledger.fact(self.ledger.last()).map_or(0, |fact| fact.term);
        writer.is_current.store(now.state.applied_term.0 >= committed_term, Ordering::Relaxed);
        self.inject_backup_faults();
        let due = writer.jobs.extract_if(.., |(at, _)| *at <= self.now).collect::<Vec<_>>();
        let outcomes: Vec<_> = due.into_iter().map(|(_, job)| writer.runner.run(job)).collect();
        self.backups.destination.set_faults(false, false);
        let mut output = Output {
            raft: &mut self.members[m].run.as_mut().expect("the member runs").raft,
            jobs: &mut writer.jobs,
            random: &mut self.backups.random,
            now: self.now,
            has_faults: self.healed_at.is_none(),
        };
        for input in outcomes.into_iter().map(BackupInput::Finished).chain([BackupInput::Tick]) {
            writer.driver.handle(&now, input, &mut output);
        }

        let applied = (now.role == Role::Leader).then_some(now.state.applied_index);
        let result = self.check_backup(m, &mut writer, cluster, applied);
        self.check(result);
        self.backups.writers.insert(m, writer);
    }

    fn start_backup(&self, m: usize, cluster: ClusterId) -> Writer {
        let (full_interval, backoff_max) = (FULL_INTERVAL, 2 * INTERVAL);
        let options = BackupOptions {
            cluster,
            interval: INTERVAL,
            full_interval,
            backoff_max,
            pending_bytes_max: 64 << 20,
        };
        let is_current = Arc::new(AtomicBool::new(false));
        let (mut target, barrier) = (self.backups.destination.clone(), Arc::clone(&is_current));
        let published =
            Arc::clone(&self.members[m].run.as_ref().expect("the member runs").published);
        let runner = JobRunner {
            cluster,
            member: self.members[m].id,
            member_since: UnixNanos(0),
            roster: Box::new(move || published.history.roster()),
            target: Box::new(target.clone()),
            verify: Box::new(move |_, full| {
                let catalog = target.catalog(cluster)?;
                // Some full backups are verified as if a second copy did not fit in memory.
                let verify = if full.last.0.is_multiple_of(4) {
                    verify_by_streaming
                } else {
                    verify_full_backup
                };
                let result =
                    verify(&mut target, &catalog, full, &scratch_disk(), Path::new(SCRATCH));
                if let Err(error) = &result {
                    assert!(matches!(error, BackupError::Target { .. }), "{full}: {error}");
                }
                result
            }),
            read_barrier: Box::new(move || barrier.load(Ordering::Relaxed)),
            disk: scratch_disk(),
            scratch: SCRATCH.into(),
            full_interval,
            retention: Retention { recovery_window: 5 * INTERVAL, full_backups: Vec::new() },
            sent_bytes: self.metrics.backup.bytes.clone(),
        };
        let driver = BackupDriver::new(options, Arc::clone(&self.metrics));
        Writer {
            life: self.members[m].life,
            driver,
            runner,
            is_current,
            jobs: Vec::new(),
            restorable: None,
        }
    }

    fn inject_backup_faults(&mut self) {
        if self.healed_at.is_some() {
            return;
        }
        let Backups { destination, random, outage_until, .. } = &mut self.backups;
        if random.per_mille(2) {
            *outage_until = self.now + random.below(4 * SECOND);
            *self.stats.faults.entry("backup outage").or_default() += 1;
        }
        destination.set_faults(self.now < *outage_until, random.per_mille(50));
    }

    /// `applied` is the member's applied index if it is the leader.
    fn check_backup(
        &mut self,
        m: usize,
        writer: &mut Writer,
        cluster: ClusterId,
        applied: Option<Index>,
    ) -> Result<(), Violation> {
        let broken = |what: String| Invariant::Backup.broken(format!("member {}: {what}", m + 1));
        let engine = writer.driver.engine();
        let (lag, restorable) = (engine.lag_seconds(), engine.restorable());
        if engine.has_problem(Problem::Unrelated) {
            return Err(broken("it takes the backup for another cluster's".to_owned()));
        }
        if lag == 0 && applied > restorable {
            return Err(broken(format!(
                "the lag is 0 with {restorable:?} of {applied:?} restorable"
            )));
        }
        // Without any log in memory, every entry leaves a gap and restarts the full backup.
        if self.ending && self.settings.log_memory_bytes > 0 {
            let stopped_at = *self.backups.clients_stopped_at.get_or_insert(self.now);
            if applied.is_some() && self.now > stopped_at + CATCH_UP && lag * SECOND > CATCH_UP {
                return Err(broken(format!("the backup does not catch up; the lag is {lag} s")));
            }
        }
        let previous = std::mem::replace(&mut writer.restorable, restorable);
        let Some(claimed) = restorable.filter(|_| restorable != previous) else { return Ok(()) };
        if self.backups.last_writer.replace(m).is_some_and(|last| last != m) {
            *self.stats.faults.entry(TAKEOVER).or_default() += 1;
        }

        let failed = |error: BackupError| broken(error.to_string());
        let catalog = self.backups.destination.catalog(cluster).map_err(failed)?;
        let end = *catalog.resolve(RestorePoint::Latest).map_err(failed)?.0.end();
        if end.generation > 0 || end.last < claimed {
            return Err(broken(format!(
                "it reports {claimed} as restorable, but the backup ends with {end}"
            )));
        }
        if self.now >= self.backups.restored_at + RESTORE_INTERVAL {
            self.backups.restored_at = self.now;
            let (target, scratch) = (&mut self.backups.destination, Path::new(SCRATCH));
            let restored =
                restore(target, &catalog, RestorePoint::Latest, &scratch_disk(), scratch);
            let state = restored.map_err(failed)?.state;
            let expected = self.ledger.digest_at(end.last);
            if state.applied_index != end.last
                || expected.is_some_and(|digest| digest != codec::digest(&state))
            {
                return Err(broken(format!(
                    "{end} restores a state that differs from the ledger's"
                )));
            }
        }
        Ok(())
    }
}
