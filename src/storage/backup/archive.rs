//! The format of the files in a backup: a line that names the type, the content compressed with LZ4 (its frame format), and the
//! SHA-256 of both.
//!
//! The content of a full copy is a snapshot file as members have it. The content of a log file is a sequence of entries,
//! each preceded by its length as 4 bytes little-endian. Entries are encoded as in the log on disk.

use std::io::{self, Read, Write as _};

use bytes::Bytes;
use lz4_flex::frame::{Error as Lz4Error, FrameDecoder, FrameEncoder};
use sha2::{Digest as _, Sha256};

use crate::storage::wal::Entry;

const FULL: &[u8] = b"callboard backup 1, full\n";
const LOG: &[u8] = b"callboard backup 1, log\n";
/// The first line of an encrypted file.
pub const ENCRYPTED: &[u8] = b"callboard encrypted 1\n";
const HASH_LEN: usize = 32;
/// The longest encoded entry. Proposals are much shorter; a longer one is damage that no checksum has noticed.
const ENTRY_BYTES_MAX: usize = 1 << 30;
const BUFFER_BYTES: usize = 64 << 10;

/// Encodes a full copy while it is read. `snapshot` is the content of a snapshot file.
pub fn encode_full<R: Read>(snapshot: R) -> impl Read {
    Encoder::new(FULL, snapshot)
}

/// Reads the content of a full copy. The end is an error of the kind `InvalidData` if a byte of the file is wrong.
pub fn decode_full<R: Read>(file: R) -> io::Result<impl Read> {
    Decoder::new(FULL, file)
}

/// Calls `each` with every entry of a part of the log. Verifies the whole file before the first call.
pub fn decode_log<R: Read, E: From<io::Error>>(
    file: R,
    mut each: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let mut content = Vec::new();
    Decoder::new(LOG, file)?.read_to_end(&mut content)?;
    let mut rest = Bytes::from(content);
    while !rest.is_empty() {
        let len = rest.get(..4).map(|len| u32::from_le_bytes([len[0], len[1], len[2], len[3]]));
        let len = len.map_or(usize::MAX, |len| len as usize);
        if len > ENTRY_BYTES_MAX || rest.len() < 4 + len {
            return Err(damaged("an entry is cut short").into());
        }
        let entry = rmp_serde::from_slice(&rest[4..4 + len]);
        each(entry.map_err(|error| damaged(&error.to_string()))?)?;
        rest = rest.slice(4 + len..);
    }
    Ok(())
}

fn damaged(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Encodes a part of the log in memory, as it grows.
pub struct LogEncoder {
    frame: FrameEncoder<Vec<u8>>,
    /// An encoded entry.
    buffer: Vec<u8>,
}

impl Default for LogEncoder {
    fn default() -> LogEncoder {
        LogEncoder { frame: FrameEncoder::new(LOG.to_vec()), buffer: Vec::new() }
    }
}

impl LogEncoder {
    /// Adds an entry.
    pub fn add(&mut self, entry: &Entry) {
        self.buffer.clear();
        self.buffer.extend_from_slice(&[0; 4]);
        rmp_serde::encode::write(&mut self.buffer, entry).expect("plain data into memory");
        let len = u32::try_from(self.buffer.len() - 4).expect("proposals are much shorter");
        self.buffer[..4].copy_from_slice(&len.to_le_bytes());
        self.frame.write_all(&self.buffer).expect("plain data into memory");
    }

    /// Returns the size so far.
    pub fn size(&self) -> usize {
        self.frame.get_ref().len()
    }

    /// Returns the file.
    pub fn finish(self) -> Vec<u8> {
        let mut file = self.frame.finish().expect("plain data into memory");
        let hash = Sha256::digest(&file);
        file.extend_from_slice(&hash);
        file
    }
}

/// Compresses and hashes what is read from it.
struct Encoder<R> {
    content: R,
    /// `None` after the last byte of the content.
    frame: Option<FrameEncoder<Vec<u8>>>,
    hash: Sha256,
    /// Encoded bytes, of which some were read.
    ready: Vec<u8>,
    read: usize,
}

impl<R: Read> Encoder<R> {
    fn new(head: &[u8], content: R) -> Encoder<R> {
        let frame = Some(FrameEncoder::new(Vec::new()));
        let hash = Sha256::new().chain_update(head);
        Encoder { content, frame, hash, ready: head.to_vec(), read: 0 }
    }

    /// Encodes the next part. Returns false after the last one.
    fn encode(&mut self) -> io::Result<bool> {
        let Some(mut frame) = self.frame.take() else { return Ok(false) };
        let mut buffer = vec![0; BUFFER_BYTES];
        let len = self.content.read(&mut buffer)?;
        self.read = 0;
        if len > 0 {
            frame.write_all(&buffer[..len])?;
            self.ready = std::mem::take(frame.get_mut());
            self.hash.update(&self.ready);
            self.frame = Some(frame);
        } else {
            self.ready = frame.finish()?;
            self.hash.update(&self.ready);
            self.ready.extend_from_slice(&self.hash.finalize_reset());
        }
        Ok(true)
    }
}

impl<R: Read> Read for Encoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.ready.len() {
            if !self.encode()? {
                return Ok(0);
            }
        }
        let len = buffer.len().min(self.ready.len() - self.read);
        buffer[..len].copy_from_slice(&self.ready[self.read..self.read + len]);
        self.read += len;
        Ok(len)
    }
}

