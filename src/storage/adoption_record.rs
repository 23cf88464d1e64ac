//! The record of an adoption of etcd's data. It takes the place of etcd's database, which etcd
//! opens before its other files, so etcd can start neither with the old data nor with none.
//!
//! Directories that were never etcd's have a record too. Otherwise, an etcd that is started by
//! mistake would rename the snapshots that it cannot read.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{
    aside::{AsideKind, AsideNumber, move_files},
    disk::Disk,
    record_file::{RecordError, RecordFile},
};
use crate::types::MemberId;

/// The name of etcd's database, and of the record, in the snapshot directory.
pub(super) const DATABASE_FILE: &str = "db";
/// The first bytes of every version of the record.
pub const ADOPTION_RECORD_START: &[u8] = b"callboard adoption record";
/// The pledge in a directory that was not adopted.
pub(super) const NO_PLEDGE: MemberId = MemberId(0);

/// How far an adoption has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AdoptionStage {
    /// Some of etcd's files may still be in their old place.
    Moving,
    /// All of etcd's files are set aside. Any others are from an interrupted attempt.
    Moved,
    /// The directory is a member's.
    Finished,
    /// The adoption is being reverted, and the member's files are moving to this subdirectory.
    Reverting(AsideNumber),
    /// The member's files are in this subdirectory, and etcd's are moving back.
    Returning(AsideNumber),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AdoptionRecord {
    pub stage: AdoptionStage,
    /// The member whose log this one has agreed to continue from.
    pub pledge: MemberId,
    /// The number of the subdirectories for etcd's files.
    #[serde(default, skip_serializing_if = "AsideNumber::is_first")]
    pub aside: AsideNumber,
}

impl RecordFile for AdoptionRecord {
    const TITLE: &str = "callboard adoption record, version 1";
}

impl AdoptionRecord {
    /// Reads the record. Returns `None` if the file is missing, is corrupt, or is something else, such
    /// as a database. The other files then show whose directory it is.
    pub fn find(disk: &dyn Disk, path: &Path) -> Result<Option<AdoptionRecord>, RecordError> {
        let mut start = [0; ADOPTION_RECORD_START.len()];
        if disk.exists(path)? {
            disk.open_read_only(path)?.read_at(&mut start, 0)?;
        }
        match (start == ADOPTION_RECORD_START).then(|| AdoptionRecord::read(disk, path)) {
            None | Some(Err(RecordError::Invalid(_))) => Ok(None),
            Some(read) => read,
        }
    }

    /// Writes the record of a member that was not adopted, unless the snapshot directory `snap` has
    /// one. Sets aside any database that etcd has created there.
    pub fn ensure(disk: &dyn Disk, snap: &Path, wal: &Path) -> Result<(), RecordError> {
        let path = snap.join(DATABASE_FILE);
        if AdoptionRecord::find(disk, &path)?.is_some() {
            return Ok(());
        }
        if disk.exists(&path)? {
            let number = AsideKind::Etcd.next_number(disk, [snap, wal])?;
            let target = AsideKind::Etcd.path(snap, number);
            move_files(disk, snap, &target, |name| name == DATABASE_FILE)?;
        }
        let (stage, aside) = (AdoptionStage::Finished, AsideNumber::default());
        Ok(AdoptionRecord { stage, pledge: NO_PLEDGE, aside }.write(disk, &path)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_version_1_is_stable() {
        const GOLDEN: &str = "callboard adoption record, version 1, 0e61f8d6\n\
            {\"stage\":\"finished\",\"pledge\":7}\n";
        let (stage, aside) = (AdoptionStage::Finished, AsideNumber::default());
        let record = AdoptionRecord { stage, pledge: MemberId(7), aside };
        assert_eq!(record.encode(), GOLDEN);
        assert_eq!(AdoptionRecord::decode(GOLDEN.as_bytes()), Some(record));
        let stages = serde_json::to_string(&[AdoptionStage::Moving, AdoptionStage::Moved]);
        assert_eq!(stages.unwrap(), r#"["moving","moved"]"#);
        for json in [
            r#"{"stage":{"reverting":2},"pledge":7,"aside":3}"#,
            r#"{"stage":{"returning":1},"pledge":7}"#,
        ] {
            let record: AdoptionRecord = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&record).unwrap(), json);
        }
    }
}
