//! Limits the concurrent writes that copy the stored value of one key.
//!
//! Such a write is charged for the value that it finds, but copies the one that the key has when it
//! is applied. Without a limit, one large put could be multiplied by thousands of tiny writes.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use smallvec::SmallVec;
use tokio::{sync::Semaphore, time::sleep};

use crate::memory::COPIES_PER_WRITE;

/// The write that enlarges a value has needed memory for this many copies.
const WRITES_PER_KEY: usize = COPIES_PER_WRITE as usize;
/// How often a write of a key passes without a permit. A refresh keeps its key alive once it is in the
/// log, so it must not wait for a Store that is slow to apply the earlier ones.
const PASS_INTERVAL: Duration = Duration::from_millis(250);

/// See the module documentation.
#[derive(Debug, Default)]
pub struct CopyLimiter {
    hasher: RandomState,
    /// The keys of the registered writes, by their hash.
    keys: Mutex<BTreeMap<u64, Arc<KeyQueue>>>,
}

#[derive(Debug)]
struct KeyQueue {
    permits: Semaphore,
    /// Held by the write that will pass next.
    next_to_pass: Semaphore,
}

/// A write's place at each of its keys. Released when dropped.
#[derive(Debug)]
pub struct CopyPermit<'a> {
    limiter: &'a CopyLimiter,
    /// In ascending order of the hashes, so that no two writes wait for each other.
    places: Vec<Place>,
}

#[derive(Debug)]
struct Place {
    hash: u64,
    queue: Arc<KeyQueue>,
    has_permit: bool,
}

impl CopyLimiter {
    /// Registers a write that copies the values of `keys`. It has yet to acquire their permits.
    pub fn register(&self, keys: &[&[u8]]) -> CopyPermit<'_> {
        let mut hashes: SmallVec<u64, 1> =
            keys.iter().map(|key| self.hasher.hash_one(key)).collect();
        hashes.sort_unstable();
        hashes.dedup();
        let mut known = self.lock();
        let places = hashes.into_iter().map(|hash| {
            let queue = known.entry(hash).or_insert_with(|| {
                let permits = Semaphore::new(WRITES_PER_KEY);
                Arc::new(KeyQueue { permits, next_to_pass: Semaphore::new(1) })
            });
            Place { hash, queue: Arc::clone(queue), has_permit: false }
        });
        CopyPermit { limiter: self, places: places.collect() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<KeyQueue>>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CopyPermit<'_> {
    /// Acquires the permits that are free. Returns whether the write has all of them.
    pub fn try_acquire(&mut self) -> bool {
        for place in self.places.iter_mut().filter(|place| !place.has_permit) {
            let Ok(permit) = place.queue.permits.try_acquire() else { return false };
            permit.forget();
            place.has_permit = true;
        }
        true
    }

    /// Waits until the write may proceed.
    pub async fn acquire(&mut self) {
        for Place { queue, has_permit, .. } in self.places.iter_mut().filter(|it| !it.has_permit) {
            let pass = async {
                let _next = queue.next_to_pass.acquire().await;
                sleep(PASS_INTERVAL).await;
            };
            tokio::select! {
                biased;
                Ok(permit) = queue.permits.acquire() => {
                    permit.forget();
                    *has_permit = true;
                }
                () = pass => {}
            }
        }
    }
}

impl Drop for CopyPermit<'_> {
    fn drop(&mut self) {
        let mut known = self.limiter.lock();
        for Place { hash, queue, has_permit } in self.places.drain(..) {
            queue.permits.add_permits(has_permit.into());
            drop(queue);
            if let Entry::Occupied(entry) = known.entry(hash)
                && Arc::strong_count(entry.get()) == 1
            {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, future::join_all};
    use tokio::time::Instant;

    use super::*;

    #[actix::test]
    async fn writes_wait_only_for_those_of_the_same_key_and_not_forever() {
        let limiter = CopyLimiter::default();
        let mut running: Vec<_> =
            (0..WRITES_PER_KEY).map(|_| limiter.register(&[b"a", b"a"])).collect();
        assert!(running.iter_mut().all(CopyPermit::try_acquire));
        let mut waiting = limiter.register(&[b"b", b"a", b"c"]);
        assert!(!waiting.try_acquire() && waiting.acquire().now_or_never().is_none());
        assert!(limiter.register(&[b"d"]).try_acquire());
        running.pop();
        assert!(waiting.acquire().now_or_never().is_some() && waiting.try_acquire());

        let (mut passing, started) = ([(); 2].map(|()| limiter.register(&[b"a"])), Instant::now());
        join_all(passing.iter_mut().map(CopyPermit::acquire)).await;
        assert!(started.elapsed() >= 2 * PASS_INTERVAL);
        drop(passing);
        assert!(!limiter.register(&[b"a"]).try_acquire());
        drop((running, waiting));
        assert!(limiter.lock().is_empty());
    }
}
