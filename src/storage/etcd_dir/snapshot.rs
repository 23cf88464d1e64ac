//! Reads a v2 snapshot file: a checksum, the index of its last entry, and the store as JSON.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use prost::Message as _;

use super::{
    error::{EtcdDirError, SnapshotCorruption},
    file::read_file,
    messages,
    store_json::{INDEX_MAX, StoredTree},
};
use crate::{
    storage::disk::Disk,
    types::{Index, MemberId},
};

/// An upper bound on the size of a store's JSON, including all values.
const FILE_BYTES_MAX: u64 = 16 << 30;

/// A snapshot of the v2 store.
#[derive(Default)]
pub(super) struct Snapshot {
    /// The last log entry included in the snapshot.
    pub index: Index,
    pub tree: StoredTree,
    /// The learners in Raft's configuration.
    pub learners: BTreeSet<MemberId>,
}

/// Returns the paths of the snapshots, newest first.
pub(super) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, EtcdDirError> {
    let names = if disk.exists(dir)? { disk.list(dir)? } else { Vec::new() };
    // Names start with the term and index, both zero-padded.
    let snapshots =
        names.iter().rev().filter(|name| Path::new(name).extension() == Some(OsStr::new("snap")));
    Ok(snapshots.map(|name| dir.join(name)).collect())
}

/// Returns the index of each snapshot or received database, newest first, with the path of the
/// snapshot if it exists.
pub(super) fn list_with_indexes(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Vec<(Index, Option<PathBuf>)>, EtcdDirError> {
    let mut found = BTreeMap::new();
    for name in disk.list(dir)? {
        let index = |text: &str| u64::from_str_radix(text, 16).ok().filter(|&it| it <= INDEX_MAX);
        if let Some(index) = name.strip_suffix(".snap.db").and_then(index) {
            found.entry(Index(index)).or_insert(None);
        } else if let Some((_, text)) = name.strip_suffix(".snap").and_then(|it| it.split_once('-'))
        {
            found.extend(index(text).map(|index| (Index(index), Some(dir.join(&name)))));
        }
    }
    Ok(found.into_iter().rev().collect())
}

/// Reads a snapshot.
pub(super) fn read(disk: &dyn Disk, path: &Path) -> Result<Snapshot, EtcdDirError> {
    let bytes = read_file(disk, path, FILE_BYTES_MAX, <_>::default())?;
    let snapshot = bytes.map_err(SnapshotCorruption::Size).and_then(parse);
    snapshot.map_err(|corruption| EtcdDirError::Snapshot { path: path.to_owned(), corruption })
}

fn parse(bytes: Bytes) -> Result<Snapshot, SnapshotCorruption> {
    let file = messages::SnapshotFile::decode(bytes).map_err(|_| SnapshotCorruption::Checksum)?;
    if file.data.is_empty() || crc32c::crc32c(&file.data) != file.crc {
        return Err(SnapshotCorruption::Checksum);
    }
    let snapshot = messages::Snapshot::decode(file.data)?;
    let messages::SnapshotMetadata { conf_state, index } = snapshot.metadata.unwrap_or_default();
    if index > INDEX_MAX {
        return Err(SnapshotCorruption::Index(index));
    }
    let learners = conf_state.unwrap_or_default().learners.into_iter().map(MemberId).collect();
    Ok(Snapshot { index: Index(index), tree: StoredTree::parse(&snapshot.data)?, learners })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_corruption_is_detected() {
        let json = r#"{"Root":{"Path":"/","Children":{}},"CurrentIndex":5}"#;
        let metadata = Some(messages::SnapshotMetadata { conf_state: None, index: 7 });
        let data = messages::Snapshot { data: json.into(), metadata }.encode_to_vec();
        let crc = crc32c::crc32c(&data);
        let bytes = messages::SnapshotFile { crc, data: data.into() }.encode_to_vec();
        let snapshot = parse(bytes.clone().into()).unwrap();
        assert_eq!((snapshot.index, snapshot.tree.index), (Index(7), 5));
        for len in 0..bytes.len() {
            assert!(parse(bytes[..len].to_vec().into()).is_err(), "truncated to {len}");
        }
        for at in 0..bytes.len() {
            for flip in [1, 0x80] {
                let mut corrupt = bytes.clone();
                corrupt[at] ^= flip;
                assert!(parse(corrupt.into()).is_err(), "byte {at} ^ {flip}");
            }
        }
    }
}
