//! [`PinnedDisk`]: file access that stays inside the directories that a member has locked.
//!
//! A path may later name another directory, for example when a volume is mounted late. Files there
//! belong to a different member or history, so they must not be written or deleted.

use std::{
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::{
    fs::{Mode, OFlags, fstat, open, stat},
    io::Errno,
};

use super::{
    DiskError, Operation,
    real_disk::{Location, Resolve, is_same_file},
};

/// The operating system's file system, on which some paths keep referring to the directories that
/// they named when it was created.
#[derive(Debug)]
pub struct PinnedDisk {
    /// The longest path comes first.
    directories: Vec<(PathBuf, Arc<OwnedFd>)>,
}

impl PinnedDisk {
    /// Pins existing directories.
    pub fn new(paths: impl IntoIterator<Item = PathBuf>) -> Result<PinnedDisk, DiskError> {
        let pin = |path: PathBuf| {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            match open(&path, flags, Mode::empty()) {
                Ok(directory) => Ok((path, Arc::new(directory))),
                Err(errno) => Err(DiskError::new(Operation::Open, &path, io::Error::from(errno))),
            }
        };
        let mut directories = paths.into_iter().map(pin).collect::<Result<Vec<_>, _>>()?;
        directories.sort_by_key(|(path, _)| std::cmp::Reverse(path.components().count()));
        Ok(PinnedDisk { directories })
    }

    /// Returns the outermost path that no longer names its pinned directory, if there is one.
    pub fn detached(&self) -> Option<&Path> {
        let is_detached = |path: &Path, directory: &OwnedFd| match (stat(path), fstat(directory)) {
            (Ok(named), Ok(pinned)) => !is_same_file(&named, &pinned),
            (Err(Errno::NOENT | Errno::NOTDIR | Errno::STALE), _) | (_, Err(Errno::STALE)) => true,
            _ => false, // an I/O error is for the next write to report
        };
        let detached = self.directories.iter().rfind(|(path, it)| is_detached(path, it));
        detached.map(|(path, _)| path.as_path())
    }
}

impl Resolve for PinnedDisk {
    fn resolve(&self, path: &Path) -> Location {
        let inside = self.directories.iter().find_map(|(pinned, directory)| {
            let rest = path.strip_prefix(pinned).ok()?;
            Some(Location { base: Some(Arc::clone(directory)), path: Path::new(".").join(rest) })
        });
        inside.unwrap_or_else(|| Location { base: None, path: path.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Disk as _, *};
    use crate::storage::disk::RealDisk;

    #[test]
    fn a_directory_that_takes_over_the_path_is_left_alone() {
        let parent = tempfile::tempdir().unwrap();
        let [data, moved] = ["data", "moved"].map(|name| parent.path().join(name));
        let wal = data.join("wal");
        RealDisk.create_dir(&wal).unwrap();
        let disk = PinnedDisk::new([data.clone(), wal.clone()]).unwrap();
        disk.create(&wal.join("old")).unwrap();
        assert_eq!(disk.detached(), None);

        RealDisk.rename(&data, &moved).unwrap();
        assert_eq!(disk.detached(), Some(&*data));
        RealDisk.create_dir(&wal).unwrap();
        RealDisk.create(&wal.join("old")).unwrap();
        assert_eq!(disk.detached(), Some(&*data));
        let mut file = disk.create(&wal.join("next")).unwrap();
        file.avoid_cache();
        file.write_at(b"ours", 0).unwrap();
        disk.create_dir(&wal.join("aside")).unwrap();
        disk.rename(&wal.join("next"), &wal.join("aside/next")).unwrap();
        disk.remove(&wal.join("old")).unwrap();
        disk.sync_dir(&wal).unwrap();
        assert_eq!(disk.list(&wal).unwrap(), ["aside"]);
        assert_eq!(RealDisk.list(&wal).unwrap(), ["old"]);
        assert_eq!(RealDisk.open(&moved.join("wal/aside/next")).unwrap().len().unwrap(), 4);
    }
}
