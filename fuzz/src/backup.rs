//! Fuzzes the readers of backup files: names, the encryption envelope, the archive format, and a
//! restore from the decoded contents.

use std::{
    io::{self, Read as _},
    path::Path,
    sync::Arc,
};

use callboard::{
    backup_target::{BackupKey, Keyring},
    storage::{
        backup::{
            BackupCatalog, BackupTarget as _, DirectoryTarget, FileName, Listing, RestorePoint,
            archive::{decode_full, decode_log, encode_full},
            log_file::LogEncoder,
            restore,
        },
        disk::Disk,
        sim_disk::SimDisk,
        wal::Entry,
    },
    types::{Index, MemberId, Term},
};

use super::{Input, chunk};

macro_rules! golden {
    ($name:expr) => {
        include_bytes!(concat!("../../tests/golden/backup-0.1.0/", $name))
    };
}

const FULL_NAME: &str = "c3972a3cf65492e8/0000000000000003-2-1-1798252792599.full";
const LOG_NAME: &str = "c3972a3cf65492e8/0000000000000004-0000000000000004-2-2-1798252792820.log";
const FULL: &[u8] = golden!("plain/c3972a3cf65492e8/0000000000000003-2-1-1798252792599.full");
const LOG: &[u8] =
    golden!("plain/c3972a3cf65492e8/0000000000000004-0000000000000004-2-2-1798252792820.log");
const ENCRYPTED_LOG: &[u8] =
    golden!("encrypted/c3972a3cf65492e8/0000000000000004-0000000000000004-2-2-1798252796922.log");
const KEY: &[u8] = golden!("key");

/// The first byte selects how the rest is interpreted: as file names, as a stored file, or as the
/// contents of a full backup or of log entries, which get valid checksums.
pub fn run(data: &[u8]) {
    let mut input = Input(data);
    match input.byte() % 4 {
        0 => names(&String::from_utf8_lossy(input.0)),
        1 => stored_file(input.0),
        2 => {
            let mut full = Vec::new();
            encode_full(input.0).read_to_end(&mut full).unwrap();
            assert_eq!(read_full(&full).unwrap(), input.0);
            restore_from(&full, LOG);
        }
        _ => {
            let (mut encoder, mut entries) = (LogEncoder::default(), Vec::new());
            while !input.is_empty() {
                let (index, data) = (Index(input.byte().into()), input.chunk().to_vec().into());
                entries.push(Entry { term: Term(2), index, data, ..Entry::default() });
                encoder.add(&entries[entries.len() - 1]);
            }
            let log = encoder.finish().to_vec();
            assert_eq!(read_log(&log).unwrap(), entries);
            restore_from(FULL, &log);
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut entries = vec![3];
    for entry in read_log(LOG).unwrap() {
        entries.push(entry.index.0 as u8);
        entries.extend(chunk(&entry.data));
    }
    let mut seeds = vec![format!("\0{FULL_NAME}\n{LOG_NAME}").into_bytes(), entries];
    seeds.extend([FULL, LOG, ENCRYPTED_LOG].map(|file| [&[1], file].concat()));
    seeds.push([&[2], &read_full(FULL).unwrap()[..]].concat());
    seeds
}

fn names(text: &str) {
    for name in text.lines() {
        assert!(FileName::parse(name).is_none_or(|parsed| parsed.to_string() == name));
    }
    for catalog in
        Listing::by_cluster(text.lines().map(|name| (name.to_owned(), 1)).collect()).values()
    {
        for file in &catalog.files {
            _ = catalog.resolve(RestorePoint::Revision(file.revision));
            _ = catalog.resolve(RestorePoint::Time(file.time));
        }
    }
}

fn stored_file(file: &[u8]) {
    let keys = vec![BackupKey::parse(&String::from_utf8_lossy(KEY)).unwrap()];
    let keyring = Keyring { keys, allows_unencrypted: true };
    let mut plain = Vec::new();
    if keyring.decrypt(file).and_then(|mut reader| reader.read_to_end(&mut plain)).is_ok() {
        let (full, log) = (read_full(&plain), read_log(&plain));
        assert!(full.is_err() || log.is_err(), "a file has one type");
    }
}

fn read_full(file: &[u8]) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    decode_full(file)?.read_to_end(&mut content)?;
    Ok(content)
}

fn read_log(file: &[u8]) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    decode_log::<_, io::Error>(file, |entry| {
        entries.push(entry);
        Ok(())
    })?;
    Ok(entries)
}

fn restore_from(mut full: &[u8], mut log: &[u8]) {
    let (disk, root): (Arc<dyn Disk>, _) = (Arc::new(SimDisk::new()), Path::new("/backup"));
    let mut target = DirectoryTarget::new(Arc::clone(&disk), root, MemberId(1));
    target.put(FULL_NAME, &mut full).unwrap();
    target.put(LOG_NAME, &mut log).unwrap();
    let files = [FULL_NAME, LOG_NAME].map(|name| FileName::parse(name).unwrap());
    _ = restore(&mut target, &BackupCatalog::new(files.into()), RestorePoint::Latest, &disk, root);
}
