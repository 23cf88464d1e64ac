//! The identity that a stream or a long poll keeps after its credentials were checked.

use std::sync::Arc;

use super::certificate::CommonName;
use crate::{
    command::{AuthInfo, PasswordHash},
    storage::mvcc::auth::{AuthState, EffectivePermissions},
};

/// The auth revision of a user whom no change of the password invalidates.
const ANY_REVISION: u64 = u64::MAX;

/// A user whose credentials have been checked. Unlike a token, this does not expire. It is valid
/// while the user exists and has the password, if any, with which it authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedUser {
    pub name: String,
    /// `None` if the identity does not depend on a password.
    password_hash: Option<PasswordHash>,
}

impl VerifiedUser {
    /// Returns the user `name`, whose password or token is valid in `auth`.
    pub fn by_password(auth: &AuthState, name: String) -> VerifiedUser {
        let password_hash = auth.password_hash(&name).cloned();
        VerifiedUser { name, password_hash }
    }

    /// Returns the user that a certificate names, who need not exist.
    pub fn by_certificate(certificate: Option<&CommonName>) -> Option<VerifiedUser> {
        Some(VerifiedUser { name: certificate?.user()?.to_owned(), password_hash: None })
    }

    /// Makes the identity independent of the password if the certificate names the same user.
    #[must_use]
    pub fn with_certificate(self, certificate: Option<&CommonName>) -> VerifiedUser {
        let is_certified = certificate.and_then(CommonName::user) == Some(self.name.as_str());
        if is_certified { VerifiedUser { password_hash: None, ..self } } else { self }
    }

    /// Returns the user's permissions, or `None` if the identity is no longer valid.
    pub fn permissions<'a>(&self, auth: &'a AuthState) -> Option<&'a Arc<EffectivePermissions>> {
        let current = &auth.users().get(&self.name)?.password_hash;
        let is_valid = self.password_hash.is_none() || self.password_hash == *current;
        auth.permissions_of(&self.name, ANY_REVISION).filter(|_| is_valid)
    }

    /// Returns the caller to record in a log entry. The identity must be valid in `auth`.
    pub fn into_auth_info(self, auth: &AuthState) -> AuthInfo {
        let auth_revision = self.password_hash.map_or(ANY_REVISION, |_| auth.revision());
        AuthInfo { user: self.name, auth_revision }
    }
}
