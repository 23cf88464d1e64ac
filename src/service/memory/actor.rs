//! Measures the process for the engine, publishes its policy, and carries out its effects.

use std::{
    mem,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use callboard_common::{capacity::capacity, platform};
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use super::{
    defragment::defragment,
    engine::{Measurement, MemoryEffect, MemoryEngine},
    has_too_many_versions,
};
use crate::{
    config::MemoryTable,
    metrics::{self, InsufficientMemory},
    published::memory::MemoryStatus,
    service::{ApiContext, limits::RequestClass},
    storage::mvcc::record::KeyRecord,
    types::Revision,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Replaces that interval while work waits, or the process takes more than half of its memory.
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often the limits are read, because a container can be resized while it runs.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel's memory for an idle connection, which counts toward the limit of a container.
const SOCKET_BYTES: u64 = 4 << 10;

/// Runs the engine. `complete` adds the store to a measurement, and returns the number of sockets.
async fn run(
    status: &MemoryStatus,
    limit: u64,
    mut complete: impl FnMut(&mut Measurement) -> usize,
    perform: impl Fn(MemoryEffect, &Measurement),
) {
    if platform::resident_and_swapped_bytes().is_none() {
        warn!(
            "cannot measure the memory of this process, so clients are not limited when it runs out"
        );
    }
    let mut input = Measurement { limit, ..Measurement::default() };
    let (mut engine, mut measured_at) = (MemoryEngine::default(), Instant::now());
    let mut limits_due = measured_at;
    loop {
        input.elapsed = mem::replace(&mut measured_at, Instant::now()).elapsed();
        if measured_at >= limits_due {
            limits_due = measured_at + LIMIT_INTERVAL;
            // Announcing a limit takes new peer streams, and a virtual machine's memory can fluctuate.
            let is_new = |limit: &u64| limit.abs_diff(input.limit) > input.limit / 128;
            input.limit = metrics::fatal_limit().filter(is_new).unwrap_or(input.limit);
            input.soft_limit = metrics::memory_limit().unwrap_or(input.limit);
        }
        (input.sockets, input.refused) = (platform::socket_buffer_bytes(), status.take_refused());
        let kernel = complete(&mut input) as u64 * SOCKET_BYTES + input.sockets;
        input.used = platform::resident_and_swapped_bytes().unwrap_or(0) + kernel;
        let (policy, effects) = engine.handle(&input);
        let interval =
            if input.used > input.limit / 2 { FAST_CHECK_INTERVAL } else { CHECK_INTERVAL };
        // Whatever has delayed this thread has also delayed the work that holds reservations.
        status.publish(policy, input.elapsed.min(interval));
        for effect in effects {
            perform(effect, &input);
        }
        sleep(FAST_CHECK_INTERVAL).await;
        if interval == CHECK_INTERVAL && !status.sends.is_exhausted() {
            let rest = CHECK_INTERVAL.saturating_sub(FAST_CHECK_INTERVAL);
            _ = timeout(rest, status.demand.notified()).await;
        }
    }
}

/// Watches the memory of a proxy, which has only connections.
pub async fn guard_proxy(status: Arc<MemoryStatus>) {
    let perform = |effect, _: &Measurement| {
        if let MemoryEffect::ReturnFreedMemory { is_urgent } = effect {
            metrics::return_freed_memory(is_urgent);
        }
    };
    run(&status, u64::MAX, |_| status.sends.connections.load(Relaxed), perform).await;
}

/// Watches the memory of a member while it runs.
pub async fn guard(api: Arc<ApiContext>) {
    let (status, own) = (&api.published.memory, api.published.identity.member_id);
    let (limit, mut compacted) = (|| status.limit(own).unwrap_or(u64::MAX), Revision(0));
    let complete = |input: &mut Measurement| {
        if input.limit != limit() {
            info!(memory_bytes = input.limit, "the memory limit has changed");
            api.catalog.set_capacity(capacity(input.limit));
            status.set_limit(own, Some(input.limit));
        }
        api.monitoring.metrics.memory.limit.set(input.soft_limit.try_into().unwrap_or(0));
        let state = api.published.state.load();
        api.page_cache.expire(state.compacted);
        api.history_index.expire(state.compacted);
        if mem::replace(&mut compacted, state.compacted) != state.compacted {
            let changes = state.compacted_record().into_iter().flat_map(|record| &record.changes);
            let versions = changes.filter_map(|change| change.before.as_ref());
            input.kept = versions.map(KeyRecord::memory_bytes).sum();
        }
        *input = Measurement {
            data: status.data_bytes(&state),
            size: state.size_bytes(),
            pinned: KeyRecord::allocated_bytes().saturating_sub(state.version_bytes() + input.kept),
            has_too_many_versions: has_too_many_versions(&api),
            has_waiting_responses: api.limits.is_short_of_response_memory(),
            has_revisions_to_free: state.has_revisions_to_free(),
            has_oversized_files: api.published.disk.has_oversized_files(state.size_bytes()),
            is_learner: state.membership().learners().any(|id| id == own),
            ..*input
        };
        api.limits.connections.open.load(Relaxed)
    };
    run(status, limit(), complete, |effect, input| perform(&api, effect, input)).await;
}

fn perform(api: &Arc<ApiContext>, effect: MemoryEffect, input: &Measurement) {
    match effect {
        MemoryEffect::ResizeQueues { used } => {
            let table = MemoryTable::new(api.settings.quota_backend_bytes, input.soft_limit, used);
            api.limits.resize(table);
            api.limits.class(RequestClass::Held).set_ceiling(api.published.memory.clients_max());
            api.published.memory.raft_log_bytes.store(table.raft_log, Relaxed);
        }
        MemoryEffect::ReturnFreedMemory { is_urgent } => metrics::return_freed_memory(is_urgent),
        MemoryEffect::Defragment => {
            let api = Arc::clone(api);
            actix::spawn(async move {
                if api.store.defragmenting.try_lock().is_ok() {
                    _ = defragment(&api).await; // the next deletion starts another attempt
                }
            });
        }
        MemoryEffect::WarnOfPinnedVersions => warn!(
            allocated_bytes = KeyRecord::allocated_bytes(),
            "snapshots or slow clients hold compacted data; slowing writes until it is freed"
        ),
        MemoryEffect::ExitLearner => {
            let error = InsufficientMemory::new(input.limit, input.data, (0, 0));
            error!(%error, "this learner cannot hold the cluster's data; exiting");
            crate::telemetry::exit_with_failure();
        }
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
