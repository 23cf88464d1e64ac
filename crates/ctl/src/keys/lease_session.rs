//! Leases that a command keeps alive, and the wait for a lock or a leader election.

use std::{cell::Cell, future::Future, time::Duration};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::without_control_characters,
    rpc::{
        RpcError,
        api::{
            Rpc,
            etcdserverpb::{
                LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
                LeaseRevokeRequest, RangeRequest, RangeResponse,
            },
        },
        client::Client,
    },
    system::signals::StopSignals,
};
use callboard_common::endpoint_failure::EndpointFailure;
use futures_util::{
    StreamExt as _,
    stream::{self, FuturesUnordered},
};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Streaming;

use crate::keys::lock_queue::LockQueue;

/// The default session TTL.
pub const DEFAULT_TTL_SECONDS: i64 = 60;

/// How long to wait after a renewal failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The timeout for ending a session. After that, the lease is left to expire.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// Renews a lease every third of its TTL.
pub struct LeaseRenewer<'a> {
    client: &'a Client,
    lease: i64,
    next: Instant,
    /// The earliest time at which the lease may expire.
    deadline: Instant,
}

impl LeaseRenewer<'_> {
    /// Creates a renewer whose first renewal is immediate. The lease is abandoned if that takes
    /// longer than `ttl`.
    pub fn new(client: &Client, lease: i64, ttl: Duration) -> LeaseRenewer<'_> {
        let now = Instant::now();
        LeaseRenewer { client, lease, next: now, deadline: now + ttl }
    }

    /// Returns the earliest time at which the lease may expire.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Waits for the next renewal. Returns `None` if the lease has expired or was revoked, and an
    /// error if no endpoint renewed it in time.
    pub async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, RpcError> {
        sleep_until(self.next).await;
        let now = Instant::now();
        let limit = (self.deadline - now).max(RETRY_DELAY);
        let (sent, response) = renew_within(self.client, self.lease, now, limit, |_| true).await?;
        if response.ttl <= 0 {
            return Ok(None);
        }
        let ttl = Duration::from_secs(response.ttl as u64);
        self.next = sent + ttl / 3;
        self.deadline = sent + ttl;
        Ok(Some(response))
    }
}

/// Renews a lease once, retrying on other endpoints until `limit` elapses. The response has a TTL
/// of 0 if the lease does not exist.
pub async fn renew_with_failover(
    client: &Client,
    lease: i64,
    limit: Duration,
) -> Result<LeaseKeepAliveResponse, RpcError> {
    let started = Instant::now();
    client.wait_for_endpoint(limit).await?;
    let (_, response) = renew_within(client, lease, started, limit, RpcError::is_temporary).await?;
    Ok(response)
}

/// Attempts a renewal until `limit` after `started`. Returns the first response, and when its attempt
/// began.
///
/// A frozen member cannot be told from a busy cluster. An attempt that has used half of the remaining
/// time therefore stays open while the next endpoint is tried.
async fn renew_within(
    client: &Client,
    lease: i64,
    started: Instant,
    limit: Duration,
    is_retryable: fn(&RpcError) -> bool,
) -> Result<(Instant, LeaseKeepAliveResponse), RpcError> {
    let deadline = started + limit;
    let latest_endpoint = Cell::new(client.current_endpoint());
    let attempt = async |sent: Instant| {
        let endpoint = client.select_endpoint().await?;
        latest_endpoint.set(endpoint);
        let response = renew(client, endpoint, lease).await;
        response.map(|response| (sent, response)).inspect_err(|_| client.leave(endpoint))
    };
    let mut attempts = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        latest_endpoint.set(client.current_endpoint());
        attempts.push(attempt(now));
        let mut next = now + ((deadline - now) / 2).max(RETRY_DELAY);
        loop {
            tokio::select! {
                biased;
                Some(result) = attempts.next() => {
                    let Err(error) = &result else { return result };
                    let retry = Instant::now() + RETRY_DELAY;
                    if !is_retryable(error) || (attempts.is_empty() && retry >= deadline) {
                        return result;
                    }
                    next = next.min(retry);
                }
                () = sleep_until(next.min(deadline)) => break,
            }
        }
        if !attempts.is_empty() {
            client.leave(latest_endpoint.get());
        }
        if next >= deadline {
            return Err(RpcError::no_response(latest_endpoint.get(), limit));
        }
    }
}

