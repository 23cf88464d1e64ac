//! Gives the user `root` of a new cluster the password in `initial-root-password-file`.
//!
//! Such a cluster begins with authentication enabled and a password that nothing matches. Each
//! founder proposes the real one before it serves clients, unless another has set it. A member that
//! was added, restored or adopted is no founder, and so never reads the file.

use std::{fs, path::PathBuf, time::Duration};

use crate::{
    command::{AuthChange, AuthInfo, PasswordHash},
    config::{Config, decode_text},
    identity::is_secured_founder,
    service::{ApiContext, auth::PASSWORD_BYTES_MAX, error::RequestError},
    storage::mvcc::{State, auth::ROOT},
    types::MemberId,
};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why the file has no usable password. The message never quotes the file's contents.
#[derive(Debug, thiserror::Error)]
#[error("initial-root-password-file: {}: {reason}", .path.display())]
pub struct RootPasswordError {
    path: PathBuf,
    reason: String,
}

/// Returns the hash of the password in the file, or `None` if the option is not set.
pub(super) fn read(config: &Config) -> Result<Option<PasswordHash>, RootPasswordError> {
    let Some(path) = &config.initial_root_password_file else { return Ok(None) };
    let bytes = fs::read(path).map_err(|error| error.to_string());
    let hash = bytes.and_then(|bytes| hash_of(&bytes, config.bcrypt_cost));
    hash.map(Some).map_err(|reason| RootPasswordError { path: path.clone(), reason })
}

/// Returns the hash for the contents of the file: one line with a password or a hash.
fn hash_of(bytes: &[u8], cost: u32) -> Result<PasswordHash, String> {
    let text = decode_text(bytes).map_err(|error| error.to_string())?;
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    let (Some(line), None) = (lines.next(), lines.next()) else {
        return Err("expected one line with a password or its bcrypt hash".to_owned());
    };
    // `htpasswd` puts the user's name before the hash.
    let hash = line.trim().trim_start_matches("root").trim_start_matches(':');
    if ["$2a$", "$2b$", "$2y$"].iter().any(|version| hash.starts_with(version)) {
        // Verifying checks the cost and the encoding, which parsing leaves to the first login.
        bcrypt::verify("", hash).map_err(|_| "the bcrypt hash is malformed")?;
        return Ok(PasswordHash(hash.to_owned()));
    }
    if line.len() > PASSWORD_BYTES_MAX {
        return Err(format!("the password exceeds {PASSWORD_BYTES_MAX} bytes"));
    }
    if let Some(characters) = surrounding_characters(line) {
        tracing::warn!(
            "initial-root-password-file: the {characters} around the password are part of it"
        );
    }
    bcrypt::hash(line, cost).map(PasswordHash).map_err(|_| "cannot hash the password".to_owned())
}

/// Names the characters at the ends of a password that its author probably did not mean to include.
fn surrounding_characters(password: &str) -> Option<&'static str> {
    const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];
    let trimmed = password.trim();
    match (trimmed != password, trimmed.starts_with(QUOTES) && trimmed.ends_with(QUOTES)) {
        (true, true) => Some("spaces and quotes"),
        (true, false) => Some("spaces"),
        (false, true) => Some("quotes"),
        (false, false) => None,
    }
}

/// Returns the hash for a founder that stopped before the password was set.
pub(super) fn resume(config: &Config, own: MemberId, state: &State) -> Option<PasswordHash> {
    if !is_secured_founder(own) || !state.auth().awaits_root_password() {
        return None;
    }
    // Another founder may have set it meanwhile, so this does not prevent the startup.
    read(config).unwrap_or_else(|error| {
        tracing::warn!(%error, "this member cannot set the password of root");
        None
    })
}

/// Sets the password unless `root` has one. The member must have caught up with the cluster.
pub(super) async fn set(api: &ApiContext, password_hash: PasswordHash) {
    loop {
        let state = api.published.state.load();
        if !state.auth().awaits_root_password() {
            return;
        }
        // A change of the password invalidates this caller, so only the first proposal applies.
        let caller = AuthInfo { user: ROOT.to_owned(), auth_revision: state.auth().revision() };
        drop(state);
        let (name, password_hash) = (ROOT.to_owned(), password_hash.clone());
        let change = AuthChange::UserChangePassword { name, password_hash };
        match api.propose_auth_change(Some(caller), change).await {
            Ok(true) => return tracing::info!("set the initial password of root"),
            Err(RequestError::Stopped) => return,
            Ok(false) | Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_a_password_or_a_hash() {
        let hash = bcrypt::hash("pä ss", 4).unwrap();
        let utf16 = "\u{feff}pä ss\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts =
            ["pä ss", "\u{feff}pä ss\r\n\r\n", &format!("{hash} \n"), &format!("root:{hash}\n\n")];
        for bytes in texts.map(|text| text.as_bytes().to_vec()).into_iter().chain([utf16]) {
            assert!(bcrypt::verify("pä ss", &hash_of(&bytes, 4).unwrap().0).unwrap(), "{bytes:?}");
        }
        for (bytes, reason) in [
            (&b" \n"[..], "expected one line"),
            (b"secret\nsecret\n", "expected one line"),
            (b"secret\xe4", "UTF-8"),
            (b"$2b$04$secret", "malformed"),
            (&[b's'; 73], "exceeds 72 bytes"),
        ] {
            let error = hash_of(bytes, 4).unwrap_err();
            assert!(error.contains(reason) && !error.contains("secret"), "{error}");
        }
    }
}
