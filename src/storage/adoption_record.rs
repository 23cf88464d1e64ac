//! The record of an adoption of etcd's data. It takes the place of etcd's database, which etcd
//! opens before its other files, so etcd can start neither with the old data nor with none.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{
    disk::Disk,
    record_file::{RecordError, RecordFile},
};
use crate::types::MemberId;

/// The name of etcd's database, and of the record, in the snapshot directory.
pub(super) const DATABASE_FILE: &str = "db";
/// The subdirectory of the WAL and snapshot directories to which etcd's files are moved.
pub(super) const ETCD_DIR: &str = "etcd";
/// The subdirectory of the same two to which a member's files are moved if the adoption is reverted.
pub(super) const REVERTED_DIR: &str = "reverted";

/// How far an adoption has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AdoptionStage {
    /// Some of etcd's files may still be in their old place.
    Moving,
    /// All of etcd's files are in [`ETCD_DIR`]. Any others are from an interrupted attempt.
    Moved,
    /// The directory is a member's.
    Finished,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AdoptionRecord {
    pub stage: AdoptionStage,
    /// The member whose log this one has agreed to continue from.
    pub pledge: MemberId,
}

impl RecordFile for AdoptionRecord {
    const TITLE: &str = "callboard adoption record, version 1";
}

impl AdoptionRecord {
    /// Reads the record. Returns `None` if the file is missing or is something else, such as a
    /// database.
    pub fn find(disk: &dyn Disk, path: &Path) -> Result<Option<AdoptionRecord>, RecordError> {
        const START: &[u8] = b"callboard adoption record";
        let mut start = [0; START.len()];
        if disk.exists(path)? {
            disk.open_read_only(path)?.read_at(&mut start, 0)?;
        }
        if start == START { AdoptionRecord::read(disk, path) } else { Ok(None) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_version_1_is_stable() {
        const GOLDEN: &str = "callboard adoption record, version 1, 0e61f8d6\n\
            {\"stage\":\"finished\",\"pledge\":7}\n";
        let record = AdoptionRecord { stage: AdoptionStage::Finished, pledge: MemberId(7) };
        assert_eq!(record.encode(), GOLDEN);
        assert_eq!(AdoptionRecord::decode(GOLDEN.as_bytes()), Some(record));
        let stages = serde_json::to_string(&[AdoptionStage::Moving, AdoptionStage::Moved]);
        assert_eq!(stages.unwrap(), r#"["moving","moved"]"#);
    }
}
