//! Decides what a host may get, without I/O.

use std::time::Duration;

use callboard_client::error::CommandError;
use callboard_common::replica::is_replica;

use crate::{
    setup::{
        console::listed,
        member_files::is_generated,
        names::MemberAddress,
        options::is_for_bootstrap,
        protocol::{Action, DataIds, Plan, ServiceState, StoredData},
    },
    types::Version,
};

/// What `setup restart` restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    Service,
    Host,
}

/// What a command may do on the hosts, and what it needs from them.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Policy {
    pub is_dry_run: bool,
    pub is_certificates_only: bool,
    /// Whether a host gets more than its TLS files only if it cannot use them otherwise.
    pub prefers_certificates_only: bool,
    /// What is restarted even if no change needs that.
    pub restart: Option<Restart>,
    pub overwrite: bool,
    pub allow_downtime: bool,
    pub wait: Duration,
    /// The TLS files that every member must use for the command to have its effect.
    pub required_files: Vec<&'static str>,
    /// The members to update. Empty selects all.
    pub only: Vec<String>,
}

impl Policy {
    pub fn selects(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|it| it == name)
    }

    /// Restricts an action to what the flags allow.
    pub(super) fn restrict(&self, action: Action, plan: &Plan) -> Result<Action, CommandError> {
        let lacks_lists = plan.restart_for.iter().any(|name| name.ends_with("-crl-file"));
        let wants_certificates =
            self.is_certificates_only || (self.prefers_certificates_only && !lacks_lists);
        if wants_certificates && certificates_fit(plan) {
            return Ok(Action::Certificates);
        }
        if self.is_certificates_only {
            let message = "the host needs `callboard setup apply` without --certificates-only";
            return Err(CommandError::failure(message));
        }
        if !plan.overridden.is_empty() && !self.overwrite {
            let message = format!("the service has other values for {}", listed(&plan.overridden));
            return Err(CommandError::failure(message)
                .with_hint("remove them from /etc/default/callboard, or pass --overwrite"));
        }
        Ok(action)
    }
}

/// A member's status in the cluster, as far as a quorum confirms it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The cluster has never run.
    Founder,
    /// A quorum lists the member under these IDs.
    Listed { ids: DataIds, has_started: bool },
    /// The cluster has run, but no quorum responds.
    Unconfirmed,
}

/// Returns what brings a host up to date. The caller checks that the cluster can spare a restart.
pub(super) fn choose_action(
    member: &MemberAddress,
    standing: Standing,
    plan: &Plan,
) -> Result<Action, CommandError> {
    if let Standing::Listed { ids, has_started } = standing {
        check_data(member, ids, has_started, plan)?;
    }
    let action = match plan.service {
        // A member that was stopped for a recovery could revive the former cluster.
        ServiceState::Stopped if standing == Standing::Unconfirmed => Action::Reload,
        ServiceState::Stopped | ServiceState::Failed => Action::Start,
        _ if !plan.is_installed || !plan.restart_for.is_empty() => Action::Start,
        // A process that is starting reloads only its TLS files.
        ServiceState::Starting if plan.changes.len() > plan.changed_tls_files.len() => {
            Action::Start
        }
        ServiceState::Starting | ServiceState::Active => Action::Reload,
    };
    if plan.has_force_new_cluster {
        return Err(CommandError::failure(
            "force-new-cluster is set, so a restart would remove all other members",
        )
        .with_hint("remove the option from /etc/default/callboard or callboard.toml"));
    }
    Ok(action)
}

/// Fails unless the host has the data of the listed member, or may start without data.
fn check_data(
    member: &MemberAddress,
    ids: DataIds,
    has_started: bool,
    plan: &Plan,
) -> Result<(), CommandError> {
    let MemberAddress { name, host } = member;
    let flag = if is_replica(ids.member, true) { " --replica" } else { "" };
    match plan.data {
        StoredData::Of(found) if found == ids => Ok(()),
        StoredData::Empty | StoredData::Unreadable if has_started && plan.has_auto_rejoin => Ok(()),
        StoredData::Empty if !has_started => Ok(()),
        StoredData::Empty | StoredData::Unreadable if has_started => {
            Err(CommandError::failure("the member's data is missing or corrupt").with_hint(format!(
                "to replace the member, run `callboard member remove {name}` and `callboard setup member {name}={host}{flag}`"
            )))
        }
        _ => Err(CommandError::failure("the host has the data of a former member")
            .with_hint("if the running cluster is not the one to keep, follow recovery.md on this host")
            .with_hint(format!("otherwise, to move it aside, run as root on the host: {}", plan.set_aside))),
    }
}

