//! The table of watches and long polls.
//!
//! A long-poll client has no open request between two polls, so its entry stays for a while, and
//! its next poll for the same keys takes it over. A watch that ends with unsent changes also stays,
//! so that a client which is disconnected for not reading does not pass for one that has read.

mod entries;
mod guard;

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::SocketAddr,
    rc::Rc,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use callboard_common::{
    activity::{REGISTER_AGENT, TOP_AGENT},
    named_watchers::{AbsenceKind, NamedWatchers, RESPONSE_ABSENCE_MAX},
};
use smallvec::SmallVec;
use tokio::{sync::watch, time::Instant};

pub use self::guard::WatcherGuard;
use self::{entries::Entries, guard::Registration};
use super::{
    confirmation::Confirmation,
    named::{self, NamedRequest, Sighting},
    shared_identity::{OpenTime, Polls},
};
use crate::{
    command::KeyRange,
    service::{
        load::{clients::ClientKey, lock, slow_log::LineLimit, trace},
        progress::Progress,
    },
    types::Revision,
};

/// The agent of the dashboard. Its watches only observe, so they are not listed.
pub const DASHBOARD_AGENT: &str = "callboard-dashboard";
/// The agents whose watches consume no changes.
const OBSERVERS: [&str; 3] = [DASHBOARD_AGENT, REGISTER_AGENT, TOP_AGENT];
/// The API of a `Confirm` call. It receives no changes, so only its name is listed.
pub const CONFIRM_API: &str = "confirm";
/// How long a watcher without an open request is remembered.
pub const RETENTION: Duration = RESPONSE_ABSENCE_MAX;
/// The approximate size of an entry without its keys.
const ENTRY_BYTES: usize = 512;
/// A poll that begins within this time of the end of another continues it.
const POLL_GAP_MAX: Duration = Duration::from_secs(1);
/// The number of entries that are copied or removed each time the table is locked.
const CHUNK_ENTRIES: usize = 1024;

/// Which changes to its keys a watcher receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Selection {
    /// Puts and deletions, as far as they are set.
    Events { puts: bool, deletions: bool },
    /// The changes that a v2 watch of the first range's key reports.
    V2,
}

impl Selection {
    /// All changes.
    pub const ALL: Selection = Selection::Events { puts: true, deletions: true };
}

/// What a watcher waits for.
#[derive(Clone, Debug, Hash)]
pub struct Interest {
    /// The name of the API.
    pub api: &'static str,
    /// Whether the response ends with the first change.
    pub is_long_poll: bool,
    /// The keys.
    pub ranges: SmallVec<KeyRange, 1>,
    /// The changes to them.
    pub selection: Selection,
}

/// A watch, or one long poll.
#[derive(Debug)]
pub struct Watcher {
    /// Identifies it on this member. A poll inherits it from the previous one.
    pub id: u64,
    /// A hash of the client or its name, and of the interest. It is the same on all members.
    pub identity_hash: u64,
    /// Like `identity_hash`, but the same for all processes that share a name.
    pub name_identity_hash: u64,
    pub client: Arc<ClientKey>,
    /// See [`trace::Figures::process`].
    pub process: Option<u64>,
    /// The source address of the connection.
    pub remote: Option<SocketAddr>,
    /// What it waits for.
    pub interest: Interest,
    /// `None` unless it has a name.
    pub confirmation: Option<Box<Confirmation>>,
    /// The revision up to which the state that its request names is known to be current.
    known: Progress,
    /// The last revision that an earlier request to this member has confirmed.
    applied: Option<Revision>,
    /// When the watch or the first poll began.
    pub created: Instant,
    /// Since when the client has had a request open without interruption.
    pub present_since: Instant,
    /// The beginning and the end of the previous such period.
    pub earlier_presence: Option<(Instant, Instant)>,
    /// The time for which its earlier polls were open.
    pub earlier_polls: OpenTime,
    /// When this request began.
    pub started: Instant,
    /// The revision after which it asked for changes.
    pub start: Revision,
    progress: Arc<Progress>,
    /// The progress that it shares with other watchers, which spares each event a write for each.
    shared: Mutex<Option<Arc<Progress>>>,
    /// Whether it has read the history and waits for new changes.
    is_live: AtomicBool,
    /// Whether the poll has a response, or the client has canceled the watch.
    is_complete: AtomicBool,
    /// Whether its transport is waiting to send. `None` for a long poll, which is then not live.
    is_blocked: Option<Arc<AtomicBool>>,
    half_closed: Arc<OnceLock<Instant>>,
}

