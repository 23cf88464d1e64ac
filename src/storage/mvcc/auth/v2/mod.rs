//! Manages users and roles by the rules of etcd's v2 API. v2 and v3 share the same users and roles.
//! A v2 pattern corresponds to a key range: `/a/*` means all keys that start with `/a/`.
//! Permissions that no pattern can express, such as arbitrary ranges or non-UTF-8 keys, are hidden
//! from v2 and preserved when v2 changes the role.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;

use super::{AuthState, KeyAccess, ROOT, Role, User};
use crate::command::{
    KeyRange, Permission, V2AuthChange, V2Permissions, V2RolePut, V2UserPut, prefix_range_end,
};

/// The role that applies to v2 requests without credentials. v3 has no equivalent.
pub const GUEST: &str = "guest";

/// The result of a change made through v2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2AuthOutcome {
    /// The change has no further result.
    Done,
    UserCreated,
    /// A user was changed and now has these roles.
    UserUpdated(BTreeSet<String>),
    RoleCreated,
    /// A role was changed and now has these permissions.
    RoleUpdated(Role),
}

/// The reason that a change made through v2 failed. Nothing was modified. A number is an index into
/// the request's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum V2AuthError {
    #[error("already enabled")]
    AlreadyEnabled,
    #[error("already disabled")]
    AlreadyDisabled,
    /// Authentication cannot be enabled without a `root` user.
    #[error("no root user")]
    NoRoot,
    /// A new user needs a password.
    #[error("user without a password")]
    EmptyPassword,
    /// The user already exists.
    #[error("user exists")]
    UserExists,
    /// The user does not exist.
    #[error("no such user")]
    NoSuchUser,
    #[error("the root user cannot be deleted while authentication is enabled")]
    RootUser,
    /// The user already has the role.
    #[error("duplicate role {0}")]
    DuplicateRole(usize),
    /// The user does not have the role.
    #[error("ungranted role {0}")]
    UngrantedRole(usize),
    /// The request does not change the user.
    #[error("user not updated")]
    UserNotUpdated,
    #[error("the root role cannot be changed")]
    RootRole,
    /// The role already exists.
    #[error("role exists")]
    RoleExists,
    /// The role does not exist.
    #[error("no such role")]
    NoSuchRole,
    /// The role already has this read permission.
    #[error("duplicate read permission {0}")]
    DuplicateRead(usize),
    /// The role already has this write permission.
    #[error("duplicate write permission {0}")]
    DuplicateWrite(usize),
    /// The request does not change the role.
    #[error("role not updated")]
    RoleNotUpdated,
}

impl AuthState {
    /// Whether the `guest` role may read and write `/*`, as it may when v2 has created it.
    pub fn has_unrestricted_guest(&self) -> bool {
        let guest = self.permissions_of_role(GUEST);
        guest.may_read(&below_root()) && guest.may_write(&below_root())
    }

    pub(crate) fn change_v2(
        &mut self,
        change: &V2AuthChange,
    ) -> Result<V2AuthOutcome, V2AuthError> {
        match change {
            V2AuthChange::Enable => self.enable_v2(),
            V2AuthChange::Disable if self.enabled => {
                self.disable();
                Ok(V2AuthOutcome::Done)
            }
            V2AuthChange::Disable => Err(V2AuthError::AlreadyDisabled),
            V2AuthChange::PutUser(put) => self.put_user(put),
            V2AuthChange::DeleteUser { name } => {
                if self.enabled && name == ROOT {
                    return Err(V2AuthError::RootUser);
                }
                self.delete_user(name).map_err(|_| V2AuthError::NoSuchUser)?;
                Ok(V2AuthOutcome::Done)
            }
            V2AuthChange::PutRole(put) => self.put_role(put),
            V2AuthChange::DeleteRole { name } => {
                if name == ROOT {
                    return Err(V2AuthError::RootRole);
                }
                self.delete_role(name).map_err(|_| V2AuthError::NoSuchRole)?;
                Ok(V2AuthOutcome::Done)
            }
        }
    }

