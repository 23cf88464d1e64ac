//! Keeps everything besides the data within the memory that the data leaves, and returns freed memory.
//!
//! The queues shrink as the data grows. Snapshots and slow readers hold on to versions that compaction
//! has removed. While those exceed the memory, or all versions exceed the quota by an eighth, clients
//! that do not read are disconnected and writes are slowed, so that snapshots finish first.

mod pressure;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use callboard_common::capacity::capacity;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use self::pressure::{MemorySample, Pressure, PressureGauge};
use super::{ApiContext, error::RequestError, limits::RequestClass};
use crate::{
    actors::store::RelocateKeys,
    command::Command,
    config::MemoryTable,
    metrics::{
        InsufficientMemory, LoadGuard, fatal_limit, memory_limit, resident_and_swapped_bytes,
        return_freed_memory,
    },
    published::headroom::{COPIES_PER_ENTRY, COVERED_WRITE_BYTES},
    storage::mvcc::{State, record::KeyRecord},
    types::Revision,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Replaces that interval while the process takes more than half of its memory.
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often the limits are read, because a container can be resized while it runs.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How fast peers may send entries, and the process may grow, while memory is short.
const SHORT_BYTES_PER_MILLI: u64 = 2 << 10;
/// The time between two defragmentations that the memory limit causes, unless the process grows.
const DEFRAGMENT_INTERVAL: Duration = Duration::from_mins(2);
/// Replaces that interval while writes wait for exhausted memory.
const URGENT_DEFRAGMENT_INTERVAL: Duration = Duration::from_secs(5);
/// How often a waiting write or defragmentation checks whether it can continue.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a client may stall while requests wait for `max-response-bytes`.
const STALL_FOR_RESPONSES: Duration = Duration::from_secs(5);
/// How long a client may stall while there are too many versions.
const STALL_FOR_VERSIONS: Duration = Duration::from_secs(1);
/// Once there have been too many versions for this long, clients that read slowly are disconnected
/// too.
const PRESSURE_MAX: Duration = Duration::from_secs(3);
/// The kernel's memory for an idle connection, which counts toward the limit of a container.
const SOCKET_BYTES: u64 = 4 << 10;
/// The minimum amount of freed data after which the member defragments by itself.
const FREED_BYTES_MIN: u64 = 64 << 20;

/// See [`stall_limit`]. Like memory, it belongs to the process.
static STALL_LIMIT_MILLIS: AtomicU64 = AtomicU64::new(u64::MAX);
/// See [`PressureGauge::awaits_release`].
static IS_AWAITING_RELEASE: AtomicBool = AtomicBool::new(false);
/// The memory of versions outside the state at which a defragmentation waits.
static RELOCATED_BYTES_MAX: AtomicU64 = AtomicU64::new(u64::MAX);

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
    api.settings
        .quota_backend_bytes
        .is_some_and(|size| exceeds(size) && exceeds(api.published.state.load().size_bytes()))
}

/// Delays a write of `bytes` while memory is short, or there are too many versions or too much history.
/// The delay grows with the size, so that heartbeats and locks keep working. Returns false if even
/// the longest delay was not enough, so that the write must be rejected.
pub async fn throttle(api: &ApiContext, bytes: u64) -> bool {
    const DELAY_PER_BYTE: Duration = Duration::from_micros(20);
    let is_short = || {
        let state = api.published.state.load();
        !state.is_full()
            && (api.published.memory.is_short.load(Ordering::Relaxed)
                || has_too_many_versions(api)
                || api.quota.history_outgrows_memory(&state))
    };
    if bytes == 0 || !is_short() {
        return true;
    }
    let delay = DELAY_PER_BYTE.saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX));
    let (started, status) = (Instant::now(), &api.published.memory);
    while is_short() && (started.elapsed() < delay || IS_AWAITING_RELEASE.load(Ordering::Relaxed)) {
        if started.elapsed() >= api.settings.request_timeout / 2 {
            // Exhaustion is left to the check of the capacity, which raises the alarm.
            return !status.is_near_limit.load(Ordering::Relaxed)
                || status.is_exhausted.load(Ordering::Relaxed);
        }
        Box::pin(sleep(POLL_INTERVAL)).await; // rare; boxing keeps write futures small
    }
    true
}

