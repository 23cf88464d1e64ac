//! The identity that a stream or a long poll keeps after its credentials were checked.

use std::sync::Arc;

use super::certificate::CommonName;
use crate::{
    command::AuthInfo,
    storage::mvcc::auth::{AuthState, EffectivePermissions, User},
};

/// The auth revision of a user whom no change of the password invalidates.
const ANY_REVISION: u64 = u64::MAX;

/// A user whose credentials have been checked. Unlike a token, this does not expire. It is valid
/// while the user exists and has the password, if any, with which it authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedUser {
    pub name: Arc<str>,
    /// The user's entry with the password hash. `None` if the identity does not depend on a password.
    with_password: Option<Arc<User>>,
}

impl VerifiedUser {
    /// Returns the user `name`, whose password or token is valid in `auth`.
    pub fn by_password(auth: &AuthState, name: Arc<str>) -> VerifiedUser {
        let with_password =
            auth.users().get(&*name).filter(|it| it.password_hash.is_some()).cloned();
        VerifiedUser { name, with_password }
    }

    /// Returns the user that a certificate names, who need not exist.
    pub fn by_certificate(certificate: Option<&CommonName>) -> Option<VerifiedUser> {
        Some(VerifiedUser { name: Arc::clone(certificate?.user()?), with_password: None })
    }

    /// Makes the identity independent of the password if the certificate names the same user.
    #[must_use]
    pub fn with_certificate(self, certificate: Option<&CommonName>) -> VerifiedUser {
        let is_certified = certificate.and_then(CommonName::user) == Some(&self.name);
        if is_certified { VerifiedUser { with_password: None, ..self } } else { self }
    }

    /// Returns the user's permissions, or `None` if the identity is no longer valid.
    pub fn permissions<'a>(&self, auth: &'a AuthState) -> Option<&'a Arc<EffectivePermissions>> {
        let is_valid = self.with_password.as_ref().is_none_or(|then| {
            let is_same = |now| Arc::ptr_eq(then, now) || then.password_hash == now.password_hash;
            auth.users().get(&*self.name).is_some_and(is_same)
        });
        auth.permissions_of(&self.name, ANY_REVISION).filter(|_| is_valid)
    }

    /// Returns the caller to record in a log entry. The identity must be valid in `auth`.
    pub fn into_auth_info(self, auth: &AuthState) -> AuthInfo {
        let auth_revision = self.with_password.map_or(ANY_REVISION, |_| auth.revision());
        AuthInfo { user: self.name.to_string(), auth_revision }
    }
}
