//! Decides what each named watcher has done with a change, from its requests on all members.
//!
//! A watcher can have several loops, each for other keys and with its own identity hash, and
//! several processes can run the same loop. Only the latest request of each process counts, and a
//! watcher has applied a change once all of its processes have, in all loops.
//!
//! Commands name their process. Pollers do not, and one poller's address can change, as behind a TCP
//! load balancer. Addresses therefore tell pollers apart only if polls have been open at the same time.

mod request;

use std::{collections::BTreeMap, time::Duration};

use callboard_common::named_watchers::{
    AbsenceKind, LockState, NamedWatcher, NamedWatchers, Verdict,
};

pub use self::request::{NamedRequest, Sighting};
use super::shared_identity::Polls;

/// Counts each name once, and lists the first `limit`. A process that has disappeared within `wait`
/// may have crashed on the change.
pub fn combine(
    requests: impl IntoIterator<Item = NamedRequest>,
    limit: usize,
    wait: Duration,
) -> NamedWatchers {
    let mut loops = BTreeMap::<u64, Vec<NamedRequest>>::new();
    for request in requests {
        loops.entry(request.identity_hash).or_default().push(request);
    }
    let of_loop = |requests| worst_of(&latest_of_each_process(requests), wait);
    let mut loops: Vec<_> = loops.into_values().filter_map(of_loop).collect();
    // A loop that has ended speaks for its watcher only if no other is left.
    loops.sort_by_cached_key(|(has_ended, request)| {
        (request.watcher.name.clone(), request.watcher.user.clone(), *has_ended, request.severity())
    });
    let mut names: Vec<NamedRequest> = loops.into_iter().map(|(_, request)| request).collect();
    names.dedup_by(|a, b| a.watcher.name == b.watcher.name && a.watcher.user == b.watcher.user);
    // A long queue must not displace the holder of the lock from the list.
    names.sort_by_key(|it| (it.watcher.state, it.watcher.lock != Some(LockState::Holding)));
    let mut named = NamedWatchers::default();
    for NamedRequest { watcher, is_stopped, .. } in names {
        match watcher.state {
            _ if is_stopped => {}
            Verdict::Rejected => named.rejected += 1,
            Verdict::Pending => named.pending += 1,
            Verdict::Applied => named.applied += 1,
        }
        let list = if is_stopped { &mut named.stopped } else { &mut named.watchers };
        if list.len() < limit {
            list.push(watcher);
        }
    }
    named
}

/// Selects among the requests of one loop.
fn latest_of_each_process(requests: Vec<NamedRequest>) -> Vec<NamedRequest> {
    let (mut processes, mut unknown) = (BTreeMap::<u64, NamedRequest>::new(), Vec::new());
    for request in requests {
        let Some((id, _)) = request.process else {
            unknown.push(request);
            continue;
        };
        let latest = processes.entry(id).or_insert_with(|| request.clone());
        let known_seconds = latest.known_seconds.max(request.known_seconds);
        if request.process > latest.process {
            *latest = request;
        }
        latest.known_seconds = known_seconds;
    }
    processes.into_values().chain(latest_of_each_poller(unknown)).collect()
}

/// Selects among the requests of one loop that name no process.
fn latest_of_each_poller(requests: Vec<NamedRequest>) -> Vec<NamedRequest> {
    let (mut stops, polls): (Vec<_>, Vec<_>) = requests.into_iter().partition(|it| it.is_stopped);
    let mut polls = without_superseded(polls);
    let is_closed = |poll: &NamedRequest| poll.watcher.absence == Some(AbsenceKind::Closed);
    let count = polls.len();
    stops.sort_by(|a, b| b.age_seconds.total_cmp(&a.age_seconds));
    if let Some(stop) = stops.last() {
        // A client that exits closes its poll, unless it is between two of them.
        let precedes = |poll: &NamedRequest| poll.age_seconds > stop.age_seconds;
        polls.retain(|poll| !(is_closed(poll) && precedes(poll)));
        let paused =
            polls.iter().rposition(|it| it.watcher.absent_seconds.is_some() && precedes(it));
        if let Some(index) = paused.filter(|_| polls.len() == count) {
            polls.remove(index);
        }
    }
    // An earlier poll may be one that the same client has abandoned without the member's knowledge,
    // so it holds up the change only for as long as it counts.
    let latest = polls.pop();
    polls.retain(|other| other.watcher.is_there());
    polls.extend(latest.or(stops.pop()));
    polls
}

