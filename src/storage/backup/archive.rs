//! The backup file format: a header line that names the file type, the content in the LZ4 frame
//! format, and a SHA-256 of both.
//!
//! The content of a full backup is a member's snapshot file. The content of a log file is a
//! sequence of entries, each prefixed with its length (4 bytes, little-endian) and encoded as in
//! the WAL.

use std::io::{self, Read, Write as _};

use lz4_flex::frame::{Error as Lz4Error, FrameDecoder, FrameEncoder};
use sha2::{Digest as _, Sha256};

use crate::storage::wal::Entry;

const FULL: &[u8] = b"callboard backup 1, full\n";
pub(super) const LOG: &[u8] = b"callboard backup 1, log\n";
/// The first line of an encrypted file.
pub const ENCRYPTED: &[u8] = b"callboard encrypted 1\n";
const HASH_LEN: usize = 32;
/// A lower bound for the size of a valid file.
pub const FILE_BYTES_MIN: u64 = (LOG.len() + HASH_LEN) as u64;
/// The maximum size of an encoded entry. Proposals are much smaller, so a larger one indicates
/// corruption that the checksum missed.
const ENTRY_BYTES_MAX: u64 = 1 << 30;
const BUFFER_BYTES: usize = 64 << 10;

/// Returns a reader that encodes `snapshot`, the content of a snapshot file, as a full backup.
pub fn encode_full<R: Read>(snapshot: R) -> impl Read {
    Encoder::new(FULL, snapshot)
}

/// Returns a reader for the content of a full backup. If the file is corrupt, reading fails with
/// `InvalidData`, at the latest at the end.
pub fn decode_full<R: Read>(file: R) -> io::Result<impl Read> {
    Decoder::new(FULL, file)
}

/// Calls `each` with every entry of a log file. Verifies the whole file before the first call.
///
/// The content can be hundreds of times larger than the file. Instead of being held in memory, it
/// is decompressed twice: to verify it, and then one entry at a time.
pub fn decode_log<R: Read, E: From<io::Error>>(
    mut file: R,
    each: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let mut compressed = Vec::new();
    file.read_to_end(&mut compressed)?;
    io::copy(&mut Decoder::new(LOG, &compressed[..])?, &mut io::sink())?;
    read_entries(FrameDecoder::new(&compressed[LOG.len()..]), each)
}

/// Like [`decode_log`], but does not hold the file in memory. The entries are verified only once this
/// has succeeded.
pub fn stream_log(file: impl Read, each: impl FnMut(Entry) -> io::Result<()>) -> io::Result<()> {
    read_entries(Decoder::new(LOG, file)?, each)
}

fn read_entries<E: From<io::Error>>(
    mut content: impl Read,
    mut each: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    // The buffer grows with the bytes that exist, not with a length that may be corrupt.
    let mut read = |len: u64, buffer: &mut Vec<u8>| {
        buffer.clear();
        content.by_ref().take(len).read_to_end(buffer)
    };
    let (mut encoded, truncated) = (Vec::new(), || corrupt("truncated log entry"));
    while read(4, &mut encoded)? > 0 {
        let len = u64::from(u32::from_le_bytes(*encoded.first_chunk().ok_or_else(truncated)?));
        if len > ENTRY_BYTES_MAX || read(len, &mut encoded)? as u64 != len {
            return Err(truncated().into());
        }
        each(rmp_serde::from_slice(&encoded).map_err(|error| corrupt(&error.to_string()))?)?;
    }
    Ok(())
}

