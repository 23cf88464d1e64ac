//! `callboard user`: manages users, their passwords and their roles.

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::{arguments::exactly, password},
    output::{Report, Text, responses::Confirmation, to_json},
    rpc::RpcError,
    rpc::api::{
        authpb::UserAddOptions,
        callboardpb::ImportUserRequest,
        etcdserverpb::{
            AuthRoleGetRequest, AuthStatusRequest, AuthUserAddRequest,
            AuthUserChangePasswordRequest, AuthUserChangePasswordResponse, AuthUserDeleteRequest,
            AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserListRequest,
            AuthUserListResponse, AuthUserRevokeRoleRequest,
        },
    },
    settings::Program,
};
use callboard_common::quoting::shell_quoted;
use prost::Message as _;
use tonic::Code;

use crate::commands::role::Role;

/// The members' default `bcrypt-cost`.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores any further bytes.
const PASSWORD_BYTES_MAX: usize = 72;

/// Manage users
#[derive(clap::Args, Debug)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(clap::Subcommand, Debug)]
enum UserCommand {
    /// Add a user
    #[command(after_help = "Examples:
  callboard user add alice
  callboard user add backup --interactive=false < password.txt
  callboard user add alice --no-password       # logs in with a client certificate")]
    Add(AddArgs),
    /// Delete a user
    #[command(after_help = "Examples:\n  callboard user delete alice")]
    Delete {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
    },
    /// Show the roles of a user
    #[command(after_help = "Examples:\n  callboard user get alice --detail")]
    Get {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
        /// Also show each role's permissions
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    #[command(after_help = "Examples:\n  callboard user list")]
    List {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Change a user's password
    ///
    /// A different password revokes the user's tokens. The same password does not, unless you pass
    /// --revoke-tokens.
    #[command(after_help = "Examples:
  callboard user passwd alice
  callboard user passwd alice --revoke-tokens")]
    Passwd {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
        /// Prompt for the password. With --interactive=false, read it from standard input
        #[arg(long, default_value = "true")]
        interactive: bool,
        /// Revoke the user's tokens and end its streams, even if the password stays the same
        #[arg(long)]
        revoke_tokens: bool,
    },
    /// Grant a role to a user
    #[command(after_help = "Examples:\n  callboard user grant-role alice reader")]
    GrantRole {
        #[arg(value_names = ["NAME", "ROLE"], num_args = 0..)]
        args: Vec<String>,
    },
    /// Revoke a role from a user
    #[command(after_help = "Examples:\n  callboard user revoke-role alice reader")]
    RevokeRole {
        #[arg(value_names = ["NAME", "ROLE"], num_args = 0..)]
        args: Vec<String>,
    },
}

#[derive(clap::Args, Debug)]
struct AddArgs {
    /// The name, or NAME:PASSWORD
    #[arg(value_name = "NAME")]
    args: Vec<String>,
    /// Prompt for the password. With --interactive=false, read it from standard input
    #[arg(long, default_value = "true")]
    interactive: bool,
    /// The password. It is visible to other users of this machine in the process list
    #[arg(long, value_name = "PASSWORD", default_value = "", hide_default_value = true)]
    new_user_password: String,
    /// Add a user who can authenticate only with a client certificate
    #[arg(long)]
    no_password: bool,
}

pub async fn run(context: &Context, args: UserArgs) -> Result<(), CommandError> {
    match args.command {
        UserCommand::Add(args) => add(context, args).await,
        UserCommand::Delete { args } => {
            let [name] = exactly(args, "user delete command requires user name as its argument")?;
            let response = context.call(AuthUserDeleteRequest { name: name.clone() }).await?;
            let message = format!("User {name} deleted");
            context.print(&Confirmation { message, header: response.header, response })
        }
        UserCommand::Get { args, detail } => get(context, args, detail).await,
        UserCommand::List { args } => {
            let [] = exactly(args, "user list command requires no arguments")?;
            context.print(&UserList(context.call(AuthUserListRequest {}).await?))
        }
        UserCommand::Passwd { args, interactive, revoke_tokens } => {
            let [name] = exactly(args, "user passwd command requires user name as its argument")?;
            let password = new_password(context.program, &name, interactive)?;
            if password.is_empty() {
                // Some servers would then accept a login without a password.
                return Err(CommandError::arguments("empty password"));
            }
            let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
            if revoke_tokens {
                change_password_and_revoke(context, request).await
            } else {
                change_password(context, request).await
            }
        }
        UserCommand::GrantRole { args } => {
            let error = "user grant command requires user name and role name as its argument";
            let [user, role] = exactly(args, error)?;
            let message = format!("Role {role} is granted to user {user}");
            let response = context.call(AuthUserGrantRoleRequest { user, role }).await?;
            context.print(&Confirmation { message, header: response.header, response })
        }
        UserCommand::RevokeRole { args } => {
            let error = "user revoke-role requires user name and role name as its argument";
            let [name, role] = exactly(args, error)?;
            let message = format!("Role {role} is revoked from user {name}");
            let response = context.call(AuthUserRevokeRoleRequest { name, role }).await?;
            context.print(&Confirmation { message, header: response.header, response })
        }
    }
}

async fn add(context: &Context, args: AddArgs) -> Result<(), CommandError> {
    let [name] = exactly(args.args, "user add command requires user name as its argument")?;
    let (name, password) = if args.no_password {
        (name, String::new())
    } else if !args.new_user_password.is_empty() {
        (name, args.new_user_password)
    } else if let Some((name, password)) = name.split_once(':') {
        if name.is_empty() {
            return Err(CommandError::arguments("empty user name is not allowed"));
        }
        (name.to_owned(), password.to_owned())
    } else {
        let password = new_password(context.program, &name, args.interactive)?;
        (name, password)
    };
    if password.is_empty() && !args.no_password {
        context.note("the password is empty; set one with `callboard user passwd`");
    }
    let message = format!("User {name} created");
    let options = Some(UserAddOptions { no_password: args.no_password });
    let request = AuthUserAddRequest { name, password, options, ..Default::default() };
    let response = context.call(request).await?;
    context.print(&Confirmation { message, header: response.header, response })
}

/// Sets a password, and reports if that has changed nothing.
async fn change_password(
    context: &Context,
    request: AuthUserChangePasswordRequest,
) -> Result<(), CommandError> {
    // Every change to a user raises the auth revision. etcd 3.4 does not report it.
    let auth_revision = async || {
        let status = context.call(AuthStatusRequest {}).await;
        status.ok().map(|status| status.auth_revision)
    };
    let before = if context.program == Program::Callboard { auth_revision().await } else { None };
    let name = shell_quoted(&request.name);
    let response = context.call(request).await?;
    let is_unchanged = before.is_some() && auth_revision().await == before;
    let message = if is_unchanged && context.output.is_human_readable {
        "Password unchanged"
    } else {
        "Password updated" // scripts expect etcdctl's output
    };
    let message = message.to_owned();
    context.print(&Confirmation { message, header: response.header, response })?;
    if is_unchanged {
        context.note(format_args!(
            "the password is the same as before, so the user's tokens stay valid; to revoke them, \
             run `callboard user passwd {name} --revoke-tokens`"
        ));
    }
    Ok(())
}

/// Sets a password under a new hash. Tokens and streams are bound to the old one.
async fn change_password_and_revoke(
    context: &Context,
    request: AuthUserChangePasswordRequest,
) -> Result<(), CommandError> {
    if request.password.len() > PASSWORD_BYTES_MAX {
        let message = format!("password length exceeds {PASSWORD_BYTES_MAX} bytes");
        return Err(CommandError::input(message));
    }
    let password_hash = bcrypt::hash(&request.password, BCRYPT_COST)
        .map_err(|error| CommandError::failure(format!("cannot hash the password: {error}")))?;
    let name = request.name.clone();
    context.call(AuthUserGetRequest { name: name.clone() }).await?; // an import would create it
    let (client, timeout) = (context.client().await?, context.global.command_timeout());
    let response = match client.call(ImportUserRequest { name, password_hash }, timeout).await {
        // etcd revokes the tokens whenever a password is set.
        Err(RpcError::Rejected { code: Code::Unimplemented, .. }) => context.call(request).await?,
        imported => {
            let header = imported?.header;
            // A member with a higher bcrypt-cost hashes the password again. This fails if the
            // command has just replaced its own password.
            _ = context.call(request).await;
            AuthUserChangePasswordResponse { header }
        }
    };
    let message = "Password updated, and tokens revoked".to_owned();
    context.print(&Confirmation { message, header: response.header, response })
}

fn new_password(
    program: Program,
    user: &str,
    is_interactive: bool,
) -> Result<String, CommandError> {
    if is_interactive { password::ask_for_new(program, user) } else { password::read_new(program) }
}

async fn get(context: &Context, args: Vec<String>, detail: bool) -> Result<(), CommandError> {
    let [name] = exactly(args, "user get command requires user name as its argument")?;
    let response = context.call(AuthUserGetRequest { name: name.clone() }).await?;
    if !detail {
        return context.print(&User { name, response });
    }
    let mut text = context.output.text();
    text.label(format!("User: {name}\n"));
    context.output.write(&text.into_bytes())?;
    for name in response.roles {
        context.output.write(b"\n")?;
        let response = context.call(AuthRoleGetRequest { role: name.clone() }).await?;
        context.print(&Role { name, response })?;
    }
    Ok(())
}

/// A user and their role names.
struct User {
    name: String,
    response: AuthUserGetResponse,
}

impl Report for User {
    fn simple(&self, text: &mut Text) {
        text.label(format!("User: {}\nRoles:", self.name));
        for role in &self.response.roles {
            text.label(format!(" {role}"));
        }
        _ = writeln!(text);
    }

    fn json(&self) -> Option<String> {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

/// The result of `user list`.
struct UserList(AuthUserListResponse);

impl Report for UserList {
    fn simple(&self, text: &mut Text) {
        for user in &self.0.users {
            text.label(format!("{user}\n"));
        }
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.0.encode_to_vec())
    }
}
