//! Appends to a WAL.
//!
//! [`Wal::append`] encodes into a buffer, [`Wal::write`] writes the buffer as one batch, and
//! [`Wal::sync`] makes it durable. Several appends followed by one sync form a group commit.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::batch_start::BatchStart;
use super::metadata::{Metadata, WalMeta, segment_salt};
use super::record;
use super::sectors::{self, SECTOR_DATA, SectorFile};
use super::segment::{self, NewSegment, SegmentName};
use super::segment_end::SegmentEnd;
use super::stats::{ByteMarks, WalStats};
use super::{Entry, HardState, SealStatus, SnapshotMark, WalError, WalOptions, WalPosition};
use crate::storage::disk::{Disk, DiskError};
use crate::storage::frame::Salt;
use crate::types::Index;

/// Records that are appended atomically: after a crash, the log contains all of them or none.
#[derive(Clone, Copy, Debug, Default)]
pub struct WalBatch<'a> {
    /// The mark of a durable snapshot. Written before the entries, because the same batch may
    /// contain entries that follow an installed snapshot.
    pub snapshot_mark: Option<SnapshotMark>,
    /// Consecutive entries. The first index must not exceed the log's last index plus one.
    pub entries: &'a [Entry],
    /// The hard state after these entries.
    pub hard_state: Option<HardState>,
}

/// The maximum size in bytes of a framed record, excluding an entry's data.
const RECORD_LEN_MAX: usize = 96;
/// The maximum number of released segments that are kept for reuse.
const SPARES_MAX: usize = 4;

/// A buffer with more data than this is written immediately.
const BUFFERED_BYTES_MAX: usize = 1 << 20;
/// A buffer larger than this is freed after use.
const BUFFER_MAX: usize = 4 << 20;

/// A segment is zero-filled only after this many of its bytes have been used.
const USED_MIN: u64 = 1 << 20;
/// Zero-filling is skipped between batches larger than this, because it would cost more time than
/// it saves on their syncs.
const SMALL_BATCH_BYTES: u64 = 32 << 10;

/// A WAL that is open for appending. Owned by a single thread.
pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: WalOptions,
    meta: WalMeta,
    /// All segments on disk, oldest first. The last one is open.
    segments: Vec<SegmentName>,
    /// Obsolete segments kept for reuse.
    spares: Vec<SegmentName>,
    /// The segment that [`Wal::seal`] has started. The files of earlier ones are not reused.
    sealed: Option<SegmentName>,
    file: SectorFile,
    salt: Salt,
    /// The open segment's capacity in log bytes.
    size: u64,
    /// Offset of the next batch.
    end: u64,
    /// Offset up to which the open segment is durable.
    synced: u64,
    /// Offset up to which allocated space has been zero-filled. `None` once all of it has been.
    filled: Option<u64>,
    /// Size in bytes of the last batch written.
    last_batch_bytes: u64,
    /// True until a later batch records that the last one is durable.
    needs_sync_mark: bool,
    last_index: Index,
    hard_state: HardState,
    /// The next batch to write. Unless empty, it begins with space reserved for the batch start.
    buffer: Vec<u8>,
    poisoned: bool,
    marks: ByteMarks,
    stats: WalStats,
}

/// The parts of a [`Wal`], from a replay or from [`Wal::create`].
pub(super) struct RecoveredWal {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) options: WalOptions,
    pub(super) meta: WalMeta,
    pub(super) segments: Vec<SegmentName>,
    /// Total size of all segments on disk, in bytes.
    pub(super) segment_bytes: u64,
    pub(super) file: SectorFile,
    pub(super) salt: Salt,
    pub(super) size: u64,
    pub(super) end: u64,
    pub(super) last_index: Index,
    pub(super) hard_state: HardState,
    pub(super) marks: ByteMarks,
}

