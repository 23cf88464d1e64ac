//! The file system of a backup directory, which is often a network mount shared by all members.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use crate::storage::disk::{Disk, DiskError, DiskFile, DiskLock, LockError, Operation, RealDisk};

/// A disk that gives the group as much access as the umask allows, so that members with different
/// user IDs can take over from each other. It fails while the directory's file system is unmounted,
/// because the backup would otherwise continue unnoticed on the local disk.
pub(super) struct SharedDisk {
    /// The mount point that the directory was under when it was opened, unless that is `/`.
    mount_point: Option<PathBuf>,
}

impl SharedDisk {
    /// Returns the disk for `dir`, which does not have to exist yet.
    pub(super) fn new(dir: &Path) -> SharedDisk {
        let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        let existing =
            dir.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or(dir.clone());
        let mount_point = existing.ancestors().find(|path| is_mount_point(path).unwrap_or(false));
        SharedDisk { mount_point: mount_point.map(Path::to_owned) }
    }

    /// Returns the underlying disk if the file system is still mounted.
    fn mounted(&self) -> Result<RealDisk, DiskError> {
        let Some(path) = &self.mount_point else { return Ok(RealDisk) };
        let source = match is_mount_point(path) {
            Ok(true) => return Ok(RealDisk),
            Ok(false) => io::Error::other("the backup's file system is no longer mounted"),
            Err(error) => error,
        };
        Err(failed(Operation::Open, path, source))
    }
}

fn is_mount_point(path: &Path) -> io::Result<bool> {
    // The trailing `.` triggers an automount.
    Ok(fs::metadata(path.join("."))?.dev() != fs::metadata(path.join(".."))?.dev())
}

fn failed(operation: Operation, path: &Path, source: io::Error) -> DiskError {
    DiskError { operation, path: path.to_owned(), source }
}

impl Disk for SharedDisk {
    fn create_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.mounted()?;
        let created = fs::DirBuilder::new().recursive(true).mode(0o770).create(path);
        created.map_err(|error| failed(Operation::CreateDir, path, error))
    }

    #[allow(clippy::disallowed_methods, reason = "this is an implementation of `Disk`")]
    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let disk = self.mounted()?;
        let created = fs::OpenOptions::new().write(true).create_new(true).mode(0o660).open(path);
        created.map_err(|error| failed(Operation::Create, path, error))?;
        disk.open(path)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_to_a_bare_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        let disk = SharedDisk { mount_point: Some(dir.path().to_owned()) };
        let error = disk.create_dir(&dir.path().join("cluster")).unwrap_err();
        assert!(error.to_string().contains("no longer mounted"), "{error}");
        assert!(disk.list(dir.path()).is_err());
        assert!(RealDisk.list(dir.path()).unwrap().is_empty());
    }
}
