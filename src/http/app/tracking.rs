//! Traces requests: counts them for their clients, logs slow ones, and passes
//! the receipts of watchers to the connection along with the response body.

use std::{task::Poll, time::Duration};

use actix_web::{
    HttpRequest, HttpResponse,
    body::{BodySize, BoxBody, MessageBody},
    http::{
        Method, StatusCode,
        header::{self, HeaderName, HeaderValue},
    },
};
use tokio::time::Instant;

use crate::{
    http::{
        body,
        connection::ConnectionState,
        context::tracked_connection,
        direct_body::direct_body,
        response::{body_fn, poll_chunk},
        rest,
        routing::{api_of, decoded_path, strip_scope},
        services, v2,
    },
    service::{
        load::{
            clients::Counter,
            slow_log::SlowRequest,
            trace::{self, RequestTrace},
        },
        watchers::table::DASHBOARD_AGENT,
    },
};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// Sent by the dashboard, because a page cannot set its `User-Agent`.
const DASHBOARD: HeaderName = HeaderName::from_static("callboard-dashboard");

/// Counts a response, and makes its body run in the request's trace.
pub fn finish(
    mut trace: RequestTrace,
    started: Instant,
    request: &HttpRequest,
    response: HttpResponse,
) -> HttpResponse {
    let size = response.body().size();
    let bytes = if let BodySize::Sized(bytes) = size { bytes } else { 0 };
    let took = (!trace.has_awaited_event()).then(|| started.elapsed());
    trace.enter(|| {
        if is_rejection(response.status()) {
            trace::mark(Counter::Rejections);
        }
        trace::count(Counter::SentBytes, bytes as usize);
        if size == BodySize::Sized(0) {
            trace::hand_over(); // an empty body is never polled
        }
        if let Some(took) = took.filter(|took| *took > api_of(request).settings.slow_request) {
            log_slow(request, took, response.status(), bytes);
        }
    });
    let is_traced = size == BodySize::Stream || trace.has_receipts();
    response.map_body(|head, body| match (ConnectionState::of(request), is_traced) {
        (Some(connection), true) => {
            direct_body(connection, request.method(), head, traced_body(body, trace))
        }
        (Some(connection), false) => direct_body(connection, request.method(), head, body),
        (None, true) => traced_body(body, trace).boxed(),
        (None, false) => body,
    })
}

/// Starts the trace of a request, and counts the request.
pub fn start(request: &HttpRequest) -> RequestTrace {
    let headers = request.headers();
    let text = |name: HeaderName| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
    let mut agent = text(header::USER_AGENT);
    if agent.starts_with(b"Mozilla/") && headers.contains_key(DASHBOARD) {
        agent = DASHBOARD_AGENT.as_bytes();
    }
    let start = |connection| RequestTrace::new(&connection, agent, text(FORWARDED_FOR));
    let mut trace = tracked_connection(request).map_or_default(start);
    trace.enter(|| trace::count_request(0)); // `body::read` counts the bytes that arrive
    trace
}

/// Logs a request to an API. The RPC table logs those to the gateway. The query is omitted, because
/// it may contain a value.
fn log_slow(request: &HttpRequest, took: Duration, status: StatusCode, response_bytes: u64) {
    const SCOPES: [&str; 5] =
        [rest::SCOPE, v2::keys::SCOPE, v2::members::SCOPE, v2::auth::SCOPE, services::SCOPE];
    let (path, method) = (decoded_path(request), request.method());
    let scope = SCOPES.into_iter().find_map(|scope| Some((scope, strip_scope(&path, scope)?)));
    let is_standard = matches!(
        *method,
        Method::GET | Method::HEAD | Method::PUT | Method::PATCH | Method::POST | Method::DELETE
    );
    let Some((scope, key)) = scope.filter(|_| is_standard) else { return };
    let (mut key, mut range_end) = (key.to_vec(), Vec::new());
    if scope == rest::SCOPE
        && let Some(keys) = rest::operation(&path, request.query_string(), method).keys
    {
        (key, range_end) = (keys.key, keys.range_end);
    }
    api_of(request).monitoring.slow_log.log(&SlowRequest {
        method: &format!("{method} {scope}"),
        took,
        key: &key,
        range_end: &range_end,
        request_bytes: body::declared_len(request.head()).unwrap_or(0),
        response_bytes,
        error: (status.as_u16() >= 400).then(|| status.to_string()).as_deref(),
    });
}

/// Whether the status reports a limit, the quota, or missing credentials or permissions.
fn is_rejection(status: StatusCode) -> bool {
    matches!(status.as_u16(), 401 | 403 | 429 | 503 | 507)
}

/// Returns a body that runs in the request's trace. A connection asks for the next chunk once it
/// has accepted the previous one.
fn traced_body(mut body: BoxBody, mut trace: RequestTrace) -> impl MessageBody + Unpin {
    trace.set_long_lived();
    let size = body.size();
    body_fn(size, move |cx| {
        trace.enter(|| {
            if size == BodySize::Stream {
                trace::hand_over();
            }
            let polled = poll_chunk(&mut body, cx);
            match &polled {
                Poll::Ready(Some(Ok(chunk))) if size == BodySize::Stream => {
                    trace::count(Counter::SentBytes, chunk.len());
                    trace::set_blocked();
                }
                // The receipts of a whole body cover all of its chunks.
                Poll::Ready(None) => trace::hand_over(),
                Poll::Ready(Some(_)) | Poll::Pending => {}
            }
            polled
        })
    })
}
