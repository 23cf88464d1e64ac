//! `callboard setup`: describes a secure cluster in one directory, and keeps its hosts up to date.
//!
//! [`directory`] derives the members' files from the description. [`rollout`] takes them to the hosts,
//! where [`host`] installs them. The running cluster decides who is a member: see [`running_cluster`].

mod admin;
mod apply;
mod client;
mod cluster;
mod connection;
mod console;
mod credentials;
mod directory;
mod files;
mod host;
mod logins;
mod member;
mod member_files;
mod names;
mod options;
mod protocol;
mod renew;
mod replace_ca;
mod revoke;
mod rollout;
mod running_cluster;
mod take_over;
mod users;

use std::{error::Error, io::Write};

use callboard_client::settings::Environment;

use self::console::{Console, explained};

/// Set up a cluster with TLS and authentication, its hosts and its users
#[derive(clap::Args)]
#[command(disable_help_subcommand = true, arg_required_else_help = false)]
#[command(after_help = "Examples:
  callboard setup cluster n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --dir prod
  callboard setup apply
  callboard setup client web --read /app/")]
pub struct SetupArgs {
    #[command(subcommand)]
    command: SetupCommand,
}

#[derive(clap::Subcommand)]
enum SetupCommand {
    Cluster(cluster::ClusterArgs),
    Apply(apply::ApplyArgs),
    Client(client::ClientArgs),
    Admin(admin::AdminArgs),
    Member(member::MemberArgs),
    Renew(renew::RenewArgs),
    Revoke(revoke::RevokeArgs),
    ReplaceCa(replace_ca::ReplaceCaArgs),
    TakeOver(take_over::TakeOverArgs),
    Host(host::HostArgs),
    /// Carry out one request of `setup apply` on a host
    #[command(hide = true)]
    Agent,
}

pub fn run(
    args: SetupArgs,
    environment: &Environment,
    out: &mut dyn Write,
) -> Result<(), Box<dyn Error>> {
    let console = &mut Console { environment, out };
    let result = match args.command {
        SetupCommand::Cluster(args) => cluster::run(&args, console),
        SetupCommand::Apply(args) => apply::run(&args, console),
        SetupCommand::Client(args) => client::run(&args, console),
        SetupCommand::Admin(args) => admin::run(&args, console),
        SetupCommand::Member(args) => member::run(&args, console),
        SetupCommand::Renew(args) => renew::run(&args, console),
        SetupCommand::Revoke(args) => revoke::run(&args, console),
        SetupCommand::ReplaceCa(args) => replace_ca::run(&args, console),
        SetupCommand::TakeOver(args) => take_over::run(&args, console),
        SetupCommand::Host(args) => host::run(&args, console),
        SetupCommand::Agent => host::agent::run(console),
    };
    result.map_err(|error| format!("setup: {}", explained(error).replace('\n', "\n  ")))?;
    Ok(())
}
