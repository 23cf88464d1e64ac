//! The Lease service.
//!
//! Grants and revocations are log entries. Only the leader knows a lease's remaining TTL, so this
//! member forwards renewals and queries to it through [`crate::actors::lease_keeper`].

use std::{
    collections::VecDeque,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::time::Instant;

use super::{
    RequestStream, ResponseStream, RpcHandlers,
    error::RpcError,
    offload::WithPermit,
    pb::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
        LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    },
};
use crate::{
    actors::{
        lease_keeper::{LeaderLeaseRequest, LeaseRequestError},
        store::ListLeaseExpiries,
    },
    command::V3Op,
    service::{
        access::Confirm,
        auth::{Credential, VerifiedUser},
        caller::RequestContext,
        jobs::JOBS,
        limits::RequestClass,
    },
    storage::mvcc::State,
    types::LeaseId,
    wire::{LeaseRequest, LeaseState},
};

/// Maximum TTL in seconds, as in etcd.
const TTL_MAX: i64 = 9_000_000_000;
/// Maximum number of retries with another random ID after a collision, which is very rare.
const ID_RETRIES_MAX: usize = 8;
/// Maximum number of keep-alives from one stream sent to the leader in a single batch.
const BATCH_MAX: usize = 256;
/// The delay before another attempt to reach the leader, as in etcd.
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl RpcHandlers {
    /// Grants a lease. If the request has no ID, an unused one is chosen.
    pub async fn lease_grant(
        &self,
        caller: &RequestContext,
        request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, RpcError> {
        if request.ttl > TTL_MAX {
            return Err(RpcError::LeaseTtlTooLarge);
        }
        let ttl = request.ttl.max(self.ttl_min());
        let mut retries = 0;
        loop {
            let id = if request.id == 0 { next_id() } else { request.id };
            let op = V3Op::LeaseGrant { id: LeaseId(id), ttl: ttl as u64 };
            match self.change(caller, op).await {
                Ok((revision, _)) => {
                    let (header, error) = (self.header(revision), String::new());
                    return Ok(LeaseGrantResponse { header, id, ttl, error });
                }
                Err(RpcError::LeaseExists) if request.id == 0 && retries < ID_RETRIES_MAX => {
                    retries += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(
        &self,
        caller: &RequestContext,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, RpcError> {
        let (revision, _) =
            self.change(caller, V3Op::LeaseRevoke { id: LeaseId(request.id) }).await?;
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
        let permit = self.api.limits.acquire_scoped(RequestClass::Leases)?;
        let states = self.request_from_leader(vec![LeaseRequest::TimeToLive(id)], false).await?;
        drop(permit);
        let [LeaseState::Active { granted, left }] = states[..] else { return Ok(response.into()) };
        let mut permit = None;
        if request.keys {
            self.api.read_index().await?;
            let cost = |state: &State, (): &(), (): &()| state.keys_of_lease(id).count();
            let read = move |state: &Arc<State>, (): &(), (): &()| {
                Ok((state.revision, state.lease(id).map(|lease| state.keys_deleted_with(lease))))
            };
            let found = self.run_read(caller, (), |()| Ok(()), cost, read).await?;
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
        let keep_alive_stream = KeepAlive {
            user,
            token: caller.token.clone(),
            rpcs: self.clone(),
            requests: Some(requests),
            responses: VecDeque::new(),
        };
        Ok(Box::pin(stream::unfold(keep_alive_stream, |mut keep_alive_stream| async move {
            let response = keep_alive_stream.next().await?;
            if response.is_err() {
                keep_alive_stream.requests = None; // an error ends the stream
            }
            Some((response, keep_alive_stream))
        })))
    }

    /// Renews or queries leases on the leader. The caller must have authorized the requests.
    pub async fn lease_states(
        &self,
        requests: Vec<LeaseRequest>,
    ) -> Result<Vec<LeaseState>, RpcError> {
        let _permit = self.api.limits.acquire_scoped(RequestClass::Leases)?;
        self.request_from_leader(requests, false).await
    }

    /// Sends lease requests to the leader, retrying until it responds or the request times out.
    /// With `retry_when_full`, also retries after "too many requests".
    async fn request_from_leader(
        &self,
        lease_requests: Vec<LeaseRequest>,
        retry_when_full: bool,
    ) -> Result<Vec<LeaseState>, RpcError> {
        let started = Instant::now();
        let settings = &self.api.settings;
        let deadline = started + settings.request_timeout;
        let mut now = started;
        while now < deadline {
            // A request or its response may be lost silently, so each attempt has a deadline.
            // Keep-alives are frequent, so a single timer covers both the attempt and the overall
            // request.
            let attempt_deadline = deadline.min(now + settings.election_timeout);
            match self.request_from_leader_once(lease_requests.clone(), attempt_deadline).await {
                Err(RpcError::NoLeader) => {}
                Err(RpcError::TooManyRequests) if retry_when_full => {}
                result => return result,
            }
            tokio::time::sleep_until(deadline.min(Instant::now() + RETRY_DELAY)).await;
            now = Instant::now();
        }
        if self.api.published.raft.leader().is_none() {
            return Err(RpcError::NoLeader);
        }
        Err(self.api.timed_out(started).into())
    }

    async fn request_from_leader_once(
        &self,
        lease_requests: Vec<LeaseRequest>,
        deadline: Instant,
    ) -> Result<Vec<LeaseState>, RpcError> {
        let reply = self.api.leases.send_exempt(LeaderLeaseRequest(lease_requests))?;
        match tokio::time::timeout_at(deadline, reply).await {
            Ok(Ok(Ok(responses))) => Ok(responses),
            Ok(Ok(Err(LeaseRequestError::TooMany))) => Err(RpcError::TooManyRequests),
            Ok(Ok(Err(LeaseRequestError::NoLeader))) | Err(_) => Err(RpcError::NoLeader),
            Ok(Err(_)) => Err(RpcError::Stopped),
        }
    }

    /// Returns the minimum TTL in seconds, which is long enough to outlast an election.
    pub fn ttl_min(&self) -> i64 {
        let election = self.api.settings.election_timeout;
        (election * 3 / 2).as_millis().div_ceil(1000) as i64
    }
}

/// Generates an ID for a lease that has none. As in etcd, IDs increase, so leases that expire at
/// the same time are listed in grant order. v2 lease IDs are above this range.
fn next_id() -> i64 {
    /// Starts at a random value, because a member does not know which IDs other members choose.
    static NEXT: LazyLock<AtomicI64> =
        LazyLock::new(|| AtomicI64::new(rand::random_range(1..1 << 61)));
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// The state of a keep-alive stream.
struct KeepAlive {
    rpcs: RpcHandlers,
    /// The user; `None` without authentication.
    user: Option<VerifiedUser>,
    /// As in etcd, every renewal counts as a use of the token.
    token: Option<Arc<Credential>>,
    /// `None` after the last request or an error. The remaining responses are still sent.
    requests: Option<RequestStream<LeaseKeepAliveRequest>>,
    responses: VecDeque<Result<LeaseKeepAliveResponse, RpcError>>,
}

impl KeepAlive {
    async fn next(&mut self) -> Option<Result<LeaseKeepAliveResponse, RpcError>> {
        if let Some(response) = self.responses.pop_front() {
            return Some(response);
        }
        let mut ids: Vec<i64> = Vec::new();
        let mut stream_error = None;
        let requests = self.requests.as_mut()?;
        let mut request = Some(requests.next().await);
        // Batch any requests that have already arrived with the first one.
        while let Some(received) = request {
            match received {
                Some(Ok(LeaseKeepAliveRequest { id })) => ids.push(id),
                Some(Err(error)) => {
                    stream_error = Some(error);
                    self.requests = None;
                }
                None => self.requests = None,
            }
            request = match &mut self.requests {
                Some(requests) if ids.len() < BATCH_MAX => requests.next().now_or_never(),
                _ => None,
            };
        }
        if !ids.is_empty() {
            self.keep_alive(ids).await;
        }
        self.responses.extend(stream_error.map(Err));
        self.responses.pop_front()
    }

    /// Renews the leases on the leader, if the user is authorized.
    async fn renew(&mut self, leases: &[i64]) -> Result<Vec<LeaseState>, RpcError> {
        let api = &self.rpcs.api;
        let authorize = || api.reauthorize_keep_alive(self.user.as_ref(), leases);
        api.confirm_denial(Confirm::Always, authorize).await?;
        if let Some(token) = &self.token {
            api.authenticator.touch(&api.published, token);
        }
        let lease_requests = leases.iter().map(|&id| LeaseRequest::Renew(LeaseId(id))).collect();
        // The stream already holds a permit and sends one batch at a time; an election must not
        // terminate it.
        self.rpcs.request_from_leader(lease_requests, true).await
    }

    async fn keep_alive(&mut self, ids: Vec<i64>) {
        let header = self.rpcs.header_now();
        match self.renew(&ids).await {
            Ok(states) => {
                let responses = ids.iter().zip(states).map(|(&id, state)| {
                    let ttl = match state {
                        LeaseState::NotFound => 0,
                        LeaseState::Active { granted, .. } => granted as i64,
                    };
                    Ok(LeaseKeepAliveResponse { header, id, ttl })
                });
                self.responses.extend(responses);
            }
            Err(error) => {
                self.requests = None;
                self.responses.push_back(Err(error));
            }
        }
    }
}
