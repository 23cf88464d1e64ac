//! The middleware that traces requests: it counts them for their clients, logs slow ones, and passes
//! the receipts of watchers to the connection along with the response body.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use actix_web::{
    Error, HttpMessage as _, HttpRequest,
    body::{BodySize, BoxBody, MessageBody as _},
    dev::{ServiceRequest, ServiceResponse},
    http::{
        Method, StatusCode,
        header::{self, HeaderName, HeaderValue},
    },
    middleware::Next,
};
use tokio::time::Instant;

use crate::{
    http::{
        body,
        connection::{AwaitedEvent, ConnectionState},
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

/// Runs a request and its response body in the request's trace.
pub async fn track(request: ServiceRequest, next: Next<BoxBody>) -> Result<ServiceResponse, Error> {
    let (mut trace, started) = (start_trace(request.request()), Instant::now());
    trace.enter(|| trace::count_request(0)); // `body::read` counts the bytes that arrive
    let response = {
        let mut handler = pin!(next.call(request));
        poll_fn(|cx| trace.enter(|| handler.as_mut().poll(cx))).await?
    };
    let (took, size) = (started.elapsed(), response.response().body().size());
    let bytes = if let BodySize::Sized(bytes) = size { bytes } else { 0 };
    trace.enter(|| {
        if is_rejection(response.status()) {
            trace::mark(Counter::Rejections);
        }
        trace::count(Counter::SentBytes, bytes as usize);
        if size == BodySize::Sized(0) {
            trace::hand_over(); // an empty body is never polled
        }
        if took > api_of(response.request()).settings.slow_request {
            log_slow(response.request(), took, response.status(), bytes);
        }
    });
    let (request, response) = response.into_parts();
    let response = response.map_body(|head, mut body| {
        if size == BodySize::Stream || trace.has_receipts() {
            trace.set_long_lived();
            body = traced_body(body, trace);
        }
        match ConnectionState::of(&request) {
            Some(connection) => direct_body(connection, request.method(), head, body),
            None => body,
        }
    });
    Ok(ServiceResponse::new(request, response))
}

fn start_trace(request: &HttpRequest) -> RequestTrace {
    let headers = request.headers();
    let text = |name: HeaderName| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
    let mut agent = text(header::USER_AGENT);
    if agent.starts_with(b"Mozilla/") && headers.contains_key(DASHBOARD) {
        agent = DASHBOARD_AGENT.as_bytes();
    }
    let start = |connection| RequestTrace::new(&connection, agent, text(FORWARDED_FOR));
    tracked_connection(request).map_or_default(start)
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
    let is_logged = is_standard && !request.extensions().contains::<AwaitedEvent>();
    let Some((scope, key)) = scope.filter(|_| is_logged) else { return };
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
fn traced_body(mut body: BoxBody, mut trace: RequestTrace) -> BoxBody {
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
