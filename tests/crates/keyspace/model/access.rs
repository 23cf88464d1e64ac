//! Decides which requests the permissions of a user and the alarms allow.

use callboard::command::{
    AlarmKind, AuthChange, AuthInfo, KeyRange, V2AuthInfo, V2Command, V2Op, V3DeleteRange, V3Op,
    V3Put, V3RequestOp, V3Txn,
};
use callboard::storage::{mvcc::auth::AuthError, v3::V3Error};

use super::users::Access::{self, Read, Write};
use super::users::Role;
use super::v2::Target;
use super::v3::is_in_range;
use super::{Model, text};

/// The roles of a caller.
pub struct Permissions<'a> {
    is_root: bool,
    roles: Vec<&'a Role>,
}

fn below(path: &str) -> KeyRange {
    let stem = path.trim_end_matches('/');
    KeyRange { key: format!("{stem}/").into(), range_end: format!("{stem}0").into() }
}

impl Permissions<'_> {
    /// Returns each granted range, and whether it is a v2 pattern.
    fn granted(&self, access: Access) -> impl Iterator<Item = (&KeyRange, bool)> {
        let all = self.roles.iter().flat_map(|role| role.iter());
        all.filter(move |it| it.0.1 == access).map(|((keys, _), &is_pattern)| (keys, is_pattern))
    }

    fn allow_key(&self, access: Access, name: &str) -> bool {
        self.is_root || self.granted(access).any(|(keys, _)| is_in_range(keys, name))
    }

    /// A gap can only begin at the start of the range, or at the end of a permission.
    fn allow(&self, access: Access, range: &KeyRange) -> bool {
        let ends = self.granted(access).map(|(keys, _)| match text(&keys.range_end) {
            "" => format!("{}\0", text(&keys.key)),
            end => end.to_owned(),
        });
        self.allow_key(access, text(&range.key))
            && ends.filter(|end| is_in_range(range, end)).all(|end| self.allow_key(access, &end))
    }

    /// Only a v2 pattern extends from the path with a trailing slash to the file.
    fn allow_file(&self, access: Access, path: &str, has_slash: bool) -> bool {
        let mut patterns = self.granted(access).filter(|it| has_slash && it.1);
        self.allow_key(access, path) || patterns.any(|it| is_in_range(it.0, &format!("{path}/")))
    }

    pub fn may_read_file(&self, path: &str, has_slash: bool) -> bool {
        self.allow_file(Read, path, has_slash)
    }

    pub fn may_read_below(&self, path: &str) -> bool {
        self.allow(Read, &below(path))
    }

    pub fn may_write_file(&self, path: &str, has_slash: bool) -> bool {
        self.allow_file(Write, path, has_slash)
    }
}

