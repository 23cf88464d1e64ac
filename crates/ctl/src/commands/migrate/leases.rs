//! Mirrors the source's leases to the target with the same IDs, and keeps them alive as long as
//! they live at the source. As a result, no key expires early, and clients that switch to the
//! target can keep renewing their leases.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout},
};
use tonic::Code;

use super::{
    cluster::{Cluster, is_rejected_as_read_only, is_temporary},
    status::Status,
};
use crate::rpc::{
    RpcError,
    api::etcdserverpb::{
        LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
        LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    },
    server_error::ServerErrorKind,
};

/// How often the leases of both clusters are compared.
const INTERVAL: Duration = Duration::from_millis(500);
/// The delay before retrying an incomplete renewal of all leases.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long to wait for the response to a renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of leases granted concurrently.
const PARALLEL: usize = 32;
/// The TTL for a lease that has ended at the source while changes that use it are still being
/// copied.
const ENDED_LEASE_TTL: i64 = 60;
/// Leases with a longer TTL are renewed only if they would outlive their copy at the target, since
/// it is possible that no client is renewing them.
const SHORT_TTL: Duration = Duration::from_secs(60);

/// The leases of the target.
pub struct LeaseMirror<'a> {
    source: &'a Cluster<'a>,
    target: &'a Cluster<'a>,
    status: &'a Status,
    kept: RefCell<BTreeMap<i64, Lease>>,
    /// Whether leases may be granted. Until then, only leases that exist in both clusters are
    /// renewed.
    pub may_grant: Cell<bool>,
    /// The pending request of [`LeaseMirror::renew_all`].
    full_renewal: Cell<Option<oneshot::Sender<()>>>,
    /// Starts the next round early.
    wake: Notify,
}

#[derive(Clone, Copy)]
struct Lease {
    ttl: Duration,
    /// When the lease expires at the target.
    expires: Instant,
    /// When to check the lease again.
    due: Instant,
    /// The source revision at which the lease was found to have ended.
    ended_at: Option<i64>,
    /// The target revision since which the lease has been renewed without a lapse.
    renewed_since: Option<i64>,
}

