//! Takes snapshots when one is due, on request, or when a peer needs one.
//!
//! The thread and the simulator share this driver, and each supplies a clock. It writes an
//! immutable view of the published state, so it blocks no other actor. WalWriter is notified of
//! each snapshot and then removes the log that no retained snapshot needs.

use std::{
    collections::VecDeque,
    sync::{Arc, PoisonError, atomic::Ordering},
    time::Duration,
};

use raft::eraftpb::{ConfState, SnapshotMetadata};

use super::{
    SnapshotTaken, SnapshotterCommand,
    engine::{
        Growth, Policy,
        rewrite::{self, RewriteInput, RewriteStep},
        scrub::{ScrubConfig, ScrubEffect, ScrubInput, ScrubbedFile, Scrubber},
    },
};
use crate::{
    actors::{
        mailbox::thread_waker::WakingSender,
        wal_writer::{Control, WalStatus},
    },
    metrics::Metrics,
    published::{PublishedState, RewritePoint},
    storage::{
        adoption_record,
        disk::{Disk, DiskError},
        snapshot::{SnapshotDir, SnapshotError, SnapshotMeta, SnapshotName, SnapshotReader},
        state_file,
        wal::SnapshotMark,
    },
    types::{ClusterVersion, Index, MemberId},
};

/// How long automatic snapshots are suspended after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Delivers the driver's replies. It must not block.
pub trait SnapshotterOutput {
    /// Offers a snapshot to RaftNode.
    fn taken(&mut self, snapshot: SnapshotTaken);
}

/// Collects the replies, for the simulator and for tests.
impl SnapshotterOutput for Vec<SnapshotTaken> {
    fn taken(&mut self, snapshot: SnapshotTaken) {
        self.push(snapshot);
    }
}

/// The driver's dependencies.
pub struct SnapshotterDeps {
    pub disk: Arc<dyn Disk>,
    pub dir: SnapshotDir,
    /// The number of snapshots to keep; 0 keeps all.
    pub keep: usize,
    /// Decides when a snapshot is due.
    pub policy: Policy,
    /// What to scrub, and how often.
    pub scrub: ScrubConfig,
    /// The state to save.
    pub published: Arc<PublishedState>,
    /// The size of the log.
    pub wal: Arc<WalStatus>,
    /// Notifies WalWriter of each snapshot.
    pub wal_writer: WakingSender<Control>,
    /// Snapshot metrics.
    pub metrics: Arc<Metrics>,
}

/// The thread-independent part of Snapshotter; see the module documentation.
pub struct SnapshotterDriver {
    deps: SnapshotterDeps,
    /// Returns the time since an arbitrary epoch.
    clock: Box<dyn Fn() -> Duration + Send>,
    /// Called with the length of each saved record.
    on_record: Box<dyn FnMut(usize) + Send>,
    /// The index of the newest snapshot that was either taken locally or received and installed.
    last: Index,
    failed_at: Option<Duration>,
    /// For each retained snapshot, oldest first: the largest size of the state from it to the next.
    peak_sizes: VecDeque<u64>,
    scrubber: Scrubber,
    clean_scrubs: u64,
    /// When to try to make `member/snap/db` a directory. `None` once it is one.
    replace_database_at: Option<Duration>,
}

impl SnapshotterDriver {
    /// Creates a driver. [`Self::start`] must be called next.
    pub fn new(
        deps: SnapshotterDeps,
        clock: impl Fn() -> Duration + Send + 'static,
        on_record: impl FnMut(usize) + Send + 'static,
    ) -> SnapshotterDriver {
        let last = Index(deps.wal.snapshot_index.load(Ordering::Acquire));
        let (clock, on_record) = (Box::new(clock), Box::new(on_record));
        let scrubber =
            Scrubber::new(deps.scrub.clone(), Arc::clone(&deps.disk), deps.dir.clone(), clock());
        let (failed_at, clean_scrubs) = (None, 0);
        let names = deps.dir.list().unwrap_or_default().into_iter().take(deps.keep).rev();
        let peak_sizes =
            names.filter_map(|name| deps.dir.open_file(name).ok()?.len().ok()).collect();
        SnapshotterDriver {
            deps,
            clock,
            on_record,
            last,
            failed_at,
            peak_sizes,
            scrubber,
            clean_scrubs,
            replace_database_at: Some(Duration::ZERO),
        }
    }

    /// Offers the newest snapshot to RaftNode.
    pub fn start(&self, output: &mut impl SnapshotterOutput) {
        self.offer_newest(Index(0), output);
    }

