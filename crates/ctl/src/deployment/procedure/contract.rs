//! The steps that a deployment's procedure orders, and the events with which they end.

use std::{ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use callboard_client::error::CommandError;
use callboard_common::{activity::Unavailable, named_watchers::NamedWatchers};
use serde::Deserialize;

/// The watchers that must apply a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppliedBy {
    /// That many watchers, whichever they are.
    Count(usize),
    /// Those that are there at the write and do not leave, and at least one.
    All,
}

/// What the user has asked for.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    pub applied_by: AppliedBy,
    pub timeout: Duration,
    /// Whether a failure undoes the change.
    pub reverts: bool,
}

/// What to do next.
#[derive(Debug)]
pub enum Step {
    /// Request the report of the watchers. [`Event::Reported`] follows.
    Report(ReportQuery),
    /// Compare the store with the wanted values. With `rewrites`, keys that all have those values are
    /// to be written again. [`Event::Planned`] follows.
    Plan {
        rewrites: bool,
    },
    /// Show the plan, and let the user confirm it. [`Event::Reviewed`] follows.
    Review,
    /// Write the plan, unless a key has changed since it was made. [`Event::Written`] follows.
    Write,
    /// Tell the user that the change has been written in this revision. [`Event::Announced`] follows.
    Announce(i64),
    /// Read the keys of the plan. [`Event::Inspected`] follows.
    Inspect,
    /// Restore the previous values, unless a key has changed since it was inspected.
    /// [`Event::Undone`] follows.
    Undo,
    Finish(Result<(), CommandError>),
}

/// The parameters of a report. The default is about the current state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportQuery {
    pub revision: Option<i64>,
    /// The revision before the change in question.
    pub changed_after: Option<i64>,
    /// The time since the write.
    pub waited: Option<Duration>,
}

/// The result of a [`Step`].
#[derive(Debug)]
pub enum Event {
    Reported(Result<Report, CommandError>),
    Planned(Result<Plan, CommandError>),
    /// Whether the user was prompted.
    Reviewed(Result<bool, CommandError>),
    /// The revisions of the change. The range is empty if the write may have changed nothing.
    Written(Result<RangeInclusive<i64>, CommandError>),
    Announced,
    Inspected(Result<Inspection, CommandError>),
    /// The new revision, or `None` if a key had changed.
    Undone(Result<Option<i64>, CommandError>),
}

/// The part of `/watchers` that a deployment needs. The response of a member before 0.8.0 does not
/// match it, so the client tries the next endpoint.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Report {
    pub revision: i64,
    pub named: NamedWatchers,
    pub unavailable: Vec<Unavailable>,
}

impl Report {
    /// Returns the members whose watchers are missing. A watcher repeats its verdict, so a restart
    /// loses none.
    pub fn missing_members(&self) -> Vec<Unavailable> {
        self.unavailable.iter().filter(|member| !member.has_restarted()).cloned().collect()
    }
}

/// What a plan would write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlanKind {
    /// The keys have the wanted values.
    #[default]
    Nothing,
    /// The values that the keys have, so that a watcher tries them again.
    Rewrite,
    /// A change in one revision.
    Atomic,
    /// A change in several revisions.
    Split,
}

/// The result of comparing the store with the wanted values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Plan {
    pub kind: PlanKind,
    /// The revision of the store.
    pub revision: i64,
    /// The last revision in which one of the keys was written.
    pub newest: i64,
}

/// The state of a plan's keys.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    /// The revision of the store.
    pub revision: i64,
    /// The last revision in which one of the keys was written.
    pub newest: i64,
    /// The same, but only of the keys that the plan changes.
    pub newest_changed: i64,
    /// The keys that lack the wanted value.
    pub differing: Vec<Bytes>,
    /// Those of them that the plan changes.
    pub overwritten: Vec<Bytes>,
    /// If a key has been given the wanted value since the plan was made, a revision that has it.
    pub written_at: Option<i64>,
    /// Whether the keys that the plan changes have not been written since it was made.
    pub is_untouched: bool,
    /// Whether they have their previous values.
    pub is_restored: bool,
}