impl Model {
    /// Returns the permissions of a caller, or `None` if it must authenticate again. The generator
    /// marks outdated credentials with the auth revision 0.
    pub fn permissions(&self, caller: &V2AuthInfo) -> Option<Permissions<'_>> {
        let names: Vec<&str> = match caller {
            _ if !self.accounts.is_enabled => vec!["root"],
            V2AuthInfo::Guest => vec!["guest"],
            V2AuthInfo::User(AuthInfo { auth_revision: 0, .. }) => return None,
            V2AuthInfo::User(AuthInfo { user, .. }) => {
                self.accounts.users.get(user)?.iter().map(String::as_str).collect()
            }
        };
        let roles = names.iter().filter_map(|&name| self.accounts.roles.get(name)).collect();
        Some(Permissions { is_root: names.contains(&"root"), roles })
    }

    pub(super) fn permits_v2(&self, V2Command { path, op, caller }: &V2Command) -> bool {
        caller.as_ref().is_none_or(|it| self.permits_request(it, text(path), self.is_raised, op))
    }

    /// Returns whether a caller may request a v2 write, with or without a trailing slash.
    pub fn permits_request(
        &self,
        caller: &V2AuthInfo,
        path: &str,
        has_slash: bool,
        op: &V2Op,
    ) -> bool {
        let Some(permissions) = self.permissions(caller) else { return false };
        if permissions.is_root {
            return true;
        }
        let (contents, target) = (below(path), self.target(path, op));
        let is_dir = target.map_or(self.dir(path).is_some(), |target| target == Target::Dir);
        let is_file = matches!(op, V2Op::Set(write) | V2Op::Create(write) if !write.dir)
            || target.is_some_and(|target| target != Target::Dir);
        let allows_path = |access| {
            permissions.allow_file(access, path, has_slash)
                || has_slash && !is_file && permissions.allow_key(access, text(&contents.key))
        };
        let allows_contents = permissions.allow(Write, &contents);
        let names_dir = match op {
            V2Op::CreateInOrder(_) => return allows_contents,
            V2Op::Set(write) | V2Op::Create(write) | V2Op::Update(write) => write.dir,
            V2Op::Delete { dir, recursive } => *dir || *recursive,
            V2Op::CompareAndSwap { .. } | V2Op::CompareAndDelete(_) => {
                // A comparison needs the permissions of a get, which may be a listing.
                let mut names = self.keys.iter().map(|key| &key.name).chain(self.dirs.keys());
                let is_listing = target.is_none()
                    && names.any(|it| is_in_range(&contents, it) && it != text(&contents.key));
                if !allows_path(Read) || is_listing && !permissions.allow(Read, &contents) {
                    return false;
                }
                false
            }
        };
        allows_path(Write) && (allows_contents || !(names_dir || is_dir))
    }

    pub(super) fn admit_v3(&self, caller: Option<&AuthInfo>, op: &V3Op) -> Result<(), V3Error> {
        match op {
            V3Op::LeaseExpire { .. }
            | V3Op::LeaseCheckpoint { .. }
            | V3Op::Auth(AuthChange::Login { .. }) => return Ok(()),
            V3Op::ReleaseContender { .. } => {}
            _ => self.authorize_v3(caller, op)?,
        }
        let needs_space = match op {
            V3Op::Put(_) | V3Op::LeaseGrant { .. } => true,
            V3Op::Txn(txn) => has_put(txn),
            _ => false,
        };
        if self.has_alarm(AlarmKind::Corrupt) {
            return Err(V3Error::Corrupt);
        }
        if self.has_alarm(AlarmKind::NoSpace) && needs_space {
            return Err(V3Error::NoSpace);
        }
        Ok(())
    }

    fn authorize_v3(&self, caller: Option<&AuthInfo>, op: &V3Op) -> Result<(), V3Error> {
        if !self.accounts.is_enabled {
            return Ok(());
        }
        let caller = V2AuthInfo::User(caller.ok_or(V3Error::Auth(AuthError::UserEmpty))?.clone());
        let permissions = self.permissions(&caller).ok_or(V3Error::AuthOldRevision)?;
        let is_allowed = match op {
            V3Op::Put(put) => self.permits_put(&permissions, put),
            V3Op::DeleteRange(delete) => permits_delete(&permissions, delete),
            V3Op::Txn(txn) => self.permits_txn(&permissions, txn),
            V3Op::LeaseGrant { .. } => true,
            V3Op::LeaseRevoke { id } => self.permits_lease(&permissions, id.0),
            _ => permissions.is_root,
        };
        if is_allowed { Ok(()) } else { Err(V3Error::PermissionDenied) }
    }

    fn permits_lease(&self, permissions: &Permissions<'_>, id: i64) -> bool {
        let mut keys = self.keys.iter().filter(|key| key.lease == id);
        !self.leases.contains_key(&id) || keys.all(|key| permissions.allow_key(Write, &key.name))
    }

    fn permits_put(&self, permissions: &Permissions<'_>, put: &V3Put) -> bool {
        permissions.allow_key(Write, text(&put.key))
            && (!put.prev_kv || permissions.allow_key(Read, text(&put.key)))
            && self.permits_lease(permissions, put.lease.0)
    }

    fn permits_txn(&self, permissions: &Permissions<'_>, txn: &V3Txn) -> bool {
        txn.compare.iter().all(|compare| permissions.allow(Read, &compare.keys))
            && txn.success.iter().chain(&txn.failure).all(|op| match op {
                V3RequestOp::Range(query) => permissions.allow(Read, &query.keys),
                V3RequestOp::Put(put) => self.permits_put(permissions, put),
                V3RequestOp::DeleteRange(delete) => permits_delete(permissions, delete),
                V3RequestOp::Txn(nested) => self.permits_txn(permissions, nested),
            })
    }
}

fn permits_delete(permissions: &Permissions<'_>, delete: &V3DeleteRange) -> bool {
    permissions.allow(Write, &delete.keys)
        && (!delete.prev_kv || permissions.allow(Read, &delete.keys))
}

fn has_put(txn: &V3Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        V3RequestOp::Txn(nested) => has_put(nested),
        op => matches!(op, V3RequestOp::Put(_)),
    })
}