/// Fails if a package's `release` is older than the cluster version, whose data it cannot read.
pub(super) fn check_cluster_version(
    release: &str,
    cluster_version: Option<Version>,
) -> Result<(), CommandError> {
    match Version::parse(release).zip(cluster_version) {
        Some((found, needed @ Version(major, minor, _))) if found < needed => {
            Err(CommandError::failure(format!(
                "the package has Callboard {release}, which cannot read data of the cluster \
                 version {major}.{minor}"
            ))
            .with_hint(format!(
                "use {needed} or later; only a backup from an earlier cluster version leads back"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns whether the new certificates work with the configuration that the host has now.
pub(super) fn certificates_fit(plan: &Plan) -> bool {
    let addresses = ["advertise-client-urls", "initial-advertise-peer-urls"];
    plan.is_installed && !addresses.iter().any(|option| plan.restart_for.contains(*option))
}

/// Returns whether a plan changes an option or a file of the user, which a running member would
/// notice.
pub(super) fn changes_options(plan: &Plan) -> bool {
    !plan.is_installed
        || plan.changed_names().any(|name| !is_for_bootstrap(name) && !is_generated(name))
}

/// Fails unless a quorum of the `voters` remains without one of them. Of the others, some are
/// `unready`, and the hosts of the `unreachable` ones have not responded, for the given reasons.
pub(super) fn check_quorum(
    voters: usize,
    unready: &[String],
    unreachable: &[(String, String)],
) -> Result<(), CommandError> {
    if 2 * (voters - 1 - unready.len() - unreachable.len()) > voters {
        return Ok(());
    }
    if !unreachable.is_empty() {
        let names = listed(unreachable.iter().map(|(name, _)| name));
        let error = CommandError::failure(format!(
            "not restarted, because the state of {names} is unknown"
        ));
        return Err(unreachable.iter().fold(error, |error, (_, reason)| error.with_hint(reason)));
    }
    Err(CommandError::failure("a restart would lose the quorum").with_hint(match unready {
        [] => "with fewer than three voters, every restart does; pass --allow-downtime".to_owned(),
        names => format!("first repair {}, or pass --allow-downtime", listed(names)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_with_the_right_data_is_started() {
        use {Action::*, ServiceState::*, Standing::*, StoredData::*};
        let ids = DataIds { cluster: 1, member: 1 };
        let [started, added] = [true, false].map(|has_started| Listed { ids, has_started });
        let member = MemberAddress::parse("n1=a").unwrap();
        for (standing, service, data, expected) in [
            (Founder, Stopped, Empty, Some(Start)),
            (Founder, Starting, Empty, Some(Reload)),
            (added, Stopped, Empty, Some(Start)),
            (added, Failed, Unreadable, None),
            (added, Stopped, Of(DataIds { member: 2, ..ids }), None),
            (started, Active, Of(DataIds { cluster: 2, ..ids }), None),
            (started, Stopped, Empty, None),
            (started, Stopped, Of(ids), Some(Start)),
            (started, Active, Of(ids), Some(Reload)),
            (Unconfirmed, Stopped, Of(ids), Some(Reload)),
            (Unconfirmed, Stopped, Empty, Some(Reload)),
            (Unconfirmed, Failed, Of(ids), Some(Start)),
        ] {
            let plan = Plan { service, data, is_installed: true, ..Plan::default() };
            assert_eq!(
                choose_action(&member, standing, &plan).ok(),
                expected,
                "{standing:?} {plan:?}"
            );
            assert!(
                choose_action(&member, standing, &Plan { has_force_new_cluster: true, ..plan })
                    .is_err()
            );
        }
    }

    #[test]
    fn a_package_must_know_the_cluster_version() {
        for (release, cluster_version, is_accepted) in [
            ("0.10.0", Some(Version(0, 11, 0)), false),
            ("0.10.9", Some(Version(0, 11, 0)), false),
            ("0.10.0", Some(Version(0, 10, 0)), true),
            ("1.0.0", Some(Version(0, 11, 0)), true),
            ("0.10.0", None, true),
        ] {
            let result = check_cluster_version(release, cluster_version);
            assert_eq!(result.is_ok(), is_accepted, "{release} {cluster_version:?}");
        }
    }

    #[test]
    fn a_restart_needs_a_quorum_of_the_others() {
        for (voters, unready, is_safe) in [
            (1, 0, false),
            (2, 0, false),
            (3, 0, true),
            (3, 1, false),
            (4, 1, false),
            (5, 1, true),
            (5, 2, false),
        ] {
            assert_eq!(check_quorum(voters, &vec![String::new(); unready], &[]).is_ok(), is_safe);
            let unreachable = vec![("n2".to_owned(), "Connection refused".to_owned()); unready];
            let error = check_quorum(voters, &[], &unreachable).err().and_then(|it| it.explanation);
            assert_eq!(error.is_none(), is_safe);
            if let Some(text) = error.filter(|_| unready > 0) {
                assert!(
                    text.contains("Connection refused") && !text.contains("downtime"),
                    "{text}"
                );
            }
        }
    }
}
