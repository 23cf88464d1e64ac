//! `GET /v2/keys/…?wait=true`: responds with the next event (a long poll) or, with `stream=true`,
//! with a stream of events.
//!
//! A watch first scans the published history and then subscribes to the Store actor. A stream whose
//! channel fills up falls back to history, so it receives every event exactly once and in order.
//! When the client disconnects, the response body is dropped, which cancels the subscription.
//!
//! A long poll returns one event, and its client continues after that event's `modifiedIndex`. A v3
//! request can change several watched keys in one revision, so the client must read them again:
//!
//! - A poll that finds such a revision in the history gets error 401, after which clients such as
//!   flannel do that. flannel would fail for good on an event for the directory.
//! - A waiting poll has already been sent its status, and etcd's Go client crashes on an error in a
//!   successful response. It gets the first event with the preceding revision as its
//!   `modifiedIndex`, so that the next poll finds the revision in the history. confd, which ignores
//!   error 401, reads all keys after that event.

use std::{collections::VecDeque, sync::Arc};

use actix_http::StatusCode;
use bytes::Bytes;
use futures_util::stream;
use smallvec::{SmallVec, smallvec};
use tokio::sync::{mpsc, oneshot};

use super::{error::V2Error, event, headers::set_indexes};
use crate::{
    actors::store::{EventSink, Subscribe, SubscribeError},
    command::KeyRange,
    http::response::{self, ApiBody, ApiResponse},
    published::Unavailable,
    service::{
        ApiContext,
        activity::{
            trace,
            watchers::{Interest, Selection, WatcherGuard},
        },
        error::RequestError,
        limits::{Permit, RequestClass},
        subscription::Subscription,
        v2_access::ReadGrant,
    },
    storage::{
        mvcc::{
            State,
            watch::{DeliveryMode, EventSelector, SharedEvent, WatchPattern, bounds_below},
        },
        v2_tree::{V2Code, V2StoreError},
    },
    types::Revision,
};

/// Maximum number of history records to read before yielding to other tasks.
const SCAN_RECORDS_MAX: usize = 2048;
/// Maximum number of history events that a stream queues at a time.
const SCAN_EVENTS_MAX: usize = 64;

/// A request to watch a path.
#[derive(Debug)]
pub struct V2WatchRequest {
    /// The path of the key or directory.
    pub key: Bytes,
    /// Whether to also watch everything under the path.
    pub recursive: bool,
    /// The first revision to report; 0 for the next one.
    pub wait_index: u64,
    /// Whether to send every event instead of one.
    pub stream: bool,
    /// The client's permission to read the path. Checked before each event, and when users or roles
    /// change.
    pub grant: ReadGrant,
}

/// Starts a watch. The response headers are returned immediately; the body delivers the events.
pub async fn watch(api: &Arc<ApiContext>, request: V2WatchRequest) -> Result<ApiResponse, V2Error> {
    if api.published.availability().is(Unavailable::DiskUnwritable) {
        return Err(RequestError::Unwritable.into());
    }
    let permit = api.limits.acquire(RequestClass::Held)?;
    let state = api.published.state.load_full();
    let pattern = WatchPattern { path: request.key, recursive: request.recursive };
    let index = state.revision;
    // Earlier revisions are not reported.
    let next = match request.wait_index {
        0 => index.next(),
        wait_index => Revision(wait_index),
    };
    if next <= index && next < state.oldest_revision() {
        return Err(history_cleared(&state, next));
    }
    drop(state);
    let since = request.wait_index.checked_sub(1).map(Revision);
    let history = HistoryReader {
        api: Arc::clone(api),
        listing: api.monitoring.activity.watchers.register(
            interest(&pattern, !request.stream),
            since,
            index,
        ),
        pattern,
        next,
        position: 0,
        queued: VecDeque::new(),
    };
    let body = if request.stream {
        let mut watch_stream = V2WatchStream {
            history,
            live: None,
            auth_changes: api.published.auth_stamp.subscribe(),
            grant: request.grant,
            _permit: permit,
        };
        watch_stream.catch_up().await?; // detect errors before sending the headers
        let events = stream::unfold(watch_stream, async |mut watch_stream| {
            let event = watch_stream.event().await?;
            let V2WatchStream { history, grant, .. } = &watch_stream;
            let is_allowed = grant.is_still_valid(&history.api.published.state.load());
            if is_allowed && history.pattern.is_last_match(&event) {
                trace::attach(history.listing.receipt(event.revision()));
            }
            is_allowed.then(|| (event::shared_event_json(&event), watch_stream))
        });
        ApiBody::Stream(Box::pin(events))
    } else {
        long_poll(history, request.grant, permit).await?
    };
    let mut response = response::with_body(StatusCode::OK, "application/json", body);
    set_indexes(&mut response, api, index.0);
    Ok(response)
}

