//! Users and roles: the users that clients act as, and the administrator's changes to their
//! permissions.

use callboard::command::{
    AuthChange, AuthInfo, Command, KeyRange, PasswordHash, Permission, V2AuthInfo,
};
use callboard::storage::mvcc::{State, auth::EffectivePermissions};

use super::random::Random;
use super::world::World;

/// The users. A client acts for one of them, the operator and every third client for `root`.
const USERS: [&str; 3] = ["root", "ann", "ben"];
const ROLES: [&str; 2] = ["reader", "writer"];

/// The changes with which authentication begins. Afterwards they are drawn.
pub fn first_changes() -> Vec<AuthChange> {
    let mut changes: Vec<AuthChange> = USERS.iter().map(|user| add_user(user)).collect();
    changes.push(grant("root", "root"));
    changes.extend(ROLES.iter().map(|role| AuthChange::RoleAdd { name: (*role).to_owned() }));
    changes.push(permit("reader", everything(), false));
    changes.push(permit("writer", everything(), true));
    changes.extend([grant("ann", "writer"), grant("ben", "reader"), AuthChange::Enable]);
    changes.reverse(); // they are taken from the end
    changes
}

/// Generates a change. Many are rejected, depending on earlier ones.
pub fn draw_change(r: &mut Random) -> AuthChange {
    let (user, role) = (r.pick(&USERS[1..]), r.pick(&ROLES));
    let keys = if r.per_mille(300) { KeyRange::one("/k/0") } else { everything() };
    match r.below(20) {
        0..4 => grant(user, role),
        4..7 => AuthChange::UserRevokeRole { user: user.to_owned(), role: role.to_owned() },
        7..11 => permit(role, keys, r.per_mille(600)),
        11..13 => AuthChange::RoleRevokePermission { name: role.to_owned(), keys },
        13..15 => add_user(user),
        15 => AuthChange::UserDelete { name: user.to_owned() },
        16 => AuthChange::UserChangePassword { name: user.to_owned(), password_hash: hash(user) },
        17 => AuthChange::RoleDelete { name: role.to_owned() },
        18 => AuthChange::Disable,
        _ => AuthChange::Enable,
    }
}

fn everything() -> KeyRange {
    KeyRange { key: "/".into(), range_end: "0".into() }
}

fn hash(user: &str) -> PasswordHash {
    PasswordHash(format!("hash of {user}'s password"))
}

fn add_user(name: &str) -> AuthChange {
    AuthChange::UserAdd { name: name.to_owned(), password_hash: Some(hash(name)) }
}

fn grant(user: &str, role: &str) -> AuthChange {
    AuthChange::UserGrantRole { user: user.to_owned(), role: role.to_owned() }
}

fn permit(role: &str, keys: KeyRange, write: bool) -> AuthChange {
    let permission = Permission { keys, read: true, write };
    AuthChange::RoleGrantPermission { name: role.to_owned(), permission }
}

/// Returns the user of a client as a member authenticates it; `None` while that member needs no
/// authentication.
fn authenticate(state: &State, client: Option<usize>) -> Option<AuthInfo> {
    let auth = state.auth();
    let user = USERS[client.unwrap_or(0) % USERS.len()].to_owned();
    auth.enabled().then(|| AuthInfo { user, auth_revision: auth.revision() })
}

impl World {
    /// Adds the client's user to a command that it sends to member `m`.
    pub fn identify(&self, m: usize, client: Option<usize>, command: &mut Command) {
        let Some(run) = &self.members[m].run else { return };
        let caller = authenticate(&run.state(), client);
        match command {
            Command::V3(command) => command.caller = caller,
            Command::V2(command) => command.caller = caller.map(V2AuthInfo::User),
            _ => {}
        }
    }
}

/// Whether a client may read these keys, by the users and roles of `state`.
pub fn may_read(state: &State, client: Option<usize>, keys: &KeyRange) -> bool {
    let Some(caller) = authenticate(state, client) else { return true };
    let permissions = state.auth().permissions_of(&caller.user, caller.auth_revision);
    permissions.is_some_and(|permissions| EffectivePermissions::may_read(permissions, keys))
}
