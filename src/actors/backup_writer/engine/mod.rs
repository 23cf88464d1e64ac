//! BackupWriter's decisions: what to upload, check and delete, and what to report.
//!
//! A new leader surveys the destination and compares the backup with its own history. It then
//! continues the backup, starts a new generation, or declines to write if the backup belongs to
//! another cluster. While it writes, it checks once per interval that the files are still there,
//! and surveys the destination again if they are not. It also scrubs the files in turn, and
//! starts a new generation if one is corrupt.

pub mod contract;
mod inspection;
mod lag;
mod observer;
mod problems;
mod session;

use std::{collections::VecDeque, mem, sync::Arc, time::Duration};

use self::{
    contract::{
        BackupEffect, BackupInput, BackupOptions, FullBackupError, FullStep, Job, JobOutcome,
        Observation, Problem, RequestId, Role,
    },
    lag::LagTimer,
    observer::Observer,
    problems::Problems,
    session::Session,
};
use crate::{
    storage::{
        backup::{BackupError, FileName, Listing, log_file::LogFile},
        wal::Entry,
    },
    types::{Index, Term},
};

/// How much longer than the interval a change may take to reach the destination.
const GRACE: Duration = Duration::from_secs(5);
/// The shortest interval between checks of the destination.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The longest delay before a failed upload or check is retried.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// The number of files for which a listing may take another second.
const FILES_PER_SECOND: usize = 500;
/// The average number of bytes that are scrubbed per check, at most.
const SCRUB_BYTES_PER_CHECK: u64 = 1 << 20;

/// What the engine is doing.
enum Phase {
    /// This member is not the leader.
    Following(Observer),
    /// The destination has to be surveyed.
    Surveying,
    /// The surveyed backup is being compared with this member's history.
    Comparing(Arc<Listing>),
    /// The destination holds another cluster's backup, which ends with this file.
    Blocked(FileName),
    /// This member is writing the backup.
    Writing(Box<Session>),
}

/// A job on the log lane.
struct LogJob {
    epoch: u64,
    started: Duration,
    /// What was restorable when the job started.
    restorable: Option<(FileName, Index)>,
    /// When the destination counts as unresponsive. `None` for uploads, which show in the lag.
    deadline: Option<Duration>,
}

/// BackupWriter's engine; see the module documentation.
pub struct BackupEngine {
    options: BackupOptions,
    /// The term in which this member is the leader.
    term: Option<Term>,
    phase: Phase,
    /// Incremented whenever the phase starts over, so that the results of earlier jobs are ignored.
    epoch: u64,
    log_job: Option<LogJob>,
    /// The epoch of the job on the lane for full backups.
    full_job: Option<u64>,
    /// Finished log files in upload order. A member that loses leadership still uploads them,
    /// because RaftNode may no longer have those entries if it is elected again.
    pending: VecDeque<(FileName, LogFile)>,
    /// When the next log file is finished, upload is attempted, check is made and listing is read.
    seal_at: Duration,
    upload_at: Duration,
    check_at: Duration,
    list_at: Duration,
    /// When the next files are scrubbed.
    scrub_at: Duration,
    /// A generation that must not be continued, and the error that its corrupt file has caused.
    corrupt: Option<(u64, String)>,
    /// The number of files in the last complete listing.
    file_count: usize,
    /// The generation that this member has been writing in its current term.
    generation: Option<u64>,
    /// When this member last started a new generation because the backup may have diverged.
    diverged_at: Option<Duration>,
    /// Requests that wait for the next full backup, and for the one in progress.
    waiting: Vec<RequestId>,
    serving: Vec<RequestId>,
    is_flushing: bool,
    lag: LagTimer,
    lag_seconds: u64,
    problems: Problems,
    failures: u64,
    effects: Vec<BackupEffect>,
}

impl BackupEngine {
    /// Creates an engine for a member that is not the leader yet.
    pub fn new(options: BackupOptions) -> BackupEngine {
        BackupEngine {
            options,
            term: None,
            phase: Phase::Following(Observer::default()),
            epoch: 0,
            log_job: None,
            full_job: None,
            pending: VecDeque::new(),
            seal_at: Duration::ZERO,
            upload_at: Duration::ZERO,
            check_at: Duration::ZERO,
            list_at: Duration::ZERO,
            scrub_at: Duration::ZERO,
            corrupt: None,
            file_count: 0,
            generation: None,
            diverged_at: None,
            waiting: Vec::new(),
            serving: Vec::new(),
            is_flushing: false,
            lag: LagTimer::default(),
            lag_seconds: 0,
            problems: Problems::default(),
            failures: 0,
            effects: Vec::new(),
        }
    }

