//! Segment files: naming, headers and creation.

use std::path::{Path, PathBuf};

use super::metadata::{Metadata, name_salt, segment_salt};
use super::record;
use super::scan::SegmentReader;
use super::sectors::{self, SectorFile};
use super::{CorruptionKind, WalError, WalOptions};
use crate::storage::disk::{Disk, DiskError, DiskFile};
use crate::storage::frame::Salt;
use crate::types::Index;

/// The name of a segment file while it is being created. An existing file with this name is
/// removed.
const TEMPORARY: &str = "next.wal.tmp";
/// The suffix of an obsolete segment that is kept for reuse.
const SPARE: &str = ".spare";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentName {
    pub(super) sequence: u64,
    pub(super) first_index: Index,
}

impl SegmentName {
    /// Parses a file name. Returns `None` if it is not a segment name.
    pub(super) fn parse(name: &str) -> Option<SegmentName> {
        let (sequence, first_index) = name.strip_suffix(".wal")?.split_once('-')?;
        let parsed = SegmentName {
            sequence: u64::from_str_radix(sequence, 16).ok()?,
            first_index: Index(u64::from_str_radix(first_index, 16).ok()?),
        };
        (parsed.file_name() == name).then_some(parsed)
    }

    pub(super) fn file_name(self) -> String {
        format!("{:016x}-{:016x}.wal", self.sequence, self.first_index.0)
    }

    pub(super) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.file_name())
    }

    /// Returns the file's path while it is kept for reuse.
    pub(super) fn spare_path(self, dir: &Path) -> PathBuf {
        dir.join(self.file_name() + SPARE)
    }
}

/// Returns the segments in a directory, oldest first.
pub(super) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<SegmentName>, DiskError> {
    let mut names: Vec<_> =
        disk.list(dir)?.iter().filter_map(|name| SegmentName::parse(name)).collect();
    names.sort_unstable();
    Ok(names)
}

/// Returns the position in `names` of the first segment to replay after a snapshot at `from`.
pub(super) fn replay_start(
    names: &[SegmentName],
    dir: &Path,
    from: Index,
) -> Result<usize, WalError> {
    let Some(first) = names.first() else { return Err(WalError::Empty(dir.to_owned())) };
    // Segments before a gap are obsolete. A gap appears when a power failure undoes the removal of
    // one segment but not of later ones.
    let gap = names.windows(2).rposition(|pair| pair[1].sequence != pair[0].sequence + 1);
    let after_gap = gap.map_or(0, |before| before + 1);
    // Start with the segment that contains the entry at `from`, if any. That entry shows whether
    // the log and the snapshot agree.
    let consecutive = &names[after_gap..];
    let start = (consecutive.iter().rposition(|name| name.first_index <= from))
        .or_else(|| consecutive.iter().rposition(|name| name.first_index == from.next()));
    start.map(|start| after_gap + start).ok_or_else(|| {
        let (dir, first) = (dir.to_owned(), first.first_index);
        match gap {
            Some(before) => WalError::MissingSegment { dir, sequence: names[before].sequence + 1 },
            None => WalError::StartsTooLate { dir, needed: from.next(), first },
        }
    })
}

/// Removes files that are not part of the log: a partially created segment, and spare segments,
/// which an earlier process may have started to overwrite.
pub(super) fn remove_leftovers(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let names = disk.list(dir)?;
    let leftovers = names.iter().filter(|name| *name == TEMPORARY || name.ends_with(SPARE));
    leftovers.map(|name| dir.join(name)).try_for_each(|path| disk.remove(&path))
}

/// A segment on disk, with its header.
pub(super) struct Segment {
    pub(super) name: SegmentName,
    pub(super) metadata: Metadata,
    pub(super) salt: Salt,
    /// Offset of the first batch.
    pub(super) header_end: u64,
    /// The file's capacity in log bytes.
    pub(super) len: u64,
}

impl Segment {
    /// Reads a segment's header.
    pub(super) fn open(
        disk: &dyn Disk,
        dir: &Path,
        name: SegmentName,
    ) -> Result<Segment, WalError> {
        let path = name.path(dir);
        Ok(Segment::read_header(disk.open_read_only(&path)?, &path, name)?.0)
    }

    /// Verifies a segment's header, and returns a reader that is positioned at the first batch and
    /// bypasses the page cache.
    pub(super) fn uncached_reader(
        disk: &dyn Disk,
        dir: &Path,
        name: SegmentName,
    ) -> Result<SegmentReader, WalError> {
        let path = name.path(dir);
        let (segment, mut reader) = Segment::read_header(disk.open_uncached(&path)?, &path, name)?;
        (reader.salt, reader.offset) = (segment.salt, segment.header_end);
        Ok(reader)
    }

