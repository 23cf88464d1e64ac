//! Forwards a request to the first endpoint that responds.
//!
//! Writes are never executed twice: after a failure, reads are always retried on the next endpoint,
//! but writes only if the failed endpoint cannot have received them. A write therefore goes to an
//! endpoint that has just passed a readiness check, if there is one.
//!
//! Endpoints that have failed recently are the last resort: in a rolling restart, they are back by
//! the time that the last one stops.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use hyper::{HeaderMap, Method, StatusCode, Uri};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::{
    Proxy,
    director::Endpoint,
    upstream::{self, UpstreamError, UpstreamRequest, UpstreamResponse},
};

/// The readiness check. A `CORRUPT` alarm would fail it on all members, so that is excluded.
const READY_PATH: &str = "/readyz?exclude=data_corruption";
/// How long a readiness check may take. A member without a leader responds only after seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the result of a readiness check is used.
const READY_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum size of the response to a readiness check.
const READY_BYTES_MAX: usize = 4096;

/// Why a request got no response. The messages match etcd's, except for `OutcomeUnknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// All endpoints are down, or there are none.
    #[error("httpproxy: zero endpoints currently available")]
    NoEndpoint,
    /// All endpoints failed. Holds the number of endpoints.
    #[error("httpproxy: unable to get response from {0} endpoint(s)")]
    AllFailed(usize),
    /// An endpoint may have received a write, but did not respond.
    #[error(
        "httpproxy: no response from the endpoint; the request may or may not have been applied"
    )]
    OutcomeUnknown,
}

/// Tries each endpoint in turn until one responds. A read that gets status 503, as from a learner, is
/// retried on the next. `client` is passed to
/// [`Director::candidates`](super::director::Director::candidates).
pub async fn forward(
    proxy: &Arc<Proxy>,
    request: &UpstreamRequest,
    client: u64,
) -> Result<UpstreamResponse, ForwardError> {
    let now = Instant::now();
    let (mut candidates, skipped) =
        (proxy.director.candidates(client, now), proxy.director.skipped(now));
    if candidates.len() > 1 && !proxy.settings.proxy_failure_wait.is_zero() {
        prefer_ready(proxy, &mut candidates, !request.is_repeatable()).await;
    }
    let mut unavailable = None;
    for (tried, endpoint) in candidates.iter().chain(&skipped).enumerate() {
        if tried >= candidates.len() && !may_have_returned(proxy, endpoint, request).await {
            continue;
        }
        match upstream::send(endpoint, request, proxy, &proxy.endpoints_tls).await {
            Ok(response) => {
                // The request may be the cause of an error, so the endpoint stays in rotation.
                endpoint.mark_up();
                if response.head.status != StatusCode::SERVICE_UNAVAILABLE
                    || !request.is_repeatable()
                {
                    return Ok(response);
                }
                unavailable = Some(response);
            }
            Err(error) => {
                record_failure(proxy, endpoint, &error);
                if matches!(error, UpstreamError::NoResponse(_)) && !request.is_repeatable() {
                    return Err(ForwardError::OutcomeUnknown);
                }
            }
        }
    }
    unavailable.ok_or(match candidates.len() {
        0 => ForwardError::NoEndpoint,
        count => ForwardError::AllFailed(count),
    })
}

/// Returns whether to send a request to an endpoint that has failed recently. A write that got no
/// response there could not be repeated, so it needs a readiness check.
async fn may_have_returned(
    proxy: &Arc<Proxy>,
    endpoint: &Arc<Endpoint>,
    request: &UpstreamRequest,
) -> bool {
    if request.is_repeatable() {
        return true;
    }
    check_readiness(Arc::clone(proxy), Arc::clone(endpoint)).await;
    !endpoint.is_unready.load(Ordering::Relaxed)
}

/// Moves the endpoints that cannot serve to the end. Only a write waits for checks, but reads use the
/// same order, so that a client sees its writes.
async fn prefer_ready(proxy: &Arc<Proxy>, candidates: &mut [Arc<Endpoint>], is_write: bool) {
    let is_unready = |endpoint: &Arc<Endpoint>| endpoint.is_unready.load(Ordering::Relaxed);
    for endpoint in candidates.iter() {
        if is_unready(endpoint) && endpoint.checked_at.try_lock().is_ok_and(|at| is_due(*at)) {
            tokio::spawn(check_readiness(Arc::clone(proxy), Arc::clone(endpoint)));
        }
    }
    candidates.sort_by_cached_key(is_unready);
    if is_write {
        for endpoint in candidates.iter() {
            check_readiness(Arc::clone(proxy), Arc::clone(endpoint)).await;
            if !is_unready(endpoint) {
                break;
            }
        }
        candidates.sort_by_cached_key(is_unready);
    }
}

fn is_due(checked_at: Option<Instant>) -> bool {
    checked_at.is_none_or(|at| at.elapsed() >= READY_LIFETIME)
}

/// Updates [`Endpoint::is_unready`], unless it is recent.
async fn check_readiness(proxy: Arc<Proxy>, endpoint: Arc<Endpoint>) {
    if endpoint.checked_at.try_lock().is_ok_and(|at| !is_due(*at)) {
        return;
    }
    // A task finishes the check even if the client that waits for it has a shorter timeout.
    let check = tokio::spawn(async move {
        let mut checked_at = endpoint.checked_at.lock().await;
        if !is_due(*checked_at) {
            return;
        }
        let is_ready =
            timeout(READY_TIMEOUT, query_readiness(&proxy, &endpoint)).await.unwrap_or(false);
        *checked_at = Some(Instant::now());
        match (endpoint.is_unready.swap(!is_ready, Ordering::Relaxed), is_ready) {
            (true, true) => info!(endpoint = %endpoint.url, "endpoint is ready again"),
            (false, false) => {
                warn!(endpoint = %endpoint.url, "endpoint is not ready; preferring the others");
            }
            _ => {}
        }
    });
    _ = check.await; // fails only at shutdown
}

/// Returns whether an endpoint can serve. One without the route, such as older etcd, counts as ready.
async fn query_readiness(proxy: &Proxy, endpoint: &Arc<Endpoint>) -> bool {
    let request = UpstreamRequest {
        method: Method::GET,
        target: Uri::from_static(READY_PATH),
        headers: HeaderMap::new(),
        body: Bytes::new(),
    };
    match upstream::send(endpoint, &request, proxy, &proxy.endpoints_tls).await {
        Ok(UpstreamResponse { head, body }) => {
            _ = body.read_all(READY_BYTES_MAX).await; // makes the connection reusable
            !head.status.is_server_error()
        }
        Err(error) => {
            record_failure(proxy, endpoint, &error);
            false
        }
    }
}

fn record_failure(proxy: &Proxy, endpoint: &Endpoint, error: &UpstreamError) {
    proxy.metrics.failures.inc();
    if proxy.director.mark_down(endpoint, Instant::now()) {
        warn!(endpoint = %endpoint.url, %error, "endpoint failed; taking it out of rotation");
    } else {
        debug!(endpoint = %endpoint.url, %error, "endpoint failed again");
    }
}
