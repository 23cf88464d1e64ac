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
/// How long a running watcher may be without a request, between two polls or while it moves to
/// another member.
pub const ABSENCE_MAX: Duration = Duration::from_secs(10);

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
    /// The time for which no request has been open.
    pub absent_seconds: Option<f64>,
    /// Why it is pending, if it has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_reason: Option<String>,
    /// Whether it holds its rolling lock or waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<LockState>,
    /// Whether it has confirmed the state, and is pending only because it has disappeared since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_applied: bool,
    /// Its longest recent pause, if it polls periodically and is between two polls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_seconds: Option<f64>,
}

impl NamedWatcher {
    /// Returns for how many seconds it may be without a request although it is running.
    pub fn absent_seconds_max(&self) -> f64 {
        ABSENCE_MAX.as_secs_f64() + self.pause_seconds.unwrap_or(0.0)
    }
}

/// A member that is too old to know everything about its named watchers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutdatedMember {
    pub member: String,
    /// The first release that has what the member lacks.
    pub before: String,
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
    #[serde(default)]
    pub stopped: Vec<NamedWatcher>,
    /// `None` from members before 0.9.0.
    pub outdated: Option<Vec<OutdatedMember>>,
    /// The time since a member has last restarted, if that was within three minutes.
    pub restarted_seconds: Option<f64>,
}

impl NamedWatchers {
    /// Returns the number of names.
    pub fn total(&self) -> usize {
        self.applied + self.pending + self.rejected
    }
}
