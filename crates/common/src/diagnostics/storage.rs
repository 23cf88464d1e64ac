//! Storage checks: alarms, quota, history and disks.

use super::{Problem, Severity, count, launcher::Launcher, names, potential_leaders};
use crate::{
    capacity::capacity,
    cluster::{Alarm, ClusterState, MIGRATION_ALARM_MEMBERS, MemberState, Metrics, Role},
    metric_names,
    sizes::format_size,
};

/// The fraction of the quota at which action is needed.
const QUOTA_USED_MAX: f64 = 0.8;

/// The fraction of the store below which the history is not worth compacting.
const HISTORY_SHARE_MIN: f64 = 0.01;

/// The fraction of the quota below which a member clears its alarm.
const ALARM_CLEARS_BELOW: f64 = 0.9;

/// The fraction of the store from which the kept versions are named as a cause.
const TRACKED_SHARE_MIN: f64 = 0.1;

/// The number of revisions after which history should have been compacted at least once. Callboard
/// retains this many by default.
const REVISIONS_MAX: f64 = 100_000.0;

/// The threshold for the p99 WAL fsync latency, in seconds.
const SLOW_DISK: f64 = 0.01;
const VERY_SLOW_DISK: f64 = 0.1;
const FAILING_DISK: f64 = 0.5;

/// The tolerated backup lag, in seconds.
const BACKUP_LAG_MAX: f64 = 300.0;

/// The minimum number of writes for a meaningful percentile.
const WRITES_MIN: f64 = 100.0;

/// An alarm blocks certain requests on all members.
pub fn alarms(state: &ClusterState) -> Vec<Problem> {
    let mut problems = Vec::new();
    let is_block = |alarm: &Alarm| MIGRATION_ALARM_MEMBERS.contains(&alarm.member);
    if state.alarms.iter().any(is_block) {
        let message =
            "writes are rejected: `callboard migrate` has blocked this cluster".to_owned();
        let problem = Problem::new(Severity::Error, "alarm-corrupt", message).because(
            "Its data is intact. Point the clients at the other cluster, or see \"Phases\" in \
             migration.md. After `alarm disarm`, both clusters would accept writes",
        );
        problems.push(problem.client("alarm list"));
    }
    let raised_by = |kind: &str| -> Vec<String> {
        let alarms = state.alarms.iter().filter(|alarm| alarm.kind == kind && !is_block(alarm));
        alarms.map(|alarm| state.name_of(alarm.member)).collect()
    };
    if !raised_by("NOSPACE").is_empty() {
        problems.push(no_space(state).client("alarm disarm"));
    }
    for name in raised_by("CORRUPT") {
        let message = format!("the data on {name} has diverged from the other members");
        let problem = Problem::new(Severity::Error, "alarm-corrupt", message).because(
            "Keep its data directory for a bug report, replace the member, and clear the alarm if it remains",
        );
        problems.push(problem.replace_member(state, &name).client("alarm disarm"));
    }
    problems
}

/// Describes a NOSPACE alarm, which can outlast its cause.
fn no_space(state: &ClusterState) -> Problem {
    let problem = |cause: String| {
        Problem::new(Severity::Error, "alarm-nospace", format!("writes are rejected: {cause}"))
    };
    let members = || state.members.iter().filter(|member| !member.is_replica());
    let quota = members().filter_map(|member| member.quota).min();
    let quota = quota.map_or_default(|quota| format!(" of {}", format_size(quota)));
    let used = members().filter_map(MemberState::quota_used).reduce(f64::max);
    let voters = members().filter(|member| member.role != Role::Learner);
    let running = fullest_memory(voters, MemberState::capacity_used)
        .map(|(member, memory, fraction)| (member.label(), memory, fraction));
    let reported = state.members.iter().filter_map(|member| smallest_voter(state, &member.metrics));
    if let Some((name, memory, fraction)) =
        reported.chain(running).max_by(|a, b| a.2.total_cmp(&b.2))
        && fraction >= QUOTA_USED_MAX.max(used.unwrap_or(0.0))
    {
        let cause = format!("the data fills the {} of memory of {name}", format_size(memory));
        let excess = 1.0 - ALARM_CLEARS_BELOW / fraction;
        let remedy = space_remedy(state, excess);
        let problem = problem(cause)
            .because(format!("{remedy}. Alternatively, restart that member with more memory"));
        return free_space(problem, state, excess);
    }
    if let Some(percent) = used.filter(|used| *used < QUOTA_USED_MAX).map(|used| used * 100.0) {
        let cause =
            format!("a NOSPACE alarm is active at {percent:.0}% of the storage quota{quota}");
        return problem(cause).because(
            "If a client or a release before 0.9.0 raised it, or its member is down, only `alarm \
             disarm` clears it. Do that unless writes are blocked on purpose. If it returns, a \
             write needs more than the remaining space: free some, or raise the quota. If a member \
             lacks memory instead, even one that is down, the log says `memory is full`",
        );
    }
    let excess = 1.0 - ALARM_CLEARS_BELOW / used.unwrap_or(1.0);
    let remedy = space_remedy(state, excess);
    let problem = problem(format!("the storage quota{quota} is exceeded"))
        .because(format!("{remedy}. Alternatively, raise the quota"));
    free_space(problem, state, excess)
}

