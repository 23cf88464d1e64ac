//! Password and token authentication for all APIs. Password hashing is deliberately slow, so it
//! runs on the blocking pool with limited concurrency. Repeated failed attempts are throttled.
//!
//! A simple token is random. Its hash is replicated through the log, so every member recognizes it.
//! It expires after a period of inactivity or when its user changes; after a restart, a member only
//! accepts recently issued tokens. A JWT is self-contained and is valid as long as its signature
//! is. Passwords and tokens never appear in logs, errors or `Debug` output.

use std::{
    fmt,
    net::IpAddr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::service::auth::{password_cache::PasswordCache, throttle::Throttle};
use crate::{
    clock::wall_clock,
    command::{PasswordHash, TokenHash},
    published::PublishedState,
    service::activity::trace::Stage,
    service::limits::connections::limit_key,
    types::{Index, UnixNanos},
};

pub mod certificate;
mod es512;
pub mod jwt;
pub(crate) mod login;
mod password_cache;
mod throttle;

/// The maximum numbers of concurrent password hashes and of requests waiting for one.
const HASHING_MAX: usize = 2;
const WAITING_MAX: usize = 128;
/// The maximum password length. bcrypt ignores any further bytes.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// The type of token that the member uses.
pub enum Tokens {
    /// Random tokens, known to all members.
    Simple {
        /// How long a token is valid after its last use.
        ttl: Duration,
    },
    /// Signed tokens.
    Jwt(Box<jwt::Jwt>),
}

/// Checks passwords and tokens, and hashes new passwords.
pub struct Authenticator {
    tokens: Tokens,
    bcrypt_cost: u32,
    hashing: Semaphore,
    waiting: AtomicUsize,
    throttle: Mutex<Throttle>,
    password_cache: Mutex<PasswordCache>,
}

impl fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authenticator")
    }
}

/// The reason why a password was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password is wrong or the user does not exist.
    #[error("invalid user ID or password")]
    Wrong,
    /// The user was created without a password.
    #[error("password was given for no password user")]
    NoPassword,
    /// There were too many failed attempts, or too many requests are waiting.
    #[error("too many requests")]
    TooMany,
    /// The member is shutting down.
    #[error("server stopped")]
    Stopping,
}

/// The reason why a password was not hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    /// The password exceeds [`PASSWORD_BYTES_MAX`].
    #[error("password length exceeds {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    /// Too many requests are waiting.
    #[error("too many requests")]
    TooMany,
    /// The member is shutting down.
    #[error("server stopped")]
    Stopping,
}

/// A user that is authenticated by a token, password or certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedUser {
    /// The user's name.
    pub user: String,
    pub auth_revision: u64,
    /// Whether the authentication is valid only at that auth revision, as with a JWT.
    pub pinned: bool,
}

impl Default for Authenticator {
    /// The defaults of `--auth-token`, `--auth-token-ttl` and `--bcrypt-cost`.
    fn default() -> Self {
        Authenticator::new(
            Tokens::Simple { ttl: Duration::from_secs(300) },
            bcrypt::DEFAULT_COST.min(10),
        )
    }
}

#[allow(clippy::disallowed_methods, reason = "tokens and delays expire in real time")]
fn now() -> Instant {
    Instant::now()
}