    /// Handles a command. Returns false for [`SnapshotterCommand::Stop`].
    pub fn handle(
        &mut self,
        command: SnapshotterCommand,
        output: &mut impl SnapshotterOutput,
    ) -> bool {
        self.adopt_installed();
        match command {
            SnapshotterCommand::Stop => return false,
            SnapshotterCommand::Take => {
                if self.has_new_entries() {
                    self.take_or_log(output);
                }
            }
            SnapshotterCommand::TakeForPeer(index) => {
                // Without new entries this rewrites the newest snapshot, whose file is unusable.
                let is_applied = index <= self.deps.published.state.load().applied_index;
                if !self.offer_newest(index, output) && is_applied && !self.has_just_failed() {
                    self.take_or_log(output);
                }
            }
            SnapshotterCommand::Verify(index) => self.verify(index, output),
            SnapshotterCommand::Rewrite(point) => {
                if let Err(error) = self.rewrite(point, output) {
                    tracing::warn!(%error, "cannot replace the snapshots");
                }
            }
            SnapshotterCommand::CheckDue => {
                self.record_size(self.deps.published.state.load().size_bytes());
                if self.is_due() && !self.has_just_failed() {
                    self.take_or_log(output);
                }
                self.replace_database();
                self.scrub(output);
            }
        }
        true
    }

    /// Returns the number of scrubbing passes that have found all files intact.
    pub fn clean_scrubs(&self) -> u64 {
        self.clean_scrubs
    }

    /// Makes `member/snap/db` a directory, once no release that needs the file can run on the data.
    fn replace_database(&mut self) {
        let SnapshotterDeps { disk, dir, published, .. } = &self.deps;
        let Some(due) = self.replace_database_at else { return };
        if published.state.load().cluster_version() < ClusterVersion::V0_11 || (self.clock)() < due
        {
            return;
        }
        let result = adoption_record::replace_with_directory(&**disk, dir.path());
        self.replace_database_at = result.is_err().then(|| (self.clock)() + RETRY_AFTER);
        if let Err(error) = result {
            tracing::warn!(%error, "cannot make member/snap/db a directory; retrying later");
        }
    }

    /// Performs the next step of scrubbing, if one is due.
    fn scrub(&mut self, output: &mut impl SnapshotterOutput) {
        let input = ScrubInput {
            now: (self.clock)(),
            snapshot: self.last,
            applied: self.deps.published.state.load().applied_index,
            synced: *self.deps.wal.synced.lock().unwrap_or_else(PoisonError::into_inner),
        };
        let effect = self.scrubber.step(input);
        self.deps.published.disk.is_scrubbing.store(self.scrubber.is_active(), Ordering::Relaxed);
        let Some(effect) = effect else { return };
        let metrics = self.deps.metrics.scrub.clone();
        match effect {
            ScrubEffect::Verified(bytes) => metrics.bytes.inc_by(bytes),
            ScrubEffect::Corrupt(file, error) => {
                tracing::error!(error, "scrubbing found a corrupt file; rewriting it from memory");
                metrics.repair_pending.set(1);
                match file {
                    ScrubbedFile::Snapshot => metrics.corrupt_snapshots.inc(),
                    ScrubbedFile::Wal => metrics.corrupt_segments.inc(),
                }
            }
            ScrubEffect::ReplaceSnapshot(name) => {
                if self.replace(name, output) {
                    self.scrubber.snapshot_replaced();
                    metrics.repair_pending.set(0);
                    tracing::warn!("repaired the snapshot; check this member's disk");
                }
            }
            // If the queue is full, the scrubber repeats the request.
            ScrubEffect::DiscardWal(sequence) => {
                _ = self.deps.wal_writer.try_send(Control::Discard(sequence));
            }
            ScrubEffect::TakeSnapshot => _ = self.replace(None, output),
            ScrubEffect::WalRepaired(sequence) => {
                _ = self.deps.wal_writer.try_send(Control::Discard(sequence));
                metrics.repair_pending.set(0);
                tracing::warn!("repaired the WAL; check this member's disk");
            }
            ScrubEffect::Completed => {
                self.clean_scrubs += 1;
                metrics.clean_passes.inc();
                tracing::info!("scrubbing found the snapshot and the WAL intact");
            }
            ScrubEffect::Failed(error) => tracing::warn!(error, "scrubbing failed; retrying later"),
        }
    }

