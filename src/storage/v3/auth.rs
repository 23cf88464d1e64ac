//! Permission checks for v3 operations, and changes to users and roles. [`permits`] is called when
//! a request is accepted, and again when its entry is applied.

use std::sync::Arc;

use super::{V3Error, V3Outcome};
use crate::{
    command::{
        AuthChange, AuthInfo, KeyRange, TrialChange, V3Command, V3DeleteRange, V3Op, V3Put,
        V3Range, V3RequestOp, V3Txn,
    },
    storage::mvcc::{
        State,
        auth::{AuthError, EffectivePermissions},
    },
    types::{ClusterVersion, LeaseId},
};

/// The first permission that a request lacks. The caller sees it, so it has only keys that the
/// request names, and never those of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingPermission {
    Read(KeyRange),
    Write(KeyRange),
    ReadKeysOfLease,
    WriteKeysOfLease,
    Root,
}

/// Checks that the caller of a command may execute it. Commands that the member proposes internally
/// need no permission. Neither does a login, whose user is not authenticated yet.
pub(super) fn authorize(state: &State, command: &V3Command) -> Result<(), V3Error> {
    let needs_no_caller = matches!(
        command.op,
        V3Op::LeaseExpire { .. }
            | V3Op::LeaseCheckpoint { .. }
            | V3Op::ReleaseContender { .. }
            | V3Op::Auth(AuthChange::Login { .. })
    );
    if needs_no_caller {
        return Ok(());
    }
    let Some(permissions) = permissions_of(state, command.caller.as_ref())? else { return Ok(()) };
    permits(state, permissions, &command.op).map_err(|_| V3Error::PermissionDenied)
}

/// Returns the permissions of a command's user, or `None` if authentication is disabled.
pub(super) fn permissions_of<'a>(
    state: &'a State,
    caller: Option<&AuthInfo>,
) -> Result<Option<&'a EffectivePermissions>, V3Error> {
    if !state.auth().enabled() {
        return Ok(None);
    }
    let caller = caller.ok_or(V3Error::Auth(AuthError::UserEmpty))?;
    let permissions = state.auth().permissions_of(&caller.user, caller.auth_revision);
    Ok(Some(permissions.ok_or(V3Error::AuthOldRevision)?))
}

/// Checks that `permissions` allow the conditional writes of a trial.
pub fn permits_trial(
    state: &State,
    permissions: &EffectivePermissions,
    change: &TrialChange,
) -> Result<(), MissingPermission> {
    change.writes.iter().try_for_each(|write| {
        permits_read(permissions, &KeyRange::one(write.put.key.clone()))?;
        permits_put(state, permissions, &write.put)
    })
}

/// Checks that `permissions` allow `op`.
pub fn permits(
    state: &State,
    permissions: &EffectivePermissions,
    op: &V3Op,
) -> Result<(), MissingPermission> {
    match op {
        V3Op::Put(put) => permits_put(state, permissions, put),
        V3Op::DeleteRange(delete) => permits_delete(permissions, delete),
        V3Op::Txn(txn) => permits_txn(state, permissions, txn),
        V3Op::LeaseGrant { .. } => Ok(()),
        V3Op::LeaseRevoke { id } => permits_lease(state, permissions, *id),
        V3Op::Compact { .. }
        | V3Op::LeaseExpire { .. }
        | V3Op::LeaseCheckpoint { .. }
        | V3Op::ReleaseContender { .. }
        | V3Op::Auth(_) => require(permissions.is_root(), || MissingPermission::Root),
    }
}

/// Checks that `permissions` allow reading a range.
pub fn permits_range(
    permissions: &EffectivePermissions,
    query: &V3Range,
) -> Result<(), MissingPermission> {
    permits_read(permissions, &query.keys)
}

/// Checks that `permissions` allow reading these keys.
pub fn permits_read(
    permissions: &EffectivePermissions,
    keys: &KeyRange,
) -> Result<(), MissingPermission> {
    require(permissions.may_read(keys), || MissingPermission::Read(keys.clone()))
}

/// Checks that `permissions` allow every operation in both branches of a transaction, including nested
/// transactions.
pub fn permits_txn(
    state: &State,
    permissions: &EffectivePermissions,
    txn: &V3Txn,
) -> Result<(), MissingPermission> {
    for compare in &txn.compare {
        permits_read(permissions, &compare.keys)?;
    }
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        V3RequestOp::Range(query) => permits_range(permissions, query),
        V3RequestOp::Put(put) => permits_put(state, permissions, put),
        V3RequestOp::DeleteRange(delete) => permits_delete(permissions, delete),
        V3RequestOp::Txn(inner) => permits_txn(state, permissions, inner),
    })
}

