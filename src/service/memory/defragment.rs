//! Defragments the keyspace and its snapshots.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::has_too_many_versions;
use crate::{
    actors::store::RelocateKeys,
    command::Command,
    memory::LoadGuard,
    service::{ApiContext, error::RequestError},
    storage::mvcc::record::KeyRecord,
    types::Revision,
};

/// Returns the memory and the disk space of compacted data. Works in small steps, between which
/// requests are served.
pub async fn defragment(api: &ApiContext) -> Result<(), RequestError> {
    let _only_one = api.store.defragmenting.lock().await;
    let (metrics, started) = (&api.monitoring.metrics.memory, Instant::now());
    metrics.defragmenting.set(1);
    let result = async {
        relocate_keys(api).await?;
        replace_oversized_snapshots(api).await
    };
    let result = result.await;
    metrics.defragmenting.set(0);
    metrics.defragment_seconds.observe(started.elapsed().as_secs_f64());
    match &result {
        Ok(()) => info!(took = ?started.elapsed(), "defragmented"),
        Err(error) => warn!(%error, "defragmentation did not finish"),
    }
    result
}

async fn relocate_keys(api: &ApiContext) -> Result<(), RequestError> {
    let has_room = || {
        let in_state = api.published.state.load().version_bytes();
        let outside = KeyRecord::allocated_bytes().saturating_sub(in_state);
        api.published.memory.policy().relocated_bytes_max.is_none_or(|max| outside <= max)
            && !has_too_many_versions(api)
    };
    let (mut before, limit) = (None, LoadGuard::default());
    loop {
        // A snapshot that is being written keeps the originals.
        api.published.memory.wait_until(has_room).await;
        // The copies can take new pages before old ones become free.
        limit.check(0, 0).map_err(|_| RequestError::LimitExceeded)?;
        let step = api.store.relocate_keys.send(RelocateKeys(before)).await;
        before = step.map_err(|_| RequestError::Stopped)?;
        if before.is_none() {
            return Ok(());
        }
        tokio::task::yield_now().await;
    }
}

/// Waits until Snapshotter has replaced the snapshots of a much larger state. It needs a new log
/// entry for each new snapshot.
async fn replace_oversized_snapshots(api: &ApiContext) -> Result<(), RequestError> {
    const WAIT_MAX: Duration = Duration::from_secs(300);
    let started = Instant::now();
    while api.published.disk.has_oversized_files(api.published.state.load().size_bytes()) {
        if started.elapsed() > WAIT_MAX {
            return Err(api.timed_out(started));
        }
        api.propose(Command::Compact { revision: Revision(0) }).await?; // changes nothing
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