    fn enable_v2(&mut self) -> Result<V2AuthOutcome, V2AuthError> {
        if self.enabled {
            return Err(V2AuthError::AlreadyEnabled);
        }
        let root = self.users.get_mut(ROOT).ok_or(V2AuthError::NoRoot)?;
        let mut is_new = Arc::make_mut(root).roles.insert(ROOT.to_owned());
        if !self.roles.contains_key(GUEST) {
            let all = V2Permissions { read: vec![below_root()], write: vec![below_root()] };
            self.roles.insert(GUEST.to_owned(), Arc::new(role_of(&all)));
            is_new = true;
        }
        if is_new {
            self.revision += 1;
            self.refresh(|_| true);
        }
        self.enabled = true;
        Ok(V2AuthOutcome::Done)
    }

    fn put_user(&mut self, put: &V2UserPut) -> Result<V2AuthOutcome, V2AuthError> {
        let is_update = !put.grant.is_empty() || !put.revoke.is_empty();
        let exists = self.users.contains_key(&put.name);
        if is_update || (put.roles.is_empty() && exists) {
            return self.update_user(put);
        }
        let hash = put.password_hash.clone().ok_or(V2AuthError::EmptyPassword)?;
        if exists {
            return Err(V2AuthError::UserExists);
        }
        let roles = with_required_role(&put.name, put.roles.iter().cloned().collect());
        self.revision += 1;
        let user = User { password_hash: Some(hash), roles, since: self.revision };
        self.users.insert(put.name.clone(), Arc::new(user));
        self.refresh(|name| name == put.name);
        Ok(V2AuthOutcome::UserCreated)
    }

    fn update_user(&mut self, put: &V2UserPut) -> Result<V2AuthOutcome, V2AuthError> {
        let user = self.users.get(&put.name).ok_or(V2AuthError::NoSuchUser)?;
        let before = with_required_role(&put.name, user.roles.clone());
        let mut roles = before.clone();
        for (at, role) in put.grant.iter().enumerate() {
            if !roles.insert(role.clone()) {
                return Err(V2AuthError::DuplicateRole(at));
            }
        }
        for (at, role) in put.revoke.iter().enumerate() {
            if !roles.remove(role) {
                return Err(V2AuthError::UngrantedRole(at));
            }
        }
        if roles == before && put.password_hash.is_none() {
            return Err(V2AuthError::UserNotUpdated);
        }
        self.revision += 1;
        let (revision, new_roles) = (self.revision, roles.clone());
        if let Some(user) = self.users.get_mut(&put.name).map(Arc::make_mut) {
            user.roles = with_required_role(&put.name, roles);
            if put.password_hash.is_some() {
                user.password_hash.clone_from(&put.password_hash);
                user.since = revision;
            }
        }
        self.refresh(|name| name == put.name);
        Ok(V2AuthOutcome::UserUpdated(new_roles))
    }

    fn put_role(&mut self, put: &V2RolePut) -> Result<V2AuthOutcome, V2AuthError> {
        if put.name == ROOT {
            return Err(V2AuthError::RootRole);
        }
        let before = self.roles.get(&put.name);
        if put.grant.is_empty() && put.revoke.is_empty() {
            if before.is_some() {
                return Err(V2AuthError::RoleExists);
            }
            self.roles.insert(put.name.clone(), Arc::new(role_of(&put.permissions)));
            self.revision += 1;
            self.refresh_holders(&put.name); // the role may have been granted before it existed
            return Ok(V2AuthOutcome::RoleCreated);
        }
        let before = before.ok_or(V2AuthError::NoSuchRole)?;
        let after = merged(before, put)?;
        if after == **before {
            return Err(V2AuthError::RoleNotUpdated);
        }
        self.roles.insert(put.name.clone(), Arc::new(after.clone()));
        self.revision += 1;
        self.refresh_holders(&put.name);
        Ok(V2AuthOutcome::RoleUpdated(after))
    }
}

/// Adds the `root` role if `name` is the `root` user, who must always have it.
fn with_required_role(name: &str, mut roles: BTreeSet<String>) -> BTreeSet<String> {
    if name == ROOT {
        roles.insert(ROOT.to_owned());
    }
    roles
}

