//! Long polls: for the next change after a revision, or for a key's state to differ from the
//! client's copy.

use std::{pin::pin, rc::Rc};

use actix_http::StatusCode;
use bytes::Bytes;
use smallvec::smallvec;

use super::{
    RestError, RestRequest,
    events::{name_of, push_event},
    keys::{not_found, set_etag, set_revision_header},
    params::ValueFormat,
};
use crate::{
    command::KeyRange,
    http::{
        json,
        long_poll::{self, PollPermit, REVISION},
        response::{self, ApiResponse},
        v3::{
            error::RpcError,
            pb::{Event, KeyValue, etcdserverpb::RangeRequest},
        },
    },
    metrics::GaugeGuard,
    service::{
        access::Confirm,
        activity::{
            trace,
            watchers::{Interest, Selection, WatcherGuard},
        },
        feed::{ChangePoll, PolledChange},
    },
    storage::mvcc::{
        record::{KeyRecord, RevisionRecord},
        watch::Topic,
    },
    types::Revision,
};

impl RestRequest {
    /// Returns the changes of the next revision that has any:
    /// `{"revision":…,"events":[{"type":"put",…}]}`. At the timeout, returns the revision up to
    /// which there are none.
    pub(super) async fn wait_for_events(&mut self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix", "wait", "since", "timeout", "values"])?;
        self.reject_conditions()?;
        self.authorize_poll().await?;
        let has_timeout = self.params.timeout.is_some();
        let current = self.api.published.state.load().revision.0 as i64;
        let mut since = self.params.since.unwrap_or(current);
        // Otherwise the client would get timeouts, and miss changes, until the store catches up.
        if has_timeout && since > current && Box::pin(self.is_newer_than_store(since)).await? {
            let text = "the revision is newer than the store, which may have been restored";
            return Err(RestError::new(StatusCode::GONE, text));
        }
        loop {
            match self.next_events(since).await {
                Err(RpcError::Compacted) if has_timeout => {
                    since =
                        Box::pin(self.unchanged_until(since)).await?.ok_or(RpcError::Compacted)?;
                }
                result => return Ok(result?),
            }
        }
    }

    fn key_range(&self) -> KeyRange {
        let (key, range_end) = self.range();
        KeyRange { key: key.into(), range_end: range_end.into() }
    }

    /// Lists the poll in `/watchers`. `start` applies if the client has named no revision.
    fn register(&self, start: Revision) -> WatcherGuard {
        let (ranges, selection) = (smallvec![self.key_range()], Selection::ALL);
        let interest = Interest { api: "kv", is_long_poll: true, ranges, selection };
        let after = self.params.since.map(|since| Revision(since as u64));
        let listing = self.api.monitoring.activity.watchers.register(interest, after, start);
        listing.set_live(true);
        listing
    }

