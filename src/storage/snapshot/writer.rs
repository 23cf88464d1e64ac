//! Writes a snapshot file under a temporary name, and renames it when it is complete.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc32c::{crc32c, crc32c_append};

use super::footer::{self, SnapshotFooter};
use super::meta::{self, name_salt};
use super::reader::{CHUNK_KIND, PART_KIND};
use super::{SnapshotError, SnapshotMeta, SnapshotName};
use crate::storage::disk::{Disk, DiskError, DiskFile};
use crate::storage::frame::{HEADER_LEN, Header, Salt};

/// A chunk is closed when its records reach this many bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The length of the longest record that fits in a chunk with its length prefix.
const RECORD_BYTES_MAX: u64 = u32::MAX as u64 - 4;

/// The number of bytes written between syncs. Syncing incrementally keeps the final sync, and the
/// syncs of a WAL on the same disk, from waiting for a whole snapshot.
const SYNC_BYTES: u64 = 512 << 10;

/// Writes a snapshot file. Holds one chunk in memory, and can move to another thread between any
/// two calls. Its temporary file is removed if this is dropped before [`SnapshotWriter::finish`].
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    name: SnapshotName,
    temporary: PathBuf,
    file: Box<dyn DiskFile>,
    salt: Salt,
    /// The open frame: room for its header, and its payload so far.
    buffer: Vec<u8>,
    /// The number of records in the open frame.
    records: u64,
    long_record: Option<LongRecord>,
    record_bytes_max: u64,
    footer: SnapshotFooter,
    /// The number of bytes written.
    offset: u64,
    synced: u64,
    /// The number of bytes between syncs.
    sync_bytes: u64,
    finished: bool,
}

/// How the record that is arriving in parts is stored.
enum LongRecord {
    /// As a chunk of its own, whose header is written last.
    Chunk { offset: u64, len: u32, crc: u32 },
    /// As one frame per part.
    Parts,
}

