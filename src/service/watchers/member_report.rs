//! Builds one member's part of the report on watchers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use callboard_common::activity::{ClientName, SHARED_POLL_AGENT, WatcherState, WatcherStatus};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    absence::{Absence, Arrival, SKEW_SECONDS},
    distinct::{LookalikeCollector, Lookalikes},
    lag::{Changes, LagQuery, TooExpensive, watches},
    named::NamedRequest,
    shared_identity::Polls,
    table::{CONFIRM_API, Entry, Interest, RETENTION, Selection, WatcherTable},
};
use crate::{command::KeyRange, service::load::key_text, storage::mvcc::State, types::Revision};

/// The maximum number of reasons in a member's part of a report.
const REASONS_MAX: usize = 1000;

/// One member's part of the report.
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

/// Lists the watchers of the member with the ID `member`. `current` returns its state.
pub fn build(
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
