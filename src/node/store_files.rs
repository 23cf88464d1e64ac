//! Tells whether a directory holds a store, without opening it.

use std::{fs, path::Path};

/// Whether a data directory or a WAL directory has a snapshot or a WAL of Callboard or etcd.
pub fn holds_store(dir: &Path) -> bool {
    let dirs = ["", "member/snap", "member/wal"].into_iter().map(|name| dir.join(name));
    let mut files = dirs.filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    dir.join("member/snap/db").exists()
        || files.any(|file| file.path().extension().is_some_and(|it| it == "snap" || it == "wal"))
}
