//! Defragments the keyspace and its snapshots.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::has_too_many_versions;
use crate::{
    actors::{snapshotter::SnapshotterCommand, store::RelocateKeys},
    command::Command,
    memory::LoadGuard,
    published::RewritePoint,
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

/// Replaces all snapshots and WAL segments, if `track --purge` has ever been used. The files do not
/// show whether they still have a purged value, because segments are reused.
pub async fn erase_purged_values(api: &ApiContext) -> Result<(), RequestError> {
    if api.published.state.load().kept().is_none() {
        return Ok(());
    }
    // This member may lag behind the purge or the compaction. Without a purge, `defrag` needs no quorum.
    _ = timeout(Duration::from_secs(2), api.read_index()).await;
    let point = {
        let state = api.published.state.load();
        if state.kept().is_none_or(|kept| kept.purged_at.0 == 0) {
            return Ok(());
        }
        RewritePoint { index: state.applied_index, compacted: state.compacted }
    };
    let _only_one = api.store.defragmenting.lock().await;
    let is_pending = || {
        if api.snapshotter.is_idle() {
            api.snapshotter.try_send(SnapshotterCommand::Rewrite(point));
        }
        api.published.disk.rewritten().index < point.index
    };
    append_entries_while(api, is_pending).await?;
    info!(compacted = %point.compacted, "replaced the snapshots and the WAL to erase purged values");
    Ok(())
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

/// Waits until Snapshotter has replaced the snapshots of a much larger state.
async fn replace_oversized_snapshots(api: &ApiContext) -> Result<(), RequestError> {
    let size = || api.published.state.load().size_bytes();
    append_entries_while(api, || api.published.disk.has_oversized_files(size())).await
}

/// Waits for Snapshotter, which needs a new log entry for each new snapshot.
async fn append_entries_while(
    api: &ApiContext,
    is_pending: impl Fn() -> bool,
) -> Result<(), RequestError> {
    const WAIT_MAX: Duration = Duration::from_secs(300);
    let started = Instant::now();
    while is_pending() {
        if started.elapsed() > WAIT_MAX {
            return Err(api.timed_out(started));
        }
        api.propose(Command::Compact { revision: Revision(0) }).await?; // changes nothing
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
