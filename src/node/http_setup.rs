//! Creates the authenticator and the audit log, which open the files that the configuration names.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{RunError, drivers};
use crate::{
    audit_log::{AuditLog, AuditLogConfig},
    config::{AuthToken, Config},
    service::auth::{
        Authenticator, Tokens,
        jwt::{Jwt, KeyError},
    },
};

/// Creates the authenticator. Reads the key files of `--auth-token`.
pub(super) fn authenticator(config: &Config) -> Result<Authenticator, RunError> {
    let tokens = match &config.auth_token {
        AuthToken::Simple => {
            Tokens::Simple { ttl: Duration::from_secs(config.auth_token_ttl_seconds) }
        }
        AuthToken::Jwt { sign_method, pub_key, priv_key, ttl } => {
            let read = |option, path: &Option<PathBuf>| {
                path.as_deref().map(|path| read_key(option, path)).transpose()
            };
            let (public, private) = (read("pub-key", pub_key)?, read("priv-key", priv_key)?);
            let jwt = Jwt::new(sign_method, public.as_deref(), private.as_deref(), *ttl);
            let jwt = jwt.map_err(|error| {
                let file = match &error {
                    KeyError::Private(_) => priv_key.as_ref(),
                    KeyError::Public(_) | KeyError::Mismatch => pub_key.as_ref(),
                    _ => None,
                };
                let value = file.map_or(sign_method.clone(), |file| file.display().to_string());
                auth_token_error(value, io::Error::other(error))
            })?;
            Tokens::Jwt(Box::new(jwt))
        }
    };
    Ok(Authenticator::new(tokens, config.bcrypt_cost))
}

/// Opens the audit log. `None` if `--audit-log` is not set.
pub(super) fn open_audit_log(config: &Config) -> Result<Option<AuditLog>, RunError> {
    let Some(path) = config.audit_log.clone() else { return Ok(None) };
    let (max_bytes, max_files) = (config.audit_log_max_bytes, config.audit_log_max_files);
    let url = path.display().to_string();
    let settings = AuditLogConfig { path, max_bytes, max_files };
    let opened = AuditLog::open(&settings, drivers::memory_table(config).audit_log);
    opened.map(Some).map_err(|error| RunError::Listen { setting: "audit-log", url, error })
}

fn read_key(option: &str, path: &Path) -> Result<Vec<u8>, RunError> {
    std::fs::read(path).map_err(|error| {
        let error = io::Error::other(format!("{option}: {error}"));
        auth_token_error(path.display().to_string(), error)
    })
}

fn auth_token_error(value: String, error: io::Error) -> RunError {
    RunError::Listen { setting: "auth-token", url: value, error }
}
