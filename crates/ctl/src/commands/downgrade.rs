//! `callboard downgrade`: prepares etcd members for a downgrade.

use callboard_client::{
    context::Context,
    error::CommandError,
    output::responses::Confirmation,
    rpc::api::etcdserverpb::{DowngradeRequest, downgrade_request::DowngradeAction},
};

/// Prepare an etcd cluster for a downgrade. Callboard members reject this
#[derive(clap::Args, Debug)]
pub struct DowngradeArgs {
    #[command(subcommand)]
    command: DowngradeCommand,
}

#[derive(clap::Subcommand, Debug)]
enum DowngradeCommand {
    /// Check whether a downgrade is possible
    #[command(after_help = "Examples:\n  callboard downgrade validate 3.5")]
    Validate {
        #[arg(value_name = "VERSION")]
        args: Vec<String>,
    },
    /// Allow members of an older version to join
    #[command(after_help = "Examples:\n  callboard downgrade enable 3.5")]
    Enable {
        #[arg(value_name = "VERSION")]
        args: Vec<String>,
    },
    /// Cancel a downgrade in progress
    #[command(after_help = "Examples:\n  callboard downgrade cancel")]
    Cancel {
        #[arg(hide = true)]
        args: Vec<String>,
    },
}

pub async fn run(context: &Context, args: DowngradeArgs) -> Result<(), CommandError> {
    let (action, name, version) = match args.command {
        DowngradeCommand::Validate { args } => {
            (DowngradeAction::Validate, "validate", target_version(args)?)
        }
        DowngradeCommand::Enable { args } => {
            (DowngradeAction::Enable, "enable", target_version(args)?)
        }
        DowngradeCommand::Cancel { .. } => (DowngradeAction::Cancel, "cancel", String::new()),
    };
    let response = context.call(DowngradeRequest { action: action.into(), version }).await?;
    let message = format!("Downgrade {name} success, cluster version {}", response.version);
    context.print(&Confirmation { message, header: None, response })
}

fn target_version(args: Vec<String>) -> Result<String, CommandError> {
    let message = match &args[..] {
        [] => "TARGET_VERSION not provided",
        [version] if version.is_empty() => "target version not provided",
        [version] => return Ok(version.clone()),
        _ => "too many arguments",
    };
    Err(CommandError::arguments(message))
}
