//! Remembers password checks, so that identical credentials cost one bcrypt check however many
//! clients send them, and however often.
//!
//! Only digests are stored, keyed with a random secret that never leaves this process. A digest
//! includes the user's stored hash, so a check applies only until the password changes.

use std::{collections::BTreeMap, mem, sync::Arc};

use aws_lc_rs::hmac;
use tokio::sync::OnceCell;

/// The number of entries after which those that were not used meanwhile are dropped.
const GENERATION_ENTRIES: usize = 8192;

/// Whether a password is correct. The first request computes it, and the others wait for it.
pub type Check = Arc<OnceCell<bool>>;

/// Identifies a check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckKey([u8; 32]);

/// The recent checks, of correct and wrong passwords alike.
pub struct PasswordCache {
    secret: hmac::Key,
    recent: BTreeMap<CheckKey, Check>,
    older: BTreeMap<CheckKey, Check>,
}

impl PasswordCache {
    /// Creates an empty cache. `secret` must be random.
    pub fn new(secret: [u8; 32]) -> PasswordCache {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        PasswordCache { secret, recent: BTreeMap::new(), older: BTreeMap::new() }
    }

    /// Returns the key for a list of texts.
    pub fn key(&self, parts: &[&str]) -> CheckKey {
        let mut digest = hmac::Context::with_key(&self.secret);
        for part in parts {
            digest.update(&part.len().to_be_bytes());
            digest.update(part.as_bytes());
        }
        CheckKey(digest.sign().as_ref().try_into().expect("the length of SHA-256"))
    }

    pub fn get(&mut self, key: CheckKey) -> Option<Check> {
        if let Some(check) = self.older.remove(&key) {
            self.insert(key, check);
        }
        self.recent.get(&key).cloned()
    }

    pub fn insert(&mut self, key: CheckKey, check: Check) {
        if self.recent.len() >= GENERATION_ENTRIES {
            self.older = mem::take(&mut self.recent);
        }
        self.recent.insert(key, check);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_evicts_only_checks_that_are_not_in_use() {
        let mut cache = PasswordCache::new([7; 32]);
        let [used, unused] = [["ann", "a"], ["an", "na"]].map(|parts| cache.key(&parts));
        cache.insert(used, Check::default());
        cache.insert(unused, Check::default());
        for number in 0..3 * GENERATION_ENTRIES {
            cache.insert(cache.key(&[&number.to_string()]), Check::default());
            assert!(number % 1000 > 0 || cache.get(used).is_some());
        }
        assert!(cache.get(unused).is_none());
        assert!(cache.recent.len() + cache.older.len() <= 2 * GENERATION_ENTRIES);
    }
}
