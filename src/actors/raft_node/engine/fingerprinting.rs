//! Finds the [fingerprints](crate::storage::fingerprints) in the entries that pass through the log.

use std::mem;

use raft::eraftpb::Entry;

use super::RaftEngine;
use crate::{
    storage::fingerprints::Fingerprint,
    types::{Index, Term},
};

/// Watches the log for the first two entries of each term.
#[derive(Debug, Default)]
pub(super) struct FingerprintFinder {
    /// That of the latest entry that began a term.
    latest: Option<Fingerprint>,
    uncommitted: Vec<Fingerprint>,
    /// Those that were appended or committed since they were last taken.
    news: Vec<Fingerprint>,
}

impl FingerprintFinder {
    /// Handles entries that are appended after one of the term `previous`.
    pub(super) fn appended(&mut self, mut previous: u64, entries: &[Entry]) {
        for entry in entries {
            let before = mem::replace(&mut previous, entry.term);
            if before != entry.term {
                let found = Fingerprint {
                    position: (Term(entry.term), Index(entry.index)),
                    previous: Term(before),
                    checksum: None,
                    is_committed: false,
                };
                self.latest = Some(found);
                self.uncommitted.push(found);
                self.news.push(found);
            } else if let Some(mut found) = self.latest
                && found.position == (Term(entry.term), Index(entry.index - 1))
            {
                let data = crc32c::crc32c(&entry.data);
                found.checksum = Some(crc32c::crc32c_append(data, &entry.context));
                match self.uncommitted.iter_mut().rfind(|it| it.position == found.position) {
                    Some(pending) => *pending = found,
                    None => found.is_committed = true,
                }
                self.news.push(found);
            }
        }
    }

    /// Handles consecutive entries that have been committed.
    pub(super) fn committed(&mut self, entries: &[Entry]) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        for found in self.uncommitted.extract_if(.., |it| it.position.1.0 <= last.index) {
            let (term, index) = found.position;
            let entry = index.0.checked_sub(first.index).map(|at| &entries[at as usize]);
            if entry.is_some_and(|entry| entry.term == term.0) {
                self.news.push(Fingerprint { is_committed: true, ..found });
            }
        }
    }
}

impl RaftEngine {
    /// Returns the fingerprints that are new or newly committed. They wait for the vote like messages,
    /// because a sole voter that loses its vote uses the same term again.
    pub fn take_fingerprints(&mut self) -> Vec<Fingerprint> {
        match self.batches.hold_messages_until {
            Some(_) => Vec::new(),
            None => mem::take(&mut self.fingerprints.news),
        }
    }
}
