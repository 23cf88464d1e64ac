//! The command line of `callboard setup`. Each subcommand calls one function of [`crate::setup`].

mod credentials;
mod members;
mod restore;
mod shared_flags;

use callboard_client::settings::Environment;

use super::{StdStreams, ToolResult};
use crate::setup::{Console, run_agent};

/// Set up a cluster with TLS and authentication, its hosts and its users
#[derive(clap::Args)]
#[command(disable_help_subcommand = true, arg_required_else_help = false)]
#[command(after_help = "Examples:
  callboard setup cluster n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --dir prod
  callboard setup apply
  callboard setup client web --read /app/")]
pub(super) struct SetupArgs {
    #[command(subcommand)]
    command: SetupCommand,
}

#[derive(clap::Subcommand)]
enum SetupCommand {
    Cluster(members::ClusterArgs),
    Apply(members::ApplyArgs),
    Restart(members::RestartArgs),
    Client(credentials::ClientArgs),
    Admin(credentials::AdminArgs),
    Member(members::MemberArgs),
    Renew(credentials::RenewArgs),
    Revoke(credentials::RevokeArgs),
    ReplaceCa(credentials::ReplaceCaArgs),
    Restore(Box<restore::RestoreArgs>),
    TakeOver(members::TakeOverArgs),
    Host(members::HostArgs),
    /// Carry out one request of `setup apply` or `setup restore` on a host
    #[command(hide = true)]
    Agent {
        /// Another agent has started this one with the service's variables
        #[arg(long)]
        has_service_environment: bool,
    },
}

pub(super) fn run(
    args: SetupArgs,
    environment: &Environment,
    streams: &mut StdStreams<'_>,
) -> ToolResult {
    let console = &mut Console { environment, out: streams.out };
    let result = match args.command {
        SetupCommand::Cluster(args) => args.run(console),
        SetupCommand::Apply(args) => args.run(console),
        SetupCommand::Restart(args) => args.run(console),
        SetupCommand::Client(args) => args.run(console),
        SetupCommand::Admin(args) => args.run(console),
        SetupCommand::Member(args) => args.run(console),
        SetupCommand::Renew(args) => args.run(console),
        SetupCommand::Revoke(args) => args.run(console),
        SetupCommand::ReplaceCa(args) => args.run(console),
        SetupCommand::Restore(args) => args.run(console),
        SetupCommand::TakeOver(args) => args.run(console),
        SetupCommand::Host(args) => args.run(console),
        SetupCommand::Agent { has_service_environment } => {
            run_agent(has_service_environment, restore::read_source, console)
        }
    };
    result.map_err(|error| {
        let text = error.explanation.unwrap_or(error.message);
        format!("setup: {}", text.replace('\n', "\n  "))
    })?;
    Ok(0)
}
