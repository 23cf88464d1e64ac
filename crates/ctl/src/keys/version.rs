//! Identifies the state of a set of keys.

use callboard_client::rpc::api::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

/// The state of a set of keys. It changes when one of them is deleted or written, even with the same
/// value, but not with other keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeysVersion {
    count: usize,
    mod_revision_max: i64,
}

impl KeysVersion {
    /// Returns the version of these keys.
    pub fn of<'k>(keys: impl IntoIterator<Item = &'k KeyValue>) -> KeysVersion {
        keys.into_iter().fold(KeysVersion::default(), |version, key| KeysVersion {
            count: version.count + 1,
            mod_revision_max: version.mod_revision_max.max(key.mod_revision),
        })
    }

    /// Whether one of the keys was written after `revision`.
    pub fn is_written_after(self, revision: i64) -> bool {
        self.mod_revision_max > revision
    }
}
