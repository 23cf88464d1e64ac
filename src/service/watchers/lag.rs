//! Decides which watchers are behind: those for which the history has a change that they should
//! receive and have not been sent. A watcher of quiet keys is therefore current however old its
//! last event is, and sending an event needs no bookkeeping for other watchers.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
    sync::Arc,
    time::Duration,
};

use callboard_common::activity::{ClientName, SHARED_POLL_AGENT, WatcherState, WatcherStatus};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    distinct::{LookalikeCollector, Lookalikes},
    named::NamedRequest,
    shared_identity::Polls,
    table::{CONFIRM_API, Entry, Interest, RETENTION, Selection, WatcherTable},
};
use crate::{
    command::KeyRange,
    service::load::key_text,
    storage::mvcc::{
        State,
        watch::{below, is_tree_key},
    },
    types::Revision,
};

/// The maximum number of keys that one report compares with watchers' ranges.
const STEPS_MAX: usize = 100_000_000;

/// The maximum number of reasons in a member's part of a report.
const REASONS_MAX: usize = 1000;

/// How far apart the moments may be at which two members compute their parts of a report.
const SKEW_SECONDS: f64 = 0.2;

/// There are so many different ranges and keys that the report would take too long.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("too many watched ranges and changed keys; use a longer prefix")]
pub struct TooExpensive;

/// The position of a watcher in the list: whether it is current, its member's ID, and its own ID.
pub type Position = (bool, u64, u64);

/// Selects watchers, and the changes that they should have been sent.
#[derive(Clone, Debug)]
pub struct LagQuery {
    pub keys: KeyRange,
    /// Later changes are ignored.
    pub revision: Revision,
    /// If set, only watchers with a change after this revision are included. All named watchers are,
    /// but only those count as rejecting.
    pub changed_after: Option<Revision>,
    /// Watches that ended within this time are included if they are behind. Unless it is zero, a named
    /// watcher that has been absent for longer is pending instead of having applied the change.
    pub disconnected_within: Duration,
    /// The position after which the page begins.
    pub after: Option<Position>,
    /// The maximum number of watchers on the page.
    pub limit: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MemberWatchers {
    /// The first watchers after the query's position, in order.
    pub page: Vec<WatcherStatus>,
    /// The number of watchers.
    pub total: usize,
    /// How many of them are behind.
    pub behind: usize,
    /// The watchers that have no open request.
    pub absent: Vec<Absence>,
    /// For each identity hash, the last watcher with it that has arrived. Omitted if that was
    /// before all absences.
    pub arrivals: BTreeMap<u64, Arrival>,
    /// Whether watchers have been forgotten for lack of memory.
    pub is_incomplete: bool,
    /// The time for which watchers from before the member's restart may still be missing.
    pub restart_seconds_left: u64,
    /// Whether a proxy has sent one of the polls for several clients. Only the first page says so.
    #[serde(default)] // 0.10.0 does not send it
    pub has_shared_polls: bool,
    /// The long polls, by identity hash.
    pub polls: BTreeMap<u64, Polls>,
    /// The process of each open watch that names one.
    pub processes: Vec<u64>,
    /// The watchers that name no process.
    #[serde(default)] // 0.10.0 does not send it
    pub lookalikes: Option<Vec<Lookalikes>>,
    /// The requests of named watchers.
    pub named: Vec<NamedRequest>,
}

/// A watcher that may continue an [`Absence`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Arrival {
    /// The time since it arrived.
    pub seconds: f64,
    /// The revision that it has been sent.
    pub sent: u64,
    pub is_open: bool,
}

/// A watcher without an open request. Its client may have continued on another member.
#[derive(Debug, Serialize, Deserialize)]
pub struct Absence {
    /// The watcher's ID.
    pub id: u64,
    /// The hash of its client and its keys.
    #[serde(rename = "fingerprint")]
    pub identity_hash: u64,
    /// The time since its request ended.
    pub seconds: f64,
    /// The revision that it has been sent.
    pub sent: u64,
    pub is_long_poll: bool,
    pub is_behind: bool,
}

impl Absence {
    /// Whether `arrival` is the same client's next request.
    pub fn is_continued_by(&self, arrival: &Arrival) -> bool {
        let is_further = arrival.sent > self.sent || arrival.is_open;
        let skew = if is_further { SKEW_SECONDS } else { 0.0 };
        arrival.sent >= self.sent && arrival.seconds < self.seconds + skew
    }
}

