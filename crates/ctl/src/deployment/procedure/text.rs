//! Describes a report of the watchers in the messages of a deployment.

use callboard_common::named_watchers::{LockState, NamedWatcher, NamedWatchers, Verdict};

use super::{
    contract::{AppliedBy, Report},
    roster::is_undecided,
};
use crate::cluster::{
    activity::{missing_parts, one_line},
    delivery::{NAMED_MAX, count_watchers},
};

/// The maximum number of names in one sentence.
const INLINE_NAMES_MAX: usize = 5;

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

/// Returns a line for each member whose part of a report is missing or less exact.
pub fn gaps(report: &Report) -> Vec<String> {
    let mut lines = missing_parts(&report.missing_members());
    let inexact = "it may count a watcher that has left, or wait for it";
    let Some(outdated) = &report.named.outdated else {
        lines.push(format!("every endpoint that responds runs 0.8.0: {inexact}"));
        return lines;
    };
    for member in outdated {
        let effect = if member.before == "0.8.0" { "its watchers cannot confirm" } else { inexact };
        let (name, before) = (&member.member, &member.before);
        lines.push(one_line(&format!("{name} runs a release before {before}: {effect}")));
    }
    lines
}

/// Names the watchers that a successful deployment has not waited for.
pub fn still_pending(named: &NamedWatchers) -> Option<String> {
    let pending: Vec<_> = named.watchers.iter().filter(|watcher| is_undecided(watcher)).collect();
    (!pending.is_empty()).then(|| format!("still pending: {}", names(&pending)))
}

/// Returns `7 of 20 applied`, and who has the lock.
pub fn progress(named: &NamedWatchers, expected: usize) -> String {
    let lock = lock_summary(named).map(|text| format!("; {text}")).unwrap_or_default();
    format!("{} of {expected} applied{lock}", named.applied)
}

/// Says who holds a rolling lock, and who waits for one.
fn lock_summary(named: &NamedWatchers) -> Option<String> {
    let part = |state, verbs: [&str; 2], object: &str| {
        let found: Vec<_> = named.watchers.iter().filter(|it| it.lock == Some(state)).collect();
        let verb = verbs[usize::from(found.len() > 1)];
        (!found.is_empty()).then(|| format!("{} {verb} {object}", names(&found)))
    };
    let holding = part(LockState::Holding, ["has", "have"], "the rolling lock");
    let object = if holding.is_some() { "for it" } else { "for the rolling lock" };
    let waiting = part(LockState::Waiting, ["waits", "wait"], object);
    holding.into_iter().chain(waiting).reduce(|first, second| format!("{first}; {second}"))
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
                let pause = watcher.pause_seconds.map(|pause| {
                    format!("; it pauses for up to {pause:.0}s, which --timeout must allow for")
                });
                format!("pending, last seen {seconds:.0}s ago{}", pause.unwrap_or_default())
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
