//! Gives the target the source's leases, with the same IDs, and passes renewals on in both
//! directions. A lease lives in both clusters while a client renews it in either.
//!
//! Servers do not report renewals. One shows as a later expiration time than this process's own
//! renewals explain.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, future::join, stream};

use super::{
    contract::{Access, Cluster, Error, Host, Lease},
    position::Stored,
};

/// The number of leases that are granted concurrently.
pub(super) const PARALLEL: usize = 32;
/// The TTL for a lease that has ended at the source while changes that use it are being copied.
const ENDED_LEASE_TTL: i64 = 60;
/// A TTL of this many seconds gives a client time to move, and is too long to wait for.
pub(super) const LONG_TTL: i64 = 300;
/// The shortest TTL in seconds at which a client's renewals can be told from the migration's own.
pub(super) const OBSERVABLE_TTL_MIN: i64 = 6;
/// How long leases are kept alive for a source that does not respond. It may have been shut down.
const OUTAGE_MAX: Duration = Duration::from_mins(5);
/// The precision with which servers report a TTL.
const SECOND: Duration = Duration::from_secs(1);
/// The indexes of the two clusters.
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// Whether a lease could expire before its client has moved.
pub(super) fn may_be_in_use(lease: &Lease) -> bool {
    lease.granted_ttl < LONG_TTL && is_recently_renewed(lease)
}

/// Whether at least half of the TTL is left. Clients renew a lease before that has passed.
fn is_recently_renewed(lease: &Lease) -> bool {
    2 * lease.ttl >= lease.granted_ttl - 1
}

/// What may be done to the leases.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LeaseMode {
    Idle,
    /// The source's leases that the target already has are kept alive there.
    Renew,
    /// The target has each lease for as long as the source does.
    Mirror,
    /// The cutover is complete, so only the renewals of clients are passed on.
    Relay,
}

/// The leases that this process keeps alive.
pub struct LeaseMirror<'a, C, H> {
    source: &'a C,
    target: &'a C,
    host: &'a H,
    kept: RefCell<BTreeMap<i64, KeptLease>>,
    pub mode: Cell<LeaseMode>,
    /// Whether renewals at the target are passed on. Two processes that did so would take each
    /// other for a client.
    renews_source: bool,
    /// Whether each of the source's leases has been examined since the cutover.
    has_relayed: Cell<bool>,
    /// When the last successful [`LeaseMirror::sync`] began.
    synced_at: Cell<Duration>,
    /// Whether that call has found a lease on which a client may rely at the source.
    has_source_clients: Cell<bool>,
    missing: RefCell<BTreeMap<i64, MissingLease>>,
}

/// A lease that only the source has after the cutover. Usually its client has moved and revoked it.
#[derive(Default)]
struct MissingLease {
    /// The source's Raft term, and the latest expiration time in it unless a client renews the lease.
    explained_until: Option<(u64, Duration)>,
    /// The last time at which the lease may have been in use.
    used_at: Duration,
    is_renewed: bool,
}

#[derive(Clone, Copy)]
struct KeptLease {
    /// The earliest time at which the lease can expire at the target.
    expires: Duration,
    /// The TTL that the target has granted, once it is known.
    ttl: Duration,
    check_due: Duration,
    /// For each cluster, the latest time at which the lease can expire unless a client renews it.
    explained_until: [Duration; 2],
    /// For each cluster, the time until which a client there may rely on the lease.
    used_until: [Duration; 2],
    /// The start and the end of the period in which a client at the target would be known.
    watched: (Duration, Duration),
    /// The target's Raft term when the lease was last read there.
    target_term: u64,
    /// Whether a client's renewal at the target has not been passed on yet.
    is_source_behind: bool,
    /// The target revision since which the lease has been renewed without a lapse.
    renewed_since: Option<i64>,
    /// A source revision by which the lease had ended.
    ended_at: Option<i64>,
}

impl<'a, C: Cluster, H: Host> LeaseMirror<'a, C, H> {
    pub fn new(source: &'a C, target: &'a C, host: &'a H, renews_source: bool) -> Self {
        let (kept, mode, has_relayed) = (RefCell::default(), LeaseMode::Idle.into(), false.into());
        LeaseMirror {
            source,
            target,
            host,
            kept,
            mode,
            renews_source,
            has_relayed,
            synced_at: host.now().into(),
            has_source_clients: true.into(),
            missing: RefCell::default(),
        }
    }