/// Removes the polls of one loop that a later poll of the same client has followed. The latest poll comes
/// last.
fn without_superseded(mut polls: Vec<NamedRequest>) -> Vec<NamedRequest> {
    let later = |a: usize, b: usize| if polls[b].supersedes(&polls[a]) { b } else { a };
    let Some(index) = (0..polls.len()).reduce(later) else { return polls };
    let mut latest_by_origin = BTreeMap::new();
    if has_namesakes(&polls, polls[index].origin) {
        for (position, poll) in polls.iter().enumerate().filter(|(_, it)| it.origin.is_some()) {
            let latest = latest_by_origin.entry(poll.origin).or_insert(position);
            *latest = later(*latest, position);
        }
        latest_by_origin.remove(&polls[index].origin);
    }
    let is_current = |(position, poll): &(usize, &NamedRequest)| {
        let latest = latest_by_origin.get(&poll.origin).copied().unwrap_or(index);
        *position != index && (*position == latest || polls[latest].overlaps(poll))
    };
    let others = polls.iter().enumerate().filter(is_current);
    let mut current: Vec<_> = others.map(|(_, poll)| poll.clone()).collect();
    current.push(polls.swap_remove(index));
    current
}

/// Whether the polls of one loop cannot all have come from the poller at `origin`.
fn has_namesakes(polls: &[NamedRequest], origin: Option<u64>) -> bool {
    let (own, others): (Vec<_>, Vec<_>) = polls.iter().partition(|poll| poll.origin == origin);
    // The total also covers the polls that a member has replaced with later ones.
    let mut total = Polls::default();
    for part in polls.iter().filter_map(|poll| poll.polls) {
        total.add(part);
    }
    polls.iter().any(|poll| poll.is_name_shared)
        || total.are_of_several_clients()
        || others.iter().any(|other| own.iter().any(|poll| poll.overlaps(other)))
}

/// Returns whether all processes of one loop have left, and the request that speaks for them.
fn worst_of(processes: &[NamedRequest], wait: Duration) -> Option<(bool, NamedRequest)> {
    // Returns the age of the youngest of some processes that has more to say than that it exists.
    let youngest = |is_included: fn(&NamedRequest) -> bool| {
        let decided = processes.iter().filter(|it| it.has_verdict() || it.is_stopped);
        decided.filter(|it| is_included(it)).map(process_age).reduce(f64::min)
    };
    let (of_all, of_identified) = (youngest(|_| true), youngest(|it| it.process.is_some()));
    let has_confirmation = processes.iter().any(|it| it.watcher.state == Verdict::Applied);
    let is_replaced = |request: &NamedRequest| {
        let successor = if request.process.is_some() { of_all } else { of_identified };
        successor.zip(request.watcher.absent_seconds).is_some_and(|(age, absent)| age < absent)
    };
    let has_left = |request: &NamedRequest| {
        let Some(absent) = request.watcher.absent_seconds else { return request.is_stopped };
        // The rejection of a process that exits and restarts stands until the next verdict.
        let is_forgotten = !request.watcher.is_there()
            && absent > wait.as_secs_f64()
            && (request.watcher.state != Verdict::Rejected || has_confirmation);
        request.is_stopped || request.watcher.had_applied || is_replaced(request) || is_forgotten
    };
    let killed = processes.iter().filter(|request| {
        let has_waited = request.watcher.lock == Some(LockState::Waiting);
        request.process.is_some() && !request.is_stopped && !has_waited && is_replaced(request)
    });
    let killed_seconds = killed.map(NamedRequest::absent_seconds).reduce(f64::min);
    let (left, remaining): (Vec<_>, Vec<_>) = processes.iter().partition(|it| has_left(it));
    let in_queue = remaining.iter().map(|request| &request.watcher).max_by_key(|it| it.lock);
    let (lock, queue) = in_queue.map_or_default(|it| (it.lock, it.queue.clone()));
    let last_to_leave =
        left.into_iter().min_by(|a, b| a.absent_seconds().total_cmp(&b.absent_seconds()));
    let has_ended = remaining.is_empty();
    let mut worst = remaining.into_iter().min_by_key(|it| it.severity()).or(last_to_leave)?.clone();
    worst.watcher = NamedWatcher { lock, queue, killed_seconds, ..worst.watcher };
    Some((has_ended, worst))
}

/// Returns for how long the process of a request is known to have existed.
fn process_age(request: &NamedRequest) -> f64 {
    if request.process.is_some() { request.known_seconds } else { request.age_seconds }
}

#[cfg(test)]
mod tests;