    /// Returns the last entry that can be restored from the destination with the configured key.
    /// `None` if there is none, or if this member is not the leader.
    pub fn restorable(&self) -> Option<Index> {
        let Phase::Writing(session) = &self.phase else { return None };
        let is_in_doubt = self.problems.has_any(&[Problem::Destination, Problem::KeyFile]);
        session.restorable().filter(|_| !is_in_doubt).map(|(_, last)| last)
    }

    /// Returns the age of the oldest change that cannot be restored, rounded up to at least 1. A
    /// follower knows only of changes that are overdue.
    pub fn lag_seconds(&self) -> u64 {
        self.lag_seconds
    }

    pub fn has_problem(&self, problem: Problem) -> bool {
        self.problems.has(problem)
    }

    /// Returns the number of failed jobs and checks so far.
    pub fn failures(&self) -> u64 {
        self.failures
    }

    /// Handles an input and returns the effects, in order.
    pub fn handle(&mut self, now: &Observation, input: BackupInput) -> Vec<BackupEffect> {
        self.follow_role(now);
        match input {
            BackupInput::Tick => {}
            BackupInput::TakeFullBackup(request) => self.request_full_backup(request),
            BackupInput::Flush => (self.is_flushing, self.upload_at) = (true, Duration::ZERO),
            BackupInput::Entries(entries) => self.add_entries(now, entries),
            BackupInput::Finished(outcome) => self.finish_job(now, outcome),
            BackupInput::Checked(problem, None) => self.problems.resolve(problem),
            BackupInput::Checked(problem, Some(error)) => {
                self.problems.raise(problem, &error, now.uptime);
            }
        }
        if let Phase::Writing(session) = &self.phase
            && session.collected() < now.state.applied_index
        {
            let (from, to) = (session.collected().next(), now.state.applied_index);
            self.effects.push(BackupEffect::ReadLog { from, to });
        } else {
            self.update_lag(now);
            self.start_log_job(now);
            self.start_full_job(now);
            self.finish_flush();
        }
        mem::take(&mut self.effects)
    }

    fn follow_role(&mut self, now: &Observation) {
        let term = (now.role == Role::Leader).then_some(now.state.applied_term);
        if term != self.term {
            (self.term, self.generation) = (term, None);
            self.problems.change_role();
            self.lag = LagTimer::default();
            self.start_over();
        }
        if term.is_none() {
            self.respond_to_all(&FullBackupError::NotLeader);
        }
    }

    /// Forgets what this member knows about the destination.
    fn start_over(&mut self) {
        let next = match self.term {
            Some(_) => Phase::Surveying,
            None => Phase::Following(Observer::default()),
        };
        if let Phase::Writing(mut session) = mem::replace(&mut self.phase, next) {
            self.pending.extend(session.seal());
        }
        self.waiting.append(&mut self.serving);
        self.epoch += 1;
        (self.seal_at, self.check_at) = (Duration::ZERO, Duration::ZERO);
    }

    fn request_full_backup(&mut self, request: RequestId) {
        self.waiting.push(request);
        self.upload_at = Duration::ZERO;
        match &mut self.phase {
            Phase::Following(_) => self.respond_to_all(&FullBackupError::NotLeader),
            Phase::Surveying | Phase::Comparing(_) => self.check_at = Duration::ZERO,
            Phase::Blocked(_) => self.start_over(),
            Phase::Writing(session) => session.skip_backoff(),
        }
    }

    fn respond_to_all(&mut self, error: &FullBackupError) {
        let requests = self.waiting.drain(..).chain(self.serving.drain(..));
        self.effects.extend(requests.map(|id| BackupEffect::Respond(id, Err(error.clone()))));
    }

    /// Records a failure. Requests fail too, unless a full backup is in progress regardless.
    fn fail(&mut self, now: &Observation, problem: Problem, error: String) {
        self.failures += 1;
        self.problems.raise(problem, &error, now.uptime);
        if self.full_job.is_none() {
            self.respond_to_all(&FullBackupError::Failed(error));
        }
    }

