//! Finds the revoked passwords in a source, which the restore withdraws before any member serves it.

use std::collections::BTreeSet;

use callboard_client::error::CommandError;

use crate::{
    command::PasswordHash,
    config::Config,
    setup::{
        directory::{ClusterDir, random_word},
        recovery_protocol::{SourceSummary, Withdrawal},
    },
};

/// What becomes of the password that a source has for a user who has been revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict<'a> {
    Keep,
    DeleteUser,
    /// The user gets its new password from the directory.
    Replace(&'a str),
    /// The user keeps its roles, and has no usable password.
    Lock,
}

/// Decides on the `stored` password. One that the directory has never known may be the one that the
/// revocation has ended, because any source can be from before that.
fn judge<'a>(
    stored: &PasswordHash,
    revoked: &BTreeSet<String>,
    current: Option<&'a str>,
) -> Verdict<'a> {
    let is_stored = |password: &str| bcrypt::verify(password, &stored.0).unwrap_or(false);
    match current {
        Some(password) if is_stored(password) => Verdict::Keep,
        Some(password) => Verdict::Replace(password),
        None if revoked.iter().any(|password| is_stored(password)) => Verdict::DeleteUser,
        None => Verdict::Lock,
    }
}

/// Returns the passwords to withdraw, and adds a notice about each to the `source`.
pub(super) fn find_withdrawals(
    dir: &ClusterDir,
    source: &mut SourceSummary,
) -> Result<Vec<Withdrawal>, CommandError> {
    let hash = |password: &str| {
        bcrypt::hash(password, Config::default().bcrypt_cost)
            .map(PasswordHash)
            .map_err(|error| CommandError::failure(format!("cannot hash a password: {error}")))
    };
    let mut withdrawals = Vec::new();
    for (user, revoked) in &dir.state.revoked_passwords {
        let Some(stored) = source.password_hashes.get(user) else { continue };
        let current = dir.password(user)?;
        let (replacement, consequence) = match judge(stored, revoked, current.as_deref()) {
            Verdict::Keep => continue,
            Verdict::DeleteUser => (None, "is left out".to_owned()),
            Verdict::Replace(password) => {
                (Some(hash(password)?), "gets the password in the directory".to_owned())
            }
            Verdict::Lock => {
                (Some(hash(&random_word())?), format!("needs `callboard user passwd {user}`"))
            }
        };
        source
            .notices
            .push(format!("credentials of {user} have been revoked, so the user {consequence}"));
        withdrawals.push(Withdrawal { user: user.clone(), stored: stored.clone(), replacement });
    }
    Ok(withdrawals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_password_from_before_a_revocation_comes_back() {
        use Verdict::*;
        let revoked = BTreeSet::from(["revoked".to_owned()]);
        for (stored, current, expected) in [
            ("revoked", None, DeleteUser),
            ("revoked", Some("current"), Replace("current")),
            ("current", Some("current"), Keep),
            ("other", None, Lock),
            ("other", Some("current"), Replace("current")),
        ] {
            let hash = PasswordHash(bcrypt::hash(stored, 4).unwrap());
            assert_eq!(judge(&hash, &revoked, current), expected, "{stored} {current:?}");
        }
    }
}
