//! Drives WalWriter's engine: receives batches and commands, writes batches in groups, prefills
//! space for later ones, and reports what is durable.
//!
//! The thread and the simulator share this driver and only decide when it runs.

use std::{
    sync::{Arc, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, TryRecvError};

use super::{
    Append, Control, Persisted, WalStatus,
    engine::{WalWriterEngine, Written},
};
use crate::{metrics::Metrics, storage::wal::WalError, types::Index};

/// The idle time after which the newest batches are marked as synced.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The idle time after which space for later batches is prefilled.
const PREFILL_AFTER: Duration = Duration::from_millis(20);
/// The retry interval for writes to a full disk.
const FULL_RETRY: Duration = Duration::from_millis(200);
/// The maximum number of batches per group.
const GROUP_BATCHES_MAX: usize = 256;

/// Delivers the driver's replies. It must not block.
pub trait WalWriterOutput {
    /// Reports the last batch of a group that is on disk.
    fn persisted(&mut self, batch: Persisted);
}

/// Collects the replies, for the simulator and for tests.
impl WalWriterOutput for Vec<Persisted> {
    fn persisted(&mut self, batch: Persisted) {
        self.push(batch);
    }
}

/// The driver's dependencies.
pub struct WalWriterDeps {
    /// The current size of the log.
    pub status: Arc<WalStatus>,
    /// Measures each write.
    pub metrics: Arc<Metrics>,
}

/// The thread-independent part of WalWriter; see the module documentation.
pub struct WalWriterDriver {
    engine: WalWriterEngine,
    batches: Receiver<Append>,
    commands: Receiver<Control>,
    deps: WalWriterDeps,
    /// The newest batches are marked as synced.
    is_marked: bool,
}

impl WalWriterDriver {
    /// Creates a driver that reads from these channels, and reports the current size of the log.
    pub fn new(
        engine: WalWriterEngine,
        batches: Receiver<Append>,
        commands: Receiver<Control>,
        deps: WalWriterDeps,
    ) -> WalWriterDriver {
        let driver = WalWriterDriver { engine, batches, commands, deps, is_marked: false };
        driver.publish();
        driver
    }

    pub fn engine(&self) -> &WalWriterEngine {
        &self.engine
    }

    /// Writes the queued batches as one group and handles one command. Returns false after a stop
    /// command or when the senders are dropped, by which point everything has been written.
    pub fn handle_messages(&mut self, output: &mut impl WalWriterOutput) -> Result<bool, WalError> {
        match self.batches.try_recv() {
            Ok(first) => self.write_group(first, output)?,
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return self.stop(output),
        }
        self.update_retention()?;
        match self.commands.try_recv() {
            Ok(Control::Snapshotted { mark, release }) => {
                self.engine.snapshotted(mark, release)?;
                self.is_marked = false;
                self.publish();
            }
            Ok(Control::Discard(sequence)) => {
                self.engine.discard_through(sequence)?;
                self.publish_seal();
                self.publish();
            }
            Ok(Control::Seal(index)) => {
                self.engine.seal(index)?;
                self.publish_seal();
                self.publish();
            }
            Err(TryRecvError::Empty) => {}
            Ok(Control::Stop) | Err(TryRecvError::Disconnected) => return self.stop(output),
        }
        Ok(true)
    }

    /// Applies RaftNode's retention for followers, unless new entries need the space.
    fn update_retention(&mut self) -> Result<(), WalError> {
        let first = self.deps.status.retained_from.load(Ordering::Acquire);
        self.engine.retain_from((first != 0 && !self.engine.is_waiting()).then_some(Index(first)))
    }

    /// Returns whether no message is queued.
    pub fn is_idle(&self) -> bool {
        self.batches.is_empty() && self.commands.is_empty()
    }

    /// Returns the idle time after which [`Self::do_idle_work`] must be called.
    pub fn idle_work_delay(&self) -> Duration {
        if self.engine.is_waiting() {
            FULL_RETRY
        } else if self.engine.has_unfilled_space() {
            PREFILL_AFTER
        } else {
            IDLE_AFTER
        }
    }

    /// Retries a write to a full disk, prefills space for later batches, or marks the log as
    /// synced.
    pub fn do_idle_work(&mut self, output: &mut impl WalWriterOutput) -> Result<(), WalError> {
        self.update_retention()?;
        if self.engine.is_waiting() {
            self.write(output)?;
        } else if self.engine.has_unfilled_space() {
            while self.is_idle() && self.engine.has_unfilled_space() {
                self.engine.prefill_segment()?;
            }
        } else if !self.is_marked {
            self.engine.mark_synced()?;
            self.is_marked = true;
            self.publish();
        }
        Ok(())
    }

    /// Writes `first` and the batches queued behind it.
    fn write_group(
        &mut self,
        first: Append,
        output: &mut impl WalWriterOutput,
    ) -> Result<(), WalError> {
        let waiting = self.batches.try_iter().take(GROUP_BATCHES_MAX - 1);
        for batch in std::iter::once(first).chain(waiting) {
            self.engine.add(batch);
        }
        self.write(output)?;
        // Under constant load there is no idle time for this. RaftNode has already been notified
        // and is busy handling that.
        if self.engine.wal().is_fill_due() {
            self.engine.prefill_segment()?;
        }
        Ok(())
    }

    #[allow(clippy::disallowed_methods, reason = "measures the disk; no decision depends on it")]
    fn write(&mut self, output: &mut impl WalWriterOutput) -> Result<(), WalError> {
        self.is_marked = false;
        let started = Instant::now();
        let Written { persisted, entries, synced, no_space } = self.engine.write()?;
        let took = started.elapsed();
        let WalWriterDeps { metrics, status, .. } = &self.deps;
        metrics.observe_wal_group(took, entries, synced);
        if took > Duration::from_secs(1) {
            tracing::warn!(?took, entries, "slow fdatasync");
        }
        metrics.disk_full.set(i64::from(no_space));
        let was_full = status.no_space.swap(no_space, Ordering::AcqRel);
        if no_space && !was_full {
            tracing::error!("no space left for the WAL: rejecting writes until space is freed");
        } else if was_full && !no_space {
            tracing::warn!("the WAL has space again; accepting writes");
        }
        self.publish();
        if let Some(number) = persisted {
            status.persisted.store(number, Ordering::Release);
            output.persisted(Persisted { number });
        }
        Ok(())
    }

    fn stop(&mut self, output: &mut impl WalWriterOutput) -> Result<bool, WalError> {
        while let Ok(batch) = self.batches.try_recv() {
            self.write_group(batch, output)?;
        }
        self.engine.mark_synced()?;
        Ok(false)
    }

    fn publish_seal(&self) {
        *self.deps.status.seal.lock().unwrap_or_else(PoisonError::into_inner) =
            self.engine.wal().seal_status();
    }

    fn publish(&self) {
        let (status, stats) = (&self.deps.status, self.engine.wal().stats());
        let since = self.engine.bytes_since_snapshot();
        status.bytes_since_snapshot.store(since, Ordering::Release);
        status.snapshot_index.store(self.engine.snapshot().0, Ordering::Release);
        let before = status.bytes_appended.swap(stats.bytes_appended, Ordering::Relaxed);
        self.deps.metrics.wal_write_bytes.inc_by(stats.bytes_appended - before);
        *status.synced.lock().unwrap_or_else(PoisonError::into_inner) =
            self.engine.wal().synced_position();
        status.syncs.store(stats.syncs, Ordering::Relaxed);
        status.segments.store(stats.segments, Ordering::Relaxed);
        status.segment_bytes.store(stats.segment_bytes, Ordering::Relaxed);
    }
}
