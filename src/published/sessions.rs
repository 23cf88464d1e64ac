//! The users of tokens, by the hash of the token.
//!
//! A token is added when its login is applied, so a token from one member is valid on all. The table is not replicated and
//! in no snapshot: each member counts itself how long a token has not been used.
//!
//! A token may stay here after it became invalid, because its user was deleted or has another password. Callers must compare
//! its auth revision with the current users.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::{command::TokenHash, types::UnixNanos};

/// The number of tokens, at most. When it is reached, the least recently used quarter is removed.
const SESSIONS_MAX: usize = 1 << 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSession {
    pub user: String,
    /// The auth revision at which the password was checked.
    pub auth_revision: u64,
}

/// The table of tokens.
#[derive(Debug, Default)]
pub struct Sessions {
    entries: Mutex<BTreeMap<TokenHash, SessionEntry>>,
}

#[derive(Debug)]
struct SessionEntry {
    session: TokenSession,
    /// The time of the login, by the proposer's clock.
    created: UnixNanos,
    /// When it was last used here.
    used: Option<Instant>,
}

impl SessionEntry {
    fn is_alive(&self, now: Instant, wall: UnixNanos, ttl: Duration) -> bool {
        let idle = match self.used {
            Some(used) => now.saturating_duration_since(used),
            None => Duration::from_nanos(wall.0.saturating_sub(self.created.0)),
        };
        idle < ttl
    }
}

impl Sessions {
    /// Adds a token that was created at this time.
    pub fn add(&self, token: TokenHash, session: TokenSession, created: UnixNanos) {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= SESSIONS_MAX {
            let mut order: Vec<_> =
                known.iter().map(|(token, known)| (known.used, known.created, *token)).collect();
            order.sort_unstable();
            for (_, _, token) in order.drain(..SESSIONS_MAX / 4) {
                known.remove(&token);
            }
        }
        known.insert(token, SessionEntry { session, created, used: None });
    }

    /// Returns the user of a token, and marks it as used. `None` if it is unknown or was not used for `ttl`.
    pub fn touch(
        &self,
        token: &TokenHash,
        now: Instant,
        wall: UnixNanos,
        ttl: Duration,
    ) -> Option<TokenSession> {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let found = known.get_mut(token)?;
        if !found.is_alive(now, wall, ttl) {
            known.remove(token);
            return None;
        }
        found.used = Some(now);
        Some(found.session.clone())
    }

    /// Removes tokens that were not used for `ttl`.
    pub fn sweep(&self, now: Instant, wall: UnixNanos, ttl: Duration) {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, known| known.is_alive(now, wall, ttl));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);
    const SECOND: u64 = 1_000_000_000;

    #[allow(clippy::disallowed_methods, reason = "any instant will do")]
    fn start() -> Instant {
        Instant::now()
    }

    fn token(number: usize) -> TokenHash {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        TokenHash(bytes)
    }

    fn ann() -> TokenSession {
        TokenSession { user: "ann".to_owned(), auth_revision: 3 }
    }

    #[test]
    fn each_use_prolongs_a_token() {
        let sessions = Sessions::default();
        let start = start();
        let at = |seconds: u64| (start + Duration::from_secs(seconds), UnixNanos(seconds * SECOND));
        let touch = |seconds| {
            let (now, wall) = at(seconds);
            sessions.touch(&token(1), now, wall, TTL)
        };
        assert_eq!(touch(0), None);
        sessions.add(token(1), ann(), UnixNanos(0));
        assert_eq!(touch(299), Some(ann()));
        assert_eq!(touch(598), Some(ann()));
        let (now, wall) = at(800);
        sessions.sweep(now, wall, TTL);
        assert_eq!(touch(897), Some(ann()));
        assert_eq!(touch(1197), None);
        // A login that is applied again long afterwards: the token was never used here.
        sessions.add(token(1), ann(), UnixNanos(0));
        assert_eq!(touch(300), None);
    }

    #[test]
    fn the_least_recently_used_tokens_are_removed() {
        let sessions = Sessions::default();
        let start = start();
        for number in 0..SESSIONS_MAX {
            sessions.add(token(number), ann(), UnixNanos(number as u64));
        }
        assert!(sessions.touch(&token(0), start, UnixNanos(0), TTL).is_some());
        sessions.add(token(SESSIONS_MAX), ann(), UnixNanos(0));
        let alive = |number| sessions.touch(&token(number), start, UnixNanos(0), TTL).is_some();
        assert!(alive(0) && alive(SESSIONS_MAX) && alive(SESSIONS_MAX - 1));
        assert!(!alive(1) && !alive(SESSIONS_MAX / 4));
        assert_eq!(sessions.entries.lock().unwrap().len(), SESSIONS_MAX / 4 * 3 + 1);
    }
}
