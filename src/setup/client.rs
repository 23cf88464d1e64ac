//! `callboard setup client`: creates an application's user, role and credentials.

use std::collections::BTreeMap;

use callboard_client::{
    error::CommandError,
    output::shown,
    rpc::{
        RpcError,
        api::{
            authpb::{Permission, permission::Type},
            etcdserverpb::{
                AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
                AuthRoleListRequest, RangeRequest,
            },
        },
    },
};
use callboard_common::{percent::encode_path, quoting::shell_quoted};

use super::{
    connection::Connection,
    console::Console,
    credentials::{NewUser, PreparedUser, unless_exists},
    directory::user_dir,
    files::{PUBLIC, quoted},
};
use crate::command::prefix_range_end;

/// Creates an application's user, or updates one that exists. `read` and `write` are prefixes.
pub fn create_client(
    new: &NewUser,
    read: &[String],
    write: &[String],
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let mut grants = grants(read, write)?;
    let mut prepared = PreparedUser::prepare(new, console)?;
    let (name, user_dir) = (prepared.name.clone(), user_dir(&prepared.name));
    keep_write_access(&prepared.root, &name, &mut grants)?;
    create_role(&prepared.root, &name, &grants)?;
    prepared.dir.files.write(&format!("{user_dir}/etag"), "\"0\"\n", PUBLIC);
    prepared.create(&name, console)?;

    let prefix = read.iter().chain(write).next().map_or("", |prefix| prefix.trim());
    let user = Connection::new(&prepared.dir, &name, &[prepared.root.endpoint().to_owned()])?;
    let (key, range_end) = (prefix.to_owned().into(), prefix_range_end(prefix.as_bytes()).into());
    user.call(RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() })?;

    let verb = if prepared.is_repeated { "Updated" } else { "Created" };
    console.print(format!("{verb} the user and the role {name}:"));
    let held = prepared.root.call(AuthRoleGetRequest { role: name.clone() })?.perm;
    console.print_all(held.iter().map(|permission| format!("  may {}", described(permission))));
    prepared.print_credentials(console)?;
    let file = |name: &str| quoted(&prepared.dir.files.path.join(&user_dir).join(name));
    console.print_all([
        "\nThis poll returns the keys. Each time you repeat it, it waits until they change:".to_owned(),
        format!(
            "  curl -sS --cacert {} --cert {} --key {} \\\n    --etag-compare {tag} --etag-save {tag} \\\n    {}",
            file("ca.crt"),
            file("client.crt"),
            file("client.key"),
            shell_quoted(&poll_url(user.endpoint(), prefix)),
            tag = file("etag"),
        ),
    ]);
    Ok(())
}

/// Returns the access to each prefix.
fn grants<'a>(
    read: &'a [String],
    write: &'a [String],
) -> Result<BTreeMap<&'a str, Type>, CommandError> {
    let read = read.iter().map(|prefix| (prefix.trim(), Type::Read));
    let write = write.iter().map(|prefix| (prefix.trim(), Type::Readwrite));
    let grants: BTreeMap<&str, Type> = read.chain(write).collect();
    for prefix in grants.keys() {
        let reason = match *prefix {
            "" => "the prefix is empty; / selects all keys that start with a slash",
            prefix if prefix.ends_with('*') => "* is not a wildcard; omit it",
            prefix if prefix.contains(",/") => "repeat the flag for each prefix",
            _ => continue,
        };
        return Err(CommandError::input(format!("invalid prefix {prefix:?}: {reason}")));
    }
    Ok(grants)
}

/// Widens the grants for prefixes that the role may already write, because a grant replaces the
/// permission for its range.
fn keep_write_access(
    root: &Connection,
    name: &str,
    grants: &mut BTreeMap<&str, Type>,
) -> Result<(), RpcError> {
    if !root.call(AuthRoleListRequest {})?.roles.iter().any(|role| role == name) {
        return Ok(());
    }
    let held = root.call(AuthRoleGetRequest { role: name.to_owned() })?.perm;
    for (prefix, access) in grants {
        let (key, end) = (prefix.as_bytes(), prefix_range_end(prefix.as_bytes()));
        let mut same = held.iter().filter(|it| it.key == key && it.range_end == end);
        if same.any(|it| it.perm_type() != Type::Read) {
            *access = Type::Readwrite;
        }
    }
    Ok(())
}

fn create_role(
    root: &Connection,
    name: &str,
    grants: &BTreeMap<&str, Type>,
) -> Result<(), RpcError> {
    let name = || name.to_owned();
    unless_exists(root.call(AuthRoleAddRequest { name: name() }))?;
    for (prefix, access) in grants {
        let key = (*prefix).to_owned().into();
        let range_end = prefix_range_end(prefix.as_bytes()).into();
        let perm = Some(Permission { perm_type: (*access).into(), key, range_end });
        root.call(AuthRoleGrantPermissionRequest { name: name(), perm })?;
    }
    Ok(())
}

/// Describes what a permission allows.
fn described(permission: &Permission) -> String {
    let access = match permission.perm_type() {
        Type::Read => "read",
        Type::Write => "write",
        Type::Readwrite => "read and write",
    };
    let Permission { key, range_end, .. } = permission;
    let start = shown(key);
    match &range_end[..] {
        b"" => format!("{access} the key {start}"),
        b"\0" if key[..] == *b"\0" => format!("{access} all keys"),
        b"\0" => format!("{access} the keys from {start} on"),
        end if *end != prefix_range_end(key)[..] => {
            format!("{access} the keys from {start} up to, but excluding, {}", shown(end))
        }
        _ if key.ends_with(b"/") => format!("{access} the keys that start with {start}"),
        _ => format!("{access} the keys that start with {start}, such as {start}2"),
    }
}

/// Returns the URL that polls the keys with `prefix`.
fn poll_url(endpoint: &str, prefix: &str) -> String {
    let scheme = if endpoint.contains("://") { "" } else { "https://" };
    // curl would resolve `.` and `..` in a path.
    let key = if prefix.starts_with('/') && !prefix.contains("/.") {
        format!("{}?", encode_path(prefix.as_bytes()))
    } else {
        format!("?key={}&", form_urlencoded::byte_serialize(prefix.as_bytes()).collect::<String>())
    };
    format!("{scheme}{}/kv{key}prefix&wait&values=text", endpoint.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_permission_is_described() {
        for (key, end, expected) in [
            ("/a/", "/a0", "the keys that start with /a/"),
            ("/a", "/b", "the keys that start with /a, such as /a2"),
            ("/a", "", "the key /a"),
            ("/a", "/c", "the keys from /a up to, but excluding, /c"),
            ("/a", "\0", "the keys from /a on"),
            ("\0", "\0", "all keys"),
        ] {
            let permission = Permission {
                perm_type: Type::Write.into(),
                key: key.into(),
                range_end: end.into(),
            };
            assert_eq!(described(&permission), format!("write {expected}"));
        }
    }

    #[test]
    fn any_prefix_can_be_polled() {
        for (prefix, expected) in [
            ("/app/", "/kv/app/?"),
            ("/a b?/", "/kv/a%20b%3F/?"),
            ("app+/", "/kv?key=app%2B%2F&"),
            ("/../", "/kv?key=%2F..%2F&"),
        ] {
            let expected = format!("https://a:1{expected}prefix&wait&values=text");
            assert_eq!(poll_url("https://a:1", prefix), expected);
        }
    }
}
