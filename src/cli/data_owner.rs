//! Tells whether a data directory belongs to a member or a proxy, and whether another user has
//! left files in it.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use callboard_common::quoting::shell_quoted;
use rustix::{
    fs::{Access, access},
    io::Errno,
    process::{getegid, geteuid},
};

/// The kind of process that a data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataOwner {
    None,
    Member,
    Proxy,
    /// An error, because the user's intent is ambiguous.
    Both,
}

impl DataOwner {
    /// Determines the owner from the subdirectories of `data_dir`.
    pub(super) fn of_dir(data_dir: &Path) -> DataOwner {
        match (data_dir.join("member").exists(), data_dir.join("proxy").exists()) {
            (false, false) => DataOwner::None,
            (true, false) => DataOwner::Member,
            (false, true) => DataOwner::Proxy,
            (true, true) => DataOwner::Both,
        }
    }
}

/// Returns the end of an error message if the member cannot use some of its files because they
/// belong to another user.
pub(super) fn ownership_hint(data_dir: &Path) -> Option<String> {
    let path = ["lock", "format", "member", "fixtures"]
        .into_iter()
        .find_map(|name| find_foreign_file(&data_dir.join(name)))?;
    Some(format!(
        "; {} belongs to another user, as after a run as root; to repair that, run as root: \
         chown -R {}:{} {}",
        path.display(),
        geteuid().as_raw(),
        getegid().as_raw(),
        shell_quoted(&data_dir.to_string_lossy()),
    ))
}

fn find_foreign_file(path: &Path) -> Option<PathBuf> {
    let metadata = fs::symlink_metadata(path).ok()?;
    let is_denied = access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS);
    if is_denied && metadata.uid() != geteuid().as_raw() && !path.ends_with("lost+found") {
        return Some(path.to_owned());
    }
    let entries = fs::read_dir(path).ok().filter(|_| metadata.is_dir())?;
    entries.flatten().find_map(|entry| find_foreign_file(&entry.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subdirectories_determine_the_owner_of_a_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(DataOwner::of_dir(dir.path()), DataOwner::None);
        std::fs::create_dir(dir.path().join("proxy")).unwrap();
        assert_eq!(DataOwner::of_dir(dir.path()), DataOwner::Proxy);
        std::fs::create_dir(dir.path().join("member")).unwrap();
        assert_eq!(DataOwner::of_dir(dir.path()), DataOwner::Both);
        std::fs::remove_dir(dir.path().join("proxy")).unwrap();
        assert_eq!(DataOwner::of_dir(dir.path()), DataOwner::Member);
    }
}