impl Authenticator {
    /// Creates an authenticator with a token type and the bcrypt cost for new passwords.
    pub fn new(tokens: Tokens, bcrypt_cost: u32) -> Authenticator {
        Authenticator {
            tokens,
            bcrypt_cost,
            hashing: Semaphore::new(HASHING_MAX),
            waiting: AtomicUsize::new(0),
            throttle: Mutex::default(),
            password_cache: Mutex::new(PasswordCache::new(rand::random())),
        }
    }

    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    pub async fn hash(&self, password: String) -> Result<PasswordHash, HashError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(HashError::TooLong);
        }
        let cost = self.bcrypt_cost;
        match self.run_blocking(move || bcrypt::hash(password, cost)).await {
            Ok(Ok(hash)) => Ok(PasswordHash(hash)),
            Ok(Err(_)) => Err(HashError::TooLong),
            Err(BlockingError::TooMany) => Err(HashError::TooMany),
            Err(BlockingError::Stopping) => Err(HashError::Stopping),
        }
    }

    /// Checks a password. Returns the auth revision at which it is correct.
    pub async fn check_password(
        &self,
        published: &PublishedState,
        remote: Option<IpAddr>,
        user: &str,
        password: &str,
    ) -> Result<u64, PasswordError> {
        let _stage = Stage::Password.start();
        let attempt = throttle::AttemptKey::of(remote.map(limit_key), user);
        let may_try = || lock(&self.throttle).may_try(attempt, now());
        if !may_try() {
            return Err(PasswordError::TooMany);
        }
        let (revision, user_entry) = {
            let state = published.state.load();
            let auth = state.auth();
            (auth.revision(), auth.users().get(user).cloned())
        };
        let hash = match &user_entry {
            Some(user_entry) => {
                Some(user_entry.password_hash.clone().ok_or(PasswordError::NoPassword)?)
            }
            None => None,
        };
        let (cost, candidate) = (self.bcrypt_cost, password.to_owned());
        // Recheck after queueing: an earlier attempt may have failed in the meantime.
        let verification = self.run_blocking_if(may_try, move || {
            if let Some(PasswordHash(hash)) = hash {
                return bcrypt::verify(candidate, &hash).unwrap_or(false);
            }
            _ = bcrypt::hash(candidate, cost); // so timing does not reveal which users exist
            false
        });
        match verification.await {
            Ok(true) => {
                lock(&self.throttle).succeeded(attempt);
                Ok(revision)
            }
            Ok(false) => {
                lock(&self.throttle).failed(attempt, now());
                Err(PasswordError::Wrong)
            }
            Err(BlockingError::TooMany) => Err(PasswordError::TooMany),
            Err(BlockingError::Stopping) => Err(PasswordError::Stopping),
        }
    }

    /// Checks a password that is sent with every request. A correct password is cached until the
    /// user's password changes.
    pub async fn check_again(
        &self,
        published: &PublishedState,
        remote: Option<IpAddr>,
        user: &str,
        password: &str,
    ) -> Result<AuthenticatedUser, PasswordError> {
        let (since, revision) = {
            let state = published.state.load();
            let auth = state.auth();
            (auth.users().get(user).map(|user_entry| user_entry.since), auth.revision())
        };
        let identity = |auth_revision| AuthenticatedUser {
            user: user.to_owned(),
            auth_revision,
            pinned: false,
        };
        if let Some(since) = since
            && lock(&self.password_cache).contains(user, password, since)
        {
            return Ok(identity(revision)); // from the state the password was checked against
        }
        let revision = self.check_password(published, remote, user, password).await?;
        if let Some(since) = since {
            lock(&self.password_cache).insert(user, password, since);
        }
        Ok(identity(revision))
    }

    /// Returns the token's user, or `None` if the token is invalid.
    pub fn identify(&self, published: &PublishedState, token: &str) -> Option<AuthenticatedUser> {
        match &self.tokens {
            Tokens::Simple { ttl } => {
                let hash = SimpleToken::read(token)?.hash();
                let found = published.sessions.touch(&hash, now(), wall_clock(), *ttl)?;
                let (user, auth_revision) = (found.user, found.auth_revision);
                Some(AuthenticatedUser { user, auth_revision, pinned: false })
            }
            Tokens::Jwt(jwt) => {
                let claims = jwt.verify(token)?;
                let (user, auth_revision) = (claims.username, claims.revision);
                Some(AuthenticatedUser { user, auth_revision, pinned: true })
            }
        }
    }

    /// Whether the token was issued by a log entry that this member has not applied yet.
    pub fn is_ahead(&self, published: &PublishedState, token: &str) -> bool {
        let Tokens::Simple { ttl } = &self.tokens else { return false };
        let Some(token) = SimpleToken::read(token) else { return false };
        token.issued_at > published.state.load().applied_index
            && published.sessions.touch(&token.hash(), now(), wall_clock(), *ttl).is_none()
    }

    /// Removes expired tokens.
    pub fn sweep(&self, published: &PublishedState) {
        if let Tokens::Simple { ttl } = &self.tokens {
            published.sessions.sweep(now(), wall_clock(), *ttl);
        }
    }

    /// Runs `work` on the blocking pool once a slot is free.
    async fn run_blocking<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, BlockingError> {
        self.run_blocking_if(|| true, work).await
    }

    /// Like `run_blocking`, but fails if `is_still_wanted` returns false once a slot is free.
    async fn run_blocking_if<R: Send + 'static>(
        &self,
        is_still_wanted: impl FnOnce() -> bool,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, BlockingError> {
        /// Counts a waiting request until it is dropped.
        struct Waiting<'a>(&'a AtomicUsize);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let waiting_before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        if waiting_before >= WAITING_MAX {
            return Err(BlockingError::TooMany);
        }
        let _permit = self.hashing.acquire().await.map_err(|_| BlockingError::Stopping)?;
        if !is_still_wanted() {
            return Err(BlockingError::TooMany);
        }
        tokio::task::spawn_blocking(work).await.map_err(|_| BlockingError::Stopping)
    }
}

