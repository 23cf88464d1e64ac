//! Replays a WAL starting at a snapshot, and prepares it for appending.
//!
//! Reading does not modify the disk, and `check-data-dir` uses it too. [`WalReplay::finish`] makes
//! the log durable (part of it may have been read from the page cache if the previous process was
//! killed before it synced), clears any torn tail, and returns a [`Wal`] for appending.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::log::raise_hard_state;
use super::metadata::{WalMeta, segment_salt};
use super::record::{self, Record};
use super::scan::{CHUNK, ScanItem, SegmentReader, TailVerdict};
use super::sectors::{self, SectorFile};
use super::segment::{self, Segment, SegmentName};
use super::segment_end::SegmentEnd;
use super::stats::ByteMarks;
use super::writer::{RecoveredWal, Wal};
use super::{
    CorruptionKind, HardState, RecoveredLog, SnapshotMark, WalBatch, WalError, WalOptions,
};
use crate::storage::disk::Disk;
use crate::storage::frame::FrameError;
use crate::types::{Index, Term};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplayProgress {
    /// Segment bytes read so far.
    pub bytes_done: u64,
    /// Total size in bytes of the segments to read, including preallocated space.
    pub bytes_total: u64,
}

/// The incomplete tail of a log, left by a crash during a write. It was never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The last segment file.
    pub path: PathBuf,
    /// The file position at which the incomplete batch starts.
    pub offset: u64,
    /// Bytes from that position to the end of the last written sector.
    pub len: u64,
    /// The error of the first bad frame.
    pub error: FrameError,
}

/// The results of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The torn tail, if any. [`WalReplay::finish`] clears it.
    pub torn: Option<TornTail>,
    /// The index of the last entry, or of the snapshot if the log ends before it.
    pub last_index: Index,
    /// The hard state. After [`WalReplay::finish`], it is at least that of the snapshot.
    pub hard_state: HardState,
    /// Number of batches read.
    pub batches: u64,
    /// Number of segments read.
    pub segments: usize,
}

/// Reads a WAL record by record.
pub struct WalReplay {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: WalOptions,
    /// Segments that end before the snapshot. [`Wal::release`] removes them.
    older: Vec<SegmentName>,
    segments: Vec<Segment>,
    current: usize,
    reader: SegmentReader,
    done: bool,
    queue: VecDeque<Record>,
    /// Index and term of the snapshot at which the replay starts.
    from: Index,
    from_term: Term,
    /// The term of the log entry at `from`, if the log contains it.
    term_at_from: Option<Term>,
    /// The index of the newest installed snapshot, at least `from`.
    base: Index,
    /// Offset up to which the current segment is known to be durable.
    synced: u64,
    /// End of the written bytes of a torn tail, or 0 if there is none.
    written_end: u64,
    marks: ByteMarks,
    bytes_before: u64,
    report: RecoveryReport,
}

