//! Reads committed entries back from a WAL that is open for appending, for lagging followers.

use std::path::PathBuf;
use std::sync::Arc;

use super::scan::ScanItem;
use super::segment::{self, Segment};
use super::{Entry, Record, WalError};
use crate::storage::disk::Disk;
use crate::types::{Index, Term};

/// Consecutive entries of one term. The term distinguishes them from overwritten entries with the
/// same indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRange {
    pub first: Index,
    pub last: Index,
    pub term: Term,
}

/// Where a read ended, so that the next read does not have to rescan the segment.
#[derive(Clone, Copy, Debug)]
struct Position {
    /// The index after the last entry read.
    next: Index,
    sequence: u64,
    /// The offset of the last batch that was read.
    offset: u64,
}

/// Reads ranges of a WAL. Consecutive ranges are read in linear time.
#[derive(Clone)]
pub struct WalReader {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    position: Option<Position>,
}

impl WalReader {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> WalReader {
        WalReader { disk, dir, position: None }
    }

    /// Returns the first entries of `range`: about `bytes_max` bytes, and at least one entry. The
    /// range must be durable. Blocks.
    pub fn read(&mut self, range: EntryRange, bytes_max: usize) -> Result<Vec<Entry>, WalError> {
        let mut names = segment::list(&*self.disk, &self.dir)?;
        let resumed = self.position.take().filter(|position| position.next == range.first);
        let start = resumed
            .and_then(|position| names.iter().position(|name| name.sequence == position.sequence))
            .or_else(|| names.iter().rposition(|name| name.first_index <= range.first));
        let (mut entries, mut bytes, mut next) = (Vec::new(), 0, range.first);
        for name in names.split_off(start.unwrap_or(names.len())) {
            let segment = Segment::open(&*self.disk, &self.dir, name)?;
            let mut reader = segment.reader(&*self.disk, &self.dir)?;
            if let Some(position) = resumed.filter(|position| position.sequence == name.sequence) {
                reader.offset = position.offset;
            }
            let mut offset = reader.offset;
            while let ScanItem::Batch { records, .. } = reader.next()? {
                for record in records {
                    let Record::Entry(entry) = record else { continue };
                    if (entry.index, entry.term) != (next, range.term) {
                        continue;
                    }
                    next = next.next();
                    bytes += size_of::<Entry>() + entry.data.len() + entry.context.len();
                    entries.push(entry);
                    if next > range.last || bytes >= bytes_max {
                        self.position = Some(Position { next, sequence: name.sequence, offset });
                        return Ok(entries);
                    }
                }
                offset = reader.offset;
            }
        }
        Err(WalError::MissingEntry { dir: self.dir.clone(), index: next })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;
    use std::path::Path;

    use super::super::{EntryType, Wal, WalBatch, WalMeta, WalOptions};
    use super::*;
    use crate::storage::sim_disk::SimDisk;

    fn entries(indexes: RangeInclusive<u64>, term: u64) -> Vec<Entry> {
        let entry = |index| Entry {
            term: Term(term),
            index: Index(index),
            entry_type: EntryType::Normal,
            data: vec![index as u8; 300].into(),
            context: bytes::Bytes::new(),
        };
        indexes.map(entry).collect()
    }

    /// Returns a WAL of many segments in which term 2 has overwritten entries 41 to 60 of term 1.
    fn wal_with_overwritten_entries() -> (Wal, WalReader) {
        let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(SimDisk::new()), Path::new("/wal"));
        disk.create_dir(dir).unwrap();
        let options = WalOptions { segment_bytes: 8 << 10, fsync: true };
        let mut wal = Wal::create(Arc::clone(&disk), dir, WalMeta::default(), options).unwrap();
        for entries in entries(1..=60, 1).chunks(3).chain(entries(41..=100, 2).chunks(4)) {
            wal.append(&WalBatch { entries, ..WalBatch::default() }).unwrap();
            wal.sync().unwrap();
        }
        (wal, WalReader::new(disk, dir.to_owned()))
    }

    #[test]
    fn ranges_are_read_in_chunks_across_segments() {
        let (_wal, mut reader) = wal_with_overwritten_entries();
        for (first, last, term) in [(1, 40, 1), (41, 100, 2), (17, 17, 1), (55, 99, 2)] {
            for bytes_max in [0, 2000, usize::MAX] {
                let mut read: Vec<Entry> = Vec::new();
                while first + read.len() as u64 <= last {
                    let first = Index(first + read.len() as u64);
                    let range = EntryRange { first, last: Index(last), term: Term(term) };
                    let chunk = reader.read(range, bytes_max).unwrap();
                    assert!(chunk.len() <= bytes_max / 300 + 1);
                    read.extend(chunk);
                }
                assert_eq!(read, entries(first..=last, term), "chunks of {bytes_max} bytes");
            }
        }
    }

    #[test]
    fn released_entries_are_an_error() {
        let (mut wal, mut reader) = wal_with_overwritten_entries();
        wal.release(Index(80)).unwrap();
        let range = EntryRange { first: Index(1), last: Index(40), term: Term(1) };
        let result = reader.read(range, usize::MAX);
        assert!(matches!(result, Err(WalError::MissingEntry { index: Index(1), .. })));
    }
}
