//! Key changes as server-sent events, which browsers read with `EventSource`. A stream starts after
//! a client-supplied revision, or at the current one.
//!
//! The ID of a server-sent event is a revision up to which the client has received all changes. An
//! ID is sent when a stream opens, with the last event of each revision, and periodically while
//! idle. A client that reconnects with `Last-Event-ID` therefore receives every change at least
//! once, and its ID rarely predates the retained history. If it does, the stream restarts with a
//! list of all keys.
//!
//! The events `stale` and `current` tell when the member is cut off, and when it has caught up.

use std::{pin::Pin, sync::Arc, time::Duration};

use actix_http::{ConnectionType, StatusCode};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::{
    sync::mpsc,
    time::{Interval, MissedTickBehavior, interval},
};

use super::{
    RestError, RestRequest, freshness::FreshnessEvents, listing::push_key_value,
    params::ValueFormat,
};
use crate::{
    command::KeyRange,
    http::{
        json,
        response::{self, ApiBody, ApiResponse},
        v3::{
            ResponseStream, RpcHandlers,
            error::RpcError,
            methods::EncodedMessages,
            pb::{
                Event,
                etcdserverpb::{
                    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
                    watch_request::RequestUnion,
                },
            },
        },
    },
    types::Revision,
};

/// Interval between SSE comments and progress requests. A comment keeps proxies from closing the
/// connection and detects disconnected clients; a progress response provides a newer ID.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

impl RestRequest {
    /// Streams all changes after a revision. With `list`, all existing keys are sent first,
    /// followed by a `synced` event.
    pub(super) async fn events(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&[
            "prefix",
            "wait",
            "since",
            "list",
            "keys_only",
            "values",
            "max_stale",
        ])?;
        self.reject_conditions()?;
        let last_event_revision = match &self.last_event_id {
            None => None,
            Some(id) => {
                let id = std::str::from_utf8(id).ok().and_then(|id| id.trim().parse().ok());
                let id = id.filter(|id: &i64| *id >= 0);
                Some(id.ok_or_else(|| RestError::bad("Last-Event-ID must be a revision number"))?)
            }
        };
        let mut since = last_event_revision.or(self.params.since);
        let mut list = self.params.list && last_event_revision.is_none();
        if list && since.is_some() {
            return Err(RestError::bad("parameters list and since cannot be combined"));
        }
        let compacted = self.api.published.state.load().oldest_watchable().0 as i64;
        let is_compacted = since.is_some_and(|since| since.saturating_add(1) < compacted);
        if is_compacted && last_event_revision.is_none() {
            return Err(RpcError::Compacted.into());
        }
        let is_newer = match since {
            // An error response would stop `EventSource` permanently, so the check is postponed.
            Some(_) if self.api.published.freshness.state().is_stale() => None,
            Some(revision) => self.is_newer_than_store(revision).await.ok().flatten(),
            None => Some(false),
        };
        if is_newer == Some(true) && last_event_revision.is_none() {
            return Err(RestError::future_revision());
        }
        let is_reset = is_compacted || is_newer == Some(true);
        let unchecked = since.filter(|_| is_newer.is_none());
        if is_reset {
            (since, list) = (None, true);
        }
        let values = self.params.value_format()?;
        let mut encoder = SseEncoder { since, list, is_reset, values };
        let encode = move |response: &WatchResponse| encoder.encode(response);
        let (mut responses, requests) = self.watch(since, list, encode)?;
        let created = tokio::select! {
            created = next_text(&mut responses) => created?,
            () = self.api.shutdown.triggered() => return Err(RpcError::Stopped.into()),
        };
        let mut keep_alive = interval(KEEP_ALIVE_INTERVAL);
        keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        keep_alive.reset();
        let api = Arc::clone(&self.api);
        let shutdown = Box::pin(async move { api.shutdown.triggered().await });
        let (progress_requests, published) = (requests.clone(), Arc::clone(&self.api.published));
        let request_progress = move || {
            _ = progress_requests.try_send(progress_request());
            // A watch reports no progress before its first revision exists.
            since.is_none_or(|since| since < published.state.load().revision.0 as i64)
        };
        let sse_stream = SseStream { responses: Some(responses), requests, keep_alive, shutdown };
        let later = stream::unfold(sse_stream, async |mut sse_stream| {
            Some((sse_stream.next().await?, sse_stream))
        });
        let events = stream::iter([created]).chain(later);
        let unchecked = unchecked.map(|revision| Revision(revision as u64));
        let freshness = FreshnessEvents::new(&self.api, self.caller.max_stale.clone(), unchecked);
        let body = ApiBody::stream(freshness.add_to(events, request_progress));
        let mut response = response::with_body(StatusCode::OK, "text/event-stream", body);
        if self.max_stale().is_some() {
            // If the stream ends at the bound, a new connection may lead to another member.
            response.head_mut().set_connection_type(ConnectionType::Close);
        }
        Ok(response)
    }

    /// Starts a watch. Returns its responses, encoded by `encode`, and a sender for further
    /// requests.
    fn watch(
        &self,
        since: Option<i64>,
        list: bool,
        mut encode: impl FnMut(&WatchResponse) -> Bytes + 'static,
    ) -> Result<(ResponseStream<EncodedMessages>, mpsc::Sender<WatchRequest>), RpcError> {
        let KeyRange { key, range_end } = self.keys.clone();
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: since.map_or(0, |since| since.saturating_add(1)),
            send_initial: list,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (sender, receiver) = mpsc::channel(1);
        let later_requests = stream::unfold(receiver, async |mut receiver| {
            let request = receiver.recv().await?;
            Some((Ok(request), receiver))
        });
        let requests = stream::iter([Ok(create)]).chain(later_requests);
        // The stream carries a single watch and ends when that watch does.
        let encode = move |response: &WatchResponse, cause: Option<&RpcError>| match cause {
            Some(error) => Err(error.clone()),
            None if response.compact_revision > 0 => Err(RpcError::Compacted),
            None => Ok(encode(response)),
        };
        let rpcs = RpcHandlers::new(self.api.clone());
        let responses = rpcs.watch(&self.caller, Box::pin(requests), encode, None)?;
        Ok((responses, sender))
    }
}

