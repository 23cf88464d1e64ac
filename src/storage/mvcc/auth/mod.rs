//! Users and roles, which determine the keys that each user may read and write. Each user's
//! effective permissions are computed when users or roles change, so a check is only a search in a
//! sorted list.
//!
//! A token, like the caller of a log entry, is tied to the auth revision at which it was checked.
//! It becomes invalid if, at a later revision, the user is recreated or gets a new password, or
//! authentication is disabled. See [`AuthState::permissions_of`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use callboard_common::error_messages;
use serde::{Deserialize, Serialize};

use self::key_set::KeySet;
use crate::command::{KeyRange, PasswordHash, Permission};

mod initial;
mod key_set;
mod v2;

pub use key_set::KeySpan;
pub use v2::{GUEST, V2AuthError, V2AuthOutcome, keys_of_pattern, patterns};

/// The reason that a change to users or roles failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// Authentication cannot be enabled without a `root` user.
    #[error("{}", error_messages::NO_ROOT_USER)]
    RootUserNotExist,
    /// Authentication cannot be enabled while the `root` user lacks the `root` role.
    #[error("{}", error_messages::NO_ROOT_ROLE)]
    RootRoleNotExist,
    #[error("user name already exists")]
    UserAlreadyExist,
    #[error("user name is empty")]
    UserEmpty,
    /// The user does not exist.
    #[error("user name not found")]
    UserNotFound,
    #[error("role name already exists")]
    RoleAlreadyExist,
    /// The role does not exist.
    #[error("role name not found")]
    RoleNotFound,
    #[error("role name is empty")]
    RoleEmpty,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// The permission has no key, or its range ends before it starts.
    #[error("permission not given")]
    PermissionNotGiven,
    /// Authentication is disabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// The `root` user, the `root` role and the grant of that role cannot be removed while
    /// authentication is enabled.
    #[error("invalid auth management")]
    InvalidManagement,
    /// An error specific to the v2 API.
    #[error(transparent)]
    V2(V2AuthError),
}

/// The name of both the user and the role that have all permissions.
pub const ROOT: &str = "root";

/// Users, roles, and whether authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthState {
    enabled: bool,
    /// Incremented by every change; initially 1.
    revision: u64,
    /// The revision at which authentication was last disabled.
    disabled_at: u64,
    users: BTreeMap<String, Arc<User>>,
    roles: BTreeMap<String, Arc<Role>>,
    /// Each user's effective permissions, derived from the other fields.
    #[serde(skip)]
    effective: BTreeMap<String, Arc<EffectivePermissions>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// `None` if the user cannot log in with a password.
    pub password_hash: Option<PasswordHash>,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
    /// The auth revision at which the user was created or the password was last set.
    pub since: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// Sorted by key and range end, without duplicate ranges.
    pub permissions: Vec<Permission>,
    /// The permissions that v3 has granted, in etcd or at cluster version 0.5 or later. The others
    /// count as v2 patterns.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub v3_grants: BTreeSet<(KeyRange, KeyAccess)>,
}

/// A kind of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyAccess {
    Read,
    Write,
}

impl KeyAccess {
    pub const ALL: [KeyAccess; 2] = [KeyAccess::Read, KeyAccess::Write];

    fn is_granted_by(self, permission: &Permission) -> bool {
        match self {
            KeyAccess::Read => permission.read,
            KeyAccess::Write => permission.write,
        }
    }
}

impl Role {
    /// Returns the entries of [`Role::v3_grants`] for a permission.
    fn v3_grants_of(permission: &Permission) -> impl Iterator<Item = (KeyRange, KeyAccess)> {
        let granted = KeyAccess::ALL.into_iter().filter(|access| access.is_granted_by(permission));
        granted.map(|access| (permission.keys.clone(), access))
    }

    /// Returns the permissions that grant `access` and count as v2 patterns.
    pub fn v2_grants(&self, access: KeyAccess) -> impl Iterator<Item = &Permission> {
        self.permissions.iter().filter(move |permission| {
            access.is_granted_by(permission)
                && !self.v3_grants.contains(&(permission.keys.clone(), access))
        })
    }
}

impl Default for AuthState {
    fn default() -> Self {
        AuthState {
            enabled: false,
            revision: 1,
            disabled_at: 0,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            effective: BTreeMap::new(),
        }
    }
}

impl AuthState {
    pub fn enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the auth revision, which every change increments.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the auth revision at which authentication was last disabled, or 0.
    pub fn disabled_at(&self) -> u64 {
        self.disabled_at
    }

