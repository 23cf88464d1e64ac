//! Snapshot files: the records of a state, in chunks with checksums.
//!
//! Guarantees:
//! - A file gets a snapshot's name only after it is complete and durable.
//! - A reader never returns a byte whose checksum is wrong.
//! - No snapshot that may still be needed is removed.
//!
//! The records are opaque here; `mvcc::codec` encodes them. Apart from one field, the bytes do not depend on
//! the member that wrote them, so a file can be sent to another member as it is.

mod dir;
mod encoder;
mod error;
mod footer;
mod meta;
mod name;
mod reader;
mod receiver;
mod writer;

pub use dir::{InvalidSnapshot, NewestSnapshot, SnapshotDir};
pub use error::{SnapshotDamage, SnapshotError};
pub use footer::SnapshotFooter;
pub use meta::{ConfState, SnapshotMeta};
pub use name::SnapshotName;
pub(in crate::storage) use reader::Chunk;
pub use reader::SnapshotReader;
pub use receiver::SnapshotReceiver;
pub use writer::SnapshotWriter;