/// Grants or revokes one kind of access to exactly these keys. Returns whether the role had it
/// before.
fn set_access(role: &mut Role, keys: &KeyRange, access: KeyAccess, allowed: bool) -> bool {
    role.v3_grants.remove(&(keys.clone(), access));
    let position = role.permissions.binary_search_by(|permission| permission.keys.cmp(keys));
    let at = match position {
        Ok(at) => at,
        Err(_) if !allowed => return false,
        Err(at) => {
            let no_access = Permission { keys: keys.clone(), read: false, write: false };
            role.permissions.insert(at, no_access);
            at
        }
    };
    let permission = &mut role.permissions[at];
    let had_access = match access {
        KeyAccess::Read => std::mem::replace(&mut permission.read, allowed),
        KeyAccess::Write => std::mem::replace(&mut permission.write, allowed),
    };
    if !permission.read && !permission.write {
        role.permissions.remove(at);
    }
    had_access
}

fn role_of(permissions: &V2Permissions) -> Role {
    let mut role = Role::default();
    for keys in &permissions.read {
        set_access(&mut role, keys, KeyAccess::Read, true);
    }
    for keys in &permissions.write {
        set_access(&mut role, keys, KeyAccess::Write, true);
    }
    role
}

fn merged(before: &Role, put: &V2RolePut) -> Result<Role, V2AuthError> {
    let mut role = before.clone();
    for (at, keys) in put.grant.read.iter().enumerate() {
        if set_access(&mut role, keys, KeyAccess::Read, true) {
            return Err(V2AuthError::DuplicateRead(at));
        }
    }
    for (at, keys) in put.grant.write.iter().enumerate() {
        if set_access(&mut role, keys, KeyAccess::Write, true) {
            return Err(V2AuthError::DuplicateWrite(at));
        }
    }
    for keys in &put.revoke.read {
        set_access(&mut role, keys, KeyAccess::Read, false);
    }
    for keys in &put.revoke.write {
        set_access(&mut role, keys, KeyAccess::Write, false);
    }
    Ok(role)
}

/// Returns the key range for the pattern `/*`.
fn below_root() -> KeyRange {
    KeyRange { key: Bytes::from_static(b"/"), range_end: Bytes::from_static(b"0") }
}

/// Returns the keys that a pattern matches: a prefix if it ends in `*`, otherwise a single key.
/// Returns `None` for an empty pattern.
pub fn keys_of_pattern(pattern: &str) -> Option<KeyRange> {
    let Some(prefix) = pattern.strip_suffix('*') else {
        return (!pattern.is_empty()).then(|| KeyRange::one(pattern.to_owned()));
    };
    let all = || Bytes::from_static(b"\0");
    if prefix.is_empty() {
        return Some(KeyRange { key: all(), range_end: all() });
    }
    let range_end = prefix_range_end(prefix.as_bytes()).into();
    Some(KeyRange { key: Bytes::from(prefix.to_owned()), range_end })
}

/// Returns the sorted patterns that a role may read and write. Omits permissions that no pattern
/// can express.
pub fn patterns(role: &Role) -> [Vec<String>; 2] {
    let patterns_with = |wanted: fn(&Permission) -> bool| {
        let matching = role.permissions.iter().filter(|permission| wanted(permission));
        let mut patterns: Vec<String> =
            matching.filter_map(|permission| pattern_of(&permission.keys)).collect();
        patterns.sort_unstable();
        patterns
    };
    [patterns_with(|permission| permission.read), patterns_with(|permission| permission.write)]
}

fn pattern_of(keys: &KeyRange) -> Option<String> {
    let text = std::str::from_utf8(&keys.key).ok()?;
    let pattern = match text {
        _ if keys.is_one() => text.to_owned(),
        "\0" if keys.is_open() => "*".to_owned(),
        prefix => format!("{prefix}*"),
    };
    // A single key can end in `*`, but as a pattern it would match other keys too.
    (keys_of_pattern(&pattern).as_ref() == Some(keys)).then_some(pattern)
}

#[cfg(test)]
mod tests;
