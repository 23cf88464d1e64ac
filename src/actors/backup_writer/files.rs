//! Names, lists and uploads backup files.

use std::io::{self, Read};

use prometheus::IntCounter;

use crate::{
    storage::{
        backup::{BackupError, BackupTarget, Catalog, FileName},
        mvcc::State,
    },
    types::{ClusterId, UnixNanos},
};

/// Lists the backup files of a cluster.
pub fn list(target: &mut dyn BackupTarget, cluster: ClusterId) -> Result<Catalog, BackupError> {
    let names = target.list().map_err(BackupError::of("listing backup files"))?;
    Ok(Catalog::by_cluster(names).remove(&cluster).unwrap_or_default())
}

/// Returns the file name for a full backup of `state`.
pub fn name_of(state: &State, cluster: ClusterId, generation: u64, now: UnixNanos) -> FileName {
    let name = FileName {
        cluster,
        generation,
        last: state.applied_index,
        first: None,
        term: state.applied_term,
        revision: state.revision,
        time: now,
    };
    name.rounded()
}

/// Uploads a file and reads it back, because a target may acknowledge data that it has not stored.
/// Deletes the file if it differs.
pub fn put(
    target: &mut dyn BackupTarget,
    name: &FileName,
    content: impl Read,
    sent_bytes: &IntCounter,
) -> Result<(), BackupError> {
    let name = name.to_string();
    let mut content = ChecksumReader { content, sum: Checksum::default() };
    let stored = target.put(&name, &mut content);
    sent_bytes.inc_by(content.sum.len);
    stored.map_err(BackupError::of(&name))?;
    let compared = compare(target, &name, content.sum).map_err(BackupError::of(&name));
    if let Err(BackupError::Corrupt(..)) = compared {
        _ = target.delete(&name); // the mismatch is the more useful error
    }
    compared
}

fn compare(target: &mut dyn BackupTarget, name: &str, expected: Checksum) -> io::Result<()> {
    const BUFFER_BYTES: usize = 128 << 10;
    let content = target.get(name)?.take(expected.len + 1);
    let mut file = ChecksumReader { content, sum: Checksum::default() };
    io::copy(&mut io::BufReader::with_capacity(BUFFER_BYTES, &mut file), &mut io::sink())?;
    if file.sum != expected {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "stored file differs from the uploaded data",
        ));
    }
    Ok(())
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Checksum {
    len: u64,
    crc: u32,
}

/// Computes the checksum of the bytes read through it.
struct ChecksumReader<R> {
    content: R,
    sum: Checksum,
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.content.read(buffer)?;
        self.sum.len += len as u64;
        self.sum.crc = crc32c::crc32c_append(self.sum.crc, &buffer[..len]);
        Ok(len)
    }
}
