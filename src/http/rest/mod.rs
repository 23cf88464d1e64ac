//! The plain HTTP API, for `curl` and browsers: `/kv/a/b` addresses the key `/a/b`, the body is its
//! value, and the `ETag` is its mod revision. `/kv?key=…` addresses keys that do not begin with a
//! slash. See docs/plain-http-reference.md for the reference.
//!
//! [`params`] parses the query, and [`conditions`] parses `If-Match` and `If-None-Match`. [`keys`]
//! reads and writes single keys, [`listing`] lists and deletes by prefix, [`browse`] lists folders
//! and searches, [`ttl`] handles keys that expire, [`poll`] serves long polls, and [`events`]
//! streams changes. [`patch`] changes several keys atomically, and [`history`] lists past changes.

use std::{convert::identity, pin::pin};

use actix_web::{
    HttpRequest, HttpResponse,
    http::{
        Method, StatusCode,
        header::{self, ContentRangeSpec, HeaderName, HeaderValue},
    },
    web::ServiceConfig,
};
use bytes::Bytes;

pub use self::{caller::HttpCaller, error::RestError, patch::PatchedKeys};
use self::{conditions::Conditions, folder::SharedFolders, params::Params};
use super::{
    availability,
    body::RequestBody,
    caching,
    connection::await_event,
    context::ConnectionContext,
    long_poll::{LongPoll, REVISION},
    response::{self, ApiResponse},
    routing::{Prefix, path_tail, strip_scope},
    stale,
    v3::error::RpcError,
};
use crate::{
    audit_log::AuditedOperation,
    command::{KeyRange, V3Range, prefix_range_end},
    metrics::V2RequestKind,
    service::{caller::RequestContext, staleness::MaxStale, watchers::confirmation::Confirmation},
    storage::v3::RangeOutcome,
};

pub mod browse;
mod caller;
mod changes;
pub mod conditions;
mod error;
pub mod events;
mod folder;
mod freshness;
mod history;
pub mod keys;
pub mod listing;
pub mod params;
mod patch;
pub mod patch_body;
pub mod poll;
mod recent_events;
pub mod ttl;

/// The path prefix of this API.
pub const SCOPE: &str = "/kv";

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

pub fn routes(config: &mut ServiceConfig) {
    config.app_data(SharedFolders::default());
    config.service(Prefix(SCOPE, handle));
}

/// Whether a path belongs to this API. The rest of the path is the key, verbatim: dots and empty
/// segments are not normalized.
pub fn is_key(path: &[u8]) -> bool {
    strip_scope(path, SCOPE).is_some()
}

/// A parsed request, with the context common to all handlers.
struct RestRequest {
    api: ConnectionContext,
    folders: SharedFolders,
    caller: RequestContext,
    key: Bytes,
    /// The range that the key and the `prefix` parameter select.
    keys: KeyRange,
    params: Params,
    conditions: Conditions,
    confirmation: Option<Box<Confirmation>>,
    poll: LongPoll,
    /// `Accept: text/event-stream`.
    wants_events: bool,
    last_event_id: Option<Vec<u8>>,
    /// The path under which a reverse proxy serves this member. Empty, or without a trailing slash.
    base_path: String,
}

/// Describes a request for the audit log.
pub fn operation(path: &[u8], query: &str, method: &Method) -> AuditedOperation {
    let operation = match *method {
        Method::PUT => AuditedOperation::of("put"),
        Method::PATCH => AuditedOperation::of("txn"),
        Method::DELETE => AuditedOperation::of("delete"),
        _ => AuditedOperation::rejections_only("read"),
    };
    let params = Params::parse(query).unwrap_or_default();
    let path_key = strip_scope(path, SCOPE).unwrap_or_default();
    operation.key_or_prefix(params.key.as_deref().unwrap_or(path_key), params.prefix)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Get,
    Put,
    Patch,
    Delete,
}

async fn handle(request: &HttpRequest) -> HttpResponse {
    let api = ConnectionContext::of(request);
    let (verb, kind) = match *request.method() {
        Method::GET | Method::HEAD => (Verb::Get, V2RequestKind::Read),
        Method::PUT => (Verb::Put, V2RequestKind::Write),
        Method::PATCH => (Verb::Patch, V2RequestKind::Write),
        Method::DELETE => (Verb::Delete, V2RequestKind::Write),
        _ => {
            return response::method_not_allowed(Some("GET, HEAD, PUT, PATCH, DELETE"))
                .map_into_boxed_body();
        }
    };
    let mut parsed = match parse_request(&api, request) {
        Ok(parsed) => parsed,
        Err(error) => {
            let response = error.to_response();
            let status = response.status().as_u16();
            api.monitoring.metrics.count_kv_request(V2RequestKind::Rejected, status);
            return response.map_into_boxed_body();
        }
    };
    let waits = request.method() == Method::GET && (parsed.params.wait || parsed.wants_events);
    let kind = if waits { V2RequestKind::Watch } else { kind };
    let max_stale = parsed.params.max_stale.map(MaxStale::new);
    let mut caller = HttpCaller::of(request);
    caller.context.max_stale.clone_from(&max_stale);
    let (has_tag, is_serializable) = (parsed.params.tag.is_some(), parsed.params.serializable);
    let reads_copy =
        is_serializable || (waits && parsed.wants_events) || parsed.params.since.is_some();
    let response = pin!(async {
        let result = async {
            caller.authenticate(&api, parsed.poll, reads_copy).await?;
            parsed.caller = RequestContext { api: "kv", ..std::mem::take(&mut caller.context) };
            parsed.dispatch(verb, request).await
        };
        let (response, kind) = match result.await {
            Ok(mut response) => {
                if is_serializable {
                    stale::mark_not_modified(&api, &mut response);
                }
                stale::mark(&api, max_stale.as_deref(), &mut response);
                if has_tag {
                    caching::avoid_not_modified(&mut response);
                }
                (response, kind)
            }
            Err(error) => (caller.error_response(&error), V2RequestKind::Rejected),
        };
        api.monitoring.metrics.count_kv_request(kind, response.status().as_u16());
        response
    });
    if waits { await_event(request, response).await } else { response.await.map_into_boxed_body() }
}

