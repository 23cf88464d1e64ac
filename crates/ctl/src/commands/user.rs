//! `callboard user`: manages users, their passwords and their roles.

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::{arguments::exactly, password},
    output::{Report, Text, responses::Confirmation, to_json},
    rpc::api::{
        authpb::UserAddOptions,
        etcdserverpb::{
            AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
            AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse,
            AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserListResponse,
            AuthUserRevokeRoleRequest,
        },
    },
    settings::Program,
};
use prost::Message as _;

use crate::commands::role::Role;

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
    #[command(after_help = "Examples:\n  callboard user passwd alice")]
    Passwd {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
        /// Prompt for the password. With --interactive=false, read it from standard input
        #[arg(long, default_value = "true")]
        interactive: bool,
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
        UserCommand::Passwd { args, interactive } => {
            let [name] = exactly(args, "user passwd command requires user name as its argument")?;
            let password = new_password(context.program, &name, interactive)?;
            if password.is_empty() {
                // Some servers would then accept a login without a password.
                return Err(CommandError::arguments("empty password"));
            }
            let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
            let response = context.call(request).await?;
            let message = "Password updated".to_owned();
            context.print(&Confirmation { message, header: response.header, response })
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
