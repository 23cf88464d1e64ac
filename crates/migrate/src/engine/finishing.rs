//! `--finish`: records that the migration is over, so that no restarted process resumes it.

use std::{cell::Cell, time::Duration};

use callboard_client::output::shown;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    TICK,
    comparison::Comparison,
    contract::{Access, Cluster, Error, Host, Operation, RECORD_LEASES},
    leases::{PARALLEL, may_be_in_use},
    pairs::Pairs,
    phase::State,
    position::{MARK_KEY, POSITION_KEY, Phase, Position, Stored},
};

/// Fails unless a cutover has retired one of the clusters.
pub fn check_retired(state: State) -> Result<(), Error> {
    if matches!(state.phase, Phase::Copying | Phase::Switching) {
        return Err(Error::Failed(
            "cannot finish: no cutover is complete, so clients may be using either cluster\n\
             cut over with --switch, or pass --force to abandon the migration"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Fails if clients renew leases in the retired cluster, or have written to it since an earlier
/// `--finish`.
pub async fn check_unused(
    retired: &impl Cluster,
    host: &impl Host,
    state: State,
) -> Result<(), Error> {
    if !state.is_blocked && state.phase == Phase::Finished {
        check_no_later_writes(retired).await?;
    }
    check_no_renewals(retired, host).await
}

/// Waits until no short lease may be in use. Fails if one is renewed.
async fn check_no_renewals(retired: &impl Cluster, host: &impl Host) -> Result<(), Error> {
    let (name, started, is_waiting) = (&retired.identity().name, host.now(), Cell::new(false));
    let watch = async |id: i64| {
        let mut ttl = i64::MAX;
        while let Some(lease) = retired.lease(id, false).await?.filter(may_be_in_use) {
            // Frequent renewals keep the TTL constant.
            let is_overdue = host.now() > started + Duration::from_secs(lease.granted_ttl as u64);
            if lease.ttl > ttl || is_overdue {
                return Err(Error::Failed(format!(
                    "cannot finish: lease {id:x} is still being renewed in {name}\n\
                     a client or a running `migrate` renews it; move all clients, and run \
                     `migrate` until it exits by itself, or stop it if it still replicates; \
                     --force finishes anyway"
                )));
            }
            if !is_waiting.replace(true) {
                host.note(format!("waiting for the leases in {name} to go unused"));
            }
            ttl = lease.ttl;
            host.sleep(TICK).await;
        }
        Ok(())
    };
    let ids = retired.client_leases().await?.unwrap_or_default();
    stream::iter(ids).map(watch).buffer_unordered(PARALLEL).try_collect().await
}

/// Fails if keys have changed since the cluster was marked as retired, other than by expiring.
async fn check_no_later_writes(retired: &impl Cluster) -> Result<(), Error> {
    let Stored { entry: record, revision, .. } = Stored::read(retired).await?;
    let earlier = match retired.get(POSITION_KEY, record.mod_revision).await {
        Err(Error::Compacted) => revision,
        found => found.map(|_| record.mod_revision)?,
    };
    let mut pairs = Pairs::new((retired, earlier), (retired, revision));
    let mut comparison = Comparison::default();
    while let Some(pair) = pairs.next().await? {
        let change = match (&pair.source, &pair.target) {
            (_, Some(entry)) if entry.mod_revision > record.mod_revision => "written",
            (Some(entry), None) if entry.lease == 0 => "deleted",
            _ => continue,
        };
        comparison.add_loss(format!("{}: {change}", shown(&pair.key)));
    }
    comparison.check("the retired cluster has changed since the migration was finished")
}

/// Marks the inactive cluster as retired, and then removes the bookkeeping keys from the other,
/// which it returns. A cutover that is in progress is canceled.
pub async fn finish<'a, C: Cluster>(old: &'a C, new: &'a C) -> Result<&'a C, Error> {
    for cluster in [old, new] {
        if cluster.access().await? == Access::Switching {
            cluster.set_alarm(Access::Switching, false).await?;
        }
    }
    let state = State::read(old, new).await?;
    let (active, retired) = if state.is_new_active == Some(true) { (new, old) } else { (old, new) };
    let delete = |key| Operation::set(key, None);
    if state.is_blocked {
        retired.set_alarm(Access::Finished, true).await?;
    } else if state.phase != Phase::Finished {
        let (phase, at) = (Phase::Finished, retired.identity().id.clone());
        let record = Position { phase, at, ..Position::default() };
        retired.commit(None, vec![record.store(), delete(MARK_KEY)]).await?;
    }
    active.commit(None, vec![delete(POSITION_KEY), delete(MARK_KEY)]).await?;
    for id in RECORD_LEASES {
        active.revoke(id).await?;
    }
    Ok(active)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_cutover_retires_a_cluster() {
        for (phase, is_retired) in [
            (Phase::Copying, false),
            (Phase::Switching, false),
            (Phase::Switched, true),
            (Phase::Reversed, true),
        ] {
            let result = check_retired(State { phase, ..State::default() });
            assert_eq!(result.is_ok(), is_retired, "{phase:?}");
        }
    }
}
