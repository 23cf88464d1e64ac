//! Password and token authentication for all APIs. Password hashing is deliberately slow, so it
//! runs on the blocking pool with limited concurrency. Guessing is throttled.
//!
//! A simple token is random. Its hash is replicated through the log, so every member recognizes it.
//! It expires after a period of inactivity or when its user changes. A JWT is self-contained and
//! is valid as long as its signature is. Passwords and tokens never appear in logs, errors or
//! `Debug` output.

use std::{
    fmt,
    net::IpAddr,
    sync::{Arc, LazyLock, Mutex, PoisonError},
    time::{Duration, Instant},
};

use sha2::{Digest as _, Sha256};

use crate::{
    actors::mailbox::MailboxLimiter,
    memory::{Budget, BudgetClient},
    service::auth::{
        password_cache::{Check, PasswordCache},
        throttle::{AttemptKey, Throttle},
    },
};
use crate::{
    clock::wall_clock,
    command::{PasswordHash, TokenHash},
    published::PublishedState,
    service::{blocking::run_blocking, error::RequestError, limits::connections::limit_key},
    types::{Index, UnixNanos},
};

pub mod certificate;
mod credential;
mod es512;
pub(crate) mod guest;
pub mod jwt;
mod password_cache;
mod throttle;
mod verified;

pub use credential::{Credential, LastCredential};
pub use verified::VerifiedUser;

/// The maximum password length. bcrypt ignores any further bytes.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// The maximum number of passwords that are hashed concurrently.
const HASHES_RUNNING_MAX: usize = 2;
/// The maximum number of passwords that wait to be hashed.
const HASHES_WAITING_MAX: usize = 128;

/// The budget for hashing passwords. Like the cores, it belongs to the process.
static HASHING: LazyLock<Arc<Budget>> = LazyLock::new(|| {
    let budget = Budget::new(None, Some(Box::new(MailboxLimiter::new("jobs", HASHES_WAITING_MAX))));
    budget.set_limits(HASHES_RUNNING_MAX, usize::MAX);
    budget
});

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
    /// The member is shutting down, or cannot confirm that the password is wrong.
    #[error(transparent)]
    Failed(#[from] RequestError),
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

/// The result of checking a correct password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedPassword {
    pub user: VerifiedUser,
    /// The auth revision at which the password was correct.
    pub auth_revision: u64,
}

/// The user of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenUser {
    /// The user's name.
    pub user: Arc<str>,
    pub auth_revision: u64,
    /// Whether the authentication is valid only at that auth revision, as with a JWT.
    pub pinned: bool,
}

#[allow(clippy::disallowed_methods, reason = "tokens and delays expire in real time")]
pub(super) fn now() -> Instant {
    Instant::now()
}

impl Authenticator {
    /// Returns the ID of the key that verifies JWTs, or `None` for simple tokens.
    pub fn token_key_id(&self) -> Option<&str> {
        match &self.tokens {
            Tokens::Simple { .. } => None,
            Tokens::Jwt(jwt) => Some(jwt.key_id()),
        }
    }

    /// Creates an authenticator with a token type and the bcrypt cost for new passwords.
    pub fn new(tokens: Tokens, bcrypt_cost: u32) -> Authenticator {
        Authenticator {
            tokens,
            bcrypt_cost,
            throttle: Mutex::default(),
            password_cache: Mutex::new(PasswordCache::new(rand::random())),
        }
    }

    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    pub async fn hash(&self, password: String) -> Result<PasswordHash, HashError> {
        self.rehash(password, None).await
    }

