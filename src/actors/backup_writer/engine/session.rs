//! The leader's progress in one backup: the log that it has archived, and the latest full backup.

use std::{sync::Arc, time::Duration};

use super::contract::{BackupOptions, FullStep, Job, Observation};
use crate::{
    storage::{
        backup::{
            BackupCatalog, Chain, FileName, Listing,
            log_file::{LogEncoder, LogFile},
        },
        wal::Entry,
    },
    types::{ClusterVersion, Index},
};

/// A log file that reaches this size is uploaded without waiting for the next interval.
const FILE_BYTES: usize = 8 << 20;
/// The interval at which expired files are deleted between full backups, in multiples of `backoff_max`.
/// Every attempt lists all files.
const PRUNE_INTERVAL_FACTOR: u32 = 6;
/// The number of log files that are scrubbed at a time. It exceeds the number that are added meanwhile.
const SCRUB_FILES: usize = 8;
/// How often log files are scrubbed before the full backup is read again: an hour by default.
const SCRUBS_PER_FULL: usize = 360;
/// The same for a new leader, which cannot know when the last one has read it.
const SCRUBS_BEFORE_FIRST_FULL: usize = 30;

/// A leader's progress, from when it has found the end of the backup.
pub(super) struct Session {
    options: BackupOptions,
    generation: u64,
    /// The entries after `base` and up to `archived` are in the destination without a gap.
    base: Index,
    archived: Index,
    /// The log files up to `archived`, from the last verified full backup on.
    logs: Vec<FileName>,
    /// The position in `logs` of the next file to scrub.
    scrubbed: usize,
    /// The number of scrubs before the next one of the full backup.
    scrubs_before_full: usize,
    /// The last entry that has been added to a file.
    collected: Index,
    open: Option<OpenFile>,
    /// The latest full backup.
    full: Option<(FileName, Stage)>,
    /// The latest verified full backup, unless a later one has failed verification.
    verified: Option<FileName>,
    /// The last full backup on which this session has recorded the history.
    recorded: Option<FileName>,
    /// Whether the latest full backup replaces a rejected one. If it is rejected too, the cause is
    /// not in the file, and more uploads would only fill the destination.
    is_replacement: bool,
    /// The number of consecutive failures of full backups, and the time of the next attempt.
    backoff: (u32, Duration),
    cleanup: Cleanup,
}

/// The log file that is being written.
struct OpenFile {
    first: Index,
    encoder: LogEncoder,
    /// The name for the entries up to the last observed state. A name includes a revision, which only
    /// a state provides, so the file cannot end anywhere else.
    name: Option<FileName>,
}

/// Schedules the deletion of expired files while uploads fail. It otherwise follows a full backup,
/// for which a full destination has no room.
#[derive(Clone, Copy, Debug, Default)]
struct Cleanup {
    /// The first failure since the last verified full backup.
    failing_since: Option<Duration>,
    is_due: bool,
    /// When the failure of a log file makes it due again. Those are retried without a backoff.
    repeat_at: Duration,
}

/// The work that remains after a full backup has been uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Verify,
    /// Verification first failed at this time.
    Rejected(Duration),
    /// Expired files are next deleted at this time.
    Prune(Duration),
}

impl Stage {
    /// Returns the stage of a verified full backup until expired files are deleted again.
    fn prune_later(options: BackupOptions, now: Duration) -> Stage {
        Stage::Prune(now + options.backoff_max * PRUNE_INTERVAL_FACTOR)
    }
}

impl Session {
    /// Starts a session without a full backup, whose log begins after `index`.
    pub(super) fn after(options: BackupOptions, generation: u64, index: Index) -> Session {
        Session {
            options,
            generation,
            base: index,
            archived: index,
            logs: Vec::new(),
            scrubbed: 0,
            scrubs_before_full: SCRUBS_BEFORE_FIRST_FULL,
            collected: index,
            open: None,
            full: None,
            verified: None,
            recorded: None,
            is_replacement: false,
            backoff: (0, Duration::ZERO),
            cleanup: Cleanup::default(),
        }
    }

