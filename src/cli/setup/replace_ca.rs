//! `callboard setup replace-ca`: replaces one of the CAs in steps that keep the cluster serving.

use callboard_client::error::CommandError;

use super::{
    console::Console,
    directory::{ClusterDir, DirectoryArgs, ReplacementStep},
    member_files::Port,
    rollout::{Rollout, RolloutArgs},
};

/// Replace a CA and all of its certificates, without an outage
///
/// For the client CA, the command pauses so that you can give the applications their new files, and
/// --finish then retires the old CA. If the command fails, repeat it.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup replace-ca peer
  callboard setup replace-ca client
  callboard setup replace-ca client --finish")]
pub(super) struct ReplaceCaArgs {
    /// The CA to replace
    #[arg(ignore_case = true)]
    ca: Port,
    /// Retire the old client CA. Clients that do not have their new files lose their access
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    rollout: RolloutArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

pub(super) fn run(args: &ReplaceCaArgs, console: &mut Console<'_>) -> Result<(), CommandError> {
    use ReplacementStep::{Members, Retirement, Trust, Users};
    let mut dir = ClusterDir::find(&args.directory, console.environment)?;
    let (port, name) = (args.ca, args.ca.name());
    let first = dir.authority(port).replacement();
    if args.finish && first < Some(Users) {
        return Err(CommandError::failure(format!(
            "no replacement of the {name} CA is waiting to be finished"
        ))
        .with_hint("to begin or continue one, run the command without --finish"));
    }
    let mut rollout = Rollout::new(&args.rollout)?;
    rollout.policy.prefers_certificates_only = true;
    rollout.policy.required_files = port.file_names().to_vec();
    let is_paused = |step| step == Some(Users) && !args.finish;
    // Without ssh, the user's repetition of the command says that the hosts have the last step.
    if first.is_none() || (args.rollout.no_ssh && !is_paused(first)) {
        dir.authority_mut(port).advance_replacement()?;
    }
    while let Some(step) = dir.authority(port).replacement() {
        let title = match step {
            Trust => "Trusting both the old and the new CA.",
            Users => "Giving the users certificates from the new CA.",
            Members => "Giving the members certificates from the new CA.",
            Retirement => "Retiring the old CA.",
        };
        if step != Users || !args.finish {
            console.print(title);
            rollout.run(&mut dir, console)?;
        }
        if is_paused(Some(step)) {
            console.print(format!(
                "\nGive each application its directory from {}, and every other client the file {}.\n\
                 When all of them have loaded the new files, repeat this command with --finish.",
                dir.files.shown("users"),
                dir.files.shown("admin/ca.crt"),
            ));
            return Ok(());
        }
        if args.rollout.no_ssh {
            console.print("When all hosts have these files, and not before, repeat this command.");
            return Ok(());
        }
        dir.authority_mut(port).advance_replacement()?;
    }
    dir.save(console)?;
    console.print(format!("Replaced the {name} CA. Back up {} again.", dir.files.path.display()));
    Ok(())
}