/// Returns a revision up to `revision` that includes all changes to `keys` until then. A member
/// that lags only in other keys has reached it.
pub fn last_change(state: &State, keys: &KeyRange, revision: Revision) -> Revision {
    if revision > state.revision {
        return revision;
    }
    let records = state.history_from(Revision(0)).take_while(|it| it.revision <= revision);
    let changing = records.filter(|it| it.changes.iter().any(|it| keys.contains(it.key())));
    changing.last().map_or(state.compacted.min(revision), |record| record.revision)
}

/// Lists the watchers of the member with the ID `member`. `current` returns its state.
pub fn report(
    table: &WatcherTable,
    current: impl FnOnce() -> Arc<State>,
    member: u64,
    query: &LagQuery,
) -> Result<MemberWatchers, TooExpensive> {
    let (now, mut entries, mut named) = (Instant::now(), Vec::new(), Vec::new());
    table.for_each(|entry| {
        let Entry { watcher, ended, .. } = &entry;
        let retention =
            if watcher.interest.is_long_poll { RETENTION } else { query.disconnected_within };
        if ended.is_none_or(|ended| now - ended < retention)
            && watches(&watcher.interest, &query.keys)
        {
            // In this order, a change that is sent in between cannot make it look idle and behind.
            let is_idle = watcher.is_idle();
            if watcher.confirmation.is_some() {
                named.push((is_idle, watcher.confirmed(), entry.clone()));
            }
            if watcher.interest.api != CONFIRM_API && !watcher.is_stop() {
                entries.push((is_idle, watcher.sent(), entry));
            }
        }
    });
    remove_earlier_addresses(&mut entries, now);
    let state = &*current(); // now, so that it is as new as the start of every valid watcher
    let confirmed = named.iter().filter_map(|(_, confirmed, _)| *confirmed);
    let sent = entries.iter().map(|(_, sent, _)| *sent);
    let oldest = sent.chain(confirmed).chain(query.changed_after).min();
    let mut changes = Changes::new(state, query, oldest.unwrap_or(query.revision));
    let mut report = MemberWatchers {
        is_incomplete: table.is_incomplete(now),
        restart_seconds_left: table.restart_remainder(now).as_secs_f64().ceil() as u64,
        named: named_requests(&named, &mut changes, now)?,
        ..MemberWatchers::default()
    };
    let mut listed = Vec::new();
    let mut lookalikes = LookalikeCollector::default();
    for (is_idle, sent, entry) in &entries {
        let Entry { watcher, ended, .. } = entry;
        let is_behind = watcher.start > state.revision
            || changes.is_behind(&watcher.interest, *sent, *is_idle)?;
        let is_affected = match query.changed_after {
            Some(after) => is_behind || changes.latest(&watcher.interest)? > after,
            None => true,
        };
        let is_long_poll = watcher.interest.is_long_poll;
        if !is_affected || (ended.is_some() && !is_long_poll && !is_behind) {
            continue;
        }
        report.total += 1;
        // A deployment skips all pages, because it needs only the named watchers, which never share.
        report.has_shared_polls |=
            query.after.is_none() && watcher.client.agent == SHARED_POLL_AGENT.as_bytes();
        report.processes.extend(watcher.process.filter(|_| ended.is_none()));
        lookalikes.add(entry, now);
        report.behind += usize::from(is_behind);
        let (id, identity_hash) = (watcher.id, watcher.identity_hash);
        if is_long_poll {
            report.polls.entry(identity_hash).or_default().add(entry.polls(now));
        }
        if let Some(ended) = ended {
            let seconds = (now - *ended).as_secs_f64();
            report.absent.push(Absence {
                id,
                identity_hash,
                seconds,
                sent: sent.0,
                is_long_poll,
                is_behind,
            });
        }
        if now - watcher.present_since < RETENTION {
            let seconds = (now - watcher.present_since).as_secs_f64();
            let arrival = Arrival { seconds, sent: sent.0, is_open: ended.is_none() };
            let latest = report.arrivals.entry(identity_hash).or_insert(arrival);
            if seconds < latest.seconds {
                *latest = arrival;
            }
        }
        let position = (!is_behind, member, id);
        if query.after.is_none_or(|after| position > after) {
            listed.push((position, *sent, entry));
        }
    }
    report.lookalikes = Some(lookalikes.finish(Duration::from_secs_f64(SKEW_SECONDS)));
    listed.sort_by_key(|(position, ..)| *position);
    let page = listed.into_iter().take(query.limit);
    let page = page.map(|((is_current, ..), sent, entry)| {
        let status = status(entry, &query.keys, sent, !is_current, now);
        if entry.watcher.start > state.revision {
            WatcherStatus { state: WatcherState::Ahead, ..status }
        } else {
            status
        }
    });
    report.page = page.collect();
    Ok(report)
}