impl SnapshotWriter {
    /// Creates the temporary file in `dir` and writes the header with `meta`.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        meta: &SnapshotMeta,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let name = meta.name();
        let temporary = name.temporary_path(dir);
        let file = create_temporary(&*disk, &temporary)?;
        let mut writer = SnapshotWriter {
            disk,
            dir: dir.to_owned(),
            name,
            temporary,
            file,
            salt: name_salt(name),
            buffer: vec![0; HEADER_LEN],
            records: 0,
            long_record: None,
            record_bytes_max: RECORD_BYTES_MAX,
            footer: SnapshotFooter::default(),
            offset: 0,
            synced: 0,
            sync_bytes: SYNC_BYTES,
            finished: false,
        };
        rmp_serde::encode::write(&mut writer.buffer, meta).expect("a Vec takes all bytes");
        writer.write_frame(meta::KIND, meta::VERSION)?;
        writer.salt = meta.salt();
        Ok(writer)
    }

    /// Lowers the length above which a record does not fit in a chunk, so that tests need not write
    /// 4 GiB.
    #[doc(hidden)]
    pub fn limit_chunks(&mut self, record_bytes_max: u64) {
        self.record_bytes_max = record_bytes_max;
    }

    /// Leaves all syncing to [`SnapshotWriter::finish`], which is faster if no WAL has to wait for it.
    pub fn sync_only_at_end(&mut self) {
        self.sync_bytes = u64::MAX;
    }

    pub fn push(&mut self, record: &[u8]) -> Result<(), SnapshotError> {
        self.push_part(record, 0)
    }

    /// Appends a part of a record. `remaining` is the number of its bytes that follow.
    pub fn push_part(&mut self, part: &[u8], remaining: u64) -> Result<(), SnapshotError> {
        let len = part.len() as u64 + remaining;
        let mut long_record = match self.long_record.take() {
            Some(long_record) => long_record,
            None if remaining > 0 => self.begin_long_record(len)?,
            None => {
                self.buffer.extend_from_slice(&(len as u32).to_le_bytes());
                self.buffer.extend_from_slice(part);
                self.records += 1;
                let is_full = self.buffer.len() - HEADER_LEN >= CHUNK_BYTES;
                return if is_full { self.end_chunk() } else { Ok(()) };
            }
        };
        match &mut long_record {
            LongRecord::Chunk { offset, len, crc } => {
                *crc = crc32c_append(*crc, part);
                self.append(part)?;
                if remaining == 0 {
                    let header = Header::new(CHUNK_KIND, 1, *len, *crc);
                    self.file.write_at(&header.encode(self.salt, *offset), *offset)?;
                    self.footer.add(&header, 1);
                }
            }
            LongRecord::Parts => {
                self.buffer.extend_from_slice(&remaining.to_le_bytes());
                self.buffer.extend_from_slice(part);
                let header = self.write_frame(PART_KIND, 1)?;
                self.footer.add(&header, u64::from(remaining == 0));
            }
        }
        self.long_record = (remaining > 0).then_some(long_record);
        Ok(self.sync_if_due()?)
    }

    /// Returns the number of bytes written so far.
    pub fn len(&self) -> u64 {
        self.offset + if self.records > 0 { self.buffer.len() as u64 } else { 0 }
    }

    /// Returns whether no record has been pushed yet.
    pub fn is_empty(&self) -> bool {
        self.footer.records + self.records == 0
    }

    /// Completes the file, renames it to its final name, and makes it durable. Returns its size in
    /// bytes.
    pub fn finish(mut self) -> Result<u64, SnapshotError> {
        assert!(self.long_record.is_none(), "the last record is incomplete");
        self.end_chunk()?;
        rmp_serde::encode::write(&mut self.buffer, &self.footer).expect("a Vec takes all bytes");
        self.write_frame(footer::KIND, footer::VERSION)?;
        self.file.sync_data()?;
        self.disk.rename(&self.temporary, &self.name.path(&self.dir))?;
        self.finished = true;
        self.disk.sync_dir(&self.dir)?;
        Ok(self.offset)
    }

    fn begin_long_record(&mut self, len: u64) -> Result<LongRecord, SnapshotError> {
        self.end_chunk()?;
        if len > self.record_bytes_max {
            return Ok(LongRecord::Parts);
        }
        let (offset, prefix) = (self.offset, (len as u32).to_le_bytes());
        self.append(&[&[0; HEADER_LEN][..], &prefix].concat())?;
        Ok(LongRecord::Chunk { offset, len: (len + 4) as u32, crc: crc32c(&prefix) })
    }

    /// Writes the open chunk, if there is one.
    fn end_chunk(&mut self) -> Result<(), SnapshotError> {
        if self.records > 0 {
            let header = self.write_frame(CHUNK_KIND, 1)?;
            self.footer.add(&header, std::mem::take(&mut self.records));
        }
        Ok(self.sync_if_due()?)
    }

    /// Writes the buffer as a frame, and returns its header.
    fn write_frame(&mut self, kind: u8, version: u8) -> Result<Header, DiskError> {
        let payload = &self.buffer[HEADER_LEN..];
        let len = u32::try_from(payload.len()).expect("large records arrive in parts");
        let header = Header::new(kind, version, len, crc32c(payload));
        self.buffer[..HEADER_LEN].copy_from_slice(&header.encode(self.salt, self.offset));
        self.file.write_at(&self.buffer, self.offset)?;
        self.offset += self.buffer.len() as u64;
        self.buffer.truncate(HEADER_LEN);
        Ok(header)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn sync_if_due(&mut self) -> Result<(), DiskError> {
        if self.offset - self.synced >= self.sync_bytes {
            self.file.sync_data()?;
            self.synced = self.offset;
        }
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.finished {
            _ = self.disk.remove(&self.temporary); // otherwise removed at the next startup
        }
    }
}

/// Creates a file under a temporary name, replacing any file left by an interrupted attempt.
pub(super) fn create_temporary(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Box<dyn DiskFile>, DiskError> {
    if disk.exists(path)? {
        disk.remove(path)?;
    }
    disk.create(path)
}
