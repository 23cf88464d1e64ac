//! Keeps memory within its bound when versions outlive the state, and returns freed memory.
//!
//! The quota limits the state, but snapshots and slow readers hold on to versions that compaction
//! has removed from it. While all versions together exceed the quota by an eighth, clients that do
//! not read are disconnected and writes are slowed, so that snapshots finish first.

use std::{
    hint::black_box,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{info, warn};

use super::{ApiContext, error::RequestError};
use crate::{
    actors::store::RelocateKeys, command::Command, metrics::resident_bytes,
    storage::mvcc::record::KeyRecord, types::Revision,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often a waiting write or defragmentation checks whether it can continue.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a client may stall while requests wait for `max-response-bytes`.
const STALL_FOR_RESPONSES: Duration = Duration::from_secs(5);
/// How long a client may stall while there are too many versions.
const STALL_FOR_VERSIONS: Duration = Duration::from_secs(1);
/// Once there have been too many versions for this long, clients that read slowly are disconnected
/// too.
const PRESSURE_MAX: Duration = Duration::from_secs(3);
/// The minimum amount of freed data after which the member defragments by itself.
const FREED_BYTES_MIN: u64 = 64 << 20;

/// See [`stall_limit`]. Like memory, it belongs to the process.
static STALL_LIMIT_MILLIS: AtomicU64 = AtomicU64::new(u64::MAX);

/// Returns how long a client may stop reading while memory is short, or `None` if it is not.
pub fn stall_limit() -> Option<Duration> {
    let millis = STALL_LIMIT_MILLIS.load(Ordering::Relaxed);
    (millis != u64::MAX).then(|| Duration::from_millis(millis))
}

fn has_too_many_versions(api: &ApiContext) -> bool {
    let allocated = KeyRecord::allocated_bytes();
    let exceeds = |size: u64| {
        allocated > (size / 8).saturating_mul(9).saturating_add(api.limits.compacted_bytes_max)
    };
    api.limits
        .store_bytes_max
        .is_some_and(|size| exceeds(size) && exceeds(api.published.state.load().size_bytes()))
}

/// Delays a write of `bytes` while there are too many versions, or too much history for the memory.
/// The delay grows with the size, so that heartbeats and locks keep working.
pub async fn throttle(api: &ApiContext, bytes: u64) {
    const DELAY_PER_BYTE: Duration = Duration::from_micros(20);
    let is_short = || {
        has_too_many_versions(api) || api.quota.history_outgrows_memory(&api.published.state.load())
    };
    if !is_short() {
        return;
    }
    let delay = DELAY_PER_BYTE.saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX));
    let deadline = Instant::now() + delay.min(api.settings.request_timeout / 2);
    while is_short() && Instant::now() < deadline {
        Box::pin(sleep(POLL_INTERVAL)).await; // rare; boxing keeps write futures small
    }
}

/// Watches the member's memory while it runs; see the module documentation.
pub async fn guard(api: Arc<ApiContext>) {
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut pressure_since, mut size_before, mut freed) = (None, 0_u64, 0_u64);
    actix::spawn(return_freed_pages(Arc::clone(&api)));
    loop {
        let now = checks.tick().await;
        let (size, is_freeing) = {
            let state = api.published.state.load();
            api.page_cache.expire(state.compacted);
            api.history_index.expire(state.compacted);
            (state.size_bytes(), state.has_revisions_to_free())
        };
        let limit = if has_too_many_versions(&api) {
            let since = *pressure_since.get_or_insert_with(|| {
                warn!(
                    allocated_bytes = KeyRecord::allocated_bytes(),
                    "snapshots or slow clients hold compacted data; slowing writes until it is freed"
                );
                now
            });
            Some(if now - since < PRESSURE_MAX { STALL_FOR_VERSIONS } else { Duration::ZERO })
        } else {
            pressure_since = None;
            api.limits.is_short_of_response_memory().then_some(STALL_FOR_RESPONSES)
        };
        let millis = limit.map_or(u64::MAX, |limit| limit.as_millis() as u64);
        STALL_LIMIT_MILLIS.store(millis, Ordering::Relaxed);

        freed += std::mem::replace(&mut size_before, size).saturating_sub(size);
        if freed > FREED_BYTES_MIN.max(size / 4) && !is_freeing {
            freed = 0;
            let is_fragmented =
                resident_bytes().is_some_and(|bytes| bytes > size / 2 * 3 + (128 << 20));
            if is_fragmented || api.published.disk.has_oversized_files(size) {
                let api = Arc::clone(&api);
                actix::spawn(async move {
                    if api.store.defragmenting.try_lock().is_ok() {
                        _ = defragment(&api).await; // the next deletion starts another attempt
                    }
                });
            }
        }
    }
}

/// Makes an idle process return freed memory to the system. mimalloc does that for a thread's
/// heap once per 10,000 allocations of more than 1 KiB, and has no safe function that asks for it.
/// A purge delay of 0 would instead cost puts of 100 kB 60% more CPU.
async fn return_freed_pages(api: Arc<ApiContext>) {
    const FREED_MIN: u64 = 8 << 20;
    /// Each round takes a fraction of a millisecond, and covers a part of the memory.
    const ROUNDS: u32 = 20;
    let (mut highest, mut defragmented, mut rounds) = (0, 0, 0);
    loop {
        sleep(5 * CHECK_INTERVAL).await;
        let allocated = KeyRecord::allocated_bytes();
        highest = allocated.max(highest);
        let count = api.monitoring.metrics.memory.defragment_seconds.get_sample_count();
        if highest - allocated > FREED_MIN || count > defragmented {
            (highest, defragmented, rounds) = (allocated, count, ROUNDS);
        }
        if rounds > 0 {
            rounds -= 1;
            (0..10_000).for_each(|_| drop(black_box(Vec::<u8>::with_capacity(2048))));
        }
    }
}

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
    let mut after = None;
    loop {
        // A snapshot that is being written keeps the originals.
        while has_too_many_versions(api) {
            sleep(POLL_INTERVAL).await;
        }
        let step = api.store.relocate_keys.send(RelocateKeys(after)).await;
        after = step.map_err(|_| RequestError::Stopped)?;
        if after.is_none() {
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
        sleep(2 * CHECK_INTERVAL).await;
    }
    Ok(())
}
