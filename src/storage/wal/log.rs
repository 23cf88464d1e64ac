//! The log that Raft needs after a restart: the entries after a snapshot, and the hard state.

use super::{Entry, HardState, Record};
use crate::types::{Index, Term};

/// The entries after a snapshot and the hard state, collected from a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The index of the snapshot's last entry; 0 without a snapshot.
    pub from: Index,
    pub from_term: Term,
    /// The entries after the snapshot, without gaps.
    pub entries: Vec<Entry>,
    /// The hard state. Its commit index and term are at least those of the snapshot.
    pub hard_state: HardState,
    /// The term of the log entry at `from`, if the log contains it.
    term_at_from: Option<Term>,
}

impl RecoveredLog {
    /// Returns an empty log that follows a snapshot.
    pub(super) fn new(from: Index, from_term: Term, hard_state: HardState) -> RecoveredLog {
        RecoveredLog { from, from_term, entries: Vec::new(), hard_state, term_at_from: None }
    }

    /// Adds the next replayed record. The replay has already checked that the entries are
    /// contiguous.
    pub(super) fn apply(&mut self, record: Record) {
        match record {
            Record::Entry(entry) => {
                let keep_len = entry.index.0.saturating_sub(self.from.0 + 1) as usize;
                self.entries.truncate(keep_len);
                if entry.index > self.from {
                    self.entries.push(entry);
                } else {
                    let is_at_snapshot = entry.index == self.from;
                    self.term_at_from = is_at_snapshot.then_some(entry.term);
                }
            }
            Record::HardState(hard_state) => self.hard_state = hard_state,
            Record::SnapshotMark(mark) => {
                if mark.installed {
                    self.entries.clear();
                    self.term_at_from = (mark.index == self.from).then_some(mark.term);
                }
            }
        }
    }

    /// Discards the log if it conflicts with the snapshot. This happens after a crash between
    /// installing a snapshot and writing its mark, which leaves the superseded log on disk.
    pub(super) fn reconcile_with_snapshot(&mut self) {
        if self.term_at_from.take().is_some_and(|term| term != self.from_term) {
            self.entries.clear();
        }
        raise_hard_state(&mut self.hard_state, self.from, self.from_term);
    }
}

/// Advances a hard state to the index and term of a snapshot. The vote is reset, because no vote
/// can have been sent in a term that was never written to the log.
pub(super) fn raise_hard_state(hard_state: &mut HardState, from: Index, from_term: Term) {
    hard_state.commit = hard_state.commit.max(from);
    if hard_state.term < from_term {
        *hard_state =
            HardState { term: from_term, commit: hard_state.commit, ..HardState::default() };
    }
}
