//! Users and roles, and the changes that both APIs make to them.

use std::collections::{BTreeMap, BTreeSet};

use callboard::command::{AuthChange, KeyRange, V2AuthChange, V2Permissions, V2RolePut, V2UserPut};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Write,
}

/// The permissions of a role. The value is true if the permission counts as a v2 pattern.
pub type Role = BTreeMap<(KeyRange, Access), bool>;

#[derive(Clone, Debug, Default)]
pub struct Accounts {
    pub is_enabled: bool,
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, Role>,
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn patterns(permissions: &V2Permissions) -> impl Iterator<Item = (KeyRange, Access)> {
    let read = permissions.read.iter().map(|keys| (keys.clone(), Access::Read));
    read.chain(permissions.write.iter().map(|keys| (keys.clone(), Access::Write)))
}

impl Accounts {
    /// Returns the accounts after a change, or `None` if the change is invalid.
    pub fn changed(&self, change: &AuthChange, is_raised: bool) -> Option<Accounts> {
        let mut after = self.clone();
        after.change(change, is_raised)?;
        let has_root = after.users.get("root").is_some_and(|roles| roles.contains("root"));
        (has_root || !after.is_enabled).then_some(after)
    }

    fn change(&mut self, change: &AuthChange, is_raised: bool) -> Option<()> {
        match change {
            AuthChange::Enable => self.is_enabled = true,
            AuthChange::Disable => self.is_enabled = false,
            AuthChange::UserAdd { name, .. } => {
                require(self.users.insert(name.clone(), BTreeSet::new()).is_none())?;
            }
            AuthChange::UserDelete { name } | AuthChange::V2(V2AuthChange::DeleteUser { name }) => {
                self.users.remove(name)?;
            }
            AuthChange::UserChangePassword { name, .. } => require(self.users.contains_key(name))?,
            AuthChange::UserGrantRole { user, role } => {
                require(role == "root" || self.roles.contains_key(role))?;
                self.users.get_mut(user)?.insert(role.clone());
            }
            AuthChange::UserRevokeRole { user, role } => {
                require(self.users.get_mut(user)?.remove(role))?;
            }
            AuthChange::RoleAdd { name } => {
                require(self.roles.insert(name.clone(), Role::new()).is_none())?;
            }
            AuthChange::RoleDelete { name } | AuthChange::V2(V2AuthChange::DeleteRole { name }) => {
                self.roles.remove(name)?;
                self.users.values_mut().for_each(|roles| _ = roles.remove(name));
            }
            AuthChange::RoleGrantPermission { name, permission } => {
                let role = self.roles.get_mut(name)?;
                role.retain(|(keys, _), _| *keys != permission.keys);
                let read = permission.read.then_some(Access::Read);
                for access in read.into_iter().chain(permission.write.then_some(Access::Write)) {
                    role.insert((permission.keys.clone(), access), !is_raised);
                }
            }
            AuthChange::RoleRevokePermission { name, keys } => {
                let role = self.roles.get_mut(name)?;
                require(role.keys().any(|granted| granted.0 == *keys))?;
                role.retain(|granted, _| granted.0 != *keys);
            }
            AuthChange::Login { user, .. } => {
                require(self.is_enabled && self.users.contains_key(user))?;
            }
            AuthChange::V2(V2AuthChange::Enable) => {
                require(!self.is_enabled)?;
                self.is_enabled = true;
                self.users.get_mut("root")?.insert("root".to_owned());
                let all = KeyRange { key: "/".into(), range_end: "0".into() };
                let guest = [Access::Read, Access::Write].map(|it| ((all.clone(), it), true));
                self.roles.entry("guest".to_owned()).or_insert(guest.into());
            }
            AuthChange::V2(V2AuthChange::Disable) => {
                require(self.is_enabled)?;
                self.is_enabled = false;
            }
            AuthChange::V2(V2AuthChange::PutUser(put)) => self.put_user(put)?,
            AuthChange::V2(V2AuthChange::PutRole(put)) => self.put_role(put)?,
        }
        Some(())
    }

    fn put_user(&mut self, put: &V2UserPut) -> Option<()> {
        if put.grant.is_empty() && put.revoke.is_empty() {
            require(put.password_hash.is_some())?;
            require(put.roles.is_empty() || !self.users.contains_key(&put.name))?;
            self.users.entry(put.name.clone()).or_default().extend(put.roles.clone());
            return Some(());
        }
        let roles = self.users.get_mut(&put.name)?;
        require(put.grant.iter().all(|role| roles.insert(role.clone())))?;
        require(put.revoke.iter().all(|role| roles.remove(role)))
    }

    fn put_role(&mut self, put: &V2RolePut) -> Option<()> {
        if patterns(&put.grant).chain(patterns(&put.revoke)).next().is_none() {
            let role = patterns(&put.permissions).map(|pattern| (pattern, true)).collect();
            return require(self.roles.insert(put.name.clone(), role).is_none());
        }
        let role = self.roles.get_mut(&put.name)?;
        let before = role.clone();
        require(patterns(&put.grant).all(|pattern| role.insert(pattern, true).is_none()))?;
        for pattern in patterns(&put.revoke) {
            role.remove(&pattern);
        }
        require(*role != before)
    }
}
