//! Reads snapshot files. Each chunk is verified before its first record is returned, except for a
//! long one: it is read in parts, and verified before its last part is returned.

use std::ops::Range;
use std::path::{Path, PathBuf};

use crc32c::crc32c_append;

use super::footer::{self, SnapshotFooter};
use super::meta::{self, SnapshotMeta, name_salt};
use super::{SnapshotCorruption, SnapshotError, SnapshotName};
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::frame::{self, FrameError, HEADER_LEN, Header, Salt};

/// Frame kind 2 of a snapshot file: a chunk of records, each with a 4-byte little-endian length
/// prefix.
pub(super) const CHUNK_KIND: u8 = 2;
/// Frame kind 4: a part of a record that does not fit in a chunk, after the number of the record's
/// bytes that follow, as 8 bytes little-endian.
pub(super) const PART_KIND: u8 = 4;

/// A longer chunk is not read at once.
const CHUNK_BYTES_MAX: usize = 4 << 20;
/// The number of bytes of a long chunk that are read at once.
const PART_BYTES: u64 = 256 << 10;

/// Reads a snapshot file. Holds one chunk in memory.
pub struct SnapshotReader {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    file_len: u64,
    meta: SnapshotMeta,
    salt: Salt,
    offset: u64,
    chunk: Vec<u8>,
    /// The part of `chunk` that has not been returned yet.
    unread: Range<usize>,
    /// Set if `unread` is one part of a record: the number of the record's bytes that follow.
    remaining: Option<u64>,
    long_chunk: Option<LongChunk>,
    /// The parts of the record that [`SnapshotReader::next`] has returned last.
    joined: Vec<u8>,
    totals: SnapshotFooter,
    done: bool,
}

/// A chunk that is being read in parts.
struct LongChunk {
    header: Header,
    /// The file offset of the frame.
    offset: u64,
    /// The checksum of the payload so far.
    crc: u32,
    records: u64,
}

/// Some records of a snapshot, or a part of one.
pub(in crate::storage) struct Chunk {
    bytes: Vec<u8>,
    records: Range<usize>,
    remaining: Option<u64>,
    /// The file offset of the end of this chunk.
    pub(in crate::storage) done: u64,
}

impl Chunk {
    /// Returns the parts in order, each with the number of bytes of its record that follow.
    pub(in crate::storage) fn parts(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let bytes = &self.bytes[self.records.clone()];
        let part = self.remaining.map(|remaining| (bytes, remaining));
        let mut unread = if part.is_some() { &[] } else { bytes };
        part.into_iter().chain(std::iter::from_fn(move || {
            let (start, len) = record_at(unread)?;
            let (record, next) = unread[start..].split_at(len);
            unread = next;
            Some((record, 0))
        }))
    }

    /// Returns the records, unless this is a part of one.
    pub(in crate::storage) fn whole_records(&self) -> impl Iterator<Item = &[u8]> {
        self.parts().filter(|_| self.remaining.is_none()).map(|(record, _)| record)
    }

    /// Returns the buffer so that it can be reused for another chunk.
    pub(in crate::storage) fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }
}

