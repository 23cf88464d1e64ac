//! Keeps the JSON of the newest events. Under steady writes, the pollers of a folder ask for batches
//! that overlap but are rarely the same, and each would encode every event again.

use std::{cell::RefCell, collections::BTreeMap};

use super::params::ValueFormat;
use crate::types::Revision;

/// The memory of a worker thread's events.
const BYTES_MAX: usize = 2 << 20;
/// The memory of an entry besides its JSON.
const ENTRY_BYTES: usize = 96;

/// The revision, the position in its changes, and the format.
type EventKey = (Revision, usize, ValueFormat);

thread_local! {
    /// A worker thread serves only one member.
    pub(super) static RECENT_EVENTS: RefCell<RecentEvents> = RefCell::default();
}

#[derive(Default)]
pub(super) struct RecentEvents {
    events: BTreeMap<EventKey, Box<[u8]>>,
    bytes: usize,
}

impl RecentEvents {
    /// Appends an event, which `encode` appends if it is not known.
    pub fn push(&mut self, out: &mut Vec<u8>, key: EventKey, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(json) = self.events.get(&key) {
            return out.extend_from_slice(json);
        }
        let start = out.len();
        encode(out);
        let bytes = out.len() - start + ENTRY_BYTES;
        while self.bytes + bytes > BYTES_MAX {
            let Some(older) = self.events.first_entry().filter(|it| *it.key() < key) else {
                return;
            };
            self.bytes -= older.remove().len() + ENTRY_BYTES;
        }
        self.bytes += bytes;
        self.events.insert(key, out[start..].into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_events_that_fit_are_encoded_once() {
        let (mut recent, mut encoded) = (RecentEvents::default(), Vec::new());
        for revision in [1, 2, 1, 3, 1, 2, 3] {
            let (json, mut out) = (vec![revision; BYTES_MAX / 3], vec![0]);
            recent.push(&mut out, (Revision(revision.into()), 0, ValueFormat::Text), |out| {
                encoded.push(revision);
                out.extend_from_slice(&json);
            });
            assert!(out[1..] == json);
        }
        assert_eq!(encoded, [1, 2, 3, 1]);
    }
}
