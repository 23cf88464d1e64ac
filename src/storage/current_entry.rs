//! Records which log entry a thread is applying, so that a panic hook can name it.
//!
//! Release builds abort on a panic, so no caller could add this context afterward. Only panic hooks
//! read the record; the state never depends on it.

use std::{cell::Cell, fmt};

use crate::{
    command::{Command, Proposal},
    types::{Index, Revision, Term},
};

thread_local! {
    static CURRENT: Cell<Option<CurrentEntry>> = const { Cell::new(None) };
}

/// Identifies an entry that is being applied. It has no keys, values or user names.
#[derive(Clone, Copy, Debug)]
pub struct CurrentEntry {
    pub index: Index,
    pub term: Term,
    /// The revision before the entry.
    pub revision: Revision,
    /// See [`Command::kind`].
    pub kind: &'static str,
}

/// Puts the previous record back when it is dropped.
#[must_use]
pub struct CurrentEntryGuard(Option<CurrentEntry>);

impl CurrentEntry {
    /// Records an entry as the current one of this thread, until the guard is dropped.
    #[inline]
    pub fn enter(
        index: Index,
        term: Term,
        revision: Revision,
        proposal: Option<&Proposal>,
    ) -> CurrentEntryGuard {
        let kind = proposal.map_or(Command::EMPTY_KIND, |proposal| proposal.command.kind());
        CurrentEntryGuard(CURRENT.replace(Some(CurrentEntry { index, term, revision, kind })))
    }

    /// Returns the entry that this thread is applying.
    pub fn get() -> Option<CurrentEntry> {
        CURRENT.get()
    }
}

impl Drop for CurrentEntryGuard {
    #[inline]
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

impl fmt::Display for CurrentEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CurrentEntry { index, term, revision, kind } = self;
        write!(f, "index {index}, term {term}, revision {revision}, command \"{kind}\"")
    }
}
