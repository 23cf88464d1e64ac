//! Traces HTTP requests: counts them for their clients, logs slow ones, and passes the receipts of
//! watchers to the connection along with the response body.

use std::{pin::Pin, rc::Rc, task::Poll, time::Duration};

use actix_http::{
    HttpMessage as _, Method, Request, StatusCode, Uri,
    body::{BodySize, MessageBody as _},
    header::{self, HeaderName, HeaderValue},
};
use futures_util::stream;
use tokio::time::Instant;

use crate::{
    http::{
        body, path,
        response::{ApiBody, ApiResponse, RouteOutcome},
        rest,
        server::{connection::ConnectionState, route::Route},
    },
    service::{
        ApiContext,
        activity::{
            clients::Counter,
            connection::TrackedConnection,
            slow_log::SlowRequest,
            trace::{self, RequestTrace},
            watchers::DASHBOARD_AGENT,
        },
    },
};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// Sent by the dashboard, because a page cannot set its `User-Agent`.
const DASHBOARD: HeaderName = HeaderName::from_static("callboard-dashboard");

/// An HTTP request whose response is not ready yet.
pub struct TrackedRequest {
    /// The trace, which must be current while the handler runs.
    pub trace: RequestTrace,
    started: Instant,
    method: Method,
    /// `None` if the request waits for an event, and so is never slow.
    uri: Option<Uri>,
    request_bytes: u64,
}

impl TrackedRequest {
    /// Starts tracking a request. `http1` is the state of its connection, unless that is HTTP/2.
    pub fn new(request: &Request, http1: Option<&ConnectionState>) -> TrackedRequest {
        let headers = request.head().headers();
        let text = |name: HeaderName| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
        let mut agent = text(header::USER_AGENT);
        if agent.starts_with(b"Mozilla/") && headers.contains_key(DASHBOARD) {
            agent = DASHBOARD_AGENT.as_bytes();
        }
        let start = |connection: &Rc<_>| RequestTrace::new(connection, agent, text(FORWARDED_FOR));
        let trace = match http1 {
            Some(state) => state.tracked.get().map(start),
            None => request.extensions().get::<Rc<TrackedConnection>>().map(start),
        };
        TrackedRequest {
            trace: trace.unwrap_or_default(),
            started: Instant::now(),
            method: request.method().clone(),
            uri: Some(request.uri().clone()), // shares the request's bytes
            request_bytes: body::declared_len(request.head()).unwrap_or(0),
        }
    }

    /// Counts the request, and runs its handler until that returns a response or a future.
    pub fn begin(&mut self, route: impl FnOnce() -> RouteOutcome) -> RouteOutcome {
        let outcome = self.trace.enter(|| {
            trace::count_request(0); // `body::read` counts the bytes that arrive
            route()
        });
        if matches!(outcome, RouteOutcome::Awaiting(_)) {
            self.uri = None;
        }
        outcome
    }

    /// Counts the response, and logs the request if it was slow.
    pub fn finish(&mut self, api: &ApiContext, response: ApiResponse) -> ApiResponse {
        let (mut trace, took) = (std::mem::take(&mut self.trace), self.started.elapsed());
        let size = match response.body().size() {
            BodySize::Sized(bytes) => Some(bytes),
            BodySize::None | BodySize::Stream => None,
        };
        trace.enter(|| {
            if is_rejection(response.status()) {
                trace::mark(Counter::Rejections);
            }
            trace::count(Counter::SentBytes, size.unwrap_or(0) as usize);
            if size == Some(0) {
                trace::hand_over(); // an empty body is never polled
            }
            if took > api.settings.slow_request {
                self.log_slow(api, took, response.status(), size.unwrap_or(0));
            }
        });
        if size.is_some() && !trace.has_receipts() {
            return response;
        }
        trace.set_long_lived();
        response.map_body(|_, body| traced_body(body, size, trace))
    }

    /// Logs a request to an API. The RPC table logs those to the gateway. The query is omitted,
    /// because it may contain a value.
    fn log_slow(&self, api: &ApiContext, took: Duration, status: StatusCode, response_bytes: u64) {
        let Some(uri) = &self.uri else { return };
        let Ok(path) = path::decode(uri.path().as_bytes()) else { return };
        let route = match Route::of(&path) {
            Some(Route::Kv) => "/kv",
            Some(Route::V2Keys) => "/v2/keys",
            Some(Route::V2Members) => "/v2/members",
            Some(Route::V2Auth) => "/v2/auth",
            Some(Route::Services) => "/services",
            _ => return,
        };
        let (mut key, mut range_end) = (path[route.len()..].to_vec(), Vec::new());
        if route == "/kv"
            && let Some(keys) = rest::operation(&path, uri.query().unwrap_or(""), &self.method).keys
        {
            (key, range_end) = (keys.key, keys.range_end);
        }
        let method = match self.method {
            Method::GET | Method::HEAD | Method::PUT | Method::POST | Method::DELETE => {
                &self.method
            }
            _ => return,
        };
        api.monitoring.activity.slow_log.log(&SlowRequest {
            method: &format!("{method} {route}"),
            took,
            key: &key,
            range_end: &range_end,
            request_bytes: self.request_bytes,
            response_bytes,
            error: (status.as_u16() >= 400).then(|| status.to_string()).as_deref(),
        });
    }
}

/// Whether the status reports a limit, the quota, or missing credentials or permissions.
fn is_rejection(status: StatusCode) -> bool {
    matches!(status.as_u16(), 401 | 403 | 429 | 503 | 507)
}

/// Returns a body that runs in the request's trace. A connection asks for the next chunk once it
/// has accepted the previous one.
fn traced_body(mut body: ApiBody, size: Option<u64>, mut trace: RequestTrace) -> ApiBody {
    let chunks = stream::poll_fn(move |cx| {
        trace.enter(|| {
            if size.is_none() {
                trace::hand_over();
            }
            let polled = Pin::new(&mut body).poll_next(cx).map(|chunk| chunk.and_then(Result::ok));
            match &polled {
                Poll::Ready(Some(chunk)) if size.is_none() => {
                    trace::count(Counter::SentBytes, chunk.len());
                    trace::set_blocked();
                }
                // The receipts of a whole body cover all of its chunks.
                Poll::Ready(None) => trace::hand_over(),
                Poll::Ready(Some(_)) | Poll::Pending => {}
            }
            polled
        })
    });
    match size {
        Some(bytes) => ApiBody::Chunked(bytes, Box::pin(chunks)),
        None => ApiBody::Stream(Box::pin(chunks)),
    }
}
