//! Keeps the age of this member's data across restarts.

use std::{sync::Arc, time::Duration};

use callboard_common::platform;
use tokio::time::sleep;

use super::boot::LockedDir;
use crate::{
    actors::background::spawn_blocking,
    clock::{moment, wall_clock},
    config::Config,
    freshness::{Confirmation, FreshnessEngine},
    published::PublishedState,
    storage::freshness_record::{FILE_NAME, FreshnessRecord, MachineTime},
};

const STORE_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a member without peers checks whether it has any.
const LONE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the engine for the loaded data, and starts the task that stores its confirmations.
pub(super) fn start(
    config: &Config,
    locked: &LockedDir,
    published: &Arc<PublishedState>,
) -> FreshnessEngine {
    let (disk, path) = (locked.shared_disk(), locked.dir.peers().join(FILE_NAME));
    let mut record = FreshnessRecord::load(&*disk, &path, published.identity.member_id);
    let (index, at) = (published.state.load().applied_index, moment());
    let age = record.age(index, machine_time());
    let mut stored = age.map(|initial_age| Confirmation { index, at, initial_age });
    let engine = FreshnessEngine::new(config.election_timeout, at, stored);
    published.freshness.set(engine.freshness());
    let published = Arc::clone(published);
    actix::spawn(async move {
        loop {
            let latest = published.freshness.get().confirmation;
            // A member without peers is its own leader after a restart.
            if published.state.load().members().len() == 1 {
                sleep(LONE_POLL_INTERVAL).await;
                continue;
            }
            let is_due = latest != stored && !published.state.load().members().is_empty();
            let Some(confirmation) = latest.filter(|_| is_due) else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            stored = latest;
            record.add(confirmation.index, machine_time().before(confirmation.age(moment())));
            let (record, disk, path) = (record.clone(), Arc::clone(&disk), path.clone());
            if let Ok(Err(error)) = spawn_blocking(move || record.store(&*disk, &path)).await {
                tracing::debug!(%error, "cannot record that this member's data is current");
            }
            sleep(STORE_INTERVAL).await;
        }
    });
    engine
}

fn machine_time() -> MachineTime {
    // The record has the checksum of the ID with a line break.
    let uptime = platform::boot()
        .map(|boot| (crc32c::crc32c(format!("{}\n", boot.id).as_bytes()), boot.uptime_millis));
    MachineTime { unix_ms: wall_clock().0 / 1_000_000, uptime }
}