/// Returns the next encoded response of a watch. End of stream is an error.
async fn next_text(responses: &mut ResponseStream<EncodedMessages>) -> Result<Bytes, RpcError> {
    loop {
        let text = responses.next().await.ok_or(RpcError::Stopped)??.bytes;
        if !text.is_empty() {
            return Ok(text);
        }
    }
}

/// A stream of server-sent events.
struct SseStream {
    /// None after an error.
    responses: Option<ResponseStream<EncodedMessages>>,
    /// Sends requests to the watch.
    requests: mpsc::Sender<WatchRequest>,
    keep_alive: Interval,
    shutdown: Pin<Box<dyn Future<Output = ()>>>,
}

impl SseStream {
    async fn next(&mut self) -> Option<Bytes> {
        let responses = self.responses.as_mut()?;
        let text = tokio::select! {
            biased;
            () = &mut self.shutdown => return None,
            text = next_text(responses) => text,
            _ = self.keep_alive.tick() => {
                // If the channel is full, the previous request is still pending until the watch has
                // read its history.
                _ = self.requests.try_send(progress_request());
                return Some(Bytes::from_static(b":\n\n"));
            }
        };
        let Err(error) = text else { return text.ok() };
        self.responses = None;
        if matches!(error, RpcError::Stopped | RpcError::Unwritable) {
            return None; // the client reconnects, to this member or another
        }
        let mut text = b"event: error\ndata: {\"message\":".to_vec();
        json::push_string(&mut text, error.message().as_bytes());
        if let Some(denial) = error.denial() {
            text.extend_from_slice(b",\"denial\":");
            json::push_string(&mut text, denial.to_string().as_bytes());
        }
        text.extend_from_slice(b"}\n\n");
        Some(Bytes::from(text))
    }
}

/// Encodes the responses of a watch as server-sent events.
struct SseEncoder {
    /// The revision after which the stream starts, if the client specified one.
    since: Option<i64>,
    /// Whether the existing keys are being listed.
    list: bool,
    /// Whether the stream is restarting because the client's ID is unusable.
    is_reset: bool,
    /// `None` if values are omitted.
    values: Option<ValueFormat>,
}

impl SseEncoder {
    fn encode(&mut self, response: &WatchResponse) -> Bytes {
        let mut text = Vec::new();
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if self.is_reset && response.created {
            text.extend_from_slice(b"event: reset\ndata: {}\n\n");
        } else if self.list && response.created {
            text.extend_from_slice(b":\n\n"); // flush the headers immediately
        }
        if !self.list && response.events.is_empty() {
            // A create response or a progress response. On creation, the changes after `since` have
            // not been sent yet.
            let known_revision =
                if response.created { self.since.unwrap_or(revision) } else { revision };
            text.extend_from_slice(format!("id: {known_revision}\n\n").as_bytes());
        }
        for (at, event) in response.events.iter().enumerate() {
            let revision = revision_of(event);
            text.extend_from_slice(format!("event: {}\n", name_of(event)).as_bytes());
            let next = response.events.get(at + 1);
            if !self.list && next.map_or(!response.fragment, |next| revision_of(next) != revision) {
                text.extend_from_slice(format!("id: {revision}\n").as_bytes());
            }
            text.extend_from_slice(b"data: {");
            push_event(&mut text, event, self.values);
            text.extend_from_slice(b"}\n\n");
        }
        if response.initial_done {
            self.list = false;
            let synced =
                format!("event: synced\nid: {revision}\ndata: {{\"revision\":{revision}}}\n\n");
            text.extend_from_slice(synced.as_bytes());
        }
        Bytes::from(text)
    }
}