impl Watcher {
    /// Returns the revision up to which all changes have been written to the connection.
    pub fn sent(&self) -> Revision {
        self.furthest(Progress::sent)
    }

    /// Returns the revision that its confirmation is for. `None` if it has none, or if the state that
    /// it names is unknown.
    pub fn confirmed(&self) -> Option<Revision> {
        self.confirmation.as_ref().filter(|it| it.has_state)?;
        let shared = lock(&self.shared).as_deref().map(Progress::sent);
        Some(self.known.sent().max(shared.unwrap_or_default())).filter(|it| it.0 > 0)
    }

    /// Whether this is no poll, but a client's notice that it exits.
    pub fn is_stop(&self) -> bool {
        self.confirmation.as_ref().is_some_and(|confirmation| confirmation.is_stop)
    }

    /// Returns a hash of where a named poller is. `None` for a command, which names its process.
    pub fn origin(&self) -> Option<u64> {
        self.confirmation.as_ref().filter(|it| it.process.is_none() && !it.is_stop)?;
        let ClientKey { address, forwarded_for, .. } = &*self.client;
        let mut hasher = DefaultHasher::new();
        // One client may come through several proxies.
        (address.filter(|_| forwarded_for.is_empty()), forwarded_for).hash(&mut hasher);
        Some(hasher.finish())
    }

    fn rejection(&self) -> Option<&str> {
        self.confirmation.as_ref()?.rejection.as_deref()
    }

    /// Whether no change is known to be waiting for the client.
    pub fn is_idle(&self) -> bool {
        self.is_live.load(Relaxed)
            && !self.is_blocked.as_ref().is_some_and(|is_blocked| is_blocked.load(Relaxed))
            && self.furthest(Progress::queued) <= self.sent()
    }

    /// Returns the time for which its polls were open, if the current one lasts until `end`.
    pub fn open_time(&self, end: Instant) -> OpenTime {
        self.earlier_polls.with(self.started, end)
    }

    /// Returns when the client gave up on this long poll. The poll stays open a moment longer, by
    /// which time the client can be polling another member.
    fn abandoned(&self) -> Option<Instant> {
        self.half_closed
            .get()
            .filter(|_| self.interest.is_long_poll)
            .map(|at| self.started.max(*at))
    }

    fn furthest(&self, position: fn(&Progress) -> Revision) -> Revision {
        let shared = lock(&self.shared).as_deref().map(position);
        position(&self.progress).max(shared.unwrap_or_default())
    }

    fn bytes(&self) -> usize {
        let keys = self.interest.ranges.iter().map(|keys| keys.key.len() + keys.range_end.len());
        let more_ranges = self.interest.ranges.len().saturating_sub(1) * size_of::<KeyRange>();
        let text = self.confirmation.as_deref().map_or(0, Confirmation::bytes);
        ENTRY_BYTES + keys.sum::<usize>() + more_ranges + text
    }

    /// Returns its key in the index of the polls that have ended.
    fn poll_key(&self) -> (u64, Revision, u64) {
        (self.identity_hash, self.progress.queued(), self.id)
    }
}

/// A watcher in the table.
#[derive(Clone, Debug)]
pub struct Entry {
    pub watcher: Arc<Watcher>,
    /// When its request ended, if it has.
    pub ended: Option<Instant>,
    /// Whether the member has ended the request with a response, rather than the client by closing it.
    has_response: bool,
    /// When a named poller last got a response while another address had a poll with its name open.
    name_shared_at: Option<Instant>,
}

impl Entry {
    /// Whether a poller at another address has recently had a poll with the same name open.
    pub fn is_name_shared(&self, now: Instant) -> bool {
        self.name_shared_at.is_some_and(|at| now - at < RETENTION)
    }

    /// Describes its long polls.
    pub fn polls(&self, now: Instant) -> Polls {
        let watcher = &self.watcher;
        let open_seconds = watcher.open_time(self.ended.unwrap_or(now)).seconds_at(now);
        Polls::new(open_seconds, now - watcher.created, watcher.present_since > watcher.created)
    }

    /// Whether a named watcher has a change that it has not reported on. A rejection in a `Confirm`
    /// call stands until the next verdict.
    pub fn is_busy(&self) -> bool {
        let watcher = &self.watcher;
        let is_acting = |confirmation: &Confirmation| {
            confirmation.rejection.is_none()
                && confirmation.process.as_ref().is_some_and(|process| process.is_busy)
        };
        watcher.confirmed().is_none_or(|confirmed| watcher.progress.queued() > confirmed)
            || watcher.confirmation.as_deref().is_some_and(is_acting)
    }

