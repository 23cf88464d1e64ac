//! Forwards a request to the first endpoint that responds.
//!
//! Writes are never executed twice: after a failure, reads are always retried on the next endpoint,
//! but writes only if the failed endpoint cannot have received them.

use std::sync::Arc;

use hyper::StatusCode;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::{
    Proxy,
    director::Endpoint,
    upstream::{self, UpstreamError, UpstreamRequest, UpstreamResponse},
};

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
    let candidates = proxy.director.candidates(client, Instant::now());
    if candidates.is_empty() {
        return Err(ForwardError::NoEndpoint);
    }
    let mut unavailable = None;
    for endpoint in &candidates {
        match upstream::send(endpoint, request, &proxy.settings, &proxy.endpoints_tls).await {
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
    unavailable.ok_or(ForwardError::AllFailed(candidates.len()))
}

fn record_failure(proxy: &Proxy, endpoint: &Endpoint, error: &UpstreamError) {
    proxy.metrics.failures.inc();
    if proxy.director.mark_down(endpoint, Instant::now()) {
        warn!(endpoint = %endpoint.url, %error, "endpoint failed; taking it out of rotation");
    } else {
        debug!(endpoint = %endpoint.url, %error, "endpoint failed again");
    }
}
