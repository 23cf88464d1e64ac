//! The users of tokens, by the hash of the token.
//!
//! A token is added when its login is applied, so a token from one member is valid on all. The table
//! is in no snapshot. A member that sees a token in use replicates its login again, which restarts
//! the token's time to live on the others. A member that has loaded a snapshot has a *gap*: it has not
//! applied the logins before it, and fetches them from its peers.
//!
//! A revoked token is remembered, because its login may still arrive again: in the log, from a member
//! that had not applied the revocation, or from a peer's table.
//!
//! A token may stay here after it became invalid, because its user was deleted or has another
//! password. Callers must compare its auth revision with the current users.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use tokio::sync::{Notify, watch};

use crate::{
    command::TokenHash,
    storage::mvcc::State,
    types::{Index, UnixNanos},
};

/// The number of tokens, at most. When it is reached, the least recently used quarter is removed.
const SESSIONS_MAX: usize = 1 << 16;
/// The number of revoked tokens that are remembered. The oldest is forgotten first.
const REVOCATIONS_MAX: usize = 1 << 14;
/// Uses this soon after a login are not replicated, because most tokens serve one short command.
const FIRST_USE: Duration = Duration::from_secs(1);
/// A token in use is replicated this many times within its time to live.
const RENEWALS_PER_TTL: u32 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSession {
    pub user: Arc<str>,
    /// The auth revision at which the password was checked.
    pub auth_revision: u64,
}

/// The table of tokens.
#[derive(Debug, Default)]
pub struct Sessions {
    entries: Mutex<BTreeMap<TokenHash, SessionEntry>>,
    /// Locked after `entries`, if both are needed.
    revocations: Mutex<Revocations>,
    /// The index of the snapshot whose logins have yet to be fetched. Also wakes its subscribers
    /// whenever tokens have been fetched.
    pub gap: watch::Sender<Option<Index>>,
    /// Notified when a request cannot wait until this member has applied its login.
    pub wanted: Notify,
}

#[derive(Debug, Default)]
struct Revocations {
    tokens: BTreeSet<TokenHash>,
    oldest_first: VecDeque<TokenHash>,
}

#[derive(Debug)]
struct SessionEntry {
    session: TokenSession,
    /// When the login was last replicated, by the proposer's clock.
    replicated: UnixNanos,
    /// When it was last used here.
    used: Option<Instant>,
    /// Whether the other members have yet to learn of that use.
    has_unreplicated_use: bool,
    /// Whether a snapshot has been taken since the login, which may therefore leave the log soon.
    precedes_snapshot: bool,
}

impl SessionEntry {
    fn new(session: TokenSession, replicated: UnixNanos) -> SessionEntry {
        let (has_unreplicated_use, precedes_snapshot) = (false, false);
        SessionEntry { session, replicated, used: None, has_unreplicated_use, precedes_snapshot }
    }

    fn age(&self, wall: UnixNanos) -> Duration {
        Duration::from_nanos(wall.0.saturating_sub(self.replicated.0))
    }

    fn is_alive(&self, now: Instant, wall: UnixNanos, ttl: Duration) -> bool {
        self.age(wall) < ttl
            || self.used.is_some_and(|used| now.saturating_duration_since(used) < ttl)
    }
}

impl Sessions {
    /// Adds or renews a token whose login was proposed at this time.
    pub fn add(&self, token: TokenHash, session: TokenSession, replicated: UnixNanos) {
        self.insert(token, SessionEntry::new(session, replicated));
    }

    /// Adds or renews a token from a peer's table, unless this one has a login that is as recent.
    pub fn merge(&self, token: TokenHash, session: TokenSession, replicated: UnixNanos) {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = known.get_mut(&token) {
            entry.replicated = entry.replicated.max(replicated);
            return;
        }
        drop(known);
        self.add(token, session, replicated);
    }

    /// Returns the tokens, each with the time at which its login was last replicated.
    pub fn list(&self) -> Vec<(TokenHash, TokenSession, UnixNanos)> {
        let known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        known.iter().map(|(token, it)| (*token, it.session.clone(), it.replicated)).collect()
    }

    /// Records that `state` builds on a snapshot at `index`. Call this before any request sees the state.
    pub fn snapshot_loaded(&self, index: Index, state: &State) {
        // Disabling authentication invalidates all tokens.
        self.gap.send_replace((index.0 > 0 && state.auth().enabled()).then_some(index));
    }

    /// Makes the tokens due as soon as they are used, so that their logins stay in the log for a restart.
    pub fn snapshot_taken(&self) {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        known.values_mut().for_each(|entry| entry.precedes_snapshot = true);
    }

    /// Adds a token whose login could not be committed.
    pub fn add_unreplicated(&self, token: TokenHash, session: TokenSession, now: Instant) {
        let entry = SessionEntry::new(session, UnixNanos(0));
        self.insert(token, SessionEntry { used: Some(now), has_unreplicated_use: true, ..entry });
    }