    /// Describes the request, if it has a name.
    pub fn sighting(&self, now: Instant) -> Option<Sighting<'_>> {
        let watcher = &self.watcher;
        let kind = if self.has_response { AbsenceKind::BetweenPolls } else { AbsenceKind::Closed };
        let origin = watcher.origin();
        Some(Sighting {
            confirmation: watcher.confirmation.as_ref()?,
            user: &watcher.client.user,
            identity_hash: watcher.name_identity_hash,
            origin,
            polls: origin.map(|_| self.polls(now)),
            is_name_shared: self.is_name_shared(now),
            applied: watcher.applied,
            started: now - watcher.started,
            created: now - watcher.created,
            present_since: now - watcher.present_since,
            earlier_presence: watcher.earlier_presence.map(|(from, to)| (now - from, now - to)),
            ended: self.ended.map(|ended| (kind, now - ended)),
        })
    }
}

/// The watchers of a member.
#[derive(Debug)]
pub struct WatcherTable {
    entries: Mutex<Entries>,
    rejection_lines: LineLimit,
    name_changes: watch::Sender<u64>,
}

impl WatcherTable {
    /// Creates a table that keeps `absent_bytes_max` of watchers without an open request.
    pub fn new(absent_bytes_max: usize) -> WatcherTable {
        let entries = Mutex::new(Entries::new(absent_bytes_max));
        WatcherTable {
            entries,
            rejection_lines: LineLimit::default(),
            name_changes: <_>::default(),
        }
    }

    /// Adds a watcher of the current request, which needs the changes after revision `after`. If
    /// the client has named no revision, it continues from its previous poll, or else from `start`.
    pub fn register(
        self: &Arc<Self>,
        interest: Interest,
        after: Option<Revision>,
        start: Revision,
    ) -> WatcherGuard {
        self.register_named(interest, after, start, None)
    }

    /// Like [`register`](Self::register), for a request that may have a name.
    pub fn register_named(
        self: &Arc<Self>,
        interest: Interest,
        after: Option<Revision>,
        start: Revision,
        confirmation: Option<Box<Confirmation>>,
    ) -> WatcherGuard {
        let is_long_poll = interest.is_long_poll;
        let request = trace::with(|it| {
            (
                it.add_watcher(!is_long_poll),
                it.process,
                it.client.clone(),
                Rc::clone(&it.connection),
            )
        });
        let Some((is_blocked, process, client, connection)) = request else {
            return WatcherGuard(None);
        };
        if OBSERVERS.iter().any(|agent| client.key.agent.starts_with(agent.as_bytes())) {
            return WatcherGuard(None);
        }
        let mut hasher = client.hasher.clone();
        if let Some(confirmation) = &confirmation {
            hasher = DefaultHasher::new();
            (&client.key.user, &confirmation.name).hash(&mut hasher);
        }
        // A `Confirm` call has all keys of its watcher, so it replaces one with other keys.
        if interest.api != CONFIRM_API {
            interest.hash(&mut hasher);
        }
        let name_identity_hash = hasher.finish();
        if let Some(process) = confirmation.as_ref().and_then(|it| it.process.as_ref()) {
            process.id.hash(&mut hasher);
        }
        // The notice of an exit must not replace the poll of another client with the same name.
        if confirmation.as_ref().is_some_and(|it| it.is_stop) {
            hasher.write_u8(0);
        }
        let (identity_hash, now) = (hasher.finish(), Instant::now());
        let mut entries = lock(&self.entries);
        entries.last_id += 1;
        entries.has_had_names |= confirmation.is_some();
        let mut watcher = Watcher {
            id: entries.last_id,
            identity_hash,
            name_identity_hash,
            client: Arc::clone(&client.key),
            process,
            remote: connection.remote,
            interest,
            confirmation,
            known: Progress::default(),
            applied: None,
            created: now,
            present_since: now,
            earlier_presence: None,
            earlier_polls: OpenTime::none(now),
            started: now,
            start: after.unwrap_or(start),
            progress: Arc::default(),
            shared: Mutex::default(),
            is_live: AtomicBool::new(false),
            is_complete: AtomicBool::new(false),
            is_blocked,
            half_closed: Arc::clone(&connection.half_closed),
        };
        let (mut position, mut is_repeated, mut is_continued) = (after, false, false);
        if is_long_poll {
            if let Some(entry) = entries.take_previous(&watcher, after) {
                let &Entry { watcher: ref previous, ended, has_response, .. } = entry;
                (watcher.id, watcher.created) = (previous.id, previous.created);
                is_repeated = previous.rejection() == watcher.rejection();
                let confirmed = previous.confirmed().filter(|_| previous.rejection().is_none());
                watcher.applied = confirmed.or(previous.applied);
                watcher.earlier_polls = previous.open_time(ended.unwrap_or(now));
                // A client that knows a later revision has been to another member.
                let has_stayed = after.is_none_or(|after| after <= previous.progress.queued());
                if has_stayed && ended.is_some_and(|ended| now - ended < POLL_GAP_MAX) {
                    is_continued = has_response;
                    watcher.present_since = previous.present_since;
                    watcher.earlier_presence = previous.earlier_presence;
                } else {
                    watcher.earlier_presence = Some((previous.present_since, ended.unwrap_or(now)));
                }
                let has_advanced = previous.sent() > previous.start || previous.start <= start;
                position = position.or(has_advanced.then(|| previous.sent()));
            }
            entries.polling.insert((identity_hash, now, watcher.id));
        }
        watcher.progress.advance(position.unwrap_or(start));
        let watcher = entries.open(watcher);
        drop(entries);
        if watcher.confirmation.as_ref().is_some_and(|it| !is_continued || it.exit().is_some()) {
            self.announce_names();
        }
        client.counters.watches.fetch_add(1, Relaxed);
        WatcherGuard(Some(Registration {
            table: Arc::clone(self),
            counters: Arc::clone(&client.counters),
            is_unlogged: AtomicBool::new(!is_repeated),
            watcher,
        }))
    }

