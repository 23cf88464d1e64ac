//! Decides whether a cutover is safe for the source's leases. A blocked cluster still confirms
//! renewals, so a lock gets a second holder if nothing passes them on before its copy expires.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, stream};

use super::{
    AccountSync, Engine, HEARTBEAT_TTL, Stage, TICK,
    contract::{Cluster, Error, FOLLOWER_LEASE, Host},
    leases::{LONG_TTL, PARALLEL, may_be_in_use},
};

/// How long a replicating process that was started together with this one may take to show itself.
const FOLLOWER_WAIT: Duration = Duration::from_secs(3);

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Waits until a replicating process is known to run, or no short lease is in use. Fails if a
    /// client renews one.
    pub(super) async fn check_leases_are_kept(&self) -> Result<(), Error> {
        let (started, source) = (self.host.now(), &self.source.identity().name);
        let (mut watched, mut is_used) = (None, false);
        while !self.has_follower().await? {
            let now = self.host.now();
            match watched {
                Some((id, ttl)) => {
                    match self.source.lease(id, false).await?.filter(may_be_in_use) {
                        Some(lease) => {
                            is_used |= lease.ttl > ttl;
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
                    "cannot switch: clients renew leases in {source}, and nothing would keep them \
                     alive while the clients move\n\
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
        let leases = stream::iter(ids).map(async |id| (id, self.source.lease(id, false).await));
        let (mut leases, mut long_ttl) = (pin!(leases.buffered(PARALLEL)), i64::MAX);
        while let Some((id, lease)) = leases.next().await {
            match lease? {
                Some(lease) if may_be_in_use(&lease) => return Ok(Some((id, lease.ttl))),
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
}
