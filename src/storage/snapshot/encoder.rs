//! Encodes a snapshot frame by frame, without performing I/O.

use super::SnapshotMeta;
use super::footer::{self, SnapshotFooter};
use super::meta::{self, name_salt};
use super::reader::CHUNK_KIND;
use crate::storage::frame::{self, HEADER_LEN, Salt};

/// A chunk is closed when its records reach this many bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Encodes the frames of a snapshot file, one at a time. The caller must write each complete frame
/// ([`SnapshotEncoder::frame`]) and confirm it ([`SnapshotEncoder::mark_written`]): after
/// [`SnapshotEncoder::begin`], after each [`SnapshotEncoder::push`] that returns true, after
/// [`SnapshotEncoder::end_chunk`] and after [`SnapshotEncoder::end`].
pub(super) struct SnapshotEncoder {
    salt: Salt,
    buffer: Vec<u8>,
    records: u64,
    offset: u64,
    footer: SnapshotFooter,
}

impl SnapshotEncoder {
    /// Encodes the header frame with `meta`.
    pub fn begin(meta: &SnapshotMeta) -> SnapshotEncoder {
        let mut buffer = Vec::with_capacity(CHUNK_BYTES + (CHUNK_BYTES >> 3));
        let start = frame::begin(&mut buffer);
        rmp_serde::encode::write(&mut buffer, meta).expect("a Vec takes all bytes");
        let salt = name_salt(meta.name());
        frame::finish(&mut buffer, start, meta::KIND, meta::VERSION, salt, 0);
        let footer = SnapshotFooter::default();
        SnapshotEncoder { salt: meta.salt(), buffer, records: 0, offset: 0, footer }
    }

    /// Appends a record. Returns true if this completes a chunk.
    pub fn push(&mut self, record: &[u8]) -> bool {
        let len =
            u32::try_from(record.len()).expect("the size is limited when a proposal is accepted");
        if self.buffer.is_empty() {
            _ = frame::begin(&mut self.buffer);
        }
        self.buffer.extend_from_slice(&len.to_le_bytes());
        self.buffer.extend_from_slice(record);
        self.records += 1;
        let is_full = self.buffer.len() - HEADER_LEN >= CHUNK_BYTES;
        if is_full {
            self.end_chunk();
        }
        is_full
    }

    /// Completes the open chunk, if there is one.
    pub fn end_chunk(&mut self) {
        if self.records > 0 {
            self.footer.add(&self.buffer[HEADER_LEN..], self.records);
            self.records = 0;
            frame::finish(&mut self.buffer, 0, CHUNK_KIND, 1, self.salt, self.offset);
        }
    }

    /// Encodes the footer. No chunk may be open.
    pub fn end(&mut self) {
        let start = frame::begin(&mut self.buffer);
        rmp_serde::encode::write(&mut self.buffer, &self.footer).expect("a Vec takes all bytes");
        let (kind, version) = (footer::KIND, footer::VERSION);
        frame::finish(&mut self.buffer, start, kind, version, self.salt, self.offset);
    }

    /// Returns the complete frame and its offset in the file. Empty if there is none.
    pub fn frame(&self) -> (&[u8], u64) {
        (&self.buffer, self.offset)
    }

    /// Confirms that the frame was written.
    pub fn mark_written(&mut self) {
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
    }

    /// Returns the number of bytes written.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the number of bytes encoded so far, including those not yet written.
    pub fn len(&self) -> u64 {
        self.offset + self.buffer.len() as u64
    }

    /// Returns the number of records so far.
    pub fn records(&self) -> u64 {
        self.footer.records + self.records
    }
}
