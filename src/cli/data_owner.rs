//! Tells whether a data directory belongs to a member or a proxy.

use std::path::Path;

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
