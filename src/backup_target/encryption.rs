//! Encrypts backup files with a user-supplied key.
//!
//! A file consists of the line `callboard encrypted 1`, a 32-byte salt, and the content in 64 KiB
//! chunks, each sealed with AES-256-GCM and followed by its 16-byte tag. The file key is derived
//! from the user's key and the salt with HKDF-SHA-256. A chunk's nonce is its number (11 bytes,
//! big-endian) followed by a byte that is 1 for the last chunk, so chunks cannot be reordered,
//! repeated or dropped.
//!
//! The salt begins with the ID of the key. In the files of version 0.1.0, it is entirely random.

use std::{
    fmt,
    io::{self, Read},
    path::Path,
};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, KeyType, Salt},
    rand,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard_common::text;

use crate::storage::backup::{BackupTarget, archive::ENCRYPTED as HEADER};

const SALT_LEN: usize = 32;
/// The start of a salt that contains a key ID.
const KEY_ID_TAG: &[u8] = b"kid1";
const KEY_ID_LEN: usize = 8;
const KEY_LEN: usize = 32;
const CHUNK_LEN: usize = 64 << 10;
const TAG_LEN: usize = 16;

/// Identifies a key without revealing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId([u8; KEY_ID_LEN]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// How a file is encrypted, according to its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// The file is not encrypted.
    None,
    /// The file is encrypted with this key.
    Key(KeyId),
    /// The file was encrypted by version 0.1.0, which does not record the key.
    UnidentifiedKey,
}

impl Encryption {
    /// Reads the header of a stored file. `target` must not decrypt it.
    pub fn of(target: &mut dyn BackupTarget, name: &str) -> io::Result<Encryption> {
        Ok(Encryption::of_header(&read_header(&mut target.get(name)?)?))
    }

    fn of_header(header: &[u8]) -> Encryption {
        let Some(salt) = header.strip_prefix(HEADER) else { return Encryption::None };
        let id = salt.strip_prefix(KEY_ID_TAG).and_then(<[u8]>::first_chunk);
        id.map_or(Encryption::UnidentifiedKey, |id| Encryption::Key(KeyId(*id)))
    }
}

impl fmt::Display for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Encryption::None => f.write_str("not encrypted"),
            Encryption::Key(id) => write!(f, "encrypted with key {id}"),
            Encryption::UnidentifiedKey => f.write_str("encrypted"),
        }
    }
}

/// Reads as many bytes as the header line and the salt of an encrypted file have.
fn read_header(file: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    file.take((HEADER.len() + SALT_LEN) as u64).read_to_end(&mut header)?;
    Ok(header)
}

/// The user-supplied encryption key.
#[derive(Clone)]
pub struct BackupKey([u8; KEY_LEN]);

impl BackupKey {
    /// Reads a 32-byte key, in hexadecimal or base64, from a file.
    pub fn read(path: &Path) -> io::Result<BackupKey> {
        BackupKey::parse(&text::read(path)?).ok_or_else(|| {
            let text = "invalid key: expected 64 hexadecimal digits (32 bytes); generate one with \
                        `openssl rand -hex 32`";
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })
    }

    /// Parses a 32-byte key in hexadecimal or base64.
    pub fn parse(text: &str) -> Option<BackupKey> {
        let text = text.trim();
        let bytes = if text.len() == 2 * KEY_LEN && text.bytes().all(|b| b.is_ascii_hexdigit()) {
            let digits = (0..KEY_LEN).map(|at| u8::from_str_radix(&text[2 * at..2 * at + 2], 16));
            digits.collect::<Result<Vec<u8>, _>>().ok()?
        } else {
            STANDARD.decode(text).ok()?
        };
        Some(BackupKey(bytes.try_into().ok()?))
    }

    pub fn id(&self) -> KeyId {
        KeyId(self.derive(&[], b"callboard backup key id"))
    }

    /// Derives the key for the file with this salt.
    fn file_key(&self, salt: &[u8]) -> io::Result<LessSafeKey> {
        let key: [u8; KEY_LEN] = self.derive(salt, b"callboard backup");
        Ok(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).map_err(io::Error::other)?))
    }

    fn derive<const N: usize>(&self, salt: &[u8], info: &[u8]) -> [u8; N] {
        struct Len(usize);
        impl KeyType for Len {
            fn len(&self) -> usize {
                self.0
            }
        }
        let mut output = [0; N];
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let filled = secret.expand(&[info], Len(N)).and_then(|okm| okm.fill(&mut output));
        filled.expect("the output is within HKDF's length limit");
        output
    }
}

