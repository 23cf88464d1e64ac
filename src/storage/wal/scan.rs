//! Reads the frames of one segment, and distinguishes a torn tail from corruption.
//!
//! A frame with a checksum mismatch in the last segment is classified by the first matching rule:
//! 1. It is corrupt if a later batch records that the segment was synced beyond this frame.
//! 2. It is torn if one of its sectors was never written (see `sectors.rs`), or if the file ends
//!    inside it.
//! 3. Otherwise it is corrupt.
//!
//! All offsets count log bytes and exclude the sector stamps.

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};

use super::batch_start::BatchStart;
use super::record::{self, Record, RecordError};
use super::record_kind::RecordKind;
use super::sectors::{self, SECTOR_DATA};
use super::segment_end::SegmentEnd;
use super::{CorruptionKind, WalError};
use crate::storage::disk::{DiskError, DiskFile};
use crate::storage::frame::{self, Frame, FrameError, HEADER_LEN, Header, Salt};

/// The maximum number of log bytes per read, equal to 1 MiB of the file.
pub(super) const CHUNK: usize = 2048 * SECTOR_DATA as usize;

/// Reads one segment from start to end.
pub(super) struct SegmentReader {
    file: Box<dyn DiskFile>,
    pub(super) path: PathBuf,
    sequence: u64,
    pub(super) salt: Salt,
    /// The file's capacity in log bytes.
    pub(super) len: u64,
    /// Offset of the next frame.
    pub(super) offset: u64,
    /// The most recently read bytes. Entries share this memory and keep it alive.
    window: Bytes,
    window_at: u64,
    /// For each sector of the window, whether it was written.
    written: Vec<bool>,
    /// Previous windows. Their memory is reused once no entry references it.
    used: Vec<Bytes>,
}

/// The item at the reader's offset.
pub(super) enum ScanItem {
    /// A complete batch. The offset has advanced to the next item.
    Batch { synced: u64, len: u64, records: Vec<Record> },
    /// The segment's last record. The offset has advanced past it.
    SegmentEnd { next_sequence: u64 },
    /// A bad frame at `at`. The offset is still at the start of its batch.
    Bad { at: u64, error: FrameError },
}

/// The classification of a bad frame in the last segment.
pub(super) enum TailVerdict {
    /// The log ends here, and nothing was written after it.
    CleanEnd,
    /// A crash interrupted the last write. The bytes from the reader's offset to `end` must be
    /// cleared.
    Torn { end: u64 },
    /// Data that was durable cannot be read.
    Corrupt(CorruptionKind),
}

impl SegmentReader {
    pub(super) fn new(
        file: Box<dyn DiskFile>,
        path: PathBuf,
        sequence: u64,
        salt: Salt,
    ) -> Result<SegmentReader, DiskError> {
        let len = sectors::log_bytes_in(file.len()?);
        Ok(SegmentReader {
            file,
            path,
            sequence,
            salt,
            len,
            offset: 0,
            window: Bytes::new(),
            window_at: 0,
            written: Vec::new(),
            used: Vec::new(),
        })
    }

    /// Returns `len` bytes starting at `at`, or fewer if the segment ends first.
    pub(super) fn bytes(&mut self, at: u64, len: usize) -> Result<&[u8], DiskError> {
        let len = (self.len.saturating_sub(at)).min(len as u64) as usize;
        let window_end = self.window_at + self.window.len() as u64;
        if at < self.window_at || at + len as u64 > window_end {
            let start = sectors::sector_start(at);
            let read_len = (at - start + len as u64).max(CHUNK as u64);
            let read_len = read_len.min(self.len.saturating_sub(start));
            let (mut window, sequence) = (self.free_window(), self.sequence);
            sectors::read(&*self.file, sequence, start, read_len, &mut window, &mut self.written)?;
            self.window = window.freeze();
            self.window_at = start;
        }
        let start = (at - self.window_at) as usize;
        Ok(&self.window[start..self.window.len().min(start + len)])
    }

    /// Returns a buffer for the next window. Reuses an unreferenced one, because allocating memory
    /// takes as long as reading into it.
    fn free_window(&mut self) -> BytesMut {
        const USED_MAX: usize = 8;
        if !self.window.is_empty() {
            self.used.push(std::mem::take(&mut self.window));
        }
        let free = self.used.iter().position(Bytes::is_unique);
        let free = free.map(|at| self.used.swap_remove(at));
        if self.used.len() > USED_MAX {
            self.used.clear();
        }
        free.and_then(|window| window.try_into_mut().ok()).unwrap_or_default()
    }