    /// Performs the next step in replacing the files from before `point`.
    fn rewrite(
        &mut self,
        point: RewritePoint,
        output: &mut impl SnapshotterOutput,
    ) -> Result<(), DiskError> {
        let SnapshotterDeps { dir, keep, published, wal, wal_writer, .. } = &self.deps;
        if published.disk.rewritten().index >= point.index {
            return Ok(());
        }
        let snapshots = dir.list()?.into_iter().map(|name| name.index);
        let snapshots: Vec<Index> = snapshots.filter(|index| *index <= self.last).collect();
        let input = RewriteInput {
            index: point.index,
            seal: *wal.seal.lock().unwrap_or_else(PoisonError::into_inner),
            snapshots: &snapshots,
            keep: *keep,
            applied: published.state.load().applied_index,
        };
        match rewrite::next_step(input) {
            RewriteStep::SealWal => _ = wal_writer.try_send(Control::Seal(point.index)),
            RewriteStep::TakeSnapshot if !self.has_just_failed() => _ = self.take_or_log(output),
            RewriteStep::TakeSnapshot | RewriteStep::Wait => {}
            RewriteStep::DiscardWal(sequence) => {
                _ = wal_writer.try_send(Control::Discard(sequence));
            }
            RewriteStep::RemoveSnapshots(first) => {
                dir.remove_before(first)?;
                let kept = snapshots.iter().filter(|index| **index >= first).count();
                self.peak_sizes.drain(..self.peak_sizes.len().saturating_sub(kept));
                published.disk.set_rewritten(point);
            }
        }
        Ok(())
    }

    fn has_new_entries(&self) -> bool {
        self.deps.published.state.load().applied_index != self.last
    }

    /// Takes a snapshot. Returns whether that succeeded.
    fn take_or_log(&mut self, output: &mut impl SnapshotterOutput) -> bool {
        let result = self.take(output);
        self.failed_at = result.is_err().then(&self.clock);
        if result.is_ok() {
            self.deps.published.sessions.snapshot_taken();
        }
        if let Err(error) = &result {
            tracing::error!(%error, "snapshot failed; the log is kept until one succeeds");
            if matches!(error, SnapshotError::Disk(error) if error.is_no_space()) {
                self.deps.published.obstacles.record_no_space();
            }
        }
        result.is_ok()
    }

    /// Replaces the snapshot at `index` with the state in memory if its file is corrupt.
    fn verify(&mut self, index: Index, output: &mut impl SnapshotterOutput) {
        let SnapshotterDeps { disk, dir, .. } = &self.deps;
        let names = dir.list().unwrap_or_default();
        let Some(name) = names.into_iter().find(|name| name.index == index) else { return };
        let Err(error) = SnapshotReader::verify(&**disk, &name.path(dir.path())) else { return };
        tracing::error!(%error, "a snapshot file is corrupt; taking a new snapshot");
        self.replace(Some(name), output);
    }

    /// Takes a snapshot, and sets the `corrupt` one aside. Returns whether a snapshot was taken.
    fn replace(
        &mut self,
        corrupt: Option<SnapshotName>,
        output: &mut impl SnapshotterOutput,
    ) -> bool {
        if self.has_just_failed() || !self.take_or_log(output) {
            return false;
        }
        // The new snapshot may have overwritten the file, or retention may have removed it.
        let dir = &self.deps.dir;
        if let Some(name) = corrupt.filter(|name| name.index != self.last)
            && dir.has(name).unwrap_or(true)
            && let Err(error) = dir.set_aside(name)
        {
            tracing::warn!(%error, "cannot rename the corrupt snapshot");
        }
        true
    }

    fn has_just_failed(&self) -> bool {
        self.failed_at.is_some_and(|at| (self.clock)().saturating_sub(at) < RETRY_AFTER)
    }

    fn is_due(&self) -> bool {
        let SnapshotterDeps { wal, published, policy, .. } = &self.deps;
        if wal.snapshot_index.load(Ordering::Acquire) != self.last.0 {
            return false; // WalWriter has not seen the last snapshot, so its log size is stale
        }
        let state = published.state.load();
        // After a large deletion, new snapshots replace the large ones and release their log.
        let has_shrunk = published.disk.has_oversized_files(state.size_bytes());
        (has_shrunk && state.applied_index > self.last)
            || policy.is_due(Growth {
                log_bytes: wal.bytes_since_snapshot.load(Ordering::Acquire),
                entries: state.applied_index.0.saturating_sub(self.last.0),
                state_bytes: state.data_bytes(),
            })
    }

