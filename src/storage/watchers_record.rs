//! Records the named watchers of a member, so that a deployment still waits for them after its
//! restart.

use std::{collections::BTreeSet, path::Path};

use serde::{Deserialize, Serialize};

use super::{
    disk::{Disk, DiskError},
    record_file::RecordFile,
};
use crate::{command::KeyRange, types::MemberId};

/// The file's name in the directory of the peers.
pub const FILE_NAME: &str = "watchers";

/// One loop of a named watcher.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoredName {
    pub name: String,
    pub user: String,
    /// Identifies the loop on all members.
    #[serde(rename = "fingerprint")]
    pub identity_hash: u64,
    /// The random ID of a command's process.
    pub process: Option<u64>,
}

/// Watchers, grouped by their keys.
pub type StoredNames = Vec<(Vec<KeyRange>, BTreeSet<StoredName>)>;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct WatchersRecord {
    member: MemberId,
    watchers: StoredNames,
}

impl RecordFile for WatchersRecord {
    const TITLE: &str = "callboard watchers record, version 1";
}

/// Returns the watchers. There are none if the file is missing, corrupt or another member's.
pub fn load(disk: &dyn Disk, path: &Path, member: MemberId) -> StoredNames {
    let record = WatchersRecord::read(disk, path).ok().flatten();
    record.filter(|record| record.member == member).map_or_default(|it| it.watchers)
}

/// Stores the watchers durably.
pub fn store(
    disk: &dyn Disk,
    path: &Path,
    member: MemberId,
    watchers: StoredNames,
) -> Result<(), DiskError> {
    WatchersRecord { member, watchers }.write(disk, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_any_corruption_is_noticed() {
        let golden = include_bytes!("../../tests/golden/formats/watchers-v1");
        let (name, user) = ("web-1".to_owned(), "web".to_owned());
        let name = StoredName { name, user, identity_hash: 7, process: Some(9) };
        let watchers = vec![(vec![KeyRange::of_prefix(b"/a/")], [name].into())];
        let record = WatchersRecord { member: MemberId(1), watchers };
        assert_eq!(record.encode().as_bytes(), golden);
        assert_eq!(WatchersRecord::decode(golden), Some(record));
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(WatchersRecord::decode(&flipped), None);
            assert_eq!(WatchersRecord::decode(&golden[..bit / 8]), None);
        }
    }
}
