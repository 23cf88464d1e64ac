//! The snapshot directory: lists, opens and removes snapshots, and finds the newest valid one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{SnapshotError, SnapshotMeta, SnapshotName, SnapshotReader, name::TEMPORARY_SUFFIX};
use crate::storage::disk::{Disk, DiskError, DiskFile};
use crate::types::Index;

const BROKEN_SUFFIX: &str = ".broken";

/// A corrupt snapshot.
#[derive(Debug)]
pub struct InvalidSnapshot {
    pub name: SnapshotName,
    /// The error that makes it invalid.
    pub error: SnapshotError,
}

/// The newest valid snapshot, and any newer ones that are corrupt.
#[derive(Debug, Default)]
pub struct NewestSnapshot {
    /// The newest snapshot that passes full verification, if any.
    pub snapshot: Option<SnapshotMeta>,
    /// Newer snapshots that are corrupt. [`SnapshotDir::set_aside`] renames them.
    pub invalid: Vec<InvalidSnapshot>,
}

/// The directory in which a member keeps its snapshots.
#[derive(Clone)]
pub struct SnapshotDir {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl SnapshotDir {
    /// Returns a handle to `dir`, which must exist. Does not modify the disk.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> SnapshotDir {
        SnapshotDir { disk, dir: dir.to_owned() }
    }

    pub fn path(&self) -> &Path {
        &self.dir
    }

    pub(super) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Prepares the directory at startup: removes files left by interrupted writers, and makes the
    /// existing names durable, because an earlier process may have been killed between a rename and
    /// the sync.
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

    /// Finds the newest valid snapshot without modifying the disk. A disk error is returned to the
    /// caller and never causes a fallback to an older snapshot.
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

    pub fn open(&self, name: SnapshotName) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::open(&*self.disk, &name.path(&self.dir))
    }

    /// Opens a snapshot for reads that bypass the page cache.
    pub fn open_uncached(&self, name: SnapshotName) -> Result<SnapshotReader, SnapshotError> {
        let path = name.path(&self.dir);
        SnapshotReader::of_file(self.disk.open_uncached(&path)?, &path, name)
    }

    /// Returns whether the snapshot exists. Its contents are not verified.
    pub fn has(&self, name: SnapshotName) -> Result<bool, DiskError> {
        self.disk.exists(&name.path(&self.dir))
    }

    /// Opens a snapshot file so that its raw bytes can be sent. The file remains readable even if
    /// [`SnapshotDir::retain`] removes it.
    pub fn open_file(&self, name: SnapshotName) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.open_read_only(&name.path(&self.dir))
    }

    /// Renames a corrupt snapshot so that it is not loaded but can still be inspected. Returns the
    /// new path.
    pub fn set_aside(&self, name: SnapshotName) -> Result<PathBuf, DiskError> {
        let path = name.path(&self.dir);
        let new_path = self.dir.join(format!("{}{BROKEN_SUFFIX}", name.file_name()));
        self.disk.rename(&path, &new_path)?;
        self.disk.sync_dir(&self.dir)?;
        Ok(new_path)
    }

    /// Removes the snapshots before `index`, including the corrupt ones that were set aside.
    pub fn remove_before(&self, index: Index) -> Result<(), DiskError> {
        for file in self.disk.list(&self.dir)? {
            let name = SnapshotName::parse(file.strip_suffix(BROKEN_SUFFIX).unwrap_or(&file));
            if name.is_some_and(|name| name.index < index) {
                self.disk.remove(&self.dir.join(file))?;
            }
        }
        self.disk.sync_dir(&self.dir)
    }

    /// Removes all but the newest `keep` snapshots, keeping at least one. Returns the oldest
    /// remaining snapshot; the log before it is no longer needed.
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
