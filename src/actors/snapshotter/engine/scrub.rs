//! Scrubbing: rereads the files that a restart would need, and has corrupt ones rewritten from
//! memory.
//!
//! A pass verifies the newest snapshot and then the WAL after it, a limited amount per step. A
//! corrupt snapshot is replaced by a new one. A corrupt WAL continues in a new segment, and the
//! earlier segments are removed once a snapshot covers them. Neither repair needs a peer.

use std::{mem, path::PathBuf, sync::Arc, time::Duration};

use crate::{
    storage::{
        disk::{Disk, DiskError, Operation},
        snapshot::{SnapshotDir, SnapshotError, SnapshotName, SnapshotReader},
        wal::{DiscardProgress, WalError, WalPosition, WalVerifier},
    },
    types::Index,
};

/// The minimum time between two steps, and the bytes verified in each. Steps follow Snapshotter's
/// ticks, which are 100 ms apart, so the rate is about 5 MiB/s.
const STEP_INTERVAL: Duration = Duration::from_millis(50);
const STEP_BYTES: u64 = 512 << 10;
/// The maximum delay before the next pass, if this one did not find everything intact.
const RECHECK_DELAY: Duration = Duration::from_secs(60);
/// How often a request to WalWriter is repeated.
const DISCARD_INTERVAL: Duration = Duration::from_secs(1);

/// What to scrub, and how often.
#[derive(Clone, Debug, Default)]
pub struct ScrubConfig {
    /// `--scrub-interval`: the time between two passes. Zero disables scrubbing.
    pub interval: Duration,
    pub wal_dir: PathBuf,
}

/// The member's status at the time of a step.
#[derive(Clone, Copy, Debug)]
pub struct ScrubInput {
    /// The time since an arbitrary epoch.
    pub now: Duration,
    /// The index of the newest snapshot.
    pub snapshot: Index,
    /// The index of the state in memory.
    pub applied: Index,
    /// The position up to which the WAL is durable.
    pub synced: WalPosition,
}

/// The kind of a corrupt file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubbedFile {
    Snapshot,
    /// A WAL segment.
    Wal,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubEffect {
    /// This many bytes were found intact.
    Verified(u64),
    /// Report a corrupt file, with a description. Its repair follows.
    Corrupt(ScrubbedFile, String),
    /// Take a snapshot in place of this one, or of a missing one, and then call
    /// [`Scrubber::snapshot_replaced`]. Repeated until then.
    ReplaceSnapshot(Option<SnapshotName>),
    /// Ask WalWriter to discard the segments up to this one. Repeated until they are gone.
    DiscardWal(u64),
    /// Take a snapshot, which allows WalWriter to discard them.
    TakeSnapshot,
    /// Report that a restart no longer reads the segments up to this one, and discard them.
    WalRepaired(u64),
    /// Report that a pass has found all files intact.
    Completed,
    /// Report that a pass has ended with an error that does not indicate corruption.
    Failed(String),
}

enum Phase {
    Idle { due: Duration },
    Snapshot(Box<SnapshotReader>, SnapshotName),
    ReplacingSnapshot(Option<SnapshotName>),
    Wal(Option<Box<WalVerifier>>),
    DiscardingWal { sequence: u64, request_due: Duration },
}

/// The state of scrubbing; see the module documentation.
pub struct Scrubber {
    config: ScrubConfig,
    disk: Arc<dyn Disk>,
    snapshots: SnapshotDir,
    phase: Phase,
    step_due: Duration,
    /// The current pass has found no corruption.
    is_clean: bool,
}

impl Scrubber {
    /// Creates a scrubber. Startup has just read the files, so the first pass is an interval away.
    pub fn new(
        config: ScrubConfig,
        disk: Arc<dyn Disk>,
        snapshots: SnapshotDir,
        now: Duration,
    ) -> Scrubber {
        let phase = Phase::Idle { due: now.saturating_add(config.interval) };
        Scrubber { config, disk, snapshots, phase, step_due: now, is_clean: true }
    }

    /// Performs the next step, if one is due.
    pub fn step(&mut self, input: ScrubInput) -> Option<ScrubEffect> {
        if self.config.interval.is_zero() || input.now < self.step_due {
            return None;
        }
        self.step_due = input.now + STEP_INTERVAL;
        let (phase, effect) = match mem::replace(&mut self.phase, Phase::Wal(None)) {
            Phase::Idle { due } if input.now < due => (Phase::Idle { due }, None),
            Phase::Idle { .. } => self.begin_pass(input),
            Phase::Snapshot(reader, name) => self.verify_snapshot(reader, name, input),
            Phase::ReplacingSnapshot(name) => {
                (Phase::ReplacingSnapshot(name), Some(ScrubEffect::ReplaceSnapshot(name)))
            }
            Phase::Wal(verifier) => self.verify_wal(verifier, input),
            Phase::DiscardingWal { sequence, request_due } => {
                self.discard_wal(sequence, request_due, input)
            }
        };
        self.phase = phase;
        self.is_clean &= !matches!(effect, Some(ScrubEffect::Corrupt(..)));
        effect
    }

