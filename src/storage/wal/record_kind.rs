//! The kind number and version that identify a WAL record type on disk.

use serde::{Serialize, de::DeserializeOwned};

/// A type that is the payload of one kind of record.
pub(super) trait RecordKind: Serialize + DeserializeOwned {
    /// The kind's number in the frame. Never reused for another kind.
    const KIND: u8;
    /// The version that this program writes.
    const VERSION: u8 = 1;
}
