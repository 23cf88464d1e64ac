//! Decides what each named watcher has done with a change, from its requests on all members.
//!
//! A watcher can have several loops, each for other keys and with its own fingerprint. Only the
//! latest request of a loop counts, and a watcher has applied a change once all its loops have.

use std::collections::BTreeMap;

use callboard_common::named_watchers::{NamedWatcher, NamedWatchers, Verdict};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::watchers::{Entry, WatcherTable};
use crate::command::KeyRange;

/// Members compute their parts of a report at different moments, so ages that are closer than this
/// do not show which request came later.
const SKEW_SECONDS: f64 = 1.0;
const HIDDEN_REASON: &str =
    "the reason is hidden, because you may not read all keys of this watcher";

/// One request of a named watcher, and what it says about the change in question.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NamedRequest {
    fingerprint: u64,
    /// The time since the request began.
    age_seconds: f64,
    pub watcher: NamedWatcher,
    /// The keys whose values the reason may quote.
    pub quoted: Vec<KeyRange>,
}

impl NamedRequest {
    /// Describes an entry, if it has a name. `has_seen` says whether the state that the request names
    /// includes the change.
    pub fn new(entry: &Entry, has_seen: bool, now: Instant) -> Option<NamedRequest> {
        let Entry { watcher, ended } = entry;
        let confirmation = watcher.confirmation.as_ref()?;
        let state = match confirmation.rejection {
            _ if !has_seen => Verdict::Pending,
            Some(_) => Verdict::Rejected,
            None => Verdict::Applied,
        };
        Some(NamedRequest {
            fingerprint: watcher.fingerprint,
            age_seconds: (now - watcher.started).as_secs_f64(),
            watcher: NamedWatcher {
                name: confirmation.name.clone(),
                user: watcher.client.user.clone(),
                member: String::new(),
                state,
                reason: confirmation.rejection.clone(),
                absent_seconds: ended.map(|ended| (now - ended).as_secs_f64()),
                ..NamedWatcher::default()
            },
            quoted: Vec::new(),
        })
    }

    /// Hides the reason from a user who may not read all keys of the watcher.
    pub fn protect_reason(&mut self, may_read: impl Fn(&KeyRange) -> bool) {
        if !self.quoted.iter().all(may_read) {
            self.watcher.reason = Some(HIDDEN_REASON.to_owned());
        }
    }

    /// Whether this request counts instead of another one of the same loop.
    fn supersedes(&self, other: &NamedRequest) -> bool {
        let is_close = (self.age_seconds - other.age_seconds).abs() < SKEW_SECONDS;
        let rank = |request: &NamedRequest| {
            let NamedWatcher { state, absent_seconds, .. } = request.watcher;
            let is_open = absent_seconds.is_none();
            // If two programs use one name by mistake, neither hides the other's rejection.
            let is_rejecting = is_open && state == Verdict::Rejected;
            let progress = is_close.then_some((is_open, state != Verdict::Pending));
            (is_rejecting, progress, -request.age_seconds)
        };
        rank(self) > rank(other)
    }
}

/// Counts each name once, and lists the first `limit`.
pub fn combine(requests: impl IntoIterator<Item = NamedRequest>, limit: usize) -> NamedWatchers {
    let mut loops = BTreeMap::<u64, NamedRequest>::new();
    for request in requests {
        if loops.get(&request.fingerprint).is_none_or(|other| request.supersedes(other)) {
            loops.insert(request.fingerprint, request);
        }
    }
    let mut watchers: Vec<NamedWatcher> = loops.into_values().map(|it| it.watcher).collect();
    watchers.sort_by(|a, b| (&a.name, &a.user, a.state).cmp(&(&b.name, &b.user, b.state)));
    watchers.dedup_by(|a, b| a.name == b.name && a.user == b.user);
    watchers.sort_by_key(|watcher| watcher.state);
    let [rejected, pending, applied] =
        Verdict::ALL.map(|state| watchers.iter().filter(|it| it.state == state).count());
    watchers.truncate(limit);
    NamedWatchers { applied, pending, rejected, watchers, ..NamedWatchers::default() }
}

/// Counts the named watchers of this member for the metrics. This needs no history, because a change
/// ends a watcher's request.
pub fn count(table: &WatcherTable) -> NamedWatchers {
    let (now, mut requests) = (Instant::now(), Vec::new());
    if table.has_had_names() {
        table.for_each(|entry| requests.extend(NamedRequest::new(&entry, !entry.is_busy(), now)));
    }
    combine(requests, 0)
}

#[cfg(test)]
mod tests {
    use Verdict::{Applied, Pending, Rejected};

    use super::*;

    /// The user, the loop, the state, the age, and whether the request is open.
    type Request = (&'static str, u64, Verdict, f64, bool);

    fn states(requests: impl Iterator<Item = Request>) -> Vec<Verdict> {
        let requests = requests.map(|(user, fingerprint, state, age_seconds, is_open)| {
            let watcher = NamedWatcher {
                name: "web-1".to_owned(),
                user: user.to_owned(),
                member: String::new(),
                state,
                reason: None,
                absent_seconds: (!is_open).then_some(0.0),
                ..NamedWatcher::default()
            };
            NamedRequest { fingerprint, age_seconds, watcher, quoted: Vec::new() }
        });
        combine(requests, 10).watchers.iter().map(|watcher| watcher.state).collect()
    }

    #[test]
    fn the_latest_request_of_each_loop_counts() {
        let cases: [(&str, [Request; 2], &[Verdict]); 8] = [
            ("moved", [("", 1, Pending, 9.0, false), ("", 1, Applied, 2.0, true)], &[Applied]),
            ("skewed", [("", 1, Pending, 2.0, false), ("", 1, Applied, 2.3, false)], &[Applied]),
            ("restarted", [("", 1, Applied, 9.0, false), ("", 1, Pending, 2.0, false)], &[Pending]),
            ("recovered", [("", 1, Rejected, 2.0, false), ("", 1, Applied, 2.1, true)], &[Applied]),
            ("half open", [("", 1, Pending, 9.0, true), ("", 1, Applied, 2.0, true)], &[Applied]),
            ("twins", [("", 1, Rejected, 9.0, true), ("", 1, Applied, 2.0, true)], &[Rejected]),
            ("two loops", [("", 1, Pending, 9.0, false), ("", 2, Applied, 2.0, true)], &[Pending]),
            (
                "two users",
                [("ann", 1, Applied, 1.0, true), ("bob", 2, Rejected, 2.0, true)],
                &[Rejected, Applied],
            ),
        ];
        for (case, requests, expected) in cases {
            assert_eq!(states(requests.into_iter()), expected, "{case}");
            assert_eq!(states(requests.into_iter().rev()), expected, "{case}, reversed");
        }
    }
}
