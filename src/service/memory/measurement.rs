//! Adds the store to the measurements of a member, and carries out the effects that follow.

use std::{
    cell::Cell,
    mem,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use callboard_common::capacity::capacity;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, info, warn};

use super::{defragment::defragment, has_too_many_versions};
use crate::{
    actors::store::ReturnFreedMemory,
    memory::{self, InsufficientMemory, Measurement, MemoryEffect, MemoryTable},
    service::{ApiContext, limits::RequestClass},
    storage::mvcc::record::KeyRecord,
    types::Revision,
};

const CATALOG_INTERVAL: Duration = Duration::from_millis(100);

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
            pinned: status.outside_version_bytes(&state).saturating_sub(input.kept),
            has_too_many_versions: has_too_many_versions(&api),
            has_waiting_responses: api.budgets.has_waiting_responses(),
            has_revisions_to_free: state.has_revisions_to_free(),
            has_oversized_files: api.published.disk.has_oversized_files(state.size_bytes()),
            is_learner: state.membership().learners().any(|id| id == own),
            ..*input
        };
        api.limits.connections.open.load(Relaxed)
    };
    let is_store_asked = Rc::default();
    let apply = |input: &Measurement, effects: Vec<MemoryEffect>| {
        let used = input.data + input.pinned;
        let table = MemoryTable::new(api.settings.quota_backend_bytes, input.soft_limit, used);
        api.budgets.resize(table);
        status.raft_log_bytes.store(table.raft_log, Relaxed);
        api.limits.class(RequestClass::Held).set_ceiling(status.clients_max());
        for effect in effects {
            perform(&api, effect, input, &is_store_asked);
        }
    };
    memory::monitor(status, limit(), complete, apply).await;
}

/// Carries out an effect. `is_store_asked` is set while the Store has yet to return its free pages.
fn perform(
    api: &Arc<ApiContext>,
    effect: MemoryEffect,
    input: &Measurement,
    is_store_asked: &Rc<Cell<bool>>,
) {
    match effect {
        MemoryEffect::ReturnFreedMemory { is_urgent } => {
            memory::return_freed_memory(is_urgent);
            if !is_store_asked.replace(true) {
                let returned = api.store.return_memory.send(ReturnFreedMemory { is_urgent });
                let is_store_asked = Rc::clone(is_store_asked);
                actix::spawn(async move {
                    _ = returned.await; // fails only if the Store has stopped
                    is_store_asked.set(false);
                });
            }
        }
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
    let mut ticks = interval(CATALOG_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut measurements = api.published.memory.measurements();
    while measurements.changed().await.is_ok() {
        ticks.tick().await;
        if api.catalog.memory_bytes().is_some() {
            _ = api.catalog.current(api.published.state.load_full()).await; // it logs a failure
            api.published.memory.set_derived_bytes(api.catalog.memory_bytes().unwrap_or(0));
        }
    }
}
