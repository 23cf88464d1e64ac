//! Reads snapshot files. Each chunk is verified before its first record is returned.

use std::ops::Range;
use std::path::{Path, PathBuf};

use super::footer::{self, SnapshotFooter};
use super::meta::{self, SnapshotMeta, name_salt};
use super::{SnapshotCorruption, SnapshotError, SnapshotName};
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::frame::{self, FrameError, HEADER_LEN, Header, Salt};

/// Frame kind 2 of a snapshot file: a chunk of records, each with a 4-byte little-endian length
/// prefix.
pub(super) const CHUNK_KIND: u8 = 2;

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
    totals: SnapshotFooter,
    done: bool,
}

/// A verified chunk of a snapshot.
pub(in crate::storage) struct Chunk {
    bytes: Vec<u8>,
    records: Range<usize>,
    /// The file offset of the end of this chunk.
    pub(in crate::storage) done: u64,
}

impl Chunk {
    /// Returns the records, in order.
    pub(in crate::storage) fn records(&self) -> impl Iterator<Item = &[u8]> {
        let mut unread = &self.bytes[self.records.clone()];
        std::iter::from_fn(move || {
            let (start, len) = record_at(unread)?;
            let (record, next) = unread[start..].split_at(len);
            unread = next;
            Some(record)
        })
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
            totals: SnapshotFooter::default(),
            done: false,
        };
        let (kind, version) = reader.read_frame()?;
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
        while self.next()?.is_some() {}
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
        Ok(Some(Chunk { bytes, records, done: self.offset }))
    }

    /// Reads and verifies the next chunk. Returns false at the end of the file.
    fn next_chunk(&mut self) -> Result<bool, SnapshotError> {
        let at = self.offset;
        let (kind, version) = self.read_frame()?;
        let payload = &self.chunk[self.unread.clone()];
        match (kind, version) {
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
                self.totals.add(payload, records);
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

    /// Reads the frame at the current offset into `chunk`, and sets `unread` to its payload.
    fn read_frame(&mut self) -> Result<(u8, u8), SnapshotError> {
        let at = self.offset;
        let left = self.file_len - at;
        let mut header = [0; HEADER_LEN];
        let header = &mut header[..HEADER_LEN.min(left as usize)];
        let read = self.file.read_at(header, at)?;
        let header = Header::decode(&header[..read], self.salt, at)
            .map_err(|error| self.corrupt(at, error.into()))?;
        let len = header.frame_len();
        if len as u64 > left {
            return Err(self.corrupt(at, FrameError::Cut { needed: len }.into()));
        }
        self.chunk.resize(len, 0);
        let read = self.file.read_at(&mut self.chunk, at)?;
        let frame = frame::decode(&self.chunk[..read], self.salt, at)
            .map_err(|error| self.corrupt(at, error.into()))?;
        let (kind, version) = (frame.kind, frame.version);
        self.unread = HEADER_LEN..len;
        self.offset += len as u64;
        Ok((kind, version))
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
