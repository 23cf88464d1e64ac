//! Generates the callers of commands, and changes to users and roles.

use callboard::command::{
    AuthChange, AuthInfo, KeyRange, PasswordHash, Permission, TokenHash, V2AuthChange, V2AuthInfo,
    V2Permissions, V2RolePut, V2UserPut,
};
use callboard::storage::mvcc::State;

use super::Generator;

/// The user that is limited to a prefix.
pub const USER: &str = "ann";
/// The role of [`USER`].
pub const ROLE: &str = "team";

impl Generator {
    /// Returns the changes that enable authentication, in reverse order. Either API grants the prefix.
    pub(super) fn setup_changes(&mut self) -> Vec<AuthChange> {
        let (name, keys) = (ROLE.to_owned(), KeyRange::children_of(b"/a"));
        let grant = if self.random.percent(70) {
            let permission = Permission { keys, read: true, write: true };
            AuthChange::RoleGrantPermission { name, permission }
        } else {
            let grant = V2Permissions { read: vec![keys.clone()], write: vec![keys] };
            AuthChange::V2(V2AuthChange::PutRole(V2RolePut { name, grant, ..V2RolePut::default() }))
        };
        let mut changes = vec![AuthChange::RoleAdd { name: ROLE.to_owned() }, grant];
        for (user, role) in [("root", "root"), (USER, ROLE)] {
            let password_hash = Some(self.password());
            changes.push(AuthChange::UserAdd { name: user.into(), password_hash });
            changes.push(AuthChange::UserGrantRole { user: user.into(), role: role.into() });
        }
        changes.push(AuthChange::Enable);
        changes.reverse();
        changes
    }

    /// Returns a caller. A few have no credentials, or outdated ones with the auth revision 0.
    pub(super) fn caller(&mut self, state: &State) -> Option<AuthInfo> {
        (state.auth().enabled() && self.random.percent(95)).then(|| AuthInfo {
            user: self.random.pick(&["root", USER]).to_owned(),
            auth_revision: if self.random.percent(2) { 0 } else { state.auth().revision() },
        })
    }

    pub fn v2_caller(&mut self, state: &State) -> V2AuthInfo {
        self.caller(state).map_or(V2AuthInfo::Guest, V2AuthInfo::User)
    }

    fn password(&mut self) -> PasswordHash {
        PasswordHash(self.random.next().to_string())
    }

    fn user(&mut self) -> String {
        self.random.pick(&[USER, USER, "root"]).to_owned()
    }

    fn role(&mut self) -> String {
        self.random.pick(&[ROLE, ROLE, ROLE, "guest"]).to_owned()
    }

    /// Returns a key or a prefix, which both APIs can grant.
    fn granted_keys(&mut self) -> KeyRange {
        let path = self.random.pick(&["/a", "/a", "/a/b"]).as_bytes();
        if self.random.percent(25) { KeyRange::one(path) } else { KeyRange::children_of(path) }
    }

    pub(super) fn auth_change(&mut self, state: &State) -> AuthChange {
        variant! { self.random,
            2, AuthChange::Enable => AuthChange::Enable;
            1, AuthChange::Disable => AuthChange::Disable;
            2, AuthChange::UserAdd { .. } => {
                AuthChange::UserAdd { name: self.user(), password_hash: Some(self.password()) }
            };
            1, AuthChange::UserDelete { .. } => AuthChange::UserDelete { name: self.user() };
            1, AuthChange::UserChangePassword { .. } => {
                AuthChange::UserChangePassword { name: self.user(), password_hash: self.password() }
            };
            3, AuthChange::UserGrantRole { .. } => {
                AuthChange::UserGrantRole { user: self.user(), role: self.role() }
            };
            1, AuthChange::UserRevokeRole { .. } => {
                AuthChange::UserRevokeRole { user: self.user(), role: self.role() }
            };
            2, AuthChange::RoleAdd { .. } => AuthChange::RoleAdd { name: self.role() };
            1, AuthChange::RoleDelete { .. } => AuthChange::RoleDelete { name: self.role() };
            10, AuthChange::RoleGrantPermission { .. } => {
                let (read, write) = self.random.pick(&[(true, true), (true, false), (false, true)]);
                let permission = Permission { keys: self.granted_keys(), read, write };
                AuthChange::RoleGrantPermission { name: self.role(), permission }
            };
            3, AuthChange::RoleRevokePermission { .. } => {
                AuthChange::RoleRevokePermission { name: self.role(), keys: self.granted_keys() }
            };
            1, AuthChange::Login { .. } => {
                let auth_revision = state.auth().revision();
                AuthChange::Login { user: "root".into(), token: TokenHash([1; 32]), auth_revision }
            };
            16, AuthChange::V2(_) => AuthChange::V2(self.v2_auth_change());
        }
    }

    fn v2_auth_change(&mut self) -> V2AuthChange {
        variant! { self.random,
            2, V2AuthChange::Enable => V2AuthChange::Enable;
            1, V2AuthChange::Disable => V2AuthChange::Disable;
            3, V2AuthChange::PutUser(_) => V2AuthChange::PutUser(self.v2_user());
            1, V2AuthChange::DeleteUser { .. } => V2AuthChange::DeleteUser { name: self.user() };
            12, V2AuthChange::PutRole(_) => V2AuthChange::PutRole(self.v2_role());
            1, V2AuthChange::DeleteRole { .. } => V2AuthChange::DeleteRole { name: self.role() };
        }
    }

    fn v2_user(&mut self) -> V2UserPut {
        let mut put = V2UserPut { name: USER.to_owned(), ..V2UserPut::default() };
        match self.random.below(3) {
            0 => put.grant.push(self.role()),
            1 => put.revoke.push(self.role()),
            _ => {
                put.password_hash = self.random.percent(80).then(|| self.password());
                put.roles = self.several(1, Generator::role);
            }
        }
        put
    }

    fn v2_role(&mut self) -> V2RolePut {
        let mut put = V2RolePut { name: self.role(), ..V2RolePut::default() };
        let permissions = match self.random.below(5) {
            0 => &mut put.permissions,
            1 | 2 => &mut put.grant,
            _ => &mut put.revoke,
        };
        permissions.read = self.several(1, Generator::granted_keys);
        permissions.write = self.several(1, Generator::granted_keys);
        put
    }
}