/// Waits until the process has room for `bytes` more, and reserves it. Returns false if that takes
/// too long.
pub(super) async fn reserve(api: &ApiContext, bytes: u64) -> bool {
    let mut deadline = None;
    while !api.published.memory.headroom.try_reserve(bytes) {
        let now = Instant::now();
        if now >= *deadline.get_or_insert(now + api.settings.request_timeout / 2) {
            return false;
        }
        Box::pin(sleep(POLL_INTERVAL)).await;
    }
    true
}

/// Watches the member's memory while it runs; see the module documentation.
pub async fn guard(api: Arc<ApiContext>) {
    let memory = api.published.memory.limit(api.published.identity.member_id).unwrap_or(u64::MAX);
    let mut guard = MemoryGuard {
        api,
        memory,
        soft_limit: memory_limit().unwrap_or(memory),
        gauge: PressureGauge::new(memory),
        table: None,
        kept: (Revision(0), 0),
        pinned_since: None,
        started: Instant::now(),
        size: 0,
        freed: 0,
        defragmented_at: None,
    };
    actix::spawn(return_freed_pages(Arc::clone(&guard.api)));
    let mut limits_read_at = Instant::now();
    loop {
        if limits_read_at.elapsed() >= LIMIT_INTERVAL {
            limits_read_at = Instant::now();
            guard.read_limits();
        }
        let sockets = guard.api.limits.connections.open.load(Ordering::Relaxed) as u64;
        let resident = resident_and_swapped_bytes().unwrap_or(0) + sockets * SOCKET_BYTES;
        let interval =
            if resident > guard.memory / 2 { FAST_CHECK_INTERVAL } else { CHECK_INTERVAL };
        guard.check(resident, interval);
        sleep(interval).await;
    }
}

/// Counts the service catalog toward the capacity. From its first reader on, keeps it up to date, so
/// that registrations are rejected before it outgrows the memory.
pub async fn count_catalog(api: Arc<ApiContext>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if api.catalog.memory_bytes().is_some() {
            _ = api.catalog.current(api.published.state.load_full()).await; // it logs a failure
            api.published.memory.set_derived_bytes(api.catalog.memory_bytes().unwrap_or(0));
        }
    }
}

/// Returns memory to the system after versions have been freed, and near the limit.
async fn return_freed_pages(api: Arc<ApiContext>) {
    const FREED_MIN: u64 = 8 << 20;
    /// Each round covers a part of the memory.
    const ROUNDS: u32 = 20;
    let (mut highest, mut defragmented, mut rounds) = (0, 0, 0_u32);
    loop {
        sleep(5 * CHECK_INTERVAL).await;
        let allocated = KeyRecord::allocated_bytes();
        highest = allocated.max(highest);
        let count = api.monitoring.metrics.memory.defragment_seconds.get_sample_count();
        if highest - allocated > FREED_MIN || count > defragmented {
            (highest, defragmented, rounds) = (allocated, count, ROUNDS);
        }
        if rounds > 0 || api.published.memory.is_near_limit.load(Ordering::Relaxed) {
            rounds = rounds.saturating_sub(1);
            return_freed_memory();
        }
    }
}

struct MemoryGuard {
    api: Arc<ApiContext>,
    /// See [`fatal_limit`].
    memory: u64,
    /// See [`memory_limit`].
    soft_limit: u64,
    gauge: PressureGauge,
    table: Option<MemoryTable>,
    /// The compacted revision, and the memory of the versions that its record keeps.
    kept: (Revision, u64),
    /// Since when there have been too many versions.
    pinned_since: Option<Instant>,
    started: Instant,
    /// The size of the store at the last check, and the sum of its decreases.
    size: u64,
    freed: u64,
    /// When the last defragmentation started, and the resident memory then.
    defragmented_at: Option<(Instant, u64)>,
}