    fn insert(&self, token: TokenHash, mut entry: SessionEntry) {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if self.revocations.lock().unwrap_or_else(PoisonError::into_inner).tokens.contains(&token) {
            return;
        }
        entry.used = entry.used.or(known.remove(&token).and_then(|earlier| earlier.used));
        if known.len() >= SESSIONS_MAX {
            let mut order: Vec<_> =
                known.iter().map(|(token, known)| (known.used, known.replicated, *token)).collect();
            order.sort_unstable();
            for (_, _, token) in order.drain(..SESSIONS_MAX / 4) {
                known.remove(&token);
            }
        }
        known.insert(token, entry);
    }

    pub fn remove(&self, token: &TokenHash) {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner).remove(token);
    }

    /// Removes a token, and ignores its later logins.
    pub fn revoke(&self, token: TokenHash) {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        known.remove(&token);
        let mut revocations = self.revocations.lock().unwrap_or_else(PoisonError::into_inner);
        if revocations.tokens.insert(token) {
            revocations.oldest_first.push_back(token);
        }
        if revocations.tokens.len() > REVOCATIONS_MAX
            && let Some(oldest) = revocations.oldest_first.pop_front()
        {
            revocations.tokens.remove(&oldest);
        }
    }

    /// Returns the revoked tokens that are remembered, oldest first.
    pub fn revoked(&self) -> Vec<TokenHash> {
        let revocations = self.revocations.lock().unwrap_or_else(PoisonError::into_inner);
        revocations.oldest_first.iter().copied().collect()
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
        found.has_unreplicated_use |= found.age(wall) >= FIRST_USE;
        Some(found.session.clone())
    }

    /// Removes tokens that were not used for `ttl`. Returns those whose login is due to be
    /// replicated again.
    pub fn sweep(
        &self,
        now: Instant,
        wall: UnixNanos,
        ttl: Duration,
    ) -> Vec<(TokenHash, TokenSession)> {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, known| known.is_alive(now, wall, ttl));
        let is_due = |it: &SessionEntry| {
            it.has_unreplicated_use
                && (it.precedes_snapshot || it.age(wall) >= ttl / RENEWALS_PER_TTL)
        };
        let due = known.iter().filter(|(_, entry)| is_due(entry));
        due.map(|(token, entry)| (*token, entry.session.clone())).collect()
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
        TokenSession { user: "ann".into(), auth_revision: 3 }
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
    fn only_a_token_in_use_is_replicated_again() {
        let (sessions, start) = (Sessions::default(), start());
        let at = |seconds: u64| (start + Duration::from_secs(seconds), UnixNanos(seconds * SECOND));
        let touch =
            |number, seconds| sessions.touch(&token(number), at(seconds).0, at(seconds).1, TTL);
        let due = |seconds| sessions.sweep(at(seconds).0, at(seconds).1, TTL);
        (1..=3).for_each(|number| sessions.add(token(number), ann(), UnixNanos(0)));
        touch(1, 0);
        touch(2, 10);
        assert!(due(74).is_empty() && due(75) == [(token(2), ann())] && due(76).len() == 1);
        sessions.add(token(2), ann(), at(76).1);
        assert!(due(200).is_empty());
        // Another member has renewed a token that was last used here long ago.
        sessions.add(token(1), ann(), at(250).1);
        assert_eq!([1, 2, 3].map(|number| touch(number, 400).is_some()), [true, false, false]);
    }

    #[test]
    fn a_token_in_use_is_replicated_again_after_a_snapshot() {
        let (sessions, now, wall) = (Sessions::default(), start(), UnixNanos(10 * SECOND));
        (1..=2).for_each(|number| sessions.add(token(number), ann(), UnixNanos(0)));
        sessions.touch(&token(1), now, wall, TTL);
        sessions.snapshot_taken();
        // A peer's older record neither cancels that nor shortens the token's life.
        sessions.merge(token(1), ann(), UnixNanos(0));
        assert_eq!(sessions.sweep(now, wall, TTL), [(token(1), ann())]);
        sessions.add(token(1), ann(), wall);
        sessions.merge(token(1), ann(), UnixNanos(0));
        assert!(sessions.sweep(now, wall, TTL).is_empty());
        assert_eq!(sessions.list()[0], (token(1), ann(), wall));
    }

    #[test]
    fn no_later_login_brings_a_revoked_token_back() {
        let (sessions, now, wall) = (Sessions::default(), start(), UnixNanos(0));
        (0..=1).for_each(|number| sessions.add(token(number), ann(), wall));
        sessions.revoke(token(0));
        sessions.add(token(0), ann(), wall);
        sessions.merge(token(0), ann(), wall);
        assert_eq!(sessions.touch(&token(0), now, wall, TTL), None);
        assert_eq!(sessions.touch(&token(1), now, wall, TTL), Some(ann()));
        (0..=REVOCATIONS_MAX).for_each(|number| sessions.revoke(token(number)));
        let revoked = sessions.revoked();
        assert_eq!((revoked.len(), revoked[0]), (REVOCATIONS_MAX, token(1)));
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
