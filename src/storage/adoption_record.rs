//! The record of an adoption of etcd's data. It takes the place of etcd's database, which etcd
//! opens before its other files, so etcd can start neither with the old data nor with none.
//!
//! Directories that were never etcd's have a record too. Otherwise, an etcd that is started by
//! mistake would rename the snapshots that it cannot read.
//!
//! From cluster version 0.11, an empty directory takes that place, and the record is next to it. etcd
//! fails on the directory too, and so does a backup job that copies the database.

use std::{io, path::Path};

use serde::{Deserialize, Serialize};

use super::{
    aside::{AsideKind, AsideNumber, move_files},
    disk::{Disk, DiskError},
    record_file::{RecordError, RecordFile},
};
use crate::types::MemberId;

/// The name of etcd's database, and of the record, in the snapshot directory.
pub(super) const DATABASE_FILE: &str = "db";
/// The name of the record while [`DATABASE_FILE`] is a directory.
pub(super) const MOVED_RECORD_FILE: &str = "adoption";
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
    /// Reads the record in the snapshot directory `snap`. Returns `None` if it is missing or corrupt,
    /// or if a database is in its place. The other files then show whose directory it is.
    pub fn find(disk: &dyn Disk, snap: &Path) -> Result<Option<AdoptionRecord>, RecordError> {
        let name = if has_database_file(disk, snap)? { DATABASE_FILE } else { MOVED_RECORD_FILE };
        AdoptionRecord::find_at(disk, &snap.join(name))
    }

    fn find_at(disk: &dyn Disk, path: &Path) -> Result<Option<AdoptionRecord>, RecordError> {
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
        if has_database_file(disk, snap)? {
            if AdoptionRecord::find_at(disk, &path)?.is_some() {
                return Ok(());
            }
            let number = AsideKind::Etcd.next_number(disk, [snap, wal])?;
            let target = AsideKind::Etcd.path(snap, number);
            move_files(disk, snap, &target, |name| name == DATABASE_FILE)?;
        }
        if disk.exists(&path)? || disk.exists(&snap.join(MOVED_RECORD_FILE))? {
            return replace_with_directory(disk, snap);
        }
        let (stage, aside) = (AdoptionStage::Finished, AsideNumber::default());
        Ok(AdoptionRecord { stage, pledge: NO_PLEDGE, aside }.write(disk, &path)?)
    }
}

/// Returns whether the place of etcd's database has a file, rather than a directory or nothing.
pub(super) fn has_database_file(disk: &dyn Disk, snap: &Path) -> Result<bool, DiskError> {
    match disk.list(&snap.join(DATABASE_FILE)) {
        Ok(_) => Ok(false),
        Err(error) if error.source.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if error.source.kind() == io::ErrorKind::NotADirectory => Ok(true),
        Err(error) => Err(error),
    }
}

/// Moves a member's record out of the place of etcd's database, and creates a directory there.
/// Release 0.10.0 cannot open the data directory afterward. This can be repeated after a failure.
pub fn replace_with_directory(disk: &dyn Disk, snap: &Path) -> Result<(), RecordError> {
    let path = snap.join(DATABASE_FILE);
    if has_database_file(disk, snap)? {
        // Any other file is set aside at the next startup.
        AdoptionRecord::find_at(disk, &path)?.ok_or_else(|| RecordError::Invalid(path.clone()))?;
        disk.rename(&path, &snap.join(MOVED_RECORD_FILE))?;
    } else if disk.exists(&path)? {
        return Ok(());
    }
    disk.sync_dir(snap)?;
    disk.create_dir(&path)?;
    Ok(disk.sync_dir(snap)?)
}

/// Undoes [`replace_with_directory`], so that etcd's database can replace the record atomically. The
/// directory moves into `aside`. This can be repeated after a failure.
pub(super) fn replace_with_file(
    disk: &dyn Disk,
    snap: &Path,
    aside: &Path,
) -> Result<(), DiskError> {
    if !has_database_file(disk, snap)? {
        move_files(disk, snap, aside, |name| name == DATABASE_FILE)?;
        disk.rename(&snap.join(MOVED_RECORD_FILE), &snap.join(DATABASE_FILE))?;
        disk.sync_dir(snap)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::sim_disk::{Crash, SimDisk};

    #[test]
    fn the_record_survives_a_crash_while_a_directory_takes_its_place() {
        let (snap, wal) = (Path::new("/snap"), Path::new("/wal"));
        let (stage, aside) = (AdoptionStage::Finished, AsideNumber::default());
        let record = AdoptionRecord { stage, pledge: MemberId(7), aside };
        let mut is_complete = false;
        for step in 0.. {
            for crash in [Crash::LoseAll, Crash::KeepAll] {
                let disk = SimDisk::new();
                disk.put(&snap.join(DATABASE_FILE), record.encode().as_bytes());
                disk.stop_at(disk.steps() + step);
                is_complete = replace_with_directory(&disk, snap).is_ok();
                disk.crash(crash);
                disk.heal();
                assert_eq!(AdoptionRecord::find(&disk, snap).unwrap(), Some(record), "{step}");
                AdoptionRecord::ensure(&disk, snap, wal).unwrap();
                assert!(disk.exists(&snap.join(DATABASE_FILE)).unwrap(), "{step}");
                replace_with_directory(&disk, snap).unwrap();
                assert_eq!(disk.list(snap).unwrap(), ["adoption", "db"]);
                assert!(!has_database_file(&disk, snap).unwrap());
                assert_eq!(
                    disk.contents(&snap.join("adoption")).unwrap(),
                    record.encode().as_bytes()
                );
            }
            if is_complete {
                break;
            }
        }
    }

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
