//! The `user`, `role` and `auth` commands.

use callboard_client::v2::{
    client::{Action, Client, ClientError},
    node::to_go_json,
    url::canonical_path,
};
use callboard_common::percent::encode_path;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use super::{
    context::{V2CommandError, V2Context, user_and_password},
    flags::Parsed,
    response::{check_status, read_json},
};

/// A request to create or modify a user.
#[derive(Default, Serialize)]
struct UserRequest<'a> {
    user: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    password: &'a str,
    roles: Option<()>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    grant: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    revoke: &'a [String],
}

/// A user, as the server describes it.
#[derive(Deserialize)]
struct User {
    #[serde(rename = "user")]
    name: String,
    #[serde(default)]
    roles: Option<Vec<RoleOfUser>>,
}

/// A user's role: either its name or the full role.
#[derive(Deserialize)]
#[serde(untagged)]
enum RoleOfUser {
    Name(String),
    Role(Role),
}

#[derive(Deserialize)]
struct Users {
    users: Option<Vec<User>>,
}

/// A role with its permissions, or a change to a role.
#[derive(Default, Deserialize, Serialize)]
struct Role {
    #[serde(rename = "role")]
    name: String,
    #[serde(default)]
    permissions: Permissions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    grant: Option<Permissions>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revoke: Option<Permissions>,
}

#[derive(Default, Deserialize, Serialize)]
struct Permissions {
    kv: Paths,
}

/// The paths that may be read and written.
#[derive(Default, Deserialize, Serialize)]
struct Paths {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Roles {
    roles: Option<Vec<Role>>,
}

/// Whether roles or permissions are granted or revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantOrRevoke {
    /// `grant`
    Grant,
    /// `revoke`
    Revoke,
}

fn failed(error: ClientError) -> V2CommandError {
    V2CommandError::new(error.to_string())
}

fn no_arguments(args: &Parsed) -> Result<(), V2CommandError> {
    if args.arguments.is_empty() {
        Ok(())
    } else {
        Err(V2CommandError::new("No arguments accepted"))
    }
}

fn name_of(args: &Parsed, missing: &str) -> Result<String, V2CommandError> {
    match args.arguments.as_slice() {
        [name] => Ok(name.to_string_lossy().into_owned()),
        _ => Err(V2CommandError::new(missing)),
    }
}

fn user_of(args: &Parsed) -> Result<String, V2CommandError> {
    name_of(args, "Please provide a username")
}

fn role_of(args: &Parsed) -> Result<String, V2CommandError> {
    name_of(args, "Please provide a role name")
}

fn path(kind: &str, name: &str) -> String {
    format!("/v2/auth/{kind}{}", encode_path(&canonical_path(name.as_bytes())))
}

/// Sends a request and ignores the response body.
async fn change(
    context: &V2Context,
    client: &Client,
    action: &Action,
) -> Result<(), V2CommandError> {
    let response = client.send(action, Some(context.deadline())).await;
    response
        .and_then(|response| check_status(&response, &[StatusCode::OK, StatusCode::CREATED]))
        .map_err(failed)
}

fn print(context: &V2Context, line: &str) -> Result<(), V2CommandError> {
    context.print(|text| text.data_line(line.as_bytes()))
}

fn print_lines(
    context: &V2Context,
    lines: impl Iterator<Item = String>,
) -> Result<(), V2CommandError> {
    context.print(|text| lines.for_each(|line| text.data_line(line.as_bytes())))
}

/// Runs `auth enable` and `auth disable`.
pub async fn switch(context: &V2Context, args: &Parsed, is_on: bool) -> Result<(), V2CommandError> {
    no_arguments(args)?;
    let (method, state) =
        if is_on { (Method::PUT, "Enabled") } else { (Method::DELETE, "Disabled") };
    change(context, &context.client().await?, &Action::new(method, "/v2/auth/enable")).await?;
    print(context, &format!("Authentication {state}"))
}

pub async fn user_list(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    no_arguments(args)?;
    let action = Action::new(Method::GET, "/v2/auth/users");
    let response = context.client().await?.send(&action, Some(context.deadline())).await;
    let users: Users =
        response.and_then(|response| read_json(&response, StatusCode::OK)).map_err(failed)?;
    print_lines(context, users.users.unwrap_or_default().into_iter().map(|user| user.name))
}

pub async fn user_add(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let argument = user_of(args)?;
    let client = context.client().await?;
    let (user, password) = user_and_password(&argument, "New password: ")?;
    let request = UserRequest { user: &user, password: &password, ..UserRequest::default() };
    let action = Action::with_json(Method::PUT, path("users", &user), to_go_json(&request));
    change(context, &client, &action).await?;
    print(context, &format!("User {user} created"))
}

pub async fn user_passwd(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let user = user_of(args)?;
    let client = context.client().await?;
    let password = callboard_client::input::password::ask(
        callboard_client::settings::Program::Etcdctl,
        "New password: ",
    )?;
    let request = UserRequest { user: &user, password: &password, ..UserRequest::default() };
    let action = Action::with_json(Method::PUT, path("users", &user), to_go_json(&request));
    change(context, &client, &action).await?;
    print(context, "Password updated")
}

pub async fn user_remove(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let user = user_of(args)?;
    let action = Action::new(Method::DELETE, path("users", &user));
    change(context, &context.client().await?, &action).await?;
    print(context, &format!("User {user} removed"))
}