/// Says how to free the fraction `excess` of the store.
fn space_remedy(state: &ClusterState, excess: f64) -> String {
    match share_of_store(state, metric_names::MVCC_HISTORY_BYTES) {
        None => "Compact the history. If that does not free enough space, delete keys and compact \
                 again"
            .to_owned(),
        Some(share) if is_history_enough(state, excess) => {
            format!("Compact the history, which is {:.0}% of the data", share * 100.0)
        }
        Some(share) => format!(
            "The history is only {:.0}% of the data, so compacting it is not enough. Delete keys, \
             and then compact up to the new revision",
            share * 100.0
        ),
    }
}

/// Returns the name, the memory and the used fraction of the voter that limits a member's writes.
/// That voter may be down.
fn smallest_voter(state: &ClusterState, metrics: &Metrics) -> Option<(String, u64, f64)> {
    let (id, memory) =
        metrics.by_label(metric_names::MEMORY_SMALLEST_VOTER_BYTES, "member_id").next()?;
    let fraction = metrics.value(metric_names::MEMORY_DATA_BYTES)? / capacity(memory as u64) as f64;
    Some((state.name_of(u64::from_str_radix(id, 16).ok()?), memory as u64, fraction))
}

/// The quota should not be close to exhaustion.
pub fn quota(state: &ClusterState) -> Vec<Problem> {
    if state.alarms.iter().any(|alarm| alarm.kind == "NOSPACE") {
        return Vec::new();
    }
    // A replica's quota limits only the writes that are sent to it.
    let members = state.members.iter().filter(|member| !member.is_replica());
    let used = members.filter_map(|member| Some((member, member.quota_used()?)));
    let Some((member, used)) = used.max_by(|(_, a), (_, b)| a.total_cmp(b)) else {
        return Vec::new();
    };
    if used < QUOTA_USED_MAX {
        return Vec::new();
    }
    let quota = member.quota.unwrap_or_default();
    let message =
        format!("{:.0}% of the storage quota of {} is in use", used * 100.0, format_size(quota));
    let problem = Problem::new(Severity::Warning, "quota", message).because(
        "Writes are rejected once the quota is exceeded. Free space, or raise the quota on all members",
    );
    let problem = free_space(problem, state, 1.0 - QUOTA_USED_MAX / used);
    vec![problem.setting(&state.members, "quota-backend-bytes", quota * 2)]
}

/// Returns the member that is closest to its capacity, its memory, and the fraction in use.
fn fullest_memory<'a>(
    members: impl Iterator<Item = &'a MemberState>,
    fraction: fn(&MemberState) -> Option<f64>,
) -> Option<(&'a MemberState, u64, f64)> {
    let used = members.filter_map(|it| Some((it, it.memory()?, fraction(it)?)));
    used.max_by(|a, b| a.2.total_cmp(&b.2).then(b.1.cmp(&a.1)))
}

/// A member's memory should have room for more data, and for the largest write.
pub fn memory(state: &ClusterState) -> Vec<Problem> {
    let mut problems = full_memory(state);
    // That warning has the same remedy.
    if problems.iter().all(|problem| problem.severity == Severity::Advice) {
        problems.extend(state.members.iter().find_map(|member| largest_write(state, member)));
    }
    problems
}

