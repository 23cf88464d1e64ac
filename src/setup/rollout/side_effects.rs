//! Checks what a command does to the hosts besides its purpose, before it begins.

use std::io::{self, IsTerminal as _};

use callboard_client::{error::CommandError, input::ask_yes_or_no};

use super::{
    decision::{Policy, changes_options, choose_action},
    inspection::Inspections,
};
use crate::setup::{
    console::{Console, listed},
    member_files::is_generated,
    options::is_for_bootstrap,
    protocol::{Action, Plan},
};

/// Warns of the other changes that the hosts will get. Fails if the user declines them on a terminal.
pub(super) fn announce(
    policy: &Policy,
    inspections: &Inspections,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    if policy.required_files.is_empty() {
        return Ok(()); // `setup apply` is meant to change everything
    }
    let hosts = inspections.iter().filter_map(|(_, host)| host.as_ref().ok());
    let lines = hosts.filter_map(|host| {
        let action = choose_action(&host.member, host.standing, &host.plan).ok()?;
        let effects = describe(policy.restrict(action, &host.plan).ok()?, &host.plan)?;
        Some(format!("  {}: {effects}", host.member.name))
    });
    let lines: Vec<String> = lines.collect();
    if lines.is_empty() {
        return Ok(());
    }
    console.print("Warning: this command also applies pending changes, as `setup apply` would:");
    console.print_all(lines);
    // A command that prefers the certificates alone cannot have its effect without these changes.
    let is_optional = !policy.prefers_certificates_only;
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    if is_optional && is_interactive && !ask_yes_or_no("Apply them too?")? {
        return Err(CommandError::failure("the hosts do not have the revocation yet")
            .with_hint("to install only that, run `callboard setup apply --certificates-only`"));
    }
    Ok(())
}

/// Fails if a restart would also install options, which may be someone else's unfinished edit.
pub(super) fn check_restart(
    policy: &Policy,
    inspections: &Inspections,
) -> Result<(), CommandError> {
    let hosts = inspections.iter().filter_map(|(_, host)| host.as_ref().ok());
    let mut pending = hosts.filter(|host| changes_options(&host.plan)).peekable();
    if policy.restart.is_none() || pending.peek().is_none() {
        return Ok(());
    }
    let error = CommandError::failure("nothing was restarted, because `setup apply` is pending");
    let error = pending.fold(error, |error, host| {
        let effects = describe(Action::Reload, &host.plan).unwrap_or_default();
        error.with_hint(format!("{}: it {effects}", host.member.name))
    });
    Err(error.with_hint("run `callboard setup apply` first, or undo the change"))
}

/// Describes the effects of an action other than new TLS files, if it has any.
fn describe(action: Action, plan: &Plan) -> Option<String> {
    if action == Action::Certificates {
        return None;
    }
    if !plan.is_installed {
        return Some("installs the member".to_owned());
    }
    let is_noticed = |name: &&str| !is_for_bootstrap(name) && !is_generated(name);
    let changed = listed(plan.changed_names().filter(is_noticed));
    let mut effects = Vec::new();
    if !changed.is_empty() {
        effects.push(format!("changes {changed}"));
    }
    if action == Action::Start {
        let verb = if plan.service.is_running() { "restarts" } else { "starts" };
        effects.push(format!("{verb} the member"));
    }
    (!effects.is_empty()).then(|| effects.join(", and "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::protocol::ServiceState::{Active, Stopped};

    #[test]
    fn only_what_a_revocation_does_not_need_is_described() {
        use Action::{Certificates, Reload, Start};
        let needed = ["client.crl: new", "initial-cluster: a -> b"];
        for (action, service, other, expected) in [
            (Reload, Active, None, None),
            (Certificates, Active, Some("cors: a -> b"), None),
            (Reload, Active, Some("log-level: a -> b"), Some("changes log-level")),
            (Start, Active, Some("cors: a -> b"), Some("changes cors, and restarts the member")),
            (Start, Stopped, None, Some("starts the member")),
        ] {
            let changes = needed.into_iter().chain(other).map(str::to_owned).collect();
            let plan = Plan { service, changes, is_installed: true, ..Plan::default() };
            assert_eq!(describe(action, &plan).as_deref(), expected);
        }
    }
}
