//! Lets a second thread create the key versions in some records before the loader reaches them. With
//! large values, a loader spends most of its time on the page faults of that new memory.

use std::{cell::RefCell, collections::VecDeque};

use super::{InlineKey, fast_path};
use crate::storage::mvcc::record::KeyRecord;

/// The versions in some records, in order. Each has the address of its key in those records, which must
/// stay in place until they are loaded.
#[derive(Default)]
pub struct PreparedVersions(RefCell<VecDeque<(usize, KeyRecord)>>);

impl PreparedVersions {
    /// Creates the versions in keys and revisions of the usual encoding. It validates nothing.
    pub fn of<'a>(records: impl Iterator<Item = &'a [u8]>) -> PreparedVersions {
        let mut versions = VecDeque::new();
        let mut add = |wire: Option<InlineKey<'_>>| {
            versions.extend(wire.map(|wire| (wire.key.as_ptr().addr(), wire.to_record())));
        };
        for record in records {
            if let Some(key) = fast_path::key(record) {
                add(key.inline);
            } else if let Some(revision) = fast_path::revision(record) {
                for change in revision.changes {
                    add(change.before.and_then(|before| before.inline));
                    add(change.after);
                }
            }
        }
        PreparedVersions(RefCell::new(versions))
    }

    /// Returns the version in `wire`, which it creates unless it is the next prepared one.
    pub(super) fn take(&self, wire: &InlineKey<'_>) -> KeyRecord {
        let address = wire.key.as_ptr().addr();
        let prepared = self.0.borrow_mut().pop_front_if(|(other, _)| *other == address);
        prepared.map_or_else(|| wire.to_record(), |(_, record)| record)
    }
}
