//! Keeps a lock from getting a second holder. A blocked cluster still confirms renewals, so a
//! cutover needs a process that passes them on. Clients may also have returned to the old cluster
//! without a rollback, so the end of a lease in the new one does not prove that its client is gone.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    AccountSync, Engine, HEARTBEAT_TTL, Stage, TICK,
    contract::{Cluster, Error, FOLLOWER_LEASE, Host, Lease, RECORD_TTL, RENEWAL_CLOCK_LEASE},
    leases::{LONG_TTL, LeaseMode, OBSERVABLE_TTL_MIN, PARALLEL, may_be_in_use},
    position::Cursor,
    writing::WriteStep,
};

/// How long a replicating process that was started together with this one may take to show itself.
const FOLLOWER_WAIT: Duration = Duration::from_secs(3);
/// How much later than a cutover a replicating process may reach a change.
const FOLLOWER_SLACK: Duration = Duration::from_secs(10);
/// By how many seconds a renewal by `--reverse` may follow its last record of renewals.
const RENEWAL_CLOCK_SLACK: i64 = 5;

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Waits until the source has no lease that could expire while its client moves, and fails if
    /// that does not happen.
    pub(super) async fn check_leases_are_kept(&self) -> Result<(), Error> {
        self.wait_for_follower().await?;
        if !self.allows_lease_expiry() {
            self.wait_for_short_leases().await?;
        }
        Ok(())
    }

    /// Whether only the leases that are known to be in use count. A complete cutover cannot be
    /// prevented anymore.
    fn allows_lease_expiry(&self) -> bool {
        self.options.allows_lease_expiry || self.stage.get() == Stage::Switched
    }

    /// Waits until a replicating process is known to run, or no lease needs one. Fails if a client
    /// renews such a lease, or if it is too long to wait for.
    async fn wait_for_follower(&self) -> Result<(), Error> {
        let (started, source) = (self.host.now(), &self.source.identity().name);
        let (mut watched, mut failure) = (None, None);
        let in_use = format!(
            "cannot switch: clients hold locks or renew leases in {source}, and nothing would keep \
             them alive while the clients move\n\
             run this command without --switch, leave it running, and switch once it is up to \
             date; or stop those clients"
        );
        while !self.has_follower().await? {
            let now = self.host.now();
            match watched {
                Some((id, ttl)) => {
                    let lease = self.source.lease(id, true).await?;
                    let lease = lease.filter(|lease| self.needs_follower(id, lease));
                    watched = lease.as_ref().map(|lease| (id, lease.ttl));
                    match lease {
                        Some(lease) if lease.ttl > ttl => failure = Some(in_use.clone()),
                        Some(lease) if lease.ttl >= LONG_TTL && is_lock(id, &lease) => {
                            failure = Some(in_use.clone());
                        }
                        Some(lease) if lease.ttl >= LONG_TTL => {
                            failure = Some(format!(
                                "cannot switch: lease {id:x} in {source} may be in use, and nothing \
                                 would keep it alive while its client moves\n\
                                 run this command without --switch, leave it running, and switch \
                                 once it is up to date\n\
                                 if all clients move within the TTLs of their leases, pass \
                                 --allow-lease-expiry"
                            ));
                        }
                        _ => {}
                    }
                }
                None => match self.find_lease_in_use().await? {
                    None => return Ok(()),
                    found => watched = found,
                },
            }
            if now.saturating_sub(started).as_secs() > LONG_TTL as u64 {
                failure = Some(in_use.clone()); // new leases keep being granted
            }
            if let Some(failure) = failure.take_if(|_| now > started + FOLLOWER_WAIT) {
                return Err(Error::Failed(failure));
            }
            self.waiting_for.set("a running `migrate`, or for the source's leases to go unused");
            self.host.sleep(TICK).await;
        }
        Ok(())
    }

    /// Waits for the end of the leases whose renewals cannot be passed on. Fails if clients keep
    /// renewing or granting such leases.
    async fn wait_for_short_leases(&self) -> Result<(), Error> {
        let deadline = self.host.now() + Duration::from_secs(OBSERVABLE_TTL_MIN as u64 + 1);
        let is_short = |_, lease: &Lease| lease.ttl >= 0 && lease.granted_ttl < OBSERVABLE_TTL_MIN;
        while let Some((id, lease)) = self.find_source_lease(is_short).await? {
            if self.host.now() > deadline {
                return Err(Error::Failed(format!(
                    "cannot switch: lease {id:x} in {} has a TTL of {} seconds, which is too short \
                     to keep it alive while its client moves\n\
                     stop the clients whose TTLs are below {OBSERVABLE_TTL_MIN} seconds, or pass \
                     --allow-lease-expiry",
                    self.source.identity().name,
                    lease.granted_ttl
                )));
            }
            self.waiting_for.set("the source's shortest leases to expire");
            self.host.sleep(4 * TICK).await;
        }
        Ok(())
    }

    /// Whether a lease's renewals must be passed on.
    fn needs_follower(&self, id: i64, lease: &Lease) -> bool {
        may_be_in_use(lease)
            || (lease.ttl >= 0 && (!self.allows_lease_expiry() || is_lock(id, lease)))
    }

    /// Returns the first lease of the source for which `is_wanted` holds.
    async fn find_source_lease(
        &self,
        is_wanted: impl Fn(i64, &Lease) -> bool,
    ) -> Result<Option<(i64, Lease)>, Error> {
        let ids = match self.source.client_leases().await? {
            Some(ids) => ids,
            // etcd 3.2 cannot list its leases, but the target has those with keys.
            None => self.target.client_leases().await?.unwrap_or_default(),
        };
        let leases = stream::iter(ids).map(async |id| (id, self.source.lease(id, true).await));
        let mut leases = pin!(leases.buffered(PARALLEL));
        while let Some((id, lease)) = leases.next().await {
            if let Some(lease) = lease?.filter(|lease| is_wanted(id, lease)) {
                return Ok(Some((id, lease)));
            }
        }
        Ok(None)
    }

    /// Whether a replicating process has renewed its lease since this process started. The lease
    /// outlasts one that was just stopped.
    async fn has_follower(&self) -> Result<bool, Error> {
        let running_for = self.host.now().saturating_sub(self.current_at.get());
        let lease = self.target.lease(FOLLOWER_LEASE, false).await?.filter(|lease| lease.ttl >= 0);
        Ok(lease.is_some_and(|lease| HEARTBEAT_TTL - lease.ttl <= running_for.as_secs() as i64))
    }

    /// Returns the ID and the TTL of a lease that may be in use. One that is too long to wait for
    /// comes first.
    async fn find_lease_in_use(&self) -> Result<Option<(i64, i64)>, Error> {
        for ttl_min in [LONG_TTL, 0] {
            let is_wanted =
                |id, lease: &Lease| lease.ttl >= ttl_min && self.needs_follower(id, lease);
            if let Some((id, lease)) = self.find_source_lease(is_wanted).await? {
                return Ok(Some((id, lease.ttl)));
            }
        }
        Ok(None)
    }

    /// Records that `--reverse` has kept the target's leases alive until now.
    pub(super) async fn record_renewals(&self) -> Result<(), Error> {
        let is_renewing = matches!(self.leases.mode.get(), LeaseMode::Renew | LeaseMode::Mirror);
        if !self.options.is_reverse || !is_renewing {
            return Ok(());
        }
        self.keep_alive(RENEWAL_CLOCK_LEASE, RECORD_TTL).await
    }

    /// Looks for long leases that a client has renewed at the target since `--reverse` last ran,
    /// before this process's own renewals hide that. Fails if such a lease has ended at the source,
    /// and otherwise renews it there. An election restarts the record together with the leases.
    pub(super) async fn check_no_client_has_returned(&self) -> Result<(), Error> {
        let age = |lease: &Lease| lease.granted_ttl - lease.ttl;
        let check = async |id: i64| {
            // In this order, a delay between the requests raises no false alarm.
            let clock = self.target.lease(RENEWAL_CLOCK_LEASE, false).await?;
            let Some((clock, lease)) = clock.zip(self.target.lease(id, true).await?) else {
                return Ok(());
            };
            let is_renewed = age(&lease) + RENEWAL_CLOCK_SLACK < age(&clock);
            if !is_renewed || lease.granted_ttl < LONG_TTL || lease.keys.is_empty() {
                Ok(())
            } else if self.source.is_alive(id).await? {
                self.source.renew(&[id]).await.map(drop)
            } else {
                Err(self.returned_client_error(id))
            }
        };
        if self.may_overwrite.get() {
            return Ok(());
        }
        let ids = self.target.client_leases().await?.unwrap_or_default();
        stream::iter(ids).map(check).buffer_unordered(PARALLEL).try_collect().await
    }

    fn returned_client_error(&self, id: i64) -> Error {
        let (source, target) = (&self.source.identity().name, &self.target.identity().name);
        Error::Failed(format!(
            "lease {id:x} has ended in {source}, but a client renews it in {target}, so its keys \
             are kept there\n\
             if the clients have returned to {target}, do not run this command again\n\
             otherwise stop that client, and discard the keys with --overwrite"
        ))
    }

    /// Fails if `--reverse` is about to delete a key whose lease has ended at the source, but is
    /// renewed at the target.
    pub(super) async fn check_deletions(
        &self,
        cursor: &Cursor,
        steps: &[WriteStep],
    ) -> Result<(), Error> {
        if !self.options.is_reverse || self.stage.get() >= Stage::Blocked {
            return Ok(());
        }
        let operations = steps.iter().flat_map(|step| &step.operations);
        let deleted: BTreeSet<_> =
            operations.filter(|it| it.content.is_none()).map(|it| &it.key).collect();
        if deleted.is_empty() {
            return Ok(());
        }
        // A replicating process renews such a lease too, until it reaches the same deletion.
        let has_follower = !self.is_follower() && self.target.is_alive(FOLLOWER_LEASE).await?;
        let mut ids = self.target.client_leases().await?.unwrap_or_default();
        ids.retain(|&id| !self.leases.is_unused_at_target(id));
        if !ids.is_empty() {
            ids = &ids - &self.source.client_leases().await?.unwrap_or_default();
        }
        let check = async |id: i64| {
            if let Some(lease) = self.target.lease(id, true).await?
                && lease.keys.iter().any(|key| deleted.contains(key))
                && !self.source.is_alive(id).await?
                && (lease.granted_ttl < LONG_TTL
                    || (!has_follower && self.leases.is_used_at_target(id).await?))
            {
                let slack = if has_follower { FOLLOWER_SLACK } else { Duration::ZERO };
                self.wait_for_expiry(cursor, id, lease.granted_ttl, slack).await?;
            }
            Ok::<_, Error>(())
        };
        stream::iter(ids).map(check).buffer_unordered(PARALLEL).try_collect().await
    }

    /// Stops renewing a lease at the target, and fails unless it then runs out. Another process may
    /// renew it for as long as `slack`.
    async fn wait_for_expiry(
        &self,
        cursor: &Cursor,
        id: i64,
        ttl: i64,
        slack: Duration,
    ) -> Result<(), Error> {
        let deadline = self.host.now() + Duration::from_secs(ttl as u64 + 2) + slack;
        self.waiting_for.set("leases that have ended in the source to run out in the destination");
        // The expiry itself would take a revision, so the wait ends just before it. The shortest
        // leases are that close to their expiry even while a client renews them.
        let ttl_left = if ttl < OBSERVABLE_TTL_MIN { -1 } else { 1 };
        while self.target.lease(id, false).await?.is_some_and(|lease| lease.ttl > ttl_left) {
            self.leases.forget(&[id].into());
            self.check_position(cursor).await?;
            if self.host.now() > deadline {
                return Err(self.returned_client_error(id));
            }
            self.host.sleep(TICK).await;
        }
        // The next round may recognize the expiry as the revision that it has to replicate.
        if self.check_position(cursor).await? > cursor.target_revision && !cursor.is_renumbered {
            return Err(Error::Outdated);
        }
        Ok(())
    }
}

/// Whether a lease belongs to a lock or an election, whose key is named after it.
fn is_lock(id: i64, lease: &Lease) -> bool {
    let suffix = format!("/{id:x}");
    lease.keys.iter().any(|key| key.ends_with(suffix.as_bytes()))
}