/// Decompresses a file, and checks its hash at the end.
struct Decoder<R: Read> {
    frame: FrameDecoder<HashedReader<R>>,
}

impl<R: Read> Decoder<R> {
    fn new(head: &[u8], file: R) -> io::Result<Decoder<R>> {
        let mut file = HashedReader { file, hash: Sha256::new(), held: Vec::new(), is_done: false };
        let mut found = vec![0; head.len()];
        file.read_exact(&mut found).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => damaged("it is too short"),
            _ => error,
        })?;
        if found.starts_with(ENCRYPTED) {
            return Err(damaged("it is encrypted; name the key with --key-file"));
        }
        if found != head {
            return Err(damaged("it is of another type or version"));
        }
        Ok(Decoder { frame: FrameDecoder::new(file) })
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.frame.read(buffer).map_err(|error| {
            let is_of_content = matches!(error.get_ref(), Some(source) if source.is::<Lz4Error>());
            if is_of_content || error.kind() == io::ErrorKind::UnexpectedEof {
                return damaged(&error.to_string());
            }
            error
        })?;
        if len == 0 && !buffer.is_empty() {
            // Nothing may follow the compressed content but the hash, which this reads and checks.
            if self.frame.get_mut().read(&mut [0])? > 0 {
                return Err(damaged("it is longer than it was"));
            }
        }
        Ok(len)
    }
}

/// Returns a file without the hash at its end. The end is an error if the hash is wrong.
struct HashedReader<R> {
    file: R,
    hash: Sha256,
    /// Bytes that may be the hash, because no others have followed yet.
    held: Vec<u8>,
    is_done: bool,
}

impl<R: Read> Read for HashedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_done || buffer.is_empty() {
            return Ok(0);
        }
        while self.held.len() <= HASH_LEN {
            let mut more = vec![0; BUFFER_BYTES];
            let len = self.file.read(&mut more)?;
            if len == 0 {
                self.is_done = true;
                if self.held != self.hash.finalize_reset()[..] {
                    return Err(damaged("its checksum is wrong"));
                }
                return Ok(0);
            }
            self.held.extend_from_slice(&more[..len]);
        }
        let len = buffer.len().min(self.held.len() - HASH_LEN);
        buffer[..len].copy_from_slice(&self.held[..len]);
        self.hash.update(&buffer[..len]);
        self.held.drain(..len);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Index, Term};

    fn entries() -> Vec<Entry> {
        let entry = |index, data: &[u8]| Entry {
            term: Term(1),
            index: Index(index),
            data: Bytes::copy_from_slice(data),
            ..Entry::default()
        };
        vec![entry(1, b""), entry(2, b"two"), entry(3, &[7; 100_000])]
    }

    fn encode_log(entries: Vec<Entry>) -> Vec<u8> {
        let mut encoder = LogEncoder::default();
        for entry in &entries {
            encoder.add(entry);
        }
        encoder.finish()
    }

    fn read_log(file: &[u8]) -> io::Result<Vec<Entry>> {
        let mut found = Vec::new();
        decode_log::<_, io::Error>(file, |entry| {
            found.push(entry);
            Ok(())
        })?;
        Ok(found)
    }

    fn read_full(file: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        decode_full(file)?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn files_are_read_as_they_were_written_and_any_damage_is_found() {
        let content: Vec<u8> =
            (0..200_000_u32).map(|at| (at.wrapping_mul(at) >> 7) as u8).collect();
        let (log, mut full) = (encode_log(entries()), Vec::new());
        encode_full(&content[..]).read_to_end(&mut full).unwrap();
        assert_eq!(read_log(&log).unwrap(), entries());
        assert_eq!(read_full(&full).unwrap(), content);
        assert!(read_log(&full).is_err() && read_full(&log).is_err(), "of another type");
        for at in 0..log.len() {
            let mut damaged = log.clone();
            damaged[at] ^= 1 << (at % 8);
            for wrong in [&damaged[..], &log[..at]] {
                let error = read_log(wrong).map(|entries| entries.len()).unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::InvalidData, "at {at}: {error}");
            }
        }
        let longer = [&log[..], b"x"].concat();
        assert!(read_log(&longer).is_err());
    }

    #[test]
    fn files_without_content_are_valid() {
        assert_eq!(read_log(&encode_log(Vec::new())).unwrap(), []);
        let mut file = Vec::new();
        encode_full(&b""[..]).read_to_end(&mut file).unwrap();
        assert_eq!(read_full(&file).unwrap(), b"");
    }
}