enum BlockingError {
    TooMany,
    Stopping,
}

/// A simple token: a secret, and a log index at or after the entry that issued it.
pub struct SimpleToken<'a> {
    secret: &'a str,
    issued_at: Index,
}

impl SimpleToken<'_> {
    const SECRET_LEN: usize = 32;

    /// Returns a new random secret.
    pub fn make_secret() -> String {
        format!("{:0width$x}", rand::random::<u128>(), width = Self::SECRET_LEN)
    }

    /// Returns the hash that is replicated through the log.
    pub fn hash_of(secret: &str) -> TokenHash {
        TokenHash(Sha256::digest(secret.as_bytes()).into())
    }

    /// Returns the token to send to the client. `index` is at or after the entry with its hash.
    pub fn with_index(secret: &str, index: Index) -> String {
        format!("{secret}.{index}")
    }

    /// Parses a token from a client.
    pub fn read(token: &str) -> Option<SimpleToken<'_>> {
        let (secret, index) = token.split_once('.')?;
        let issued_at = Index(index.parse().ok()?);
        (secret.len() == SimpleToken::SECRET_LEN).then_some(SimpleToken { secret, issued_at })
    }

    fn hash(&self) -> TokenHash {
        Self::hash_of(self.secret)
    }
}

/// Extracts the token from a header value, with or without the `Bearer` scheme.
pub fn bare_token(value: &[u8]) -> String {
    const SCHEME: &[u8] = b"bearer ";
    let has_scheme = value.get(..SCHEME.len()).is_some_and(|s| s.eq_ignore_ascii_case(SCHEME));
    let token = if has_scheme { &value[SCHEME.len()..] } else { value };
    String::from_utf8_lossy(token.trim_ascii()).into_owned()
}

