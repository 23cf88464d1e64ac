//! Keeps the `guest` role from opening keys to anonymous v2 clients when authentication is enabled.
//!
//! Access that `auth disable` has only suspended must be told from a leftover role.
//! etcd has separate switches for v2 and v3. Here both set one flag, and the state does not say
//! which API has cleared it. A v3 request that suspends anonymous access therefore adds an empty
//! role as a record, which every release can apply. Its name has the auth revision of the request,
//! so it does not vouch for any later one.

use std::sync::Arc;

use crate::{
    command::{AuthChange, AuthInfo, V2RolePut},
    service::{ApiContext, error::RequestError},
    storage::mvcc::auth::{AuthState, GUEST, ROOT},
};

const RECORD_PREFIX: &str = "callboard/guest-suspended-at-";

fn record_name(auth: &AuthState) -> String {
    format!("{RECORD_PREFIX}{}", auth.disabled_at())
}

/// Returns whether anonymous v2 clients can access all keys although authentication is enabled.
pub fn is_in_use(api: &ApiContext) -> bool {
    let state = api.published.state.load();
    api.settings.enable_v2 && state.auth().enabled() && state.auth().has_unrestricted_guest()
}

/// Returns whether enabling authentication would leave all keys open to anonymous v2 clients, with
/// no evidence that this is intended.
pub fn is_leftover(api: &ApiContext) -> bool {
    let state = api.published.state.load();
    let auth = state.auth();
    api.settings.enable_v2
        && !auth.enabled()
        && auth.has_unrestricted_guest()
        && !auth.roles().contains_key(&record_name(auth))
}

/// Creates an empty role if enabling authentication through v2 would otherwise create one that can
/// access existing keys. In etcd, that role cannot reach the keys of v3 clients.
pub async fn protect_existing_keys(api: &ApiContext) -> Result<(), RequestError> {
    api.read_index().await?;
    let is_needed = {
        let state = api.published.state.load();
        let auth = state.auth();
        let would_create =
            !auth.enabled() && auth.users().contains_key(ROOT) && !auth.roles().contains_key(GUEST);
        would_create && state.key_count() > 0
    };
    let change = AuthChange::RoleAdd { name: GUEST.to_owned() };
    if is_needed && api.propose_auth_change(None, change).await? {
        tracing::warn!(
            "created the role guest without permissions, because the store has keys; to let v2 \
             clients without credentials read and write all of them, as etcd does, run `callboard \
             role grant-permission guest readwrite / --prefix`"
        );
    }
    Ok(())
}

/// Returns whether a request revokes both kinds of access from a role that is empty. Scripts for etcd
/// do that right after they have enabled authentication, so it must not fail.
pub async fn is_already_closed(api: &ApiContext, put: &V2RolePut) -> bool {
    let is_empty = || {
        let state = api.published.state.load();
        state.auth().roles().get(GUEST).is_some_and(|role| role.permissions.is_empty())
    };
    let revokes_both = !put.revoke.read.is_empty() && !put.revoke.write.is_empty();
    put.name == GUEST
        && put.grant.is_empty()
        && revokes_both
        && api.read_index().await.is_ok()
        && is_empty()
}

/// Records that the role was in use until authentication was disabled, which has just happened.
pub async fn record_suspension(api: &ApiContext) -> Result<(), RequestError> {
    let name = record_name(api.published.state.load().auth());
    api.propose_auth_change(None, AuthChange::RoleAdd { name }).await.map(drop)
}

/// Deletes the records after authentication has been enabled. One that remains has no effect.
pub async fn delete_records(api: &ApiContext) {
    let auth = Arc::clone(api.published.state.load().auth());
    let is_obsolete = |name: &&String| auth.enabled() && name.starts_with(RECORD_PREFIX);
    for name in auth.roles().keys().filter(is_obsolete) {
        let root = AuthInfo { user: ROOT.to_owned(), auth_revision: auth.revision() };
        let change = AuthChange::RoleDelete { name: name.clone() };
        _ = api.propose_auth_change(Some(root), change).await;
    }
}