/// Parses a request, whose caller is still to be authenticated. The result is boxed, because each future
/// that it passes through would copy it.
fn parse_request(
    api: &ConnectionContext,
    request: &HttpRequest,
) -> Result<Box<RestRequest>, RestError> {
    let (mut params, path_key) = (Params::parse(request.query_string())?, path_tail(request));
    let key = match params.key.take() {
        None => path_key,
        Some(key) if path_key.is_empty() => key.into(),
        Some(_) => {
            return Err(RestError::bad("the key is specified in both the path and the query"));
        }
    };
    if key.is_empty() && !params.prefix && !params.folders {
        return Err(RestError::bad("a key is required, as in /kv/a/b or /kv?key=a"));
    }
    let headers = request.head().headers();
    if !headers.get(header::CONTENT_RANGE).is_none_or(is_whole_value) {
        return Err(RestError::bad("a part of a value cannot be written; omit Content-Range"));
    }
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or("");
    let conditions = Conditions::parse(headers)?.with_tag(params.tag.as_deref());
    let has_state = params.since.is_some() || conditions.oldest_known().is_some();
    let (watcher, rejected) = (params.watcher.take(), params.rejected.take());
    let confirmation =
        Confirmation::parse(watcher.as_deref(), rejected.as_deref(), params.stopped, has_state)
            .map_err(|error| RestError::bad(error.to_string()))?;
    let (key, keys) = key_and_range(&key, params.prefix);
    Ok(Box::new(RestRequest {
        api: api.clone(),
        folders: request.app_data().cloned().expect("`routes` has added them"),
        caller: RequestContext::default(),
        key,
        keys,
        poll: LongPoll::start(params.timeout),
        conditions,
        confirmation,
        params,
        wants_events: accept.contains("text/event-stream"),
        last_event_id: headers.get(LAST_EVENT_ID).map(|id| id.as_bytes().to_vec()),
        base_path: headers.get(FORWARDED_PREFIX).and_then(base_path).unwrap_or_default(),
    }))
}

/// Returns a key, and the range that it selects by itself or as a prefix. They share their memory.
fn key_and_range(key: &[u8], is_prefix: bool) -> (Bytes, KeyRange) {
    const NUL: Bytes = Bytes::from_static(&[0]);
    if !is_prefix {
        let key = Bytes::copy_from_slice(key);
        return (key.clone(), KeyRange::one(key));
    }
    if key.is_empty() {
        return (Bytes::new(), KeyRange { key: NUL, range_end: NUL }); // all keys
    }
    let mut range_end = Bytes::from([key, &prefix_range_end(key)].concat());
    let key = range_end.split_to(key.len());
    (key.clone(), KeyRange { key, range_end })
}

/// Whether a `Content-Range` covers the whole value, as with `curl -C - -T FILE`.
fn is_whole_value(header: &HeaderValue) -> bool {
    let spec = header.to_str().ok().and_then(|text| text.parse().ok());
    matches!(spec, Some(ContentRangeSpec::Bytes { range: Some((0, last)), instance_length })
        if instance_length == last.checked_add(1))
}

/// Parses `X-Forwarded-Prefix`. Returns `None` unless it is a plain path, so that a link that
/// begins with it stays on this host and needs no escaping.
fn base_path(header: &HeaderValue) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~%:@".contains(&byte);
    // Each proxy in a chain appends the prefix that it has removed.
    let prefixes = header.to_str().ok()?.split(',');
    let segments = prefixes.flat_map(|prefix| prefix.trim().split('/'));
    let segments = segments.filter(|segment| !segment.is_empty());
    segments.map(|segment| segment.bytes().all(is_plain).then(|| format!("/{segment}"))).collect()
}