impl WalReplay {
    /// Opens the WAL in `dir` to read the entries after a snapshot. `from` and `from_term` identify
    /// the snapshot's last entry; 0 reads from the beginning.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
        from: Index,
        from_term: Term,
    ) -> Result<WalReplay, WalError> {
        let mut names = segment::list(&*disk, dir)?;
        let read = names.split_off(segment::replay_start(&names, dir, from)?);
        if let Some(last) = read.last() {
            // After a failed fsync the page cache holds data that the disk does not. If an earlier
            // startup failed while it cleared a torn tail, the cache would show a clean end, and
            // the torn sectors would reappear among later batches after a power failure.
            disk.open_read_only(&last.path(dir))?.forget_reads();
        }
        let segments = read
            .into_iter()
            .map(|name| Segment::open(&*disk, dir, name))
            .collect::<Result<Vec<_>, _>>()?;
        if let Some(other) =
            segments.iter().find(|segment| segment.metadata.meta != segments[0].metadata.meta)
        {
            let path = other.name.path(dir);
            return Err(WalError::corrupt(
                &path,
                0,
                CorruptionKind::Foreign("the previous segment"),
            ));
        }
        let reader = segments[0].reader(&*disk, dir)?;
        let metadata = &segments[0].metadata;
        let report = RecoveryReport {
            last_index: Index(metadata.first_index.0 - 1),
            hard_state: metadata.hard_state,
            segments: segments.len(),
            ..RecoveryReport::default()
        };
        Ok(WalReplay {
            dir: dir.to_owned(),
            options,
            older: names,
            current: 0,
            reader,
            done: false,
            queue: VecDeque::new(),
            from,
            from_term,
            term_at_from: None,
            base: from,
            synced: segments[0].header_end,
            written_end: 0,
            marks: ByteMarks::default(),
            bytes_before: 0,
            report,
            segments,
            disk,
        })
    }

    /// Opens the WAL in `dir` to read all retained entries.
    pub fn open_all(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
    ) -> Result<WalReplay, WalError> {
        let names = segment::list(&*disk, dir)?;
        let gap = names.windows(2).rposition(|pair| pair[1].sequence != pair[0].sequence + 1);
        let first = names.get(gap.map_or(0, |before| before + 1));
        let first = first.ok_or_else(|| WalError::Empty(dir.to_owned()))?.first_index;
        WalReplay::open(disk, dir, options, Index(first.0.saturating_sub(1)), Term(0))
    }

    /// Returns the cluster and member to which the WAL belongs.
    pub fn meta(&self) -> &WalMeta {
        &self.segments[0].metadata.meta
    }

    pub fn progress(&self) -> ReplayProgress {
        let bytes_total = self.segments.iter().map(|segment| segment.len).sum();
        let bytes_done = self.bytes_before + self.reader.offset;
        ReplayProgress { bytes_done: if self.done { bytes_total } else { bytes_done }, bytes_total }
    }

    /// Returns the results so far.
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Returns the next record, or `None` at the end. Entries covered by the snapshot are also
    /// returned, because each of them truncates the log after it. [`WalReplay::read_to_end`]
    /// handles this.
    #[expect(
        clippy::should_implement_trait,
        reason = "it can fail, and `finish` is called after it"
    )]
    pub fn next(&mut self) -> Result<Option<Record>, WalError> {
        loop {
            if let Some(record) = self.queue.pop_front() {
                return Ok(Some(record));
            }
            if self.done {
                return Ok(None);
            }
            self.step()?;
        }
    }

    /// Returns the next several hundred records, or fewer if they are large. Empty at the end of the
    /// log.
    pub(in crate::storage) fn next_records(&mut self) -> Result<VecDeque<Record>, WalError> {
        const RECORDS_MIN: usize = 512;
        const BYTES_MAX: u64 = 512 << 10;
        let end = self.bytes_before + self.reader.offset + BYTES_MAX;
        while !self.done
            && self.queue.len() < RECORDS_MIN
            && (self.queue.is_empty() || self.bytes_before + self.reader.offset < end)
        {
            self.step()?;
        }
        Ok(std::mem::take(&mut self.queue))
    }

    /// Reads all remaining records into a [`RecoveredLog`], calling `on_progress` after each one.
    pub fn read_to_end(
        &mut self,
        mut on_progress: impl FnMut(ReplayProgress),
    ) -> Result<RecoveredLog, WalError> {
        let hard_state = self.report.hard_state;
        let mut log = RecoveredLog::new(self.from, self.from_term, hard_state);
        while let Some(record) = self.next()? {
            log.apply(record);
            on_progress(self.progress());
        }
        self.check_installed_snapshot()?;
        log.reconcile_with_snapshot();
        Ok(log)
    }

    fn step(&mut self) -> Result<(), WalError> {
        let next = self.segments.get(self.current + 1);
        let limit = next.map(|next| next.metadata.previous_end);
        if let Some(limit) = limit
            && self.reader.offset >= limit
        {
            return self.next_segment(limit);
        }
        let path = self.reader.path.clone();
        let at = self.reader.offset;
        match self.reader.next()? {
            ScanItem::Batch { synced, len, records } => {
                self.synced = self.synced.max(synced);
                self.report.batches += 1;
                self.handle_batch(len, records).map_err(|kind| WalError::corrupt(&path, at, kind))
            }
            ScanItem::SegmentEnd { next_sequence } => {
                let dir = self.dir.clone();
                Err(WalError::MissingSegment { dir, sequence: next_sequence })
            }
            ScanItem::Bad { at, error } if limit.is_some() => {
                Err(WalError::corrupt(&path, at, error.into()))
            }
            ScanItem::Bad { at, error } => {
                match self.reader.classify_bad_frame(at, error)? {
                    TailVerdict::CleanEnd => {}
                    TailVerdict::Torn { end } => {
                        let offset = sectors::file_position(self.reader.offset);
                        let len = sectors::file_position(end) - offset;
                        self.report.torn = Some(TornTail { path, offset, len, error });
                        self.written_end = end;
                    }
                    TailVerdict::Corrupt(kind) => return Err(WalError::corrupt(&path, at, kind)),
                }
                self.done = true;
                Ok(())
            }
        }
    }

    /// Advances to the next segment. `limit` is the end of the current one.
    fn next_segment(&mut self, limit: u64) -> Result<(), WalError> {
        let path = self.reader.path.clone();
        if self.reader.offset != limit {
            return Err(WalError::corrupt(&path, limit, CorruptionKind::Length(limit)));
        }
        let has_end_record = match self.reader.next() {
            Err(WalError::Disk(error)) => return Err(error.into()),
            item => matches!(item, Ok(ScanItem::SegmentEnd { .. })),
        };
        let next = &self.segments[self.current + 1];
        // Only the second-newest segment may lack this record, because a crash can occur between
        // creating the newest segment and writing the record.
        if !has_end_record && self.current + 2 < self.segments.len() {
            let kind = CorruptionKind::Frame(FrameError::End);
            return Err(WalError::corrupt(&path, limit, kind));
        }
        if next.metadata.first_index != self.report.last_index.next() {
            let kind = CorruptionKind::Foreign("the end of the previous segment");
            return Err(WalError::corrupt(&next.name.path(&self.dir), 0, kind));
        }
        self.bytes_before += self.segments[self.current].len;
        self.current += 1;
        let segment = &self.segments[self.current];
        self.reader = segment.reader(&*self.disk, &self.dir)?;
        self.synced = segment.header_end;
        Ok(())
    }

    /// Checks that a batch's entries are contiguous, and queues its records.
    fn handle_batch(&mut self, len: u64, records: Vec<Record>) -> Result<(), CorruptionKind> {
        let mut first = None;
        for record in &records {
            match record {
                Record::Entry(entry) => {
                    let last = self.report.last_index;
                    if entry.index.0 == 0
                        || entry.index > last.next()
                        || entry.index <= self.replaced_up_to()
                    {
                        return Err(CorruptionKind::OutOfOrder { found: entry.index, last });
                    }
                    if entry.index <= self.from {
                        let is_at_snapshot = entry.index == self.from;
                        self.term_at_from = is_at_snapshot.then_some(entry.term);
                    }
                    first = first.or(Some(entry.index));
                    self.report.last_index = entry.index;
                }
                Record::HardState(hard_state) => self.report.hard_state = *hard_state,
                Record::SnapshotMark(mark) if mark.installed => {
                    self.base = self.base.max(mark.index);
                    self.report.last_index = mark.index;
                    self.term_at_from = (mark.index == self.from).then_some(mark.term);
                }
                Record::SnapshotMark(_) => {}
            }
        }
        self.marks.add(first, len);
        self.queue.extend(records);
        Ok(())
    }

    /// Returns the index up to which an installed snapshot has superseded all entries. None of them
    /// can appear later in the log.
    fn replaced_up_to(&self) -> Index {
        if self.base > self.from { self.base } else { Index(0) }
    }

    /// Checks that the replay started from the snapshot that the log is based on. Called after the
    /// last record.
    pub(in crate::storage) fn check_installed_snapshot(&self) -> Result<(), WalError> {
        if self.base > self.from {
            let (dir, index) = (self.dir.clone(), self.base);
            return Err(WalError::NeedsSnapshot { dir, index });
        }
        Ok(())
    }

    /// Reads all remaining records, makes the log durable, and opens it for appending.
    pub fn finish(mut self) -> Result<(Wal, RecoveryReport), WalError> {
        while self.next()?.is_some() {}
        self.check_installed_snapshot()?;
        let segment = &self.segments[self.segments.len() - 1];
        let path = segment.name.path(&self.dir);
        let mut file = SectorFile::new(self.disk.open(&path)?, segment.name.sequence);

        // Some of this data may never have reached the disk: either the previous process was killed
        // before it synced, or the sync failed and the kernel marked the pages clean. Rewriting the
        // data marks them dirty again.
        let end = self.reader.offset;
        let mut at = sectors::sector_start(self.synced);
        while at < end {
            let bytes = self.reader.bytes(at, CHUNK.min((end - at) as usize))?;
            file.write_at(bytes, at)?;
            at = sectors::next_sector_start(at + bytes.len().max(1) as u64);
        }
        // The torn bytes must never be read as part of a later batch.
        file.clear(end, self.written_end)?;
        file.sync_data()?;
        // The replay has filled the page cache beyond the end of the log. Every direct write would
        // have to check those pages first.
        file.file().forget_reads();
        segment::remove_leftovers(&*self.disk, &self.dir)?;
        self.disk.sync_dir(&self.dir)?;
        self.write_segment_end()?;

        let last_index = self.report.last_index;
        let contradicts_snapshot = self.term_at_from.is_some_and(|term| term != self.from_term);
        let read = self.segments.iter().map(|segment| segment.name);
        let names = self.older.iter().copied().chain(read).collect::<Vec<_>>();
        let mut segment_bytes = 0;
        for name in &names {
            segment_bytes += self.disk.open_read_only(&name.path(&self.dir))?.len()?;
        }
        let mut wal = Wal::new(RecoveredWal {
            file: segment::open(&*self.disk, &path, segment.name.sequence)?,
            disk: self.disk,
            dir: self.dir,
            options: self.options,
            meta: segment.metadata.meta.clone(),
            segments: names,
            segment_bytes,
            size: segment.len,
            end,
            salt: segment.salt,
            last_index,
            hard_state: self.report.hard_state,
            marks: self.marks,
        });
        raise_hard_state(&mut self.report.hard_state, self.from, self.from_term);
        if last_index < self.from || contradicts_snapshot {
            let mark = SnapshotMark { index: self.from, term: self.from_term, installed: true };
            wal.append(&WalBatch {
                snapshot_mark: Some(mark),
                entries: &[],
                hard_state: Some(self.report.hard_state),
            })?;
            wal.sync()?;
            self.report.last_index = self.from;
        }
        Ok((wal, self.report))
    }

    /// Writes the end record of the second-newest segment, even if it already has one. A process
    /// that was killed before it synced may have left a record that is readable but would be lost
    /// in the next power failure. If another segment exists by then, the missing record would be
    /// treated as corruption.
    fn write_segment_end(&self) -> Result<(), WalError> {
        let last = &self.segments[self.segments.len() - 1];
        let read = self.segments.iter().map(|segment| segment.name);
        let previous = self.older.iter().copied().chain(read).rev().nth(1);
        let is_adjacent = |previous: &SegmentName| previous.sequence + 1 == last.name.sequence;
        let Some(previous) = previous.filter(is_adjacent) else { return Ok(()) };
        let (at, salt) =
            (last.metadata.previous_end, segment_salt(&last.metadata.meta, previous.sequence));
        let mut bytes = Vec::new();
        record::encode(&SegmentEnd { next_sequence: last.name.sequence }, &mut bytes, salt, at);
        let file = self.disk.open(&previous.path(&self.dir))?;
        let mut file = SectorFile::new(file, previous.sequence);
        file.write_at(&bytes, at)?;
        file.sync_data()?;
        Ok(())
    }
}
