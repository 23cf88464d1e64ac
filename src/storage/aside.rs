//! Sets files aside in numbered subdirectories: `corrupt`, `corrupt-2`, `corrupt-3` and so on.
//!
//! The snapshot and the WAL directory each get a subdirectory with the same name, so that files stay
//! on their file systems. Nothing here deletes or overwrites a file.

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::disk::{Disk, DiskError, Operation, parent_of};

/// Why files are set aside, which determines the name of their subdirectory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsideKind {
    /// etcd's files, after an adoption.
    Etcd,
    /// A member's files, after its adoption was reverted.
    Reverted,
    /// A member's files, after it was replaced.
    Corrupt,
    /// A member's files, after `setup restore`. The data directory has this subdirectory too.
    Replaced,
}

/// The number of a subdirectory. The first has no suffix, and records omit its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AsideNumber(u64);

impl Default for AsideNumber {
    fn default() -> AsideNumber {
        AsideNumber(1)
    }
}

impl AsideNumber {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
    pub(super) fn is_first(&self) -> bool {
        *self == AsideNumber::default()
    }
}

impl AsideKind {
    /// Returns whether `name` is that of a subdirectory of any kind.
    pub fn is_known(name: &str) -> bool {
        let all = [AsideKind::Etcd, AsideKind::Reverted, AsideKind::Corrupt, AsideKind::Replaced];
        all.iter().any(|kind| kind.number_of(name).is_some())
    }

    /// Returns the path of a subdirectory of `parent`.
    pub fn path(self, parent: &Path, number: AsideNumber) -> PathBuf {
        parent.join(self.name(number))
    }

    /// Returns the numbers of the entries of this kind in `parent`.
    pub fn numbers(self, disk: &dyn Disk, parent: &Path) -> Result<Vec<AsideNumber>, DiskError> {
        let names = if disk.exists(parent)? { disk.list(parent)? } else { Vec::new() };
        Ok(names.iter().filter_map(|name| self.number_of(name)).collect())
    }

    /// Returns the size in bytes of the files in the subdirectories of this kind in `parents`.
    pub fn bytes(self, disk: &dyn Disk, parents: [&Path; 2]) -> Result<u64, DiskError> {
        let mut bytes = 0;
        for parent in parents {
            for number in self.numbers(disk, parent)? {
                let dir = self.path(parent, number);
                for name in disk.list(&dir)? {
                    bytes += disk.size(&dir.join(name))?;
                }
            }
        }
        Ok(bytes)
    }

    /// Returns the number after the last one that is in use in any of `parents`. An empty directory
    /// is not in use.
    pub fn next_number(
        self,
        disk: &dyn Disk,
        parents: [&Path; 2],
    ) -> Result<AsideNumber, DiskError> {
        let mut next = AsideNumber::default();
        for parent in parents {
            for number in self.numbers(disk, parent)? {
                // A file of that name, or another user's directory, cannot be listed.
                if !disk.list(&self.path(parent, number)).is_ok_and(|names| names.is_empty()) {
                    next = next.max(AsideNumber(number.0.saturating_add(1)));
                }
            }
        }
        Ok(next)
    }

    fn name(self, number: AsideNumber) -> String {
        let stem = match self {
            AsideKind::Etcd => "etcd",
            AsideKind::Reverted => "reverted",
            AsideKind::Corrupt => "corrupt",
            AsideKind::Replaced => "replaced",
        };
        if number.is_first() { stem.to_owned() } else { format!("{stem}-{}", number.0) }
    }

    /// Returns the number in the name of a subdirectory of this kind.
    pub(super) fn number_of(self, name: &str) -> Option<AsideNumber> {
        let suffix = name.split_once('-').map_or(Some(1), |(_, suffix)| suffix.parse().ok());
        suffix.map(AsideNumber).filter(|&number| self.name(number) == name)
    }
}

/// Returns the subdirectories of `parents` that may have files which were set aside.
pub fn directories(disk: &dyn Disk, parents: [&Path; 2]) -> Result<Vec<PathBuf>, DiskError> {
    let mut found = Vec::new();
    for parent in parents {
        let names = disk.list(parent)?.into_iter().filter(|name| AsideKind::is_known(name));
        let paths = names.map(|name| parent.join(name));
        found.extend(paths.filter(|path| !disk.list(path).is_ok_and(|names| names.is_empty())));
    }
    Ok(found)
}

/// Durably moves the files for which `is_selected` is true from one directory to another, which is
/// created if necessary. Returns their number. Fails rather than replace a file, and can be repeated
/// after a crash.
pub(super) fn move_files(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    is_selected: impl Fn(&str) -> bool,
) -> Result<usize, DiskError> {
    let mut names = disk.list(from)?;
    names.retain(|name| is_selected(name));
    if !names.is_empty() {
        disk.create_dir(to)?;
        disk.sync_dir(parent_of(to))?;
    }
    for name in &names {
        let target = to.join(name);
        if disk.exists(&target)? {
            let cause = io::ErrorKind::AlreadyExists.into();
            return Err(DiskError::new(Operation::Create, &target, cause));
        }
        disk.rename(&from.join(name), &target)?;
    }
    if disk.exists(to)? {
        disk.sync_dir(to)?;
    }
    disk.sync_dir(from)?;
    Ok(names.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::sim_disk::SimDisk;

    #[test]
    fn the_next_number_follows_the_last_one_in_use() {
        for (files, expected) in [
            (&[][..], "/wal/corrupt"),
            (&["/wal/etcd/a", "/wal/corrupt-x/a", "/wal/corrupt-02/a"], "/wal/corrupt"),
            (&["/snap/corrupt/a"], "/wal/corrupt-2"),
            (&["/wal/corrupt"], "/wal/corrupt-2"),
            (&["/wal/corrupt-9/a", "/snap/corrupt-10/a"], "/wal/corrupt-11"),
        ] {
            let (disk, parents) = (SimDisk::new(), ["/wal", "/snap"].map(Path::new));
            for path in files {
                disk.put(Path::new(path), b"kept");
            }
            let next = AsideKind::Corrupt.next_number(&disk, parents).unwrap();
            assert_eq!(AsideKind::Corrupt.path(parents[0], next), Path::new(expected), "{files:?}");
        }
    }

    #[test]
    fn a_file_is_never_replaced() {
        let (disk, [from, to]) = (SimDisk::new(), ["/a", "/a/kept"].map(Path::new));
        disk.put(&from.join("1.wal"), b"new");
        disk.put(&to.join("1.wal"), b"old");
        assert!(move_files(&disk, from, to, |name| name == "1.wal").is_err());
        assert_eq!(disk.contents(&from.join("1.wal")).unwrap(), b"new");
        assert_eq!(disk.contents(&to.join("1.wal")).unwrap(), b"old");
    }
}