/// Describes a watch for `/watchers`.
fn interest(pattern: &WatchPattern, is_long_poll: bool) -> Interest {
    let mut ranges: SmallVec<_> = smallvec![KeyRange::one(pattern.path.clone())];
    if pattern.recursive {
        let (key, range_end) = bounds_below(&pattern.path);
        ranges.push(KeyRange { key: key.into(), range_end: range_end.into() });
    }
    Interest { api: "v2", is_long_poll, ranges, selection: Selection::V2 }
}

/// Returns the body that ends a long poll.
fn poll_body(
    event: &Arc<SharedEvent>,
    pattern: &WatchPattern,
    listing: &mut WatcherGuard,
) -> Bytes {
    listing.complete();
    if !pattern.is_last_match(event) {
        return event::first_of_several_json(event);
    }
    trace::attach(listing.receipt(event.revision()));
    event::shared_event_json(event)
}

fn history_cleared(state: &State, requested: Revision) -> V2Error {
    let oldest = state.oldest_revision();
    must_reread(state, format!("the requested history has been cleared [{oldest}/{requested}]"))
}

/// Returns error 401, after which a client reads the keys again.
fn must_reread(state: &State, cause: String) -> V2Error {
    let code = V2Code::EventIndexCleared;
    V2Error::Store(V2StoreError { code, cause: cause.into_bytes(), index: state.revision })
}

/// Returns a body with the next event, from history or as soon as it happens.
async fn long_poll(
    mut history: HistoryReader,
    grant: ReadGrant,
    permit: Permit,
) -> Result<ApiBody, V2Error> {
    history.read(1).await?;
    if let Some(event) = history.queued.pop_front() {
        let state = history.api.published.state.load();
        if !grant.is_still_valid(&state) {
            return Err(V2Error::Unauthorized);
        }
        if !history.pattern.is_last_match(&event) {
            history.listing.complete();
            let index = event.revision();
            let cause = format!("several keys changed at index {index}; read them again");
            return Err(must_reread(&state, cause));
        }
        return Ok(ApiBody::Whole(poll_body(&event, &history.pattern, &mut history.listing)));
    }
    let (sender, receiver) = oneshot::channel();
    let subscription = history.subscribe(EventSink::Once(sender)).await?;
    let HistoryReader { api, mut listing, pattern, .. } = history;
    Ok(ApiBody::Once(Some(Box::pin(async move {
        let _permit = permit;
        tokio::select! {
            biased;
            event = receiver => {
                subscription.ended();
                let state = api.published.state.load();
                let event = event.ok().filter(|_| grant.is_still_valid(&state));
                event.map(|event| poll_body(&event, &pattern, &mut listing))
            }
            () = grant.revoked(&api.published) => None,
            _ = api.watches_interrupted() => None,
        }
    }))))
}

/// Appends matching history events to `events`, starting at the change `position` of revision `next`.
/// Stops after `SCAN_RECORDS_MAX` records, or at `events_max` events. Returns where to continue.
fn scan_history(
    state: &State,
    pattern: &WatchPattern,
    (mut next, mut position): (Revision, usize),
    events_max: usize,
    events: &mut VecDeque<Arc<SharedEvent>>,
) -> Result<(Revision, usize), V2Error> {
    if next < state.oldest_revision() {
        return Err(history_cleared(state, next));
    }
    let mut records_read = 0;
    for record in state.history_from(next).take(SCAN_RECORDS_MAX) {
        records_read += 1;
        next = record.revision.next();
        let parts = record.v2_events_from(std::mem::take(&mut position));
        for part in parts
            .filter(|&part| !record.refresh && pattern.matches(record, part, DeliveryMode::Replay))
        {
            let event = SharedEvent::new(Arc::clone(record), part);
            let after = after(&event);
            events.push_back(event);
            if events.len() >= events_max {
                return Ok(after);
            }
        }
    }
    if records_read < SCAN_RECORDS_MAX {
        next = next.max(state.revision.next());
    }
    Ok((next, 0))
}

/// Returns the revision and the position in it that follow an event.
fn after(event: &SharedEvent) -> (Revision, usize) {
    match event.part {
        EventSelector::Change(at) if at + 1 < event.record.changes.len() => {
            (event.revision(), at + 1)
        }
        _ => (event.revision().next(), 0),
    }
}

