//! `callboard auth`: controls whether authentication is required.

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::exactly,
    output::{Report, Text, TextColor, to_json},
    rpc::{
        api::etcdserverpb::{
            AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
            AuthStatusResponse, AuthUserGrantRoleRequest,
        },
        server_error::ServerErrorKind,
    },
};
use prost::Message as _;

/// Enable or disable authentication
#[derive(clap::Args, Debug)]
pub struct AuthArgs {
    #[command(subcommand)]
    command: AuthCommand,
}

#[derive(clap::Subcommand, Debug)]
enum AuthCommand {
    /// Require all clients to authenticate
    #[command(after_help = "Examples:
  callboard user add root
  callboard auth enable
  callboard --user root auth status")]
    Enable(NoArgs),
    /// Disable authentication, giving all clients full access
    #[command(after_help = "Examples:\n  callboard --user root auth disable")]
    Disable(NoArgs),
    /// Show whether authentication is enabled
    #[command(after_help = "Examples:\n  callboard auth status")]
    Status(NoArgs),
}

#[derive(clap::Args, Debug)]
struct NoArgs {
    #[arg(hide = true)]
    args: Vec<String>,
}

pub async fn run(context: &Context, args: AuthArgs) -> Result<(), CommandError> {
    match args.command {
        AuthCommand::Enable(NoArgs { args }) => {
            let [] = exactly(args, "auth enable command does not accept any arguments")?;
            enable(context).await?;
            context.output.write(b"Authentication Enabled\n")
        }
        AuthCommand::Disable(NoArgs { args }) => {
            let [] = exactly(args, "auth disable command does not accept any arguments")?;
            context.call(AuthDisableRequest {}).await?;
            context.output.write(b"Authentication Disabled\n")
        }
        AuthCommand::Status(NoArgs { args }) => {
            let [] = exactly(args, "auth status command does not accept any arguments")?;
            context.print(&AuthStatus(context.call(AuthStatusRequest {}).await?))
        }
    }
}

/// Enables authentication, first granting the `root` role to the `root` user if necessary.
async fn enable(context: &Context) -> Result<(), CommandError> {
    let client = context.client().await?;
    let timeout = context.global.command_timeout();
    match client.call(AuthEnableRequest {}, timeout).await {
        Err(error) if error.is(ServerErrorKind::NoRootRole) => {}
        response => {
            return response.map(drop).map_err(|error| {
                let needs_root = error.is(ServerErrorKind::NoRootUser);
                let error = CommandError::from(error);
                if needs_root {
                    error.with_hint("create it with `callboard user add root`")
                } else {
                    error
                }
            });
        }
    }
    let root = || "root".to_owned();
    match client.call(AuthRoleAddRequest { name: root() }, timeout).await {
        Err(error) if error.is(ServerErrorKind::Exists) => {}
        response => drop(response?),
    }
    client.call(AuthUserGrantRoleRequest { user: root(), role: root() }, timeout).await?;
    client.call(AuthEnableRequest {}, timeout).await?;
    Ok(())
}

/// The result of `auth status`.
struct AuthStatus(AuthStatusResponse);

impl Report for AuthStatus {
    fn simple(&self, text: &mut Text) {
        _ = writeln!(text, "Authentication Status: {}", self.0.enabled);
        _ = writeln!(text, "AuthRevision: {}", self.0.auth_revision);
    }

    fn terminal(&self, text: &mut Text) {
        if self.0.enabled {
            text.colored(TextColor::Green, "on");
            _ = writeln!(
                text,
                ": clients must log in, and are limited to the permissions of their roles"
            );
        } else {
            text.colored(TextColor::Yellow, "off");
            _ = writeln!(text, ": anyone who can reach the cluster has full access");
        }
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.0.encode_to_vec())
    }
}
