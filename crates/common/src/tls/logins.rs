//! Remembers which users have presented certificates of which CAs, so that a CA is not retired too
//! early.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The number of logins that are remembered. Those with open connections are listed in any case.
const LOGINS_MAX: usize = 4096;

/// A common name, and the key identifier of the CA that has issued its certificate.
pub(super) type LoginKey = (String, String);

/// A user's certificates from one CA, as `GET /clients/certificates` lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateLogin {
    pub user: String,
    /// The authority key identifier in hexadecimal. Empty if the certificate has none.
    pub ca_key_id: String,
    /// The Unix time of the latest handshake, or 0 if that has been forgotten.
    pub last_login_millis: i64,
    /// The number of open connections.
    pub connections: u64,
}

/// The time of the latest handshake of each user with each CA.
#[derive(Debug, Default)]
pub(super) struct Logins(BTreeMap<LoginKey, i64>);

impl Logins {
    pub fn record(&mut self, key: LoginKey, now_millis: i64) {
        self.0.insert(key, now_millis);
        if self.0.len() > LOGINS_MAX {
            // Forgetting the older half makes this rare.
            let mut logins: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
            logins.sort_by_key(|(_, time)| *time);
            self.0 = logins.into_iter().skip(LOGINS_MAX / 2).collect();
        }
    }

    /// Lists the logins, with the `open` connections of each certificate.
    pub fn list(&self, open: impl Iterator<Item = (LoginKey, usize)>) -> Vec<CertificateLogin> {
        let mut all: BTreeMap<_, _> =
            self.0.iter().map(|(key, time)| (key.clone(), (*time, 0))).collect();
        for (key, count) in open {
            all.entry(key).or_default().1 += count as u64;
        }
        let login = |((user, ca_key_id), (last_login_millis, connections))| CertificateLogin {
            user,
            ca_key_id,
            last_login_millis,
            connections,
        };
        all.into_iter().map(login).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_logins_and_all_open_connections_are_listed() {
        let (mut logins, key) =
            (Logins::default(), |user: i64| (user.to_string(), "ca".to_owned()));
        for user in 1..10_000 {
            logins.record(key(user), user);
        }
        let listed = logins.list([(key(1), 2), (key(1), 3)].into_iter());
        let find = |user| {
            listed
                .iter()
                .find(|it| it.user == user)
                .map(|it| (it.last_login_millis, it.connections))
        };
        assert_eq!(["1", "2", "9999"].map(find), [Some((0, 5)), None, Some((9999, 0))]);
        assert!(listed.len() <= LOGINS_MAX + 1);
    }
}
