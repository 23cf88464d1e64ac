//! [`Appender`]: writes a large file from start to end.

use super::{DiskError, DiskFile};

/// Pages count toward the memory of a container until they are written to the disk, and the kernel
/// cannot take them back before.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Appends to a file, and syncs it often enough that it takes little memory. After an error, the
/// file's contents are unknown, so it must be discarded.
pub struct Appender {
    file: Box<dyn DiskFile>,
    written: u64,
    synced: u64,
}

impl Appender {
    /// Creates an appender for an empty file.
    pub fn new(file: Box<dyn DiskFile>) -> Appender {
        Appender { file, written: 0, synced: 0 }
    }

    /// Returns the number of bytes appended so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(bytes, self.written)?;
        self.written += bytes.len() as u64;
        if self.written - self.synced >= UNSYNCED_BYTES_MAX { self.sync() } else { Ok(()) }
    }

    /// Makes all appended bytes durable.
    pub fn sync(&mut self) -> Result<(), DiskError> {
        self.file.sync_data()?;
        self.synced = self.written;
        Ok(())
    }
}