    fn read_header(
        file: Box<dyn DiskFile>,
        path: &Path,
        name: SegmentName,
    ) -> Result<(Segment, SegmentReader), WalError> {
        let corrupt = |kind| WalError::corrupt(path, 0, kind);
        let salt = name_salt(name.sequence, name.first_index);
        let mut reader = SegmentReader::new(file, path.to_owned(), name.sequence, salt)?;
        let frame = reader.frame(0)?.map_err(|error| corrupt(error.into()))?;
        let header_end = sectors::next_sector_start(frame.len as u64);
        let metadata: Metadata = record::decode(frame.kind, frame.version, frame.payload)
            .map_err(|error| corrupt(error.into()))?;
        if metadata.sequence != name.sequence
            || metadata.first_index != name.first_index
            || name.first_index.0 == 0
        {
            return Err(corrupt(CorruptionKind::Foreign("the file's name")));
        }
        let salt = segment_salt(&metadata.meta, name.sequence);
        Ok((Segment { name, metadata, salt, header_end, len: reader.len }, reader))
    }

    /// Returns a reader positioned at the first batch.
    pub(super) fn reader(&self, disk: &dyn Disk, dir: &Path) -> Result<SegmentReader, DiskError> {
        let path = self.name.path(dir);
        let (file, sequence) = (disk.open_read_only(&path)?, self.name.sequence);
        let mut reader = SegmentReader::new(file, path, sequence, self.salt)?;
        reader.offset = self.header_end;
        Ok(reader)
    }
}

/// A new segment, open for appending.
pub(super) struct NewSegment {
    pub(super) file: SectorFile,
    pub(super) name: SegmentName,
    /// Length of the file in bytes.
    pub(super) file_len: u64,
    /// Offset of the first batch.
    pub(super) end: u64,
}

/// Creates a durable segment with space for `len` bytes of batches. Reuses the file of `spare`, if
/// given, because overwriting existing blocks needs no file system metadata update.
///
/// If this returns [`WalError::NoSpace`], nothing has changed.
pub(super) fn create(
    disk: &dyn Disk,
    dir: &Path,
    metadata: &Metadata,
    options: WalOptions,
    len: u64,
    spare: Option<SegmentName>,
) -> Result<NewSegment, WalError> {
    let name = SegmentName { sequence: metadata.sequence, first_index: metadata.first_index };
    let mut header = Vec::new();
    let salt = name_salt(name.sequence, name.first_index);
    record::encode(metadata, &mut header, salt, 0);
    let end = sectors::next_sector_start(header.len() as u64);
    let file_len = options.segment_bytes.max(sectors::file_len_for(end + len));

    let temporary = spare.map_or_else(|| dir.join(TEMPORARY), |spare| spare.spare_path(dir));
    let prepare = || -> Result<SectorFile, DiskError> {
        let mut file = if spare.is_some() {
            disk.open(&temporary)?
        } else {
            if disk.exists(&temporary)? {
                disk.remove(&temporary)?;
            }
            disk.create(&temporary)?
        };
        file.allocate(file_len)?;
        let mut file = SectorFile::new(file, name.sequence);
        file.write_at(&header, 0)?;
        Ok(file)
    };
    let mut file = prepare().map_err(|error| {
        if !error.is_no_space() {
            return error.into();
        }
        if spare.is_some() {
            // The file is partially overwritten and its space is needed. If removal fails, the file
            // is removed at the next startup.
            _ = disk.remove(&temporary);
        }
        WalError::NoSpace(error)
    })?;
    file.sync_data()?;
    let path = name.path(dir);
    disk.rename(&temporary, &path)?;
    disk.sync_dir(dir)?;
    let file = open(disk, &path, name.sequence)?;
    Ok(NewSegment { file, name, file_len, end })
}

/// Opens the file of segment `sequence` for appending.
pub(super) fn open(disk: &dyn Disk, path: &Path, sequence: u64) -> Result<SectorFile, DiskError> {
    let mut file = disk.open(path)?;
    file.avoid_cache();
    Ok(SectorFile::new(file, sequence))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_others_are_rejected() {
        let name = SegmentName { sequence: 10, first_index: Index(255) };
        let text = "000000000000000a-00000000000000ff.wal";
        assert_eq!(name.file_name(), text);
        assert_eq!(SegmentName::parse(text), Some(name));
        for other in ["", "a-ff.wal", "next.wal.tmp", "000000000000000A-00000000000000ff.wal"] {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }
}
