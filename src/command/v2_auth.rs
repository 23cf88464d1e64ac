//! Changes to users and roles through etcd's v2 API. v2 and v3 share the same users and roles, but
//! a v2 request follows v2's rules and may make several changes, so each request is a single
//! dedicated command.

use serde::{Deserialize, Serialize};

use super::{KeyRange, PasswordHash};

/// A change through `/v2/auth`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum V2AuthChange {
    /// Enables authentication. Requires the `root` user and grants it the `root` role. Also creates
    /// the `guest` role for v2 requests without credentials.
    Enable,
    Disable,
    PutUser(V2UserPut),
    DeleteUser {
        name: String,
    },
    PutRole(V2RolePut),
    /// Deletes a role and revokes it from all users.
    DeleteRole {
        name: String,
    },
}

/// The body of `PUT /v2/auth/users/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V2UserPut {
    pub name: String,
    /// The hash of the new password. `None` keeps the current password.
    pub password_hash: Option<PasswordHash>,
    /// The roles of a new user. They do not have to exist.
    pub roles: Vec<String>,
    /// Roles to grant to an existing user.
    pub grant: Vec<String>,
    /// Roles to revoke from an existing user.
    pub revoke: Vec<String>,
}

/// The body of `PUT /v2/auth/roles/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V2RolePut {
    pub name: String,
    pub permissions: V2Permissions,
    /// Permissions to grant to an existing role.
    pub grant: V2Permissions,
    /// Permissions to revoke from an existing role.
    pub revoke: V2Permissions,
}

/// Permissions of the v2 API, with each path pattern converted to a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V2Permissions {
    /// Keys that may be read.
    pub read: Vec<KeyRange>,
    /// Keys that may be written.
    pub write: Vec<KeyRange>,
}

impl V2Permissions {
    /// Returns whether there are no permissions.
    pub fn is_empty(&self) -> bool {
        self.read.is_empty() && self.write.is_empty()
    }
}