impl MemoryGuard {
    fn read_limits(&mut self) {
        let (Some(memory), Some(soft_limit)) = (fatal_limit(), memory_limit()) else { return };
        self.soft_limit = soft_limit;
        self.api.monitoring.metrics.memory.limit.set(soft_limit as i64);
        // Announcing a limit takes new peer streams, and a virtual machine's memory can fluctuate.
        if memory.abs_diff(self.memory) > self.memory / 128 {
            info!(memory_bytes = memory, "the memory limit has changed");
            (self.memory, self.gauge) = (memory, PressureGauge::new(memory));
            self.api.catalog.set_capacity(capacity(memory));
            self.api
                .published
                .memory
                .set_limit(self.api.published.identity.member_id, Some(memory));
        }
    }

    /// Acts on a measurement. The next one follows after `interval`.
    fn check(&mut self, resident: u64, interval: Duration) {
        let growth = SHORT_BYTES_PER_MILLI * interval.as_millis() as u64;
        let api = Arc::clone(&self.api);
        let (state, status) = (api.published.state.load(), &api.published.memory);
        api.page_cache.expire(state.compacted);
        api.history_index.expire(state.compacted);
        let sample = MemorySample {
            resident,
            data: status.data_bytes(&state),
            pinned: self.pinned_bytes(&state),
        };
        let pressure = self.gauge.update(resident, growth);
        let is_pinned = self.gauge.has_too_much_pinned(sample)
            || (sample.pinned > sample.data / 8
                && PressureGauge::new(self.soft_limit).has_too_much_pinned(sample));
        let is_exhausted = pressure == Pressure::Exhausted;
        let is_awaiting_release = self.gauge.awaits_release(sample, self.started.elapsed());
        if is_exhausted && is_awaiting_release {
            self.defragmented_at.take_if(|(at, _)| at.elapsed() > URGENT_DEFRAGMENT_INTERVAL);
        }
        IS_AWAITING_RELEASE.store(is_awaiting_release, Ordering::Relaxed);
        let free = capacity(self.memory).saturating_sub(resident);
        RELOCATED_BYTES_MAX.store(self.kept.1 + free + self.gauge.tolerance(), Ordering::Relaxed);
        status.is_near_limit.store(pressure > Pressure::Low, Ordering::Relaxed);
        let headroom = LoadGuard::new(self.memory).headroom(resident);
        let refused = status.headroom.measured(headroom, interval);
        if refused.is_some() {
            return_freed_memory();
        }
        let is_starved = self.gauge.is_starved(sample, headroom, refused, self.started.elapsed());
        let must_reject = is_starved || (is_exhausted && !is_awaiting_release);
        status.is_exhausted.store(must_reject, Ordering::Relaxed);
        // A follower without room for an entry could not accept any later one, such as a deletion.
        status.limit_clients(is_exhausted || headroom < COVERED_WRITE_BYTES * COPIES_PER_ENTRY);
        api.limits.class(RequestClass::Held).set_ceiling(status.clients_max());
        let is_short = is_pinned || pressure >= Pressure::Growing;
        status.is_short.store(is_short, Ordering::Relaxed);
        status.pace_peers(if is_awaiting_release && !self.gauge.has_room_for_entries(sample) {
            Some(0)
        } else if is_short {
            Some(if is_exhausted { growth / 4 } else { growth })
        } else {
            self.gauge.burst_bytes_max(resident)
        });

        // A learner does not stop writes, so nothing else would end its growth.
        let is_learner =
            state.membership().learners().any(|id| id == api.published.identity.member_id);
        if is_learner && pressure > Pressure::Low && sample.data > capacity(self.memory) {
            let error = InsufficientMemory::new(self.memory, sample.data, (0, 0));
            error!(%error, "this learner cannot hold the cluster's data; exiting");
            crate::telemetry::exit_with_failure();
        }
        self.resize_queues(if pressure > Pressure::Low {
            resident
        } else {
            sample.data + sample.pinned
        });
        self.limit_stalls(is_pinned || has_too_many_versions(&api), pressure);
        self.defragment_if_due(&state, sample);
    }

