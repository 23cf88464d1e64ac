//! Detects current and impending cluster problems, each with the commands that fix it. `doctor`
//! shows the details and `status` a summary.
//!
//! Each check is a function of the cluster state. No two checks report the same cause.
//!
//! The severity of a problem says how urgent it is, and decides the exit status of `doctor`. Only
//! problems that affect the cluster's health decide that of `status`, and `healthy` in `/cluster`.

mod adoption;
mod availability;
mod backup;
mod certificate_access;
mod certificate_defects;
mod cluster_version;
mod config_file;
mod connections;
mod events;
#[cfg(test)]
mod health_tests;
mod history;
mod launcher;
mod load;
pub mod mailbox_sizes;
mod members;
mod options;
mod orphans;
mod outdated_release;
pub mod overload;
#[cfg(test)]
mod overload_tests;
mod replicas;
mod security;
mod separate_stores;
mod services;
mod setup;
#[cfg(test)]
mod snapshot_tests;
mod storage;
mod survivors;
#[cfg(test)]
mod tests;
mod tracking;
mod v2_polls;
mod watchers;

use serde::Serialize;

pub use self::watchers::REJECTION_CHECK;
use self::{launcher::Launcher, options::Activation};
use crate::{
    cluster::{ClusterState, MemberState},
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    metric_names,
};

/// A current or impending problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// How urgent it is.
    pub severity: Severity,
    /// The name of the check, for scripts.
    pub check: &'static str,
    /// A one-line summary.
    pub message: String,
    /// The impact or the cause. May be empty.
    pub explanation: String,
    /// The steps that fix the problem, in order.
    pub steps: Vec<RepairStep>,
    /// For overload, the option whose limit the load reaches, or [`overload::LARGE_WRITES`].
    #[serde(skip)]
    pub limit: Option<String>,
    /// The kind of the endpoint's failure, if that is the problem.
    #[serde(skip)]
    pub endpoint_failure: Option<EndpointFailureKind>,
    /// Whether the problem makes the cluster unhealthy. Advice never does.
    #[serde(skip)]
    pub affects_health: bool,
}

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients are affected, or data is at risk.
    Error,
    /// Clients will be affected unless the problem is fixed.
    Warning,
    /// The cluster works but could be improved.
    Advice,
}

/// A command that fixes all or part of a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RepairStep {
    /// The members on whose hosts to run the command. If empty, it runs locally.
    pub on: Vec<String>,
    /// The command. A client command begins with `callboard `.
    pub command: String,
    /// Whether this is a client command, which needs the current command's endpoints and user.
    #[serde(skip)]
    pub is_client: bool,
}

/// The name of the check that reports a member which is receiving a snapshot.
pub const SNAPSHOT_CHECK: &str = "snapshot";

type Check = fn(&ClusterState) -> Vec<Problem>;

/// All checks. Those that explain the results of others come first.
const CHECKS: &[Check] = &[
    separate_stores::check,
    history::conflict,
    adoption::unfinished,
    outdated_release::check,
    availability::check,
    members::quorum,
    members::members_down,
    members::snapshot_transfers,
    members::never_started,
    members::reads,
    members::endpoints,
    members::peer_connections,
    members::lag,
    replicas::lag,
    orphans::check,
    members::learners,
    members::few_voters,
    members::versions,
    cluster_version::outdated,
    cluster_version::exposed_keys,
    members::clocks,
    storage::alarms,
    storage::quota,
    storage::memory,
    storage::compaction,
    storage::shortened_history,
    tracking::discards,
    storage::detached_directory,
    storage::full_disk,
    storage::slow_disk,
    storage::scrubbing,
    adoption::missing_backup,
    adoption::kept_etcd_files,
    adoption::kept_corrupt_files,
    backup::check,
    overload::full_mailboxes,
    overload::rejected_requests,
    config_file::check,
    mailbox_sizes::check,
    load::failed_proposals,
    load::leader_changes,
    load::open_files,
    load::audit_log,
    watchers::rejections,
    watchers::open_trials,
    v2_polls::rereads,
    services::dns_user,
    services::dns_address_limit,
    services::skipped_keys,
    security::certificates,
    security::rejected_certificates,
    certificate_defects::check,
    security::token_keys,
    security::authentication,
    certificate_access::check,
    security::plain_text,
    security::any_origin,
];

