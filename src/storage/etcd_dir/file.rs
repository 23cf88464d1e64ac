//! Reads a file of untrusted size into memory.

use std::path::Path;

use bytes::Bytes;

use crate::storage::disk::{Disk, DiskError};

/// The buffer grows in steps of this size as the file is read, so a bogus length cannot exhaust
/// memory.
const STEP_BYTES: u64 = 16 << 20;

/// Reads a whole file. If it is larger than `bytes_max`, the inner error holds its size.
pub(super) fn read_file(
    disk: &dyn Disk,
    path: &Path,
    bytes_max: u64,
) -> Result<Result<Bytes, u64>, DiskError> {
    let file = disk.open_read_only(path)?;
    let len = file.len()?;
    if len > bytes_max {
        return Ok(Err(len));
    }
    let mut bytes = Vec::new();
    loop {
        let start = bytes.len();
        let step = (len - start as u64).min(STEP_BYTES) as usize;
        bytes.resize(start + step, 0);
        let read = file.read_at(&mut bytes[start..], start as u64)?;
        bytes.truncate(start + read);
        if read < step || bytes.len() as u64 == len {
            return Ok(Ok(bytes.into()));
        }
    }
}
