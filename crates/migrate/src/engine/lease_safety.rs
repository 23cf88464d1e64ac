//! Keeps a lock from getting a second holder. A blocked cluster still confirms renewals, so a
//! cutover needs a process that passes them on. Clients may also have returned to the old cluster
//! without a rollback, so the end of a lease in the new one does not prove that its client is gone.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    AccountSync, Engine, HEARTBEAT_TTL, Stage, TICK,
    contract::{Cluster, Error, FOLLOWER_LEASE, Host, Lease},
    leases::{LONG_TTL, PARALLEL, may_be_in_use},
    position::Cursor,
    writing::WriteStep,
};

/// How long a replicating process that was started together with this one may take to show itself.
const FOLLOWER_WAIT: Duration = Duration::from_secs(3);

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Waits until a replicating process is known to run, or no lease needs one. Fails if a client
    /// renews such a lease, or if it is too long to wait for.
    pub(super) async fn check_leases_are_kept(&self) -> Result<(), Error> {
        let (started, source) = (self.host.now(), &self.source.identity().name);
        let (mut watched, mut is_used) = (None, false);
        while !self.has_follower().await? {
            let now = self.host.now();
            match watched {
                Some((id, ttl)) => {
                    match self.source.lease(id, true).await?.filter(|it| needs_follower(id, it)) {
                        Some(lease) => {
                            is_used |= lease.ttl > ttl || lease.ttl >= LONG_TTL;
                            watched = Some((id, lease.ttl));
                        }
                        None => watched = None,
                    }
                }
                None => match self.find_lease_in_use().await? {
                    None => return Ok(()),
                    found => watched = found,
                },
            }
            is_used |= now.saturating_sub(started).as_secs() > LONG_TTL as u64; // new ones keep being granted
            if is_used && now > started + FOLLOWER_WAIT {
                return Err(Error::Failed(format!(
                    "cannot switch: clients hold locks or renew leases in {source}, and nothing \
                     would keep them alive while the clients move\n\
                     run this command without --switch, leave it running, and switch once it is up \
                     to date; or stop those clients"
                )));
            }
            self.waiting_for.set("a running `migrate`, or for the source's leases to go unused");
            self.host.sleep(TICK).await;
        }
        Ok(())
    }

    /// Whether a replicating process has renewed its lease since this process started. The lease
    /// outlasts one that was just stopped.
    async fn has_follower(&self) -> Result<bool, Error> {
        let running_for = self.host.now().saturating_sub(self.current_at.get());
        let lease = self.target.lease(FOLLOWER_LEASE, false).await?.filter(|lease| lease.ttl >= 0);
        Ok(lease.is_some_and(|lease| HEARTBEAT_TTL - lease.ttl <= running_for.as_secs() as i64))
    }

    /// Returns the ID and the TTL of a lease that may be in use. Warns of long ones otherwise.
    async fn find_lease_in_use(&self) -> Result<Option<(i64, i64)>, Error> {
        let ids = self.source.client_leases().await?.unwrap_or_default();
        let leases = stream::iter(ids).map(async |id| (id, self.source.lease(id, true).await));
        let (mut leases, mut long_ttl) = (pin!(leases.buffered(PARALLEL)), i64::MAX);
        while let Some((id, lease)) = leases.next().await {
            match lease? {
                Some(lease) if needs_follower(id, &lease) => return Ok(Some((id, lease.ttl))),
                Some(lease) if lease.granted_ttl >= LONG_TTL => {
                    long_ttl = long_ttl.min(lease.granted_ttl);
                }
                _ => {}
            }
        }
        let is_cutover = self.stage.get() >= Stage::Blocked;
        if long_ttl < i64::MAX && is_cutover && !self.target.is_alive(FOLLOWER_LEASE).await? {
            self.host.note(format!(
                "warning: no running `migrate` passes renewals on, so clients with leases must move \
                 within {long_ttl} seconds"
            ));
        }
        Ok(None)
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
        // A cutover would take the renewals of the replicating process for a client's.
        if deleted.is_empty()
            || (!self.is_follower() && self.target.is_alive(FOLLOWER_LEASE).await?)
        {
            return Ok(());
        }
        let mut ids = self.target.client_leases().await?.unwrap_or_default();
        ids.retain(|&id| !self.leases.is_unused_at_target(id));
        if !ids.is_empty() {
            ids = &ids - &self.source.client_leases().await?.unwrap_or_default();
        }
        let is_affected = |lease: &Lease| {
            lease.granted_ttl < LONG_TTL && lease.keys.iter().any(|key| deleted.contains(key))
        };
        let check = async |id: i64| {
            if let Some(lease) = self.target.lease(id, true).await?
                && is_affected(&lease)
                && !self.source.is_alive(id).await?
            {
                self.wait_for_expiry(cursor, id, lease.granted_ttl).await?;
            }
            Ok::<_, Error>(())
        };
        stream::iter(ids).map(check).buffer_unordered(PARALLEL).try_collect().await
    }

    /// Stops renewing a lease at the target, and fails unless it then runs out.
    async fn wait_for_expiry(&self, cursor: &Cursor, id: i64, ttl: i64) -> Result<(), Error> {
        let (source, target) = (&self.source.identity().name, &self.target.identity().name);
        let deadline = self.host.now() + Duration::from_secs(ttl as u64 + 1);
        self.waiting_for.set("leases that have ended in the source to run out in the destination");
        // The expiry itself would take a revision, so the wait ends just before it.
        while self.target.lease(id, false).await?.is_some_and(|lease| lease.ttl > 1) {
            self.leases.forget(&[id].into());
            self.check_position(cursor).await?;
            if self.host.now() > deadline {
                return Err(Error::Failed(format!(
                    "lease {id:x} has ended in {source}, but a client renews it in {target}, so its \
                     keys are kept there\n\
                     if the clients have returned to {target}, do not run this command again; \
                     otherwise stop that client first"
                )));
            }
            self.host.sleep(TICK).await;
        }
        Ok(())
    }
}

/// Whether a lease's renewals must be passed on. A lock or an election, whose key is named after
/// its lease, counts as held until that expires.
fn needs_follower(id: i64, lease: &Lease) -> bool {
    let suffix = format!("/{id:x}");
    may_be_in_use(lease)
        || (lease.ttl >= 0 && lease.keys.iter().any(|key| key.ends_with(suffix.as_bytes())))
}
