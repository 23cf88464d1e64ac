//! Forwards a request to the first endpoint that responds.
//!
//! After a failure, a request that can be repeated goes to the next endpoint. Any other does so only if
//! the failed endpoint cannot have received it. Endpoints that fail their checks are the last resort:
//! they may serve stale data, or have returned since.

use std::{rc::Rc, time::Duration};

use actix_http::StatusCode;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

use super::{
    Proxy, Worker,
    endpoint::Endpoint,
    request::UpstreamRequest,
    upstream::{self, UpstreamError, UpstreamResponse},
    waiting::Waiting,
};
use crate::http::v2;

/// After a poll has waited this long at one endpoint, the others that it has tried may be back.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How long after its `timeout` a poll may be unanswered. That is enough to move it to another member.
const OVERDUE_AFTER: Duration = Duration::from_secs(4);

/// Why a request got no response. The first two messages match etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// All endpoints are down, or there are none.
    #[error("httpproxy: zero endpoints currently available")]
    NoEndpoint,
    /// All endpoints failed. Holds the number of those that had been up.
    #[error("httpproxy: unable to get response from {0} endpoint(s)")]
    AllFailed(usize),
    /// An endpoint may have received a write, but did not respond.
    #[error(
        "httpproxy: no response from the endpoint; the request may or may not have been applied"
    )]
    OutcomeUnknown,
    #[error(
        "httpproxy: the endpoint has failed, and the poll may have missed a change; only a poll with \
         since or a tag continues on another member"
    )]
    PollInterrupted,
    #[error("httpproxy: no member has responded within the timeout of the poll")]
    PollOverdue,
    #[error("httpproxy: the proxy is shutting down")]
    ShuttingDown,
}

/// Tries each endpoint in turn until one responds. A repeatable request that gets status 503, as from a
/// learner, also goes to the next. `client` is passed to
/// [`Endpoints::choose`](super::endpoint::Endpoints::choose).
pub async fn forward(
    worker: &Rc<Worker>,
    request: &UpstreamRequest,
    client: u64,
) -> Result<UpstreamResponse, ForwardError> {
    // A plain v2 read is not linearizable, and must not miss the event of a shared poll.
    let is_v2 = request.path().starts_with(v2::keys::SCOPE.as_bytes());
    let client = if is_v2 { worker.proxy.v2_client } else { client };
    let Waiting::Positioned { deadline: Some(deadline), .. } = request.waiting else {
        return try_endpoints(worker, request, client).await;
    };
    let attempts = timeout_at(deadline + OVERDUE_AFTER, try_endpoints(worker, request, client));
    attempts.await.unwrap_or(Err(ForwardError::PollOverdue))
}

async fn try_endpoints(
    worker: &Rc<Worker>,
    request: &UpstreamRequest,
    client: u64,
) -> Result<UpstreamResponse, ForwardError> {
    let director = &worker.proxy.director;
    let (mut tried, mut up_count, mut unavailable) = (Vec::new(), 0, None);
    while let Some((endpoint, rank)) = director.endpoints.choose(client, &tried) {
        let sent = Instant::now();
        let has_arrived = match upstream::send(worker, &endpoint, request).await {
            // The request may be the cause of an error, so the endpoint stays in rotation.
            Ok(response)
                if response.head.status == StatusCode::SERVICE_UNAVAILABLE
                    && request.is_repeatable() =>
            {
                unavailable = Some(Box::new(response));
                true
            }
            Ok(response) => return Ok(response),
            Err(error) => {
                record_failure(&worker.proxy, &endpoint, &error);
                match error {
                    UpstreamError::NotSent(_) => false,
                    UpstreamError::NoResponse(_) if request.is_repeatable() => true,
                    UpstreamError::NoResponse(_) if request.is_read() => {
                        return Err(ForwardError::PollInterrupted);
                    }
                    UpstreamError::NoResponse(_) => return Err(ForwardError::OutcomeUnknown),
                }
            }
        };
        // A poll can outlast several restarts of every member.
        if let Waiting::Positioned { deadline, .. } = request.waiting
            && has_arrived
            && sent.elapsed() >= RETRY_AFTER
            && deadline.is_none_or(|deadline| Instant::now() < deadline)
        {
            tried.clear();
            up_count = 0;
        }
        up_count += usize::from(rank.is_up());
        tried.push(endpoint);
    }
    unavailable.map(|response| *response).ok_or(match up_count {
        0 => ForwardError::NoEndpoint,
        count => ForwardError::AllFailed(count),
    })
}

fn record_failure(proxy: &Proxy, endpoint: &Endpoint, error: &UpstreamError) {
    proxy.metrics.failures.inc();
    let wait = proxy.settings.proxy_failure_wait;
    if endpoint.record_failure(wait) && !wait.is_zero() {
        warn!(endpoint = endpoint.name, %error, "an endpoint has failed a request; preferring the others");
    } else {
        debug!(endpoint = endpoint.name, %error, "an endpoint has failed a request");
    }
}
