//! `GET /v2/keys/…?wait=true`: responds with the next event (a long poll) or, with `stream=true`,
//! with a stream of events.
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
//!
//! With `v2-poll-first-event-only`, both polls get the first event instead, and skip the others.
//!
//! Successive polls get successive events only if the client sends its position in `nextEvent`. A
//! position that the member remembers would get mixed up between clients that share pooled
//! connections, and one that is encoded in `modifiedIndex` would break clients that compare indexes.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use actix_web::http::StatusCode;
use bytes::Bytes;
use futures_util::stream;
use smallvec::SmallVec;
use tokio::task::coop::consume_budget;

use super::{error::V2Error, event, headers::set_indexes};
use crate::{
    clock::wall_clock,
    command::KeyRange,
    http::{
        context::ConnectionContext,
        response::{self, ApiBody, ApiResponse, Chunk, Interrupted},
    },
    published::Unavailable,
    service::{
        ApiContext,
        error::RequestError,
        feed::{ChangeFeed, ChangePoll, Cursor, FeedError, FeedEvent, PolledChange},
        limits::{Permit, RequestClass},
        load::trace,
        v2_access::ReadGrant,
        watchers::table::{Interest, Selection, WatcherGuard},
    },
    storage::{
        mvcc::{
            record::RevisionRecord,
            watch::{EventSelector, SharedRecord, Topic, WatchPattern, bounds_below},
        },
        v2_tree::{V2Code, V2StoreError},
    },
    types::Revision,
};

/// The bounds of the delay before error 401 for the newest revision.
const REREAD_DELAY_MIN: Duration = Duration::from_millis(20);
const REREAD_DELAY_MAX: Duration = Duration::from_secs(1);

/// A request to watch a path.
#[derive(Debug)]
pub struct V2WatchRequest {
    /// The path of the key or directory.
    pub key: Bytes,
    /// Whether to also watch everything under the path.
    pub recursive: bool,
    /// The first revision to report; 0 for the next one.
    pub wait_index: u64,
    /// The position within that revision, for a poll whose client keeps it.
    pub next_event: Option<u64>,
    /// Whether to send every event instead of one.
    pub stream: bool,
    /// See [`crate::http::connection::needs_clean_end`].
    pub needs_clean_end: bool,
    /// The client's permission to read the path. Checked before each event, and when users or roles
    /// change.
    pub grant: ReadGrant,
}

/// Starts a watch. The response headers are returned immediately; the body delivers the events.
pub async fn watch(
    api: &ConnectionContext,
    request: V2WatchRequest,
) -> Result<ApiResponse, V2Error> {
    if api.published.availability().is(Unavailable::DiskUnwritable) {
        return Err(RequestError::Unwritable.into());
    }
    let permit = api.limits.acquire(RequestClass::Held)?;
    let pattern = WatchPattern {
        path: request.key,
        recursive: request.recursive,
        skips_key: request.grant.skips_key,
    };
    let (topic, index) = (Topic::Path(pattern.clone()), api.published.state.load().revision);
    let since = request.wait_index.checked_sub(1).map(Revision);
    let after = since.unwrap_or(index);
    if after < api.published.state.load().compacted {
        return Err(feed_error(api, FeedError::Compacted, after));
    }
    let interest = interest(&pattern, !request.stream);
    api.monitoring.v2_stats.watchers.fetch_add(1, Ordering::Relaxed);
    let watcher = Watcher {
        api: api.clone(),
        listing: api.monitoring.watchers.register(interest, since, index),
        pattern,
        grant: request.grant,
        needs_clean_end: request.needs_clean_end,
        position: request.next_event.map(|at| (Revision(request.wait_index), at as usize)),
        _permit: permit,
    };
    let body = if request.stream {
        Box::pin(watcher.stream(ChangeFeed::new(api, topic, after), after)).await?
    } else {
        watcher.long_poll(ChangePoll::new(api, topic, after), after).await?
    };
    let mut response = response::with_body(StatusCode::OK, "application/json", body);
    set_indexes(&mut response, api, index.0);
    Ok(response)
}

/// Describes a watch for `/watchers`.
fn interest(pattern: &WatchPattern, is_long_poll: bool) -> Interest {
    let mut ranges: SmallVec<_, _> = SmallVec::from([KeyRange::one(pattern.path.clone())]);
    if pattern.recursive {
        let (key, range_end) = bounds_below(&pattern.path);
        ranges.push(KeyRange { key: key.into(), range_end: range_end.into() });
    }
    Interest { api: "v2", is_long_poll, ranges, selection: Selection::V2 }
}

