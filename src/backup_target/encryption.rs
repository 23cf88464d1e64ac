//! Encrypts backup files with a user-supplied key.
//!
//! A file consists of the line `callboard encrypted 1`, a random 32-byte salt, and the content in
//! 64 KiB chunks, each sealed with AES-256-GCM and followed by its 16-byte tag. The file key is
//! derived from the user's key and the salt with HKDF-SHA-256. A chunk's nonce is its number (11
//! bytes, big-endian) followed by a byte that is 1 for the last chunk, so chunks cannot be
//! reordered, repeated or dropped.

use std::{
    fs,
    io::{self, Read},
    path::Path,
};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, KeyType, Salt},
    rand,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};

use crate::storage::backup::{BackupTarget, archive::ENCRYPTED as HEADER};

const SALT_LEN: usize = 32;
const KEY_LEN: usize = 32;
const CHUNK_LEN: usize = 64 << 10;
const TAG_LEN: usize = 16;

/// The user-supplied encryption key.
#[derive(Clone)]
pub struct BackupKey([u8; KEY_LEN]);

impl BackupKey {
    /// Reads a 32-byte key, in hexadecimal or base64, from a file.
    pub fn read(path: &Path) -> io::Result<BackupKey> {
        let text = fs::read_to_string(path)?;
        BackupKey::parse(&text).ok_or_else(|| {
            let text = "invalid key: expected 64 hexadecimal digits (32 bytes); generate one with \
                        `openssl rand -hex 32`";
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })
    }

    fn parse(text: &str) -> Option<BackupKey> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let bytes = if text.len() == 2 * KEY_LEN && text.bytes().all(|b| b.is_ascii_hexdigit()) {
            let digits = (0..KEY_LEN).map(|at| u8::from_str_radix(&text[2 * at..2 * at + 2], 16));
            digits.collect::<Result<Vec<u8>, _>>().ok()?
        } else {
            STANDARD.decode(text).ok()?
        };
        Some(BackupKey(bytes.try_into().ok()?))
    }

    /// Derives the key for the file with this salt.
    fn file_key(&self, salt: &[u8]) -> io::Result<LessSafeKey> {
        struct Len;
        impl KeyType for Len {
            fn len(&self) -> usize {
                KEY_LEN
            }
        }
        let mut key = [0; KEY_LEN];
        let derived = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let filled = derived.expand(&[b"callboard backup"], Len).and_then(|okm| okm.fill(&mut key));
        filled.map_err(io::Error::other)?;
        let key = UnboundKey::new(&AES_256_GCM, &key).map_err(io::Error::other)?;
        Ok(LessSafeKey::new(key))
    }
}

/// A target that encrypts file contents. File names are not encrypted.
pub struct EncryptedTarget {
    /// Stores the encrypted files.
    pub inner: Box<dyn BackupTarget>,
    /// The encryption key.
    pub key: BackupKey,
}

impl BackupTarget for EncryptedTarget {
    fn list(&mut self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        let mut salt = [0; SALT_LEN];
        rand::fill(&mut salt).map_err(io::Error::other)?;
        let chunks = Chunks { content, key: self.key.file_key(&salt)?, next: None, number: 0 };
        let mut sealed = EncryptingReader { chunks, ready: [HEADER, &salt].concat(), read: 0 };
        self.inner.put(name, &mut sealed)
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let mut content = self.inner.get(name)?;
        let mut header = Vec::new();
        let len = HEADER.len() + SALT_LEN;
        let is_complete = content.by_ref().take(len as u64).read_to_end(&mut header)? == len;
        if !is_complete || !header.starts_with(HEADER) {
            return Err(corrupt("file is not encrypted; omit the key"));
        }
        let key = self.key.file_key(&header[HEADER.len()..])?;
        let chunks = Chunks { content, key, next: None, number: 0 };
        Ok(Box::new(DecryptingReader { chunks, ready: Vec::new(), read: 0 }))
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.inner.delete(name)
    }
}

fn corrupt(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Splits a file into chunks. Reads one chunk ahead to recognize the last one.
struct Chunks<R> {
    content: R,
    key: LessSafeKey,
    next: Option<Vec<u8>>,
    number: u64,
}

impl<R: Read> Chunks<R> {
    /// Returns the next chunk and its nonce, or `None` at the end. Only the last chunk can be
    /// shorter than `len`. Every file has at least one chunk.
    fn next(&mut self, len: usize) -> io::Result<Option<(Vec<u8>, Nonce)>> {
        let mut read = || -> io::Result<Vec<u8>> {
            let mut chunk = Vec::with_capacity(len);
            self.content.by_ref().take(len as u64).read_to_end(&mut chunk)?;
            Ok(chunk)
        };
        let chunk = match self.next.take() {
            Some(chunk) if chunk.is_empty() => {
                self.next = Some(chunk);
                return Ok(None);
            }
            Some(chunk) => chunk,
            None => read()?,
        };
        let next = if chunk.len() < len { Vec::new() } else { read()? };
        let mut nonce = [0; NONCE_LEN];
        nonce[3..11].copy_from_slice(&self.number.to_be_bytes());
        nonce[11] = u8::from(next.is_empty());
        self.number += 1;
        self.next = Some(next);
        Ok(Some((chunk, Nonce::assume_unique_for_key(nonce))))
    }
}

/// A reader that encrypts its input.
struct EncryptingReader<R> {
    chunks: Chunks<R>,
    ready: Vec<u8>,
    read: usize,
}

impl<R: Read> Read for EncryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.ready.len() {
            let Some((mut chunk, nonce)) = self.chunks.next(CHUNK_LEN)? else { return Ok(0) };
            let key = &self.chunks.key;
            key.seal_in_place_append_tag(nonce, Aad::empty(), &mut chunk)
                .map_err(io::Error::other)?;
            (self.ready, self.read) = (chunk, 0);
        }
        Ok(copy(&self.ready, &mut self.read, buffer))
    }
}

