//! The plain HTTP API, for `curl` and browsers: `/kv/a/b` addresses the key `/a/b`, the body is its
//! value, and the `ETag` is its mod revision. `/kv?key=…` addresses keys that do not begin with a
//! slash. See docs/plain-http.md for the reference.
//!
//! [`params`] parses the query, and [`conditions`] parses `If-Match` and `If-None-Match`. [`keys`]
//! reads and writes single keys, [`listing`] lists and deletes by prefix, [`browse`] lists folders
//! and searches, [`ttl`] handles keys that expire, [`poll`] serves long polls, and [`events`]
//! streams changes. All of them apply the same checks as the v3 services, which most of them call.

use std::{borrow::Cow, pin::pin, sync::Arc};

use actix_http::{
    Method, Payload, Request, StatusCode,
    header::{self, HeaderValue},
};
use bytes::Bytes;
use futures_util::FutureExt as _;

use self::{conditions::Conditions, params::Params};
use super::{
    availability,
    body::{self, BodyError},
    gateway,
    long_poll::{LongPoll, REVISION},
    response::{self, ApiResponse},
    v3::{
        Services,
        error::{
            COMPACTED, Code, NO_SPACE, NOT_SUPPORTED_FOR_LEARNER, REQUEST_TOO_LARGE, RpcError,
            TOO_MANY_REQUESTS, USER_EMPTY,
        },
        pb::etcdserverpb::RangeRequest,
    },
};
use crate::{
    audit_log::AuditedOperation,
    command::prefix_range_end,
    http::{
        credentials::{self, Challenge, basic},
        response::RouteOutcome,
    },
    metrics::V2RequestKind,
    service::{ApiContext, auth::PasswordError, caller::RequestContext, limits::LimitExceeded},
};

pub mod browse;
pub mod conditions;
pub mod events;
pub mod keys;
pub mod listing;
pub mod params;
pub mod poll;
pub mod ttl;

/// The path prefix of this API.
const PREFIX: &[u8] = b"/kv";

/// Whether a path belongs to this API. The rest of the path is the key, verbatim: dots and empty
/// segments are not normalized.
pub fn is_key(path: &[u8]) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|key| key.is_empty() || key[0] == b'/')
}

/// The status and message of an error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestError {
    status: StatusCode,
    text: Cow<'static, str>,
    /// Whether the client should retry the request.
    is_temporary: bool,
}

impl RestError {
    fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> RestError {
        RestError { status, text: text.into(), is_temporary: false }
    }

    /// Returns the error for an invalid request.
    fn bad(text: impl Into<Cow<'static, str>>) -> RestError {
        RestError::new(StatusCode::BAD_REQUEST, text)
    }

    /// Adds what to do next, if this is a 410. The first line remains etcd's message.
    fn with_listing_advice(mut self) -> RestError {
        if self.status == StatusCode::GONE {
            let advice = "list the keys again, and continue from the revision of that list";
            self.text = format!("{}\n{advice}", self.text).into();
        }
        self
    }

