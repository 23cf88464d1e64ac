//! Describes a report of the watchers in the messages of a deployment.

use callboard_common::named_watchers::{LockState, NamedWatcher, NamedWatchers, Verdict};

use super::{
    awaited::is_undecided,
    contract::{AppliedBy, Report},
};
use crate::cluster::{
    activity::{lock_obstacles, missing_parts, one_line},
    watcher_text::{NAMED_MAX, count_watchers},
};

/// The maximum number of names in one sentence.
const INLINE_NAMES_MAX: usize = 5;
/// A shorter absence of a watcher is not worth a note.
const NOTED_ABSENCE_SECONDS: f64 = 3.0;

/// The next step for a job that a later job has superseded.
pub const DO_NOT_RETRY: &str = "do not retry this job, because it would overwrite the later change";
/// The next step for a job whose keys another client has written.
pub const CHECK_OTHER_CHANGE: &str =
    "check the other change with `callboard history`, and repeat this job if it still applies";

/// Returns `heading`, and below it a line for each rejection.
pub fn rejections(heading: &str, named: &NamedWatchers) -> String {
    let mut lines = vec![format!("{heading} by {}:", count_watchers(named.rejected))];
    lines.extend(describe(named, Verdict::Rejected, named.rejected));
    lines.extend(lock_summary(named));
    lines.join("\n")
}

/// Returns the lines that say why a report does not confirm a change. `unlisted` are the awaited
/// watchers that it lacks.
pub fn shortfall<'a>(
    report: &Report,
    applied_by: AppliedBy,
    unlisted: impl Iterator<Item = &'a NamedWatcher>,
) -> Vec<String> {
    let named = &report.named;
    let (expected, count) = match applied_by {
        AppliedBy::Count(count) => (count.to_string(), count),
        AppliedBy::All => ("all".to_owned(), 1),
    };
    let mut lines =
        vec![format!("applied by {}, expected {expected}", count_watchers(named.applied))];
    lines.extend(describe(named, Verdict::Pending, named.pending));
    if applied_by == AppliedBy::All {
        let line =
            |watcher| format!("  {}: pending, and missing from the last report", who(watcher));
        lines.extend(unlisted.take(NAMED_MAX).map(line));
    }
    if named.total() < count {
        lines.extend(describe(named, Verdict::Applied, named.applied));
        lines.push(format!("found only {} with a name", count_watchers(named.total())));
    }
    lines.extend(lock_summary(named));
    lines.extend(gaps(report));
    lines
}

/// Returns a line for each member that has not responded.
pub fn gaps(report: &Report) -> Vec<String> {
    missing_parts(&report.missing_members())
}

/// Says whom the timeout is stopped for, once that is worth saying.
pub fn long_absences(report: &Report) -> Option<String> {
    if let members @ [_, ..] = &report.named.unknown_members[..] {
        let members = one_line(&members.join(", "));
        return Some(format!("waiting for {members}, whose watchers are unknown"));
    }
    let is_absent = |watcher: &&NamedWatcher| {
        let is_long =
            watcher.absent_seconds.is_some_and(|seconds| seconds >= NOTED_ABSENCE_SECONDS);
        is_long && watcher.is_expected() && is_undecided(watcher)
    };
    let absent: Vec<_> = report.named.watchers.iter().filter(is_absent).collect();
    let limit = "an absent watcher counts for three minutes, unless it says that it has stopped";
    (!absent.is_empty()).then(|| format!("waiting for {} to return; {limit}", names(&absent)))
}

/// Names the watchers that a successful deployment has not waited for.
pub fn still_pending(named: &NamedWatchers) -> Option<String> {
    let pending: Vec<_> = named.watchers.iter().filter(|watcher| is_undecided(watcher)).collect();
    (!pending.is_empty()).then(|| format!("still pending: {}", names(&pending)))
}

/// Returns `7 of 20 applied`, and who has the lock.
pub fn progress(named: &NamedWatchers, expected: usize) -> String {
    let lock = lock_summary(named).map_or_default(|text| format!("; {text}"));
    format!("{} of {expected} applied{lock}", named.applied)
}

/// Says who holds a rolling lock, and who waits for one.
fn lock_summary(named: &NamedWatchers) -> Option<String> {
    let part = |state, verbs: [&str; 2], object: &str| {
        let found: Vec<_> = named.watchers.iter().filter(|it| it.lock == Some(state)).collect();
        let verb = verbs[usize::from(found.len() > 1)];
        (!found.is_empty()).then(|| format!("{} {verb} {object}", names(&found)))
    };
    let name = named.watchers.iter().find_map(|it| it.queue.as_ref()).map(|it| one_line(&it.lock));
    let lock = format!("the rolling lock {}", name.unwrap_or_default());
    let holding = part(LockState::Holding, ["has", "have"], lock.trim_end());
    let object =
        if holding.is_some() { "for it".to_owned() } else { format!("for {}", lock.trim_end()) };
    let waiting = part(LockState::Waiting, ["waits", "wait"], &object);
    let parts = holding.into_iter().chain(waiting).chain(lock_obstacles(named));
    parts.reduce(|first, second| format!("{first}; {second}"))
}

/// Lists some of the names.
pub fn names(watchers: &[&NamedWatcher]) -> String {
    let shown = watchers.iter().take(INLINE_NAMES_MAX).map(|watcher| one_line(&watcher.name));
    let list = shown.collect::<Vec<_>>().join(", ");
    match watchers.len().saturating_sub(INLINE_NAMES_MAX) {
        0 => list,
        more => format!("{list} and {more} more"),
    }
}

fn who(NamedWatcher { name, user, .. }: &NamedWatcher) -> String {
    one_line(&if user.is_empty() { name.clone() } else { format!("{name} ({user})") })
}

/// Returns a line for each listed watcher in a state, which `count` watchers are in.
fn describe(named: &NamedWatchers, state: Verdict, count: usize) -> Vec<String> {
    let line = |watcher: &NamedWatcher| {
        let what = match (state, &watcher.pending_reason, &watcher.reason, watcher.absent_seconds) {
            (Verdict::Rejected, _, Some(reason), _) => reason.clone(),
            (Verdict::Pending, Some(reason), ..) => format!("pending: {reason}"),
            (_, _, Some(reason), _) => format!("pending, and rejects an earlier state: {reason}"),
            (Verdict::Pending, None, None, Some(seconds)) => {
                format!("pending, last seen {seconds:.0}s ago")
            }
            _ => state.name().to_owned(),
        };
        format!("  {}: {}", who(watcher), one_line(&what))
    };
    let mut listed: Vec<_> = named.watchers.iter().filter(|it| it.state == state).collect();
    // A long queue must not displace the watcher that holds it up.
    listed.sort_by_key(|watcher| watcher.lock == Some(LockState::Waiting));
    let mut lines: Vec<String> = listed.into_iter().take(NAMED_MAX).map(line).collect();
    let more = count.saturating_sub(lines.len());
    lines.extend((more > 0).then(|| format!("  and {more} more {}", state.name())));
    lines
}
