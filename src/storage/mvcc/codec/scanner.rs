//! Checks the sequence of a state's records without building the state.

use serde::de::DeserializeOwned;

use super::{
    COMPACTED, CodecError, DIR, ENDED_TRIAL, HEAD, Head, KEPT_CHANGE, KEY, LEASE, REVISION, TAIL,
    TRACKING, TRIAL, Tail,
};
use crate::types::{Index, Revision, UnixNanos};

/// This much of a record has all of a tail, and the number and time of a revision.
const PREFIX_BYTES: usize = 64;
/// The header of a MessagePack array with three elements.
const ARRAY_OF_THREE: u8 = 0x93;

/// Checks that no record is missing and that the history has no gap. Does not decode keys or values,
/// so its memory does not grow with them.
#[derive(Default)]
pub struct Scanner {
    number: u64,
    /// The start of the current record, or all of the head.
    record: Vec<u8>,
    head: Option<Head>,
    tail: Option<Tail>,
    leases: u64,
    dirs: u64,
    revisions: u64,
    keys: u64,
    kept: Option<u64>,
    trials: u64,
    last_change: Option<UnixNanos>,
}

/// The position of a scanned state.
#[derive(Debug, PartialEq, Eq)]
pub struct ScannedState {
    pub applied_index: Index,
    pub revision: Revision,
    /// When that revision was proposed, if it is in the history.
    pub last_change: Option<UnixNanos>,
}

impl Scanner {
    /// Adds the next part of a record. `remaining` is the number of its bytes that follow.
    pub fn push_part(&mut self, bytes: &[u8], remaining: u64) -> Result<(), CodecError> {
        let wanted = if self.number == 0 { bytes.len() } else { PREFIX_BYTES - self.record.len() };
        self.record.extend_from_slice(&bytes[..wanted.min(bytes.len())]);
        if remaining > 0 {
            return Ok(());
        }
        match (self.record.get(1).copied(), &self.head, &self.tail) {
            (Some(HEAD), None, None) => self.head = Some(self.decode()?),
            (Some(LEASE), Some(_), None) => self.leases += 1,
            (Some(DIR), Some(_), None) => self.dirs += 1,
            (Some(COMPACTED), Some(_), None) if self.revisions == 0 => {}
            (Some(REVISION), Some(head), None) => {
                self.revisions += 1;
                self.record[0] = ARRAY_OF_THREE; // the changes are cut off
                let (_, revision, time): (u8, Revision, UnixNanos) = self.decode()?;
                if revisions_up_to(head, revision) != Some(self.revisions) {
                    return Err(self.misplaced("is not the next revision"));
                }
                self.last_change = Some(time);
            }
            (Some(KEY), Some(_), None) => self.keys += 1,
            (Some(TRACKING), Some(_), None) if self.kept.is_none() => self.kept = Some(0),
            (Some(KEPT_CHANGE), Some(_), None) if self.kept.is_some() => {
                self.kept = self.kept.map(|count| count + 1);
            }
            (Some(TRIAL | ENDED_TRIAL), Some(_), None) => self.trials += 1,
            (Some(TAIL), Some(_), None) => self.tail = Some(self.decode()?),
            _ => return Err(self.misplaced("has a kind that is not allowed there")),
        }
        self.number += 1;
        self.record.clear();
        Ok(())
    }

    /// Returns the position of the state after the last record.
    pub fn finish(self) -> Result<ScannedState, CodecError> {
        let (Some(head), Some(tail)) = (&self.head, &self.tail) else {
            return Err(CodecError::Incomplete);
        };
        let expected = [tail.leases, tail.dirs, tail.revisions, tail.keys];
        if [self.leases, self.dirs, self.revisions, self.keys] != expected
            || self.kept != tail.kept
            || self.trials != head.trials.unwrap_or(0)
        {
            return Err(self.misplaced("has counts that do not match the records"));
        }
        if revisions_up_to(head, head.revision) != Some(self.revisions) {
            return Err(self.misplaced("history has a gap"));
        }
        let Head { applied_index, revision, .. } = *head;
        Ok(ScannedState { applied_index, revision, last_change: self.last_change })
    }

    fn decode<T: DeserializeOwned>(&self) -> Result<T, CodecError> {
        rmp_serde::from_slice(&self.record)
            .map_err(|source| CodecError::Malformed { number: self.number, source })
    }

    fn misplaced(&self, what: &'static str) -> CodecError {
        CodecError::Misplaced { number: self.number, what }
    }
}

/// Returns the length of the history up to and including `revision`.
fn revisions_up_to(head: &Head, revision: Revision) -> Option<u64> {
    revision.0.checked_sub(head.compacted.0.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::TrackingChange,
        storage::{mvcc::codec, test_store::TestStore},
    };

    fn scan(records: &[Vec<u8>], part_bytes: usize) -> Result<ScannedState, CodecError> {
        let mut scanner = Scanner::default();
        for record in records {
            let mut remaining = record.len();
            for part in record.chunks(part_bytes) {
                remaining -= part.len();
                scanner.push_part(part, remaining as u64)?;
            }
        }
        scanner.finish()
    }

    #[test]
    fn every_missing_record_is_detected() {
        let (mut store, mut records) = (TestStore::new(), Vec::new());
        store.v2_set("/dir/file", 60);
        store.put("a", "1");
        store.compact(2).unwrap();
        let start = TrackingChange::Start { prefix: "b".into(), versions: 2 };
        store.state.change_tracking(&start, UnixNanos(1)).unwrap();
        let revision = store.put("b", &"v".repeat(200));
        let Ok(()) = codec::encode(&store.state, |record| {
            records.push(record.to_vec());
            Ok::<(), !>(())
        });
        let last_change = Some(UnixNanos(4_000_000_000));
        let expected = ScannedState { applied_index: Index(4), revision, last_change };
        for part_bytes in [1, 50, 1000] {
            assert_eq!(scan(&records, part_bytes).unwrap(), expected);
        }
        for at in 0..records.len() {
            let mut others = records.clone();
            let is_optional = others.remove(at)[1] == COMPACTED;
            assert_eq!(scan(&others, 1000).is_ok(), is_optional, "without record {at}");
        }
    }
}