    /// Whether a client may still rely on a lease at the source, after the cutover.
    pub fn is_source_used(&self) -> bool {
        !self.has_relayed.get() || self.has_source_clients.get()
    }

    /// Fails if a client has renewed a lease at the source after it had ended at the target.
    pub fn check_none_lapsed(&self) -> Result<(), Error> {
        let lapsed = self.missing.take().into_iter().find(|(_, lease)| lease.is_renewed);
        lapsed.map_or(Ok(()), |(id, _)| Err(Error::Failed(self.describe_lapse(id))))
    }

    fn describe_lapse(&self, id: i64) -> String {
        format!(
            "lease {id:x} has ended in {}, but a client has renewed it in {} since, so a lock may \
             have two holders; stop that client",
            self.target.identity().name,
            self.source.identity().name
        )
    }

    /// Looks for a client's renewal of a lease that only the source has. That is no error yet,
    /// because the other leases still depend on this process.
    fn observe_missing(&self, id: i64, found: &Lease, sent_at: Duration) {
        let mut missing = self.missing.borrow_mut();
        let (lease, now) = (missing.entry(id).or_default(), self.host.now());
        if lease.is_renewed {
            return;
        }
        if may_be_in_use(found) {
            lease.used_at = now;
        }
        let left = Duration::from_secs(found.ttl as u64);
        match lease.explained_until {
            // An election restarts the lease, and etcd reports an excessive TTL meanwhile.
            _ if found.ttl > found.granted_ttl => lease.explained_until = None,
            Some((term, until)) if term == found.term => lease.is_renewed = sent_at + left > until,
            _ => lease.explained_until = Some((found.term, now + left + SECOND)),
        }
        if lease.is_renewed {
            self.host.note(format!("warning: {}", self.describe_lapse(id)));
        }
    }

    /// Renews the target's leases that were in use, while [`LeaseMirror::sync`] is stalled. Clients
    /// may still reach a source that this process does not, and a cutover may go unnoticed.
    pub async fn renew_during_outage(&self) -> Result<(), Error> {
        let (now, synced_at) = (self.host.now(), self.synced_at.get());
        if !(synced_at + SECOND..synced_at + OUTAGE_MAX).contains(&now) {
            return Ok(());
        }
        let is_due = |lease: &KeptLease| {
            (!self.has_relayed.get() || lease.used_until[SOURCE] > synced_at)
                && lease.ended_at.is_none()
                && (now..now + lease.ttl / 3).contains(&lease.expires)
        };
        let due = self.kept.borrow().iter().filter(|it| is_due(it.1)).map(|it| *it.0).collect();
        self.renew_at(TARGET, due).await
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
        let sent_at = self.host.now();
        let at_source = self.source.lease(id, false).await?.filter(|lease| lease.ttl >= 0);
        if at_source.is_none() && !is_needed {
            return Ok(Some(id));
        }
        let now = self.host.now();
        let (mut watched, mut used_until) = (None, [Duration::ZERO; 2]);
        let ttl = match self.target.lease(id, false).await? {
            Some(lease) if lease.ttl >= 0 => {
                // A client that has just moved may have made this renewal. The lease could expire at
                // the source before the next one proves that.
                if self.mode.get() == LeaseMode::Relay && is_recently_renewed(&lease) {
                    used_until[TARGET] = now + Duration::from_secs(lease.ttl as u64);
                }
                lease.ttl.max(1)
            }
            _ if self.mode.get() != LeaseMode::Mirror => {
                if let (Some(found), LeaseMode::Relay) = (&at_source, self.mode.get()) {
                    self.observe_missing(id, found, sent_at);
                }
                return Ok(Some(id));
            }
            expired => {
                // A blocked etcd keeps expired leases. They cannot be renewed, and their keys are
                // deleted some seconds after it accepts writes again.
                if expired.is_some() {
                    self.target.revoke(id).await?;
                }
                let ttl = at_source.map_or(ENDED_LEASE_TTL, |lease| lease.granted_ttl);
                self.target.grant(id, ttl).await?;
                watched = Some((now, now + Duration::from_secs(ttl as u64) / 2));
                ttl
            }
        };
        // A concurrent call may have granted the lease.
        let watched = watched.or_else(|| Some(self.kept.borrow().get(&id)?.watched));
        let lease = KeptLease {
            expires: now + Duration::from_secs(ttl as u64),
            ttl: Duration::ZERO,
            check_due: now,
            // Only clients have renewed it at the source, but a migration may have at the target.
            explained_until: [Duration::ZERO, Duration::MAX],
            used_until,
            watched: watched.unwrap_or_default(),
            target_term: 0,
            is_source_behind: false,
            renewed_since: None,
            ended_at: None,
        };
        self.kept.borrow_mut().insert(id, lease);
        Ok(None)
    }

