//! `callboard setup replace-ca`: replaces one of the CAs in steps that keep the cluster serving.

use std::io::{self, IsTerminal as _};

use callboard_client::{error::CommandError, input::ask_yes_or_no};

use super::{
    console::{Console, listed},
    directory::{ClusterDir, DirectorySelector, ReplacementStep},
    logins,
    member_files::Port,
    rollout::{Rollout, RolloutOptions},
};

/// Begins or continues the replacement of a port's CA. `finishes` retires the old client CA.
pub fn replace_authority(
    directory: &DirectorySelector,
    options: RolloutOptions,
    port: Port,
    finishes: bool,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    use ReplacementStep::Users;
    let mut dir = ClusterDir::find(directory, console.environment)?;
    let name = port.name();
    if dir.is_taking_over() {
        return Err(CommandError::failure("the takeover of the cluster is unfinished")
            .with_hint("repeat `callboard setup take-over`"));
    }
    let first = dir.authority(port).replacement();
    if finishes && first < Some(Users) {
        return Err(CommandError::failure(format!(
            "no replacement of the {name} CA is waiting to be finished"
        ))
        .with_hint("to begin or continue one, run the command without --finish"));
    }
    if finishes && first == Some(Users) && warn_of_old_logins(&dir, console) {
        // A script proceeds, because the old CA's key may have leaked.
        let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
        if is_interactive && !ask_yes_or_no("Retire the old CA nevertheless?")? {
            return Err(CommandError::failure("nothing was changed"));
        }
    }
    let mut rollout = Rollout::new(options)?;
    // Without ssh, the user's repetition of the command says that the hosts have the last step.
    if first.is_none() || (rollout.hosts.is_none() && (finishes || first != Some(Users))) {
        dir.authority_mut(port).advance_replacement()?;
    }
    proceed(&mut dir, &mut rollout, port, finishes, console)?;
    match dir.authority(port).replacement() {
        None => console
            .print(format!("Replaced the {name} CA. Back up {} again.", dir.files.path.display())),
        Some(Users) => {
            // At the beginning, all users have the old CA.
            if first == Some(Users) {
                warn_of_old_logins(&dir, console);
            }
            console.print(format!(
                "\n{}\nWhen all of them have loaded the new files, repeat this command with --finish.",
                handover_instructions(&dir)
            ));
        }
        Some(_) => {
            console.print("When all hosts have these files, and not before, repeat this command.");
        }
    }
    Ok(())
}

/// Rolls out the steps of a replacement until it has ended, or the user has to act. `finishes` is
/// whether the applications have their new files.
pub(super) fn proceed(
    dir: &mut ClusterDir,
    rollout: &mut Rollout,
    port: Port,
    finishes: bool,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    use ReplacementStep::{Members, Retirement, Trust, Users};
    rollout.policy.prefers_certificates_only = true;
    rollout.policy.required_files = port.file_names().to_vec();
    while let Some(step) = dir.authority(port).replacement() {
        let title = match step {
            Trust => "Trusting both the old and the new CA.",
            Users => "Giving the users certificates from the new CA.",
            Members => "Giving the members certificates from the new CA.",
            Retirement => "Retiring the old CA.",
        };
        if step != Users || !finishes {
            console.print(title);
            rollout.run(dir, console)?;
        }
        if (step == Users && !finishes) || rollout.hosts.is_none() {
            return Ok(());
        }
        dir.authority_mut(port).advance_replacement()?;
    }
    dir.save(console)
}

/// Says which files the clients need before the old client CA is retired.
pub(super) fn handover_instructions(dir: &ClusterDir) -> String {
    format!(
        "Give each application its directory from {}, and every other client the file {}.",
        dir.files.shown("users"),
        dir.files.shown("admin/ca.crt"),
    )
}

/// Names the users that still log in with the old client CA. Returns whether there may be any.
fn warn_of_old_logins(dir: &ClusterDir, console: &mut Console<'_>) -> bool {
    let logins::OldLogins { users, silent_members } = logins::find(dir);
    if !users.is_empty() {
        let names = listed(users.iter().map(|name| name.escape_debug()));
        console.print(format!("Warning: these users still log in with the old CA: {names}."));
    }
    if !silent_members.is_empty() {
        let names = listed(&silent_members);
        console.print(format!(
            "Warning: the logins on {names} are unknown. They need a running member."
        ));
    }
    !users.is_empty() || !silent_members.is_empty()
}