    /// Returns a number that changes whenever users or roles change, or authentication is enabled
    /// or disabled.
    pub fn stamp(&self) -> u64 {
        self.revision << 1 | u64::from(self.enabled)
    }

    /// Returns all users by name.
    pub fn users(&self) -> &BTreeMap<String, Arc<User>> {
        &self.users
    }

    /// Returns all roles by name.
    pub fn roles(&self) -> &BTreeMap<String, Arc<Role>> {
        &self.roles
    }

    /// Returns the password hash of `user`, if the user exists and has one.
    pub fn password_hash(&self, user: &str) -> Option<&PasswordHash> {
        self.users.get(user)?.password_hash.as_ref()
    }

    /// Returns the permissions of `user`, who authenticated at `auth_revision`. Returns `None` if
    /// the user does not exist or must authenticate again.
    pub fn permissions_of(
        &self,
        user: &str,
        auth_revision: u64,
    ) -> Option<&Arc<EffectivePermissions>> {
        let since = self.users.get(user)?.since.max(self.disabled_at);
        self.effective.get(user).filter(|_| auth_revision >= since)
    }

    /// Returns the permissions that a role grants. Empty if the role does not exist.
    pub fn permissions_of_role(&self, role: &str) -> EffectivePermissions {
        self.permissions_from([role].into_iter())
    }

    /// Builds the state from the users and roles of an etcd database. Passwords are treated as set
    /// at `revision`, so earlier tokens are invalid.
    pub(crate) fn imported(
        enabled: bool,
        revision: u64,
        users: BTreeMap<String, User>,
        roles: BTreeMap<String, Role>,
    ) -> AuthState {
        let users = users.into_iter().map(|(name, user)| (name, Arc::new(user)));
        let roles = roles.into_iter().map(|(name, role)| (name, Arc::new(role)));
        let (users, roles) = (users.collect(), roles.collect());
        AuthState { enabled, revision, users, roles, ..AuthState::default() }.restored()
    }

    /// Converts the users and roles of etcd's v3 API, to which `guest` is an ordinary name. Such a
    /// role is renamed, because it would give its permissions to v2 clients without credentials.
    /// Permissions with an empty key are dropped. `notices` reports both, and the checks that older
    /// etcd lacks. As in [`AuthState::imported`], earlier tokens become invalid.
    pub(crate) fn converted_from_v3(&self, notices: &mut Vec<String>) -> AuthState {
        if self.enabled {
            notices.push(
                "authentication is enabled, and stricter than in older etcd: the member list, \
                 status, endpoint health and lease requests need credentials, and compaction \
                 needs root. Patroni 4.0.6 and 4.1.0 need use_proxies, and clients that keep an \
                 old token lose their leases; see \"Stricter authentication\" in migration.md"
                    .to_owned(),
            );
        }
        let is_taken = |name: &String| {
            self.roles.contains_key(name) || self.users.values().any(|it| it.roles.contains(name))
        };
        let mut new_name = format!("{GUEST}-v3");
        for number in 2.. {
            if !is_taken(&new_name) {
                break;
            }
            new_name = format!("{GUEST}-v3-{number}");
        }
        let has_guest = self.roles.contains_key(GUEST);
        if has_guest {
            notices.push(format!(
                "the role {GUEST} is renamed to {new_name}, and its users keep their permissions; \
                 under its old name, it would apply to v2 clients without credentials"
            ));
        }
        let rename =
            |name: &String| if has_guest && name == GUEST { &new_name } else { name }.clone();
        let users = self.users.iter().map(|(name, user)| {
            let (password_hash, roles) = (user.password_hash.clone(), user.roles.iter());
            let roles = roles.map(rename).collect();
            (name.clone(), User { password_hash, roles, since: self.revision })
        });
        let roles = self.roles.iter().map(|(name, role)| {
            let (name, mut permissions) = (rename(name), role.permissions.clone());
            permissions.retain(|permission| !permission.keys.key.is_empty());
            if permissions.len() < role.permissions.len() {
                notices.push(format!(
                    "the role {name:?} has permissions with an empty key, which grant nothing in \
                     etcd and are dropped"
                ));
            }
            let v3_grants = permissions.iter().flat_map(Role::v3_grants_of).collect();
            (name, Role { permissions, v3_grants })
        });
        AuthState::imported(self.enabled, self.revision, users.collect(), roles.collect())
    }

    /// Recomputes the effective permissions of all users after decoding.
    pub(crate) fn restored(mut self) -> AuthState {
        self.refresh(|_| true);
        self
    }

