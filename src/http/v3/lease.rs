//! The Lease service.

use std::{
    rc::Rc,
    sync::Arc,
    task::{Poll, ready},
};

use futures_util::{Stream, StreamExt as _, stream};

use super::{
    RequestStream, ResponseStream, RpcHandlers,
    error::RpcError,
    pb::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
        LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    },
};
use crate::{
    actors::store::ListLeaseExpiries,
    service::{
        access::Confirm,
        auth::{Credential, VerifiedUser},
        caller::RequestContext,
        jobs::JOBS,
        reads::{INLINE_WORK_MAX, WithPermit},
    },
    storage::mvcc::State,
    types::LeaseId,
    wire::{LeaseRequest, LeaseState},
};

/// Maximum number of keep-alives from one stream sent to the leader in a single batch.
const BATCH_MAX: usize = 256;
/// Maximum number of batches of one stream that wait for the leader's response.
const BATCHES_IN_FLIGHT_MAX: usize = 16;
/// Maximum number of a lease's keys that are listed inline. Unlike a range, that reads no records.
const INLINE_KEYS_MAX: usize = 4 * INLINE_WORK_MAX;

impl RpcHandlers {
    /// Grants a lease. If the request has no ID, an unused one is chosen.
    pub async fn lease_grant(
        &self,
        caller: &RequestContext,
        request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, RpcError> {
        let id = (request.id != 0).then_some(LeaseId(request.id));
        let lease = self.api.grant_lease(caller, self.api.connection(), id, request.ttl).await?;
        let (header, error) = (self.header(lease.revision), String::new());
        Ok(LeaseGrantResponse { header, id: lease.id.0, ttl: lease.ttl, error })
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(
        &self,
        caller: &RequestContext,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, RpcError> {
        let (connection, id) = (self.api.connection(), LeaseId(request.id));
        let revision = self.api.revoke_lease(caller, connection, id).await?;
        Ok(LeaseRevokeResponse { header: self.header(revision) })
    }

    /// Returns a lease's granted and remaining TTL and, if requested, its keys. The TTL is -1 if
    /// the lease does not exist.
    pub async fn lease_time_to_live(
        &self,
        caller: &RequestContext,
        request: LeaseTimeToLiveRequest,
    ) -> Result<WithPermit<LeaseTimeToLiveResponse>, RpcError> {
        let user =
            self.api.confirm_denial(Confirm::Always, || self.api.stream_user(caller)).await?;
        let id = LeaseId(request.id);
        let mut response = LeaseTimeToLiveResponse {
            id: request.id,
            ttl: -1,
            header: self.header_now(),
            ..LeaseTimeToLiveResponse::default()
        };
        let states = self.api.lease_states(vec![LeaseRequest::TimeToLive(id)]);
        let is_current = async { if request.keys { self.api.read_index().await } else { Ok(()) } };
        let (states, is_current) = tokio::join!(states, is_current);
        let [LeaseState::Active { granted, left }] = states?[..] else {
            return Ok(response.into());
        };
        let mut permit = None;
        if request.keys {
            is_current?;
            let cost = |state: &State, (): &(), (): &()| match state.key_count_of_lease(id) {
                ..=INLINE_KEYS_MAX => 0,
                keys => keys,
            };
            let read = move |state: &Arc<State>, (): &(), (): &()| {
                Ok((state.revision, state.lease(id).map(|lease| state.keys_deleted_with(lease))))
            };
            let found = self
                .api
                .run_read(caller, self.api.connection(), (), |()| Ok(()), cost, read)
                .await?;
            let (revision, keys) = found.message;
            response.header = self.header(revision);
            let Some(keys) = keys else { return Ok(response.into()) }; // it has since expired
            self.api.reauthorize_lease_keys(user.as_ref(), &keys)?;
            (response.keys, permit) = (keys, found.permit);
        }
        (response.granted_ttl, response.ttl) = (granted as i64, left as i64);
        Ok(WithPermit { message: response, permit })
    }

    /// Lists the leases granted through v3, in order of expiry.
    pub async fn lease_leases(
        &self,
        caller: &RequestContext,
        _request: LeaseLeasesRequest,
    ) -> Result<LeaseLeasesResponse, RpcError> {
        self.api.read_index().await?;
        self.api.authorize_lease_list(caller)?;
        let revision = self.api.published.state.load().revision;
        let mut expiries = self.api.store.lease_expiries.send_exempt(ListLeaseExpiries)?.await?;
        let sorted = JOBS.encodings.run(self.api.connection(), move || {
            expiries.sort_unstable();
            expiries.into_iter().map(|(_, LeaseId(id))| LeaseStatus { id }).collect()
        });
        let leases = sorted.await?;
        Ok(LeaseLeasesResponse { header: self.header(revision), leases })
    }

    /// Renews leases, one per stream message.
    pub async fn lease_keep_alive(
        &self,
        caller: &RequestContext,
        requests: RequestStream<LeaseKeepAliveRequest>,
    ) -> Result<ResponseStream<LeaseKeepAliveResponse>, RpcError> {
        let user =
            self.api.confirm_denial(Confirm::Always, || self.api.stream_user(caller)).await?;
        let caller = Rc::new(KeepAlive { user, token: caller.token.clone(), rpcs: self.clone() });
        // A renewal must not wait here for the responses to earlier ones, or it could be too late.
        let batches = until_error(requests).ready_chunks(BATCH_MAX).map(move |requests| {
            let caller = Rc::clone(&caller);
            async move { stream::iter(caller.respond(requests).await) }
        });
        Ok(Box::pin(until_error(batches.buffered(BATCHES_IN_FLIGHT_MAX).flatten())))
    }
}

/// Ends a stream with its first error.
fn until_error<T>(
    items: impl Stream<Item = Result<T, RpcError>> + Unpin,
) -> impl Stream<Item = Result<T, RpcError>> + Unpin {
    let mut items = Some(items);
    stream::poll_fn(move |context| {
        let Some(open) = &mut items else { return Poll::Ready(None) };
        let item = ready!(open.poll_next_unpin(context));
        if !matches!(item, Some(Ok(_))) {
            items = None;
        }
        Poll::Ready(item)
    })
}

/// The caller of a keep-alive stream.
struct KeepAlive {
    rpcs: RpcHandlers,
    /// The user; `None` without authentication.
    user: Option<VerifiedUser>,
    /// As in etcd, every renewal counts as a use of the token.
    token: Option<Arc<Credential>>,
}

impl KeepAlive {
    /// Responds to requests that have arrived together. The last one may be an error of the stream.
    async fn respond(
        &self,
        requests: Vec<Result<LeaseKeepAliveRequest, RpcError>>,
    ) -> Vec<Result<LeaseKeepAliveResponse, RpcError>> {
        let ids: Vec<i64> = requests.iter().flatten().map(|request| request.id).collect();
        let stream_error = requests.into_iter().find_map(Result::err);
        let header = self.rpcs.header_now();
        let renewed = if ids.is_empty() { Ok(Vec::new()) } else { self.renew(&ids).await };
        let states = match renewed {
            Ok(states) => states,
            Err(error) => return vec![Err(error)],
        };
        let responses = ids.into_iter().zip(states).map(|(id, state)| {
            let ttl = match state {
                LeaseState::NotFound => 0,
                LeaseState::Active { granted, .. } => granted as i64,
            };
            Ok(LeaseKeepAliveResponse { header, id, ttl })
        });
        responses.chain(stream_error.map(Err)).collect()
    }

    /// Renews the leases on the leader, if the user is authorized.
    async fn renew(&self, leases: &[i64]) -> Result<Vec<LeaseState>, RpcError> {
        let api = &self.rpcs.api;
        if api.has_unchecked_alias(self.user.as_ref(), leases) {
            api.wait_for_auth_state(Confirm::Always).await?;
        }
        let authorize = || api.reauthorize_keep_alive(self.user.as_ref(), leases);
        api.confirm_denial(Confirm::Always, authorize).await?;
        if let Some(token) = &self.token {
            api.authenticator.touch(&api.published, token);
        }
        let lease_requests = leases.iter().map(|&id| LeaseRequest::Renew(LeaseId(id))).collect();
        // The stream already holds a permit and bounds its batches; an election must not terminate it.
        Ok(api.request_from_leader(lease_requests, true).await?)
    }
}
