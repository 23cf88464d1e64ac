//! Mirrors the source's leases to the target with the same IDs, and keeps them alive as long as
//! they live at the source. As a result, no key expires early, and clients that switch to the
//! target can keep renewing their leases.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};

use super::{
    contract::{Access, Cluster, Error, Host},
    position::Stored,
};

/// The number of leases that are granted concurrently.
const PARALLEL: usize = 32;
/// The TTL for a lease that has ended at the source while changes that use it are being copied.
const ENDED_LEASE_TTL: i64 = 60;

/// The leases that this process keeps alive at the target.
pub struct LeaseMirror<'a, C, H> {
    source: &'a C,
    target: &'a C,
    host: &'a H,
    kept: RefCell<BTreeMap<i64, KeptLease>>,
    /// Whether the target may be changed. Until then, only the leases that it has are renewed.
    pub may_grant: Cell<bool>,
}

#[derive(Clone, Copy)]
struct KeptLease {
    /// The earliest time at which the lease can expire at the target.
    expires: Duration,
    renewal_due: Duration,
    /// The target revision since which the lease has been renewed without a lapse.
    renewed_since: Option<i64>,
    /// A source revision by which the lease had ended.
    ended_at: Option<i64>,
}

impl<'a, C: Cluster, H: Host> LeaseMirror<'a, C, H> {
    pub fn new(source: &'a C, target: &'a C, host: &'a H) -> Self {
        LeaseMirror { source, target, host, kept: RefCell::default(), may_grant: Cell::new(false) }
    }

    /// Makes sure that the target has these leases. Those that have ended at the source are only
    /// granted if `is_needed`, and are otherwise returned.
    pub async fn ensure(&self, ids: &BTreeSet<i64>, is_needed: bool) -> Result<Vec<i64>, Error> {
        let is_missing = |id: &i64| *id != 0 && !self.kept.borrow().contains_key(id);
        let missing: Vec<i64> = ids.iter().copied().filter(is_missing).collect();
        let adoptions = stream::iter(missing).map(|id| self.adopt(id, is_needed));
        // One failure must not keep the other leases from being renewed.
        let results: Vec<_> = adoptions.buffered(PARALLEL).collect().await;
        results.into_iter().filter_map(Result::transpose).collect()
    }

    /// Starts to keep a lease. Returns its ID if it does not.
    async fn adopt(&self, id: i64, is_needed: bool) -> Result<Option<i64>, Error> {
        let at_source = self.source.lease(id, false).await?.filter(|lease| lease.ttl >= 0);
        if at_source.is_none() && !is_needed {
            return Ok(Some(id));
        }
        let now = self.host.now();
        let ttl = match self.target.lease(id, false).await? {
            Some(lease) if lease.ttl >= 0 => lease.ttl.max(1),
            _ if !self.may_grant.get() => return Ok(Some(id)),
            expired => {
                // A blocked etcd keeps expired leases. They cannot be renewed, and their keys are
                // deleted some seconds after it accepts writes again.
                if expired.is_some() {
                    self.target.revoke(id).await?;
                }
                let ttl = at_source.map_or(ENDED_LEASE_TTL, |lease| lease.granted_ttl);
                self.target.grant(id, ttl).await?;
                ttl
            }
        };
        let expires = now + Duration::from_secs(ttl as u64);
        let lease = KeptLease { expires, renewal_due: now, renewed_since: None, ended_at: None };
        self.kept.borrow_mut().insert(id, lease);
        Ok(None)
    }

    /// Forgets these leases because the target lacks one of them.
    pub fn forget(&self, ids: &BTreeSet<i64>) {
        self.kept.borrow_mut().retain(|id, _| !ids.contains(id));
    }

    /// Whether this process has renewed a lease in time ever since a target revision.
    pub fn is_renewed_since(&self, id: i64, revision: i64) -> bool {
        self.kept.borrow().get(&id).is_some_and(|lease| {
            lease.renewed_since.is_some_and(|since| since <= revision)
                && lease.expires > self.host.now()
        })
    }

    /// Grants the source's leases, and renews those that are due or all of them. `copied` is the
    /// source revision that the target has reached. Returns the leases that should be alive.
    pub async fn sync(&self, copied: i64, renews_all: bool) -> Result<BTreeSet<i64>, Error> {
        let mut ids = self.source.leases().await?.unwrap_or_default();
        let kept = self.kept.borrow().clone();
        for (&id, lease) in kept.iter().filter(|(id, _)| !ids.contains(id)).collect::<Vec<_>>() {
            match lease.ended_at {
                // The leases of etcd 3.2 and of v2 TTLs are not listed.
                None if self.source.lease(id, false).await?.is_some() => _ = ids.insert(id),
                None => {
                    let ended_at = Some(Stored::read(self.source).await?.revision);
                    self.kept.borrow_mut().entry(id).and_modify(|it| it.ended_at = ended_at);
                }
                Some(revision) if revision <= copied => self.end(id).await?,
                Some(_) => {}
            }
        }
        self.kept.borrow_mut().retain(|_, lease| lease.expires > self.host.now());
        let skipped = self.ensure(&ids, false).await;
        self.renew(renews_all).await?;
        for id in skipped? {
            ids.remove(&id);
        }
        Ok(ids)
    }

    /// Revokes a lease that has ended at the source, unless clients may be using it at the target.
    async fn end(&self, id: i64) -> Result<(), Error> {
        let is_unused = self.target.lease(id, true).await?.is_some_and(|it| it.keys.is_empty());
        if is_unused && self.source.access().await? == Access::Accepted {
            self.target.revoke(id).await?;
        }
        self.kept.borrow_mut().remove(&id);
        Ok(())
    }

    async fn renew(&self, renews_all: bool) -> Result<(), Error> {
        let (now, mut due) = (self.host.now(), self.kept.borrow().clone());
        due.retain(|_, lease| renews_all || lease.renewal_due <= now);
        let ids: Vec<i64> = due.into_keys().collect();
        let renewals = if ids.is_empty() { Vec::new() } else { self.target.renew(&ids).await? };
        let mut kept = self.kept.borrow_mut();
        for (id, (ttl, revision)) in ids.into_iter().zip(renewals) {
            let Some(lease) = kept.get_mut(&id) else { continue };
            let ttl = Duration::from_secs(ttl.max(0) as u64);
            (lease.expires, lease.renewal_due) = (now + ttl, now + ttl / 3);
            lease.renewed_since.get_or_insert(revision);
        }
        Ok(())
    }
}
