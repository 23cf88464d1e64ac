//! Mirrors the source's leases to the target with the same IDs, and keeps them alive as long as
//! they live at the source. As a result, no key expires early, and clients that switch to the
//! target can keep renewing their leases.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::{
    cluster::{Cluster, is_rejected_as_read_only, is_temporary},
    status::Status,
};
use crate::rpc::{
    RpcError,
    api::etcdserverpb::{
        LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
        LeaseTimeToLiveRequest,
    },
    server_error::ServerErrorKind,
};

/// How often the leases of both clusters are compared.
const INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for one round of renewals.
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
}

impl<'a> LeaseMirror<'a> {
    /// Creates a lease mirror.
    pub fn new(
        source: &'a Cluster<'a>,
        target: &'a Cluster<'a>,
        status: &'a Status,
    ) -> LeaseMirror<'a> {
        let (kept, may_grant) = (RefCell::default(), Cell::new(false));
        LeaseMirror { source, target, status, kept, may_grant }
    }

    /// Grants these leases at the target if they do not exist.
    pub async fn ensure(&self, leases: impl IntoIterator<Item = i64>) -> Result<(), RpcError> {
        let missing: BTreeSet<i64> = {
            let kept = self.kept.borrow();
            leases.into_iter().filter(|id| *id != 0 && !kept.contains_key(id)).collect()
        };
        let mut grants = stream::iter(missing).map(|id| self.grant(id)).buffer_unordered(PARALLEL);
        while let Some(granted) = grants.next().await {
            granted?;
        }
        Ok(())
    }

    /// Discards the cached state of these leases because the target lacks one of them.
    pub fn forget(&self, leases: impl IntoIterator<Item = i64>) {
        let mut kept = self.kept.borrow_mut();
        for id in leases {
            kept.remove(&id);
        }
    }

    async fn grant(&self, id: i64) -> Result<(), RpcError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let ttl = match self.source.call(request).await {
            Ok(response) if response.granted_ttl > 0 => response.granted_ttl,
            Ok(_) => ENDED_LEASE_TTL,
            Err(error) if error.code() == Some(Code::NotFound) => ENDED_LEASE_TTL,
            Err(error) => return Err(error),
        };
        match self.target.call(LeaseGrantRequest { id, ttl }).await {
            Ok(_) => {}
            Err(error) if error.is(ServerErrorKind::Exists) => {}
            Err(error) => return Err(error),
        }
        // An existing lease may be about to expire, so renew it in the next round.
        let (ttl, now) = (Duration::from_secs(ttl as u64), Instant::now());
        self.kept.borrow_mut().insert(id, Lease { ttl, expires: now, due: now, ended_at: None });
        Ok(())
    }

    /// Mirrors the leases until the future is dropped.
    pub async fn run(&self) -> Result<(), RpcError> {
        loop {
            match self.compare().await {
                // Clients hold leases at the source while it rejects writes; these are granted
                // later.
                Err(error) if is_temporary(&error) || is_rejected_as_read_only(&error) => {}
                result => result?,
            }
            if let Err(error) = self.renew().await {
                self.target.note_failure(&error);
            }
            sleep(INTERVAL).await;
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
        match self.source.call(LeaseTimeToLiveRequest { id, keys: false }).await {
            Ok(response) => Ok(response.ttl >= 0 && response.granted_ttl > 0),
            Err(error) if error.code() == Some(Code::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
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

    /// Resets all leases to their full TTL.
    pub async fn renew_all(&self) -> Result<(), RpcError> {
        let leases = self.kept.borrow().keys().copied().collect();
        self.renew_those(leases).await
    }

    /// Renews the leases that are due.
    async fn renew(&self) -> Result<(), RpcError> {
        let now = Instant::now();
        let due = |lease: &Lease| lease.due <= now;
        let leases: Vec<(i64, Lease)> = {
            let kept = self.kept.borrow();
            kept.iter().filter(|(_, lease)| due(lease)).map(|(id, lease)| (*id, *lease)).collect()
        };
        let mut renewed = Vec::new();
        for (id, lease) in leases {
            let left = lease.expires.saturating_duration_since(now);
            if lease.ttl > SHORT_TTL && left > lease.ttl / 3 && lease.ended_at.is_none() {
                let request = LeaseTimeToLiveRequest { id, keys: false };
                let at_source = self.source.try_call(request).await?.ttl.max(0);
                if Duration::from_secs(at_source as u64) <= left {
                    if let Some(lease) = self.kept.borrow_mut().get_mut(&id) {
                        lease.due = now + left / 4;
                    }
                    continue;
                }
            }
            renewed.push(id);
        }
        self.renew_those(renewed).await
    }

    async fn renew_those(&self, renewed: Vec<i64>) -> Result<(), RpcError> {
        if renewed.is_empty() {
            return Ok(());
        }
        let endpoint = self.target.client.current_endpoint().to_owned();
        let limited = timeout(RENEWAL_TIMEOUT, self.send_renewals(&endpoint, renewed)).await;
        limited.unwrap_or_else(|_| {
            let attempts = vec![(endpoint, "no response".to_owned())];
            Err(RpcError::Timeout { attempts, after: RENEWAL_TIMEOUT })
        })
    }

    async fn send_renewals(&self, endpoint: &str, leases: Vec<i64>) -> Result<(), RpcError> {
        let count = leases.len();
        let requests = stream::iter(leases.into_iter().map(|id| LeaseKeepAliveRequest { id }));
        // Closing the request stream may end the response stream early.
        let requests = requests.chain(stream::pending());
        let mut responses = self.target.client.stream_from(endpoint, requests).await?;
        for _ in 0..count {
            let response = responses.message().await;
            let response =
                response.map_err(|status| self.target.client.failed(endpoint, &status))?;
            let Some(response) = response else { return Ok(()) };
            let mut kept = self.kept.borrow_mut();
            if response.ttl <= 0 {
                kept.remove(&response.id);
            } else if let Some(lease) = kept.get_mut(&response.id) {
                let (ttl, now) = (Duration::from_secs(response.ttl as u64), Instant::now());
                (lease.ttl, lease.expires, lease.due) = (ttl, now + ttl, now + ttl / 3);
            }
        }
        Ok(())
    }
}