/// A write of a member's `max-request-bytes` should fit in the smallest voter.
fn largest_write(state: &ClusterState, member: &MemberState) -> Option<Problem> {
    let value = |name| member.metrics.value(name).map(|bytes| bytes as u64);
    let needed = value(metric_names::MEMORY_LARGEST_WRITE_BYTES)?;
    let (name, memory, _) = smallest_voter(state, &member.metrics)?;
    // The history can be compacted to make room.
    let history = value(metric_names::MVCC_HISTORY_BYTES).unwrap_or(0);
    let kept = value(metric_names::MEMORY_DATA_BYTES)?.saturating_sub(history);
    let free = capacity(memory).saturating_sub(kept);
    if needed < free {
        return None;
    }
    let message = format!(
        "a write of max-request-bytes needs {} of free capacity, and {name} has {}",
        format_size(needed),
        format_size(free)
    );
    Some(Problem::new(Severity::Advice, "memory", message).because(
        "Such a write is rejected with `database space exceeded`, and smaller ones succeed. Give \
         that member more memory, or lower max-request-bytes",
    ))
}

/// The data should not be close to a member's capacity.
fn full_memory(state: &ClusterState) -> Vec<Problem> {
    let Some((member, memory, used)) =
        fullest_memory(state.members.iter(), MemberState::memory_used)
    else {
        return Vec::new();
    };
    let severity = match member.quota {
        _ if used >= QUOTA_USED_MAX => Severity::Warning,
        Some(quota) if quota > capacity(memory) => Severity::Advice,
        _ => return Vec::new(),
    };
    let message = format!(
        "{} has {} of memory, which holds {} of data; {:.0}% of that is in use",
        member.label(),
        format_size(memory),
        format_size(capacity(memory)),
        used * 100.0
    );
    let problem = Problem::new(severity, "memory", message).because(
        "Whatever the quota is, a full voter stops writes and a full learner exits. Before that, \
         delete keys or restart the member with more memory",
    );
    vec![problem.client("usage --sort size")]
}

/// A size limit should not cut the history shorter than its retention.
pub fn shortened_history(state: &ClusterState) -> Vec<Problem> {
    let is_shortened = |member: &MemberState| {
        member.metrics.value(metric_names::MVCC_HISTORY_SHORTENED) == Some(1.0)
    };
    if !state.members.iter().any(is_shortened) {
        return Vec::new();
    }
    let message = "history was compacted earlier than its retention because of its size";
    vec![Problem::new(Severity::Advice, "history-shortened", message).because(
        "Paged lists and resumed watches may fail. Raise history-bytes-max if it is set, and \
         otherwise quota-backend-bytes and the memory of the smallest member",
    )]
}

/// Whether a compaction may free the fraction `excess` of the store. etcd does not report that.
fn is_history_enough(state: &ClusterState, excess: f64) -> bool {
    let share = share_of_store(state, metric_names::MVCC_HISTORY_BYTES);
    share.is_none_or(|share| share >= excess.max(HISTORY_SHARE_MIN))
}

/// Returns the largest fraction of a member's store that a metric in bytes accounts for.
fn share_of_store(state: &ClusterState, metric: &str) -> Option<f64> {
    let share = |member: &MemberState| {
        let value = |name| member.metrics.value(name);
        Some(value(metric)? / value(metric_names::ETCD_MVCC_DB_TOTAL_SIZE_IN_BYTES)?)
    };
    state.members.iter().filter_map(share).reduce(f64::max)
}

/// Adds the commands that free the fraction `excess` of the store. The first is one that can free
/// enough: a compaction, a limit for the tracked versions, or the search for keys to delete.
fn free_space(mut problem: Problem, state: &ClusterState, excess: f64) -> Problem {
    if !is_history_enough(state, excess) {
        let tracked = share_of_store(state, metric_names::TRACKED_BYTES).unwrap_or_default();
        if tracked < TRACKED_SHARE_MIN {
            return problem.client("usage --sort size");
        }
        problem.explanation = format!(
            "{}. The versions of tracked keys are {:.0}% of the data, and outlast deletions and \
             compactions; `track --max-bytes` limits them",
            problem.explanation,
            tracked * 100.0
        );
        let mut steps = ["track", "usage --sort size"];
        steps.rotate_left(usize::from(tracked < excess));
        return steps.into_iter().fold(problem, Problem::client);
    }
    let problem = problem.client(format!("compaction {}", state.revision));
    if state.members.iter().all(MemberState::is_callboard) {
        problem
    } else {
        problem.client("defrag --cluster")
    }
}