    fn add_entries(&mut self, now: &Observation, entries: Option<Vec<Entry>>) {
        let pending_bytes: usize = self.pending.iter().map(|(_, file)| file.size()).sum();
        match (&mut self.phase, entries) {
            (Phase::Comparing(listing), entries) => {
                let (listing, state) = (Arc::clone(listing), Arc::clone(&now.state));
                let last_entry = entries.and_then(|mut entries| entries.pop());
                self.start_on_log_lane(now, Job::Compare { listing, state, last_entry });
            }
            (Phase::Writing(session), Some(entries))
                if pending_bytes <= self.options.pending_bytes_max =>
            {
                session.add(&entries, now);
            }
            (Phase::Writing(session), _) => {
                tracing::warn!(
                    since = %session.collected(),
                    "too many changes since the last backup upload; starting a new full backup, and \
                     points in time between the two will not be restorable"
                );
                self.pending.extend(session.seal());
                if pending_bytes > self.options.pending_bytes_max {
                    self.pending.truncate(1); // the first file may be in flight
                }
                session.skip_to(now.state.applied_index);
                self.waiting.append(&mut self.serving);
            }
            _ => {}
        }
    }

    fn update_lag(&mut self, now: &Observation) {
        let behind_since = if let Phase::Following(observer) = &mut self.phase {
            observer.observe(now);
            observer.behind_since()
        } else {
            self.lag.update(now.uptime, now.state.applied_index, self.restorable());
            self.lag.behind_since()
        };
        let lag = behind_since.map(|since| now.uptime.saturating_sub(since));
        self.lag_seconds = lag.map_or(0, |lag| lag.as_secs().max(1));
        let is_late = lag.is_some_and(|lag| lag >= self.tolerance());
        match (self.term, is_late) {
            (Some(_), true) => self.problems.raise_lag(self.lag_seconds, now.uptime),
            (Some(_), false) => self.problems.resolve(Problem::Lagging),
            (None, true) => self.problems.raise(Problem::NotShared, "", now.uptime),
            (None, false) => self.problems.resolve(Problem::NotShared),
        }
    }

    fn tolerance(&self) -> Duration {
        self.options.interval + GRACE
    }

    fn check_interval(&self) -> Duration {
        self.options.interval.max(CHECK_INTERVAL_MIN)
    }

    fn retry_delay(&self) -> Duration {
        self.options.interval.min(RETRY_DELAY_MAX)
    }

    fn start_log_job(&mut self, now: &Observation) {
        if let Phase::Writing(session) = &mut self.phase
            && (self.is_flushing
                || session.is_file_urgent()
                || (now.uptime >= self.seal_at && self.pending.is_empty()))
            && let Some(file) = session.seal()
        {
            self.pending.push_back(file);
            self.seal_at = now.uptime + self.options.interval;
        }
        if let Some(job) = &mut self.log_job {
            if job.deadline.take_if(|deadline| now.uptime >= *deadline).is_some() {
                self.fail(now, Problem::Destination, "the destination is not responding".into());
            }
        } else if let Some(check) = self.due_check(now) {
            self.start_on_log_lane(now, check);
        } else if let Some((name, file)) = self.pending.front()
            && now.uptime >= self.upload_at
        {
            self.start_on_log_lane(now, Job::UploadLog(*name, file.clone()));
        }
    }

    fn start_on_log_lane(&mut self, now: &Observation, job: Job) {
        let listing_time = Duration::from_secs((self.file_count / FILES_PER_SECOND) as u64);
        let deadline = match job {
            Job::UploadLog(..) => None,
            Job::Probe(_) => Some(now.uptime + self.tolerance()),
            _ => Some(now.uptime + self.tolerance() + listing_time),
        };
        let restorable = match &self.phase {
            Phase::Writing(session) => session.restorable(),
            _ => None,
        };
        self.log_job =
            Some(LogJob { epoch: self.epoch, started: now.uptime, restorable, deadline });
        self.effects.push(BackupEffect::Start(job));
    }