    /// Adopts a peer's snapshot once it is installed, as if it had been taken locally. Nothing may
    /// be removed until RaftNode has recorded it in the log, because it may never be used.
    fn adopt_installed(&mut self) {
        let installed = Index(self.deps.wal.snapshot_index.load(Ordering::Acquire));
        if installed <= self.last {
            return;
        }
        self.last = installed;
        match self.deps.dir.list() {
            Ok(names) => {
                if let Some(name) = names.iter().find(|name| name.index == installed) {
                    let (index, term) = (name.index, name.term);
                    let bytes = self.deps.published.state.load().size_bytes();
                    self.release_old(SnapshotMark { index, term, installed: false }, bytes);
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot remove old snapshots; will retry after the next one");
            }
        }
    }

    /// Offers the newest snapshot to RaftNode. Returns false if there is none at or after `index`.
    fn offer_newest(&self, index: Index, output: &mut impl SnapshotterOutput) -> bool {
        // Ignore a peer's snapshot that is not installed: this member lacks the entries that follow
        // it.
        let applied = self.deps.published.state.load().applied_index;
        let names = self.deps.dir.list().unwrap_or_default();
        let newest = names.into_iter().find(|name| name.index <= applied);
        let Some(name) = newest.filter(|name| name.index >= index) else { return false };
        match self.deps.dir.open(name) {
            Ok(reader) => {
                output.taken(SnapshotTaken(metadata_of(reader.meta())));
                true
            }
            Err(error) => {
                tracing::error!(%error, "the newest snapshot cannot be offered to peers");
                false
            }
        }
    }

    /// Removes old snapshots and lets WalWriter remove the log that the remaining ones do not need.
    fn release_old(&mut self, mark: SnapshotMark, state_bytes: u64) {
        let keep = if self.deps.keep == 0 { usize::MAX } else { self.deps.keep };
        // WalWriter must be notified even if an old snapshot could not be removed, or no further
        // snapshot would ever be due. In that case it removes nothing.
        let release = match self.deps.dir.retain(keep) {
            Ok(oldest) => oldest.map_or(mark.index, |name| name.index.min(mark.index)),
            Err(error) => {
                tracing::warn!(%error, "cannot remove old snapshots; will retry after the next one");
                Index(0)
            }
        };
        // Fails only during shutdown, in which case the next startup finds the snapshot anyway.
        _ = self.deps.wal_writer.send(Control::Snapshotted { mark, release });
        self.peak_sizes.push_back(0);
        self.peak_sizes.drain(..self.peak_sizes.len().saturating_sub(self.deps.keep));
        self.record_size(state_bytes);
    }

    /// Records a size of the state since the newest snapshot, and publishes the largest one that new
    /// snapshots can remove from the disk.
    fn record_size(&mut self, state_bytes: u64) {
        if let Some(peak) = self.peak_sizes.back_mut() {
            *peak = state_bytes.max(*peak);
        }
        let largest = self.peak_sizes.iter().copied().max().unwrap_or(0);
        self.deps.published.disk.largest_state_bytes.store(largest, Ordering::Relaxed);
    }

    /// Saves the published state.
    fn take(&mut self, output: &mut impl SnapshotterOutput) -> Result<(), SnapshotError> {
        let SnapshotterDeps { published, disk, dir, metrics, .. } = &self.deps;
        let state = published.state.load_full();
        let started = (self.clock)();
        let identity = &published.identity;
        let meta = state_file::meta_of(&state, identity.cluster_id, identity.member_id);
        let bytes = state_file::save_with(disk, dir.path(), &meta, &state, &mut self.on_record)?;
        self.last = meta.index;
        published.disk.saved_membership.send_replace(Arc::clone(state.membership()));
        let took = (self.clock)().saturating_sub(started);
        metrics.observe_snapshot(took, bytes);
        tracing::info!(index = %meta.index, revision = %meta.revision, bytes, ?took, "saved snapshot");
        self.release_old(
            SnapshotMark { index: meta.index, term: meta.term, installed: false },
            state.size_bytes(),
        );
        output.taken(SnapshotTaken(metadata_of(&meta)));
        Ok(())
    }
}

/// Returns a snapshot's metadata as the `raft` crate expects it.
pub fn metadata_of(meta: &SnapshotMeta) -> SnapshotMetadata {
    let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect::<Vec<_>>();
    let conf_state = &meta.conf_state;
    let (index, term) = (meta.index.0, meta.term.0);
    let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
    metadata.set_conf_state(ConfState {
        voters: ids(&conf_state.voters),
        learners: ids(&conf_state.learners),
        voters_outgoing: ids(&conf_state.voters_outgoing),
        learners_next: ids(&conf_state.learners_next),
        auto_leave: conf_state.auto_leave,
        ..ConfState::default()
    });
    metadata
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod scrub_tests;