    /// Hashes a password that replaces `current`. If the password is the same and the configured
    /// cost is no higher, returns `current`, so that every [`VerifiedUser`] stays valid.
    pub async fn rehash(
        &self,
        password: String,
        current: Option<PasswordHash>,
    ) -> Result<PasswordHash, HashError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(HashError::TooLong);
        }
        let cost = self.bcrypt_cost;
        let work = move || {
            let reusable = current.filter(|PasswordHash(hash)| {
                hash.parse::<bcrypt::HashParts>().is_ok_and(|parts| parts.get_cost() >= cost)
                    && bcrypt::verify(&password, hash).unwrap_or(false)
            });
            reusable.map_or_else(|| bcrypt::hash(&password, cost).map(PasswordHash), Ok)
        };
        match run_bcrypt(None, work).await {
            Ok(Ok(hash)) => Ok(hash),
            Ok(Err(_)) => Err(HashError::TooLong),
            Err(RequestError::LimitExceeded) => Err(HashError::TooMany),
            Err(_) => Err(HashError::Stopping),
        }
    }

    /// Checks a password. Returns the user, with the auth revision at which it is correct.
    pub async fn check_password(
        &self,
        published: &PublishedState,
        remote: Option<IpAddr>,
        user: &str,
        password: &str,
    ) -> Result<CheckedPassword, PasswordError> {
        let (checked, user_entry) = {
            let state = published.state.load();
            let auth = state.auth();
            let verified = VerifiedUser::by_password(auth, user.into());
            let checked = CheckedPassword { user: verified, auth_revision: auth.revision() };
            (checked, auth.users().get(user).cloned())
        };
        let hash = match &user_entry {
            Some(user_entry) => {
                Some(&*user_entry.password_hash.as_ref().ok_or(PasswordError::NoPassword)?.0)
            }
            None => None,
        };
        let address = remote.map(limit_key);
        let (check, is_first) = self.admit(address, [user, password, hash.unwrap_or_default()])?;
        let verify = || {
            let (cost, candidate) = (self.bcrypt_cost, password.to_owned());
            let hash = hash.map(str::to_owned);
            Box::pin(run_bcrypt(address, move || {
                if let Some(hash) = hash {
                    return bcrypt::verify(candidate, &hash).unwrap_or(false);
                }
                _ = bcrypt::hash(candidate, cost); // so timing does not reveal which users exist
                false
            }))
        };
        match check.get_or_try_init(verify).await {
            Ok(true) => {
                if is_first {
                    lock(&self.throttle).succeeded(AttemptKey::of(address, user));
                }
                Ok(checked)
            }
            Ok(false) => Err(PasswordError::Wrong),
            Err(RequestError::LimitExceeded) => Err(PasswordError::TooMany),
            Err(_) => Err(RequestError::Stopped.into()),
        }
    }

    /// Returns the check of a password against a user's stored hash, and whether the address tries
    /// it for the first time. Only that counts as a guess. It counts as a failure until it has
    /// succeeded, because otherwise concurrent guesses could all be compared with the cache.
    fn admit(
        &self,
        address: Option<IpAddr>,
        [user, password, hash]: [&str; 3],
    ) -> Result<(Check, bool), PasswordError> {
        let source = address.map_or_default(|address| address.to_string());
        let mut cache = lock(&self.password_cache);
        let own = cache.key(&[user, password, hash, &source]);
        if let Some(check) = cache.get(own) {
            return Ok((check, false));
        }
        let (attempt, mut throttle) = (AttemptKey::of(address, user), lock(&self.throttle));
        if !throttle.may_try(attempt, now()) {
            return Err(PasswordError::TooMany);
        }
        throttle.failed(attempt, now());
        let shared = cache.key(&[user, password, hash]);
        let check = cache.get(shared).unwrap_or_default();
        cache.insert(shared, Arc::clone(&check));
        cache.insert(own, Arc::clone(&check));
        Ok((check, true))
    }

    /// Returns the token's user, or `None` if the token is invalid.
    pub fn identify(&self, published: &PublishedState, token: &Credential) -> Option<TokenUser> {
        match &self.tokens {
            Tokens::Simple { ttl } => {
                let (hash, _) = token.simple_token()?;
                let found = published.sessions.touch(hash, now(), wall_clock(), *ttl)?;
                let (user, auth_revision) = (found.user, found.auth_revision);
                Some(TokenUser { user, auth_revision, pinned: false })
            }
            Tokens::Jwt(jwt) => {
                let claims = token.claims.get_or_init(|| jwt.decode(token.token()));
                let claims = claims.as_ref()?.valid_now()?;
                let (user, auth_revision) = (claims.username.into(), claims.revision);
                Some(TokenUser { user, auth_revision, pinned: true })
            }
        }
    }

    /// Restarts the time to live of a simple token.
    pub fn touch(&self, published: &PublishedState, token: &Credential) {
        if matches!(self.tokens, Tokens::Simple { .. }) {
            self.identify(published, token);
        }
    }

    /// Whether the token is unknown, but may come from a login that this member has not applied:
    /// one that is still to come, or one that a snapshot has replaced.
    pub fn may_have_missed(&self, published: &PublishedState, token: &Credential) -> bool {
        let Tokens::Simple { ttl } = &self.tokens else { return false };
        let Some((hash, issued_at)) = token.simple_token() else { return false };
        // In this order, because a gap opens before its state is published.
        let is_ahead = *issued_at > published.state.load().applied_index;
        (is_ahead || published.sessions.gap.borrow().is_some())
            && published.sessions.touch(hash, now(), wall_clock(), *ttl).is_none()
    }
}