    fn start_full_job(&mut self, now: &Observation) {
        let (Phase::Writing(session), None) = (&mut self.phase, self.full_job) else { return };
        let mut job = session.next_full_job(now, !self.waiting.is_empty());
        if job.is_none() && now.uptime >= self.scrub_at && !self.is_flushing {
            job = session.next_scrub();
        }
        if let Some(job) = job {
            if let Job::UploadFull(..) = job {
                self.serving.append(&mut self.waiting);
            }
            self.full_job = Some(self.epoch);
            self.effects.push(BackupEffect::Start(job));
        }
    }

    fn finish_flush(&mut self) {
        let is_stored = match &self.phase {
            Phase::Following(_) => self.pending.is_empty(),
            Phase::Writing(session) => session.is_stored(),
            _ => false,
        };
        let failures =
            [Problem::Destination, Problem::Upload, Problem::FullBackup, Problem::Unrelated];
        let has_failed = self.log_job.is_none() && self.problems.has_any(&failures);
        if self.is_flushing && (is_stored || has_failed) {
            self.is_flushing = false;
            self.effects.push(BackupEffect::Flushed(is_stored));
        }
    }

    fn finish_job(&mut self, now: &Observation, outcome: JobOutcome) {
        match outcome {
            JobOutcome::Full(step, result) => {
                if self.full_job.take() == Some(self.epoch) {
                    self.finish_full_step(now, step, result);
                }
            }
            JobOutcome::Scrubbed(result) => {
                if self.full_job.take() == Some(self.epoch) {
                    self.finish_scrub(now, result);
                }
            }
            JobOutcome::MadeRoom => self.full_job = None,
            JobOutcome::LogUploaded(name, Ok(())) => {
                self.log_job = None;
                self.pending.pop_front();
                self.problems.resolve(Problem::Upload);
                if let Phase::Writing(session) = &mut self.phase {
                    session.log_uploaded(name);
                }
            }
            JobOutcome::LogUploaded(_, Err(error)) => {
                self.log_job = None;
                self.upload_at = now.uptime + self.retry_delay();
                if let Phase::Writing(session) = &mut self.phase {
                    session.log_failed(now.uptime);
                }
                self.fail(now, Problem::Upload, error.to_string());
            }
            JobOutcome::Inspected(result) => {
                let Some(job) = self.log_job.take().filter(|job| job.epoch == self.epoch) else {
                    return;
                };
                // Counting from the end keeps slow checks from starving the uploads.
                self.check_at = now.uptime + self.check_interval();
                match result {
                    Ok(finding) => {
                        self.problems.resolve(Problem::Destination);
                        self.apply_finding(now, &job, finding);
                    }
                    Err(error) => self.fail_inspection(now, &error),
                }
            }
        }
    }

    fn finish_scrub(&mut self, now: &Observation, result: Result<u64, BackupError>) {
        let checks = result.as_ref().map_or(1, |bytes| bytes.div_ceil(SCRUB_BYTES_PER_CHECK));
        self.scrub_at = now.uptime + self.check_interval().saturating_mul(checks.max(1) as u32);
        if let Err(error) = result {
            self.corrupt = self.generation.map(|generation| (generation, error.to_string()));
            self.failures += 1;
            self.start_over();
        }
    }

    fn finish_full_step(
        &mut self,
        now: &Observation,
        step: FullStep,
        result: Result<(), BackupError>,
    ) {
        let delay = self.retry_delay();
        let Phase::Writing(session) = &mut self.phase else { return };
        let problem = match step {
            FullStep::Upload(_) | FullStep::RecordHistory(_) => Problem::FullBackup,
            FullStep::Verify(_) => Problem::Verification,
            FullStep::Prune => Problem::Retention,
        };
        if let Err(error) = result {
            session.step_failed(step, now.uptime, delay);
            // Requests that arrived in the meantime get their own attempt.
            if !self.waiting.is_empty() {
                session.skip_backoff();
            }
            let waiting = mem::take(&mut self.waiting);
            self.fail(now, problem, error.to_string());
            self.waiting = waiting;
            return;
        }
        session.step_succeeded(step, now.uptime);
        if let (FullStep::Prune, Some(name)) = (step, session.completed_full()) {
            let requests = self.serving.drain(..);
            self.effects.extend(requests.map(|id| BackupEffect::Respond(id, Ok(name))));
        }
        self.problems.resolve(problem);
    }
}