    pub(crate) fn enable(&mut self) -> Result<(), AuthError> {
        if self.enabled {
            return Ok(());
        }
        let root = self.users.get(ROOT).ok_or(AuthError::RootUserNotExist)?;
        if !root.roles.contains(ROOT) {
            return Err(AuthError::RootRoleNotExist);
        }
        self.enabled = true;
        Ok(())
    }

    pub(crate) fn disable(&mut self) {
        if self.enabled {
            self.enabled = false;
            self.revision += 1;
            self.disabled_at = self.revision;
        }
    }

    pub(crate) fn add_user(
        &mut self,
        name: &str,
        password_hash: Option<PasswordHash>,
    ) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthError::UserAlreadyExist);
        }
        self.revision += 1;
        let user = User { password_hash, roles: BTreeSet::new(), since: self.revision };
        self.users.insert(name.to_owned(), Arc::new(user));
        self.effective.insert(name.to_owned(), Arc::default());
        Ok(())
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Result<(), AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        self.effective.remove(name);
        self.revision += 1;
        Ok(())
    }

    /// Changes a user's password. As in etcd, a user created without a password does not get one.
    pub(crate) fn change_password(
        &mut self,
        name: &str,
        password_hash: &PasswordHash,
    ) -> Result<(), AuthError> {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        self.revision += 1;
        let user = Arc::make_mut(user);
        user.since = self.revision;
        if let Some(hash) = &mut user.password_hash {
            hash.clone_from(password_hash);
        }
        Ok(())
    }

    /// Grants a role to a user. Has no effect if the user already has the role.
    pub(crate) fn grant_role(&mut self, user: &str, role: &str) -> Result<(), AuthError> {
        let role_exists = role == ROOT || self.roles.contains_key(role);
        let user_entry = self.users.get_mut(user).ok_or(AuthError::UserNotFound)?;
        if !role_exists {
            return Err(AuthError::RoleNotFound);
        }
        if Arc::make_mut(user_entry).roles.insert(role.to_owned()) {
            self.revision += 1;
            self.refresh(|name| name == user);
        }
        Ok(())
    }

    pub(crate) fn revoke_role(&mut self, user: &str, role: &str) -> Result<(), AuthError> {
        if self.enabled && user == ROOT && role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user_entry = self.users.get_mut(user).ok_or(AuthError::UserNotFound)?;
        if !Arc::make_mut(user_entry).roles.remove(role) {
            return Err(AuthError::RoleNotGranted);
        }
        self.revision += 1;
        self.refresh(|name| name == user);
        Ok(())
    }

    pub(crate) fn add_role(&mut self, name: &str) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleAlreadyExist);
        }
        self.roles.insert(name.to_owned(), Arc::default());
        self.revision += 1;
        Ok(())
    }

    pub(crate) fn delete_role(&mut self, name: &str) -> Result<(), AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        self.revision += 1;
        let holders = self.holders(name);
        for user in &holders {
            if let Some(user) = self.users.get_mut(user) {
                Arc::make_mut(user).roles.remove(name);
            }
        }
        self.refresh(|user| holders.contains(user));
        Ok(())
    }

    /// Adds a permission to a role. Replaces an existing permission for the same range.
    pub(crate) fn grant_permission(
        &mut self,
        name: &str,
        permission: &Permission,
    ) -> Result<(), AuthError> {
        let keys = &permission.keys;
        if keys.key.is_empty() || keys.bounds().is_none() {
            return Err(AuthError::InvalidManagement);
        }
        let role = self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)?;
        let role = Arc::make_mut(role);
        match role.permissions.binary_search_by(|other| other.keys.cmp(keys)) {
            Ok(at) => role.permissions[at] = permission.clone(),
            Err(at) => role.permissions.insert(at, permission.clone()),
        }
        self.revision += 1;
        self.refresh_holders(name);
        Ok(())
    }

    /// Records that v3 has granted a permission that the role now has.
    pub(crate) fn record_v3_grant(&mut self, name: &str, permission: &Permission) {
        let Some(role) = self.roles.get_mut(name).map(Arc::make_mut) else { return };
        role.v3_grants.retain(|(keys, _)| *keys != permission.keys);
        role.v3_grants.extend(Role::v3_grants_of(permission));
        self.refresh_holders(name);
    }

    pub(crate) fn revoke_permission(
        &mut self,
        name: &str,
        keys: &KeyRange,
    ) -> Result<(), AuthError> {
        let role = self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)?;
        let found = role.permissions.binary_search_by(|found| found.keys.cmp(keys));
        let at = found.map_err(|_| AuthError::PermissionNotGranted)?;
        let role = Arc::make_mut(role);
        role.permissions.remove(at);
        role.v3_grants.retain(|(granted, _)| granted != keys);
        self.revision += 1;
        self.refresh_holders(name);
        Ok(())
    }

    fn holders(&self, role: &str) -> BTreeSet<String> {
        let holders = self.users.iter().filter(|(_, user)| user.roles.contains(role));
        holders.map(|(name, _)| name.clone()).collect()
    }

    fn refresh_holders(&mut self, role: &str) {
        let holders = self.holders(role);
        self.refresh(|user| holders.contains(user));
    }

    /// Recomputes the effective permissions of the users selected by `wanted`.
    fn refresh(&mut self, wanted: impl Fn(&str) -> bool) {
        for (name, user) in self.users.iter().filter(|(name, _)| wanted(name)) {
            let effective = self.permissions_from(user.roles.iter().map(String::as_str));
            self.effective.insert(name.clone(), Arc::new(effective));
        }
    }

    fn permissions_from<'a>(
        &self,
        roles: impl Iterator<Item = &'a str> + Clone,
    ) -> EffectivePermissions {
        let existing = roles.clone().filter_map(|role| self.roles.get(role));
        let patterns = KeyAccess::ALL.map(|access| {
            let granted = existing.clone().flat_map(|role| role.v2_grants(access));
            KeySet::from_ranges(granted.map(|permission| &permission.keys))
        });
        let permissions = existing.flat_map(|role| &role.permissions);
        let keys_with = |wanted: fn(&Permission) -> bool| {
            KeySet::from_ranges(
                permissions
                    .clone()
                    .filter(|permission| wanted(permission))
                    .map(|permission| &permission.keys),
            )
        };
        EffectivePermissions {
            root: roles.clone().any(|role| role == ROOT),
            read: keys_with(|permission| permission.read),
            write: keys_with(|permission| permission.write),
            patterns,
        }
    }
}