impl Wal {
    /// Returns whether `dir` contains a WAL. False if its creation was interrupted.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
        Ok(disk.exists(dir)? && !segment::list(disk, dir)?.is_empty())
    }

    /// Creates an empty WAL in `dir`, which must exist and must not contain a WAL.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        meta: WalMeta,
        options: WalOptions,
    ) -> Result<Wal, WalError> {
        if Wal::exists(&*disk, dir)? {
            return Err(WalError::AlreadyExists(dir.to_owned()));
        }
        let metadata = Metadata {
            meta,
            sequence: 0,
            first_index: Index(1),
            hard_state: HardState::default(),
            previous_end: 0,
        };
        segment::remove_leftovers(&*disk, dir)?;
        let segment = segment::create(&*disk, dir, &metadata, options, 0, None)?;
        let mut wal = Wal::new(RecoveredWal {
            disk,
            dir: dir.to_owned(),
            options,
            salt: segment_salt(&metadata.meta, 0),
            meta: metadata.meta,
            segments: vec![segment.name],
            segment_bytes: segment.file_len,
            file: segment.file,
            size: sectors::log_bytes_in(segment.file_len),
            end: segment.end,
            last_index: Index(0),
            hard_state: HardState::default(),
            marks: ByteMarks::default(),
        });
        wal.stats.cuts = 1;
        Ok(wal)
    }

    pub(super) fn new(recovered: RecoveredWal) -> Wal {
        let RecoveredWal {
            disk,
            dir,
            options,
            meta,
            segments,
            segment_bytes,
            file,
            salt,
            size,
            ..
        } = recovered;
        let stats = WalStats { segment_bytes, ..WalStats::default() };
        Wal {
            disk,
            dir,
            options,
            meta,
            segments,
            spares: Vec::new(),
            sealed: None,
            file,
            salt,
            size,
            end: recovered.end,
            synced: recovered.end,
            filled: Some(recovered.end),
            last_batch_bytes: 0,
            needs_sync_mark: true,
            last_index: recovered.last_index,
            hard_state: recovered.hard_state,
            buffer: Vec::new(),
            poisoned: false,
            marks: recovered.marks,
            stats,
        }
    }

    /// Encodes a batch into the buffer. It is written by the next [`Wal::write`], and durable after
    /// the next [`Wal::sync`].
    pub fn append(&mut self, batch: &WalBatch<'_>) -> Result<(), WalError> {
        self.check_poison()?;
        if batch.entries.is_empty() && batch.hard_state.is_none() && batch.snapshot_mark.is_none() {
            return Ok(());
        }
        let last_index = self.last_after(batch);
        let data: usize =
            batch.entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum();
        let len_max = data + (batch.entries.len() + 3) * RECORD_LEN_MAX;
        self.reserve(len_max as u64)?;
        self.buffer.reserve(len_max); // growing in steps would take up to three times the memory

        let before = self.buffer.len();
        self.start_batch();
        let (salt, base) = (self.salt, self.end);
        if let Some(mark) = &batch.snapshot_mark {
            record::encode(mark, &mut self.buffer, salt, base);
        }
        for entry in batch.entries {
            record::encode(entry, &mut self.buffer, salt, base);
        }
        if let Some(hard_state) = &batch.hard_state {
            record::encode(hard_state, &mut self.buffer, salt, base);
            self.hard_state = *hard_state;
        }
        self.last_index = last_index;
        let len = (self.buffer.len() - before) as u64;
        self.marks.add(batch.entries.first().map(|entry| entry.index), len);
        if self.buffer.len() > BUFFERED_BYTES_MAX { self.write() } else { Ok(()) }
    }

    /// Returns the log's last index after a batch. Panics if the batch is not contiguous with the
    /// log.
    fn last_after(&self, batch: &WalBatch<'_>) -> Index {
        let mut last = self.last_index;
        if let Some(mark) = &batch.snapshot_mark {
            assert!(
                mark.installed || mark.index <= last,
                "the snapshot has entries that are not in the log"
            );
            last = if mark.installed { mark.index } else { last };
        }
        for (position, entry) in batch.entries.iter().enumerate() {
            let follows = entry.index == last.next();
            let replaces = position == 0 && entry.index.0 > 0 && entry.index <= last;
            assert!(follows || replaces, "entry {} does not follow entry {last}", entry.index);
            last = entry.index;
        }
        if let Some(hard_state) = &batch.hard_state {
            assert!(hard_state.commit <= last, "the commit index is beyond the end of the log");
            assert!(hard_state.term >= self.hard_state.term, "the term decreases");
        }
        last
    }

    /// Writes all appended records as one batch. They then survive a process crash, but not a power
    /// failure. After an error, the WAL rejects all further operations.
    pub fn write(&mut self) -> Result<(), WalError> {
        self.check_poison()?;
        if self.buffer.is_empty() { Ok(()) } else { self.write_batch() }
    }

    /// Writes all appended records and makes them durable. After an error, the WAL rejects all
    /// further operations.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.write()?;
        if self.options.fsync && self.end != self.synced { self.sync_segment() } else { Ok(()) }
    }

    /// Records in the log that all preceding data is durable, so that corruption in it cannot be
    /// mistaken for a torn tail, and syncs. Does nothing if nothing was appended since the last
    /// call. Intended for idle periods and graceful shutdown.
    pub fn mark_synced(&mut self) -> Result<(), WalError> {
        self.sync()?;
        if !self.needs_sync_mark || !self.options.fsync {
            return Ok(());
        }
        self.reserve(0)?;
        self.start_batch();
        self.sync()
    }

    /// Returns whether [`Wal::fill`] has work to do.
    pub fn has_unfilled_space(&self) -> bool {
        self.options.fsync && self.end >= USED_MIN && self.filled.is_some()
    }

    /// Returns whether [`Wal::fill`] is worthwhile even under load: batches are small, and another
    /// one the size of the last would reach allocated but unwritten space.
    pub fn is_fill_due(&self) -> bool {
        self.has_unfilled_space()
            && self.last_batch_bytes <= SMALL_BATCH_BYTES
            && self.filled.is_some_and(|filled| filled < self.end + self.last_batch_bytes)
    }

    /// Zero-fills an allocated but unwritten range of the open segment, which speeds up later
    /// syncs. Takes less than a millisecond.
    pub fn fill(&mut self) -> Result<(), WalError> {
        self.check_poison()?;
        let Some(filled) = self.filled else { return Ok(()) };
        self.filled = match self.file.fill(filled.max(self.end)) {
            Err(error) if error.is_no_space() => None, // a copy-on-write file system needs new space even for this
            Err(error) => {
                self.poisoned = true;
                return Err(error.into());
            }
            Ok(filled) => filled,
        };
        Ok(())
    }

    /// Ensures that `len` bytes of batches, including their frames, fit in the open segment. Starts
    /// a new segment if necessary, so that a full disk is detected before anything is appended.
    pub fn reserve(&mut self, len: u64) -> Result<(), WalError> {
        self.check_poison()?;
        // Up to a sector is lost to alignment, and another is reserved for the end record.
        let needed = len + BatchStart::FRAME_LEN as u64 + 2 * SECTOR_DATA;
        if self.end + self.buffer.len() as u64 + needed <= self.size {
            return Ok(());
        }
        self.cut_or_poison(needed)
    }

    fn cut_or_poison(&mut self, len: u64) -> Result<(), WalError> {
        match self.cut(len) {
            Err(error) if !matches!(error, WalError::NoSpace(_)) => {
                self.poisoned = true;
                Err(error)
            }
            result => result,
        }
    }

    /// Removes the segments that contain no entry above index `up_to`. A snapshot at `up_to` or
    /// later must be durable, as must any older snapshot that may be needed.
    pub fn release(&mut self, up_to: Index) -> Result<(), WalError> {
        self.check_poison()?;
        let mut released = false;
        let mut spares = Vec::new();
        while let [oldest, second, ..] = self.segments[..]
            && second.first_index <= up_to.next()
        {
            let path = oldest.path(&self.dir);
            let file_len = self.disk.open_read_only(&path)?.len()?;
            let is_reusable = file_len == self.options.segment_bytes
                && self.sealed.is_none_or(|sealed| oldest >= sealed);
            if is_reusable && spares.len() < SPARES_MAX {
                self.disk.rename(&path, &oldest.spare_path(&self.dir))?;
                spares.push(oldest);
            } else {
                self.disk.remove(&path)?;
            }
            self.stats.segment_bytes = self.stats.segment_bytes.saturating_sub(file_len);
            self.segments.remove(0);
            released = true;
        }
        if released {
            // Spares left over from the previous call were never reused, so they are surplus.
            for unused in std::mem::replace(&mut self.spares, spares) {
                self.disk.remove(&unused.spare_path(&self.dir))?;
            }
            // Sync before a spare is reused, so that a power failure cannot restore its old name.
            self.disk.sync_dir(&self.dir)?;
        }
        self.marks.release(up_to);
        Ok(())
    }

    /// Continues in a file that has never held an entry up to `index`. A reused file keeps its old
    /// contents until they are overwritten, so none is reused from before this call. Does nothing if
    /// that has been done, or if the log does not have the entry yet.
    pub fn seal(&mut self, index: Index) -> Result<(), WalError> {
        self.check_poison()?;
        if self.last_index < index || self.sealed.is_some_and(|it| it.first_index > index) {
            return Ok(());
        }
        while let Some(spare) = self.spares.pop() {
            self.disk.remove(&spare.spare_path(&self.dir))?;
        }
        self.cut_or_poison(0)?;
        self.sealed = self.segments.last().copied();
        Ok(())
    }

    /// Returns the result of the last [`Wal::seal`].
    pub fn seal_status(&self) -> Option<SealStatus> {
        let SegmentName { sequence, first_index } = self.sealed?;
        let has_older_segments = self.segments[0].sequence < sequence;
        Some(SealStatus { sequence, first_index, has_older_segments })
    }

    /// Gets rid of the segments up to `sequence`, which may be corrupt. Continues in a new segment
    /// if necessary, and removes the old ones if the durable snapshot at `snapshot` covers them.
    /// Otherwise it must be called again after a later snapshot.
    pub fn discard_through(&mut self, sequence: u64, snapshot: Index) -> Result<(), WalError> {
        self.check_poison()?;
        let can_start = |name: &SegmentName, after: Index| {
            name.sequence > sequence && name.first_index <= after.next()
        };
        // If the log was truncated, the later segments may start beyond its end.
        if !self.segments.iter().any(|name| can_start(name, self.last_index)) {
            self.cut_or_poison(0)?;
        }
        let start = self.segments.iter().position(|name| can_start(name, snapshot));
        for _ in 0..start.unwrap_or(0) {
            // The files are not kept as spares, because their blocks may be bad.
            let path = self.segments.remove(0).path(&self.dir);
            if self.disk.exists(&path)? {
                let file_len = self.disk.open_read_only(&path)?.len()?;
                self.stats.segment_bytes = self.stats.segment_bytes.saturating_sub(file_len);
                self.disk.remove(&path)?;
            }
        }
        Ok(self.disk.sync_dir(&self.dir)?)
    }

    /// Returns the position up to which the log is durable.
    pub fn synced_position(&self) -> WalPosition {
        let sequence = self.segments[self.segments.len() - 1].sequence;
        WalPosition { sequence, offset: self.synced }
    }

    /// Returns the cluster and member to which the WAL belongs.
    pub fn meta(&self) -> &WalMeta {
        &self.meta
    }

    /// Returns the index of the last entry, or of a snapshot that was installed after it.
    pub fn last_index(&self) -> Index {
        self.last_index
    }

    /// Returns the most recently appended hard state.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns whether everything appended is durable.
    pub fn is_synced(&self) -> bool {
        self.buffer.is_empty() && self.end == self.synced
    }

    /// Estimates how many bytes of log follow `index`. Never underestimates.
    pub fn bytes_since(&self, index: Index) -> u64 {
        self.marks.since(index)
    }

    /// Returns counters and sizes for metrics.
    pub fn stats(&self) -> WalStats {
        WalStats {
            segments: self.segments.len() as u64,
            spares: self.spares.len() as u64,
            last_index: self.last_index,
            ..self.stats
        }
    }

    fn check_poison(&self) -> Result<(), WalError> {
        if self.poisoned { Err(WalError::Poisoned) } else { Ok(()) }
    }

    fn start_batch(&mut self) {
        if self.buffer.is_empty() {
            self.buffer.resize(BatchStart::FRAME_LEN, 0);
        }
    }

    /// Completes the batch in the buffer and writes it.
    fn write_batch(&mut self) -> Result<(), WalError> {
        let len = (self.buffer.len() - BatchStart::FRAME_LEN) as u64;
        let start = BatchStart { synced: self.synced, len };
        start.encode_first(&mut self.buffer, self.salt, self.end);
        let next = sectors::next_sector_start(self.end + self.buffer.len() as u64);
        assert!(next + SECTOR_DATA <= self.size, "space was reserved");
        if let Err(error) = self.file.write_at(&self.buffer, self.end) {
            self.poisoned = true;
            return Err(error.into());
        }
        self.stats.bytes_appended +=
            sectors::file_position(next) - sectors::file_position(self.end);
        self.stats.batches += 1;
        (self.last_batch_bytes, self.end) = (next - self.end, next);
        self.needs_sync_mark = len > 0;
        self.buffer.clear();
        if self.buffer.capacity() > BUFFER_MAX {
            self.buffer = Vec::new(); // release the memory of a large batch
        }
        Ok(())
    }

    fn sync_segment(&mut self) -> Result<(), WalError> {
        if let Err(error) = self.file.sync_data() {
            self.poisoned = true;
            return Err(error.into());
        }
        self.synced = self.end;
        self.stats.syncs += 1;
        Ok(())
    }

    /// Writes the buffer, then continues in a new segment with space for `len` bytes.
    ///
    /// The order matters. The old segment is durable before the next one exists, so a bad frame in
    /// it is always corruption. The next segment is durable before the old one refers to it, so its
    /// loss is detected.
    fn cut(&mut self, len: u64) -> Result<(), WalError> {
        self.write()?;
        self.sync_segment()?;
        let sequence = self.segments[self.segments.len() - 1].sequence + 1;
        let metadata = Metadata {
            meta: self.meta.clone(),
            sequence,
            first_index: self.last_index.next(),
            hard_state: self.hard_state,
            previous_end: self.end,
        };
        let (disk, spare) = (&*self.disk, self.spares.pop());
        let next = segment::create(disk, &self.dir, &metadata, self.options, len, spare)?;

        let mut bytes = Vec::new();
        let end = SegmentEnd { next_sequence: sequence };
        record::encode(&end, &mut bytes, self.salt, self.end);
        self.file.write_at(&bytes, self.end)?;
        self.file.sync_data()?;

        let NewSegment { file, name, file_len, end } = next;
        self.segments.push(name);
        (self.file, self.size) = (file, sectors::log_bytes_in(file_len));
        (self.end, self.synced, self.filled) = (end, end, Some(end));
        self.salt = segment_salt(&self.meta, sequence);
        self.needs_sync_mark = false;
        self.stats.cuts += 1;
        self.stats.segment_bytes += file_len;
        Ok(())
    }
}