/// Removes the entries that a named poller has left behind when its address changed. If several pollers
/// share the name, each address is one of them.
fn remove_earlier_addresses(entries: &mut Vec<(bool, Revision, Entry)>, now: Instant) {
    let (mut latest, mut shared) = (BTreeMap::new(), BTreeSet::new());
    for (_, _, entry) in entries.iter() {
        let Some(origin) = entry.watcher.origin() else { continue };
        let poll = (entry.watcher.started, origin);
        let known = latest.entry(entry.watcher.identity_hash).or_insert(poll);
        *known = poll.max(*known);
        shared.extend(entry.is_name_shared(now).then_some(entry.watcher.identity_hash));
    }
    entries.retain(|(_, _, Entry { watcher, ended, .. })| {
        let is_followed = latest.get(&watcher.identity_hash).is_some_and(|&(started, origin)| {
            watcher.origin() != Some(origin) && ended.is_some_and(|ended| ended <= started)
        });
        !is_followed || shared.contains(&watcher.identity_hash)
    });
}

/// Decides what the requests of named watchers say about the query's change. Each comes with whether
/// it is idle, and with the revision that it confirms.
fn named_requests<'a>(
    entries: &'a [(bool, Option<Revision>, Entry)],
    changes: &mut Changes<'a>,
    now: Instant,
) -> Result<Vec<NamedRequest>, TooExpensive> {
    let (query, mut requests, mut reasons) = (changes.query, Vec::new(), 0);
    for (is_idle, confirmed, entry) in entries {
        let interest = &entry.watcher.interest;
        let has_seen = match confirmed {
            Some(confirmed) => !changes.is_behind(interest, *confirmed, *is_idle)?,
            None => false,
        };
        let is_affected = match query.changed_after {
            Some(after) => {
                Some(after < changes.state.compacted || changes.latest(interest)? > after)
            }
            None => None,
        };
        let Some(sighting) = entry.sighting(now) else { continue };
        let mut request = NamedRequest::new(sighting, has_seen, is_affected);
        // A watcher that has been gone since before the wait may no longer be running.
        let within = query.disconnected_within;
        if !within.is_zero() && entry.ended.is_some_and(|ended| now - ended >= within) {
            request.discount_if_absent();
        }
        let watcher = &mut request.watcher;
        if watcher.reason.is_some() || watcher.pending_reason.is_some() {
            reasons += 1;
            if reasons > REASONS_MAX {
                watcher.reason = None;
                watcher.pending_reason = None;
            } else {
                request.quoted = interest.ranges.to_vec();
            }
        }
        requests.push(request);
    }
    Ok(requests)
}

fn status(
    entry: &Entry,
    requested: &KeyRange,
    sent: Revision,
    behind: bool,
    now: Instant,
) -> WatcherStatus {
    let Entry { watcher, ended, .. } = entry;
    let Interest { api, is_long_poll, ranges, selection } = &watcher.interest;
    // A recursive v2 watch is shown as the keys in its directory. Other ranges than the requested
    // ones may belong to another user.
    let mut relevant = ranges.iter().filter(|range| range.overlaps(requested));
    let keys = if *selection == Selection::V2 { ranges.last() } else { relevant.next() };
    let (name, keys) = (watcher.client.name(), keys.cloned().unwrap_or_default());
    let address = watcher.remote.map_or(name.address.clone(), |remote| remote.to_string());
    WatcherStatus {
        member: String::new(),
        id: watcher.id,
        client: ClientName { address, ..name },
        api: (*api).to_owned(),
        long_poll: *is_long_poll,
        key: key_text(&keys.key),
        range_end: key_text(&keys.range_end),
        age_seconds: (now - watcher.created).as_secs_f64(),
        state: match ended {
            None => WatcherState::Open,
            Some(_) if *is_long_poll => WatcherState::BetweenPolls,
            Some(_) => WatcherState::Disconnected,
        },
        absent_seconds: ended.map(|ended| (now - ended).as_secs_f64()),
        sent_revision: sent.0,
        behind,
    }
}

/// Whether a watcher receives changes to any of `keys`.
fn watches(interest: &Interest, keys: &KeyRange) -> bool {
    interest.ranges.iter().any(|range| range.overlaps(keys))
        && (!keys.is_one() || is_visible(interest, &keys.key))
}

