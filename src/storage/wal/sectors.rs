//! The sector layout of a segment. Each sector contains 508 log bytes and a 4-byte stamp that
//! identifies the segment it was written for.
//!
//! Disks write whole sectors, and a segment may reuse the file of an earlier one. The stamp shows
//! whether a sector was written for the current segment. Any other sector contains stale data or
//! zeros and is read as zeros, so a file does not have to be cleared before reuse. The stamp does
//! not protect the data; the frame checksums do.
//!
//! All other code counts log bytes and ignores the stamps. Such a count is an *offset*;
//! [`file_position`] converts it to a *position* in the file.

use bytes::BytesMut;
use crc32c::crc32c;

use crate::storage::disk::{DiskError, DiskFile};

/// The smallest unit that a disk writes.
const SECTOR: u64 = 512;
/// Log bytes per sector.
pub(super) const SECTOR_DATA: u64 = SECTOR - STAMP as u64;
const STAMP: usize = 4;
/// The memory alignment required for zero-copy disk writes.
const ALIGNMENT: usize = 4096;
/// The maximum size of one write, and so of its buffer.
const WRITE_BYTES_MAX: u64 = 1 << 20;

/// Returns the position in the file of the byte at `offset`.
pub(super) fn file_position(offset: u64) -> u64 {
    offset / SECTOR_DATA * SECTOR + offset % SECTOR_DATA
}

/// Returns the start offset of the sector that contains `offset`.
pub(super) fn sector_start(offset: u64) -> u64 {
    offset - offset % SECTOR_DATA
}

/// Returns the first sector boundary at or after `offset`.
pub(super) fn next_sector_start(offset: u64) -> u64 {
    offset.div_ceil(SECTOR_DATA) * SECTOR_DATA
}

/// Returns how many log bytes fit in a file of `file_len` bytes.
pub(super) fn log_bytes_in(file_len: u64) -> u64 {
    file_len / SECTOR * SECTOR_DATA
}

/// Returns the file length required for `len` log bytes.
pub(super) fn file_len_for(len: u64) -> u64 {
    len.div_ceil(SECTOR_DATA) * SECTOR
}

/// Returns the stamp for a sector of segment `sequence`: the low 16 bits of `sequence`, and a
/// checksum of `sequence` and the sector number. Never 0.
fn stamp(sequence: u64, sector: u64) -> u32 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&sequence.to_le_bytes());
    bytes[8..].copy_from_slice(&sector.to_le_bytes());
    let low_bits = u32::from(sequence as u16);
    (crc32c(&bytes) | 1 << 31) & 0xffff_0000 | low_bits
}

/// Returns whether the sector with stamp `found` was written for segment `sequence`. False if the
/// stamp is 0 or belongs to an earlier segment. A stamp that matches no segment is corrupt; the
/// sector is then treated as written, and its frame checksums determine whether it is valid.
fn is_written(found: u32, sequence: u64, sector: u64) -> bool {
    let distance = u64::from((sequence as u16).wrapping_sub(found as u16));
    let earlier = sequence.checked_sub(distance).filter(|_| distance > 0);
    found != 0 && earlier.is_none_or(|earlier| found != stamp(earlier, sector))
}

/// Reads the sectors that contain `len` bytes starting at `start`, which must be a sector boundary.
/// Replaces `bytes` with the log bytes, stopping at the end of the file, and `written` with one
/// flag per sector that indicates whether it was written.
pub(super) fn read(
    file: &dyn DiskFile,
    sequence: u64,
    start: u64,
    len: u64,
    bytes: &mut BytesMut,
    written: &mut Vec<bool>,
) -> Result<(), DiskError> {
    const SECTOR_LEN: usize = SECTOR as usize;
    const DATA_LEN: usize = SECTOR_DATA as usize;
    bytes.resize(file_len_for(len) as usize, 0);
    let read = file.read_at(bytes, file_position(start))? / SECTOR_LEN;
    written.clear();
    for number in 0..read {
        let from = number * SECTOR_LEN;
        let end = from + SECTOR_LEN;
        let found = [bytes[end - 4], bytes[end - 3], bytes[end - 2], bytes[end - 1]];
        let sector = start / SECTOR_DATA + number as u64;
        let is_written = is_written(u32::from_le_bytes(found), sequence, sector);
        let to = number * DATA_LEN;
        if is_written {
            bytes.copy_within(from..from + DATA_LEN, to);
        } else {
            bytes[to..to + DATA_LEN].fill(0);
        }
        written.push(is_written);
    }
    bytes.truncate(read * DATA_LEN);
    Ok(())
}

/// A reusable buffer that is aligned for zero-copy disk writes.
#[derive(Default)]
struct AlignedBuffer(Vec<u8>);

impl AlignedBuffer {
    /// Returns `len` bytes with arbitrary contents.
    fn bytes(&mut self, len: usize) -> &mut [u8] {
        let needed = len + ALIGNMENT;
        if self.0.len() < needed {
            self.0 = vec![0; needed];
        }
        let skipped = self.0.as_ptr().align_offset(ALIGNMENT).min(ALIGNMENT);
        &mut self.0[skipped..skipped + len]
    }
}

/// A segment file that is written in whole sectors.
pub(super) struct SectorFile {
    file: Box<dyn DiskFile>,
    sequence: u64,
    buffer: AlignedBuffer,
}

impl SectorFile {
    /// Wraps the file of segment `sequence`.
    pub(super) fn new(file: Box<dyn DiskFile>, sequence: u64) -> SectorFile {
        SectorFile { file, sequence, buffer: AlignedBuffer::default() }
    }

