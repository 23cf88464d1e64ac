//! A follower's view of the backup. It checks that the leader's files arrive in this member's
//! destination and have this member's key, so that a misconfiguration is found before a leader
//! change splits the backup. It needs no cooperation from the leader.

use std::time::Duration;

use super::contract::{Job, Observation, Role};
use crate::{
    storage::backup::{FileName, Listing},
    types::Index,
};

/// What a follower has seen in the destination.
#[derive(Debug, Default)]
pub(super) struct Observer {
    newest: Option<FileName>,
    /// The last file whose key was checked.
    key_checked: Option<FileName>,
    /// Since when the next file has been due.
    waiting_since: Option<Duration>,
    /// Whether that file was still missing after the tolerated delay.
    is_overdue: bool,
}

impl Observer {
    /// Starts or stops waiting for the next file.
    pub(super) fn observe(&mut self, now: &Observation) {
        let is_behind = self.newest.is_none_or(|file| file.last < now.state.applied_index);
        if is_behind && now.role == Role::Follower {
            self.waiting_since.get_or_insert(now.uptime);
        } else {
            (self.waiting_since, self.is_overdue) = (None, false);
        }
    }

    /// Returns when the next file becomes overdue, unless it already is.
    pub(super) fn deadline(&self, tolerance: Duration) -> Option<Duration> {
        self.waiting_since.filter(|_| !self.is_overdue).map(|since| since + tolerance)
    }

    /// Returns since when the next file has been due, if it is overdue.
    pub(super) fn behind_since(&self) -> Option<Duration> {
        self.waiting_since.filter(|_| self.is_overdue)
    }

    /// Returns the file whose key has to be checked. A key can change only with the leader.
    pub(super) fn unchecked_file(&self) -> Option<FileName> {
        let writer = |file: FileName| (file.generation, file.term);
        self.newest.filter(|file| self.key_checked.map(writer) != Some(writer(*file)))
    }

    /// Returns the next check. Only the first one lists all files.
    pub(super) fn next_job(&self) -> Job {
        match (self.unchecked_file(), self.newest) {
            (Some(file), _) => Job::CheckKey(file),
            (None, Some(file)) if self.waiting_since.is_none() => Job::Probe(vec![file]),
            (None, newest) => Job::List(newest.map_or(Index(0), |file| file.last)),
        }
    }

    /// Handles a listing that was requested at `started`.
    pub(super) fn listed(&mut self, listing: &Listing, started: Duration, tolerance: Duration) {
        let newest = listing.catalog.files.last().copied();
        if newest > self.newest {
            (self.waiting_since, self.is_overdue) = (None, false);
        } else if self.deadline(tolerance).is_some_and(|deadline| started >= deadline) {
            self.is_overdue = true;
        }
        self.newest = newest;
    }

    /// Handles the result of a key check.
    pub(super) fn checked_key(&mut self, file: FileName) {
        self.key_checked = Some(file);
    }

    /// Forgets the newest file, which has disappeared or cannot be read.
    pub(super) fn forget(&mut self) {
        self.newest = None;
    }
}
