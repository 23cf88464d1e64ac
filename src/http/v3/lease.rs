//! The Lease service.
//!
//! Grants and revocations are log entries. Only the leader knows a lease's remaining TTL, so this
//! member forwards renewals and queries to it through [`crate::actors::lease_keeper`].

use std::{
    future::poll_fn,
    rc::Rc,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicI64, Ordering},
    },
    task::{Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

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
        mailbox::{MailboxError, ReplyReceiver},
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
/// Maximum number of batches of one stream that wait for the leader's response.
const BATCHES_IN_FLIGHT_MAX: usize = 16;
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
        let caller = Rc::new(KeepAlive { user, token: caller.token.clone(), rpcs: self.clone() });
        // A renewal must not wait here for the responses to earlier ones, or it could be too late.
        let batches = until_error(requests).ready_chunks(BATCH_MAX).map(move |requests| {
            let caller = Rc::clone(&caller);
            async move { stream::iter(caller.respond(requests).await) }
        });
        Ok(Box::pin(until_error(batches.buffered(BATCHES_IN_FLIGHT_MAX).flatten())))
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
    ///
    /// A message to or from the leader may be lost silently, which looks the same as a busy Store.
    /// Earlier attempts therefore stay open, and the first response to any of them counts.
    async fn request_from_leader(
        &self,
        lease_requests: Vec<LeaseRequest>,
        retry_when_full: bool,
    ) -> Result<Vec<LeaseState>, RpcError> {
        let (api, started) = (&self.api, Instant::now());
        let deadline = started + api.settings.request_timeout;
        let mut attempts = Attempts::new();
        // The term in which this member was the leader at the last attempt.
        let mut own_term = None;
        let mut now = started;
        while now < deadline {
            // The leader loses none of its own requests.
            let term = api.published.leader_term();
            if attempts.is_empty() || term.is_none() || term != own_term {
                attempts.push(api.leases.send_exempt(LeaderLeaseRequest(lease_requests.clone()))?);
                own_term = term;
            }
            // Keep-alives are frequent, so a single timer covers the attempt and the whole request.
            let mut next = deadline.min(now + api.settings.election_timeout);
            while let Ok(reply) = timeout_at(next, first_reply(&mut attempts)).await {
                match reply.map_err(|_| RpcError::Stopped)? {
                    Ok(states) => return Ok(states),
                    Err(LeaseRequestError::TooMany) if !retry_when_full && attempts.is_empty() => {
                        return Err(RpcError::TooManyRequests);
                    }
                    Err(LeaseRequestError::TooMany | LeaseRequestError::NoLeader) => {
                        own_term = None;
                        next = next.min(Instant::now() + RETRY_DELAY);
                    }
                }
            }
            now = Instant::now();
        }
        if api.published.raft.leader().is_none() {
            return Err(RpcError::NoLeader);
        }
        Err(api.timed_out(started).into())
    }

    /// Returns the minimum TTL in seconds, which is long enough to outlast an election.
    pub fn ttl_min(&self) -> i64 {
        let election = self.api.settings.election_timeout;
        (election * 3 / 2).as_millis().div_ceil(1000) as i64
    }
}

type LeaderReply = Result<Vec<LeaseState>, LeaseRequestError>;
/// The unanswered attempts of one request to the leader.
type Attempts = SmallVec<[ReplyReceiver<LeaderReply>; 1]>;

/// Waits for the reply to any attempt, and removes that attempt. Never completes if there is none.
async fn first_reply(attempts: &mut Attempts) -> Result<LeaderReply, MailboxError> {
    poll_fn(|context| {
        for at in 0..attempts.len() {
            if let Poll::Ready(reply) = attempts[at].poll_unpin(context) {
                attempts.remove(at);
                return Poll::Ready(reply);
            }
        }
        Poll::Pending
    })
    .await
}

/// Generates an ID for a lease that has none. As in etcd, IDs increase, so leases that expire at
/// the same time are listed in grant order. v2 lease IDs are above this range.
fn next_id() -> i64 {
    /// Starts at a random value, because a member does not know which IDs other members choose.
    static NEXT: LazyLock<AtomicI64> =
        LazyLock::new(|| AtomicI64::new(rand::random_range(1..1 << 61)));
    NEXT.fetch_add(1, Ordering::Relaxed)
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
        let authorize = || api.reauthorize_keep_alive(self.user.as_ref(), leases);
        api.confirm_denial(Confirm::Always, authorize).await?;
        if let Some(token) = &self.token {
            api.authenticator.touch(&api.published, token);
        }
        let lease_requests = leases.iter().map(|&id| LeaseRequest::Renew(LeaseId(id))).collect();
        // The stream already holds a permit and bounds its batches; an election must not terminate it.
        self.rpcs.request_from_leader(lease_requests, true).await
    }
}