pub fn sign(jwt: &jwt::Jwt, user: &str, auth_revision: u64) -> Result<String, jwt::SignError> {
    let UnixNanos(now) = wall_clock();
    jwt.sign(user, auth_revision, now / 1_000_000_000)
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use crate::{
        command::{AuthChange, V3Command, V3Op},
        published,
        service::auth::*,
        storage::{mvcc::State, v3},
        types,
    };

    #[test]
    fn simple_tokens_are_parsed() {
        let secret = SimpleToken::make_secret();
        assert_ne!(secret, SimpleToken::make_secret());
        let token = SimpleToken::with_index(&secret, Index(17));
        let read = SimpleToken::read(&token).unwrap();
        assert!(read.issued_at == Index(17) && read.hash() == SimpleToken::hash_of(&secret));
        for bad in ["", ".", &secret, &format!("{secret}."), &format!("{secret}.-1"), "x.1"] {
            assert!(SimpleToken::read(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn the_bearer_scheme_is_optional() {
        for (value, token) in [
            ("abc.1", "abc.1"),
            ("Bearer abc.1", "abc.1"),
            ("bearer  abc.1 ", "abc.1"),
            ("Bearer", "Bearer"),
            ("", ""),
        ] {
            assert_eq!(bare_token(value.as_bytes()), token, "{value:?}");
        }
    }

    #[actix::test]
    async fn passwords_are_checked_and_guessing_is_slowed() {
        let authenticator = Authenticator::new(Tokens::Simple { ttl: Duration::from_secs(1) }, 4);
        let identity = published::MemberIdentity {
            cluster_id: types::ClusterId(1),
            member_id: types::MemberId(1),
            name: "m".to_owned(),
        };
        let mut state = State::new(Vec::new());
        let hash = authenticator.hash("secret".to_owned()).await.unwrap();
        for (name, password_hash) in [("ann", Some(hash)), ("bob", None)] {
            let change = AuthChange::UserAdd { name: name.to_owned(), password_hash };
            let command = V3Command { caller: None, op: V3Op::Auth(change) };
            v3::apply(&mut state, types::Term(1), UnixNanos(0), &command).applied.result.unwrap();
        }
        let published = PublishedState::new(identity, state);
        let check = |user, password| authenticator.check_password(&published, None, user, password);
        assert_eq!(check("ann", "secret").await, Ok(3));
        assert_eq!(check("ann", "Secret").await, Err(PasswordError::Wrong));
        assert_eq!(check("eve", "secret").await, Err(PasswordError::Wrong));
        assert_eq!(check("", "").await, Err(PasswordError::Wrong));
        assert_eq!(check("bob", "").await, Err(PasswordError::NoPassword));
        let mut results = Vec::new();
        for _ in 0..20 {
            results.push(check("ann", "guess").await);
        }
        assert_eq!(results[0], Err(PasswordError::Wrong));
        assert_eq!(results[19], Err(PasswordError::TooMany));
        let elsewhere = Some("192.0.2.1".parse().unwrap());
        let right =
            authenticator.check_again(&published, elsewhere, "ann", "secret").await.unwrap();
        assert_eq!((right.user.as_str(), right.auth_revision), ("ann", 3));
        let again = authenticator.check_again(&published, elsewhere, "ann", "secret").await;
        assert_eq!(again, Ok(right));
        // A client usually controls a whole IPv6 network.
        let from = |address: &str| Some(address.parse().unwrap());
        for at in 0..20 {
            let at = from(&format!("2001:db8::{at:x}"));
            results.push(authenticator.check_password(&published, at, "ann", "guess").await);
        }
        assert_eq!(results.last(), Some(&Err(PasswordError::TooMany)));
        let other = from("2001:db8:0:1::1");
        assert_eq!(authenticator.check_password(&published, other, "ann", "secret").await, Ok(3));
        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        assert_eq!(authenticator.hash(long).await, Err(HashError::TooLong));
        let shown = format!("{authenticator:?} {published:?}");
        assert!(!shown.contains("secret") && !shown.contains("$2b$"), "{shown}");
    }

    /// Requests that were queued before the first failure must be delayed as well.
    #[actix::test]
    async fn queued_guesses_are_slowed_too() {
        let authenticator =
            std::rc::Rc::new(Authenticator::new(Tokens::Simple { ttl: Duration::from_secs(1) }, 4));
        let identity = published::MemberIdentity {
            cluster_id: types::ClusterId(1),
            member_id: types::MemberId(1),
            name: "m".to_owned(),
        };
        let published = std::rc::Rc::new(PublishedState::new(identity, State::new(Vec::new())));
        let guesses: Vec<_> = (0..WAITING_MAX / 2)
            .map(|_| {
                let (authenticator, published) = (authenticator.clone(), published.clone());
                actix::spawn(async move {
                    authenticator.check_password(&published, None, "ann", "guess").await
                })
            })
            .collect();
        let mut wrong = 0;
        for attempt in guesses {
            wrong += usize::from(attempt.await.unwrap() == Err(PasswordError::Wrong));
        }
        assert!((10..20).contains(&wrong), "{wrong} were checked");
    }
}
