//! Keeps a cutover from completing while a supervisor restarts a `--reverse` process.
//!
//! After the cutover, such a process would unblock the old cluster, because nothing distinguishes it
//! from one that the operator starts once the clients have moved. Before the cutover, the phase
//! rejects it, and the ages of two leases in the old cluster record the last two rejections.

use super::{
    AccountSync, Engine, TICK,
    contract::{Cluster, Error, Host, RESTART_LEASES},
};

/// The seconds that a restart may take, in addition to twice the previous interval.
const RESTART_MARGIN: i64 = 15;
/// The most seconds between two restarts. Kubernetes waits up to five minutes.
const RESTART_INTERVAL_MAX: i64 = 360;

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Records that the phase has rejected this `--reverse` process, in place of the older record.
    pub(super) async fn record_rejection(&self) -> Result<(), Error> {
        let [first, second] = rejection_ages(self.target).await?;
        let id = RESTART_LEASES[usize::from(second > first)];
        self.keep_alive(id, 2 * RESTART_INTERVAL_MAX).await
    }

    /// Waits until the next restart of a rejected `--reverse` process is overdue. Fails if it comes.
    pub(super) async fn check_reverse_has_stopped(&self) -> Result<(), Error> {
        let (started, source) = (self.host.now(), &self.source.identity().name);
        loop {
            let waited = self.host.now().saturating_sub(started).as_secs() as i64;
            let [first, second] = rejection_ages(self.source).await?;
            let (latest, earlier) = (first.min(second), first.max(second));
            if latest == i64::MAX {
                return Ok(());
            }
            let interval = if earlier == i64::MAX { 0 } else { earlier - latest };
            if latest > (2 * interval + RESTART_MARGIN).min(RESTART_INTERVAL_MAX) {
                break;
            }
            if latest + 1 < waited {
                return Err(Error::Failed(format!(
                    "cannot switch: `migrate --reverse` keeps being started, and would unblock \
                     {source} before the clients have moved\n\
                     disable the service that runs it, and repeat this command\n\
                     nothing was changed"
                )));
            }
            self.waiting_for.set("evidence that no service restarts `migrate --reverse`");
            self.host.sleep(TICK).await;
        }
        for id in RESTART_LEASES {
            self.source.revoke(id).await?;
        }
        Ok(())
    }
}

/// Returns the seconds since each record was made, or the largest number if it does not exist.
async fn rejection_ages(old: &impl Cluster) -> Result<[i64; 2], Error> {
    let mut ages = [i64::MAX; 2];
    for (age, id) in ages.iter_mut().zip(RESTART_LEASES) {
        if let Some(lease) = old.lease(id, false).await?.filter(|lease| lease.ttl >= 0) {
            *age = lease.granted_ttl - lease.ttl;
        }
    }
    Ok(ages)
}