    fn pinned_bytes(&mut self, state: &State) -> u64 {
        if self.kept.0 != state.compacted {
            let changes = state.compacted_record().into_iter().flat_map(|record| &record.changes);
            let versions = changes.filter_map(|change| change.before.as_ref());
            self.kept = (state.compacted, versions.map(KeyRecord::memory_bytes).sum());
        }
        KeyRecord::allocated_bytes().saturating_sub(state.version_bytes() + self.kept.1)
    }

    fn resize_queues(&mut self, used: u64) {
        let table = MemoryTable::new(self.api.settings.quota_backend_bytes, self.soft_limit, used);
        if self.table.replace(table) != Some(table) {
            self.api.limits.resize(table);
            self.api.published.memory.raft_log_bytes.store(table.raft_log, Ordering::Relaxed);
        }
    }

    fn limit_stalls(&mut self, is_pinned: bool, pressure: Pressure) {
        let limit = if is_pinned {
            let since = self.pinned_since.get_or_insert_with(|| {
                warn!(
                    allocated_bytes = KeyRecord::allocated_bytes(),
                    "snapshots or slow clients hold compacted data; slowing writes until it is freed"
                );
                Instant::now()
            });
            Some(if since.elapsed() < PRESSURE_MAX { STALL_FOR_VERSIONS } else { Duration::ZERO })
        } else {
            self.pinned_since = None;
            if pressure >= Pressure::Growing {
                Some(STALL_FOR_VERSIONS)
            } else {
                self.api.limits.is_short_of_response_memory().then_some(STALL_FOR_RESPONSES)
            }
        };
        let millis = limit.map_or(u64::MAX, |limit| limit.as_millis() as u64);
        STALL_LIMIT_MILLIS.store(millis, Ordering::Relaxed);
    }

    fn defragment_if_due(&mut self, state: &State, sample: MemorySample) {
        let size = state.size_bytes();
        self.freed += std::mem::replace(&mut self.size, size).saturating_sub(size);
        let mut is_due = self.gauge.needs_defragmentation(sample)
            && self.defragmented_at.is_none_or(|(at, resident)| {
                at.elapsed() > DEFRAGMENT_INTERVAL
                    || sample.resident > resident + self.gauge.tolerance()
            });
        if self.freed > FREED_BYTES_MIN.max(size / 4) && !state.has_revisions_to_free() {
            self.freed = 0;
            is_due |= sample.resident > size / 2 * 3 + (128 << 20)
                || self.api.published.disk.has_oversized_files(size);
        }
        if is_due {
            self.defragmented_at = Some((Instant::now(), sample.resident));
            let api = Arc::clone(&self.api);
            actix::spawn(async move {
                if api.store.defragmenting.try_lock().is_ok() {
                    _ = defragment(&api).await; // the next deletion starts another attempt
                }
            });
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
    let has_no_room = || {
        let in_state = api.published.state.load().version_bytes();
        KeyRecord::allocated_bytes().saturating_sub(in_state)
            > RELOCATED_BYTES_MAX.load(Ordering::Relaxed)
    };
    let (mut before, limit) = (None, LoadGuard::default());
    loop {
        // A snapshot that is being written keeps the originals.
        while has_no_room() || has_too_many_versions(api) {
            sleep(POLL_INTERVAL).await;
        }
        // The copies can take new pages before old ones become free.
        limit.check_now(0, 0).map_err(|_| RequestError::LimitExceeded)?;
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
        sleep(2 * CHECK_INTERVAL).await;
    }
    Ok(())
}