/// The keys with which files are read. The first one, if any, also encrypts new files.
#[derive(Clone, Default)]
pub struct Keyring {
    pub keys: Vec<BackupKey>,
    /// Whether to read unencrypted files even if there are keys. Anyone who can write to the
    /// destination can forge such files.
    pub allows_unencrypted: bool,
}

impl Keyring {
    /// Returns a target that encrypts and decrypts the contents of the files in `inner`.
    pub fn wrap(self, inner: Box<dyn BackupTarget>) -> Box<dyn BackupTarget> {
        Box::new(EncryptedTarget { inner, keyring: self })
    }

    /// Returns a reader for the plaintext of a stored file. A missing key is reported as
    /// `InvalidData`, like corruption.
    pub fn decrypt<'a>(&self, mut file: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
        let header = read_header(&mut file)?;
        let encryption = Encryption::of_header(&header);
        match (encryption, self.keys.is_empty()) {
            (Encryption::None, false) if !self.allows_unencrypted => {
                return Err(corrupt(
                    "file is not encrypted; omit the key, or pass --allow-unencrypted",
                ));
            }
            (Encryption::None, _) => return Ok(Box::new(io::Cursor::new(header).chain(file))),
            (Encryption::Key(id), true) => {
                let text = format!("file is encrypted; specify the key (ID {id}) with --key-file");
                return Err(corrupt(&text));
            }
            (_, true) => return Err(corrupt("file is encrypted; specify the key with --key-file")),
            (_, false) => {}
        }
        let mut chunks = Chunks { content: file, next: None, number: 0 };
        if let Some((first, nonce)) = chunks.next(CHUNK_LEN + TAG_LEN)? {
            for key in &self.keys {
                let key = key.file_key(&header[HEADER.len()..])?;
                if let Some(ready) = open_chunk(&key, first.clone(), nonce) {
                    return Ok(Box::new(DecryptingReader { chunks, key, ready, read: 0 }));
                }
            }
        }
        let given: Vec<String> = self.keys.iter().map(|key| key.id().to_string()).collect();
        Err(match encryption {
            Encryption::Key(id) if !given.contains(&id.to_string()) => {
                corrupt(&format!("wrong key: file is {encryption}, not {}", given.join(" or ")))
            }
            Encryption::Key(_) => corrupt(CORRUPT_CHUNK),
            _ => corrupt("decryption failed: wrong key or corrupt file"),
        })
    }
}

/// A target that encrypts file contents if it has a key. File names are not encrypted.
struct EncryptedTarget {
    inner: Box<dyn BackupTarget>,
    keyring: Keyring,
}

impl BackupTarget for EncryptedTarget {
    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.inner.list(prefix, after)
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        let Some(key) = self.keyring.keys.first() else { return self.inner.put(name, content) };
        let mut random = [0; SALT_LEN - KEY_ID_TAG.len() - KEY_ID_LEN];
        rand::fill(&mut random).map_err(io::Error::other)?;
        let salt = [KEY_ID_TAG, &key.id().0, &random].concat();
        let chunks = Chunks { content, next: None, number: 0 };
        let (key, ready) = (key.file_key(&salt)?, [HEADER, &salt].concat());
        self.inner.put(name, &mut EncryptingReader { chunks, key, ready, read: 0 })
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        self.keyring.decrypt(self.inner.get(name)?)
    }

    fn prefetch(&mut self, names: Vec<String>) {
        self.inner.prefetch(names);
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.inner.delete(name)
    }
}

const CORRUPT_CHUNK: &str = "decryption failed: corrupt file";

/// Decrypts a chunk. Returns `None` if it fails authentication.
fn open_chunk(key: &LessSafeKey, mut chunk: Vec<u8>, nonce: [u8; NONCE_LEN]) -> Option<Vec<u8>> {
    let nonce = Nonce::assume_unique_for_key(nonce);
    let len = key.open_in_place(nonce, Aad::empty(), &mut chunk).ok()?.len();
    chunk.truncate(len);
    Some(chunk)
}