    /// Returns whether a pass is in progress.
    pub fn is_active(&self) -> bool {
        !matches!(self.phase, Phase::Idle { .. })
    }

    /// Continues the pass after a [`ScrubEffect::ReplaceSnapshot`] has succeeded.
    pub fn snapshot_replaced(&mut self) {
        self.phase = Phase::Wal(None);
    }

    fn begin_pass(&mut self, input: ScrubInput) -> (Phase, Option<ScrubEffect>) {
        self.is_clean = true;
        let names = match self.snapshots.list() {
            Ok(names) => names,
            Err(error) => return self.fail(&error, input),
        };
        let Some(&name) = names.iter().find(|name| name.index == input.snapshot) else {
            // A restart would load a peer's newer snapshot, or needs none at all.
            if input.snapshot == Index(0) || names.iter().any(|name| name.index > input.snapshot) {
                return (Phase::Wal(None), None);
            }
            let what = format!("the snapshot at index {} is missing", input.snapshot);
            let effect = ScrubEffect::Corrupt(ScrubbedFile::Snapshot, what);
            return (Phase::ReplacingSnapshot(None), Some(effect));
        };
        match self.snapshots.open_uncached(name) {
            Ok(reader) => (Phase::Snapshot(Box::new(reader), name), None),
            Err(error) => self.snapshot_failed(name, &error, input),
        }
    }

    fn verify_snapshot(
        &self,
        mut reader: Box<SnapshotReader>,
        name: SnapshotName,
        input: ScrubInput,
    ) -> (Phase, Option<ScrubEffect>) {
        match reader.verify_some(STEP_BYTES) {
            Ok(Some(bytes)) => (Phase::Snapshot(reader, name), Some(ScrubEffect::Verified(bytes))),
            Ok(None) => (Phase::Wal(None), None),
            Err(error) => self.snapshot_failed(name, &error, input),
        }
    }

    fn snapshot_failed(
        &self,
        name: SnapshotName,
        error: &SnapshotError,
        input: ScrubInput,
    ) -> (Phase, Option<ScrubEffect>) {
        match error {
            SnapshotError::Disk(error) if !is_unreadable(error) => self.fail(error, input),
            _ => {
                let effect = ScrubEffect::Corrupt(ScrubbedFile::Snapshot, error.to_string());
                (Phase::ReplacingSnapshot(Some(name)), Some(effect))
            }
        }
    }

    fn verify_wal(
        &self,
        verifier: Option<Box<WalVerifier>>,
        input: ScrubInput,
    ) -> (Phase, Option<ScrubEffect>) {
        let mut verifier = verifier.unwrap_or_else(|| {
            let (disk, dir) = (Arc::clone(&self.disk), self.config.wal_dir.clone());
            Box::new(WalVerifier::new(disk, dir, input.synced))
        });
        match verifier.verify(input.snapshot, STEP_BYTES) {
            Ok(Some(bytes)) => (Phase::Wal(Some(verifier)), Some(ScrubEffect::Verified(bytes))),
            Ok(None) if self.is_clean => {
                let due = input.now.saturating_add(self.config.interval);
                (Phase::Idle { due }, Some(ScrubEffect::Completed))
            }
            Ok(None) => (self.recheck_soon(input), None),
            Err(WalError::Disk(error)) if !is_unreadable(&error) => self.fail(&error, input),
            Err(error) => {
                // The rest of the log is unverified, so all of it is discarded.
                let sequence = input.synced.sequence;
                let effect = ScrubEffect::Corrupt(ScrubbedFile::Wal, error.without_remedy());
                (Phase::DiscardingWal { sequence, request_due: input.now }, Some(effect))
            }
        }
    }

    fn discard_wal(
        &self,
        sequence: u64,
        request_due: Duration,
        input: ScrubInput,
    ) -> (Phase, Option<ScrubEffect>) {
        let phase = |request_due| Phase::DiscardingWal { sequence, request_due };
        match DiscardProgress::read(&*self.disk, &self.config.wal_dir, sequence, input.snapshot) {
            Ok(DiscardProgress::Done) => {
                (self.recheck_soon(input), Some(ScrubEffect::WalRepaired(sequence)))
            }
            Ok(DiscardProgress::NeedsSnapshot(index))
                if input.snapshot < index && index <= input.applied && input.now < request_due =>
            {
                (phase(request_due), Some(ScrubEffect::TakeSnapshot))
            }
            _ if input.now < request_due => (phase(request_due), None),
            _ => (phase(input.now + DISCARD_INTERVAL), Some(ScrubEffect::DiscardWal(sequence))),
        }
    }

    fn fail(&self, error: &DiskError, input: ScrubInput) -> (Phase, Option<ScrubEffect>) {
        (self.recheck_soon(input), Some(ScrubEffect::Failed(error.to_string())))
    }

    fn recheck_soon(&self, input: ScrubInput) -> Phase {
        Phase::Idle { due: input.now + self.config.interval.min(RECHECK_DELAY) }
    }
}

/// Returns whether the file's data cannot be read, as opposed to, say, a lack of file descriptors.
fn is_unreadable(error: &DiskError) -> bool {
    error.operation == Operation::Read
}