/// Returns the error for a watch that cannot start after the revision `after`.
fn feed_error(api: &ApiContext, error: FeedError, after: Revision) -> V2Error {
    match error {
        FeedError::Compacted => {
            let state = api.published.state.load();
            let (oldest, requested) = (state.oldest_revision(), after.next());
            must_reread(
                state.revision,
                format!("the requested history has been cleared [{oldest}/{requested}]"),
            )
        }
        FeedError::Corrupt => V2Error::Corrupt,
        FeedError::Failed(error) => error.into(),
    }
}

/// Returns error 401, after which a client reads the keys again.
fn must_reread(index: Revision, cause: String) -> V2Error {
    let code = V2Code::EventIndexCleared;
    V2Error::Store(V2StoreError { code, cause: cause.into_bytes(), index })
}

/// Returns error 401 for a revision that has several events.
///
/// node-etcd immediately polls again at the error's index, which is this very revision until another
/// follows. A delay that grows with the revision's age makes it back off, and costs the clients that
/// ask only once almost nothing.
async fn several_keys_error(api: &ConnectionContext, record: &RevisionRecord) -> V2Error {
    api.monitoring.metrics.v2_poll_rereads.inc();
    let (revision, mut index) = (record.revision, api.published.state.load().revision);
    if index == revision {
        let age = Duration::from_nanos(wall_clock().0.abs_diff(record.time.0));
        let delay = age.clamp(REREAD_DELAY_MIN, REREAD_DELAY_MAX);
        if tokio::time::timeout(delay, api.polls().revision_after(revision)).await.is_ok() {
            index = revision.next(); // a later index would make node-etcd skip writes
        }
    }
    let remedy = "read them again, or set v2-poll-first-event-only on the members";
    must_reread(index, format!("several keys changed at index {revision}; {remedy}"))
}

/// Why a body ends without a further event. It is too late to send an error.
enum Ended {
    /// The client's next request gets the error, on any member.
    Rejected,
    /// This member cannot continue, for example because it is shutting down.
    Unavailable,
}

impl From<FeedError> for Ended {
    fn from(error: FeedError) -> Ended {
        match error {
            FeedError::Compacted => Ended::Rejected,
            FeedError::Corrupt | FeedError::Failed(_) => Ended::Unavailable,
        }
    }
}

