//! Reads a file of untrusted size into memory.

use std::path::Path;

use bytes::Bytes;

use crate::storage::disk::{Disk, DiskError};

/// The buffer grows in steps of this size as the file is read, so a bogus length cannot exhaust
/// memory.
const STEP_BYTES: u64 = 16 << 20;

/// Reads a whole file. If it is larger than `bytes_max`, the inner error holds its size. The memory of
/// `previous` is reused if nothing else refers to it, because new memory takes longer than the read.
pub(super) fn read_file(
    disk: &dyn Disk,
    path: &Path,
    bytes_max: u64,
    previous: Bytes,
) -> Result<Result<Bytes, u64>, DiskError> {
    let file = disk.open_read_only(path)?;
    let len = file.len()?;
    if len > bytes_max {
        return Ok(Err(len));
    }
    let (mut bytes, mut end) = (previous.try_into_mut().unwrap_or_default(), 0);
    loop {
        let step = (len - end as u64).min(STEP_BYTES) as usize;
        bytes.resize(bytes.len().max(end + step), 0);
        let read = file.read_at(&mut bytes[end..end + step], end as u64)?;
        end += read;
        if read < step || end as u64 == len {
            bytes.truncate(end);
            return Ok(Ok(bytes.freeze()));
        }
    }
}
