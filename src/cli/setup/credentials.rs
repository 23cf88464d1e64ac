//! The subcommands of `setup` that create users, and renew or withdraw certificates.

use callboard_client::error::CommandError;

use super::shared_flags::{DirectoryArgs, RolloutArgs, ValidityArgs};
use crate::setup::{self, Console, NewUser, Port};

/// The flags of the commands that create a user.
#[derive(clap::Args)]
struct CredentialArgs {
    /// Use the credentials in the directory for a user that the cluster has lost, as in a restore
    #[arg(long)]
    keep_credentials: bool,
    #[command(flatten)]
    validity: ValidityArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl CredentialArgs {
    fn into_user(self, name: String) -> NewUser {
        NewUser {
            name,
            keeps_credentials: self.keep_credentials,
            days: self.validity.days,
            directory: self.directory.into_selector(),
        }
    }
}

/// Create an application's user, with a role, a certificate and a password
///
/// The application can log in with either. Repeating the command keeps the credentials, and adds
/// the permissions.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("access").required(true).multiple(true))]
#[command(after_help = "Examples:
  callboard setup client web --read /app/
  callboard setup client deploy --write /app/ --read /shared/")]
pub(super) struct ClientArgs {
    /// The name of the user and of its role
    name: String,
    /// Allow reading and watching the keys that start with PREFIX. May be repeated
    #[arg(long, value_name = "PREFIX", group = "access")]
    read: Vec<String>,
    /// Allow writing them too. May be repeated
    #[arg(long, value_name = "PREFIX", group = "access")]
    write: Vec<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

impl ClientArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let user = self.credentials.into_user(self.name);
        setup::create_client(&user, &self.read, &self.write, console)
    }
}

/// Create a named administrator, with a certificate and a password
///
/// The user has the role root, appears under its own name in the audit log, and can be revoked alone.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  callboard setup admin alice")]
pub(super) struct AdminArgs {
    /// The name of the user
    name: String,
    #[command(flatten)]
    credentials: CredentialArgs,
}

impl AdminArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        setup::create_admin(&self.credentials.into_user(self.name), console)
    }
}

/// Renew the certificates of members and users now
///
/// The command contacts no host. The earlier certificates stay valid until they expire.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  callboard setup renew\n  callboard setup renew web --days 90")]
pub(super) struct RenewArgs {
    /// The members and users to renew [default: all]
    #[arg(value_name = "NAME", value_delimiter = ',')]
    names: Vec<String>,
    #[command(flatten)]
    validity: ValidityArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl RenewArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let directory = self.directory.into_selector();
        setup::renew_certificates(&directory, &self.names, self.validity.days, console)
    }
}

/// Revoke the credentials of a user or of a removed member, and update the hosts
///
/// The user is deleted, and its role stays. The user root gets a new certificate and password
/// instead. A removed member is dropped from the directory. For a member that has been replaced, the
/// command revokes the certificates of its predecessor.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup revoke web
  callboard member remove n4 && callboard setup revoke n4")]
pub(super) struct RevokeArgs {
    /// The user or member. If both have this name, write users/NAME or members/NAME
    name: String,
    #[command(flatten)]
    rollout: RolloutArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl RevokeArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let directory = self.directory.into_selector();
        setup::revoke_credentials(&directory, self.rollout.into_options(), &self.name, console)
    }
}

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
    ca: CaKind,
    /// Retire the old client CA, after naming the users that still log in with it. They lose their
    /// access
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    rollout: RolloutArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl ReplaceCaArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let directory = self.directory.into_selector();
        let options = self.rollout.into_options();
        let port = match self.ca {
            CaKind::Client => Port::Client,
            CaKind::Peer => Port::Peer,
        };
        setup::replace_authority(&directory, options, port, self.finish, console)
    }
}

/// One of a cluster's two CAs.
#[derive(Clone, Copy, clap::ValueEnum)]
enum CaKind {
    /// The CA of the client port, and of the users' certificates
    Client,
    /// The CA of the connections between members
    Peer,
}
