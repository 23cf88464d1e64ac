//! The directory of snapshots: lists, opens and removes them, and finds the newest valid one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{SnapshotError, SnapshotMeta, SnapshotName, SnapshotReader, name::TEMPORARY_SUFFIX};
use crate::storage::disk::{Disk, DiskError, DiskFile};

const BROKEN_SUFFIX: &str = ".broken";

/// A damaged snapshot.
#[derive(Debug)]
pub struct InvalidSnapshot {
    /// The snapshot's name.
    pub name: SnapshotName,
    /// The damage.
    pub error: SnapshotError,
}

/// The newest valid snapshot, and newer ones that are damaged.
#[derive(Debug, Default)]
pub struct NewestSnapshot {
    /// The newest snapshot that is valid from its first byte to its last. `None` if there is none.
    pub snapshot: Option<SnapshotMeta>,
    /// Newer snapshots that are damaged. [`SnapshotDir::set_aside`] renames them.
    pub invalid: Vec<InvalidSnapshot>,
}

/// The directory in which a member keeps its snapshots.
#[derive(Clone)]
pub struct SnapshotDir {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl SnapshotDir {
    /// Returns the directory at `dir`, which must exist. Changes nothing.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> SnapshotDir {
        SnapshotDir { disk, dir: dir.to_owned() }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    pub(super) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Prepares the directory when the member starts: removes the files of interrupted writers, and makes the
    /// existing names durable. An earlier process may have been killed between renaming and syncing.
    pub fn prepare(&self) -> Result<(), SnapshotError> {
        for name in self.disk.list(&self.dir)? {
            if name.ends_with(TEMPORARY_SUFFIX) {
                self.disk.remove(&self.dir.join(name))?;
            }
        }
        self.disk.sync_dir(&self.dir)?;
        Ok(())
    }

    /// Returns the names of all snapshots, newest first. Their contents are not verified.
    pub fn list(&self) -> Result<Vec<SnapshotName>, DiskError> {
        let names = self.disk.list(&self.dir)?;
        let mut names: Vec<_> = names.iter().filter_map(|name| SnapshotName::parse(name)).collect();
        names.sort_unstable_by(|a, b| b.cmp(a));
        Ok(names)
    }

    /// Finds the newest valid snapshot, and changes nothing. A disk error is returned as an error and never
    /// leads to an older snapshot.
    pub fn newest_valid(&self) -> Result<NewestSnapshot, DiskError> {
        let mut newest = NewestSnapshot::default();
        for name in self.list()? {
            match SnapshotReader::verify(&*self.disk, &name.path(&self.dir)) {
                Ok((meta, _)) => {
                    newest.snapshot = Some(meta);
                    break;
                }
                Err(SnapshotError::Disk(error)) => return Err(error),
                Err(error) => newest.invalid.push(InvalidSnapshot { name, error }),
            }
        }
        Ok(newest)
    }

    /// Opens a snapshot.
    pub fn open(&self, name: SnapshotName) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::open(&*self.disk, &name.path(&self.dir))
    }

    /// Returns whether the snapshot exists. Its contents are not verified.
    pub fn has(&self, name: SnapshotName) -> Result<bool, DiskError> {
        self.disk.exists(&name.path(&self.dir))
    }

    /// Opens a snapshot's file, to send its bytes unchanged. It stays readable if [`SnapshotDir::retain`]
    /// removes it meanwhile.
    pub fn open_file(&self, name: SnapshotName) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.open_read_only(&name.path(&self.dir))
    }

    /// Renames a damaged snapshot, so that it is not loaded but can still be examined. Returns the new path.
    pub fn set_aside(&self, name: SnapshotName) -> Result<PathBuf, DiskError> {
        let path = name.path(&self.dir);
        let new_path = self.dir.join(format!("{}{BROKEN_SUFFIX}", name.file_name()));
        self.disk.rename(&path, &new_path)?;
        self.disk.sync_dir(&self.dir)?;
        Ok(new_path)
    }

    /// Removes the oldest snapshots until `keep` are left (at least one). Returns the oldest of these: the log
    /// is needed only from there on.
    pub fn retain(&self, keep: usize) -> Result<Option<SnapshotName>, DiskError> {
        let mut names = self.list()?;
        let keep = keep.max(1);
        if names.len() > keep {
            for name in names.drain(keep..) {
                self.disk.remove(&name.path(&self.dir))?;
            }
            self.disk.sync_dir(&self.dir)?;
        }
        Ok(names.last().copied())
    }
}