/// History should be compacted periodically, because it grows with every write.
pub fn compaction(state: &ClusterState) -> Vec<Problem> {
    let never = |metrics: &Metrics| {
        let value = |name| metrics.value(name);
        Some(
            value(metric_names::MVCC_AUTO_COMPACTION) != Some(1.0)
                && value(metric_names::ETCD_DEBUGGING_MVCC_COMPACT_REVISION)? <= 0.0
                && value(metric_names::ETCD_DEBUGGING_MVCC_CURRENT_REVISION)? > REVISIONS_MAX,
        )
    };
    let members: Vec<&MemberState> =
        state.members.iter().filter(|member| never(&member.metrics) == Some(true)).collect();
    if members.is_empty() {
        return Vec::new();
    }
    let message = format!("history has never been compacted: it has {} revisions", state.revision);
    let problem = Problem::new(Severity::Warning, "compaction", message)
        .because("Every revision uses space until it is compacted. Enable automatic compaction")
        .setting(members.iter().copied(), "auto-compaction-mode", "revision")
        .setting(members, "auto-compaction-retention", REVISIONS_MAX);
    vec![free_space(problem, state, 0.0)]
}

/// A member cannot persist writes while its disk is full.
pub fn full_disk(state: &ClusterState) -> Vec<Problem> {
    let is_full =
        |member: &&MemberState| member.metrics.value(metric_names::DISK_FULL) == Some(1.0);
    let members: Vec<&MemberState> = state.members.iter().filter(is_full).collect();
    if members.is_empty() {
        return Vec::new();
    }
    let message = format!("the disk on {} is full", names(&members));
    let problem = Problem::new(Severity::Error, "disk-full", message).because(
        "Writes, snapshots or joins fail until space is freed. It then recovers automatically",
    );
    let command = match Launcher::of(members.iter().copied()) {
        Launcher::Unit(unit) => format!("df -h /var/lib/{unit}"),
        Launcher::Other => "df -h DATA-DIR".to_owned(),
    };
    vec![problem.on(members, command)]
}

/// A member whose directory is gone may have the last copy of the data in its memory.
pub fn detached_directory(state: &ClusterState) -> Vec<Problem> {
    let is_detached =
        |member: &&MemberState| member.metrics.value(metric_names::DISK_DETACHED) == Some(1.0);
    let problems = state.members.iter().filter(is_detached).map(|member| {
        let message = format!("the data directory of {} was deleted, moved or mounted over", member.label());
        let problem = Problem::new(Severity::Error, "data-directory", message).because(
            "It rejects writes, and its memory may hold the only copy of the data. Do not restart it \
             before you have put the directory back or saved a snapshot",
        );
        problem.save_snapshot(member, "rescue.db")
    });
    problems.collect()
}

/// Corruption that scrubbing has found indicates a failing disk.
pub fn scrubbing(state: &ClusterState) -> Vec<Problem> {
    let problems = state.members.iter().filter_map(|member| {
        let value = |name| member.metrics.value(name).filter(|value| *value > 0.0);
        let files = count(value(metric_names::SCRUB_CORRUPT_FILES_TOTAL)? as usize, "corrupt file");
        let (severity, status) = match value(metric_names::SCRUB_REPAIR_PENDING) {
            Some(_) => (Severity::Error, "The repair is incomplete, so a restart may fail"),
            None => (Severity::Advice, "The member has repaired the data from memory"),
        };
        let message = format!("scrubbing found {files} on {}", member.label());
        let problem = Problem::new(severity, "scrubbing", message)
            .because(format!("{status}. The disk may be failing"));
        Some(problem.log([member], "--grep scrubbing; dmesg | tail"))
    });
    problems.collect()
}

/// The backup should not lag far behind.
pub fn backup(state: &ClusterState) -> Vec<Problem> {
    let lag = |member: &MemberState| member.metrics.value(metric_names::BACKUP_LAG_SECONDS);
    let behind = potential_leaders(state).filter_map(|member| Some((member, lag(member)?)));
    let Some((member, lag)) = behind.max_by(|(_, a), (_, b)| a.total_cmp(b)) else {
        return Vec::new();
    };
    if lag <= BACKUP_LAG_MAX {
        return Vec::new();
    }
    let message = format!("the backup is {:.0} minutes behind", lag / 60.0);
    let problem = Problem::new(Severity::Warning, "backup", message).because(
        "Recent changes would be lost if all members were lost. See the leader's log for the cause",
    );
    vec![problem.log([member], "--grep backup -n 20")]
}