fn corrupt(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// A reader that compresses and hashes its input.
struct Encoder<R> {
    content: R,
    /// `None` once the content is exhausted.
    frame: Option<FrameEncoder<Vec<u8>>>,
    hash: Sha256,
    /// Encoded output, of which the first `read` bytes have been consumed.
    ready: Vec<u8>,
    read: usize,
}

impl<R: Read> Encoder<R> {
    fn new(header: &[u8], content: R) -> Encoder<R> {
        let frame = Some(FrameEncoder::new(Vec::new()));
        let hash = Sha256::new().chain_update(header);
        Encoder { content, frame, hash, ready: header.to_vec(), read: 0 }
    }

    /// Encodes the next chunk. Returns false after the last one.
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

/// A reader that decompresses a file and verifies its hash at the end.
struct Decoder<R: Read> {
    frame: FrameDecoder<VerifyingReader<R>>,
}

impl<R: Read> Decoder<R> {
    fn new(header: &[u8], file: R) -> io::Result<Decoder<R>> {
        let mut file =
            VerifyingReader { file, hash: Sha256::new(), held: Vec::new(), is_done: false };
        let mut found = vec![0; header.len()];
        file.read_exact(&mut found).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => corrupt("file is too short"),
            _ => error,
        })?;
        if found.starts_with(ENCRYPTED) {
            return Err(corrupt("file is encrypted; specify the key with --key-file"));
        }
        if found != header {
            return Err(corrupt("unexpected file type or version"));
        }
        Ok(Decoder { frame: FrameDecoder::new(file) })
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.frame.read(buffer).map_err(|error| {
            let is_lz4_error = matches!(error.get_ref(), Some(source) if source.is::<Lz4Error>());
            if is_lz4_error || error.kind() == io::ErrorKind::UnexpectedEof {
                return corrupt(&error.to_string());
            }
            error
        })?;
        if len == 0 && !buffer.is_empty() {
            // Only the hash may follow the compressed content; this read verifies it.
            if self.frame.get_mut().read(&mut [0])? > 0 {
                return Err(corrupt("unexpected data after the end of the content"));
            }
        }
        Ok(len)
    }
}

/// A reader that strips the trailing hash from a file, and fails at the end if the hash does not
/// match.
struct VerifyingReader<R> {
    file: R,
    hash: Sha256,
    /// Bytes held back because they could be the hash, until more data follows.
    held: Vec<u8>,
    is_done: bool,
}

impl<R: Read> Read for VerifyingReader<R> {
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
                    return Err(corrupt("checksum mismatch"));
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
    use bytes::Bytes;

    use super::*;
    use crate::{
        storage::backup::log_file::LogEncoder,
        types::{Index, Term},
    };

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
        encoder.finish().to_vec()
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
    fn files_round_trip_and_corruption_is_detected() {
        let content: Vec<u8> =
            (0..200_000_u32).map(|at| (at.wrapping_mul(at) >> 7) as u8).collect();
        let (log, mut full) = (encode_log(entries()), Vec::new());
        encode_full(&content[..]).read_to_end(&mut full).unwrap();
        assert_eq!(read_log(&log).unwrap(), entries());
        assert_eq!(read_full(&full).unwrap(), content);
        assert!(read_log(&full).is_err() && read_full(&log).is_err(), "wrong file type");
        for at in 0..log.len() {
            let mut corrupt = log.clone();
            corrupt[at] ^= 1 << (at % 8);
            for wrong in [&corrupt[..], &log[..at]] {
                let error = read_log(wrong).map(|entries| entries.len()).unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::InvalidData, "at {at}: {error}");
            }
        }
        let longer = [&log[..], b"x"].concat();
        assert!(read_log(&longer).is_err());
    }

    #[test]
    fn no_entry_of_a_corrupt_file_is_delivered() {
        let mut log = encode_log(entries());
        *log.last_mut().unwrap() ^= 1;
        decode_log::<_, io::Error>(&log[..], |_| panic!("an entry is delivered")).unwrap_err();
    }

    #[test]
    fn a_truncated_entry_with_a_valid_checksum_is_corrupt() {
        for content in [&[1, 0][..], &[2, 0, 0, 0, 0], &[255; 4]] {
            let mut log = Vec::new();
            Encoder::new(LOG, content).read_to_end(&mut log).unwrap();
            assert_eq!(read_log(&log).unwrap_err().to_string(), "truncated log entry");
        }
    }

    #[test]
    fn empty_files_are_valid() {
        assert_eq!(read_log(&encode_log(Vec::new())).unwrap(), []);
        let mut file = Vec::new();
        encode_full(&b""[..]).read_to_end(&mut file).unwrap();
        assert_eq!(read_full(&file).unwrap(), b"");
    }
}
