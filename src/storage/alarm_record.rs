//! Records that the member has raised its NOSPACE alarm itself. The log does not tell such an alarm
//! from one that a client has raised, which must not clear by itself.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{
    disk::{Disk, DiskError},
    record_file::RecordFile,
};
use crate::types::MemberId;

/// The file's name in the directory of the peers.
pub const FILE_NAME: &str = "nospace";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AlarmRecord {
    member: MemberId,
    /// The size of the largest write that was rejected during the alarm.
    rejected_bytes: u64,
}

impl RecordFile for AlarmRecord {
    const TITLE: &str = "callboard alarm record, version 1";
}

/// Returns the size of the largest rejected write, unless the file is missing, corrupt or another
/// member's.
pub fn load(disk: &dyn Disk, path: &Path, member: MemberId) -> Option<u64> {
    let record = AlarmRecord::read(disk, path).ok()??;
    (record.member == member).then_some(record.rejected_bytes)
}

/// Stores that size durably, or removes the file if there is no alarm.
pub fn store(
    disk: &dyn Disk,
    path: &Path,
    member: MemberId,
    rejected_bytes: Option<u64>,
) -> Result<(), DiskError> {
    match rejected_bytes {
        Some(rejected_bytes) => AlarmRecord { member, rejected_bytes }.write(disk, path),
        None if disk.exists(path)? => {
            disk.remove(path)?;
            disk.sync_dir(path.parent().unwrap_or(path))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_any_corruption_is_noticed() {
        let golden = include_bytes!("../../tests/golden/formats/alarm-v1");
        let record = AlarmRecord { member: MemberId(1), rejected_bytes: 300 };
        assert_eq!(record.encode().as_bytes(), golden);
        assert_eq!(AlarmRecord::decode(golden), Some(record));
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(AlarmRecord::decode(&flipped), None);
            assert_eq!(AlarmRecord::decode(&golden[..bit / 8]), None);
        }
    }
}