/// The keys that a user or role may read and write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EffectivePermissions {
    root: bool,
    read: KeySet,
    write: KeySet,
    /// For each kind of access, the keys that v2 patterns grant.
    patterns: [KeySet; 2],
}

impl EffectivePermissions {
    /// Returns whether everything is allowed.
    pub fn is_root(&self) -> bool {
        self.root
    }

    /// Returns whether all keys of the range may be read.
    pub fn may_read(&self, keys: &KeyRange) -> bool {
        self.root || self.read.covers(&keys.key, &keys.range_end)
    }

    /// Returns whether all keys of the range may be written.
    pub fn may_write(&self, keys: &KeyRange) -> bool {
        self.root || self.write.covers(&keys.key, &keys.range_end)
    }

    /// Returns whether the key may be written.
    pub fn may_write_key(&self, key: &[u8]) -> bool {
        self.root || self.write.covers(key, b"")
    }

    /// Returns whether every key in a list may be written. `next` returns the first key in the list
    /// that is greater than or equal to its argument.
    pub fn may_write_each<'a>(&self, next: impl FnMut(&[u8]) -> Option<&'a Bytes>) -> bool {
        self.root || self.write.covers_each(next)
    }

    /// Returns whether every key in a list may be read. `next` returns the first key in the list
    /// that is greater than or equal to its argument.
    pub fn may_read_each<'a>(&self, next: impl FnMut(&[u8]) -> Option<&'a Bytes>) -> bool {
        self.root || self.read.covers_each(next)
    }

    /// Returns the readable parts of an interval, in ascending order.
    pub fn readable_part(&self, keys: &KeySpan) -> Vec<KeySpan> {
        if self.root {
            return vec![keys.clone()];
        }
        self.read.intersection(keys)
    }

    pub fn may_access_key(&self, access: KeyAccess, key: &[u8]) -> bool {
        match access {
            KeyAccess::Read => self.may_read_key(key),
            KeyAccess::Write => self.may_write_key(key),
        }
    }

    /// Returns whether a v2 pattern grants `access` to the key.
    pub fn has_pattern_for(&self, access: KeyAccess, key: &[u8]) -> bool {
        self.patterns[access as usize].covers(key, b"")
    }

    pub fn may_read_key(&self, key: &[u8]) -> bool {
        self.root || self.read.covers(key, b"")
    }
}

#[cfg(test)]
mod tests;
