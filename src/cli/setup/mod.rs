//! `callboard setup`: writes the files of a secure cluster, installs them on its hosts, and creates
//! the users of applications.
//!
//! Each subcommand returns a report of what it has written, and of the next step.

mod client;
mod cluster;
mod connection;
mod directory;
mod files;
mod host;
mod member;
mod member_files;
mod names;
mod renew;
mod service;

use callboard_client::settings::Environment;

use super::{StdStreams, ToolResult};

/// Set up a cluster with TLS and authentication, its hosts and its users
#[derive(clap::Args)]
#[command(disable_help_subcommand = true, arg_required_else_help = false)]
#[command(after_help = "Examples:
  callboard setup cluster n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --dir prod
  scp -r prod/n1 10.0.0.1:                    # for each host
  ssh 10.0.0.1 sudo callboard setup host n1   # for each host
  callboard setup client web --read /app/")]
pub(super) struct SetupArgs {
    #[command(subcommand)]
    command: SetupCommand,
}

#[derive(clap::Subcommand)]
enum SetupCommand {
    Cluster(cluster::ClusterArgs),
    Host(host::HostArgs),
    Client(client::ClientArgs),
    Member(member::MemberArgs),
    Renew(renew::RenewArgs),
}

pub(super) fn run(
    args: SetupArgs,
    environment: &Environment,
    streams: &mut StdStreams<'_>,
) -> ToolResult {
    let report = match args.command {
        SetupCommand::Cluster(args) => cluster::run(&args, environment),
        SetupCommand::Host(args) => host::run(&args),
        SetupCommand::Client(args) => client::run(&args, environment),
        SetupCommand::Member(args) => member::run(&args, environment),
        SetupCommand::Renew(args) => renew::run(&args, environment),
    };
    let report = report.map_err(|error| {
        format!("setup: {}", error.explanation.unwrap_or(error.message).replace('\n', "\n  "))
    })?;
    streams.print(&(report.join("\n") + "\n"));
    Ok(0)
}