impl RestRequest {
    /// The other futures are boxed, so that they do not enlarge that of a waiting poll.
    async fn dispatch(
        self: Box<Self>,
        verb: Verb,
        request: &HttpRequest,
    ) -> Result<ApiResponse, RestError> {
        let Params { prefix, wait, serializable, .. } = self.params;
        if verb != Verb::Get {
            return Box::pin(self.change(verb, RequestBody::of(request))).await;
        }
        if !(wait || serializable || self.wants_events) {
            let (api, accepts_stale) = (self.api.clone(), self.max_stale().is_some());
            return Box::pin(async move {
                if self.is_for_one_key() {
                    return availability::read(&api, accepts_stale, pin!(self.get())).await;
                }
                availability::read(&api, accepts_stale, Box::pin(self.read()).as_mut()).await
            })
            .await;
        }
        self.api.require_data().map_err(RpcError::from)?;
        if let Some(max_stale) = self.max_stale().filter(|_| serializable) {
            max_stale.check(&self.api).map_err(RpcError::from)?;
        }
        if (wait || self.wants_events) && !prefix && self.key.ends_with(b"/") {
            return Box::pin(self.watch_folder_key()).await;
        }
        self.read().await
    }

    async fn change(
        self: Box<Self>,
        verb: Verb,
        body: RequestBody,
    ) -> Result<ApiResponse, RestError> {
        let api = &self.api.clone();
        if verb == Verb::Put {
            let value = body.read(api.settings.max_request_bytes, Some(api)).await?;
            availability::write(api, pin!(self.put(value))).await
        } else if verb == Verb::Patch {
            Box::pin(self.patch(body)).await
        } else if self.params.prefix {
            availability::write(api, Box::pin(self.delete_all()).as_mut()).await
        } else {
            availability::write(api, Box::pin(self.delete()).as_mut()).await
        }
    }

    /// Watches a single key that ends with a slash, which is rarely what the client wants. It may be,
    /// so the request is served, with a hint if no such key exists.
    async fn watch_folder_key(self: Box<Self>) -> Result<ApiResponse, RestError> {
        const HINT: &str = "this watches only the key itself, which does not exist; add the \
                            parameter prefix to watch the keys that start with it";
        let query = V3Range { keys: self.keys.clone(), count_only: true, ..V3Range::default() };
        if self.read_range(query, true).await.is_ok_and(|range| range.count > 0) {
            return self.read().await;
        }
        let mut response = self.read().await?;
        if response.status() != StatusCode::OK || response.headers().get(REVISION).is_none() {
            let name = HeaderName::from_static("callboard-hint");
            response.headers_mut().insert(name, HeaderValue::from_static(HINT));
        }
        Ok(response)
    }

    async fn read(mut self: Box<Self>) -> Result<ApiResponse, RestError> {
        let Params { prefix, wait, folders, .. } = self.params;
        if self.params.history {
            Box::pin(self.history()).await
        } else if wait && self.params.stopped {
            Box::pin(self.record_stop()).await
        } else if wait && !prefix && self.conditions.is_only_none_match() {
            Box::pin(self.wait_for_state()).await
        } else if wait && self.conditions.is_only_none_match() {
            Box::pin(self.wait_for_folder()).await
        } else if wait {
            self.wait_for_events().await.map_err(RestError::with_listing_advice)
        } else if self.wants_events {
            Box::pin(self.events()).await.map_err(RestError::with_listing_advice)
        } else if self.is_for_one_key() {
            Box::pin(self.get()).await
        } else if folders {
            Box::pin(self.list_folder()).await
        } else if self.params.contains.is_some() {
            Box::pin(self.search()).await
        } else {
            Box::pin(self.list()).await.map_err(RestError::with_listing_advice)
        }
    }

    /// Whether a read that does not wait is for the value of a key.
    fn is_for_one_key(&self) -> bool {
        let Params { history, folders, prefix, ref contains, .. } = self.params;
        !(history || folders || prefix || contains.is_some())
    }

    fn max_stale(&self) -> Option<&MaxStale> {
        self.caller.max_stale.as_deref()
    }

    /// Counts a body towards `--max-response-bytes` until it is sent.
    fn track_response(&self, body: Vec<u8>) -> Bytes {
        self.api.budgets.read_responses.track(self.api.connection(), body.into())
    }

    async fn read_range(
        &self,
        query: V3Range,
        serializable: bool,
    ) -> Result<RangeOutcome, RpcError> {
        let (api, caller) = (&self.api, &self.caller);
        Ok(api.read_range(caller, api.connection(), query, serializable, identity).await?.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_keys() {
        for path in [&b"/kv"[..], b"/kv/", b"/kv/a", b"/kv//../a/.", b"/kv/\xff"] {
            assert!(is_key(path), "{path:?}");
        }
        for path in [&b"/kvx"[..], b"/k", b"/", b"", b"//kv/a"] {
            assert!(!is_key(path), "{path:?}");
        }
    }

    #[test]
    fn ends_of_prefixes() {
        for (prefix, end) in
            [(&b"/a/"[..], &b"/a0"[..]), (b"a\xff", b"b"), (b"\xff\xff", b"\0"), (b"", b"\0")]
        {
            assert_eq!(prefix_range_end(prefix), end, "{prefix:?}");
        }
    }
}