impl<'a> LeaseMirror<'a> {
    /// Creates a lease mirror.
    pub fn new(
        source: &'a Cluster<'a>,
        target: &'a Cluster<'a>,
        status: &'a Status,
    ) -> LeaseMirror<'a> {
        let (kept, may_grant) = (RefCell::default(), Cell::new(false));
        let (full_renewal, wake) = (Cell::new(None), Notify::new());
        LeaseMirror { source, target, status, kept, may_grant, full_renewal, wake }
    }

    /// Grants these leases at the target if they do not exist.
    pub async fn ensure(&self, leases: impl IntoIterator<Item = i64>) -> Result<(), RpcError> {
        let missing: BTreeSet<i64> = {
            let kept = self.kept.borrow();
            leases.into_iter().filter(|id| *id != 0 && !kept.contains_key(id)).collect()
        };
        let mut grants = stream::iter(missing).map(|id| self.grant(id)).buffer_unordered(PARALLEL);
        // One failure must not keep the other leases from being renewed.
        let mut result = Ok(());
        while let Some(granted) = grants.next().await {
            result = result.and(granted);
        }
        result
    }

    /// Discards the cached state of these leases because the target lacks one of them.
    pub fn forget(&self, leases: impl IntoIterator<Item = i64>) {
        let mut kept = self.kept.borrow_mut();
        for id in leases {
            kept.remove(&id);
        }
    }

    async fn grant(&self, id: i64) -> Result<(), RpcError> {
        let at_source = time_to_live(self.source, id).await?;
        let ttl = at_source.map_or(ENDED_LEASE_TTL, |lease| lease.granted_ttl);
        match self.target.call(LeaseGrantRequest { id, ttl }).await {
            Ok(_) => {}
            Err(error) if error.is(ServerErrorKind::Exists) => {}
            // A target that rejects writes still accepts renewals of the leases that it has.
            Err(error)
                if is_rejected_as_read_only(&error)
                    && time_to_live(self.target, id).await?.is_some() => {}
            Err(error) => return Err(error),
        }
        // An existing lease may be about to expire, so renew it in the next round.
        let (ttl, now) = (Duration::from_secs(ttl as u64), Instant::now());
        let lease = Lease { ttl, expires: now, due: now, ended_at: None, renewed_since: None };
        self.kept.borrow_mut().insert(id, lease);
        Ok(())
    }

    /// Mirrors the leases until the future is dropped.
    pub async fn run(&self) -> Result<Infallible, RpcError> {
        let mut waiting = None;
        loop {
            waiting = self.full_renewal.take().or(waiting);
            let mut is_complete = match self.compare().await {
                // Leases that a read-only target lacks are granted later.
                Err(error) if is_temporary(&error) || is_rejected_as_read_only(&error) => false,
                result => result.map(|()| true)?,
            };
            is_complete &= self.renew(waiting.is_some()).await.unwrap_or_else(|error| {
                self.target.note_failure(&error);
                false
            });
            if let Some(done) = waiting.take_if(|_| is_complete) {
                _ = done.send(());
            }
            let delay = if waiting.is_some() { RETRY_DELAY } else { INTERVAL };
            _ = timeout(delay, self.wake.notified()).await;
        }
    }

    /// Finds leases that have been granted or have ended at the source.
    async fn compare(&self) -> Result<(), RpcError> {
        let ids = |leases: Vec<_>| -> BTreeSet<i64> {
            leases
                .into_iter()
                .map(|lease: crate::rpc::api::etcdserverpb::LeaseStatus| lease.id)
                .collect()
        };
        let source = match self.source.call(LeaseLeasesRequest {}).await {
            Ok(response) => ids(response.leases),
            // etcd 3.2 cannot list leases, so only leases attached to keys are known.
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                let kept: Vec<i64> = self.kept.borrow().keys().copied().collect();
                let mut alive = BTreeSet::new();
                for id in kept {
                    if self.is_alive(id).await? {
                        alive.insert(id);
                    }
                }
                alive
            }
            Err(error) => return Err(error),
        };
        if self.may_grant.get() {
            self.ensure(source.iter().copied()).await?;
        } else {
            let target = match self.target.call(LeaseLeasesRequest {}).await {
                Ok(response) => ids(response.leases),
                Err(error) if error.code() == Some(Code::Unimplemented) => BTreeSet::new(),
                Err(error) => return Err(error),
            };
            self.ensure(source.intersection(&target).copied()).await?;
        }
        let kept: Vec<(i64, Lease)> =
            self.kept.borrow().iter().map(|(id, lease)| (*id, *lease)).collect();
        for (id, lease) in kept {
            match lease.ended_at {
                None if !source.contains(&id) && !self.is_alive(id).await? => {
                    let revision = self.source.revision().await?;
                    if let Some(lease) = self.kept.borrow_mut().get_mut(&id) {
                        lease.ended_at = Some(revision);
                    }
                }
                // The target has also deleted the lease's keys.
                Some(revision) if self.status.is_following(revision) => self.end(id).await?,
                _ => {}
            }
        }
        Ok(())
    }

    async fn is_alive(&self, id: i64) -> Result<bool, RpcError> {
        Ok(time_to_live(self.source, id).await?.is_some_and(|lease| lease.ttl >= 0))
    }

    /// Revokes a lease that no longer has keys.
    async fn end(&self, id: i64) -> Result<(), RpcError> {
        let keys = match self.target.call(LeaseTimeToLiveRequest { id, keys: true }).await {
            Ok(response) => response.keys,
            Err(error) if error.code() == Some(Code::NotFound) => Vec::new(),
            Err(error) => return Err(error),
        };
        if keys.is_empty() {
            match self.target.call(LeaseRevokeRequest { id }).await {
                Err(error) if error.code() != Some(Code::NotFound) => return Err(error),
                _ => {}
            }
        }
        self.kept.borrow_mut().remove(&id);
        Ok(())
    }

    /// Waits until every lease of the source exists at the target and has its full TTL there.
    /// [`LeaseMirror::run`] must be running.
    pub async fn renew_all(&self) {
        let (done, is_done) = oneshot::channel();
        self.full_renewal.set(Some(done));
        self.wake.notify_one();
        _ = is_done.await;
    }

    /// Whether this process has renewed a lease in time ever since before a target revision.
    pub fn is_renewed_since(&self, id: i64, revision: i64) -> bool {
        self.kept.borrow().get(&id).is_some_and(|lease| {
            lease.renewed_since.is_some_and(|since| since < revision)
                && lease.expires > Instant::now()
        })
    }

    /// Whether a lease exists at the target and has not expired.
    pub async fn exists_at_target(&self, id: i64) -> Result<bool, RpcError> {
        Ok(time_to_live(self.target, id).await?.is_some_and(|lease| lease.ttl >= 0))
    }

    /// Renews the leases that are due, or all of them. Returns whether none of them had expired.
    async fn renew(&self, is_full: bool) -> Result<bool, RpcError> {
        let now = Instant::now();
        let leases: Vec<(i64, Lease)> = {
            let kept = self.kept.borrow();
            let due = kept.iter().filter(|(_, lease)| is_full || lease.due <= now);
            due.map(|(id, lease)| (*id, *lease)).collect()
        };
        let (mut renewals, mut lapsed) = (Vec::new(), Vec::new());
        for (id, lease) in leases {
            let left = lease.expires.saturating_duration_since(now);
            if !is_full && lease.ttl > SHORT_TTL && left > lease.ttl / 3 && lease.ended_at.is_none()
            {
                let request = LeaseTimeToLiveRequest { id, keys: false };
                let at_source = self.source.try_call(request).await?.ttl.max(0);
                if Duration::from_secs(at_source as u64) <= left {
                    if let Some(lease) = self.kept.borrow_mut().get_mut(&id) {
                        lease.due = now + left / 4;
                    }
                    continue;
                }
            }
            if left.is_zero() { &mut lapsed } else { &mut renewals }.push(id);
        }
        let mut is_complete = self.send_renewals(renewals).await?;
        let checks = stream::iter(lapsed).map(|id| self.check_lapsed(id));
        let alive: Vec<Option<i64>> = checks.buffer_unordered(PARALLEL).try_collect().await?;
        is_complete &= alive.iter().all(Option::is_some);
        Ok(self.send_renewals(alive.into_iter().flatten().collect()).await? && is_complete)
    }

    /// Returns the ID of a lease that may have expired at the target if it can still be renewed.
    ///
    /// While etcd rejects writes, it cannot revoke expired leases. It keeps them, never responds to
    /// their renewals, and deletes their keys some seconds after it accepts writes again. Such a
    /// lease is revoked here, so that it is granted again and its keys are rewritten.
    async fn check_lapsed(&self, id: i64) -> Result<Option<i64>, RpcError> {
        match time_to_live(self.target, id).await? {
            Some(lease) if lease.ttl >= 0 => return Ok(Some(id)),
            Some(_) if !self.may_grant.get() => return Ok(None),
            Some(_) => match self.target.call(LeaseRevokeRequest { id }).await {
                Err(error) if is_rejected_as_read_only(&error) => return Ok(None),
                Err(error) if error.code() != Some(Code::NotFound) => return Err(error),
                _ => {}
            },
            None => {}
        }
        self.forget([id]);
        Ok(None)
    }

    /// Renews leases at the target. Returns whether all of them exist.
    async fn send_renewals(&self, leases: Vec<i64>) -> Result<bool, RpcError> {
        if leases.is_empty() {
            return Ok(true);
        }
        let (client, count) = (self.target.client(), leases.len());
        let endpoint = client.current_endpoint();
        let stalled = |_| self.target.timed_out(RENEWAL_TIMEOUT);
        let requests = stream::iter(leases.into_iter().map(|id| LeaseKeepAliveRequest { id }));
        // Closing the request stream may end the response stream early.
        let opening = client.stream_from(endpoint, requests.chain(stream::pending()));
        let mut responses = timeout(RENEWAL_TIMEOUT, opening).await.map_err(stalled)??;
        let mut is_complete = true;
        for _ in 0..count {
            let response = timeout(RENEWAL_TIMEOUT, responses.message()).await.map_err(stalled)?;
            let response = response.map_err(|status| client.failed(endpoint, &status))?;
            let Some(response) = response else { return Ok(false) };
            let mut kept = self.kept.borrow_mut();
            if response.ttl <= 0 {
                kept.remove(&response.id);
                is_complete = false;
            } else if let Some(lease) = kept.get_mut(&response.id) {
                let (ttl, now) = (Duration::from_secs(response.ttl as u64), Instant::now());
                if lease.expires <= now {
                    lease.renewed_since = response.header.map(|header| header.revision);
                }
                (lease.ttl, lease.expires, lease.due) = (ttl, now + ttl, now + ttl / 3);
            }
        }
        Ok(is_complete)
    }
}

/// Returns the state of a lease, or `None` if it does not exist. The TTL is negative if the lease
/// has expired but has not been revoked yet.
async fn time_to_live(
    cluster: &Cluster<'_>,
    id: i64,
) -> Result<Option<LeaseTimeToLiveResponse>, RpcError> {
    match cluster.call(LeaseTimeToLiveRequest { id, keys: false }).await {
        Ok(response) => Ok(Some(response).filter(|lease| lease.granted_ttl > 0)),
        Err(error) if error.code() == Some(Code::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}