    /// Builds the response.
    pub fn to_response(&self) -> ApiResponse {
        let mut response = response::error_text(self.status, format!("{}\n", self.text));
        if self.is_temporary {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

impl From<RpcError> for RestError {
    fn from(error: RpcError) -> RestError {
        let status = match error.code {
            Code::OutOfRange if error == COMPACTED => StatusCode::GONE,
            Code::InvalidArgument if error == REQUEST_TOO_LARGE => StatusCode::PAYLOAD_TOO_LARGE,
            // etcd's gateway returns 400 here.
            Code::InvalidArgument if error == USER_EMPTY => StatusCode::UNAUTHORIZED,
            Code::ResourceExhausted if error == NO_SPACE => StatusCode::INSUFFICIENT_STORAGE,
            // Proxies and clients try another member only after 503.
            _ if error == NOT_SUPPORTED_FOR_LEARNER => StatusCode::SERVICE_UNAVAILABLE,
            code => gateway::error::status(code),
        };
        let is_temporary = error == TOO_MANY_REQUESTS;
        RestError { is_temporary, ..RestError::new(status, error.message) }
    }
}

impl From<LimitExceeded> for RestError {
    fn from(error: LimitExceeded) -> RestError {
        RpcError::from(error).into()
    }
}

impl From<BodyError> for RestError {
    fn from(error: BodyError) -> RestError {
        match error {
            BodyError::TooLarge => REQUEST_TOO_LARGE.into(),
            BodyError::Broken => RestError::bad("the request body is incomplete"),
            BodyError::NoTurn(error) => RpcError::from(error).into(),
            BodyError::Slow => {
                RestError::new(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body")
            }
        }
    }
}

/// A parsed request, with the context common to all handlers.
struct RestRequest {
    api: Arc<ApiContext>,
    services: Services,
    caller: RequestContext,
    key: Vec<u8>,
    params: Params,
    conditions: Conditions,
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
        Method::DELETE => AuditedOperation::of("delete"),
        _ => AuditedOperation::rejections_only("read"),
    };
    let params = Params::parse(query).unwrap_or_default();
    let path_key = path.strip_prefix(PREFIX).unwrap_or_default();
    let key = params.key.as_deref().unwrap_or(path_key);
    if params.prefix { operation.range(key, &prefix_range_end(key)) } else { operation.key(key) }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Get,
    Put,
    Delete,
}

/// Handles a request for a path that [`is_key`] accepts.
pub fn handle(
    api: &Arc<ApiContext>,
    path: &[u8],
    query: &str,
    request: &mut Request,
) -> RouteOutcome {
    let (verb, kind) = match *request.method() {
        Method::GET | Method::HEAD => (Verb::Get, V2RequestKind::Read),
        Method::PUT => (Verb::Put, V2RequestKind::Write),
        Method::DELETE => (Verb::Delete, V2RequestKind::Write),
        _ => {
            return RouteOutcome::Now(response::method_not_allowed(Some("GET, HEAD, PUT, DELETE")));
        }
    };
    let rest_request = match parse_request(api, path, query, request) {
        Ok(rest_request) => rest_request,
        Err(error) => return RouteOutcome::Now(error.to_response()),
    };
    let declared_len = body::declared_len(request.head());
    let payload = request.take_payload();
    let metrics = Arc::clone(api);
    let password = request.head().headers().get(header::AUTHORIZATION);
    let password = password.and_then(|value| basic(value.as_bytes()));
    let challenge = Challenge::for_request(request.head().headers());
    RouteOutcome::later(async move {
        let (response, kind) =
            match rest_request.dispatch(password, verb, payload, declared_len).await {
                Ok(response) => (response, kind),
                Err(error) => (challenge.add_to(error.to_response()), V2RequestKind::Rejected),
            };
        metrics.monitoring.metrics.count_kv_request(kind, response.status().as_u16());
        response
    })
}

fn parse_request(
    api: &Arc<ApiContext>,
    path: &[u8],
    query: &str,
    request: &Request,
) -> Result<RestRequest, RestError> {
    let mut params = Params::parse(query)?;
    let path_key = path.strip_prefix(PREFIX).unwrap_or_default();
    let key = match params.key.take() {
        None => path_key.to_vec(),
        Some(key) if path_key.is_empty() => key,
        Some(_) => {
            return Err(RestError::bad("the key is specified in both the path and the query"));
        }
    };
    if key.is_empty() && !params.prefix && !params.folders {
        return Err(RestError::bad("a key is required, as in /kv/a/b or /kv?key=a"));
    }
    let headers = request.head().headers();
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or("");
    Ok(RestRequest {
        api: Arc::clone(api),
        services: Services::new(Arc::clone(api)),
        caller: RequestContext { api: "kv", ..credentials::caller(request) },
        key,
        poll: LongPoll::start(params.timeout),
        params,
        conditions: Conditions::parse(headers)?,
        wants_events: accept.contains("text/event-stream"),
        last_event_id: headers.get("last-event-id").map(|id| id.as_bytes().to_vec()),
        base_path: headers.get("x-forwarded-prefix").and_then(base_path).unwrap_or_default(),
    })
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
    async fn dispatch(
        mut self,
        password: Option<(String, String)>,
        verb: Verb,
        payload: Payload,
        declared_len: Option<u64>,
    ) -> Result<ApiResponse, RestError> {
        if let Err(error) =
            check_credentials(&self.api, &mut self.caller, password, self.poll).await
        {
            body::discard(payload, declared_len).await;
            return Err(error);
        }
        let api = Arc::clone(&self.api);
        if verb == Verb::Put {
            let value =
                body::read(payload, declared_len, api.settings.max_request_bytes, Some(&api))
                    .await?;
            return availability::write(&api, pin!(self.put(value))).await;
        }
        body::discard(payload, declared_len).await;
        let Params { prefix, wait, serializable, .. } = self.params;
        match verb {
            Verb::Delete if prefix => availability::write(&api, pin!(self.delete_all())).await,
            Verb::Delete => availability::write(&api, pin!(self.delete())).await,
            _ if wait || serializable || self.wants_events => {
                api.require_data().map_err(RpcError::from)?;
                if (wait || self.wants_events) && !prefix && self.key.ends_with(b"/") {
                    return Box::pin(self.watch_folder_key()).await;
                }
                self.read().await
            }
            _ => availability::read(&api, pin!(self.read())).await,
        }
    }

    /// Watches a single key that ends with a slash, which is rarely what the client wants. It may be,
    /// so the request is served, with a hint if no such key exists.
    async fn watch_folder_key(self) -> Result<ApiResponse, RestError> {
        const HINT: &str = "this watches only the key itself, which does not exist; add the \
                            parameter prefix to watch the keys that start with it";
        let request = RangeRequest {
            key: self.key.clone().into(),
            range_end: prefix_range_end(&self.key).into(),
            limit: 1,
            keys_only: true,
            serializable: true,
            ..RangeRequest::default()
        };
        let first = self.services.range(&self.caller, request).await.ok();
        let first = first.and_then(|range| range.message.kvs.into_iter().next());
        if first.as_ref().is_some_and(|first| first.fields().key == self.key) {
            return self.read().await;
        }
        // Without a timeout or a position, it is not part of a loop, and would never show the hint.
        let is_bare = self.params.timeout.is_none()
            && self.params.since.is_none()
            && !self.wants_events
            && !self.conditions.is_only_none_match();
        if is_bare && first.is_some() {
            return Err(RestError::bad(format!("{HINT}, or timeout to wait for the key")));
        }
        let mut response = self.read().await?;
        if response.status() != StatusCode::OK || response.headers().get(REVISION).is_none() {
            let name = header::HeaderName::from_static("callboard-hint");
            response.headers_mut().insert(name, HeaderValue::from_static(HINT));
        }
        Ok(response)
    }

    async fn read(self) -> Result<ApiResponse, RestError> {
        let Params { prefix, wait, folders, .. } = self.params;
        if wait && !prefix && self.conditions.is_only_none_match() {
            Box::pin(self.wait_for_state()).await
        } else if wait {
            self.wait_for_events().await.map_err(RestError::with_listing_advice)
        } else if self.wants_events {
            Box::pin(self.events()).await.map_err(RestError::with_listing_advice)
        } else if folders {
            self.list_folder().await
        } else if self.params.contains.is_some() {
            self.search().await
        } else if prefix {
            self.list().await.map_err(RestError::with_listing_advice)
        } else {
            self.get().await
        }
    }

    /// Counts a body towards `--max-response-bytes` until it is sent.
    fn track_response(&self, body: Vec<u8>) -> Bytes {
        self.api.limits.responses().track_response(body.into())
    }

    /// Returns the start and end of the range selected by the key and the `prefix` parameter.
    fn range(&self) -> (Vec<u8>, Vec<u8>) {
        if !self.params.prefix {
            return (self.key.clone(), Vec::new());
        }
        if self.key.is_empty() {
            return (vec![0], vec![0]); // all keys
        }
        (self.key.clone(), prefix_range_end(&self.key))
    }
}

/// Checks the caller's password, or waits until this member knows the caller's token.
pub async fn check_credentials(
    api: &ApiContext,
    caller: &mut RequestContext,
    password: Option<(String, String)>,
    poll: LongPoll,
) -> Result<(), RestError> {
    if let Some((user, password)) = password {
        authenticate(api, caller, &user, &password).await?;
    } else if caller.token.is_some() {
        poll.read(api, pin!(api.wait_for_token(caller).map(Ok))).await?;
    }
    Ok(())
}

/// Checks a user name and password, which this API accepts instead of a token.
pub async fn authenticate(
    api: &ApiContext,
    caller: &mut RequestContext,
    user: &str,
    password: &str,
) -> Result<(), RestError> {
    let published = &api.published;
    if !published.state.load().auth().enabled() {
        return Ok(());
    }
    let remote = caller.remote.map(|remote| remote.ip());
    match api.authenticator.check_password(published, remote, user, password).await {
        Ok(identity) => {
            caller.authenticated = Some(identity);
            Ok(())
        }
        // Use the same message for both, to avoid revealing which users exist.
        Err(PasswordError::Wrong | PasswordError::NoPassword) => {
            Err(RestError::new(StatusCode::UNAUTHORIZED, PasswordError::Wrong.to_string()))
        }
        Err(error) => Err(RpcError::from(error).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::error::Code;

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

    #[test]
    fn statuses() {
        for (error, status) in [
            (COMPACTED, 410),
            (REQUEST_TOO_LARGE, 413),
            (NO_SPACE, 507),
            (USER_EMPTY, 401),
            (RpcError::new(Code::Unavailable, "x"), 503),
            (RpcError::new(Code::PermissionDenied, "x"), 403),
        ] {
            assert_eq!(RestError::from(error).status.as_u16(), status);
        }
    }
}
