//! Enforces `--quota-backend-bytes` and the members' capacity, which both limit the keyspace including
//! its history. A write that would exceed either is rejected before it is proposed, and the member
//! raises the NOSPACE alarm through the log. While an alarm is active, all members reject writes that
//! need space. Deletions and compactions are always allowed.
//!
//! Each member raises and clears its own alarm. The alarm is raised before the client receives the
//! error, and cleared once the rejected write would fit. This keeps the alarm, the member's health
//! and the responses to writes consistent.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

use crate::{
    actors::{
        raft_node::Propose,
        store::compactor::{HistoryLimit, by_revisions},
    },
    clock::wall_clock,
    command::{AlarmKind, Command, V2Command, V2Op, V3Op, V3Put, V3RequestOp, V3Txn},
    config::AutoCompaction,
    published::{PublishedState, Unavailable},
    service::{
        ApiContext,
        activity::{clients::Counter, trace, usage},
        capacity::{MemoryUsage, needed_for},
        jobs::JOBS,
    },
    storage::mvcc::State,
};

/// The per-key overhead in bytes, on top of the key and value, as in etcd.
const KEY_BYTES: usize = 256;
/// The cost of a lease in bytes, as in etcd.
const LEASE_BYTES: u64 = 64;
/// How often usage is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// After this many checks in a row without free memory, the member raises the alarm by itself.
const OVERFULL_POLLS_MAX: u32 = 6;

/// The quota state shared across requests.
#[derive(Debug)]
pub struct Quota {
    /// `--quota-auto-disarm`: whether this member clears its own alarm once space is available.
    auto_disarm: bool,
    history: HistoryLimit,
    alarm: Arc<OwnAlarm>,
}

/// This member's alarm, if the member raised it itself.
#[derive(Debug, Default)]
struct OwnAlarm {
    cause: Mutex<Cause>,
    /// Notified when an attempt to raise the alarm has ended.
    attempted: Notify,
}

/// The reason for the alarm.
#[derive(Debug, Default)]
struct Cause {
    /// Whether an attempt to raise the alarm is in progress.
    is_raising: bool,
    /// The size of the largest write rejected since the alarm was raised. `None` if an operator or
    /// an earlier process raised the alarm, in which case it is not cleared automatically.
    rejected_bytes: Option<u64>,
}

