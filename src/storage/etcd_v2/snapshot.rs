//! Reads a v2 snapshot file: a checksum, the index of its last entry, and the store as JSON.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use prost::Message as _;

use super::{
    error::{EtcdV2Error, SnapshotCorruption},
    file::read_file,
    messages,
    store_json::{INDEX_MAX, StoredTree},
};
use crate::{storage::disk::Disk, types::Index};

/// An upper bound on the size of a store's JSON, including all values.
const FILE_BYTES_MAX: u64 = 16 << 30;

/// A snapshot of the v2 store.
pub(super) struct Snapshot {
    /// The last log entry included in the snapshot.
    pub index: Index,
    pub tree: StoredTree,
}

/// Returns the paths of the snapshots, newest first.
pub(super) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, EtcdV2Error> {
    let names = if disk.exists(dir)? { disk.list(dir)? } else { Vec::new() };
    // Names start with the term and index, both zero-padded.
    let snapshots =
        names.iter().rev().filter(|name| Path::new(name).extension() == Some(OsStr::new("snap")));
    Ok(snapshots.map(|name| dir.join(name)).collect())
}

/// Reads a snapshot.
pub(super) fn read(disk: &dyn Disk, path: &Path) -> Result<Snapshot, EtcdV2Error> {
    let bytes = read_file(disk, path, FILE_BYTES_MAX)?;
    let snapshot = bytes.map_err(SnapshotCorruption::Size).and_then(parse);
    snapshot.map_err(|corruption| EtcdV2Error::Snapshot { path: path.to_owned(), corruption })
}

fn parse(bytes: Bytes) -> Result<Snapshot, SnapshotCorruption> {
    let file = messages::SnapshotFile::decode(bytes).map_err(|_| SnapshotCorruption::Checksum)?;
    if file.data.is_empty() || crc32c::crc32c(&file.data) != file.crc {
        return Err(SnapshotCorruption::Checksum);
    }
    let snapshot = messages::Snapshot::decode(file.data)?;
    let index = snapshot.metadata.map_or(0, |metadata| metadata.index);
    if index > INDEX_MAX {
        return Err(SnapshotCorruption::Index(index));
    }
    Ok(Snapshot { index: Index(index), tree: StoredTree::parse(&snapshot.data)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_corruption_is_detected() {
        let json = r#"{"Root":{"Path":"/","Children":{}},"CurrentIndex":5}"#;
        let metadata = Some(messages::SnapshotMetadata { index: 7 });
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
