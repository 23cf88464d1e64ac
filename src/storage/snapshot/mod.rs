//! Snapshot files, which store the records of a state in checksummed chunks.
//!
//! Guarantees:
//! - A file is renamed to its final name only after it is complete and durable.
//! - A reader never returns a whole record that fails its checksum.
//! - A snapshot that may still be needed is never removed.
//!
//! Records are opaque to this module; `mvcc::codec` encodes them. Except for one field, the
//! contents do not depend on which member wrote them, so a file can be sent to another member
//! unchanged.

mod dir;

mod error;
mod footer;
mod meta;
mod name;
mod reader;
mod receiver;
mod writer;

pub use dir::{InvalidSnapshot, NewestSnapshot, SnapshotDir};
pub use error::{SnapshotCorruption, SnapshotError};
pub use footer::SnapshotFooter;
pub use meta::{ConfState, SnapshotMeta};
pub use name::SnapshotName;
pub(in crate::storage) use reader::Chunk;
pub use reader::SnapshotReader;
pub use receiver::SnapshotReceiver;
pub use writer::SnapshotWriter;
