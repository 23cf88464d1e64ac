//! Frame kind 3 of a snapshot file: the footer, whose totals verify that the file is complete.

use crc32c::crc32c_append;
use serde::{Deserialize, Serialize};

use crate::storage::frame::{HEADER_LEN, Header};

pub(super) const KIND: u8 = 3;
pub(super) const VERSION: u8 = 1;

/// Totals over all chunks of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFooter {
    /// Number of records.
    pub records: u64,
    /// Number of chunks.
    pub chunks: u64,
    /// Total payload length of the chunks in bytes.
    pub bytes: u64,
    /// CRC-32C over the CRC-32Cs of the chunks' payloads, in order, each as 4 bytes little-endian.
    pub crc: u32,
}

impl SnapshotFooter {
    /// Adds a frame in which this many records end.
    pub(super) fn add(&mut self, header: &Header, records: u64) {
        self.records += records;
        self.chunks += 1;
        self.bytes += (header.frame_len() - HEADER_LEN) as u64;
        self.crc = crc32c_append(self.crc, &header.payload_crc.to_le_bytes());
    }
}
