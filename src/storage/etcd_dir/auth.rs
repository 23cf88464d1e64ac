//! Converts the users and roles of etcd's v2 API, which the v2 store holds as JSON:
//!
//! | path | value |
//! |-|-|
//! | `/2/enabled` | `true` or `false` |
//! | `/2/users/NAME` | `{"user": "NAME", "password": "bcrypt hash", "roles": ["NAME", …]}` |
//! | `/2/roles/NAME` | `{"role": "NAME", "permissions": {"kv": {"read": ["/a/*"], "write": []}}}` |

use serde::{Deserialize, de::DeserializeOwned};

use super::error::EtcdDirError;
use crate::{
    command::{KeyRange, PasswordHash, V2AuthChange, V2Permissions, V2RolePut, V2UserPut},
    storage::{
        mvcc::{
            State,
            auth::{AuthState, keys_of_pattern},
        },
        v2_tree::read,
    },
};

/// The subtree of the v2 store that holds users and roles.
pub(super) const ROOT: &str = "/2";

#[derive(Deserialize)]
struct User {
    #[serde(default)]
    password: String,
    roles: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Role {
    permissions: Permissions,
}

#[derive(Deserialize)]
struct Permissions {
    kv: Patterns,
}

#[derive(Deserialize)]
struct Patterns {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

/// Converts the users and roles in `store`, which holds the nodes below [`ROOT`].
pub(super) fn convert(store: &State) -> Result<AuthState, EtcdDirError> {
    let mut auth = AuthState::default();
    // Every user and role is new, so these changes cannot fail. etcd does not store the `root`
    // role.
    for record in &store.keys {
        let path = String::from_utf8_lossy(record.key());
        if let Some(name) = path.strip_prefix("/2/roles/") {
            let Role { permissions: Permissions { kv } } = parse(&path, record.value())?;
            let permissions = V2Permissions { read: ranges(kv.read), write: ranges(kv.write) };
            let put = V2RolePut { name: name.to_owned(), permissions, ..V2RolePut::default() };
            _ = auth.change_v2(&V2AuthChange::PutRole(put));
        } else if let Some(name) = path.strip_prefix("/2/users/") {
            let user: User = parse(&path, record.value())?;
            let put = V2UserPut {
                name: name.to_owned(),
                password_hash: Some(PasswordHash(user.password)),
                roles: user.roles.unwrap_or_default(),
                ..V2UserPut::default()
            };
            _ = auth.change_v2(&V2AuthChange::PutUser(put));
        }
    }
    let is_enabled = store.key(b"/2/enabled").is_some_and(|record| record.value() == b"true");
    if !is_enabled {
        return Ok(auth);
    }
    // Enabling authentication the v2 way would recreate the `guest` role if it had been deleted.
    let users = auth.users().iter().map(|(name, user)| (name.clone(), (**user).clone()));
    let roles = auth.roles().iter().map(|(name, role)| (name.clone(), (**role).clone()));
    Ok(AuthState::imported(true, auth.revision(), users.collect(), roles.collect()))
}

/// Describes the patterns that name a directory of `v2` without the keys below it. That is enough
/// to list the directory or to add in-order keys in etcd, but not in Callboard.
pub(super) fn describe_directory_patterns(v2: &State) -> Vec<String> {
    let mut notices = Vec::new();
    for (name, role) in v2.auth.roles() {
        let granted = v2.auth.permissions_of_role(name);
        for permission in role.permissions.iter().filter(|it| it.keys.is_one()) {
            let pattern = String::from_utf8_lossy(&permission.keys.key);
            let path = pattern.trim_end_matches('/');
            let below = KeyRange::children_of(path.as_bytes());
            let is_narrowed = (permission.read && !granted.may_read(&below))
                || (permission.write && !granted.may_write(&below));
            if is_narrowed && (path.is_empty() || read::is_dir(v2, path.as_bytes())) {
                notices.push(format!(
                    "the role {name:?} has a permission on the directory {pattern:?}; unlike in \
                     etcd, listing or changing it also requires one on {:?}",
                    format!("{path}/*")
                ));
            }
        }
    }
    notices
}

fn parse<T: DeserializeOwned>(path: &str, json: &[u8]) -> Result<T, EtcdDirError> {
    serde_json::from_slice(json)
        .map_err(|reason| EtcdDirError::Value { path: path.to_owned(), reason })
}

fn ranges(patterns: Option<Vec<String>>) -> Vec<KeyRange> {
    patterns.iter().flatten().filter_map(|pattern| keys_of_pattern(pattern)).collect()
}
