//! Rereads a WAL that is open for appending, to find corruption before a restart does.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::scan::{ScanItem, SegmentReader};
use super::segment::{self, Segment, SegmentName};
use super::{WalError, WalPosition};
use crate::storage::disk::{Disk, DiskError};
use crate::types::Index;

/// Verifies the segments that a restart would read, a few batches at a time, bypassing the page
/// cache.
pub struct WalVerifier {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Verification stops here. Later data may still be in flight.
    end: WalPosition,
    /// The segments before this one are verified or no longer needed.
    sequence: u64,
    reader: Option<SegmentReader>,
}

impl WalVerifier {
    /// Creates a verifier for the WAL in `dir`, which is durable up to `end`.
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, end: WalPosition) -> WalVerifier {
        WalVerifier { disk, dir, end, sequence: 0, reader: None }
    }

    /// Verifies about `bytes_max` bytes. `snapshot` is the index of the newest snapshot. Returns
    /// the number of bytes, or `None` if nothing is left.
    pub fn verify(&mut self, snapshot: Index, bytes_max: u64) -> Result<Option<u64>, WalError> {
        let Some(name) = self.next_segment(snapshot)? else { return Ok(None) };
        if name.sequence != self.sequence {
            (self.sequence, self.reader) = (name.sequence, None);
        }
        match self.read(name, bytes_max) {
            // The segment was released meanwhile, and its file may have been reused.
            Err(_) if self.next_segment(snapshot)? != Some(name) => Ok(Some(0)),
            result => result.map(Some),
        }
    }

    /// Returns the first segment that a restart needs and that is not yet verified.
    fn next_segment(&self, snapshot: Index) -> Result<Option<SegmentName>, WalError> {
        let names = segment::list(&*self.disk, &self.dir)?;
        if names.last().is_none_or(|last| last.sequence < self.end.sequence) {
            let (dir, sequence) = (self.dir.clone(), self.end.sequence);
            return Err(WalError::MissingSegment { dir, sequence });
        }
        let needed = &names[segment::replay_start(&names, &self.dir, snapshot)?..];
        let next = needed.iter().find(|name| name.sequence >= self.sequence);
        Ok(next.copied().filter(|name| name.sequence <= self.end.sequence))
    }

    fn read(&mut self, name: SegmentName, bytes_max: u64) -> Result<u64, WalError> {
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => Segment::uncached_reader(&*self.disk, &self.dir, name)?,
        };
        let start = reader.offset;
        let limit = if name.sequence == self.end.sequence { self.end.offset } else { u64::MAX };
        while reader.offset < limit {
            let bytes = reader.offset - start;
            if bytes >= bytes_max {
                self.reader = Some(reader);
                return Ok(bytes);
            }
            match reader.next()? {
                ScanItem::Batch { .. } => {}
                ScanItem::SegmentEnd { .. } => break,
                ScanItem::Bad { at, error } => {
                    return Err(WalError::corrupt(&reader.path, at, error.into()));
                }
            }
        }
        self.sequence += 1;
        Ok(reader.offset - start)
    }
}

/// The progress of [`super::Wal::discard_through`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardProgress {
    /// There is no later segment yet.
    NeedsSegment,
    /// The segments can be removed once there is a snapshot at this index or later.
    NeedsSnapshot(Index),
    /// A restart no longer reads the segments.
    Done,
}

impl DiscardProgress {
    /// Determines how far the removal of the segments up to `sequence` has got. `snapshot` is the
    /// index of the newest snapshot.
    pub fn read(
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
        snapshot: Index,
    ) -> Result<DiscardProgress, DiskError> {
        let names = segment::list(disk, dir)?;
        let later = names.iter().filter(|name| name.sequence > sequence);
        let Some(first_index) = later.map(|name| name.first_index).min() else {
            return Ok(DiscardProgress::NeedsSegment);
        };
        let start = segment::replay_start(&names, dir, snapshot);
        Ok(if start.is_ok_and(|start| names[start].sequence > sequence) {
            DiscardProgress::Done
        } else {
            DiscardProgress::NeedsSnapshot(Index(first_index.0.saturating_sub(1)))
        })
    }
}