    /// Resumes where the previous leader stopped. It may not have verified its last full backup.
    pub(super) fn resume(options: BackupOptions, listing: &Listing, now: &Observation) -> Session {
        let generation = listing.catalog.files.last().map_or(0, |file| file.generation);
        let chain = listing.catalog.chains.last();
        let Some(chain) = chain.filter(|chain| chain.full.generation == generation) else {
            return Session::after(options, generation, now.state.applied_index);
        };
        let is_verified = |chain: &Chain| listing.markers.contains(&chain.full.verified_marker());
        // Until the latest full backup is verified, an earlier one may reach the same changes.
        let mut chains = listing.catalog.chains.iter().rev();
        let verified =
            chains.find(|it| is_verified(it) && it.end().position() == chain.end().position());
        let stage = if is_verified(chain) {
            Stage::prune_later(options, now.uptime)
        } else {
            Stage::Verify
        };
        Session {
            base: chain.full.last,
            logs: verified.unwrap_or(chain).logs.clone(),
            full: Some((chain.full, stage)),
            verified: verified.map(|chain| chain.full),
            ..Session::after(options, generation, chain.end().last)
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the index of the last collected entry.
    pub(super) fn collected(&self) -> Index {
        self.collected
    }

    /// Adds the next entries, up to the observed state at most, to the open file.
    pub(super) fn add(&mut self, entries: &[Entry], now: &Observation) {
        let (first, name) = (self.collected.next(), self.name_at(now));
        let file = self.open.get_or_insert_with(|| OpenFile {
            first,
            encoder: LogEncoder::default(),
            name: None,
        });
        self.collected = entries.last().map_or(self.collected, |entry| entry.index);
        let is_complete = self.collected == name.last;
        let add = if is_complete { LogEncoder::add } else { LogEncoder::add_tentatively };
        for entry in entries {
            add(&mut file.encoder, entry);
        }
        if is_complete {
            file.name = Some(FileName { first: Some(file.first), ..name });
        }
    }

    /// Continues the log after `index`, leaving a gap. That makes a new full backup due.
    pub(super) fn skip_to(&mut self, index: Index) {
        *self = Session {
            backoff: self.backoff,
            cleanup: self.cleanup,
            ..Session::after(self.options, self.generation, index)
        };
    }

    /// Returns whether the open file should be uploaded before the interval has passed.
    pub(super) fn is_file_urgent(&self) -> bool {
        self.open.as_ref().is_some_and(|file| {
            // Verification replays the preceding files, so they must reach the full backup.
            let is_awaited = |(full, _): (FileName, Stage)| file.first <= full.last;
            file.encoder.size() >= FILE_BYTES || self.full.is_some_and(is_awaited)
        })
    }

    /// Finishes the open file, without the entries after the last state that it has reached.
    pub(super) fn seal(&mut self) -> Option<(FileName, LogFile)> {
        let file = self.open.take()?;
        Some((file.name?, file.encoder.finish()))
    }

    /// Records that a log file is stored. It may be from an earlier session.
    pub(super) fn log_uploaded(&mut self, file: FileName) {
        if file.generation == self.generation && file.first == Some(self.archived.next()) {
            self.archived = file.last;
            self.logs.push(file);
        }
    }

    /// Returns whether a full backup and the log up to the last collected entry are stored.
    pub(super) fn is_stored(&self) -> bool {
        self.full.is_some() && self.archived == self.collected
    }

    /// Returns a verified full backup, and the last entry that can be restored from it.
    pub(super) fn restorable(&self) -> Option<(FileName, Index)> {
        self.verified.map(|full| (full, self.archived))
    }

    /// Returns the first and the last file that a restore needs.
    pub(super) fn chain_ends(&self) -> Vec<FileName> {
        let Some(full) = self.verified else { return Vec::new() };
        let last_log = self.logs.last().filter(|log| log.last > full.last);
        std::iter::once(full).chain(last_log.copied()).collect()
    }

    /// Returns the next of the files that a restore needs, starting over after the last one.
    pub(super) fn next_scrub(&mut self) -> Option<Job> {
        let full = self.completed_full()?;
        if self.scrubs_before_full == 0 {
            self.scrubs_before_full = SCRUBS_PER_FULL;
            return Some(Job::Scrub(vec![full]));
        }
        self.scrubs_before_full -= 1;
        let files: Vec<_> = self.logs[self.scrubbed..].iter().take(SCRUB_FILES).copied().collect();
        self.scrubbed += files.len();
        // A pass that has reached the end must not follow the new files forever.
        if self.scrubbed == self.logs.len() {
            self.scrubbed = 0;
        }
        Some(Job::Scrub(files))
    }

    /// Returns whether the latest restore point in `catalog` includes what `expected` promised.
    pub(super) fn is_intact(
        &self,
        catalog: &BackupCatalog,
        (full, last): (FileName, Index),
    ) -> bool {
        let end = catalog.chains.last().map(|chain| chain.end().position());
        catalog.files.binary_search(&full).is_ok()
            && end.is_some_and(|end| end.generation == self.generation && end.index >= last)
    }

    /// Lets the next attempt at a full backup start immediately.
    pub(super) fn skip_backoff(&mut self) {
        self.backoff.1 = Duration::ZERO;
    }

    /// Records that a log file could not be uploaded.
    pub(super) fn log_failed(&mut self, now: Duration) {
        self.cleanup.failing_since.get_or_insert(now);
        self.cleanup.is_due |= now >= self.cleanup.repeat_at;
    }

    /// Returns the job that is due on the lane for full backups, which the caller must start.
    pub(super) fn next_full_job(&mut self, now: &Observation, is_requested: bool) -> Option<Job> {
        if let Cleanup { is_due: true, failing_since: Some(since), .. } = self.cleanup {
            let repeat_at = now.uptime + self.options.backoff_max;
            self.cleanup = Cleanup { is_due: false, repeat_at, ..self.cleanup };
            let failing_for = now.uptime.saturating_sub(since);
            return Some(Job::MakeRoom { now: now.wall_clock, failing_for });
        }
        if now.uptime < self.backoff.1 {
            return None;
        }
        let upload = || Some(Job::UploadFull(self.name_at(now), Arc::clone(&now.state)));
        let Some((full, stage)) = self.full else { return upload() };
        // After a clock jump, a timestamp can be far in the future.
        let age = Duration::from_nanos(now.wall_clock.0.abs_diff(full.time.0));
        match stage {
            Stage::Verify => (self.archived >= full.last).then_some(Job::Verify(full)),
            Stage::Prune(at) if at <= now.uptime => Some(Job::Prune(now.wall_clock)),
            _ if is_requested || age >= self.options.full_interval => upload(),
            Stage::Rejected(since)
                if !self.is_replacement && now.uptime >= since + self.options.backoff_max =>
            {
                upload()
            }
            Stage::Rejected(_) => Some(Job::Verify(full)),
            Stage::Prune(_) => {
                let may_record = now.state.cluster_version() >= ClusterVersion::V0_11;
                (may_record && self.recorded != Some(full)).then_some(Job::RecordHistory(full))
            }
        }
    }

    /// Records a successful step of a full backup.
    pub(super) fn step_succeeded(&mut self, step: FullStep, now: Duration) {
        self.backoff.1 = Duration::ZERO;
        match (step, &mut self.full) {
            // A gap in the log makes the full backups before it useless for this session.
            (FullStep::Upload(name), full) if name.last >= self.base => {
                self.is_replacement = matches!(full, Some((_, Stage::Rejected(_))));
                *full = Some((name, Stage::Verify));
            }
            (FullStep::Verify(name), Some((full, stage))) if name == *full => {
                (*stage, self.verified) = (Stage::Prune(Duration::ZERO), Some(name));
                (self.backoff.0, self.cleanup) = (0, Cleanup::default());
                self.logs.retain(|log| log.last > name.last);
                self.scrubbed = 0;
                self.scrubs_before_full = SCRUBS_PER_FULL;
            }
            (FullStep::RecordHistory(name), _) => self.recorded = Some(name),
            (FullStep::Prune, Some((_, stage))) => *stage = Stage::prune_later(self.options, now),
            _ => {}
        }
    }

    /// Records a failed step of a full backup. Attempts back off from `delay`, because each one
    /// writes the whole state to this member's disk.
    pub(super) fn step_failed(&mut self, step: FullStep, now: Duration, delay: Duration) {
        let backoff_max = self.options.backoff_max;
        match (step, &mut self.full) {
            (FullStep::Prune, Some((_, stage))) => {
                *stage = Stage::prune_later(self.options, now);
                return;
            }
            (FullStep::Verify(_), Some((_, stage @ Stage::Verify))) => {
                (*stage, self.verified) = (Stage::Rejected(now), None);
            }
            _ => {}
        }
        self.cleanup.failing_since.get_or_insert(now);
        self.cleanup.is_due = true;
        let failures = self.backoff.0.saturating_add(1);
        let delay = delay.saturating_mul(2_u32.saturating_pow(failures)).min(backoff_max);
        self.backoff = (failures, now + delay);
    }

    /// Returns the name of the latest full backup if it is verified.
    pub(super) fn completed_full(&self) -> Option<FileName> {
        self.full.map(|(name, _)| name).filter(|name| self.verified == Some(*name))
    }

    /// Returns the name for a full backup of the observed state.
    fn name_at(&self, now: &Observation) -> FileName {
        let name = FileName {
            cluster: self.options.cluster,
            generation: self.generation,
            last: now.state.applied_index,
            first: None,
            term: now.state.applied_term,
            revision: now.state.revision,
            time: now.wall_clock,
        };
        name.rounded()
    }
}
