//! Writes a snapshot file under a temporary name, and renames it when it is complete.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::encoder::SnapshotEncoder;
use super::{SnapshotError, SnapshotMeta, SnapshotName};
use crate::storage::disk::{Disk, DiskError, DiskFile};

/// The number of bytes written between syncs. Syncing incrementally keeps the final sync, and the
/// syncs of a WAL on the same disk, from waiting for a whole snapshot.
const SYNC_BYTES: u64 = 512 << 10;

/// Writes a snapshot file. Holds one chunk in memory, and can move to another thread between any
/// two calls. Its temporary file is removed if this is dropped before [`SnapshotWriter::finish`].
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    name: SnapshotName,
    temporary: PathBuf,
    file: Box<dyn DiskFile>,
    encoder: SnapshotEncoder,
    synced: u64,
    finished: bool,
}

impl SnapshotWriter {
    /// Creates the temporary file in `dir` and writes the header with `meta`.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        meta: &SnapshotMeta,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let name = meta.name();
        let temporary = name.temporary_path(dir);
        let file = create_temporary(&*disk, &temporary)?;
        let mut writer = SnapshotWriter {
            disk,
            dir: dir.to_owned(),
            name,
            temporary,
            file,
            encoder: SnapshotEncoder::begin(meta),
            synced: 0,
            finished: false,
        };
        writer.write_frame()?;
        Ok(writer)
    }

    /// Appends a record.
    pub fn push(&mut self, record: &[u8]) -> Result<(), SnapshotError> {
        if self.encoder.push(record) { self.write_chunk() } else { Ok(()) }
    }

    /// Returns the number of bytes written so far.
    pub fn len(&self) -> u64 {
        self.encoder.len()
    }

    /// Returns whether no record has been pushed yet.
    pub fn is_empty(&self) -> bool {
        self.encoder.records() == 0
    }

    /// Completes the file, renames it to its final name, and makes it durable. Returns its size in
    /// bytes.
    pub fn finish(mut self) -> Result<u64, SnapshotError> {
        self.encoder.end_chunk();
        self.write_chunk()?;
        self.encoder.end();
        self.write_frame()?;
        self.file.sync_data()?;
        self.disk.rename(&self.temporary, &self.name.path(&self.dir))?;
        self.finished = true;
        self.disk.sync_dir(&self.dir)?;
        Ok(self.encoder.offset())
    }

    fn write_chunk(&mut self) -> Result<(), SnapshotError> {
        self.write_frame()?;
        let written = self.encoder.offset();
        if written - self.synced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.synced = written;
        }
        Ok(())
    }

    fn write_frame(&mut self) -> Result<(), DiskError> {
        let (frame, offset) = self.encoder.frame();
        if !frame.is_empty() {
            self.file.write_at(frame, offset)?;
            self.encoder.mark_written();
        }
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.finished {
            _ = self.disk.remove(&self.temporary); // otherwise removed at the next startup
        }
    }
}

/// Creates a file under a temporary name, replacing any file left by an interrupted attempt.
pub(super) fn create_temporary(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Box<dyn DiskFile>, DiskError> {
    if disk.exists(path)? {
        disk.remove(path)?;
    }
    disk.create(path)
}