/// Checks that `permissions` allow revoking a lease or attaching a key to it. Both can affect all keys
/// of the lease.
pub fn permits_lease(
    state: &State,
    permissions: &EffectivePermissions,
    lease: LeaseId,
) -> Result<(), MissingPermission> {
    let is_allowed = permissions.may_write_each(|from| state.key_of_lease_from(lease, from));
    require(is_allowed, || MissingPermission::WriteKeysOfLease)
}

/// Checks that `permissions` allow returning the keys of a lease.
pub fn permits_lease_keys(
    state: &State,
    permissions: &EffectivePermissions,
    lease: LeaseId,
) -> Result<(), MissingPermission> {
    let is_allowed = permissions.may_read_each(|from| state.key_of_lease_from(lease, from));
    require(is_allowed, || MissingPermission::ReadKeysOfLease)
}

fn permits_put(
    state: &State,
    permissions: &EffectivePermissions,
    put: &V3Put,
) -> Result<(), MissingPermission> {
    let key = || KeyRange::one(put.key.clone());
    require(permissions.may_write_key(&put.key), || MissingPermission::Write(key()))?;
    require(!put.prev_kv || permissions.may_read_key(&put.key), || MissingPermission::Read(key()))?;
    if put.lease.0 == 0 { Ok(()) } else { permits_lease(state, permissions, put.lease) }
}

fn permits_delete(
    permissions: &EffectivePermissions,
    delete: &V3DeleteRange,
) -> Result<(), MissingPermission> {
    require(permissions.may_write(&delete.keys), || MissingPermission::Write(delete.keys.clone()))?;
    if delete.prev_kv { permits_read(permissions, &delete.keys) } else { Ok(()) }
}

fn require(
    is_allowed: bool,
    missing: impl FnOnce() -> MissingPermission,
) -> Result<(), MissingPermission> {
    if is_allowed { Ok(()) } else { Err(missing()) }
}

/// Changes users and roles.
pub(super) fn change(state: &mut State, change: &AuthChange) -> Result<V3Outcome, V3Error> {
    let auth = &mut state.auth;
    // Each member keeps its own token table. This only validates the login, with the same result on
    // every member.
    if let AuthChange::Login { user, auth_revision, .. } = change {
        return match auth.permissions_of(user, *auth_revision) {
            _ if !auth.enabled() => Err(V3Error::Auth(AuthError::NotEnabled)),
            Some(_) => Ok(V3Outcome::Done),
            None => Err(V3Error::AuthOldRevision),
        };
    }
    let auth = Arc::make_mut(auth);
    if let AuthChange::V2(change) = change {
        let to_error = |error| V3Error::Auth(AuthError::V2(error));
        return auth.change_v2(change).map(V3Outcome::V2Auth).map_err(to_error);
    }
    let result = match change {
        AuthChange::Enable => auth.enable(),
        AuthChange::Disable => {
            auth.disable();
            Ok(())
        }
        AuthChange::UserAdd { name, password_hash } => auth.add_user(name, password_hash.clone()),
        AuthChange::UserDelete { name } => auth.delete_user(name),
        AuthChange::UserChangePassword { name, password_hash } => {
            auth.change_password(name, password_hash)
        }
        AuthChange::UserGrantRole { user, role } => auth.grant_role(user, role),
        AuthChange::UserRevokeRole { user, role } => auth.revoke_role(user, role),
        AuthChange::RoleAdd { name } => auth.add_role(name),
        AuthChange::RoleDelete { name } => auth.delete_role(name),
        AuthChange::RoleGrantPermission { name, permission } => {
            let granted = auth.grant_permission(name, permission);
            if granted.is_ok() && state.cluster_version >= ClusterVersion::V0_5 {
                auth.record_v3_grant(name, permission);
            }
            granted
        }
        AuthChange::RoleRevokePermission { name, keys } => auth.revoke_permission(name, keys),
        AuthChange::Login { .. } | AuthChange::V2(_) => Ok(()), // handled above
    };
    result.map(|()| V3Outcome::Done).map_err(V3Error::Auth)
}