impl SnapshotReader {
    /// Opens a snapshot file and reads its header.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<SnapshotReader, SnapshotError> {
        let file_name = path.file_name().and_then(|name| name.to_str());
        let name = file_name.and_then(SnapshotName::parse).ok_or(SnapshotError::Corrupt {
            path: path.to_owned(),
            offset: 0,
            kind: SnapshotCorruption::Name,
        })?;
        SnapshotReader::open_as(disk, path, name)
    }

    /// Opens the file at `path` as the snapshot `name`.
    pub(super) fn open_as(
        disk: &dyn Disk,
        path: &Path,
        name: SnapshotName,
    ) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::of_file(disk.open_read_only(path)?, path, name)
    }

    /// Reads the header of `file`, which was opened at `path`.
    pub(super) fn of_file(
        file: Box<dyn DiskFile>,
        path: &Path,
        name: SnapshotName,
    ) -> Result<SnapshotReader, SnapshotError> {
        let mut reader = SnapshotReader {
            file_len: file.len()?,
            file,
            path: path.to_owned(),
            meta: SnapshotMeta::default(),
            salt: name_salt(name),
            offset: 0,
            chunk: Vec::new(),
            unread: 0..0,
            remaining: None,
            long_chunk: None,
            joined: Vec::new(),
            totals: SnapshotFooter::default(),
            done: false,
        };
        let header = reader.read_header()?;
        reader.read_payload(&header)?;
        let Header { kind, version, .. } = header;
        if (kind, version) != (meta::KIND, meta::VERSION) {
            return Err(reader.corrupt(0, SnapshotCorruption::Kind { kind, version }));
        }
        reader.meta = rmp_serde::from_slice(&reader.chunk[reader.unread.clone()])
            .map_err(|source| reader.corrupt(0, SnapshotCorruption::Malformed { kind, source }))?;
        if reader.meta.name() != name {
            return Err(reader.corrupt(0, SnapshotCorruption::Name));
        }
        reader.salt = reader.meta.salt();
        reader.unread = 0..0;
        Ok(reader)
    }

    /// Reads a whole file and verifies it. Returns its header and footer.
    pub fn verify(
        disk: &dyn Disk,
        path: &Path,
    ) -> Result<(SnapshotMeta, SnapshotFooter), SnapshotError> {
        SnapshotReader::open(disk, path)?.verify_rest()
    }

    pub(super) fn verify_rest(mut self) -> Result<(SnapshotMeta, SnapshotFooter), SnapshotError> {
        while self.verify_some(u64::MAX)?.is_some() {}
        Ok((self.meta, self.totals))
    }

    /// Verifies and skips about `bytes_max` bytes. Returns their number, or `None` if the whole file
    /// has already been verified.
    pub fn verify_some(&mut self, bytes_max: u64) -> Result<Option<u64>, SnapshotError> {
        if self.done {
            return Ok(None);
        }
        let start = self.offset;
        while self.next_chunk()? && self.offset - start < bytes_max {}
        self.unread = 0..0;
        Ok(Some(self.offset - start))
    }

    /// Returns the snapshot's header.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the number of bytes read so far, and the file's length.
    pub fn progress(&self) -> (u64, u64) {
        (self.offset, self.file_len)
    }

    /// Returns the next record, or `None` after the last record once the footer has been verified.
    /// Until then, the state may be incomplete.
    #[expect(clippy::should_implement_trait, reason = "returns a borrowed record, and can fail")]
    pub fn next(&mut self) -> Result<Option<&[u8]>, SnapshotError> {
        if self.unread.is_empty() && (self.done || !self.next_chunk()?) {
            return Ok(None);
        }
        if self.remaining.is_some() {
            self.joined = self.chunk[std::mem::take(&mut self.unread)].to_vec();
            while self.remaining != Some(0) {
                self.next_chunk()?;
                self.joined.extend_from_slice(&self.chunk[std::mem::take(&mut self.unread)]);
            }
            return Ok(Some(&self.joined));
        }
        // The lengths were checked when the chunk was read.
        let (start, len) = record_at(&self.chunk[self.unread.clone()]).unwrap_or_default();
        let record = self.unread.start + start..self.unread.start + start + len;
        self.unread.start = record.end;
        Ok(Some(&self.chunk[record]))
    }

    /// Returns the next whole chunk, or the remainder of a partially read one. `buffer` is reused
    /// for a later chunk. Returns `None` at the end, like [`SnapshotReader::next`].
    pub(in crate::storage) fn chunk(
        &mut self,
        buffer: Vec<u8>,
    ) -> Result<Option<Chunk>, SnapshotError> {
        if self.unread.is_empty() && (self.done || !self.next_chunk()?) {
            return Ok(None);
        }
        let bytes = std::mem::replace(&mut self.chunk, buffer);
        let records = std::mem::replace(&mut self.unread, 0..0);
        Ok(Some(Chunk { bytes, records, remaining: self.remaining, done: self.offset }))
    }

    /// Reads and verifies the next chunk. Returns false at the end of the file.
    fn next_chunk(&mut self) -> Result<bool, SnapshotError> {
        let at = self.offset;
        let continued = self.remaining.take().filter(|&remaining| remaining > 0);
        if let Some(chunk) = self.long_chunk.take() {
            return self.next_part(chunk, continued).map(|()| true);
        }
        let header = self.read_header()?;
        let Header { kind, version, .. } = header;
        if continued.is_some() && kind != PART_KIND {
            return Err(self.corrupt(at, SnapshotCorruption::Records));
        }
        if (kind, version) == (CHUNK_KIND, 1) && header.frame_len() > CHUNK_BYTES_MAX {
            self.offset += HEADER_LEN as u64;
            let chunk = LongChunk { header, offset: at, crc: 0, records: 0 };
            return self.next_part(chunk, None).map(|()| true);
        }
        self.read_payload(&header)?;
        let payload = &self.chunk[self.unread.clone()];
        match (kind, version) {
            (PART_KIND, 1) => {
                let split = payload.split_first_chunk();
                let split = split.map(|(remaining, part)| (u64::from_le_bytes(*remaining), part));
                let Some((remaining, _)) = split.filter(|(remaining, part)| {
                    continued
                        .is_none_or(|left| remaining.checked_add(part.len() as u64) == Some(left))
                }) else {
                    return Err(self.corrupt(at, SnapshotCorruption::Records));
                };
                self.totals.add(&header, u64::from(remaining == 0));
                self.unread.start += size_of::<u64>();
                self.remaining = Some(remaining);
                Ok(true)
            }
            (CHUNK_KIND, 1) => {
                let mut records = 0;
                let mut unread = payload;
                while !unread.is_empty() {
                    let Some((start, len)) = record_at(unread) else {
                        return Err(self.corrupt(at, SnapshotCorruption::Records));
                    };
                    unread = &unread[start + len..];
                    records += 1;
                }
                if records == 0 {
                    return Err(self.corrupt(at, SnapshotCorruption::Records));
                }
                self.totals.add(&header, records);
                Ok(true)
            }
            (footer::KIND, footer::VERSION) => {
                let footer: SnapshotFooter = rmp_serde::from_slice(payload).map_err(|source| {
                    self.corrupt(at, SnapshotCorruption::Malformed { kind, source })
                })?;
                if footer != self.totals {
                    return Err(self.corrupt(at, SnapshotCorruption::Footer));
                }
                if self.offset != self.file_len {
                    let trailing = self.file_len - self.offset;
                    return Err(self.corrupt(self.offset, SnapshotCorruption::Trailing(trailing)));
                }
                self.unread = 0..0;
                self.done = true;
                Ok(false)
            }
            _ => Err(self.corrupt(at, SnapshotCorruption::Kind { kind, version })),
        }
    }

    /// Reads the next part of a long chunk. `continued` is the number of unread bytes of the current
    /// record, if it is incomplete.
    fn next_part(
        &mut self,
        mut chunk: LongChunk,
        continued: Option<u64>,
    ) -> Result<(), SnapshotError> {
        let end = chunk.offset + chunk.header.frame_len() as u64;
        let left = if let Some(left) = continued {
            left
        } else {
            self.read_unframed(&mut chunk, (end - self.offset).min(4))?;
            chunk.records += 1;
            self.chunk.first_chunk().map_or(u64::MAX, |len| u32::from_le_bytes(*len).into())
        };
        if left > end - self.offset {
            return Err(self.corrupt(chunk.offset, SnapshotCorruption::Records));
        }
        self.read_unframed(&mut chunk, left.min(PART_BYTES))?;
        (self.unread, self.remaining) =
            (0..self.chunk.len(), Some(left.saturating_sub(PART_BYTES)));
        let (stored, computed) = (chunk.header.payload_crc, chunk.crc);
        if self.offset < end {
            self.long_chunk = Some(chunk);
        } else if stored == computed {
            self.totals.add(&chunk.header, chunk.records);
        } else {
            return Err(self.corrupt(chunk.offset, FrameError::Payload { stored, computed }.into()));
        }
        Ok(())
    }

    /// Reads the next `len` bytes of a long chunk into `self.chunk`.
    fn read_unframed(&mut self, chunk: &mut LongChunk, len: u64) -> Result<(), SnapshotError> {
        self.chunk.resize(len as usize, 0);
        if self.file.read_at(&mut self.chunk, self.offset)? < self.chunk.len() {
            let needed = chunk.header.frame_len();
            return Err(self.corrupt(chunk.offset, FrameError::Cut { needed }.into()));
        }
        chunk.crc = crc32c_append(chunk.crc, &self.chunk);
        self.offset += len;
        Ok(())
    }

    /// Reads the header of the frame at the current offset, and checks that the file contains the
    /// whole frame.
    fn read_header(&mut self) -> Result<Header, SnapshotError> {
        let at = self.offset;
        let left = self.file_len - at;
        let mut header = [0; HEADER_LEN];
        let header = &mut header[..HEADER_LEN.min(left as usize)];
        let read = self.file.read_at(header, at)?;
        let header = Header::decode(&header[..read], self.salt, at)
            .map_err(|error| self.corrupt(at, error.into()))?;
        let needed = header.frame_len();
        if needed as u64 > left {
            return Err(self.corrupt(at, FrameError::Cut { needed }.into()));
        }
        Ok(header)
    }

    /// Reads the frame at the current offset into `chunk`, and sets `unread` to its payload.
    fn read_payload(&mut self, header: &Header) -> Result<(), SnapshotError> {
        let (at, len) = (self.offset, header.frame_len());
        self.chunk.resize(len, 0);
        let read = self.file.read_at(&mut self.chunk, at)?;
        frame::decode(&self.chunk[..read], self.salt, at)
            .map_err(|error| self.corrupt(at, error.into()))?;
        self.unread = HEADER_LEN..len;
        self.offset += len as u64;
        Ok(())
    }

    fn corrupt(&self, offset: u64, kind: SnapshotCorruption) -> SnapshotError {
        SnapshotError::Corrupt { path: self.path.clone(), offset, kind }
    }
}

/// Returns the start and length of the first record in `bytes`.
fn record_at(bytes: &[u8]) -> Option<(usize, usize)> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    let len = u32::from_le_bytes(*len) as usize;
    (len <= rest.len()).then_some((4, len))
}
