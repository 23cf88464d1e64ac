//! The durable record of an automatic rejoin, and the removal of the old member's files.
//!
//! A member writes the record once the leader has agreed to replace it, and before its old ID is
//! removed. After a crash on either side, the record is what distinguishes that removal from one by
//! an operator.
//!
//! The old files are moved into a new `corrupt` subdirectory of the WAL and snapshot directories.

use serde::{Deserialize, Serialize};

use super::aside::{AsideKind, AsideNumber, move_files};
use super::data_dir::DataDir;
use super::disk::{Disk, DiskError};
use super::record_file::{RecordError, RecordFile};
use crate::types::{ClusterId, MemberId, UnixNanos};

/// How far a rejoin has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejoinStage {
    /// The leader has agreed. The old files are untouched.
    Agreed,
    /// The successor has been added, and the old files are being moved aside.
    Moving,
    /// The old files are out of the way. Any files in their place belong to the successor.
    Moved,
}

/// The most recent rejoin of this member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinRecord {
    /// How far it has got.
    pub stage: RejoinStage,
    pub cluster: ClusterId,
    /// The old ID.
    pub member: MemberId,
    pub successor: MemberId,
    /// The peer URLs of the other members, which the configuration may not list.
    pub peers: Vec<String>,
    /// When the corruption was found. `None` if the data directory was empty.
    pub corrupt_at: Option<UnixNanos>,
    /// The number of the subdirectories for the old files. It is chosen when they start to move.
    #[serde(default, skip_serializing_if = "AsideNumber::is_first")]
    pub aside: AsideNumber,
}

impl RecordFile for RejoinRecord {
    const TITLE: &str = "callboard rejoin record, version 1";
}

impl RejoinRecord {
    /// Reads the record of a data directory, if it has one.
    pub fn load(disk: &dyn Disk, dir: &DataDir) -> Result<Option<Self>, RecordError> {
        RejoinRecord::read(disk, &dir.rejoin_record())
    }

    /// Writes the record durably, replacing any earlier one.
    pub fn save(&self, disk: &dyn Disk, dir: &DataDir) -> Result<(), DiskError> {
        self.write(disk, &dir.rejoin_record())
    }

    /// Removes the record of a data directory, if it has one.
    pub fn remove(disk: &dyn Disk, dir: &DataDir) -> Result<(), DiskError> {
        if disk.exists(&dir.rejoin_record())? {
            disk.remove(&dir.rejoin_record())?;
            disk.sync_dir(&dir.member())?;
        }
        Ok(())
    }

    /// Moves the old member's files aside, or finishes doing so.
    /// Returns the number of files that this call has moved.
    pub fn move_files_aside(&mut self, disk: &dyn Disk, dir: &DataDir) -> Result<usize, DiskError> {
        let places = [(dir.wal(), &[".wal"][..]), (dir.snap(), &[".snap", ".snap.broken"])];
        if self.stage == RejoinStage::Agreed {
            self.aside = AsideKind::Corrupt.next_number(disk, [dir.wal(), dir.snap()])?;
            self.advance(disk, dir, RejoinStage::Moving)?;
        }
        let mut moved = 0;
        if self.stage == RejoinStage::Moving {
            // The log goes first: a log without its snapshots is taken for another member's.
            for (place, suffixes) in places {
                let is_data = |name: &str| suffixes.iter().any(|suffix| name.ends_with(suffix));
                let target = AsideKind::Corrupt.path(place, self.aside);
                moved += move_files(disk, place, &target, is_data)?;
            }
            dir.remove_log_marker(disk)?;
            self.advance(disk, dir, RejoinStage::Moved)?;
        }
        Ok(moved)
    }

    fn advance(
        &mut self,
        disk: &dyn Disk,
        dir: &DataDir,
        stage: RejoinStage,
    ) -> Result<(), DiskError> {
        RejoinRecord { stage, ..self.clone() }.save(disk, dir)?;
        self.stage = stage;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::sim_disk::{Crash, SimDisk};

    const GOLDEN: &str = "callboard rejoin record, version 1, 02a2c3e1\n\
        {\"stage\":\"agreed\",\"cluster\":9,\"member\":1,\"successor\":7,\
        \"peers\":[\"http://b:2380\"],\"corrupt_at\":5}\n";

    fn record() -> RejoinRecord {
        RejoinRecord {
            stage: RejoinStage::Agreed,
            cluster: ClusterId(9),
            member: MemberId(1),
            successor: MemberId(7),
            peers: vec!["http://b:2380".to_owned()],
            corrupt_at: Some(UnixNanos(5)),
            aside: AsideNumber::default(),
        }
    }

    #[test]
    fn stored_bytes_are_stable() {
        assert_eq!(record().encode(), GOLDEN);
        assert_eq!(RejoinRecord::decode(GOLDEN.as_bytes()), Some(record()));
    }

    #[test]
    fn every_truncation_and_flipped_bit_is_detected() {
        for at in 0..GOLDEN.len() {
            assert_eq!(RejoinRecord::decode(&GOLDEN.as_bytes()[..at]), None, "{at} bytes");
            for bit in 0..8 {
                let mut bytes = GOLDEN.as_bytes().to_vec();
                bytes[at] ^= 1 << bit;
                assert_eq!(RejoinRecord::decode(&bytes), None, "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn every_copy_is_complete_after_a_crash_at_any_step() {
        let crashes = [Crash::Process, Crash::LoseAll, Crash::KeepAll];
        let crashes = crashes.into_iter().chain((0..4).map(|seed| Crash::Random { seed }));
        for (crash, step) in crashes.flat_map(|crash| (0..32).map(move |step| (crash, step))) {
            let sim = SimDisk::new();
            let open = || DataDir::open(&sim, Path::new("/data"), Some(Path::new("/wal"))).unwrap();
            let dir = open();
            let files = ["/wal/1.wal", "/wal/2.wal", "/data/member/snap/1.snap"].map(Path::new);
            for path in files.into_iter().chain([Path::new("/wal/corrupt/earlier.wal")]) {
                sim.put(path, b"old");
            }
            dir.create_log_marker(&sim).unwrap();
            record().save(&sim, &dir).unwrap();
            sim.stop_at(sim.steps() + step);
            let is_interrupted = record().move_files_aside(&sim, &dir).is_err();
            assert!(step < 31 || !is_interrupted, "the test does not reach the last step");
            sim.crash(crash);

            let dir = open();
            let mut record = RejoinRecord::load(&sim, &dir).unwrap().unwrap();
            record.move_files_aside(&sim, &dir).unwrap();
            sim.crash(Crash::LoseAll);
            let list = |path: &str| sim.list(Path::new(path)).unwrap();
            assert_eq!(list("/wal/corrupt"), ["earlier.wal"], "{crash:?} at step {step}");
            assert_eq!(list("/wal/corrupt-2"), ["1.wal", "2.wal"], "{crash:?} at step {step}");
            assert_eq!(list("/data/member/snap/corrupt-2"), ["1.snap"]);
            assert!(files.iter().all(|path| !sim.exists(path).unwrap()));
            assert!(!dir.has_log_marker(&sim).unwrap());
            assert_eq!(open().warnings(), []);
        }
    }
}
