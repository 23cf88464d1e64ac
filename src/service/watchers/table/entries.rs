//! The contents of the table of watchers, with the indexes by which a poll finds its predecessor.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::time::Instant;

use super::{Entry, POLL_GAP_MAX, Watcher};
use crate::types::Revision;

/// The most entries with a poller's name whose addresses are compared with its own.
const NAMESAKES_MAX: usize = 64;

/// The entries, and their indexes.
#[derive(Debug, Default)]
pub(super) struct Entries {
    pub last_id: u64,
    pub by_id: BTreeMap<u64, Entry>,
    /// The IDs of the entries that have ended, oldest first.
    pub absent: BTreeSet<(Instant, u64)>,
    pub absent_bytes: usize,
    pub absent_bytes_max: usize,
    /// The long polls among them, by identity hash, position and ID.
    between_polls: BTreeSet<(u64, Revision, u64)>,
    /// The open long polls, by identity hash, start and ID.
    pub polling: BTreeSet<(u64, Instant, u64)>,
    /// When the latest entry ended that was forgotten for lack of memory.
    pub forgotten: Option<Instant>,
    /// When the process began to serve, if it or another member may have served clients before.
    pub restarted: Option<Instant>,
    pub has_had_names: bool,
}

impl Entries {
    pub fn new(absent_bytes_max: usize) -> Entries {
        Entries { absent_bytes_max, ..Entries::default() }
    }

    pub fn remove(&mut self, id: u64) {
        self.end_absence(id);
        self.by_id.remove(&id);
    }

    fn end_absence(&mut self, id: u64) {
        if let Some(Entry { watcher, ended: Some(ended), .. }) = self.by_id.get(&id) {
            self.absent.remove(&(*ended, id));
            self.absent_bytes -= watcher.bytes();
            self.between_polls.remove(&watcher.poll_key());
        }
    }

    /// Adds an open request. A poll takes the entry and the memory of its predecessor, because the CPU
    /// probably still has them in its cache.
    pub fn open(&mut self, watcher: Watcher) -> Arc<Watcher> {
        let Some(entry) = self.by_id.get_mut(&watcher.id) else {
            let watcher = Arc::new(watcher);
            let entry = Entry {
                watcher: Arc::clone(&watcher),
                ended: None,
                has_response: false,
                name_shared_at: None,
            };
            self.by_id.insert(watcher.id, entry);
            return watcher;
        };
        match Arc::get_mut(&mut entry.watcher) {
            Some(previous) => *previous = watcher,
            None => entry.watcher = Arc::new(watcher),
        }
        entry.ended = None;
        entry.has_response = false;
        Arc::clone(&entry.watcher)
    }

    /// Returns the previous poll of a client, whose entry the caller must open again. Processes on one
    /// host can have the same identity hash, so the poll that ended closest to `after` is the most
    /// likely one. A named poller takes the entry of another address only if that client has closed its
    /// poll, because a client with a response may still be acting on it.
    pub fn take_previous(&mut self, poll: &Watcher, after: Option<Revision>) -> Option<&Entry> {
        let identity_hash = poll.identity_hash;
        let from_origin = |origin: u64| {
            let range =
                (identity_hash, Revision(0), 0)..=(identity_hash, Revision(u64::MAX), u64::MAX);
            let is_own = |(_, _, id): &&(u64, Revision, u64)| {
                self.by_id.get(id).is_some_and(|entry| entry.watcher.origin() == Some(origin))
            };
            let own = self.between_polls.range(range).rev().take(NAMESAKES_MAX).filter(is_own);
            let closest = own.min_by_key(|(_, position, _)| after.is_some_and(|it| *position > it));
            closest.map(|(_, _, id)| *id)
        };
        let up_to = |revision: Revision| {
            let range = (identity_hash, Revision(0), 0)..=(identity_hash, revision, u64::MAX);
            self.between_polls.range(range).next_back().map(|(_, _, id)| *id)
        };
        let origin = poll.origin();
        let own = origin.and_then(from_origin);
        let id = own.or_else(|| after.and_then(up_to)).or_else(|| up_to(Revision(u64::MAX)))?;
        let is_free = |entry: &&Entry| !entry.has_response || entry.watcher.origin() == origin;
        self.by_id.get(&id).filter(is_free)?;
        self.end_absence(id);
        self.by_id.get(&id)
    }

    /// Whether the client of this poll has just sent the next one. A client that gives up on a poll
    /// may do that before the member notices.
    pub fn has_successor(&self, poll: &Watcher, now: Instant) -> bool {
        let latest = self.polling.range(..=(poll.identity_hash, now, u64::MAX)).next_back();
        latest.is_some_and(|&(other, began, _)| {
            other == poll.identity_hash && began > poll.started && now - began < POLL_GAP_MAX
        })
    }

    /// Whether a poller at another address has a poll with the same name and keys open.
    fn has_namesake(&self, poll: &Watcher, now: Instant) -> bool {
        let Some(origin) = poll.origin() else { return false };
        let open = self.polling.range(..=(poll.identity_hash, now, u64::MAX)).rev();
        open.take_while(|(identity_hash, ..)| *identity_hash == poll.identity_hash)
            .take(NAMESAKES_MAX)
            .filter_map(|(_, _, id)| Some(&self.by_id.get(id)?.watcher))
            .any(|other| other.origin() != Some(origin) && other.abandoned().is_none())
    }

    pub fn remember(&mut self, watcher: &Watcher, now: Instant, has_response: bool) {
        let is_name_shared = has_response && self.has_namesake(watcher, now);
        let entry = self.by_id.get_mut(&watcher.id).expect("an open request has its entry");
        entry.ended = Some(now);
        entry.has_response = has_response;
        entry.name_shared_at = is_name_shared.then_some(now).or(entry.name_shared_at);
        self.absent.insert((now, watcher.id));
        self.absent_bytes += watcher.bytes();
        if watcher.interest.is_long_poll {
            self.between_polls.insert(watcher.poll_key());
        }
        while self.absent_bytes > self.absent_bytes_max
            && let Some(&(ended, id)) = self.absent.first()
        {
            self.forgotten = Some(ended);
            self.remove(id);
        }
    }
}
