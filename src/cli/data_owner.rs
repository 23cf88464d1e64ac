//! Tells whether a data directory belongs to a member or a proxy, and whether it holds a store.

use std::{fs, path::Path};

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

/// Whether a data directory or a WAL directory has a snapshot or a WAL of Callboard or etcd.
pub(super) fn holds_store(dir: &Path) -> bool {
    let dirs = ["", "member/snap", "member/wal"].into_iter().map(|name| dir.join(name));
    let mut files = dirs.filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    dir.join("member/snap/db").exists()
        || files.any(|file| file.path().extension().is_some_and(|it| it == "snap" || it == "wal"))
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
