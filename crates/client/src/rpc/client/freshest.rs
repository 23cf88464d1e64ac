//! Chooses the member whose copy a command with `--max-stale` uses.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::Client;
use crate::rpc::{api::etcdserverpb::ResponseHeader, encoded_call::EncodedRequest};

/// A single endpoint may be a load balancer, behind which each connection reaches another member.
const SINGLE_ENDPOINT_ATTEMPTS: usize = 8;

/// The part that all responses have in common.
#[derive(prost::Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

impl Client {
    /// Returns the number of failures after which a read accepts stale data.
    pub(super) fn attempts_before_stale(&self) -> usize {
        if self.endpoints().len() == 1 { SINGLE_ENDPOINT_ATTEMPTS } else { self.endpoints().len() }
    }

    /// Sends a read to all endpoints, and switches to the one with the newest data among those that
    /// respond within `limit`. Members often fail one after another, so their copies differ.
    pub(super) async fn switch_to_freshest(&self, request: &EncodedRequest, limit: Duration) {
        let Some(leaderless) = self.staleness.mode(true) else { return };
        let request = &EncodedRequest { leaderless, ..request.clone() };
        let copies = self.endpoints().iter().map(async |endpoint| {
            // Without a leader, each member accepts only its own tokens.
            let client = self.with_endpoints(vec![endpoint.clone()]);
            client.forget_token();
            let response = client.call_until(endpoint, request, Instant::now() + limit, limit);
            let response = response.await.ok()?;
            let is_current = response.stale_age.is_none();
            Some((is_current, response.decode::<AnyResponse>().ok()?.header?.revision, endpoint))
        });
        if let Some((.., freshest)) = join_all(copies).await.into_iter().flatten().max() {
            self.pool.switch_to(freshest);
            self.forget_token();
        }
    }
}