impl Quota {
    /// Creates the state. `auto_disarm` is `--quota-auto-disarm`.
    pub fn new(auto_disarm: bool, history: HistoryLimit) -> Quota {
        Quota { auto_disarm, history, alarm: Arc::default() }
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

impl OwnAlarm {
    fn cause(&self) -> MutexGuard<'_, Cause> {
        self.cause.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end_attempt(&self) {
        self.cause().is_raising = false;
        self.attempted.notify_waiters();
    }
}

/// Returns the maximum size of a v2 write in bytes, or `None` if it needs no space.
pub fn v2_cost(command: &V2Command) -> Option<u64> {
    if !command.op.takes_space() {
        return None;
    }
    let value = match &command.op {
        V2Op::Set(write)
        | V2Op::Create(write)
        | V2Op::CreateInOrder(write)
        | V2Op::Update(write)
        | V2Op::CompareAndSwap { write, .. } => write.value.len(),
        V2Op::Delete { .. } | V2Op::CompareAndDelete(_) => 0,
    };
    Some((KEY_BYTES + command.path.len() + value) as u64)
}

/// Returns the maximum size of a v3 write in bytes, or `None` if it needs no space.
pub fn v3_cost(op: &V3Op) -> Option<u64> {
    let bytes = match op {
        V3Op::LeaseGrant { .. } => LEASE_BYTES,
        _ => sum_puts(op, &put_cost),
    };
    Some(bytes).filter(|&bytes| bytes > 0)
}

fn put_cost(put: &V3Put) -> u64 {
    (KEY_BYTES + put.key.len() + put.value.len()) as u64
}

fn sum_puts(op: &V3Op, cost: &impl Fn(&V3Put) -> u64) -> u64 {
    match op {
        V3Op::Put(put) => cost(put),
        V3Op::Txn(txn) => txn_cost(txn, cost),
        _ => 0,
    }
}

/// Returns the cost of the larger branch. The API has already limited the nesting depth.
fn txn_cost(txn: &V3Txn, cost: &impl Fn(&V3Put) -> u64) -> u64 {
    let branch = |ops: &[V3RequestOp]| {
        let costs = ops.iter().map(|op| match op {
            V3RequestOp::Put(put) => cost(put),
            V3RequestOp::Txn(inner) => txn_cost(inner, cost),
            V3RequestOp::Range(_) | V3RequestOp::DeleteRange(_) => 0,
        });
        costs.sum::<u64>()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// Returns the size of the stored value that a v2 write copies, into a new version or an error.
pub fn v2_copied_bytes(api: &ApiContext, command: &V2Command) -> usize {
    let copies = match &command.op {
        V2Op::Set(write) | V2Op::Update(write) => write.refresh,
        V2Op::CompareAndSwap { compare, write } => write.refresh || !compare.prev_value.is_empty(),
        V2Op::CompareAndDelete(compare) => !compare.prev_value.is_empty(),
        V2Op::Create(_) | V2Op::CreateInOrder(_) | V2Op::Delete { .. } => false,
    };
    if copies { stored_bytes(api, &command.path) } else { 0 }
}

/// Returns the size of the stored values that a v3 write copies into new versions.
pub fn v3_copied_bytes(api: &ApiContext, op: &V3Op) -> usize {
    let copied =
        |put: &V3Put| if put.ignore_value { stored_bytes(api, &put.key) as u64 } else { 0 };
    sum_puts(op, &copied) as usize
}

fn stored_bytes(api: &ApiContext, key: &[u8]) -> usize {
    api.published.state.load().key(key).map_or(0, |record| record.value().len())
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

/// Returns whether the stored values that a write copies fit in memory. A small transaction can copy
/// the whole store. Raises no alarm, because other writes may still fit.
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

fn is_raised(api: &ApiContext, state: &State) -> bool {
    state.alarms().contains(&(api.published.identity.member_id, AlarmKind::NoSpace))
}

/// Records a rejected write, and waits until the alarm is raised. A replica raises none, because its
/// limits must not stop the writes of other members.
async fn reject(api: &ApiContext, bytes: u64, limit: u64) {
    if api.published.is_replica() {
        return;
    }
    let alarm = &api.quota.alarm;
    let mut attempted = std::pin::pin!(alarm.attempted.notified());
    attempted.as_mut().enable(); // register now so that no notification is missed
    let is_first = {
        let mut cause = alarm.cause();
        let state = api.published.state.load();
        if is_raised(api, &state) {
            if let Some(rejected) = &mut cause.rejected_bytes {
                *rejected = bytes.max(*rejected);
            }
            return;
        }
        let before = cause.rejected_bytes.filter(|_| cause.is_raising);
        cause.rejected_bytes = Some(before.map_or(bytes, |before| before.max(bytes)));
        !std::mem::replace(&mut cause.is_raising, true)
    };
    if is_first {
        let state = api.published.state.load_full();
        let cause = if state.size_bytes() + bytes < limit {
            format!("memory is full: {}", MemoryUsage::of(&api.published, &state))
        } else {
            "storage quota exceeded".to_owned()
        };
        let (used_bytes, largest) = (state.size_bytes(), largest_prefix(state));
        let warning = actix::spawn(async move {
            let (largest_prefix, largest_prefix_bytes) = largest.await.unzip();
            tracing::warn!(
                used_bytes,
                refused_bytes = bytes,
                quota_bytes = limit,
                largest_prefix,
                largest_prefix_bytes,
                "{cause}; rejecting writes and raising the NOSPACE alarm"
            );
        });
        let member = api.published.identity.member_id;
        let command = Command::Alarm { member, kind: AlarmKind::NoSpace, raised: true };
        match api.raft_node.propose.send_exempt(Propose(command)) {
            // If the proposal fails, the next rejected write tries again.
            Ok(response) => {
                let alarm = Arc::clone(alarm);
                drop(actix::spawn(async move {
                    _ = tokio::join!(response, warning);
                    alarm.end_attempt();
                }));
            }
            Err(_) => alarm.end_attempt(),
        }
    }
    _ = timeout(api.settings.request_timeout, attempted).await;
}

/// Decides, based on current usage, when to warn and when the alarm may be cleared. Does no I/O.
#[derive(Debug, Default, PartialEq)]
struct UsageMonitor {
    /// The number of [`LEVELS`] for which a warning has been logged.
    warned_levels: usize,
}

/// Percentages of the quota at which a warning is logged.
const LEVELS: [u64; 2] = [80, 95];
/// The percentage of the quota below which the alarm may be cleared.
const CLEAR_PERCENT: u64 = 90;

/// The result of a usage check.
#[derive(Debug, Default, PartialEq)]
struct QuotaAction {
    /// The level to warn about, if usage has reached it since last being well below it.
    warn: Option<u64>,
    /// Whether there is too little space to clear the alarm.
    is_full: bool,
}

impl UsageMonitor {
    /// Checks the usage. `rejected` is the size of the largest rejected write.
    fn check(&mut self, used: u64, rejected: u64, limit: u64) -> QuotaAction {
        let percent = u128::from(used) * 100 / u128::from(limit.max(1));
        let reached = LEVELS.iter().filter(|&&level| percent >= u128::from(level)).count();
        let warn = (reached > self.warned_levels).then(|| LEVELS[reached - 1]);
        // Hysteresis: usage must fall 5% below a level before that level is logged again.
        let nearly_reached =
            LEVELS.iter().filter(|&&level| percent + 5 >= u128::from(level)).count();
        self.warned_levels = self.warned_levels.min(nearly_reached).max(reached);
        let is_full =
            percent >= u128::from(CLEAR_PERCENT) || used.saturating_add(rejected) >= limit;
        QuotaAction { warn, is_full }
    }
}

/// Follows the use of the capacity.
#[derive(Default)]
struct CapacityMonitor {
    levels: UsageMonitor,
    /// The number of checks in a row that found neither free memory nor an alarm.
    overfull_polls: u32,
}

impl CapacityMonitor {
    /// Logs warnings. Returns whether there is too little memory to clear the alarm.
    fn check(&mut self, api: &ApiContext, rejected: u64) -> bool {
        let state = api.published.state.load();
        let usage = MemoryUsage::of(&api.published, &state);
        if let Some(percent) = self.levels.check(usage.data, rejected, usage.capacity).warn {
            tracing::warn!("more than {percent} % of the memory for data is in use: {usage}");
        }
        let needed = usage.data - api.quota.expendable_bytes(&state);
        let is_overfull = (usage.is_exhausted || needed > usage.capacity) && !state.is_full();
        self.overfull_polls = if is_overfull { self.overfull_polls + 1 } else { 0 };
        // The margin is smaller than the quota's, because memory is not as easily raised.
        usage.is_exhausted || needed + rejected.max(usage.capacity / 50) >= usage.capacity
    }
}

/// Checks usage periodically while the member is running. Logs warnings, and clears the member's
/// own alarm once space is available. An alarm that an operator raised while there was space is
/// left active. So is one from before a restart, because the log does not tell the two apart.
pub async fn guard(api: Arc<ApiContext>) {
    let limit = api.settings.quota_backend_bytes.unwrap_or(u64::MAX);
    let mut has_advised_disarm = false;
    let alarm = &api.quota.alarm;
    let (mut monitor, mut memory) = (UsageMonitor::default(), CapacityMonitor::default());
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // Until the member has caught up, it may see an alarm that was cleared long ago.
        let is_current = !api.published.availability().is(Unavailable::CatchingUp);
        let (used, is_raised, rejected) = {
            let mut cause = alarm.cause();
            let state = api.published.state.load();
            let is_raised = is_raised(&api, &state);
            if !is_raised && !cause.is_raising {
                cause.rejected_bytes = None; // an operator has cleared the alarm
            }
            (state.size_bytes(), is_raised, cause.rejected_bytes)
        };
        let action = monitor.check(used, rejected.unwrap_or(0), limit);
        if let Some(percent) = action.warn {
            let largest = largest_prefix(api.published.state.load_full());
            // The scan can take seconds, in which the decisions below would become outdated.
            actix::spawn(async move {
                let (largest_prefix, largest_prefix_bytes) = largest.await.unzip();
                tracing::warn!(
                    used_bytes = used,
                    quota_bytes = limit,
                    largest_prefix,
                    largest_prefix_bytes,
                    "more than {percent} % of the storage quota is in use; delete or compact, or raise quota-backend-bytes"
                );
            });
        }
        let is_memory_full = memory.check(&api, rejected.unwrap_or(0));
        if !is_raised {
            has_advised_disarm = false;
            // Other members see neither this process's memory nor, before 0.5.0, its capacity.
            if memory.overfull_polls >= OVERFULL_POLLS_MAX && api.published.raft.leader().is_some()
            {
                memory.overfull_polls = 0;
                reject(&api, 0, limit).await;
            }
            continue;
        }
        if action.is_full || is_memory_full {
            alarm.cause().rejected_bytes.get_or_insert(0); // now justified, even if raised manually
        } else if api.quota.auto_disarm && rejected.is_some() {
            let member = api.published.identity.member_id;
            let command = Command::Alarm { member, kind: AlarmKind::NoSpace, raised: false };
            if let Ok(response) = api.raft_node.propose.send_exempt(Propose(command))
                && matches!(response.await, Ok(Ok(_)))
            {
                tracing::info!(
                    used_bytes = used,
                    quota_bytes = limit,
                    "space is available again; cleared the NOSPACE alarm"
                );
            }
        } else if is_current && !has_advised_disarm {
            has_advised_disarm = true;
            tracing::warn!(
                used_bytes = used,
                "the NOSPACE alarm stays although there is space: it was raised before a restart \
                 or by a client, or quota-auto-disarm is off. To allow writes, run `callboard \
                 alarm disarm`"
            );
        }
    }
}

/// Returns the prefix that uses most of the quota, and the size of its keys, values and history.
async fn largest_prefix(state: Arc<State>) -> Option<(String, u64)> {
    let largest = JOBS.report_scans.run(move || usage::largest_prefix(&state, wall_clock()));
    largest.await.ok()?.map(|it| (it.prefix, it.bytes + it.history_bytes))
}

#[cfg(test)]
mod tests {
    use crate::{
        command::{V2Write, V3DeleteRange},
        service::quota::*,
    };

    #[test]
    fn each_level_is_logged_once_until_usage_falls() {
        let mut monitor = UsageMonitor::default();
        for (used, warn, is_full) in [
            (790, None, false),
            (800, Some(80), false),
            (799, None, false),
            (805, None, false),
            (900, None, true),
            (960, Some(95), true),
            (940, None, true),
            (951, None, true),
            (850, None, false),
            (955, Some(95), true),
            (500, None, false),
            (2000, Some(95), true),
        ] {
            assert_eq!(monitor.check(used, 0, 1000), QuotaAction { warn, is_full }, "{used}");
        }
    }

    #[test]
    fn an_alarm_stays_until_the_rejected_write_would_fit() {
        for (used, rejected, is_full) in [
            (899, 50, false),
            (899, 101, true),
            (899, 100, false),
            (900, 1, true), // otherwise the next small write would raise it again
            (700, 300, true),
            (699, 300, false),
            (0, 999, false),
            (0, 1000, true), // larger than the quota
            (0, u64::MAX, true),
        ] {
            let action = UsageMonitor::default().check(used, rejected, 1000);
            assert_eq!(action.is_full, is_full, "{rejected} at {used}");
        }
    }

    #[test]
    fn costs_of_writes() {
        let put = |value: &str| V3Put { value: value.to_owned().into(), ..V3Put::default() };
        let ops = |ops: Vec<V3RequestOp>| V3Txn { success: ops, ..V3Txn::default() };
        let inner = ops(vec![V3RequestOp::Put(put("12345"))]);
        let two = V3Txn {
            failure: vec![V3RequestOp::Put(put("")), V3RequestOp::Txn(inner.clone())],
            ..inner.clone()
        };
        for (op, cost) in [
            (V3Op::Put(put("12345")), Some(261)),
            (V3Op::Txn(inner), Some(261)),
            (V3Op::Txn(two), Some(517)),
            (V3Op::Txn(ops(vec![V3RequestOp::DeleteRange(V3DeleteRange::default())])), None),
            (V3Op::Compact { revision: 1 }, None),
        ] {
            assert_eq!(v3_cost(&op), cost, "{op:?}");
        }
        let write = V2Write { value: "12345".into(), ..V2Write::default() };
        let kept = V2Write { refresh: true, ..V2Write::default() };
        for (op, cost) in [
            (V2Op::Set(write.clone()), Some(263)),
            (V2Op::Create(kept.clone()), Some(258)),
            (V2Op::Update(kept), None),
            (V2Op::Delete { dir: false, recursive: false }, None),
        ] {
            let command = V2Command { path: b"/a".to_vec(), op, caller: None };
            assert_eq!(v2_cost(&command), cost, "{command:?}");
        }
    }
}
