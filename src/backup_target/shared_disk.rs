//! The file system of a backup directory, which is often a network mount shared by all members.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
    sync::Arc,
};

use callboard_common::file_owner::hand_over;

use super::mount::MountGuard;
use crate::storage::disk::{Disk, DiskError, DiskFile, DiskLock, LockError, Operation, RealDisk};

/// A disk that gives the group as much access as the umask allows, so that members with different
/// user IDs can take over from each other. It fails while the directory's file system is unmounted,
/// because the backup would otherwise continue unnoticed on the local disk.
pub(super) struct SharedDisk(pub Option<Arc<MountGuard>>);

impl SharedDisk {
    /// Returns the underlying disk if the file system is mounted.
    fn mounted(&self) -> Result<RealDisk, DiskError> {
        self.0.as_ref().map_or(Ok(()), |guard| guard.check()).map(|()| RealDisk)
    }
}

fn failed(operation: Operation, path: &Path, source: io::Error) -> DiskError {
    DiskError { operation, path: path.to_owned(), source }
}

impl Disk for SharedDisk {
    fn create_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.mounted()?;
        let missing: Vec<&Path> = path.ancestors().take_while(|dir| !dir.exists()).collect();
        let created = fs::DirBuilder::new().recursive(true).mode(0o770).create(path);
        missing.into_iter().rev().for_each(hand_over);
        created.map_err(|error| failed(Operation::CreateDir, path, error))
    }

    #[allow(clippy::disallowed_methods, reason = "this is an implementation of `Disk`")]
    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let disk = self.mounted()?;
        let created = fs::OpenOptions::new().write(true).create_new(true).mode(0o660).open(path);
        created.map_err(|error| failed(Operation::Create, path, error))?;
        hand_over(path);
        disk.open(path)
    }

    fn link(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.mounted()?.link(from, to)
    }

    fn list(&self, path: &Path) -> Result<Vec<String>, DiskError> {
        self.mounted()?.list(path)
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        self.mounted()?.exists(path)
    }

    fn mode(&self, path: &Path) -> Result<u32, DiskError> {
        self.mounted()?.mode(path)
    }

    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.mounted()?.open(path)
    }

    fn open_read_only(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.mounted()?.open_read_only(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.mounted()?.rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        self.mounted()?.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.mounted()?.sync_dir(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        RealDisk.lock(path)
    }
}
