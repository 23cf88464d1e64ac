//! `callboard role`: manages roles, which grant users read and write access to keys.

use std::{ffi::OsString, fmt::Write as _};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::{exactly, to_bytes},
    output::{
        Report, Table, Text,
        responses::{Confirmation, header_fields},
        shown, to_json,
    },
    rpc::api::{
        authpb::{Permission, permission},
        etcdserverpb::{
            AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
            AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleListResponse,
            AuthRoleRevokePermissionRequest,
        },
    },
};
use callboard_common::quoting::go_quoted;
use prost::Message as _;

use crate::keys::range::{NO_END, prefix_end};

/// Manage roles and their permissions
#[derive(clap::Args, Debug)]
pub struct RoleArgs {
    #[command(subcommand)]
    command: RoleCommand,
}

#[derive(clap::Subcommand, Debug)]
enum RoleCommand {
    /// Add a role
    #[command(after_help = "Examples:\n  callboard role add reader")]
    Add {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
    },
    /// Delete a role
    #[command(after_help = "Examples:\n  callboard role delete reader")]
    Delete {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
    },
    /// Show a role's permissions
    #[command(after_help = "Examples:\n  callboard role get reader")]
    Get {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
    },
    /// List all roles
    #[command(after_help = "Examples:\n  callboard role list")]
    List {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Allow a role to read or write keys
    #[command(after_help = "Examples:
  callboard role grant-permission reader read /app/ --prefix
  callboard role grant-permission admin readwrite '' --prefix     # all keys")]
    GrantPermission {
        /// The access is read, write or readwrite. With END, it applies to the range [KEY, END)
        #[arg(value_names = ["ROLE", "ACCESS", "KEY", "END"], num_args = 0..)]
        args: Vec<OsString>,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Revoke a permission from a role
    #[command(after_help = "Examples:
  callboard role revoke-permission reader /app/ --prefix")]
    RevokePermission {
        /// The role, and the key or range exactly as it was granted
        #[arg(value_names = ["ROLE", "KEY", "END"], num_args = 0..)]
        args: Vec<OsString>,
        #[command(flatten)]
        range: RangeArgs,
    },
}

#[derive(clap::Args, Debug)]
struct RangeArgs {
    /// All keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// KEY and all keys after it
    #[arg(long)]
    from_key: bool,
}

pub async fn run(context: &Context, args: RoleArgs) -> Result<(), CommandError> {
    match args.command {
        RoleCommand::Add { args } => {
            let [name] = exactly(args, "role add command requires role name as its argument")?;
            let message = format!("Role {name} created");
            let response = context.call(AuthRoleAddRequest { name }).await?;
            context.print(&Confirmation { message, header: response.header, response })
        }
        RoleCommand::Delete { args } => {
            let [role] = exactly(args, "role delete command requires role name as its argument")?;
            let message = format!("Role {role} deleted");
            let response = context.call(AuthRoleDeleteRequest { role }).await?;
            context.print(&Confirmation { message, header: response.header, response })
        }
        RoleCommand::Get { args } => {
            let [name] = exactly(args, "role get command requires role name as its argument")?;
            let response = context.call(AuthRoleGetRequest { role: name.clone() }).await?;
            context.print(&Role { name, response })
        }
        RoleCommand::List { args } => {
            let [] = exactly(args, "role list command requires no arguments")?;
            context.print(&RoleList(context.call(AuthRoleListRequest {}).await?))
        }
        RoleCommand::GrantPermission { args, range } => grant(context, args, &range).await,
        RoleCommand::RevokePermission { args, range } => revoke(context, args, &range).await,
    }
}

async fn grant(
    context: &Context,
    args: Vec<OsString>,
    range: &RangeArgs,
) -> Result<(), CommandError> {
    let mut args = args.into_iter();
    let (Some(name), Some(access), Some(key)) = (args.next(), args.next(), args.next()) else {
        return Err(CommandError::arguments(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    };
    let perm_type = match access.to_string_lossy().to_uppercase().as_str() {
        "READ" => permission::Type::Read,
        "WRITE" => permission::Type::Write,
        "READWRITE" => permission::Type::Readwrite,
        _ => {
            let message = format!("invalid permission type: {}", access.to_string_lossy());
            return Err(
                CommandError::arguments(message).with_hint("expected read, write or readwrite")
            );
        }
    };
    let (key, range_end) = range.resolve(to_bytes(&key), args.next().as_ref().map(to_bytes))?;
    let name = role_name(name)?;
    let message = format!("Role {name} updated");
    let hint = single_key_hint(&key).filter(|_| range_end.is_empty());
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let response = context.call(AuthRoleGrantPermissionRequest { name, perm }).await?;
    context.print(&Confirmation { message, header: response.header, response })?;
    if let Some(hint) = hint {
        context.note(hint);
    }
    Ok(())
}

/// Returns a hint if a permission for a single key was probably meant for a prefix.
fn single_key_hint(key: &[u8]) -> Option<String> {
    let remedy = match key {
        [.., b'/'] => "add --prefix for all keys under it",
        [.., b'*'] => "* is not a wildcard, so omit it and add --prefix",
        [0] => "add --prefix for all keys",
        _ => return None,
    };
    Some(format!("this permission covers only the key {} itself; {remedy}", shown(key)))
}

async fn revoke(
    context: &Context,
    args: Vec<OsString>,
    range: &RangeArgs,
) -> Result<(), CommandError> {
    let mut args = args.into_iter();
    let (Some(role), Some(given_key)) = (args.next(), args.next()) else {
        return Err(CommandError::arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let given_key = to_bytes(&given_key);
    let given_end = args.next().as_ref().map(to_bytes);
    let (mut key, mut range_end) = range.resolve(given_key.clone(), given_end.clone())?;
    let role = role_name(role)?;
    if given_key.is_empty() {
        let end = given_end.unwrap_or_else(|| range_end.clone());
        if empty_key_ranges(context, &role).await?.contains(&end) {
            (key, range_end) = (Bytes::new(), end);
        }
    }
    let shown_key = String::from_utf8_lossy(&given_key);
    let message = if range_end.is_empty() {
        format!("Permission of key {shown_key} is revoked from role {role}")
    } else if range_end == NO_END {
        format!("Permission of range [{shown_key}, <open ended> is revoked from role {role}")
    } else {
        let end = String::from_utf8_lossy(&range_end);
        format!("Permission of range [{shown_key}, {end}) is revoked from role {role}")
    };
    let request = AuthRoleRevokePermissionRequest { role, key, range_end };
    let response = context.call(request).await?;
    context.print(&Confirmation { message, header: response.header, response })
}

/// Returns the ends of a role's ranges that start at the empty key. They cannot be granted, but
/// data that releases before 0.4.0 have converted from etcd can have them.
pub(super) async fn empty_key_ranges(
    context: &Context,
    role: &str,
) -> Result<Vec<Bytes>, CommandError> {
    if role == "root" {
        return Ok(Vec::new()); // its access to all keys is reported as such a range
    }
    let permissions = context.call(AuthRoleGetRequest { role: role.to_owned() }).await?.perm;
    let ends = permissions.into_iter().filter(|it| it.key.is_empty()).map(|it| it.range_end);
    Ok(ends.filter(|end| !end.is_empty()).collect())
}

fn role_name(name: OsString) -> Result<String, CommandError> {
    name.into_string().map_err(|_| CommandError::arguments("role names must be valid UTF-8"))
}

impl RangeArgs {
    /// Returns the range's start key and end, as etcd stores them in a permission.
    fn resolve(&self, key: Bytes, end: Option<Bytes>) -> Result<(Bytes, Bytes), CommandError> {
        if self.prefix && self.from_key && (key.is_empty() || end.is_none()) {
            let message = "--from-key and --prefix flags are mutually exclusive";
            return Err(CommandError::arguments(message));
        }
        if key.is_empty() {
            // An empty key is not allowed, so use the lowest valid key.
            let is_range = self.prefix || self.from_key;
            return Ok((NO_END, if is_range { NO_END } else { Bytes::new() }));
        }
        let rejected = |flag| {
            Err(CommandError::arguments(format!("unexpected endkey argument with {flag} flag")))
        };
        let end = match end {
            Some(_) if self.prefix => return rejected("--prefix"),
            Some(_) if self.from_key => return rejected("--from-key"),
            Some(end) => end,
            None if self.prefix => prefix_end(&key),
            None if self.from_key => NO_END,
            None => Bytes::new(),
        };
        Ok((key, end))
    }
}

/// A role with its permissions.
pub struct Role {
    pub name: String,
    /// The permissions.
    pub response: AuthRoleGetResponse,
}

impl Report for Role {
    fn simple(&self, text: &mut Text) {
        use permission::Type::{Read, Readwrite, Write};
        text.label(format!("Role {}\n", self.name));
        for (heading, access) in [("KV Read:", Read), ("KV Write:", Write)] {
            _ = writeln!(text, "{heading}");
            for permission in &self.response.perm {
                if [access, Readwrite].contains(&permission.perm_type()) {
                    add_range(text, permission);
                }
            }
        }
    }

    fn terminal(&self, text: &mut Text) {
        text.label(format!("Role {}", self.name));
        if self.response.perm.is_empty() {
            _ = writeln!(text, " has no permissions");
        } else {
            _ = writeln!(text);
            text.table(&self.permissions(), |_, _| None);
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.response.header.as_ref());
        for permission in &self.response.perm {
            // etcdctl prints two spaces here.
            text.field("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            text.quoted_field("Key", &permission.key);
            text.quoted_field("RangeEnd", &permission.range_end);
        }
        Some(())
    }

    fn callboard_table(&self) -> Option<Table> {
        Some(self.permissions())
    }

    fn json(&self) -> Option<String> {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Role {
    fn permissions(&self) -> Table {
        let rows = self.response.perm.iter().map(|permission| {
            let access = match permission.perm_type() {
                permission::Type::Read => "read",
                permission::Type::Write => "write",
                permission::Type::Readwrite => "read, write",
            };
            vec![access.to_owned(), described_range(permission)]
        });
        let headings = ["Access", "Keys"].map(str::to_owned).into();
        Table { headings, rows: rows.collect() }
    }
}

/// Adds a line with the keys of a permission, as etcdctl prints it.
fn add_range(text: &mut Text, Permission { key, range_end, .. }: &Permission) {
    if range_end.is_empty() {
        text.label([b"\t", &key[..], b"\n"].concat());
        return;
    }
    text.label([b"\t[", &key[..], b", "].concat());
    if *range_end == NO_END {
        text.label("<open ended>");
    } else {
        text.label([&range_end[..], b")"].concat());
    }
    if prefix_end(key) == *range_end {
        text.label([b" (prefix ", &key[..], b")"].concat());
    }
    text.label("\n");
}

/// Describes a permission's key range in human-readable form.
pub(super) fn described_range(Permission { key, range_end, .. }: &Permission) -> String {
    let quoted = |bytes: &[u8]| {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && *byte != b'"';
        let text = String::from_utf8_lossy(bytes).into_owned();
        if bytes.iter().all(is_plain) { text } else { go_quoted(bytes) }
    };
    match (&key[..], &range_end[..]) {
        (key, []) => quoted(key),
        (b"\0", b"\0") => "all keys".to_owned(),
        (key, end) if prefix_end(key) == end => format!("prefix {}", quoted(key)),
        (key, b"\0") => format!("{} and all later keys", quoted(key)),
        (key, end) => format!("from {} up to but excluding {}", quoted(key), quoted(end)),
    }
}

/// The result of `role list`.
struct RoleList(AuthRoleListResponse);

impl Report for RoleList {
    fn simple(&self, text: &mut Text) {
        for role in &self.0.roles {
            text.label(format!("{role}\n"));
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.0.header.as_ref());
        let roles: Vec<String> =
            self.0.roles.iter().map(|role| go_quoted(role.as_bytes())).collect();
        let blank = if roles.is_empty() { "" } else { " " };
        _ = writeln!(text, "\"Roles\" :{blank}{}", roles.join(" "));
        Some(())
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.0.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_described_in_words() {
        for (key, end, description) in [
            (&b"a"[..], &b""[..], "a"),
            (b"a b", b"", "\"a b\""),
            (b"\0", b"\0", "all keys"),
            (b"/app/", b"/app0", "prefix /app/"),
            (b"a", b"\0", "a and all later keys"),
            (b"a", b"c", "from a up to but excluding c"),
        ] {
            let [key, range_end] = [key, end].map(Bytes::copy_from_slice);
            assert_eq!(described_range(&Permission { perm_type: 0, key, range_end }), description);
        }
    }
}