/// Runs `user grant` and `user revoke`.
pub async fn user_change(
    context: &V2Context,
    args: &Parsed,
    kind: GrantOrRevoke,
) -> Result<(), V2CommandError> {
    let roles = args.list("roles").iter().map(|role| role.to_string_lossy().into_owned());
    let roles: Vec<String> = roles.collect();
    if roles.is_empty() {
        return Err(V2CommandError::new("No roles specified; please use `--roles`"));
    }
    let user = user_of(args)?;
    let request = match kind {
        GrantOrRevoke::Grant => {
            UserRequest { user: &user, grant: &roles, ..UserRequest::default() }
        }
        GrantOrRevoke::Revoke => {
            UserRequest { user: &user, revoke: &roles, ..UserRequest::default() }
        }
    };
    let action = Action::with_json(Method::PUT, path("users", &user), to_go_json(&request));
    change(context, &context.client().await?, &action).await?;
    print(context, &format!("User {user} updated"))
}

pub async fn user_get(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let action = Action::new(Method::GET, path("users", &user_of(args)?));
    let response = context.client().await?.send(&action, Some(context.deadline())).await;
    let User { name: user, roles } =
        response.and_then(|response| read_json(&response, StatusCode::OK)).map_err(failed)?;
    let roles = roles.unwrap_or_default();
    // etcdctl first prints an empty name for each role that the server returns in full.
    let empty = roles.iter().filter(|role| matches!(role, RoleOfUser::Role(_)));
    let empty = empty.map(|_| "");
    let names = roles.iter().map(|role| match role {
        RoleOfUser::Name(name) => name.as_str(),
        RoleOfUser::Role(role) => role.name.as_str(),
    });
    let names: Vec<&str> = empty.chain(names).collect();
    print(context, &format!("User: {user}\nRoles: {}", names.join(" ")))
}

async fn get_role(context: &V2Context, client: &Client, name: &str) -> Result<Role, ClientError> {
    let action = Action::new(Method::GET, path("roles", name));
    let response = client.send(&action, Some(context.deadline())).await?;
    read_json(&response, StatusCode::OK)
}

pub async fn role_list(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    no_arguments(args)?;
    let action = Action::new(Method::GET, "/v2/auth/roles");
    let response = context.client().await?.send(&action, Some(context.deadline())).await;
    let roles: Roles =
        response.and_then(|response| read_json(&response, StatusCode::OK)).map_err(failed)?;
    print_lines(context, roles.roles.unwrap_or_default().into_iter().map(|role| role.name))
}

pub async fn role_get(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let name = role_of(args)?;
    let client = context.client().await?;
    let Role { name, permissions, .. } = get_role(context, &client, &name).await.map_err(failed)?;
    let paths = |paths: Option<Vec<String>>| {
        paths.unwrap_or_default().into_iter().map(|path| format!("\t{path}"))
    };
    let lines = [format!("Role: {name}"), "KV Read:".to_owned()].into_iter();
    let lines = lines.chain(paths(permissions.kv.read)).chain(["KV Write:".to_owned()]);
    print_lines(context, lines.chain(paths(permissions.kv.write)))
}

pub async fn role_add(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let name = role_of(args)?;
    let client = context.client().await?;
    if get_role(context, &client, &name).await.is_ok() {
        return Err(V2CommandError::new(format!("Role {name} already exists")));
    }
    let role = Role { name, ..Role::default() };
    let action = Action::with_json(Method::PUT, path("roles", &role.name), to_go_json(&role));
    change(context, &client, &action).await?;
    print(context, &format!("Role {} created", role.name))
}

pub async fn role_remove(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let name = role_of(args)?;
    let action = Action::new(Method::DELETE, path("roles", &name));
    change(context, &context.client().await?, &action).await?;
    print(context, &format!("Role {name} removed"))
}

/// Runs `role grant` and `role revoke`.
pub async fn role_change(
    context: &V2Context,
    args: &Parsed,
    kind: GrantOrRevoke,
) -> Result<(), V2CommandError> {
    let key = args.text("path").to_string_lossy();
    if key.is_empty() {
        return Err(V2CommandError::new("No path specified; please use `--path`"));
    }
    let canonical = canonical_path(key.as_bytes());
    if canonical != key.as_bytes() {
        let canonical = String::from_utf8_lossy(&canonical);
        let message = format!("Not canonical path; please use `--path={canonical}`");
        return Err(V2CommandError::new(message));
    }
    let paths = || Some(vec![key.clone().into_owned()]);
    let kv = match ["read", "write", "readwrite"].map(|flag| args.is_on(flag)) {
        [true, false, false] => Paths { read: paths(), write: None },
        [false, true, false] => Paths { read: None, write: paths() },
        [false, false, true] => Paths { read: paths(), write: paths() },
        _ => {
            return Err(V2CommandError::new(
                "Please specify exactly one of --read, --write or --readwrite",
            ));
        }
    };
    let name = role_of(args)?;
    let client = context.client().await?;
    get_role(context, &client, &name).await.map_err(failed)?;
    let (grant, revoke) = match kind {
        GrantOrRevoke::Grant => (Some(Permissions { kv }), None),
        GrantOrRevoke::Revoke => (None, Some(Permissions { kv })),
    };
    let role = Role { name, grant, revoke, ..Role::default() };
    let action = Action::with_json(Method::PUT, path("roles", &role.name), to_go_json(&role));
    change(context, &client, &action).await?;
    print(context, &format!("Role {} updated", role.name))
}
