//! Caches verified passwords for clients that send one with every request, because bcrypt would
//! cost more than the request itself. Only digests are stored, keyed with a random secret that
//! never leaves this process.

use std::{collections::BTreeMap, hint::black_box};

use sha2::{Digest as _, Sha256};

/// The maximum number of cached users. The cache is cleared when it overflows.
const USERS_MAX: usize = 1024;

struct CachedPassword {
    digest: [u8; 32],
    /// The auth revision at which the password was set.
    since: u64,
}

/// Digests of correct passwords, by user.
pub struct PasswordCache {
    key: [u8; 32],
    users: BTreeMap<String, CachedPassword>,
}

impl PasswordCache {
    /// Creates an empty cache. `key` must be random.
    pub fn new(key: [u8; 32]) -> PasswordCache {
        PasswordCache { key, users: BTreeMap::new() }
    }

    /// Whether the password is cached for a user whose password was set at revision `since`.
    pub fn contains(&self, user: &str, password: &str, since: u64) -> bool {
        let Some(cached) = self.users.get(user) else { return false };
        let is_equal = is_equal(&cached.digest, &self.digest(user, password));
        is_equal && cached.since == since
    }

    /// Caches a correct password.
    pub fn insert(&mut self, user: &str, password: &str, since: u64) {
        if self.users.len() >= USERS_MAX && !self.users.contains_key(user) {
            self.users.clear();
        }
        let digest = self.digest(user, password);
        self.users.insert(user.to_owned(), CachedPassword { digest, since });
    }

    fn digest(&self, user: &str, password: &str) -> [u8; 32] {
        let mut inner = Sha256::new();
        inner.update(self.key);
        inner.update((user.len() as u64).to_be_bytes());
        inner.update(user);
        inner.update(password);
        // Hash twice, because a single SHA-256 digest is open to length extension.
        Sha256::new().chain_update(self.key).chain_update(inner.finalize()).finalize().into()
    }
}

/// Compares in constant time.
fn is_equal(a: &[u8; 32], b: &[u8; 32]) -> bool {
    let different = a.iter().zip(b).fold(0, |sum, (a, b)| black_box(sum | (a ^ b)));
    different == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_cached_until_it_changes() {
        let mut cache = PasswordCache::new([7; 32]);
        assert!(!cache.contains("ann", "a", 1));
        cache.insert("ann", "a", 1);
        for (user, password, since, expected) in [
            ("ann", "a", 1, true),
            ("ann", "b", 1, false),
            ("ann", "a", 2, false),
            ("an", "na", 1, false),
            ("bob", "a", 1, false),
        ] {
            assert_eq!(cache.contains(user, password, since), expected, "{user} {password}");
        }
        for number in 0..USERS_MAX {
            cache.insert(&number.to_string(), "a", 1);
        }
        assert!(cache.users.len() <= USERS_MAX);
    }
}