/// Returns a request for the revision up to which the watch has delivered all events.
fn progress_request() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.fields().mod_revision)
}

pub(super) fn name_of(event: &Event) -> &'static str {
    if event.is_delete() { "delete" } else { "put" }
}

/// Appends the members of an event's JSON object.
pub(super) fn push_event(out: &mut Vec<u8>, event: &Event, values: Option<ValueFormat>) {
    if let Some(kv) = &event.kv {
        push_key_value(out, &kv.fields(), values.filter(|_| !event.is_delete()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::pb::{KeyValue, KeyValueMessage, etcdserverpb::ResponseHeader};

    fn encode(encoder: &mut SseEncoder, response: &WatchResponse) -> String {
        String::from_utf8(encoder.encode(response).to_vec()).unwrap()
    }

    fn encoder(list: bool) -> SseEncoder {
        SseEncoder { since: None, list, is_reset: false, values: Some(ValueFormat::Base64) }
    }

    fn response(revision: i64) -> WatchResponse {
        let header = ResponseHeader { revision, ..ResponseHeader::default() };
        WatchResponse { header: Some(header), ..WatchResponse::default() }
    }

    #[test]
    fn ids_are_sent_without_events_too() {
        let created = WatchResponse { created: true, ..response(9) };
        let mut encoder = encoder(false);
        assert_eq!(encode(&mut encoder, &created), "id: 9\n\n");
        assert_eq!(encode(&mut encoder, &response(12)), "id: 12\n\n", "progress");
        encoder.since = Some(5);
        let text = encode(&mut encoder, &created);
        assert_eq!(text, "id: 5\n\n", "what happened since is still to come");
        (encoder.list, encoder.is_reset) = (true, true);
        assert_eq!(encode(&mut encoder, &created), "event: reset\ndata: {}\n\n");
        assert_eq!(encode(&mut encoder, &response(12)), "", "not all of it is there");
    }

    #[actix::test]
    async fn an_idle_stream_requests_progress() {
        let (requests, mut received) = mpsc::channel(1);
        let responses: ResponseStream<EncodedMessages> = Box::pin(stream::pending());
        let mut sse_stream = SseStream {
            responses: Some(responses),
            requests,
            keep_alive: interval(KEEP_ALIVE_INTERVAL),
            shutdown: Box::pin(std::future::pending()),
        };
        for _ in 0..2 {
            sse_stream.keep_alive.reset_immediately();
            assert_eq!(
                sse_stream.next().await.as_deref(),
                Some(&b":\n\n"[..]),
                "also while the watch does not respond"
            );
        }
        let request = received.recv().await.and_then(|request| request.request_union);
        assert_eq!(request, Some(RequestUnion::ProgressRequest(WatchProgressRequest {})));
    }

    fn event(r#type: i32, key: &'static str, revision: i64) -> Event {
        let kv = KeyValueMessage {
            key: key.into(),
            mod_revision: revision,
            ..KeyValueMessage::default()
        };
        Event { r#type, kv: Some(KeyValue::Decoded(Box::new(kv))), prev_kv: None }
    }

    #[test]
    fn an_id_comes_with_the_last_event_of_its_revision() {
        let response = WatchResponse {
            events: vec![event(0, "/a", 2), event(1, "/b", 2), event(0, "/c", 3)],
            ..WatchResponse::default()
        };
        let put = "event: put\ndata: {\"key\":\"/a\",\"mod_revision\":2,\"value\":\"\"}\n\n";
        let delete = "event: delete\nid: 2\ndata: {\"key\":\"/b\",\"mod_revision\":2}\n\n";
        let last =
            "event: put\nid: 3\ndata: {\"key\":\"/c\",\"mod_revision\":3,\"value\":\"\"}\n\n";
        let text = encode(&mut encoder(false), &response);
        assert_eq!(text, format!("{put}{delete}{last}"));
    }

    #[test]
    fn listed_keys_have_no_id_until_the_list_is_complete() {
        let mut encoder = encoder(true);
        let listed = WatchResponse {
            events: vec![event(0, "/a", 9), event(0, "/b", 4)],
            ..WatchResponse::default()
        };
        assert!(!encode(&mut encoder, &listed).contains("id:"));
        let done = WatchResponse { initial_done: true, ..response(9) };
        let synced = "event: synced\nid: 9\ndata: {\"revision\":9}\n\n";
        assert_eq!(encode(&mut encoder, &done), synced);
        let later = WatchResponse { events: vec![event(0, "/a", 10)], ..WatchResponse::default() };
        assert!(encode(&mut encoder, &later).contains("id: 10\n"));
    }
}
