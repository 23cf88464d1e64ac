//! Records when the member's data was current, so that its age is known after a restart.
//!
//! The file is one sector, which is overwritten without a sync: an older content only overstates the
//! age, and a damaged one leaves it unknown.

use std::{path::Path, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    disk::{Disk, DiskError},
    record_file::RecordFile,
};
use crate::types::{Index, MemberId};

/// The file's name in the directory of the peers.
pub const FILE_NAME: &str = "freshness";
const FILE_BYTES: usize = 512;
/// A power failure can take back the latest commit index, so confirmations are kept from times whose
/// writes the kernel has flushed. They are this many milliseconds apart.
const SPACING_MS: u64 = 60_000;
const CONFIRMATIONS_MAX: usize = 3;

/// A reading of the machine's clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineTime {
    pub unix_ms: u64,
    /// A checksum of the kernel's boot ID, and the milliseconds since that boot.
    pub uptime: Option<(u32, u64)>,
}

impl MachineTime {
    /// Returns a reading that precedes this one by at least `duration`.
    #[must_use]
    pub fn before(self, duration: Duration) -> MachineTime {
        let earlier = |ms: u64| ms.saturating_sub(duration.as_millis() as u64 + 1);
        let uptime = self.uptime.map(|(boot, ms)| (boot, earlier(ms)));
        MachineTime { unix_ms: earlier(self.unix_ms), uptime }
    }

    /// Returns the time since `earlier`, or `None` if the clocks cannot tell.
    fn since(self, earlier: MachineTime) -> Option<Duration> {
        let uptimes = self.uptime.zip(earlier.uptime).filter(|(now, then)| now.0 == then.0);
        let by_uptime = uptimes.and_then(|(now, then)| now.1.checked_sub(then.1));
        self.unix_ms.checked_sub(earlier.unix_ms).max(by_uptime).map(Duration::from_millis)
    }
}

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshnessRecord {
    member: MemberId,
    /// The log up to each index has all writes that were acknowledged before its time. Newest first.
    confirmations: Vec<(Index, MachineTime)>,
}

impl RecordFile for FreshnessRecord {
    const TITLE: &str = "callboard freshness record, version 1";
}

impl FreshnessRecord {
    /// Reads the record of `member`. It is empty if the file is missing, damaged or another member's.
    pub fn load(disk: &dyn Disk, path: &Path, member: MemberId) -> FreshnessRecord {
        let mut bytes = [0; FILE_BYTES];
        _ = disk.open_read_only(path).and_then(|file| file.read_at(&mut bytes, 0));
        let stored = bytes.split(|&byte| byte == 0).next().and_then(FreshnessRecord::decode);
        let own = stored.filter(|stored| stored.member == member);
        own.unwrap_or(FreshnessRecord { member, confirmations: Vec::new() })
    }

    pub fn store(&self, disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
        let mut bytes = self.encode().into_bytes();
        bytes.resize(FILE_BYTES, 0);
        let mut file = if disk.exists(path)? { disk.open(path)? } else { disk.create(path)? };
        file.write_at(&bytes, 0)
    }

    /// Records that the log up to `index` was current at `time`, and thins out older confirmations.
    pub fn add(&mut self, index: Index, time: MachineTime) {
        if let [(_, latest), (_, earlier), ..] = self.confirmations[..]
            && latest.unix_ms.abs_diff(earlier.unix_ms) < SPACING_MS
        {
            self.confirmations.remove(0);
        }
        self.confirmations.insert(0, (index, time));
        self.confirmations.truncate(CONFIRMATIONS_MAX);
    }

    /// Returns the age of a state that has the entries up to `applied`, if it is known.
    pub fn age(&self, applied: Index, now: MachineTime) -> Option<Duration> {
        now.since(self.confirmations.iter().find(|(index, _)| *index <= applied)?.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(unix: u64, boot: u32, uptime: u64) -> MachineTime {
        MachineTime { unix_ms: unix * 1000, uptime: Some((boot, uptime * 1000)) }
    }

    #[test]
    fn the_age_is_that_of_the_entries_that_survived() {
        let mut record = FreshnessRecord { member: MemberId(1), confirmations: Vec::new() };
        (0..=200).for_each(|second| record.add(Index(second), time(1000 + second, 7, second)));
        for (applied, now, age) in [
            (200, time(1300, 8, 5), Some(100)),
            (199, time(1300, 8, 5), Some(120)),
            (179, time(1300, 8, 5), Some(180)),
            (119, time(1300, 8, 5), None),
            // The wall clock was set back.
            (200, time(1210, 7, 300), Some(100)),
            (200, time(900, 7, 300), Some(100)),
            (200, time(900, 8, 300), None),
        ] {
            let age = age.map(Duration::from_secs);
            assert_eq!(record.age(Index(applied), now), age, "{applied} {now:?}");
        }
    }

    #[test]
    fn version_1_is_read_and_any_damage_is_noticed() {
        let golden = include_bytes!("../../tests/golden/formats/freshness-v1");
        let confirmations = vec![(Index(9), time(5, 7, 2))];
        let record = FreshnessRecord { member: MemberId(1), confirmations };
        assert_eq!(record.encode().as_bytes(), golden);
        assert_eq!(FreshnessRecord::decode(golden), Some(record));
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FreshnessRecord::decode(&flipped), None);
            assert_eq!(FreshnessRecord::decode(&golden[..bit / 8]), None);
        }
    }

    #[test]
    fn the_longest_record_fits_in_the_file() {
        let time = MachineTime { unix_ms: u64::MAX, uptime: Some((u32::MAX, u64::MAX)) };
        let confirmations = vec![(Index(u64::MAX), time); CONFIRMATIONS_MAX];
        let record = FreshnessRecord { member: MemberId(u64::MAX), confirmations };
        assert!(record.encode().len() <= FILE_BYTES);
    }
}