fn corrupt(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Splits a file into chunks. Reads one chunk ahead to recognize the last one.
struct Chunks<R> {
    content: R,
    next: Option<Vec<u8>>,
    number: u64,
}

impl<R: Read> Chunks<R> {
    /// Returns the next chunk and its nonce, or `None` at the end. Only the last chunk can be
    /// shorter than `len`. Every file has at least one chunk.
    fn next(&mut self, len: usize) -> io::Result<Option<(Vec<u8>, [u8; NONCE_LEN])>> {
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
        Ok(Some((chunk, nonce)))
    }
}

/// A reader that encrypts its input.
struct EncryptingReader<R> {
    chunks: Chunks<R>,
    key: LessSafeKey,
    ready: Vec<u8>,
    read: usize,
}

impl<R: Read> Read for EncryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.ready.len() {
            let Some((mut chunk, nonce)) = self.chunks.next(CHUNK_LEN)? else { return Ok(0) };
            let nonce = Nonce::assume_unique_for_key(nonce);
            self.key
                .seal_in_place_append_tag(nonce, Aad::empty(), &mut chunk)
                .map_err(io::Error::other)?;
            (self.ready, self.read) = (chunk, 0);
        }
        Ok(copy(&self.ready, &mut self.read, buffer))
    }
}

/// A reader that decrypts its input.
struct DecryptingReader<R> {
    chunks: Chunks<R>,
    key: LessSafeKey,
    ready: Vec<u8>,
    read: usize,
}

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.ready.len() {
            let Some((chunk, nonce)) = self.chunks.next(CHUNK_LEN + TAG_LEN)? else {
                return Ok(0);
            };
            let chunk =
                open_chunk(&self.key, chunk, nonce).ok_or_else(|| corrupt(CORRUPT_CHUNK))?;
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
        fn list(&mut self, _: &str, _: &str) -> io::Result<Vec<(String, u64)>> {
            let files = self.0.lock().unwrap();
            Ok(files.iter().map(|(name, file)| (name.clone(), file.len() as u64)).collect())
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

    fn keyring(keys: &[u8]) -> Keyring {
        let keys = keys.iter().map(|&byte| BackupKey([byte; KEY_LEN])).collect();
        Keyring { keys, allows_unencrypted: false }
    }

    #[test]
    fn files_identify_their_key() {
        let mut memory = Memory::default();
        keyring(&[1]).wrap(Box::new(memory.clone())).put("a", &mut &b"text"[..]).unwrap();
        let [one, two] = [1, 2].map(|byte| BackupKey([byte; KEY_LEN]).id());
        assert_eq!(one.to_string(), "5543c696c54019e4");
        assert_eq!(Encryption::of(&mut memory, "a").unwrap(), Encryption::Key(one));
        let read_with = |keyring| {
            let mut target = EncryptedTarget { inner: Box::new(memory.clone()), keyring };
            read(&mut target).map_err(|error| error.to_string())
        };
        assert_eq!(read_with(keyring(&[2, 1])).unwrap(), b"text");
        let wrong = format!("wrong key: file is encrypted with key {one}, not {two}");
        assert_eq!(read_with(keyring(&[2])), Err(wrong));
        assert!(read_with(keyring(&[])).unwrap_err().contains(&one.to_string()));

        memory.clone().put("a", &mut &b"plain"[..]).unwrap();
        assert!(read_with(keyring(&[1])).unwrap_err().contains("not encrypted"));
        let lenient = Keyring { allows_unencrypted: true, ..keyring(&[1]) };
        assert_eq!(read_with(lenient).unwrap(), b"plain");
    }

    #[test]
    fn files_are_encrypted_and_tampering_is_detected() {
        let memory = Memory::default();
        let mut target =
            EncryptedTarget { inner: Box::new(memory.clone()), keyring: keyring(&[1]) };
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
            target.keyring = keyring(&[2]);
            assert!(read(&mut target).is_err(), "wrong key");
            target.keyring = keyring(&[1]);
        }
    }

    #[test]
    fn keys_are_parsed_from_hex_and_base64() {
        let hex = "00ff".repeat(16);
        let bytes: Vec<u8> = [0, 0xff].repeat(16);
        for text in [
            hex.clone(),
            format!("{}\r\n", hex.to_uppercase()),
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