/// Whether the watcher's API reports a key that is in its ranges.
fn is_visible(interest: &Interest, key: &[u8]) -> bool {
    let is_hidden = |rest: &[u8]| rest.split(|&byte| byte == b'/').any(|it| it.starts_with(b"_"));
    interest.selection != Selection::V2
        || (is_tree_key(key) && !below(&interest.ranges[0].key, key).is_some_and(is_hidden))
}

/// The latest revisions that changed a key.
#[derive(Clone, Copy, Default)]
struct KeyChanges {
    put: Revision,
    deletion: Revision,
    /// Either of the two, unless it only refreshed a v2 TTL.
    v2: Revision,
}

/// Many watchers have the same keys, so results are cached by them.
type Cache<'a> = BTreeMap<(&'a [KeyRange], Selection), Revision>;

/// The changes to the requested keys.
struct Changes<'a> {
    state: &'a State,
    query: &'a LagQuery,
    by_key: BTreeMap<&'a [u8], KeyChanges>,
    latest: Cache<'a>,
    latest_compacted: Cache<'a>,
    steps: usize,
}

impl<'a> Changes<'a> {
    /// Indexes the history after revision `after`.
    fn new(state: &'a State, query: &'a LagQuery, after: Revision) -> Changes<'a> {
        let mut by_key = BTreeMap::<&[u8], KeyChanges>::new();
        let records = state.history_from(after.min(state.revision).next());
        for record in records.take_while(|record| record.revision <= query.revision) {
            for change in record.changes.iter().filter(|it| query.keys.contains(it.key())) {
                let of_key = by_key.entry(change.key()).or_default();
                if change.after.is_some() {
                    of_key.put = record.revision;
                } else {
                    of_key.deletion = record.revision;
                }
                if !record.refresh {
                    of_key.v2 = record.revision;
                }
            }
        }
        let (latest, latest_compacted) = Default::default();
        Changes { state, query, by_key, latest, latest_compacted, steps: 0 }
    }

    fn is_behind(
        &mut self,
        interest: &'a Interest,
        sent: Revision,
        is_idle: bool,
    ) -> Result<bool, TooExpensive> {
        if sent >= self.query.revision {
            return Ok(false);
        }
        if self.state.revision < self.query.revision || self.latest(interest)? > sent {
            return Ok(true);
        }
        if is_idle || sent >= self.state.compacted {
            return Ok(false);
        }
        // The history no longer shows whether the waiting changes include one for this watcher.
        Ok(self.state.may_have_deletions_after(sent) || self.latest_put(interest)? > sent)
    }

    /// Returns the revision of the last change in the history that the watcher receives.
    fn latest(&mut self, interest: &'a Interest) -> Result<Revision, TooExpensive> {
        let cache_key = (&interest.ranges[..], interest.selection);
        if let Some(latest) = self.latest.get(&cache_key) {
            return Ok(*latest);
        }
        let mut latest = Revision(0);
        for bounds in interest.ranges.iter().filter_map(KeyRange::bounds) {
            for (key, changes) in self.by_key.range::<[u8], _>(bounds) {
                self.steps += 1;
                let if_set = |is_set, revision| if is_set { revision } else { Revision(0) };
                latest = latest.max(match interest.selection {
                    Selection::V2 => if_set(is_visible(interest, key), changes.v2),
                    Selection::Events { puts, deletions } => {
                        if_set(puts, changes.put).max(if_set(deletions, changes.deletion))
                    }
                });
            }
        }
        self.latest.insert(cache_key, latest);
        if self.steps > STEPS_MAX { Err(TooExpensive) } else { Ok(latest) }
    }

    /// Returns the highest mod revision of the watcher's current keys.
    fn latest_put(&mut self, interest: &'a Interest) -> Result<Revision, TooExpensive> {
        let cache_key = (&interest.ranges[..], interest.selection);
        if let Some(latest) = self.latest_compacted.get(&cache_key) {
            return Ok(*latest);
        }
        let (mut latest, keys) = (Revision(0), &self.query.keys);
        for range in &interest.ranges {
            let records = self.state.keys_between(Included((&range.key).max(&keys.key)), Unbounded);
            for record in
                records.take_while(|it| range.contains(it.key()) && keys.contains(it.key()))
            {
                self.steps += 1;
                latest = latest.max(record.mod_revision);
            }
        }
        self.latest_compacted.insert(cache_key, latest);
        if self.steps > STEPS_MAX { Err(TooExpensive) } else { Ok(latest) }
    }
}
