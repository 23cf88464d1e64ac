//! The kind number and version that identify a WAL record type on disk.

use serde::{Serialize, de::DeserializeOwned};

/// The payload type of one record kind.
pub(super) trait RecordKind: Serialize + DeserializeOwned {
    /// The kind number stored in the frame. Never reused for another kind.
    const KIND: u8;
    /// The version that this binary writes.
    const VERSION: u8 = 1;
}
