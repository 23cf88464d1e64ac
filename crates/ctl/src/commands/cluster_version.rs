//! `callboard cluster-version`: shows or raises the version whose rules all members follow.

use callboard_client::{
    context::Context,
    error::CommandError,
    output::responses::Confirmation,
    rpc::api::callboardpb::{GetClusterVersionRequest, RaiseClusterVersionRequest},
};

/// Show the cluster version, or raise it after an upgrade
#[derive(clap::Args, Debug)]
pub struct ClusterVersionArgs {
    #[command(subcommand)]
    command: ClusterVersionCommand,
}

#[derive(clap::Subcommand, Debug)]
enum ClusterVersionCommand {
    /// Show the cluster version
    #[command(after_help = "Examples:\n  callboard cluster-version status")]
    Status,
    /// Enable what needs the installed release on all members. This rules out a downgrade
    #[command(after_help = "Examples:\n  callboard cluster-version raise")]
    Raise {
        /// Do not prompt for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

pub async fn run(context: &Context, args: ClusterVersionArgs) -> Result<(), CommandError> {
    let current = context.call(GetClusterVersionRequest {}).await?;
    let ClusterVersionCommand::Raise { yes } = args.command else {
        let message = format!("The cluster version is {}", current.version);
        return context.print(&Confirmation { message, header: None, response: current });
    };
    let question = format!(
        "Older releases will be unable to join the cluster or read its files. Raise the cluster \
         version from {} to {}?",
        current.version, current.latest
    );
    if !yes && current.version != current.latest && !context.confirm(&question)? {
        return Err(CommandError::failure("nothing was changed"));
    }
    let response = context.call(RaiseClusterVersionRequest {}).await?;
    let message = format!("The cluster version is {}", response.version);
    context.print(&Confirmation { message, header: None, response })
}