    /// Writes `bytes` at offset `start`, which must be a sector boundary. Pads the last sector with
    /// zeros.
    pub(super) fn write_at(&mut self, bytes: &[u8], start: u64) -> Result<(), DiskError> {
        const PART_LEN: usize = (WRITE_BYTES_MAX / SECTOR * SECTOR_DATA) as usize;
        let mut parts = bytes.chunks(PART_LEN).zip((start..).step_by(PART_LEN));
        parts.try_for_each(|(part, start)| self.write_part(part, start))
    }

    fn write_part(&mut self, bytes: &[u8], start: u64) -> Result<(), DiskError> {
        let buffer = self.buffer.bytes(file_len_for(bytes.len() as u64) as usize);
        let sectors = buffer
            .as_chunks_mut::<{ SECTOR as usize }>()
            .0
            .iter_mut()
            .zip(bytes.chunks(SECTOR_DATA as usize));
        for (sector, (bytes, part)) in (start / SECTOR_DATA..).zip(sectors) {
            let (data, stamp_bytes) = bytes.split_at_mut(SECTOR_DATA as usize);
            data[..part.len()].copy_from_slice(part);
            data[part.len()..].fill(0);
            stamp_bytes.copy_from_slice(&stamp(self.sequence, sector).to_le_bytes());
        }
        self.file.write_at(buffer, file_position(start))
    }

    /// Marks the sectors between two offsets as never written. Both must be sector boundaries.
    pub(super) fn clear(&mut self, start: u64, end: u64) -> Result<(), DiskError> {
        let (mut at, end) = (file_position(start), file_position(end));
        while at < end {
            let zeros = self.buffer.bytes(WRITE_BYTES_MAX.min(end - at) as usize);
            zeros.fill(0);
            self.file.write_at(zeros, at)?;
            at += zeros.len() as u64;
        }
        Ok(())
    }

    /// Zero-fills the next allocated but unwritten range at or after `start`, so that later writes
    /// to it need no file system metadata update. Returns the end offset of the range, or `None` if
    /// no such range remains.
    pub(super) fn fill(&mut self, start: u64) -> Result<Option<u64>, DiskError> {
        const FILL_BYTES_MAX: u64 = 128 << 10; // an append may have to wait for a write of this size
        let unwritten = self.file.unwritten_from(file_position(start))?;
        let from = log_bytes_in(unwritten.start.next_multiple_of(SECTOR));
        let end = log_bytes_in(unwritten.end.min(unwritten.start + FILL_BYTES_MAX));
        if from >= end {
            return Ok(None);
        }
        self.clear(from, end)?;
        Ok(Some(end))
    }

    /// Makes all written data durable.
    pub(super) fn sync_data(&mut self) -> Result<(), DiskError> {
        self.file.sync_data()
    }

    pub(super) fn file(&mut self) -> &mut dyn DiskFile {
        &mut *self.file
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::{disk::Disk, sim_disk::SimDisk};

    fn read_all(disk: &SimDisk, sequence: u64) -> (Vec<u8>, Vec<bool>) {
        let file = disk.open_read_only(Path::new("/log")).unwrap();
        let (mut bytes, mut written) = (BytesMut::new(), Vec::new());
        read(&*file, sequence, 0, log_bytes_in(file.len().unwrap()), &mut bytes, &mut written)
            .unwrap();
        (bytes.to_vec(), written)
    }

    #[test]
    fn sectors_of_an_earlier_segment_read_as_zeros() {
        let disk = SimDisk::new();
        disk.put(Path::new("/log"), &[0; 2048]);
        let file = |sequence| SectorFile::new(disk.open(Path::new("/log")).unwrap(), sequence);
        file(7).write_at(&[b'a'; 2032], 0).unwrap();
        assert_eq!(read_all(&disk, 7), (vec![b'a'; 2032], vec![true; 4]));

        file(9).write_at(&[b'b'; 600], SECTOR_DATA).unwrap();
        let (bytes, written) = read_all(&disk, 9);
        assert_eq!(written, [false, true, true, false]);
        assert_eq!(bytes, [vec![0; 508], vec![b'b'; 600], vec![0; 924]].concat());

        file(9).clear(SECTOR_DATA, 2 * SECTOR_DATA).unwrap();
        assert_eq!(read_all(&disk, 9).1, [false, false, true, false]);
    }

    #[test]
    fn a_written_sector_with_a_flipped_bit_still_counts_as_written() {
        for sequence in [0, 1, 2, 255, 256, 65_535, 65_536, 1 << 40] {
            for sector in [0, 1, 77, 131_071] {
                let own = stamp(sequence, sector);
                assert!(is_written(own, sequence, sector) && own != 0);
                for bit in 0..32 {
                    let what = format!("segment {sequence}, sector {sector}, bit {bit}");
                    assert!(is_written(own ^ (1 << bit), sequence, sector), "{what}");
                }
                for earlier in (1..=sequence.min(1000)).map(|back| sequence - back) {
                    assert!(!is_written(stamp(earlier, sector), sequence, sector));
                }
                assert!(!is_written(0, sequence, sector));
            }
        }
    }

    #[test]
    fn offsets_and_file_positions() {
        assert_eq!(
            (file_position(0), file_position(507), file_position(508), file_position(1017)),
            (0, 507, 512, 1025)
        );
        assert_eq!(
            (sector_start(507), sector_start(508), next_sector_start(508), next_sector_start(509)),
            (0, 508, 508, 1016)
        );
        assert_eq!(
            (log_bytes_in(1535), file_len_for(1016), file_len_for(1017)),
            (1016, 1024, 1536)
        );
    }
}