/// Returns the p99 latency of the WAL's fsyncs, if there were enough of them.
fn fsync_p99(metrics: &Metrics) -> Option<f64> {
    metrics.quantile(metric_names::ETCD_DISK_WAL_FSYNC_DURATION_SECONDS, None, 0.99, WRITES_MIN)
}

/// Whether a member's disk has been very slow, judging by all fsyncs since its startup.
pub(super) fn has_been_very_slow(member: &MemberState) -> bool {
    fsync_p99(&member.metrics).is_some_and(|time| time > VERY_SLOW_DISK)
}

/// Returns the fsync latency during the latest measurement, if that allows a conclusion.
fn current_fsync_latency(member: &MemberState) -> Option<f64> {
    let changes = member.changes.as_ref()?;
    fsync_p99(&changes.metrics).or_else(|| {
        // A slow disk completes too few fsyncs for a percentile. Their mean counts unless they
        // could be a single hiccup of a good disk.
        let total = changes
            .metrics
            .value(&metric_names::sum_of(metric_names::ETCD_DISK_WAL_FSYNC_DURATION_SECONDS))?;
        let count = changes
            .metrics
            .value(&metric_names::count_of(metric_names::ETCD_DISK_WAL_FSYNC_DURATION_SECONDS))?;
        let is_typical = total > changes.seconds / 2.0 || has_been_very_slow(member);
        (count > 0.0 && total / count > VERY_SLOW_DISK && is_typical).then(|| total / count)
    })
}

/// Every write must reach the disk before it is acknowledged. Only a disk that is slow now is more
/// than advice, because a bad minute stays in the percentile since startup for hours.
pub fn slow_disk(state: &ClusterState) -> Vec<Problem> {
    let slow_members = |latency: fn(&MemberState) -> Option<f64>| -> Vec<(&MemberState, f64)> {
        let times = state.members.iter().filter_map(|member| Some((member, latency(member)?)));
        times.filter(|(_, time)| *time > SLOW_DISK).collect()
    };
    let mut slow = slow_members(current_fsync_latency);
    let is_current = !slow.is_empty();
    if !is_current {
        slow = slow_members(|member| {
            current_fsync_latency(member).or_else(|| fsync_p99(&member.metrics))
        });
    }
    let Some(worst) = slow.iter().map(|(_, time)| *time).max_by(f64::total_cmp) else {
        return Vec::new();
    };
    let members: Vec<&MemberState> = slow.iter().map(|(member, _)| *member).collect();
    let times =
        slow.iter().map(|(member, time)| format!("{} {:.0} ms", member.label(), time * 1e3));
    let times = times.collect::<Vec<_>>().join(", ");
    let names = names(&members);
    let (severity, message) = match worst {
        _ if !is_current => {
            (Severity::Advice, format!("the disk on {names} has been slow at times"))
        }
        worst if worst > FAILING_DISK => {
            (Severity::Error, format!("the disk on {names} is failing or overloaded"))
        }
        worst if worst > VERY_SLOW_DISK => {
            (Severity::Warning, format!("the disk on {names} is very slow"))
        }
        _ => (Severity::Advice, format!("the disk on {names} is slow")),
    };
    let verb = if is_current { "is" } else { "since startup is" };
    let problem = Problem::new(severity, "slow-disk", message).because(format!(
        "The p99 WAL fsync latency should be below 10 ms, but {verb}: {times}. \
         Check what else uses the disk, or put the WAL on a dedicated disk (wal-dir)"
    ));
    vec![problem.on(members, "iostat -x 1 3")]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostics::tests::{IDS, cluster, described};

    #[test]
    fn the_first_step_frees_enough() {
        for (history, tracked, step) in [
            (1, 0, "usage --sort size"),
            (50, 0, "usage --sort size"),
            (450, 0, "compaction 401"),
            (450, 200, "compaction 401"),
            (50, 200, "track"),
        ] {
            let mut state = cluster(&[]);
            state.alarms.push(Alarm { member: IDS[1], kind: "NOSPACE".to_owned() });
            for member in &mut state.members {
                member.db_size = member.quota;
                member.metrics = Metrics::parse(&format!(
                    "callboard_mvcc_history_bytes {history}\ncallboard_tracked_bytes {tracked}\n\
                     etcd_mvcc_db_total_size_in_bytes 1000"
                ));
            }
            let problem = &described(&state)[0];
            assert!(problem.contains(&format!("exceeded; callboard {step};")), "{problem}");
        }
    }
}