    pub(super) fn frame(&mut self, at: u64) -> Result<Result<Frame<'_>, FrameError>, DiskError> {
        let salt = self.salt;
        let len = match Header::decode(self.bytes(at, HEADER_LEN)?, salt, at) {
            Ok(header) => header.frame_len(),
            Err(error) => return Ok(Err(error)),
        };
        Ok(frame::decode(self.bytes(at, len)?, salt, at))
    }

    /// Reads the item at the current offset.
    pub(super) fn next(&mut self) -> Result<ScanItem, WalError> {
        let start = self.offset;
        let path = self.path.clone();
        let record_error = |at, error| WalError::corrupt(&path, at, CorruptionKind::Record(error));
        let first = match self.frame(start)? {
            Ok(frame) => frame,
            Err(error) => return Ok(ScanItem::Bad { at: start, error }),
        };
        let (kind, version, first_len) = (first.kind, first.version, first.len as u64);
        let batch: BatchStart = match kind {
            BatchStart::KIND => record::decode(kind, version, first.payload),
            SegmentEnd::KIND => {
                let end: SegmentEnd = record::decode(kind, version, first.payload)
                    .map_err(|error| record_error(start, error))?;
                self.offset += first_len;
                return Ok(ScanItem::SegmentEnd { next_sequence: end.next_sequence });
            }
            1..=6 => Err(RecordError::OutOfPlace { kind }),
            _ => Err(RecordError::Unknown { kind, version }),
        }
        .map_err(|error| record_error(start, error))?;

        let body_start = start + first_len;
        if batch.len > self.len - body_start {
            // The file has been truncated since the batch was written.
            let needed = usize::try_from(batch.len).unwrap_or(usize::MAX);
            return Ok(ScanItem::Bad { at: body_start, error: FrameError::Cut { needed } });
        }
        let salt = self.salt;
        self.bytes(body_start, batch.len as usize)?;
        let window = self.window.clone();
        let body = self.bytes(body_start, batch.len as usize)?;
        let mut records = Vec::new();
        let mut rest = body;
        while !rest.is_empty() {
            let at = body_start + (body.len() - rest.len()) as u64;
            let frame = match frame::decode(rest, salt, at) {
                Ok(frame) => frame,
                Err(FrameError::Cut { .. }) => {
                    let end = sectors::file_position(body_start + batch.len);
                    return Err(WalError::corrupt(&path, at, CorruptionKind::Length(end)));
                }
                Err(error) => return Ok(ScanItem::Bad { at, error }),
            };
            let record = record::decode_in_batch(frame.kind, frame.version, frame.payload, &window)
                .map_err(|error| record_error(at, error))?;
            records.push(record);
            rest = &rest[frame.len..];
        }
        self.offset = sectors::next_sector_start(body_start + batch.len);
        let len = self.offset - start;
        Ok(ScanItem::Batch { synced: batch.synced, len, records })
    }

    /// Classifies a bad frame at `at` in the last segment.
    pub(super) fn classify_bad_frame(
        &mut self,
        at: u64,
        error: FrameError,
    ) -> Result<TailVerdict, WalError> {
        let end = self.written_end()?;
        if end <= self.offset {
            return Ok(TailVerdict::CleanEnd);
        }
        if let Some((witness, synced)) = self.find_later_sync(at, end)? {
            let (witness, synced) =
                (sectors::file_position(witness), sectors::file_position(synced));
            return Ok(TailVerdict::Corrupt(CorruptionKind::Synced { error, witness, synced }));
        }
        let needed = match error {
            FrameError::Cut { .. } => return Ok(TailVerdict::Torn { end }),
            FrameError::End | FrameError::Header { .. } => HEADER_LEN,
            FrameError::Payload { .. } => {
                let salt = self.salt;
                Header::decode(self.bytes(at, HEADER_LEN)?, salt, at)
                    .map_or(HEADER_LEN, |header| header.frame_len())
            }
        };
        let is_whole = self.is_written(at, needed)?;
        Ok(if is_whole { TailVerdict::Corrupt(error.into()) } else { TailVerdict::Torn { end } })
    }

    /// Returns whether all sectors that contain the `len` bytes starting at `at` were written.
    fn is_written(&mut self, at: u64, len: usize) -> Result<bool, DiskError> {
        self.bytes(at, len)?;
        let sector = |offset: u64| ((offset - self.window_at) / SECTOR_DATA) as usize;
        let sectors = sector(at)..=sector(at + len as u64 - 1);
        Ok(self.written.get(sectors).is_some_and(|written| written.iter().all(|written| *written)))
    }

    /// Returns the end of the last written sector, or the reader's offset if no later sector was
    /// written.
    fn written_end(&mut self) -> Result<u64, DiskError> {
        let (mut at, mut end) = (self.offset, self.offset);
        while at < self.len {
            let position = sectors::file_position(at);
            let unwritten = self.file.unwritten_from(position)?;
            if unwritten.start == position {
                at = at.max(sectors::log_bytes_in(unwritten.end));
            }
            if self.bytes(at, CHUNK)?.is_empty() {
                break;
            }
            if let Some(last) = self.written.iter().rposition(|written| *written) {
                end = end.max(self.window_at + (last as u64 + 1) * SECTOR_DATA);
            }
            at = self.window_at + self.window.len() as u64;
        }
        Ok(end)
    }

    /// Searches between `from` and `end` for a valid batch start showing that `from` was synced.
    /// Returns its offset and the offset up to which the segment was synced.
    fn find_later_sync(&mut self, from: u64, end: u64) -> Result<Option<(u64, u64)>, DiskError> {
        let salt = self.salt;
        let mut at = from;
        while at < end {
            let bytes = self.bytes(at, CHUNK + BatchStart::FRAME_LEN)?;
            let starts = bytes.len().saturating_sub(BatchStart::FRAME_LEN - 1).min(CHUNK);
            for start in 0..starts {
                if bytes[start] != BatchStart::KIND {
                    continue;
                }
                let offset = at + start as u64;
                let frame_bytes = &bytes[start..start + BatchStart::FRAME_LEN];
                let Ok(frame) = frame::decode(frame_bytes, salt, offset) else { continue };
                let batch = record::decode::<BatchStart>(frame.kind, frame.version, frame.payload);
                if let Ok(batch) = batch
                    && batch.synced > from
                {
                    return Ok(Some((offset, batch.synced)));
                }
            }
            if starts < CHUNK {
                break;
            }
            at += starts as u64;
        }
        Ok(None)
    }
}
