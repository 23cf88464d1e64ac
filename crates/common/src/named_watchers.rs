//! Watchers that have a name, and report whether they have applied a change. This is their part of
//! the JSON document of `/watchers`.
//!
//! Names and reasons are the clients' own text, so they must be escaped for display.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The maximum length of a name.
const NAME_BYTES_MAX: usize = 128;
/// Longer reasons are truncated.
pub const REASON_BYTES_MAX: usize = 512;
/// How long a member holds a `Confirm` call.
pub const CONFIRM_TIME: Duration = Duration::from_secs(10);
/// How long a watcher counts after it has closed its request, as it does to move to another member.
pub const ABSENCE_MAX: Duration = Duration::from_secs(10);
/// How long a watcher counts after a response, or after its member has stopped responding.
pub const RESPONSE_ABSENCE_MAX: Duration = Duration::from_mins(3);

/// A watcher's name is empty, too long or not printable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a watcher's name must be 1 to {NAME_BYTES_MAX} bytes of UTF-8 without control characters")]
pub struct InvalidWatcherName;

/// Returns a valid name without the whitespace around it.
pub fn parse_watcher_name(name: &str) -> Result<String, InvalidWatcherName> {
    let name = name.trim();
    let is_invalid = |c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER;
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(is_invalid);
    is_valid.then(|| name.to_owned()).ok_or(InvalidWatcherName)
}

/// Returns the part of a reason that is kept, which is never empty.
pub fn shortened_reason(reason: &str) -> String {
    match reason.trim() {
        "" => "no reason given".to_owned(),
        reason => reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned(),
    }
}

/// What a named watcher has done with the state of its keys. The worst comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// It has seen the state, and keeps an earlier one.
    Rejected,
    /// It has neither confirmed nor rejected the state, or has disappeared after confirming it.
    #[default]
    Pending,
    Applied,
}

impl Verdict {
    pub const ALL: [Verdict; 3] = [Verdict::Rejected, Verdict::Pending, Verdict::Applied];

    /// Returns the name in JSON documents and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Rejected => "rejected",
            Verdict::Pending => "pending",
            Verdict::Applied => "applied",
        }
    }
}

/// A watcher's part in a rolling restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockState {
    Waiting,
    Holding,
}

/// A watcher's position in the queue of its rolling lock. The keys are shown as text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePlace {
    /// The name of the lock.
    pub lock: String,
    /// The watcher's own key. Empty until it has one.
    pub key: String,
    /// The key that it waits for. Empty if there is none.
    pub ahead: String,
    /// Whether that key records an instance that has rejected the change, or has vanished while trying it.
    pub is_held_back: bool,
}

/// Why a watcher has no open request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AbsenceKind {
    /// The client has closed its request.
    Closed,
    /// It has its response, and has not polled again.
    BetweenPolls,
    /// Its member does not respond or has restarted, and it has not been seen since.
    MemberUnavailable,
}

/// A watcher with a name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NamedWatcher {
    pub name: String,
    /// The user to whom the name belongs. Empty if there is none.
    pub user: String,
    /// The member that has heard from it last.
    pub member: String,
    pub state: Verdict,
    /// Why it rejects the state or, if it is pending, has rejected an earlier one.
    pub reason: Option<String>,
    /// If it rejects the state, the last revision that it has confirmed to this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_revision: Option<u64>,
    /// The time for which no request has been open.
    pub absent_seconds: Option<f64>,
    /// Why no request is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absence: Option<AbsenceKind>,
    /// The time since an earlier process with this name has vanished without notice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed_seconds: Option<f64>,
    /// Whether it is acting on a change, which may be later than the one in question, or its health
    /// check is overdue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
    /// How often its process has become unhealthy after a confirmation.
    pub failed_checks: u64,
    /// Why it is pending, if it has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_reason: Option<String>,
    /// Whether it holds its rolling lock or waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<LockState>,
    /// Its position in the queue of that lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<Box<QueuePlace>>,
    /// Whether it has confirmed the state, and is pending only because it has disappeared since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_applied: bool,
}

impl NamedWatcher {
    /// Whether it has no open request, but has not closed one either.
    pub fn is_expected(&self) -> bool {
        self.absence.is_some_and(|kind| kind != AbsenceKind::Closed)
    }

    /// Returns for how long it counts without a request.
    pub fn absence_max(&self) -> Duration {
        if self.is_expected() { RESPONSE_ABSENCE_MAX } else { ABSENCE_MAX }
    }

    /// Whether it is running, for all that is known.
    pub fn is_there(&self) -> bool {
        self.absent_seconds.is_none_or(|seconds| seconds < self.absence_max().as_secs_f64())
    }
}

/// The named watchers of all members. Each name counts once.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NamedWatchers {
    pub applied: usize,
    pub pending: usize,
    pub rejected: usize,
    /// Up to `limit` of them, by state and name. In each state, the holders of locks come first.
    pub watchers: Vec<NamedWatcher>,
    /// Up to `limit` of those that have been stopped. They are not counted.
    pub stopped: Vec<NamedWatcher>,
    /// The members that have not responded, and may have watchers that are not listed.
    pub unknown_members: Vec<String>,
    /// The time since a member has last restarted, if that was within three minutes.
    pub restarted_seconds: Option<f64>,
}

impl NamedWatchers {
    /// Returns the number of names.
    pub fn total(&self) -> usize {
        self.applied + self.pending + self.rejected
    }
}