/// Reads a watch's events from the published history until it has caught up and can subscribe.
struct HistoryReader {
    api: Arc<ApiContext>,
    /// Lists the watch in `/watchers`.
    listing: WatcherGuard,
    pattern: WatchPattern,
    /// The first revision with events that have not been read.
    next: Revision,
    /// The first change of that revision that has not been read.
    position: usize,
    /// Unsent events from history.
    queued: VecDeque<Arc<SharedEvent>>,
}

impl HistoryReader {
    /// Reads until `queued` contains events (up to `events_max`) or no revisions remain.
    async fn read(&mut self, events_max: usize) -> Result<(), V2Error> {
        loop {
            let state = self.api.published.state.load_full();
            if self.api.is_corrupt(&state) {
                return Err(V2Error::Corrupt);
            }
            if self.next > state.revision {
                return Ok(());
            }
            let from = (self.next, self.position);
            (self.next, self.position) =
                scan_history(&state, &self.pattern, from, events_max, &mut self.queued)?;
            if !self.queued.is_empty() {
                return Ok(());
            }
            drop(state); // it keeps old versions alive
            tokio::task::yield_now().await;
        }
    }

    /// Subscribes starting at the first unread revision.
    async fn subscribe(&self, sink: EventSink) -> Result<Subscription, V2Error> {
        let HistoryReader { api, pattern, next, .. } = self;
        let after = Revision(next.0 - 1);
        let subscribe = Subscribe { pattern: pattern.clone(), after, sink };
        match Subscription::start(&api.store.subscribe, subscribe, &api.store.cancel).await? {
            Ok(subscription) => {
                self.listing.set_live(true);
                Ok(subscription)
            }
            // The history was compacted after it was read.
            Err(SubscribeError::Compacted { .. }) => {
                Err(history_cleared(&api.published.state.load(), *next))
            }
            Err(SubscribeError::Corrupt) => Err(V2Error::Corrupt),
        }
    }
}

/// The state of a watch with `stream=true`.
struct V2WatchStream {
    history: HistoryReader,
    /// The subscription; `None` while the stream reads history.
    live: Option<Live>,
    /// Signals changes to users and roles, which trigger a recheck of `grant`.
    auth_changes: tokio::sync::watch::Receiver<u64>,
    grant: ReadGrant,
    _permit: Permit,
}

struct Live {
    events: mpsc::Receiver<Arc<SharedEvent>>,
    subscription: Subscription,
}

impl V2WatchStream {
    /// Reads the next events from history, or subscribes if there are none.
    async fn catch_up(&mut self) -> Result<(), V2Error> {
        self.history.read(SCAN_EVENTS_MAX).await?;
        if self.history.queued.is_empty() {
            let capacity = self.history.api.limits.watch_capacity().max(1);
            let (sender, events) = mpsc::channel(capacity);
            let subscription = self.history.subscribe(EventSink::Stream(sender)).await?;
            self.live = Some(Live { events, subscription });
        }
        Ok(())
    }

    /// Returns the next event. `None` ends the stream: the member is shutting down or cannot write,
    /// the permission was revoked, or the history was compacted.
    async fn event(&mut self) -> Option<Arc<SharedEvent>> {
        loop {
            if let Some(event) = self.history.queued.pop_front() {
                return Some(event);
            }
            let Some(live) = &mut self.live else {
                let api = Arc::clone(&self.history.api);
                tokio::task::yield_now().await; // a long history must not delay other tasks
                tokio::select! {
                    biased;
                    caught_up = self.catch_up() => caught_up.ok()?,
                    _ = api.watches_interrupted() => return None,
                }
                continue;
            };
            let api = &self.history.api;
            let event = tokio::select! {
                biased;
                event = live.events.recv() => event,
                Ok(()) = self.auth_changes.changed() => {
                    self.grant.is_still_valid(&api.published.state.load()).then_some(())?;
                    continue;
                }
                _ = api.watches_interrupted() => return None,
            };
            if let Some(event) = event {
                // If the channel closes, the stream resumes from history here.
                (self.history.next, self.history.position) = after(&event);
                return Some(event);
            }
            // Store closed the channel because it was full. It has been drained; the remaining
            // events are in history.
            if let Some(live) = self.live.take() {
                live.subscription.ended();
                self.history.listing.set_live(false);
            }
        }
    }
}

#[cfg(test)]
#[path = "watch_tests.rs"]
mod tests;
