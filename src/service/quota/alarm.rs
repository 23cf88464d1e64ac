//! Raises and clears this member's NOSPACE alarm, and warns before space runs out.
//!
//! The alarm is raised before the client receives the error, and cleared once the rejected write would
//! fit. This keeps the alarm, the member's health and the responses to writes consistent.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

use crate::{
    actors::raft_node::Propose,
    clock::wall_clock,
    command::{AlarmKind, Command},
    published::Unavailable,
    service::{ApiContext, capacity::MemoryUsage, jobs::JOBS, load::usage},
    storage::mvcc::State,
    types::ConnectionId,
};

/// How often usage is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// After this many checks in a row without free memory, the member raises the alarm by itself.
const OVERFULL_POLLS_MAX: u32 = 6;

/// This member's alarm, if the member raised it itself.
#[derive(Debug, Default)]
pub(super) struct OwnAlarm {
    cause: Mutex<Cause>,
    /// Notified when an attempt to raise the alarm has ended.
    attempted: Notify,
    /// Notified when `rejected_bytes` has changed.
    changed: Notify,
}

/// The reason for the alarm.
#[derive(Debug, Default)]
struct Cause {
    /// Whether an attempt to raise the alarm is in progress.
    is_raising: bool,
    /// The size of the largest write rejected since the alarm was raised. `None` if an operator
    /// raised the alarm, in which case it is not cleared automatically.
    rejected_bytes: Option<u64>,
}

impl OwnAlarm {
    fn cause(&self) -> MutexGuard<'_, Cause> {
        self.cause.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Continues with the cause that an earlier process has recorded.
    pub(super) fn resume(&self, rejected_bytes: Option<u64>) {
        self.cause().rejected_bytes = rejected_bytes;
    }

    /// Returns the size of the largest rejected write once it differs from `known`.
    pub(super) async fn next_cause(&self, known: Option<u64>) -> Option<u64> {
        loop {
            let rejected_bytes = self.cause().rejected_bytes;
            if rejected_bytes != known {
                return rejected_bytes;
            }
            self.changed.notified().await;
        }
    }

    fn set_cause(&self, cause: &mut Cause, rejected_bytes: Option<u64>) {
        if std::mem::replace(&mut cause.rejected_bytes, rejected_bytes) != rejected_bytes {
            self.changed.notify_one();
        }
    }

    fn end_attempt(&self) {
        self.cause().is_raising = false;
        self.attempted.notify_waiters();
    }
}

fn is_raised(api: &ApiContext, state: &State) -> bool {
    state.alarms().contains(&(api.published.identity.member_id, AlarmKind::NoSpace))
}

/// Records a rejected write, and waits until the alarm is raised. A replica raises none, because its
/// limits must not stop the writes of other members.
pub(super) async fn reject(api: &ApiContext, bytes: u64, limit: u64) {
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
            let largest = cause.rejected_bytes.map(|rejected| bytes.max(rejected));
            alarm.set_cause(&mut cause, largest);
            return;
        }
        let before = cause.rejected_bytes.filter(|_| cause.is_raising);
        alarm.set_cause(&mut cause, Some(before.map_or(bytes, |before| before.max(bytes))));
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
/// left active.
pub async fn guard(api: Arc<ApiContext>) {
    let limit = api.settings.quota_backend_bytes.unwrap_or(u64::MAX);
    let mut has_advised_disarm = false;
    let alarm = &api.quota.alarm;
    let (mut monitor, mut memory) = (UsageMonitor::default(), CapacityMonitor::default());
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut measurements = api.published.memory.measurements();
    while measurements.changed().await.is_ok() {
        ticks.tick().await;
        // Until the member has caught up, it may see an old alarm, or not yet see its own.
        let is_current = !api.published.availability().is(Unavailable::CatchingUp);
        let (used, is_raised, rejected) = {
            let mut cause = alarm.cause();
            let state = api.published.state.load();
            let is_raised = is_raised(&api, &state);
            if is_current && !is_raised && !cause.is_raising {
                alarm.set_cause(&mut cause, None); // an operator has cleared the alarm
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
            // Other members do not see how much memory this process uses.
            if memory.overfull_polls >= OVERFULL_POLLS_MAX && api.published.raft.leader().is_some()
            {
                memory.overfull_polls = 0;
                reject(&api, 0, limit).await;
            }
            continue;
        }
        if !is_current {
            continue;
        }
        if action.is_full || is_memory_full {
            // The alarm is now justified, even if it was raised manually.
            let mut cause = alarm.cause();
            let rejected = cause.rejected_bytes.or(Some(0));
            alarm.set_cause(&mut cause, rejected);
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
        } else if !has_advised_disarm {
            has_advised_disarm = true;
            tracing::warn!(
                used_bytes = used,
                "the NOSPACE alarm stays although there is space: a client or an earlier release \
                 raised it, or quota-auto-disarm is off. To allow writes, run `callboard \
                 alarm disarm`"
            );
        }
    }
}

/// Returns the prefix that uses most of the quota, and the size of its keys, values and history.
async fn largest_prefix(state: Arc<State>) -> Option<(String, u64)> {
    let largest = JOBS
        .report_scans
        .run(ConnectionId::MEMBER, move || usage::largest_prefix(&state, wall_clock()));
    largest.await.ok()?.map(|it| (it.prefix, it.bytes + it.history_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
