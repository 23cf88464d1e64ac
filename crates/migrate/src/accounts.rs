//! Reads a cluster's users and roles, and copies roles and their grants.

use std::collections::{BTreeMap, BTreeSet};

use callboard_client::rpc::{
    RpcError,
    api::{
        authpb::Permission,
        etcdserverpb::{
            AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
            AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthUserGetRequest,
            AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
        },
    },
    server_error::ServerErrorKind,
};
use tonic::Code;

use crate::cluster::V3Cluster;

/// The name of both the user and the role that have all permissions.
pub const ROOT: &str = "root";

/// The role whose permissions Callboard gives to anonymous v2 clients. In etcd's v3 API, it is an
/// ordinary role.
pub const GUEST: &str = "guest";

/// The role in which earlier releases record the users that they have copied. It is never copied itself.
pub const ORIGINS_ROLE: &str = "callboard/migration";

/// A role's permissions, keyed by range start and end.
type Permissions = BTreeMap<(Vec<u8>, Vec<u8>), Permission>;

/// The users and roles of a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Accounts {
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    /// The permissions of each role.
    pub roles: BTreeMap<String, Permissions>,
    /// The roles that have permissions on no keys. Older releases of etcd store those, but Callboard
    /// rejects them, so `roles` omits them.
    pub roles_with_empty_ranges: Vec<String>,
}

impl Accounts {
    /// Reads the users and roles. Returns `None` if the client's user lacks permission.
    pub async fn read(cluster: &V3Cluster<'_>) -> Result<Option<Accounts>, RpcError> {
        match Self::read_all(cluster).await {
            Err(error) if error.code() == Some(Code::PermissionDenied) => Ok(None),
            Err(error) if error.is(ServerErrorKind::NoUser) => Ok(None),
            accounts => accounts.map(Some),
        }
    }

    /// Reads the source's users and roles, under the names that they must have at the target. As in
    /// a restore, etcd's `guest` is `guest-v3` in Callboard.
    pub async fn read_for(
        source: &V3Cluster<'_>,
        target: &V3Cluster<'_>,
    ) -> Result<Option<Accounts>, RpcError> {
        let Some(mut accounts) = Self::read(source).await? else { return Ok(None) };
        if source.is_callboard == target.is_callboard {
            return Ok(Some(accounts));
        }
        let present = Self::read(target).await?.unwrap_or_default();
        let (etcd, callboard) =
            if target.is_callboard { (&accounts, &present) } else { (&present, &accounts) };
        let Some(permissions) = etcd.roles.get(GUEST) else { return Ok(Some(accounts)) };
        let mut alias = format!("{GUEST}-v3");
        for number in 2.. {
            if !etcd.roles.contains_key(&alias) {
                break;
            }
            alias = format!("{GUEST}-v3-{number}");
        }
        let has_alias = callboard.roles.contains_key(&alias);
        if target.is_callboard && (has_alias || callboard.roles.get(GUEST) != Some(permissions)) {
            accounts.rename_role(GUEST, &alias);
        } else if has_alias {
            accounts.rename_role(&alias, GUEST);
        }
        Ok(Some(accounts))
    }

    /// Renames a role. Any role that had the new name is dropped, with its grants.
    fn rename_role(&mut self, from: &str, to: &str) {
        let permissions = self.roles.remove(from).unwrap_or_default();
        self.roles.insert(to.to_owned(), permissions);
        for roles in self.users.values_mut() {
            roles.remove(to);
            if roles.remove(from) {
                roles.insert(to.to_owned());
            }
        }
    }

    async fn read_all(cluster: &V3Cluster<'_>) -> Result<Accounts, RpcError> {
        let mut accounts = Accounts::default();
        let roles = cluster.call(AuthRoleListRequest {}).await?.roles;
        for role in roles.into_iter().filter(|role| role != ORIGINS_ROLE) {
            let response = cluster.call(AuthRoleGetRequest { role: role.clone() }).await?;
            let is_empty = |it: &Permission| role != ROOT && is_empty_range(it, cluster);
            if response.perm.iter().any(is_empty) {
                accounts.roles_with_empty_ranges.push(role.clone());
            }
            let permissions = response.perm.into_iter().filter(|it| !is_empty(it));
            let by_range = permissions.map(|it| ((it.key.to_vec(), it.range_end.to_vec()), it));
            accounts.roles.insert(role.clone(), by_range.collect());
        }
        for name in cluster.call(AuthUserListRequest {}).await?.users {
            let response = cluster.call(AuthUserGetRequest { name: name.clone() }).await?;
            accounts.users.insert(name, response.roles.into_iter().collect());
        }
        Ok(accounts)
    }
}

/// Returns whether a permission covers no keys. In etcd, the empty key sorts after all others.
fn is_empty_range(Permission { key, range_end, .. }: &Permission, cluster: &V3Cluster<'_>) -> bool {
    (key.is_empty() && !cluster.is_callboard)
        || (!matches!(range_end[..], [] | [0]) && key >= range_end)
}

/// Grants and revokes roles so that `user`, who has `present`, ends up with `wanted`.
pub async fn copy_grants(
    target: &V3Cluster<'_>,
    user: &str,
    wanted: &BTreeSet<String>,
    present: &BTreeSet<String>,
) -> Result<(), RpcError> {
    for role in wanted.difference(present) {
        let request = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.clone() };
        repeatable(target.call(request).await)?;
    }
    for role in present.difference(wanted) {
        let request = AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.clone() };
        repeatable(target.call(request).await)?;
    }
    Ok(())
}

/// Creates the `wanted` roles with exactly their permissions. Other roles are left unchanged.
pub async fn copy_roles(
    target: &V3Cluster<'_>,
    wanted: &Accounts,
    present: &Accounts,
) -> Result<(), RpcError> {
    for (role, permissions) in &wanted.roles {
        if !present.roles.contains_key(role) {
            repeatable(target.call(AuthRoleAddRequest { name: role.clone() }).await)?;
        }
        // This role has all permissions and cannot be modified.
        if role == ROOT {
            continue;
        }
        let nothing = BTreeMap::new();
        let known = present.roles.get(role).unwrap_or(&nothing);
        for (range, permission) in permissions {
            if known.get(range) != Some(permission) {
                let (name, perm) = (role.clone(), Some(permission.clone()));
                target.call(AuthRoleGrantPermissionRequest { name, perm }).await?;
            }
        }
        for ((key, range_end), _) in known.iter().filter(|(it, _)| !permissions.contains_key(*it)) {
            let (role, key) = (role.clone(), key.clone().into());
            let range_end = range_end.clone().into();
            let request = AuthRoleRevokePermissionRequest { role, key, range_end };
            repeatable(target.call(request).await)?;
        }
    }
    Ok(())
}

/// Ignores errors caused by retrying a request that had already succeeded.
pub fn repeatable<T>(response: Result<T, RpcError>) -> Result<(), RpcError> {
    match response {
        Err(error) => match error.server_error() {
            Some(
                ServerErrorKind::Exists
                | ServerErrorKind::NotGranted
                | ServerErrorKind::AlreadyGranted,
            ) => Ok(()),
            _ => Err(error),
        },
        Ok(_) => Ok(()),
    }
}