/// A reader that decrypts its input.
struct DecryptingReader<R> {
    chunks: Chunks<R>,
    ready: Vec<u8>,
    read: usize,
}

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.ready.len() {
            let Some((mut chunk, nonce)) = self.chunks.next(CHUNK_LEN + TAG_LEN)? else {
                return Ok(0);
            };
            let opened = self.chunks.key.open_in_place(nonce, Aad::empty(), &mut chunk);
            let len =
                opened.map_err(|_| corrupt("decryption failed: wrong key or corrupt file"))?.len();
            chunk.truncate(len);
            (self.ready, self.read) = (chunk, 0);
        }
        Ok(copy(&self.ready, &mut self.read, buffer))
    }
}

/// Copies as much of `ready[*read..]` into `buffer` as fits, and advances `read`.
fn copy(ready: &[u8], read: &mut usize, buffer: &mut [u8]) -> usize {
    let len = buffer.len().min(ready.len() - *read);
    buffer[..len].copy_from_slice(&ready[*read..*read + len]);
    *read += len;
    len
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeMap,
        sync::{Arc, Mutex},
    };

    use super::*;

    #[derive(Clone, Default)]
    struct Memory(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

    impl BackupTarget for Memory {
        fn list(&mut self) -> io::Result<Vec<String>> {
            Ok(self.0.lock().unwrap().keys().cloned().collect())
        }

        fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
            let mut file = Vec::new();
            content.read_to_end(&mut file)?;
            self.0.lock().unwrap().insert(name.to_owned(), file);
            Ok(())
        }

        fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
            Ok(Box::new(io::Cursor::new(self.0.lock().unwrap()[name].clone())))
        }

        fn delete(&mut self, _: &str) -> io::Result<()> {
            Ok(())
        }
    }

    fn read(target: &mut EncryptedTarget) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        target.get("a")?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn files_are_encrypted_and_tampering_is_detected() {
        let key = |byte| BackupKey([byte; KEY_LEN]);
        let memory = Memory::default();
        let mut target = EncryptedTarget { inner: Box::new(memory.clone()), key: key(1) };
        for len in [0, 1, CHUNK_LEN - 1, CHUNK_LEN, CHUNK_LEN + 1, 3 * CHUNK_LEN] {
            let content: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            target.put("a", &mut &content[..]).unwrap();
            assert_eq!(read(&mut target).unwrap(), content, "{len} bytes");
            let file = memory.0.lock().unwrap()["a"].clone();
            assert!(len < 100 || !file.windows(9).any(|chunk| chunk == &content[..9]));
            let sealed = CHUNK_LEN + TAG_LEN;
            for cut in
                [file.len() - 1, file.len().saturating_sub(sealed), HEADER.len() + SALT_LEN, 3]
            {
                memory.0.lock().unwrap().insert("a".to_owned(), file[..cut].to_vec());
                assert!(read(&mut target).is_err(), "{len} bytes, truncated at {cut}");
            }
            for at in [0, HEADER.len(), HEADER.len() + SALT_LEN, file.len() - 1] {
                let mut changed = file.clone();
                changed[at] ^= 1;
                memory.0.lock().unwrap().insert("a".to_owned(), changed);
                assert!(read(&mut target).is_err(), "{len} bytes, changed at {at}");
            }
            memory.0.lock().unwrap().insert("a".to_owned(), file);
            target.key = key(2);
            assert!(read(&mut target).is_err(), "wrong key");
            target.key = key(1);
        }
    }

    #[test]
    fn keys_are_parsed_from_hex_and_base64() {
        let hex = "00ff".repeat(16);
        let bytes: Vec<u8> = [0, 0xff].repeat(16);
        for text in [
            hex.clone(),
            format!("\u{feff}{}\r\n", hex.to_uppercase()),
            format!("{}\n", STANDARD.encode(&bytes)),
        ] {
            assert_eq!(
                BackupKey::parse(&text).map(|key| key.0.to_vec()),
                Some(bytes.clone()),
                "{text}"
            );
        }
        for text in ["", "00ff", &hex[2..], "not a key"] {
            assert!(BackupKey::parse(text).is_none(), "{text}");
        }
    }
}
