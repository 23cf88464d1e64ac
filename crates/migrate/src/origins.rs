//! Tells the users that came from the source from those that were added at the target. A user
//! without a password has no hash that would show this.
//!
//! The first run derives the answer from the target's state, and records it. The record is a role
//! that no user has, with a permission for each name, because a key would cost a revision.

use std::collections::{BTreeMap, BTreeSet};

use callboard_client::rpc::{
    RpcError,
    api::{
        authpb::Permission,
        etcdserverpb::{
            AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
            AuthRoleGrantPermissionRequest, AuthRoleListRequest, RangeRequest,
        },
    },
};

use crate::{
    accounts::{ORIGINS_ROLE, repeatable},
    cluster::V3Cluster,
    engine::position::POSITION_KEY,
};

/// The start of each key in the record. The rest is a user's name.
const KEY_PREFIX: &str = "callboard/migration/user/";
/// The name that is recorded last, to show that the record is complete. No user has it.
const COMPLETE: &str = "";

/// The record at the target.
#[derive(Default)]
struct Origins {
    users: BTreeSet<String>,
    is_complete: bool,
}

impl Origins {
    fn decode(permissions: &[Permission]) -> Origins {
        let names = permissions.iter().filter_map(|it| it.key.strip_prefix(KEY_PREFIX.as_bytes()));
        let mut users: BTreeSet<_> =
            names.map(|name| String::from_utf8_lossy(name).into_owned()).collect();
        Origins { is_complete: users.remove(COMPLETE), users }
    }

    /// Returns the permissions that add `names`, and then complete the record.
    fn encode_missing(&self, names: &BTreeSet<String>) -> Vec<Permission> {
        let names = names.difference(&self.users).map(String::as_str);
        let names = names.chain((!self.is_complete).then_some(COMPLETE));
        names
            .map(|name| Permission {
                key: format!("{KEY_PREFIX}{name}").into(),
                ..Permission::default()
            })
            .collect()
    }
}

/// Returns those of the target's users that may have come from the source. `set_at` has the auth
/// revision at which each was created or last got a password.
pub async fn possible_copies(
    source: &V3Cluster<'_>,
    target: &V3Cluster<'_>,
    set_at: &BTreeMap<String, u64>,
) -> Result<BTreeSet<String>, RpcError> {
    let recorded = read(target).await?;
    if recorded.is_complete {
        return Ok(recorded.users);
    }
    let position = target.call(RangeRequest { key: POSITION_KEY, ..Default::default() }).await?;
    // An earlier release records nothing, and a snapshot of Callboard keeps all auth revisions.
    let has_keys = position.header.unwrap_or_default().revision > 1;
    if !position.kvs.is_empty() || (source.is_callboard && has_keys) {
        return Ok(set_at.keys().cloned().collect());
    }
    Ok(restored_users(set_at, has_keys))
}

/// Returns the users that a restore of etcd's data may have created. Those have one auth revision,
/// and every later user has a higher one to itself.
fn restored_users(set_at: &BTreeMap<String, u64>, has_keys: bool) -> BTreeSet<String> {
    let first = set_at.values().min();
    let oldest = set_at.iter().filter(|(_, revision)| Some(*revision) == first);
    let oldest: BTreeSet<String> = oldest.map(|(name, _)| name.clone()).collect();
    // A single user in a cluster that has never had a key is simply the first that was added.
    if oldest.len() > 1 || has_keys { oldest } else { BTreeSet::new() }
}

async fn has_record(target: &V3Cluster<'_>) -> Result<bool, RpcError> {
    Ok(target.call(AuthRoleListRequest {}).await?.roles.iter().any(|role| role == ORIGINS_ROLE))
}

async fn read(target: &V3Cluster<'_>) -> Result<Origins, RpcError> {
    if !has_record(target).await? {
        return Ok(Origins::default());
    }
    let role = target.call(AuthRoleGetRequest { role: ORIGINS_ROLE.to_owned() }).await?;
    Ok(Origins::decode(&role.perm))
}

/// Adds `names` to the record. They must be recorded before they are copied.
pub async fn record(target: &V3Cluster<'_>, names: &BTreeSet<String>) -> Result<(), RpcError> {
    let recorded = read(target).await?;
    if recorded.users.is_empty() && !recorded.is_complete {
        repeatable(target.call(AuthRoleAddRequest { name: ORIGINS_ROLE.to_owned() }).await)?;
    }
    for perm in recorded.encode_missing(names).into_iter().map(Some) {
        target.call(AuthRoleGrantPermissionRequest { name: ORIGINS_ROLE.to_owned(), perm }).await?;
    }
    Ok(())
}

/// Deletes the record after a cutover. One that remains grants nothing, so errors are ignored.
pub async fn delete_record(target: &V3Cluster<'_>) {
    _ = target.try_call(AuthRoleDeleteRequest { role: ORIGINS_ROLE.to_owned() }).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_users_can_be_from_a_restore() {
        for (revisions, has_keys, expected) in [
            (&[7, 7, 9][..], true, &["0", "1"][..]),
            (&[7, 7, 9], false, &["0", "1"]),
            (&[7, 9], true, &["0"]),
            (&[2, 5], false, &[]),
            (&[], true, &[]),
        ] {
            let users = revisions.iter().enumerate().map(|(name, at)| (name.to_string(), *at));
            let found = restored_users(&users.collect(), has_keys);
            assert_eq!(found.into_iter().collect::<Vec<_>>(), expected, "{revisions:?}");
        }
    }
}