    /// Calls `visit` for each entry, without holding the lock.
    pub fn for_each(&self, mut visit: impl FnMut(Entry)) {
        let mut next = 0;
        loop {
            let chunk: Vec<Entry> = {
                let entries = lock(&self.entries);
                entries.by_id.range(next..).take(CHUNK_ENTRIES).map(|(_, it)| it.clone()).collect()
            };
            let Some(last) = chunk.last() else { return };
            next = last.watcher.id + 1;
            for entry in chunk {
                let abandoned = entry.watcher.abandoned().filter(|_| entry.ended.is_none());
                if abandoned.is_none()
                    || !lock(&self.entries).has_successor(&entry.watcher, Instant::now())
                {
                    visit(Entry { ended: entry.ended.or(abandoned), ..entry });
                }
            }
        }
    }

    /// Returns a number that increases whenever a named watcher may have arrived or left.
    pub fn name_changes(&self) -> watch::Receiver<u64> {
        self.name_changes.subscribe()
    }

    fn announce_names(&self) {
        self.name_changes.send_modify(|version| *version += 1);
    }

    /// Counts the named watchers for the metrics. This needs no history, because a change ends a watcher's
    /// request.
    pub fn count_named(&self) -> NamedWatchers {
        let (now, mut requests) = (Instant::now(), Vec::new());
        if self.has_had_names() {
            self.for_each(|entry| {
                let judge = |sighting| NamedRequest::new(sighting, !entry.is_busy(), None);
                requests.extend(entry.sighting(now).map(judge));
            });
        }
        named::combine(requests, 0, Duration::ZERO)
    }

    /// Whether any watcher has had a name.
    pub fn has_had_names(&self) -> bool {
        lock(&self.entries).has_had_names
    }

    /// Whether a watcher that should still be listed has been forgotten for lack of memory.
    pub fn is_incomplete(&self, now: Instant) -> bool {
        lock(&self.entries).forgotten.is_some_and(|ended| now - ended < RETENTION)
    }

    /// Records that an earlier process may have known of watchers without an open request.
    pub fn record_restart(&self) {
        lock(&self.entries).restarted = Some(Instant::now());
    }

    /// Returns the time for which an earlier process would still have listed such watchers.
    pub fn restart_remainder(&self, now: Instant) -> Duration {
        let restarted = lock(&self.entries).restarted;
        restarted.map_or(Duration::ZERO, |restarted| RETENTION.saturating_sub(now - restarted))
    }

    /// Removes some of the entries that have been absent for [`RETENTION`]. Returns whether there
    /// may be more.
    pub fn expire(&self, now: Instant) -> bool {
        let mut entries = lock(&self.entries);
        for _ in 0..CHUNK_ENTRIES {
            match entries.absent.first() {
                Some(&(ended, id)) if now - ended >= RETENTION => entries.remove(id),
                _ => return false,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests;