/// Renews a lease once. The response has a TTL of 0 if the lease does not exist.
pub async fn renew(
    client: &Client,
    endpoint: &str,
    lease: i64,
) -> Result<LeaseKeepAliveResponse, RpcError> {
    let request = || stream::iter([LeaseKeepAliveRequest { id: lease }]);
    let receive = async |responses: Result<Streaming<LeaseKeepAliveResponse>, RpcError>| {
        responses?.message().await.map_err(|status| client.failed(endpoint, &status))
    };
    // A login is a write, so it fails on full disks, where renewals still work.
    let response = match receive(client.stream_with_last_token(endpoint, request()).await).await {
        Err(error) if error.is_outdated_token() => {
            client.forget_token();
            receive(client.stream_from(endpoint, request()).await).await?
        }
        response => response?,
    };
    response.ok_or_else(|| {
        RpcError::unreachable(endpoint, EndpointFailure::other("closed by the server"))
    })
}

/// The lease that owns this command's keys. The keys are deleted when the command exits or is
/// disconnected for longer than the TTL.
pub struct LeaseSession<'a> {
    context: &'a Context,
    client: &'a Client,
    lease: i64,
    ttl: Duration,
}

/// The key at the head of a queue.
pub struct QueueHead {
    pub key: Bytes,
    /// A store revision at which the key was at the head.
    pub revision: i64,
}

/// Returns the error for a wait interrupted by a signal.
pub fn interrupted() -> CommandError {
    let explanation = Some("interrupted while waiting".to_owned());
    CommandError { explanation, ..CommandError::failure("context canceled") }
}

impl<'a> LeaseSession<'a> {
    /// Creates the lease. Fails if a signal arrives before that is done.
    pub async fn start(
        context: &'a Context,
        ttl_seconds: i64,
        signals: &mut StopSignals,
    ) -> Result<LeaseSession<'a>, CommandError> {
        let client = context.client().await?;
        let granted = tokio::select! {
            granted = context.call(LeaseGrantRequest { ttl: ttl_seconds, id: 0 }) => granted?,
            _ = signals.next() => return Err(interrupted()),
        };
        let ttl = Duration::from_secs(granted.ttl.max(1) as u64);
        Ok(LeaseSession { context, client, lease: granted.id, ttl })
    }

    /// Returns the ID of the lease, and the TTL that the server granted.
    pub fn lease(&self) -> (i64, Duration) {
        (self.lease, self.ttl)
    }

    /// Keeps the lease alive. Returns when it is lost.
    pub fn lost(&self) -> impl Future<Output = ()> {
        let mut renewer = LeaseRenewer::new(self.client, self.lease, self.ttl);
        async move { while let Ok(Some(_)) = renewer.next().await {} }
    }

    /// Revokes the lease, deleting its keys. A second signal aborts this; the lease then expires
    /// shortly.
    pub async fn end(&self, signals: &mut StopSignals) {
        tokio::select! {
            _ = self.client.call(LeaseRevokeRequest { id: self.lease }, END_TIMEOUT) => (),
            _ = signals.next() => (),
        }
    }

    /// Adds a key to the queue `name` and waits until it reaches the head. Returns `None` if the
    /// lease expired.
    pub async fn wait_until_first(
        &self,
        name: &[u8],
        value: Bytes,
    ) -> Result<Option<QueueHead>, RpcError> {
        let limit = self.ttl.max(self.context.global.command_timeout());
        let queue = LockQueue::new(self.context, self.client, name, limit);
        let key = queue.key(self.lease);
        let (created, revision) = queue.join(self.lease, value).await?;
        let mut has_waited = false;
        loop {
            let response = queue.last_until(created - 1, 1).await?;
            let Some(last) = response.kvs.first() else { break };
            if !has_waited && self.context.output.is_human_readable {
                let last = without_control_characters(&last.key);
                self.context.note(format_args!(
                    "waiting for {last} to be released; press Ctrl-C to cancel"
                ));
            }
            has_waited = true;
            let header = response.header.unwrap_or_default();
            queue.wait_deleted(last.key.clone(), header.revision + 1).await?;
        }
        if !has_waited {
            return Ok(Some(QueueHead { key, revision }));
        }
        let own = self.get(key.clone()).await?;
        let revision = own.header.unwrap_or_default().revision;
        Ok((!own.kvs.is_empty()).then_some(QueueHead { key, revision }))
    }

    /// Reads a key. Fails if that takes so long that the lease may have expired.
    pub async fn get(&self, key: Bytes) -> Result<RangeResponse, RpcError> {
        let limit = self.ttl.max(self.context.global.command_timeout());
        let response =
            timeout(limit, self.call(RangeRequest { key, ..RangeRequest::default() })).await;
        response
            .unwrap_or_else(|_| Err(RpcError::no_response(self.client.current_endpoint(), limit)))
    }

    /// Sends an idempotent request. The caller gives up when the lease is lost.
    async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        let limit = self.ttl.max(self.context.global.command_timeout());
        self.context.call_until_served(self.client, request, limit).await
    }
}
