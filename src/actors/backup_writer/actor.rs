//! BackupWriter's threads: one for the driver, and one for each lane of jobs.

use std::{
    io,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use actix::Recipient;
use crossbeam_channel::{Receiver, Sender, bounded, select};

use super::{
    FlushBackup, ReadLog, TakeFullBackup,
    driver::{BackupDriver, BackupOutput, observe},
    engine::contract::{BackupInput, Job, JobOutcome, Lane, Problem},
    jobs::JobRunner,
};
use crate::{
    actors::background, clock::wall_clock, published::PublishedState, storage::wal::Entry,
    types::Index,
};

/// How often new log entries are collected, so that RaftNode does not have to keep them.
const TICK: Duration = Duration::from_millis(100);
/// How often the configuration is checked.
const CONFIG_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A copy of this many bytes of entries fits even in a full member.
const UNCHECKED_BYTES: u64 = 2 << 20;
/// How many ticks a backlog waits for memory. The allocator returns freed memory after a second.
const MEMORY_WAIT_TICKS: u32 = 20;
/// How long to wait for RaftNode to return a batch of log entries.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the member's configuration without accessing the destination. Returns each possible
/// problem, with a description if it is present.
pub type ConfigCheck = Box<dyn Fn() -> Vec<(Problem, Option<String>)> + Send>;

/// Everything that BackupWriter needs to run.
pub struct BackupWriter {
    pub driver: BackupDriver,
    /// Runs the jobs of [`Lane::Log`].
    pub log_lane: JobRunner,
    /// Runs the jobs of [`Lane::Full`].
    pub full_lane: JobRunner,
    /// Provides log entries.
    pub raft_node: Recipient<ReadLog>,
    /// Provides this member's role and state.
    pub published: Arc<PublishedState>,
    pub check_config: ConfigCheck,
}

impl BackupWriter {
    /// Starts the threads. They exit when either channel is closed.
    #[allow(clippy::disallowed_methods, reason = "the actor supplies the engine's clock")]
    pub fn spawn(
        self,
        requests: Receiver<TakeFullBackup>,
        flushes: Receiver<FlushBackup>,
    ) -> io::Result<()> {
        let BackupWriter { mut driver, log_lane, full_lane, raft_node, published, check_config } =
            self;
        let (finished, outcomes) = bounded(2);
        let mut output = Output {
            published: Arc::clone(&published),
            raft_node,
            log_lane: spawn_lane("backup-log", log_lane, finished.clone())?,
            full_lane: spawn_lane("backup-full", full_lane, finished)?,
        };
        spawn("backup", move || {
            let started = Instant::now();
            let now = || observe(&published, started.elapsed(), wall_clock());
            let config_checks = crossbeam_channel::tick(CONFIG_CHECK_INTERVAL);
            loop {
                select! {
                    recv(requests) -> request => {
                        let Ok(request) = request else { return };
                        driver.take_full_backup(&now(), request, &mut output);
                    }
                    recv(flushes) -> request => {
                        let Ok(request) = request else { return };
                        driver.flush(&now(), request, &mut output);
                    }
                    recv(outcomes) -> outcome => {
                        let Ok(outcome) = outcome else { return };
                        driver.handle(&now(), BackupInput::Finished(outcome), &mut output);
                    }
                    recv(config_checks) -> _ => {
                        for (problem, error) in check_config() {
                            driver.handle(&now(), BackupInput::Checked(problem, error), &mut output);
                        }
                        background::release_pages();
                    }
                    default(TICK) => driver.handle(&now(), BackupInput::Tick, &mut output),
                }
            }
        })
    }
}

struct Output {
    published: Arc<PublishedState>,
    raft_node: Recipient<ReadLog>,
    log_lane: Sender<Job>,
    full_lane: Sender<Job>,
}

impl Output {
    fn request_entries(&self, from: Index, to: Index) -> Option<Vec<Entry>> {
        let (response, entries) = bounded(1);
        self.raft_node.do_send(ReadLog { from, to, response });
        entries.recv_timeout(LOG_TIMEOUT).ok()?
    }

    /// Blocks until the process has room for `bytes` more. Returns false if that takes too long.
    #[expect(clippy::disallowed_methods, reason = "memory becomes free without an event")]
    fn reserve(&self, bytes: u64) -> bool {
        for _ in 0..MEMORY_WAIT_TICKS {
            if self.published.memory.try_reserve(bytes) {
                return true;
            }
            thread::sleep(TICK);
        }
        false
    }
}

impl BackupOutput for Output {
    fn read_log(&mut self, from: Index, to: Index) -> Option<Vec<Entry>> {
        let entries = self.request_entries(from, to)?;
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        // Stopping the writes does not stop the copying of a backlog, so each part of one must fit.
        // Otherwise, a full backup replaces the backlog.
        let is_backlog = entries.last()?.index < to || bytes > UNCHECKED_BYTES;
        if is_backlog && !self.reserve(bytes) {
            self.request_entries(to.next(), to); // lets RaftNode free the backlog
            return None;
        }
        Some(entries)
    }

    fn start(&mut self, job: Job) {
        let lane = match job.lane() {
            Lane::Log => &self.log_lane,
            Lane::Full => &self.full_lane,
        };
        lane.try_send(job).expect("the engine starts a job only on an idle lane");
    }
}

fn spawn_lane(
    name: &str,
    mut runner: JobRunner,
    finished: Sender<JobOutcome>,
) -> io::Result<Sender<Job>> {
    let (lane, jobs) = bounded(1);
    spawn(name, move || {
        for job in jobs {
            _ = finished.send(runner.run(job)); // the driver's thread may have exited
            background::release_pages();
        }
    })?;
    Ok(lane)
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        background::lower_priority();
        run();
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}
