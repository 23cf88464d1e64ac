//! Changes to the set of keys whose versions outlast compaction.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A request of `callboard track`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrackingChange {
    /// Tracks the keys with this prefix, or changes the number of their versions.
    Start { prefix: Bytes, versions: u64 },
    /// Stops tracking a prefix, and discards the versions that no other prefix keeps.
    Stop { prefix: Bytes },
    /// Erases the earlier values of a key.
    Purge { key: Bytes },
    /// Sets the size limit for the versions of all prefixes.
    Limit { bytes: u64 },
}