    /// Returns the current revision if the keys are known not to have changed after `since`. This
    /// needs no history, so a client of quiet keys can continue although other keys have caused a
    /// compaction.
    async fn unchanged_until(&self, since: i64) -> Result<Option<i64>, RpcError> {
        let (key, range_end) = self.range();
        let request = RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            min_mod_revision: since + 1,
            limit: 1,
            keys_only: true,
            serializable: true,
            ..RangeRequest::default()
        };
        let modified = self.rpcs.range(&self.caller, request).await?.message;
        let state = self.api.published.state.load();
        let is_unchanged =
            modified.kvs.is_empty() && !state.may_have_deletions_after(Revision(since as u64));
        Ok(modified.header.filter(|_| is_unchanged).map(|header| header.revision))
    }

    /// Authorizes a poll. It may outlive its token, so later checks use the user instead.
    async fn authorize_poll(&mut self) -> Result<(), RpcError> {
        let keys = self.key_range();
        let user = self.api.require_watch(&self.caller, &keys, Confirm::Always).await?;
        self.caller.authenticated = user;
        Ok(())
    }

    /// Counts a poll that waits for a change after `after`.
    fn start_poll(&self, after: Revision) -> Result<KeyPoll<'_>, RpcError> {
        let (api, keys) = (&self.api, self.key_range());
        Ok(KeyPoll {
            request: self,
            _permit: PollPermit::acquire(api)?,
            _gauge: GaugeGuard::new(&api.monitoring.metrics.watch_streams),
            poll: ChangePoll::new(api, Topic::Keys(keys.clone()), after),
            keys,
        })
    }

    /// Waits for the first change after `since`, or the timeout.
    async fn next_events(&self, since: i64) -> Result<ApiResponse, RpcError> {
        let (api, mut watch) = (&self.api, self.start_poll(Revision(since as u64))?);
        let mut listing = self.register(Revision(since as u64));
        let change = watch.next().await?;
        listing.complete();
        let Some(change) = change else {
            let revision = Box::pin(watch.poll.unchanged_until(api)).await;
            if self.params.since.is_some() {
                listing.advance(revision);
            }
            return Ok(long_poll::timed_out(revision.0 as i64));
        };
        listing.set_live(false);
        let (record, values) = (&change.shared.record, self.params.values);
        if change.bodies[values as usize].get().is_none() {
            let written = record.changes.iter().filter_map(|change| change.after.as_ref());
            let len =
                if record.is_large() { usize::MAX } else { written.map(KeyRecord::len).sum() };
            api.limits.events.wait_for_room(len).await;
        }
        let body = change.bodies[values as usize]
            .get_or_init(|| api.limits.events.track(events_json(record, &watch.keys, values)));
        let mut response = response::json(StatusCode::OK, body.clone());
        trace::attach(listing.receipt(record.revision));
        response::set_number(&mut response, &REVISION, record.revision.0);
        long_poll::forbid_caching(&mut response);
        Ok(response)
    }

    /// Returns the key as soon as it does not match `If-None-Match`, or 304 at the timeout.
    pub(super) async fn wait_for_state(&mut self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix", "wait", "timeout", "ttl"])?;
        self.params.shows_ttl()?;
        self.authorize_poll().await?;
        let mut range = self.poll.read(&self.api, pin!(self.read_key(false))).await?;
        let (mut is_timed_out, mut listing) = (false, self.register(Revision(0)));
        let revision = loop {
            let exists = range.kvs.first().map(KeyValue::fields).map(|key| key.mod_revision);
            let after = Revision(range.header.map_or(0, |header| header.revision) as u64);
            if !self.conditions.is_known_state(exists) {
                break after;
            }
            listing.advance(after);
            if is_timed_out {
                break after;
            }
            is_timed_out = match self.start_poll(after)?.next().await {
                Err(RpcError::Compacted) => false,
                change => change?.is_none(),
            };
            // This member's state is at least as new as that of the first, linearizable read.
            range = self.read_key(true).await?;
        };
        let mut response = if range.kvs.is_empty() {
            let mut response = if self.conditions.is_known_state(None) {
                response::empty(StatusCode::NOT_MODIFIED)
            } else {
                not_found(None)
            };
            set_etag(&mut response, 0);
            set_revision_header(&mut response, range.header.as_ref());
            response
        } else {
            self.key_response(&range).await?
        };
        trace::attach(listing.receipt(revision));
        listing.complete();
        long_poll::forbid_caching(&mut response);
        Ok(response)
    }
}

/// A request that waits for a change to its keys.
struct KeyPoll<'a> {
    request: &'a RestRequest,
    keys: KeyRange,
    poll: ChangePoll,
    _permit: PollPermit<'a>,
    /// Counts the poll as a watch stream.
    _gauge: GaugeGuard,
}

impl KeyPoll<'_> {
    /// Returns the change, or `None` at the timeout. Fails as soon as the user may not read the keys.
    async fn next(&mut self) -> Result<Option<Rc<PolledChange>>, RpcError> {
        let api = &self.request.api;
        let user = self.request.caller.authenticated.as_ref();
        let authorize = || Ok(api.reauthorize_watch(user, &self.keys)?);
        self.request.poll.wait(api, pin!(self.poll.next(api, authorize))).await
    }
}

/// Encodes the changes of a revision to `keys`.
fn events_json(record: &RevisionRecord, keys: &KeyRange, values: ValueFormat) -> Bytes {
    let mut body = br#"{"revision":"#.to_vec();
    json::push_i64(&mut body, record.revision.0 as i64);
    body.extend_from_slice(br#","events":["#);
    let indexes = record.positions_of(keys).filter(|&at| keys.contains(record.changes[at].key()));
    for (at, event) in indexes.map(|index| Event::of_change(record, index, false)).enumerate() {
        let comma = if at > 0 { "," } else { "" };
        body.extend_from_slice(format!(r#"{comma}{{"type":"{}","#, name_of(&event)).as_bytes());
        push_event(&mut body, &event, Some(values));
        body.push(b'}');
    }
    body.extend_from_slice(b"]}\n");
    Bytes::from(body)
}