/// An open watch.
struct Watcher {
    api: ConnectionContext,
    /// Lists the watch in `/watchers`.
    listing: WatcherGuard,
    pattern: WatchPattern,
    grant: ReadGrant,
    needs_clean_end: bool,
    /// `waitIndex` and `nextEvent`, if the client has sent the latter.
    position: Option<(Revision, usize)>,
    _permit: Permit,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.api.monitoring.v2_stats.watchers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Watcher {
    /// Returns the end of the body. Most clients move to another member only if the connection breaks.
    fn last_chunk(&self, ended: Ended) -> Option<Chunk> {
        (matches!(ended, Ended::Unavailable) && !self.needs_clean_end).then_some(Err(Interrupted))
    }

    fn authorize(&self) -> Result<(), Ended> {
        self.grant
            .is_still_valid(&self.api.published.state.load())
            .then_some(())
            .ok_or(Ended::Rejected)
    }

    /// Returns a revision's next event for this watcher, and whether it is the last.
    fn event(
        &self,
        cursor: &Cursor,
        record: &RevisionRecord,
        after: Option<EventSelector>,
    ) -> (EventSelector, bool) {
        let mut events = self.pattern.events(record, after, cursor.mode(record.revision));
        (events.next().expect("the feed has matched an event"), events.next().is_none())
    }

    /// Returns the last event of `record` that the client has. A position that is followed by no event
    /// was not issued by a member, and restarts the revision, so that nothing is missed.
    fn received(&self, cursor: &Cursor, record: &RevisionRecord) -> Option<EventSelector> {
        let (_, next) = self.position.filter(|(revision, _)| *revision == record.revision)?;
        let last = Some(EventSelector::Change(next.checked_sub(1)?));
        self.pattern.events(record, last, cursor.mode(record.revision)).next().and(last)
    }

    /// Returns a body with the next event, from history or as soon as it happens.
    async fn long_poll(
        mut self,
        mut poll: ChangePoll,
        after: Revision,
    ) -> Result<ApiBody, V2Error> {
        let found = poll.try_next(self.api.polls()).await;
        if let Some(change) = found.map_err(|error| feed_error(&self.api, error, after))? {
            self.authorize().map_err(|_| V2Error::Unauthorized)?;
            let record = &change.shared.record;
            if self.position.is_none()
                && !self.api.limits.is_v2_poll_first_event_only()
                && let (_, false) = self.event(poll.cursor(), record, None)
            {
                self.listing.complete();
                return Err(Box::pin(several_keys_error(&self.api, record)).await);
            }
            return Ok(ApiBody::Whole(self.poll_body(poll.cursor(), &change)));
        }
        self.listing.set_live(true);
        Ok(ApiBody::Once(Some(Box::pin(async move {
            match poll.next(self.api.polls(), || self.authorize()).await {
                Ok(change) => Some(Ok(self.poll_body(poll.cursor(), &change))),
                Err(ended) => self.last_chunk(ended),
            }
        }))))
    }

    /// Returns the body that ends a long poll.
    fn poll_body(
        &mut self,
        cursor: &Cursor,
        PolledChange { shared, bodies, .. }: &PolledChange,
    ) -> Bytes {
        self.listing.complete();
        let (revision, received) = (shared.record.revision, self.received(cursor, &shared.record));
        let (part, is_last) = self.event(cursor, &shared.record, received);
        let skips_others = self.position.is_none() && self.api.limits.is_v2_poll_first_event_only();
        if is_last || skips_others {
            trace::attach(self.listing.receipt(revision));
        }
        let (EventSelector::Change(at), false) = (part, is_last) else {
            return event::shared_event_json(shared, part);
        };
        let must_reread = self.position.is_none() && !skips_others;
        let index = Revision(revision.0 - u64::from(must_reread));
        let encode = || event::one_of_several_json(&shared.record, at, index);
        match received {
            None => bodies[usize::from(must_reread)].get_or_init(encode).clone(),
            Some(_) => encode(),
        }
    }

    /// Returns a body with all events.
    async fn stream(self, mut feed: ChangeFeed, after: Revision) -> Result<ApiBody, V2Error> {
        let first = feed.next_event().await.map_err(|error| feed_error(&self.api, error, after))?;
        let auth_changes = self.api.published.auth_stamp.subscribe();
        let mut events = EventStream { watcher: self, feed, auth_changes, unsent: None };
        events.handle(first);
        let events = stream::unfold(events, async |mut events| match events.next().await {
            Ok(event) => Some((Ok(event), events)),
            Err(ended) => Some((events.watcher.last_chunk(ended)?, events)),
        });
        Ok(ApiBody::Stream(Box::pin(events)))
    }
}

/// The state of a watch with `stream=true`.
struct EventStream {
    watcher: Watcher,
    feed: ChangeFeed,
    auth_changes: tokio::sync::watch::Receiver<u64>,
    /// A revision that has further events, and the last one that was sent.
    unsent: Option<(Arc<SharedRecord>, Option<EventSelector>)>,
}

impl EventStream {
    /// Returns the next event. The stream ends if the member is shutting down or cannot write, the
    /// permission was revoked, or the history was compacted.
    async fn next(&mut self) -> Result<Bytes, Ended> {
        loop {
            consume_budget().await; // a revision can have an event for every key
            self.watcher.authorize()?;
            if let Some((shared, sent)) = self.unsent.take() {
                let (part, is_last) = self.watcher.event(self.feed.cursor(), &shared.record, sent);
                let json = event::shared_event_json(&shared, part);
                if is_last {
                    trace::attach(self.watcher.listing.receipt(shared.record.revision));
                } else {
                    self.unsent = Some((shared, Some(part)));
                }
                return Ok(json);
            }
            let event = tokio::select! {
                biased;
                event = self.feed.next_event() => event?,
                Ok(()) = self.auth_changes.changed() => continue,
                _ = self.watcher.api.watches_interrupted() => return Err(Ended::Unavailable),
            };
            self.handle(event);
        }
    }

    fn handle(&mut self, event: FeedEvent) {
        match event {
            FeedEvent::Change(shared) => self.unsent = Some((shared, None)),
            FeedEvent::CaughtUp => self.watcher.listing.set_live(true),
            FeedEvent::FellBehind => self.watcher.listing.set_live(false),
        }
    }
}
