//! Long polls: for the next change after a revision, or for a key's state to differ from the
//! client's copy.

use std::{cell::OnceCell, pin::pin, rc::Rc};

use actix_http::StatusCode;
use bytes::Bytes;

use super::{
    RestError, RestRequest,
    events::{name_of, next_text, progress_request, push_event, revision_of},
    keys::{not_found, set_etag, set_revision_header},
    params::ValueFormat,
};
use crate::{
    http::{
        json,
        long_poll::{self, LongPoll, REVISION},
        response::{self, ApiResponse},
        v3::{
            error::{COMPACTED, RpcError},
            pb::{
                KeyValue,
                etcdserverpb::{RangeRequest, WatchResponse},
            },
        },
    },
    types::Revision,
};

/// The first response of a poll's watch, apart from the confirmation of its creation.
#[derive(Clone, Copy)]
enum FirstResponse {
    /// The changes of this revision.
    Events(i64),
    /// There are no changes up to this revision.
    Progress(i64),
}

impl RestRequest {
    /// Returns the changes of the next revision that has any:
    /// `{"revision":…,"events":[{"type":"put",…}]}`. At the timeout, returns the revision up to
    /// which there are none.
    pub(super) async fn wait_for_events(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix", "wait", "since", "timeout", "values"])?;
        self.reject_conditions()?;
        let (mut since, timeout) = (self.params.since, self.params.timeout);
        let poll = LongPoll::start(&self.api, timeout);
        // Otherwise the client would get timeouts, and miss changes, until the store catches up.
        if timeout.is_some()
            && poll.complete(async { Ok(self.is_newer_than_store(since).await) }).await?
        {
            let text = "the revision is newer than the store, which may have been restored";
            return Err(RestError::new(StatusCode::GONE, text));
        }
        loop {
            match (self.next_events(poll, since).await, since) {
                (Err(error), Some(compacted)) if error == COMPACTED && timeout.is_some() => {
                    since = Some(self.unchanged_until(compacted).await?.ok_or(COMPACTED)?);
                }
                (result, _) => return Ok(result?),
            }
        }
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
        let modified = self.services.range(&self.caller, request).await?.message;
        let state = self.api.published.state.load();
        let is_unchanged =
            modified.kvs.is_empty() && !state.may_have_deletions_after(Revision(since as u64));
        Ok(modified.header.filter(|_| is_unchanged).map(|header| header.revision))
    }

    /// Watches the keys until the first change after `since`, or the timeout.
    async fn next_events(
        &self,
        poll: LongPoll<'_>,
        since: Option<i64>,
    ) -> Result<ApiResponse, RpcError> {
        let values = self.params.values;
        let store_revision = || self.api.published.state.load().revision.0 as i64;
        let start = since.unwrap_or_else(store_revision);
        let first = Rc::new(OnceCell::new());
        let encode = {
            let first = Rc::clone(&first);
            move |response: &WatchResponse| encode(response, values, &first)
        };
        let (mut responses, requests) = self.watch(since, false, encode)?;
        let mut text = pin!(next_text(&mut responses));
        let mut body = poll.wait(&mut text).await?;
        if body.is_none() && store_revision() > start {
            // Store's progress message is ordered behind all events up to its revision, which the
            // published revision is not.
            _ = requests.try_send(progress_request());
            let grace = LongPoll::start(&self.api, Some(self.api.settings.request_timeout));
            body = grace.wait(&mut text).await?;
        }
        Ok(match (body, first.get()) {
            (Some(body), Some(&FirstResponse::Events(revision))) => {
                let mut response = response::json(StatusCode::OK, body);
                response::set_number(&mut response, &REVISION, revision as u64);
                long_poll::forbid_caching(&mut response);
                response
            }
            (Some(_), Some(&FirstResponse::Progress(revision))) => long_poll::timed_out(revision),
            _ => long_poll::timed_out(start),
        })
    }

    /// Returns the key as soon as it does not match `If-None-Match`, or 304 at the timeout.
    pub(super) async fn wait_for_state(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix", "wait", "timeout", "ttl"])?;
        self.params.shows_ttl()?;
        let poll = LongPoll::start(&self.api, self.params.timeout);
        let mut range = poll.complete(self.read_key(false)).await?;
        let mut is_timed_out = false;
        loop {
            let exists = range.kvs.first().map(KeyValue::fields).map(|key| key.mod_revision);
            if is_timed_out || !self.conditions.is_known_state(exists) {
                break;
            }
            let after = range.header.map_or(0, |header| header.revision);
            let change = long_poll::await_change(&self.services, &self.caller, self.range(), after);
            is_timed_out = poll.wait(change).await?.is_none();
            // This member's state is at least as new as that of the first, linearizable read.
            range = self.read_key(true).await?;
        }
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
        long_poll::forbid_caching(&mut response);
        Ok(response)
    }
}

/// Encodes a response of a poll's watch, and records the first one that ends the poll. Only that
/// one encodes as non-empty.
fn encode(response: &WatchResponse, values: ValueFormat, first: &OnceCell<FirstResponse>) -> Bytes {
    if first.get().is_some() {
        return Bytes::new();
    }
    if let Some(revision) = response.events.first().map(revision_of) {
        _ = first.set(FirstResponse::Events(revision));
        return events_json(response, revision, values);
    }
    match response.header {
        Some(header) if !response.created => {
            _ = first.set(FirstResponse::Progress(header.revision));
            Bytes::from_static(b"progress")
        }
        _ => Bytes::new(),
    }
}

/// Encodes the events of `revision`. If the response has later ones, the client requests them next.
fn events_json(response: &WatchResponse, revision: i64, values: ValueFormat) -> Bytes {
    let mut body = br#"{"revision":"#.to_vec();
    json::push_i64(&mut body, revision);
    body.extend_from_slice(br#","events":["#);
    let events = response.events.iter().take_while(|event| revision_of(event) == revision);
    for (at, event) in events.enumerate() {
        let comma = if at > 0 { "," } else { "" };
        body.extend_from_slice(format!(r#"{comma}{{"type":"{}","#, name_of(event)).as_bytes());
        push_event(&mut body, event, Some(values));
        body.push(b'}');
    }
    body.extend_from_slice(b"]}\n");
    Bytes::from(body)
}
