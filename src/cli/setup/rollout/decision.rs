//! Decides what happens on one host, without I/O.

use callboard_client::error::CommandError;
use callboard_common::replica::is_replica;

use crate::cli::setup::{
    console::listed,
    names::MemberAddress,
    protocol::{Action, DataIds, Plan, ServiceState, StoredData},
};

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
            .with_hint(format!("to move it aside, run as root on the host: {}", plan.set_aside))),
    }
}

/// Returns whether the new certificates work with the configuration that the host has now.
pub(super) fn certificates_fit(plan: &Plan) -> bool {
    let addresses = ["advertise-client-urls", "initial-advertise-peer-urls"];
    plan.is_installed && !addresses.iter().any(|option| plan.restart_for.contains(*option))
}

/// Fails unless a quorum of the `voters` remains without one of them, and without the `unready` others.
pub(super) fn check_quorum(voters: usize, unready: &[String]) -> Result<(), CommandError> {
    if 2 * (voters - 1 - unready.len()) > voters {
        return Ok(());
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
            assert_eq!(check_quorum(voters, &vec![String::new(); unready]).is_ok(), is_safe);
        }
    }
}