/// Runs `work` on the blocking pool. Addresses are served round-robin.
async fn run_bcrypt<R: Send + 'static>(
    address: Option<IpAddr>,
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, RequestError> {
    let permit = HASHING.wait(BudgetClient::Address(address), 0, 0).await?;
    run_blocking(move || (work(), permit).0).await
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

pub fn sign(jwt: &jwt::Jwt, user: &str, auth_revision: u64) -> Result<String, jwt::SignError> {
    let UnixNanos(now) = wall_clock();
    jwt.sign(user, auth_revision, now / 1_000_000_000)
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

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

    /// Returns an authenticator and the users `ann`, with a password, and `bob`, without one.
    async fn with_users(password: &str) -> (Authenticator, Arc<PublishedState>) {
        let authenticator = Authenticator::new(Tokens::Simple { ttl: Duration::from_secs(1) }, 4);
        let identity = published::MemberIdentity {
            cluster_id: types::ClusterId(1),
            member_id: types::MemberId(1),
            name: "m".to_owned(),
        };
        let mut state = State::new(Vec::new());
        let hash = authenticator.hash(password.to_owned()).await.unwrap();
        for (name, password_hash) in [("ann", Some(hash)), ("bob", None)] {
            let change = AuthChange::UserAdd { name: name.to_owned(), password_hash };
            let command = V3Command { caller: None, op: V3Op::Auth(change) };
            v3::apply(&mut state, types::Term(1), UnixNanos(0), &command).applied.result.unwrap();
        }
        (authenticator, PublishedState::new(identity, state))
    }

    #[actix::test]
    async fn passwords_are_checked_and_guessing_is_slowed() {
        let (authenticator, published) = with_users("secret").await;
        let check = async |from: &str, user: &str, password: &str| {
            let found = authenticator.check_password(&published, from.parse().ok(), user, password);
            found.await.map(|found| found.auth_revision)
        };
        assert_eq!(check("", "ann", "secret").await, Ok(3));
        assert_eq!(check("", "ann", "Secret").await, Err(PasswordError::Wrong));
        assert_eq!(check("", "eve", "secret").await, Err(PasswordError::Wrong));
        assert_eq!(check("", "", "").await, Err(PasswordError::Wrong));
        assert_eq!(check("", "bob", "").await, Err(PasswordError::NoPassword));
        // A client usually controls a whole IPv6 network.
        let guess = async |at: u8| {
            check(&format!("2001:db8::{at:x}"), "ann", &format!("guess {at}")).await.unwrap_err()
        };
        let results = join_all((0..20).map(guess)).await;
        assert_eq!(results, [[PasswordError::Wrong; 10], [PasswordError::TooMany; 10]].concat());
        // The cache does not confirm a guess either.
        assert_eq!(check("2001:db8::1", "ann", "secret").await, Err(PasswordError::TooMany));
        assert_eq!(check("2001:db8:0:1::1", "ann", "secret").await, Ok(3));
        // Guesses do not lock out a password that has worked from the same address.
        join_all((0..20).map(async |at| check("", "ann", &format!("guess {at}")).await)).await;
        assert_eq!(check("", "ann", "secret").await, Ok(3));

        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        assert_eq!(authenticator.hash(long).await, Err(HashError::TooLong));
        let shown = format!("{authenticator:?} {published:?}");
        assert!(!shown.contains("secret") && !shown.contains("$2b$"), "{shown}");
    }

    #[actix::test]
    async fn a_stale_password_does_not_lock_out_the_new_one() {
        let (authenticator, before) = with_users("old").await;
        let (_, after) = with_users("new").await;
        let check = |users, password| authenticator.check_password(users, None, "ann", password);
        assert_eq!(check(&before, "new").await, Err(PasswordError::Wrong));
        assert!(check(&before, "old").await.is_ok());
        for _ in 0..100 {
            assert_eq!(check(&after, "old").await, Err(PasswordError::Wrong));
        }
        assert!(check(&after, "new").await.is_ok());
    }

    #[actix::test]
    async fn identical_credentials_share_one_check() {
        let (authenticator, published) = with_users("secret").await;
        let logins = (0..512_u32).map(|number| {
            let address = Some(std::net::Ipv4Addr::from(number / 2).into());
            authenticator.check_password(&published, address, "ann", "secret")
        });
        assert!(join_all(logins).await.iter().all(Result::is_ok));
    }
}
