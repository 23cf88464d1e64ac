//! Receives a snapshot file from another member.

use std::path::PathBuf;
use std::sync::Arc;

use super::writer::create_temporary;
use super::{SnapshotDir, SnapshotError, SnapshotMeta, SnapshotName, SnapshotReader};
use crate::storage::disk::{Appender, Disk};

/// A snapshot file that is being received. Its temporary file is removed if this is dropped before
/// [`SnapshotReceiver::commit`].
pub struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    name: SnapshotName,
    temporary: PathBuf,
    file: Appender,
    finished: bool,
}

impl SnapshotReceiver {
    /// Starts receiving the snapshot `name` into a temporary file.
    pub fn create(
        dir: &SnapshotDir,
        name: SnapshotName,
    ) -> Result<SnapshotReceiver, SnapshotError> {
        let temporary = name.received_path(dir.path());
        let file = Appender::new(create_temporary(&**dir.disk(), &temporary)?);
        Ok(SnapshotReceiver {
            disk: Arc::clone(dir.disk()),
            dir: dir.path().to_owned(),
            name,
            temporary,
            file,
            finished: false,
        })
    }

    /// Returns the number of bytes received so far. An interrupted transfer resumes at this offset.
    pub fn len(&self) -> u64 {
        self.file.written()
    }

    /// Returns whether nothing has been received yet.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends the next bytes of the file. They do not have to end at a frame boundary.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        Ok(self.file.append(bytes)?)
    }

    /// Makes the received bytes durable and returns a reader that verifies and loads them in one
    /// pass. The file is known to be complete only after the reader reaches the end.
    pub fn reader(&mut self) -> Result<SnapshotReader, SnapshotError> {
        self.file.sync()?;
        SnapshotReader::open_as(&*self.disk, &self.temporary, self.name)
    }

    /// Durably renames the file to its final name. Call this only after the reader returned by
    /// [`SnapshotReceiver::reader`] has reached the end, with no writes since, because a file with
    /// a snapshot name must be complete.
    pub fn commit(mut self) -> Result<(), SnapshotError> {
        let path = self.name.path(&self.dir);
        self.disk.rename(&self.temporary, &path)?;
        self.finished = true;
        if let Err(error) = self.disk.sync_dir(&self.dir) {
            _ = self.disk.remove(&path); // it must not be mistaken for a durable snapshot
            return Err(error.into());
        }
        Ok(())
    }

    /// Verifies the whole file, then durably renames it to its final name.
    pub fn finish(mut self) -> Result<SnapshotMeta, SnapshotError> {
        let (meta, _) = self.reader()?.verify_rest()?;
        self.commit()?;
        Ok(meta)
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        if !self.finished {
            _ = self.disk.remove(&self.temporary); // otherwise removed at the next startup
        }
    }
}
