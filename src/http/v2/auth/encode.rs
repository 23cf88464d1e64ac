//! Encodes users and roles as JSON, like etcd's v2 API.

use crate::{
    http::json,
    storage::mvcc::auth::{AuthState, ROOT, patterns},
};

/// Encodes a list. An empty one is `null`, like a nil slice in Go.
pub fn push_list<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T>,
    mut push: impl FnMut(&mut Vec<u8>, T),
) {
    let mut is_empty = true;
    for item in items {
        out.push(if is_empty { b'[' } else { b',' });
        is_empty = false;
        push(out, item);
    }
    out.extend_from_slice(if is_empty { b"null" } else { b"]" });
}

/// Encodes a list of strings; `None` is `null`.
pub fn push_strings<'a>(out: &mut Vec<u8>, strings: Option<impl Iterator<Item = &'a String>>) {
    let Some(strings) = strings else {
        out.extend_from_slice(b"null");
        return;
    };
    out.push(b'[');
    for (at, string) in strings.enumerate() {
        if at > 0 {
            out.push(b',');
        }
        json::push_string(out, string.as_bytes());
    }
    out.push(b']');
}

/// Encodes a user with the permissions of these roles.
pub fn push_user<'a>(
    out: &mut Vec<u8>,
    auth: &AuthState,
    name: &str,
    roles: impl Iterator<Item = &'a String>,
) {
    out.extend_from_slice(br#"{"user":"#);
    json::push_string(out, name.as_bytes());
    let mut roles = roles.peekable();
    if roles.peek().is_some() {
        out.extend_from_slice(br#","roles":"#);
        push_list(out, roles, |out, role| push_role(out, auth, role));
    }
    out.push(b'}');
}

/// Encodes a role with its permissions. `root` always has full permissions.
pub fn push_role(out: &mut Vec<u8>, auth: &AuthState, name: &str) {
    let lists = match auth.roles().get(name) {
        _ if name == ROOT => [(); 2].map(|()| Some(vec!["/*".to_owned()])),
        Some(role) if !role.permissions.is_empty() => patterns(role).map(Some),
        _ => [None, None],
    };
    push_permissions(out, name, lists);
}

/// Encodes a role with the given read and write patterns.
pub fn push_permissions(out: &mut Vec<u8>, name: &str, lists: [Option<Vec<String>>; 2]) {
    out.extend_from_slice(br#"{"role":"#);
    json::push_string(out, name.as_bytes());
    let [read, write] = lists;
    out.extend_from_slice(br#","permissions":{"kv":{"read":"#);
    push_strings(out, read.as_ref().map(|read| read.iter()));
    out.extend_from_slice(br#","write":"#);
    push_strings(out, write.as_ref().map(|write| write.iter()));
    out.extend_from_slice(b"}}}");
}
