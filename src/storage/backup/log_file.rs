//! Builds a log file of the [backup format](super::archive) in memory.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    mem,
};

use bytes::{Buf as _, Bytes};
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use sha2::{Digest as _, Sha256};

use super::archive::LOG;
use crate::storage::wal::Entry;

/// A file is held in chunks, because one buffer would take twice its size whenever it grows.
const CHUNK_BYTES: usize = 1 << 20;
const INFALLIBLE: &str = "writing to memory cannot fail";

/// A finished log file. Clones share its memory.
#[derive(Clone, Debug)]
pub struct LogFile(VecDeque<Bytes>);

impl LogFile {
    /// Returns the number of bytes that have not been read.
    pub fn size(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    pub fn to_vec(&self) -> Vec<u8> {
        self.0.iter().flatten().copied().collect()
    }
}

impl Read for LogFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.0.pop_front_if(|chunk| chunk.is_empty()).is_some() {}
        self.0.front_mut().map_or(Ok(0), |chunk| chunk.reader().read(buffer))
    }
}

/// Encodes a log file incrementally.
pub struct LogEncoder {
    frame: FrameEncoder<Chunks>,
    /// A reusable buffer for one encoded entry.
    buffer: Vec<u8>,
    /// The size of the file before the tentative entries, if there are any.
    confirmed_size: Option<usize>,
}

impl Default for LogEncoder {
    fn default() -> LogEncoder {
        // By default, a large first entry would select buffers of 8 MiB.
        let info = FrameInfo::new().block_size(BlockSize::Max64KB);
        let chunks = Chunks { full: Vec::new(), last: LOG.to_vec() };
        let frame = FrameEncoder::with_frame_info(info, chunks);
        LogEncoder { frame, buffer: Vec::new(), confirmed_size: None }
    }
}

impl LogEncoder {
    /// Adds an entry, and confirms the tentative entries before it.
    pub fn add(&mut self, entry: &Entry) {
        self.confirmed_size = None;
        self.encode(entry);
    }

    /// Adds an entry that is left out of the file unless [`Self::add`] follows. A file needs at least
    /// one confirmed entry for that.
    pub fn add_tentatively(&mut self, entry: &Entry) {
        if self.confirmed_size.is_none() {
            self.frame.flush().expect(INFALLIBLE); // LZ4 blocks are independent of each other
            self.confirmed_size = Some(self.size());
        }
        self.encode(entry);
    }

    fn encode(&mut self, entry: &Entry) {
        self.buffer.clear();
        self.buffer.reserve(size_of::<Entry>() + entry.data.len());
        self.buffer.extend_from_slice(&[0; 4]);
        rmp_serde::encode::write(&mut self.buffer, entry).expect(INFALLIBLE);
        let len = u32::try_from(self.buffer.len() - 4).expect("an entry is smaller than 4 GiB");
        self.buffer[..4].copy_from_slice(&len.to_le_bytes());
        self.frame.write_all(&self.buffer).expect(INFALLIBLE);
    }

    /// Returns the compressed size so far.
    pub fn size(&self) -> usize {
        let Chunks { full, last } = self.frame.get_ref();
        full.len() * CHUNK_BYTES + last.len()
    }

    pub fn finish(mut self) -> LogFile {
        if let Some(size) = self.confirmed_size {
            self.frame.flush().expect(INFALLIBLE);
            self.frame.get_mut().truncate(size);
        }
        let Chunks { full, last } = self.frame.finish().expect(INFALLIBLE);
        let mut chunks: VecDeque<Bytes> = full.into_iter().chain([last]).map(Bytes::from).collect();
        let hash = chunks.iter().fold(Sha256::new(), Sha256::chain_update).finalize();
        chunks.push_back(Bytes::copy_from_slice(&hash));
        LogFile(chunks)
    }
}

/// A buffer that grows by [`CHUNK_BYTES`] at a time.
struct Chunks {
    full: Vec<Vec<u8>>,
    last: Vec<u8>,
}

impl Chunks {
    fn truncate(&mut self, len: usize) {
        if let Some(last) = self.full.drain(len / CHUNK_BYTES..).next() {
            self.last = last;
        }
        self.last.truncate(len % CHUNK_BYTES);
    }
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(CHUNK_BYTES - self.last.len());
        self.last.extend_from_slice(&bytes[..len]);
        if self.last.len() == CHUNK_BYTES {
            self.full.push(mem::replace(&mut self.last, Vec::with_capacity(CHUNK_BYTES)));
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{storage::backup::archive::decode_log, types::Index};

    /// Returns an entry that does not compress.
    fn entry(index: u64, len: usize) -> Entry {
        let mut state = index;
        let noise = |_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        };
        Entry { index: Index(index), data: (0..len).map(noise).collect(), ..Entry::default() }
    }

    #[test]
    fn only_confirmed_entries_are_in_the_file() {
        for len in [0, 10, 70_000, 600_000] {
            for confirmed in [1, 4] {
                let entries: Vec<Entry> = (1..=6).map(|index| entry(index, len)).collect();
                let mut encoder = LogEncoder::default();
                for entry in &entries {
                    if [1, confirmed].contains(&entry.index.0) {
                        encoder.add(entry);
                    } else {
                        encoder.add_tentatively(entry);
                    }
                }
                let mut found = Vec::new();
                decode_log::<_, io::Error>(encoder.finish(), |entry| {
                    found.push(entry);
                    Ok(())
                })
                .unwrap();
                assert!(found == entries[..confirmed as usize], "{confirmed} of {len} bytes");
            }
        }
    }
}
