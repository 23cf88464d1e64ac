//! Finds the users that depend on the client CA that is being replaced.

use std::collections::{BTreeMap, BTreeSet};

use callboard_client::rpc::api::etcdserverpb::AuthUserListRequest;
use callboard_common::tls::{CertificateLogin, SETUP_MEMBER_PREFIX};

use super::{
    connection::{Connection, fetch_from_each},
    directory::ClusterDir,
    member_files::Port,
};
use crate::storage::mvcc::auth::ROOT;

/// What the members know about logins with the old CA.
pub(super) struct OldLogins {
    pub users: BTreeSet<String>,
    /// The members that have not reported their logins.
    pub silent_members: Vec<String>,
}

pub(super) fn find(dir: &ClusterDir) -> OldLogins {
    let members = dir.state.members.iter();
    let (names, urls): (Vec<_>, Vec<_>) = members
        .map(|(name, known)| (name.clone(), known.client_urls.first().cloned().unwrap_or_default()))
        .unzip();
    let (mut logins, mut silent_members) = (Vec::new(), Vec::new());
    for (name, page) in names.into_iter().zip(fetch_from_each(dir, &urls, "/clients/certificates"))
    {
        match page.ok().and_then(|text| serde_json::from_str::<Vec<CertificateLogin>>(&text).ok()) {
            Some(found) => logins.extend(found),
            None => silent_members.push(name),
        }
    }
    // A user that has been deleted has no access to lose.
    let root = Connection::new(dir, ROOT, &dir.voter_endpoints()).ok();
    let users =
        root.and_then(|root| root.call_once(AuthUserListRequest {}).ok()).unwrap_or_default().users;
    logins.retain(|login| users.is_empty() || users.contains(&login.user));
    let old_ca = dir.authority(Port::Client).certificate().key_id().unwrap_or_default();
    OldLogins { users: dependent_users(&logins, &old_ca), silent_members }
}

/// Returns the users that are connected with a certificate of `old_ca`, or have last logged in with
/// one.
fn dependent_users(logins: &[CertificateLogin], old_ca: &str) -> BTreeSet<String> {
    let mut latest = BTreeMap::new();
    for login in logins.iter().filter(|it| !it.user.starts_with(SETUP_MEMBER_PREFIX)) {
        let is_old = login.ca_key_id == old_ca;
        let rank = (is_old && login.connections > 0, login.last_login_millis, is_old);
        latest.entry(&login.user).and_modify(|known| *known = rank.max(*known)).or_insert(rank);
    }
    latest.into_iter().filter(|(_, (.., is_old))| *is_old).map(|(user, _)| user.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_depends_on_the_ca_of_its_connections_and_its_last_login() {
        for (logins, is_dependent) in [
            (&[("old", 1, 0)][..], true),
            (&[("new", 1, 0)], false),
            (&[("old", 1, 0), ("new", 2, 0)], false),
            (&[("old", 2, 0), ("new", 1, 5)], true),
            (&[("old", 1, 1), ("new", 2, 1)], true),
        ] {
            let login =
                |&(ca, last_login_millis, connections): &(&str, i64, u64)| CertificateLogin {
                    user: "web".to_owned(),
                    ca_key_id: ca.to_owned(),
                    last_login_millis,
                    connections,
                };
            let users = dependent_users(&logins.iter().map(login).collect::<Vec<_>>(), "old");
            assert_eq!(users.contains("web"), is_dependent, "{logins:?}");
        }
    }
}
