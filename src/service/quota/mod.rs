//! Enforces `--quota-backend-bytes` and the members' capacity, which both limit the keyspace including
//! its history. A write that would exceed either is rejected before it is proposed, and the member
//! raises the NOSPACE alarm through the log. While an alarm is active, all members reject writes that
//! need space. Deletions and compactions are always allowed.

mod alarm;
mod cost;

use std::sync::{Arc, atomic::Ordering};

use tokio::time::timeout;

use self::alarm::{OwnAlarm, reject};
pub use self::{alarm::guard, cost::WriteCost};
pub use super::capacity::needed_for;
use crate::{
    actors::store::compactor::{HistoryLimit, by_revisions},
    config::AutoCompaction,
    published::PublishedState,
    service::{
        ApiContext,
        capacity::MemoryUsage,
        load::{clients::Counter, trace},
    },
    storage::mvcc::State,
};

/// The quota state shared across requests.
#[derive(Debug)]
pub struct Quota {
    /// `--quota-auto-disarm`: whether this member clears its own alarm once space is available.
    auto_disarm: bool,
    history: HistoryLimit,
    alarm: Arc<OwnAlarm>,
}

impl Quota {
    /// Creates the state. `auto_disarm` is `--quota-auto-disarm`.
    pub fn new(auto_disarm: bool, history: HistoryLimit) -> Quota {
        Quota { auto_disarm, history, alarm: Arc::default() }
    }

    /// Continues with the [cause](Self::next_alarm_cause) that an earlier process has recorded.
    pub fn resume_alarm(&self, cause: Option<u64>) {
        self.alarm.resume(cause);
    }

    /// Returns the cause of this member's alarm once it differs from `known`: the size of the largest
    /// rejected write, or `None` if the member has raised no alarm.
    pub async fn next_alarm_cause(&self, known: Option<u64>) -> Option<u64> {
        self.alarm.next_cause(known).await
    }

    /// Returns whether the default history grows faster than it is compacted to fit in memory.
    pub(super) fn history_outgrows_memory(&self, state: &State) -> bool {
        let history = state.history_bytes();
        self.history.outgrows_memory(history, state.size_bytes() - history)
    }

    /// Returns whether history is about to be freed without any client's help, while a write waits
    /// for `wanted` bytes of the capacity.
    fn is_making_room(&self, published: &PublishedState, state: &State, wanted: u64) -> bool {
        let history = state.history_bytes();
        let capacity = published.memory.size_at_capacity(state, wanted);
        let limit = HistoryLimit { capacity, ..self.history };
        state.has_revisions_to_free()
            || (limit.quota.or(limit.memory).is_some()
                && limit.is_exceeded(history, state.size_bytes() - history))
    }

    /// Returns the memory of the history that gives way to keys.
    fn expendable_bytes(&self, state: &State) -> u64 {
        self.history.memory.map_or(0, |_| state.history_memory_bytes())
    }
}

/// Returns whether `bytes` fit within the quota and the capacity. If not, waits until the alarm is
/// raised or the request times out. A write that lacks only the memory for its copies raises no alarm,
/// because smaller writes still fit.
pub(super) async fn has_room(api: &ApiContext, bytes: u64) -> bool {
    let limit = api.settings.quota_backend_bytes.unwrap_or(u64::MAX);
    // The second case is rare; boxing keeps write futures small.
    decide(api, Cost::of_write(bytes), limit) == Some(true)
        || Box::pin(wait_for_room(api, bytes, limit)).await
}

/// The bytes that a write needs of the quota and of the capacity.
#[derive(Clone, Copy)]
struct Cost {
    quota: u64,
    memory: u64,
}

impl Cost {
    fn of_write(bytes: u64) -> Cost {
        Cost { quota: bytes, memory: needed_for(bytes) }
    }

    fn without_copies(bytes: u64) -> Cost {
        Cost { quota: bytes, memory: bytes }
    }
}

/// Returns whether a write fits, or `None` if it may fit once memory has been freed.
fn decide(api: &ApiContext, cost: Cost, limit: u64) -> Option<bool> {
    let state = api.published.state.load();
    let (size, memory) = (state.size_bytes() + cost.quota, MemoryUsage::of(&api.published, &state));
    if size < limit && memory.has_room(cost.memory) {
        return Some(true);
    }
    let fits_without_history = size - state.history_bytes() < limit
        && memory.data + cost.memory - state.history_memory_bytes() < memory.capacity;
    let is_freeing = if memory.is_exhausted {
        !state.is_full()
    } else {
        api.quota.is_making_room(&api.published, &state, cost.memory)
            || exceeds_retention(api, &state)
    };
    if fits_without_history && is_freeing { None } else { Some(false) }
}

/// Whether the history has revisions whose compaction is only deferred. A waiting write ends that.
fn exceeds_retention(api: &ApiContext, state: &State) -> bool {
    matches!(api.settings.auto_compaction, AutoCompaction::Revisions(keep)
        if by_revisions(state.revision, state.compacted, keep).is_some())
}

/// Waits for compaction if that will make room for `bytes`, and rejects the write otherwise.
async fn wait_for_room(api: &ApiContext, bytes: u64, limit: u64) -> bool {
    let cost = Cost::of_write(bytes);
    if decide(api, cost, limit) == Some(false) {
        // A member that has not applied a deletion yet must not stop the cluster's writes. If it
        // cannot catch up, its own state decides.
        _ = api.read_index().await;
    }
    let has_room = fits_eventually(api, cost, limit).await;
    if !has_room {
        trace::mark(Counter::Rejections);
        if cost.memory > bytes && decide(api, Cost::without_copies(bytes), limit) != Some(false) {
            tracing::warn!(
                refused_bytes = bytes,
                needed_bytes = cost.memory,
                "rejecting a large write whose temporary copies do not fit in memory: {}",
                MemoryUsage::of(&api.published, &api.published.state.load())
            );
        } else {
            reject(api, bytes, limit).await;
        }
    }
    has_room
}

/// Returns whether every voter has `bytes` for applying a write. A small transaction can copy the
/// whole store. Raises no alarm, because other writes may still fit.
pub(super) async fn has_memory_for_copies(api: &ApiContext, bytes: usize) -> bool {
    let cost = Cost::without_copies(bytes as u64);
    bytes <= api.settings.max_request_bytes || Box::pin(fits_eventually(api, cost, u64::MAX)).await
}

async fn fits_eventually(api: &ApiContext, cost: Cost, limit: u64) -> bool {
    let mut has_room = None;
    let decided = api.published.memory.wait_until(|| {
        has_room = decide(api, cost, limit);
        if has_room.is_none() {
            api.published.memory.wanted_bytes.fetch_max(cost.memory, Ordering::Relaxed);
        }
        has_room.is_some()
    });
    timeout(api.settings.request_timeout, decided).await.is_ok() && has_room == Some(true)
}
