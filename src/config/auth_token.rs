//! Parses `--auth-token`: the token type and, for JWTs, the key files and options.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use super::{AuthToken, error::ConfigError, raw::RawSettings};
use callboard_common::go_values::parse_duration;

const NAME: &str = "auth-token";
/// etcd's default.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

const JWT_OPTIONS: [&str; 4] = ["pub-key", "priv-key", "sign-method", "ttl"];

/// Parses the token type and its options, which may be in any order and surrounded by spaces. As in
/// etcd, an unknown option is ignored, and an option with an empty value counts as not set.
pub(super) fn read(raw: &RawSettings, notices: &mut Vec<String>) -> Result<AuthToken, ConfigError> {
    let text = raw.text(NAME);
    let invalid = |problem: String| {
        let syntax = "simple, or jwt,sign-method=METHOD,priv-key=FILE,pub-key=FILE,ttl=5m";
        raw.expected(NAME, format_args!("{syntax}; {problem}"))
    };
    let (kind, parts) = text.split_once(',').unwrap_or((&text, ""));
    let known: &[&str] = match kind.trim() {
        "simple" | "" => &[],
        "jwt" => &JWT_OPTIONS,
        other => return Err(invalid(format!("unknown token type {other:?}"))),
    };
    let mut options = BTreeMap::new();
    for part in parts.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (key, value) =
            part.split_once('=').ok_or_else(|| invalid(format!("{part:?} has no value")))?;
        let (key, value) = (key.trim_end(), value.trim_start());
        if !known.contains(&key) {
            notices.push(format!("option {NAME}: ignoring unknown parameter {key}"));
        } else if options.insert(key, value).is_some() {
            return Err(invalid(format!("{key} is given twice")));
        }
    }
    if known.is_empty() {
        return Ok(AuthToken::Simple);
    }
    let option = |key| options.get(key).copied().filter(|value| !value.is_empty());
    let ttl = match option("ttl") {
        None => TTL_DEFAULT,
        Some(text) => parse_duration(text)
            .filter(|ttl| *ttl >= Duration::from_secs(1))
            .ok_or_else(|| invalid(format!("ttl={text}: expected at least 1s, such as 10m")))?,
    };
    let sign_method = option("sign-method")
        .ok_or_else(|| invalid("sign-method is missing: RS256, ES256 or another".to_owned()))?;
    let (pub_key, priv_key) = (option("pub-key"), option("priv-key"));
    if pub_key.is_none() && priv_key.is_none() {
        let problem =
            "priv-key is missing (pub-key is enough for a member that only verifies tokens)";
        return Err(invalid(problem.to_owned()));
    }
    Ok(AuthToken::Jwt {
        sign_method: sign_method.to_owned(),
        pub_key: pub_key.map(PathBuf::from),
        priv_key: priv_key.map(PathBuf::from),
        ttl,
    })
}
