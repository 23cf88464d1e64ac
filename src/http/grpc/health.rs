//! The gRPC health service (`grpc.health.v1`), for load balancers and liveness probes.
//!
//! As in etcd, the only known service name is the empty string, which denotes the member as a
//! whole. It reports `SERVING` until the member shuts down, even without a leader, because a
//! restart would not help in that case. `/health` and `/readyz` report such problems.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use tokio::time::{MissedTickBehavior, interval};

use super::codec::{Proto, frame};
use crate::{
    http::v3::{
        ResponseStream,
        codec::decode,
        error::{Code, RpcError},
        methods::EncodedMessages,
        pb::grpc::health::v1::{
            HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
        },
    },
    published::Unavailable,
    service::ApiContext,
};

/// How often `Watch` checks the status.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const UNKNOWN: RpcError = RpcError::new(Code::NotFound, "unknown service");

fn status(api: &ApiContext) -> ServingStatus {
    let stopping = api.published.availability().is(Unavailable::Stopping);
    if stopping { ServingStatus::NotServing } else { ServingStatus::Serving }
}

fn response(status: ServingStatus) -> Bytes {
    frame(&HealthCheckResponse { status: status as i32 })
}

/// `Check`: the current status.
pub fn check(api: &ApiContext, request: Bytes) -> Result<Bytes, RpcError> {
    let request: HealthCheckRequest = decode(&Proto::Unary, request)?;
    if request.service.is_empty() { Ok(response(status(api))) } else { Err(UNKNOWN) }
}

/// `Watch`: the current status, followed by every change.
pub fn watch(
    api: &Arc<ApiContext>,
    request: Bytes,
) -> Result<ResponseStream<EncodedMessages>, RpcError> {
    let request: HealthCheckRequest = decode(&Proto::Unary, request)?;
    let api = request.service.is_empty().then(|| Arc::clone(api));
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let current_status = move |api: &Option<Arc<ApiContext>>| {
        api.as_deref().map_or(ServingStatus::ServiceUnknown, status)
    };
    Ok(Box::pin(stream::unfold((api, ticks, None), move |(api, mut ticks, last)| async move {
        loop {
            ticks.tick().await;
            let now = current_status(&api);
            if last != Some(now) {
                return Some((Ok(response(now).into()), (api, ticks, Some(now))));
            }
        }
    })))
}
