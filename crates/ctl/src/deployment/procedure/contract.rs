//! The steps that a deployment's procedure orders, and the events with which they end.

use std::{ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use callboard_client::{
    error::CommandError,
    rpc::api::callboardpb::{TrialResponse, update_trial_request::Action},
};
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
    /// The longest time without progress.
    pub timeout: Duration,
    /// Whether the change is on trial, so that a failure undoes it.
    pub reverts: bool,
    /// How long the trial stays open after the last confirmation.
    pub bake: Duration,
}

/// What to do next.
#[derive(Debug)]
pub enum Step {
    /// Request the report about the current state. With `is_brief`, do not wait for a member that is
    /// slow. [`Event::Surveyed`] follows.
    Survey {
        is_brief: bool,
    },
    /// Compare the store with the wanted values, and list the trials. With `rewrites`, keys that all have
    /// those values are to be written again. [`Event::Planned`] follows.
    Plan {
        rewrites: bool,
    },
    /// Show the plan, and let the user confirm it. [`Event::Reviewed`] follows.
    Review,
    /// Write the plan, unless a key has changed since it was made. [`Event::Written`] follows.
    Write,
    /// Like `Write`, but open the plan's trial, and renew it from now on. With `is_final`, the trial only
    /// replaces others. [`Event::Trial`] follows.
    Open {
        is_final: bool,
    },
    /// Tell the user that the change has been written in this revision. [`Event::Announced`] follows.
    Announce(i64),
    /// Request the report about the change. [`Event::Reported`] follows.
    Report(ReportQuery),
    /// Read the keys of the plan. [`Event::Inspected`] follows.
    Inspect,
    /// Accept or revert the trial. [`Event::Trial`] follows.
    End(Action),
    Finish(Result<(), CommandError>),
}

/// The parameters of a report about a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportQuery {
    pub revision: i64,
    /// The revision before the change. `None` if the keys were already in that state.
    pub changed_after: Option<i64>,
    /// The time since the write.
    pub waited: Duration,
}

/// The result of a [`Step`].
#[derive(Debug)]
pub enum Event {
    /// `None` if the report was not awaited.
    Surveyed(Result<Option<Report>, CommandError>),
    Planned(Result<Plan, CommandError>),
    /// Whether the user was prompted.
    Reviewed(Result<bool, CommandError>),
    /// The revisions of the change. The range is empty if the write may have changed nothing.
    Written(Result<RangeInclusive<i64>, CommandError>),
    Trial(Result<TrialResponse, CommandError>),
    Announced,
    Reported(Result<Report, CommandError>),
    Inspected(Result<Inspection, CommandError>),
}

/// The part of `/watchers` that a deployment needs.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Report {
    pub revision: i64,
    pub named: NamedWatchers,
    pub unavailable: Vec<Unavailable>,
}

impl Report {
    /// Returns the members that have not responded.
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
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub kind: PlanKind,
    /// The revision of the store at the job's start, if the keys may have been read much later.
    pub started: Option<i64>,
    /// The changes to the keys of `changed` since then, without those that have been reverted.
    pub later_changes: Vec<(Bytes, i64)>,
    /// The revisions of the store before the keys were read, and afterward.
    pub began: i64,
    pub revision: i64,
    /// The keys that it changes, with their mod revisions.
    pub changed: Vec<(Bytes, i64)>,
    /// Whether the cluster can hold trials.
    pub has_trials: bool,
    /// The revisions of the open trials that it replaces.
    pub replaced: Vec<i64>,
    /// The revisions in which the cluster has reverted a trial, since the job's start.
    pub reverts: Vec<i64>,
}

/// The state of a plan's keys.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    /// The revision of the store.
    pub revision: i64,
    /// The last revision in which one of the keys was written.
    pub newest: i64,
    /// The keys that lack the wanted value.
    pub differing: Vec<Bytes>,
    /// Whether all keys that the plan changes have the wanted values.
    pub has_change: bool,
    /// If a key has been given the wanted value since the plan was made, a revision that has it.
    pub written_at: Option<i64>,
    /// Whether the keys that the plan changes have not been written since it was made.
    pub is_untouched: bool,
}
