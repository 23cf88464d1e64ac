//! Summarizes a database, like `etcdctl snapshot status`.

use std::path::Path;

use super::{EtcdDbError, bucket, messages};
use crate::{
    storage::{bolt::Database, disk::Disk},
    types::Revision,
};

/// A summary of a database's contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseStatus {
    /// The CRC-32C of all names, keys and values, as etcd computes it.
    pub hash: u32,
    /// The revision of the last change.
    pub revision: Revision,
    /// The number of items in all buckets.
    pub items: u64,
    /// The size of all pages in bytes.
    pub bytes: u64,
}

/// Scans a whole database, using a constant amount of memory.
pub fn status(disk: &dyn Disk, path: &Path) -> Result<DatabaseStatus, EtcdDbError> {
    let database = Database::open(disk, path)?;
    let mut status = DatabaseStatus { bytes: database.size(), ..DatabaseStatus::default() };
    for name in database.buckets()? {
        status.hash = crc32c::crc32c_append(status.hash, name.as_bytes());
        database.visit::<EtcdDbError>(&name, |item| {
            status.hash = crc32c::crc32c_append(status.hash, item.key);
            status.hash = crc32c::crc32c_append(status.hash, item.value);
            status.items += 1;
            if name == bucket::KEY
                && let Some((revision, ..)) = messages::parse_row_key(item.key)
            {
                status.revision = revision;
            }
            Ok(())
        })?;
    }
    Ok(status)
}