/// Returns all problems, the most urgent first.
pub fn find(state: &ClusterState) -> Vec<Problem> {
    let mut problems: Vec<Problem> = CHECKS.iter().flat_map(|check| check(state)).collect();
    separate_stores::withhold_other_advice(&mut problems);
    history::withhold_other_advice(&mut problems);
    adoption::withhold_other_advice(&mut problems);
    orphans::withhold_other_advice(state, &mut problems);
    problems.sort_by_key(|problem| (problem.severity, !problem.affects_health));
    problems
}

/// Whether only a second measurement can tell if a problem of the past persists.
pub fn needs_second_measurement(state: &ClusterState) -> bool {
    overload::has_rejections(state) || state.members.iter().any(storage::has_been_very_slow)
}

impl Problem {
    fn new(severity: Severity, check: &'static str, message: impl Into<String>) -> Problem {
        let (message, explanation) = (message.into(), String::new());
        let (steps, affects_health) = (Vec::new(), severity != Severity::Advice);
        Problem {
            severity,
            check,
            message,
            explanation,
            steps,
            limit: None,
            endpoint_failure: None,
            affects_health,
        }
    }

    fn caused_by(mut self, failure: Option<&EndpointFailure>) -> Problem {
        self.endpoint_failure = failure.map(|failure| failure.kind);
        self
    }

    fn because(mut self, explanation: impl Into<String>) -> Problem {
        self.explanation = explanation.into();
        self
    }

    /// Adds a client command, given without the program name.
    fn client(mut self, command: impl AsRef<str>) -> Problem {
        let command = format!("callboard {}", command.as_ref());
        self.steps.push(RepairStep { on: Vec::new(), command, is_client: true });
        self
    }

    /// Adds a command to run on the given members' hosts.
    fn on<'a>(
        mut self,
        members: impl IntoIterator<Item = &'a MemberState>,
        command: impl Into<String>,
    ) -> Problem {
        let on = members.into_iter().map(MemberState::label).collect();
        self.steps.push(RepairStep { on, command: command.into(), is_client: false });
        self
    }

    /// Adds the command that shows the members' logs, with these arguments for `journalctl`.
    fn log<'a>(
        self,
        members: impl IntoIterator<Item = &'a MemberState>,
        arguments: &str,
    ) -> Problem {
        self.on_each(members, |member| Launcher::of([member]).log(arguments))
    }

    /// Adds the commands that change an option on the given members.
    fn setting<'a>(
        self,
        members: impl IntoIterator<Item = &'a MemberState>,
        name: &str,
        value: impl std::fmt::Display,
    ) -> Problem {
        self.setting_by(members, (name, &value.to_string()), Activation::Restart)
    }

    /// Like [`setting`](Self::setting), with a choice of how a configuration file is applied.
    fn setting_by<'a>(
        self,
        members: impl IntoIterator<Item = &'a MemberState>,
        setting: (&str, &str),
        activation: Activation,
    ) -> Problem {
        let members: Vec<&MemberState> = members.into_iter().collect();
        if members.iter().any(|member| member.is_from_setup()) {
            return self.on([], setup::set_option(setting));
        }
        self.on_each(members, |member| options::change(member, setting, activation))
    }

    /// Adds each member's command. Members with the same command share a step.
    fn on_each<'a>(
        mut self,
        members: impl IntoIterator<Item = &'a MemberState>,
        command_of: impl Fn(&MemberState) -> String,
    ) -> Problem {
        let first = self.steps.len();
        for member in members {
            let command = command_of(member);
            match self.steps[first..].iter_mut().find(|step| step.command == command) {
                Some(step) => step.on.push(member.label()),
                None => self = self.on([member], command),
            }
        }
        self
    }
}

/// Returns the members that can become the leader, if only after a promotion.
fn potential_leaders(state: &ClusterState) -> impl Iterator<Item = &MemberState> {
    state.members.iter().filter(|member| !member.is_replica())
}

/// Returns `n1`, `n1 and n2` or `n1, n2 and n3`.
fn names(members: &[&MemberState]) -> String {
    let labels: Vec<String> = members.iter().map(|member| member.label()).collect();
    match labels.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => String::new(),
    }
}

/// Returns `1 member` or `2 members`.
fn count(number: usize, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// Returns how long a member has been running, in seconds.
fn uptime(state: &ClusterState, member: &MemberState) -> Option<f64> {
    let started = member.metrics.value(metric_names::PROCESS_START_TIME_SECONDS)?;
    Some((state.time as f64 - started).max(0.0))
}
