//! Lets the requests of one worker thread share a future, instead of each doing the same work.

use std::{cell::RefCell, collections::BTreeMap, thread::LocalKey};

use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, Shared, WeakShared},
};

/// A future whose clones all yield its result. It is dropped with the last clone.
pub type SharedFuture<T> = Shared<LocalBoxFuture<'static, T>>;

/// The futures that have not completed and are still awaited, by what they wait for.
pub type PendingFutures<K, T> = RefCell<BTreeMap<K, WeakShared<LocalBoxFuture<'static, T>>>>;

/// Returns the pending future for `key`. If there is none, `start` creates it.
pub fn join<K: Clone + Ord, T: Clone, F: Future<Output = T> + 'static>(
    pending: &'static LocalKey<PendingFutures<K, T>>,
    key: &K,
    start: impl FnOnce() -> F,
) -> SharedFuture<T> {
    if let Some(future) = pending.with_borrow(|pending| pending.get(key)?.upgrade()) {
        return future;
    }
    let (future, entry) = (start(), Entry { pending, key: key.clone() });
    let future = async move {
        let _entry = entry;
        future.await
    };
    let future = future.boxed_local().shared();
    if let Some(weak) = future.downgrade() {
        pending.with_borrow_mut(|pending| pending.insert(key.clone(), weak));
    }
    future
}

/// Removes a future from the map when it completes or is dropped.
struct Entry<K: Ord + 'static, T: 'static> {
    pending: &'static LocalKey<PendingFutures<K, T>>,
    key: K,
}

impl<K: Ord, T> Drop for Entry<K, T> {
    fn drop(&mut self) {
        // The map is already gone if the thread is exiting.
        _ = self.pending.try_with(|pending| pending.borrow_mut().remove(&self.key));
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    thread_local! {
        static PENDING: PendingFutures<u8, u8> = const { RefCell::new(BTreeMap::new()) };
    }

    #[test]
    fn a_future_is_shared_until_it_completes_or_is_dropped() {
        let start = |key, result| join(&PENDING, &key, || ready(result));
        let [first, second, other] = [start(1, 10), start(1, 11), start(2, 20)];
        assert_eq!(second.now_or_never(), Some(10));
        assert_eq!(start(1, 12).now_or_never(), Some(12));
        assert_eq!(first.now_or_never(), Some(10));
        drop(other);
        assert!(PENDING.with_borrow(BTreeMap::is_empty));
    }
}
