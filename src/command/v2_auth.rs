//! Changes of users and roles through etcd's v2 API. They apply to the same users and roles as v3's, but one v2
//! request may change several things and follows v2's rules. So each request is one command of its own.

use serde::{Deserialize, Serialize};

use super::{KeyRange, PasswordHash};

/// A change through `/v2/auth`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum V2AuthChange {
    /// Turns authentication on. Requires the user `root`, to which the role `root` is given, and creates the
    /// role `guest` for v2 requests without credentials.
    Enable,
    /// Turns authentication off.
    Disable,
    /// Creates or changes a user.
    PutUser(V2UserPut),
    /// Deletes a user.
    DeleteUser {
        /// The user's name.
        name: String,
    },
    /// Creates or changes a role.
    PutRole(V2RolePut),
    /// Deletes a role and takes it from all users.
    DeleteRole {
        /// The role's name.
        name: String,
    },
}

/// The body of `PUT /v2/auth/users/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V2UserPut {
    /// The user's name.
    pub name: String,
    /// The hash of the new password. `None` keeps the present one.
    pub password_hash: Option<PasswordHash>,
    /// The roles of a user that is created. They need not exist.
    pub roles: Vec<String>,
    /// Roles to give to an existing user.
    pub grant: Vec<String>,
    /// Roles to take from an existing user.
    pub revoke: Vec<String>,
}

/// The body of `PUT /v2/auth/roles/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V2RolePut {
    /// The role's name.
    pub name: String,
    /// The permissions of a role that is created.
    pub permissions: V2Permissions,
    /// Permissions to add to an existing role.
    pub grant: V2Permissions,
    /// Permissions to take from an existing role.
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
