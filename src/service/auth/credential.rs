//! A request's token or password, with what has been derived from it.
//!
//! The requests of a connection nearly always have the same credential, so they share one
//! [`Credential`], and only the first pays for hashing it or checking its signature. Nothing here
//! grants access: each request still checks the result against the current users, sessions and time.
//!
//! It saves CPU time in the `overhead-security` workload of the `vs_etcd` benchmark.

use std::{
    cell::RefCell,
    fmt,
    sync::{Arc, OnceLock},
};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;

use super::{SimpleToken, VerifiedUser, jwt::TokenClaims};
use crate::{command::TokenHash, types::Index};

/// A connection does not keep a longer credential.
const KEPT_BYTES_MAX: usize = 2048;

/// The value of an `Authorization` header or of the `token` metadata.
pub struct Credential {
    /// The value without the `Bearer` scheme.
    token: Box<str>,
    /// The user name and the password, if the scheme is `Basic`.
    login: Option<(Box<str>, Box<str>)>,
    /// Set once that password has been verified.
    pub(in crate::service) verified: OnceLock<VerifiedUser>,
    /// The hash and the log index, if it is a simple token.
    simple_token: Option<(TokenHash, Index)>,
    /// The claims, if it is a correctly signed JWT.
    pub(super) claims: OnceLock<Option<TokenClaims>>,
}

impl Credential {
    /// Parses a header's value.
    pub fn new(value: &[u8]) -> Credential {
        let token: Box<str> = String::from_utf8_lossy(bare_token(value)).into();
        Credential {
            login: basic(token.as_bytes()),
            verified: OnceLock::new(),
            simple_token: SimpleToken::read(&token).map(|it| (it.hash(), it.issued_at)),
            claims: OnceLock::new(),
            token,
        }
    }

    /// Returns the value without the `Bearer` scheme.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the user name and the password, which may be wrong.
    pub fn login(&self) -> Option<(&str, &str)> {
        self.login.as_ref().map(|(user, password)| (&**user, &**password))
    }

    pub(in crate::service) fn simple_token(&self) -> Option<&(TokenHash, Index)> {
        self.simple_token.as_ref()
    }
}

/// The credential of a connection's latest request.
#[derive(Default)]
pub struct LastCredential(RefCell<Option<Arc<Credential>>>);

impl LastCredential {
    /// Returns the credential for a header's value, which is the previous one if the value is the same.
    pub fn parse(&self, value: &[u8]) -> Arc<Credential> {
        let mut last = self.0.borrow_mut();
        // In constant time, because a proxy's connection carries the requests of several clients.
        if let Some(last) = &*last
            && verify_slices_are_equal(last.token.as_bytes(), bare_token(value)).is_ok()
        {
            return Arc::clone(last);
        }
        let credential = Arc::new(Credential::new(value));
        *last = (value.len() <= KEPT_BYTES_MAX).then(|| Arc::clone(&credential));
        credential
    }
}

impl fmt::Debug for LastCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastCredential")
    }
}

fn strip_scheme<'a>(value: &'a [u8], scheme: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = value.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(rest)
}

fn bare_token(value: &[u8]) -> &[u8] {
    strip_scheme(value, b"bearer ").unwrap_or(value).trim_ascii()
}

fn basic(value: &[u8]) -> Option<(Box<str>, Box<str>)> {
    let encoded = strip_scheme(value, b"basic ")?;
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded).ok()?;
    let (user, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((user.into(), password.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bearer_scheme_is_optional() {
        for (value, token) in [
            ("abc.1", "abc.1"),
            ("Bearer abc.1", "abc.1"),
            ("bearer  abc.1 ", "abc.1"),
            ("Bearer", "Bearer"),
            ("", ""),
        ] {
            assert_eq!(Credential::new(value.as_bytes()).token(), token, "{value:?}");
        }
    }

    #[test]
    fn only_equal_credentials_are_shared() {
        let last = LastCredential::default();
        let first = last.parse(b"Basic YW5uOmE=");
        assert!(Arc::ptr_eq(&first, &last.parse(b"Basic YW5uOmE=")));
        assert_eq!(last.parse(b"Basic YW5uOmI=").login(), Some(("ann", "b")));
        assert_eq!(last.parse(b"Basic YW5uOmI").login(), None);
        let long = [b'x'; KEPT_BYTES_MAX + 1];
        assert!(!Arc::ptr_eq(&last.parse(&long), &last.parse(&long)));
    }
}
