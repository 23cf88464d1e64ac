//! Confirms every second that this member's data is current, and notices when that fails.
//!
//! Only a read index is proof. A heartbeat may have been delayed, may come from a deposed leader, and
//! does not show that this member has caught up.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use actix::Addr;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::boot::LockedDir;
use crate::{
    actors::{
        mailbox::ReplySender,
        raft_node::{ProbeReadIndex, actor::RaftNode},
    },
    clock::wall_clock,
    published::Moment,
    service::ApiContext,
    storage::{
        disk::Disk,
        freshness_record::{FILE_NAME, FreshnessRecord, MachineTime},
    },
    types::Index,
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const STORE_INTERVAL: Duration = Duration::from_secs(5);
/// A member that still knows a leader is stale after this many election timeouts without a
/// confirmation. A learner never gives up on its leader, and a link can fail in one direction.
const UNCONFIRMED_TIMEOUTS_MAX: u32 = 5;

/// Publishes the age of the loaded data, and returns the task that keeps the age up to date.
pub(super) fn track(
    api: Arc<ApiContext>,
    raft_node: Addr<RaftNode>,
    locked: &LockedDir,
) -> impl Future<Output = ()> + use<> {
    let (disk, path) = (locked.shared_disk(), locked.dir.peers().join(FILE_NAME));
    let published = &api.published;
    let record = FreshnessRecord::load(&*disk, &path, published.identity.member_id);
    if let Some(age) = record.age(published.state.load().applied_index, machine_time()) {
        published.freshness.confirm(Moment::ago(age), Duration::MAX);
    }
    published.freshness.set_stale(api.is_cut_off());
    let (sender, records) = watch::channel(record);
    async move {
        tokio::join!(keep_confirming(&api, &raft_node, sender), keep_storing(disk, path, records));
    }
}

async fn keep_confirming(
    api: &ApiContext,
    raft_node: &Addr<RaftNode>,
    record: watch::Sender<FreshnessRecord>,
) {
    let freshness = &api.published.freshness;
    let patience = UNCONFIRMED_TIMEOUTS_MAX * api.settings.election_timeout;
    loop {
        let mut confirming = std::pin::pin!(confirm(api, raft_node));
        let (index, moment, time) = tokio::select! {
            biased;
            confirmed = &mut confirming => confirmed,
            _ = timeout(patience, api.cut_off()) => {
                freshness.set_stale(true);
                confirming.await
            }
        };
        freshness.confirm(moment, PROBE_INTERVAL + patience);
        // A member without peers is its own leader after a restart.
        if api.published.state.load().members().len() > 1 {
            record.send_modify(|record| record.add(index, time));
        }
        // After a long wait, the member may be far behind again.
        if moment.age() < patience {
            freshness.set_stale(false);
            sleep(PROBE_INTERVAL.saturating_sub(moment.age())).await;
        }
    }
}

/// Waits until a read index is applied. Returns it with the time at which it was requested.
async fn confirm(api: &ApiContext, raft_node: &Addr<RaftNode>) -> (Index, Moment, MachineTime) {
    loop {
        let (moment, time) = (Moment::ago(Duration::ZERO), machine_time());
        let (reply, response) = ReplySender::channel();
        raft_node.do_send(ProbeReadIndex(reply));
        if let Ok(Ok(index)) = response.await {
            return (index, moment, time);
        }
        sleep(api.settings.heartbeat_interval).await;
    }
}

/// Writes the record on the blocking pool, so that a slow disk delays no confirmation.
async fn keep_storing(
    disk: Arc<dyn Disk>,
    path: PathBuf,
    mut records: watch::Receiver<FreshnessRecord>,
) {
    while records.changed().await.is_ok() {
        let (record, disk, path) = (records.borrow().clone(), Arc::clone(&disk), path.clone());
        if let Ok(Err(error)) = spawn_blocking(move || record.store(&*disk, &path)).await {
            tracing::debug!(%error, "cannot record that this member's data is current");
        }
        sleep(STORE_INTERVAL).await;
    }
}

fn machine_time() -> MachineTime {
    let uptime = || {
        let boot = crc32c::crc32c(&fs::read("/proc/sys/kernel/random/boot_id").ok()?);
        let text = fs::read_to_string("/proc/uptime").ok()?;
        let seconds: f64 = text.split(' ').next()?.parse().ok()?;
        Some((boot, (seconds * 1000.0) as u64))
    };
    MachineTime { unix_ms: wall_clock().0 / 1_000_000, uptime: uptime() }
}
