//! The users of a cluster that requires authentication from its founding.
//!
//! All founders must start from the same state, so it has nothing from their files: no password
//! matches root's hash. The real one is set through the log.

use super::{AuthState, ROOT};
use crate::command::PasswordHash;

/// A well-formed bcrypt hash whose digest is all zeros.
const UNSET_PASSWORD: &str = "$2b$10$.....................................................";

impl AuthState {
    /// Returns a state with authentication enabled and the user `root`. Founders of different
    /// releases may build it, so it must never change.
    pub(crate) fn secured() -> AuthState {
        let mut auth = AuthState::default();
        auth.add_user(ROOT, Some(PasswordHash(UNSET_PASSWORD.to_owned())))
            .and_then(|()| auth.add_role(ROOT))
            .and_then(|()| auth.grant_role(ROOT, ROOT))
            .and_then(|()| auth.enable())
            .expect("an empty state has no user or role");
        auth
    }

    /// Returns whether `root` has not had a password since [`AuthState::secured`].
    pub fn awaits_root_password(&self) -> bool {
        self.password_hash(ROOT).is_some_and(|hash| hash.0 == UNSET_PASSWORD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_initial_state_is_stable_and_has_no_valid_password() {
        let auth = AuthState::secured();
        let expected = format!(
            r#"{{"enabled":true,"revision":4,"disabled_at":0,"users":{{"root":{{"password_hash":"$2b$10${}","roles":["root"],"since":2}}}},"roles":{{"root":{{"permissions":[]}}}}}}"#,
            ".".repeat(53)
        );
        assert_eq!(serde_json::to_string(&auth).unwrap(), expected);
        assert!(auth.awaits_root_password() && !AuthState::default().awaits_root_password());
        assert!(!bcrypt::verify("", UNSET_PASSWORD).unwrap());
    }
}