    /// Whether a lease has been watched at the target, and no client renews it there.
    pub fn is_unused_at_target(&self, id: i64) -> bool {
        let now = self.host.now();
        self.kept.borrow().get(&id).is_some_and(|lease| {
            (lease.watched.0..lease.watched.1).contains(&now) && lease.used_until[TARGET] <= now
        })
    }

    /// Whether a client has recently renewed a lease at the target.
    pub async fn is_used_at_target(&self, id: i64) -> Result<bool, Error> {
        self.observe(TARGET, id).await?;
        let kept = self.kept.borrow();
        Ok(kept.get(&id).is_some_and(|lease| lease.used_until[TARGET] > self.host.now()))
    }

    /// Treats all leases as if they had been watched at the target until now.
    pub fn mark_all_watched(&self) {
        for lease in self.kept.borrow_mut().values_mut() {
            lease.watched = (Duration::ZERO, lease.expires);
        }
    }

    /// Stops renewing these leases until they are adopted again.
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
        let (mode, started) = (self.mode.get(), self.host.now());
        if mode == LeaseMode::Idle {
            return Ok(BTreeSet::new());
        }
        let mut ids = self.source.client_leases().await?.unwrap_or_default();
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
        self.has_relayed.set(mode == LeaseMode::Relay);
        self.synced_at.set(started);
        self.has_source_clients.set(
            self.kept.borrow().values().any(|lease| lease.used_until[SOURCE] > started)
                || self.missing.borrow().values().any(|lease| lease.used_at >= started),
        );
        Ok(ids)
    }

    /// Revokes a lease that has ended at the source, unless clients may be using it at the target.
    async fn end(&self, id: i64) -> Result<(), Error> {
        let is_unused = self.target.lease(id, true).await?.is_some_and(|it| it.keys.is_empty());
        let is_mirrored = is_unused && self.mode.get() == LeaseMode::Mirror;
        if is_mirrored && self.source.access().await? == Access::Accepted {
            self.target.revoke(id).await?;
        }
        self.kept.borrow_mut().remove(&id);
        Ok(())
    }

    async fn renew(&self, renews_all: bool) -> Result<(), Error> {
        let (now, mut due) = (self.host.now(), self.kept.borrow().clone());
        let is_first_relay = self.mode.get() == LeaseMode::Relay && !self.has_relayed.get();
        due.retain(|_, lease| renews_all || is_first_relay || lease.check_due <= now);
        let checks = stream::iter(due.into_keys()).map(async |id| {
            (id, if renews_all { Ok([false, true]) } else { self.check(id).await })
        });
        let checks: Vec<_> = checks.buffered(PARALLEL).collect().await;
        let renew = |side: usize| {
            // In doubt, the target's lease is renewed: a late expiry is harmless, an early one is not.
            let due =
                checks.iter().filter(|it| it.1.as_ref().map_or(side == TARGET, |it| it[side]));
            self.renew_at(side, due.map(|(id, _)| *id).collect())
        };
        let (at_source, at_target) = join(renew(SOURCE), renew(TARGET)).await;
        at_source.and(at_target)?;
        checks.into_iter().try_for_each(|(_, check)| check.map(drop))
    }

    /// Returns for each cluster whether a lease must be renewed there. Unless that passes on a
    /// renewal from the target, it waits for half of the TTL, so that it hides none of a client's.
    async fn check(&self, id: i64) -> Result<[bool; 2], Error> {
        let lease = || self.kept.borrow().get(&id).copied().ok_or(Error::Outdated);
        let is_relay = self.mode.get() == LeaseMode::Relay;
        let at_target = self.observe(TARGET, id).await?;
        let is_used = self.renews_source && lease()?.used_until[TARGET] > self.host.now();
        let at_source = if is_relay || is_used { self.observe(SOURCE, id).await? } else { None };
        let KeptLease { used_until, renewed_since, .. } = lease()?;
        // A blocked etcd never responds to the renewal of an expired lease.
        let is_alive = |expires| expires > self.host.now();
        Ok([
            is_used && at_source.is_some_and(|it| is_alive(it) && it < used_until[TARGET]),
            at_target.is_some_and(|expires| !is_relay || expires < used_until[SOURCE])
                || (!is_relay && renewed_since.is_none()),
        ])
    }

    /// Looks for a client's renewal in one cluster. Returns the earliest time at which the lease
    /// can expire there, if it is due for a renewal.
    async fn observe(&self, side: usize, id: i64) -> Result<Option<Duration>, Error> {
        let sent_at = self.host.now();
        let found = [self.source, self.target][side].lease(id, false).await?;
        let mut kept = self.kept.borrow_mut();
        let Some(lease) = kept.get_mut(&id) else { return Ok(None) };
        let Some(found) = found.filter(|found| found.ttl >= 0) else {
            lease.expires = if side == TARGET { sent_at } else { lease.expires };
            return Ok(None);
        };
        let (left, now) = (Duration::from_secs(found.ttl as u64), self.host.now());
        let (earliest, latest) = (sent_at + left, now + left + SECOND);
        if side == TARGET && lease.target_term != found.term {
            lease.target_term = found.term;
            // An election restarts the lease. Where a client is expected, it may hide a renewal.
            if self.mode.get() == LeaseMode::Mirror && lease.used_until[TARGET].is_zero() {
                lease.explained_until[TARGET] = latest;
            }
        }
        if earliest > lease.explained_until[side] {
            // Another renewal within a second would go unnoticed.
            (lease.explained_until[side], lease.used_until[side]) = (latest, latest + SECOND);
            lease.is_source_behind |= side == TARGET;
        }
        lease.explained_until[side] = lease.explained_until[side].min(latest);
        if side == SOURCE {
            lease.check_due = lease.check_due.min(earliest);
        } else if lease.expires > now {
            lease.expires = lease.expires.max(earliest);
            lease.ttl = Duration::from_secs(found.granted_ttl as u64);
            lease.check_due = sent_at + lease.ttl / 6;
            // After an interruption, a client can take a whole TTL to show itself.
            let start = if now < lease.watched.1 {
                lease.watched.0
            } else if found.granted_ttl < OBSERVABLE_TTL_MIN {
                Duration::MAX
            } else {
                now + lease.ttl
            };
            lease.watched = (start, now + lease.ttl / 2);
        }
        let is_behind = side == SOURCE && lease.is_source_behind;
        Ok((is_behind || found.ttl <= found.granted_ttl / 2).then_some(earliest))
    }

    async fn renew_at(&self, side: usize, ids: Vec<i64>) -> Result<(), Error> {
        if ids.is_empty() {
            return Ok(());
        }
        for id in &ids {
            // The request may take effect even if it fails.
            let mut kept = self.kept.borrow_mut();
            kept.entry(*id).and_modify(|lease| lease.explained_until[side] = Duration::MAX);
        }
        let sent_at = self.host.now();
        let renewals = [self.source, self.target][side].renew(&ids).await?;
        let mut kept = self.kept.borrow_mut();
        for (id, (ttl, revision)) in ids.into_iter().zip(renewals) {
            let Some(lease) = kept.get_mut(&id) else { continue };
            let ttl = Duration::from_secs(ttl.max(0) as u64);
            lease.explained_until[side] = self.host.now() + ttl;
            lease.is_source_behind &= side == TARGET;
            if side == TARGET {
                lease.expires = sent_at + ttl;
                lease.renewed_since.get_or_insert(revision);
            }
        }
        Ok(())
    }
}
