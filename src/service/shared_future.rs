//! Lets the requests of one worker thread share a future or a value, instead of repeating its work.
//!
//! A separate task runs the future, so an actor wakes only that task, however many requests wait.
//! The requests are woken once, when the result is there, and at the pace of [`pacing`].

use std::{
    cell::RefCell,
    collections::BTreeMap,
    pin::Pin,
    rc::{Rc, Weak},
    task::{Context, Poll, Waker},
};

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use slab::Slab;

use crate::actors::mailbox::pacing;

/// One request's handle to a shared future. The future is dropped with the last handle.
pub struct SharedFuture<T> {
    group: Rc<RefCell<Group<T>>>,
    /// The index in [`Group::waiting`].
    slot: usize,
}

/// A future and the requests that wait for it.
pub struct Group<T> {
    progress: Progress<T>,
    /// Wakes the task that runs the future.
    runner: Waker,
    waiting: Slab<Option<Waker>>,
}

enum Progress<T> {
    Running(LocalBoxFuture<'static, T>),
    Done(T),
}

/// The futures that have not completed and are still awaited, by what they wait for.
pub type PendingFutures<K, T> = SharedValues<K, RefCell<Group<T>>>;
type ValueMap<K, V> = Rc<RefCell<BTreeMap<K, Weak<V>>>>;

/// The values that requests are using. Clones refer to the same values.
pub struct SharedValues<K, V>(ValueMap<K, V>);

impl<K, V> Default for SharedValues<K, V> {
    fn default() -> Self {
        SharedValues(Rc::default())
    }
}

impl<K, V> Clone for SharedValues<K, V> {
    fn clone(&self) -> Self {
        SharedValues(Rc::clone(&self.0))
    }
}

impl<K: Clone + Ord, V> SharedValues<K, V> {
    /// Returns the value for `key`. If there is none, `create` makes one, which is shared until the
    /// entry is dropped.
    pub fn share(&self, key: &K, create: impl FnOnce(Entry<K, V>) -> Rc<V>) -> Rc<V> {
        let known = self.0.borrow().get(key).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let value = create(Entry { values: Rc::clone(&self.0), key: key.clone() });
            self.0.borrow_mut().insert(key.clone(), Rc::downgrade(&value));
            value
        })
    }
}

impl<K: Clone + Ord + 'static, T: 'static> PendingFutures<K, T> {
    /// Returns the pending future for `key`. If there is none, `start` creates it.
    pub fn join<F>(&self, key: &K, start: impl FnOnce() -> F) -> SharedFuture<T>
    where
        F: Future<Output = T> + 'static,
    {
        let group =
            self.share(key, |entry| Group::start(start().inspect(|_| drop(entry)).boxed_local()));
        let slot = group.borrow_mut().waiting.insert(None);
        SharedFuture { group, slot }
    }
}

impl<T: 'static> Group<T> {
    fn start(future: LocalBoxFuture<'static, T>) -> Rc<RefCell<Group<T>>> {
        let (progress, runner) = (Progress::Running(future), Waker::noop().clone());
        let group = Rc::new(RefCell::new(Group { progress, runner, waiting: Slab::new() }));
        let weak = Rc::downgrade(&group);
        actix::spawn(std::future::poll_fn(move |cx| {
            let Some(group) = weak.upgrade() else { return Poll::Ready(()) };
            let mut group = group.borrow_mut();
            group.runner.clone_from(cx.waker());
            group.run()
        }));
        group
    }

    fn run(&mut self) -> Poll<()> {
        let Progress::Running(future) = &mut self.progress else { return Poll::Ready(()) };
        future.poll_unpin(&mut Context::from_waker(&self.runner)).map(|result| {
            self.progress = Progress::Done(result);
            pacing::wake_all(self.waiting.iter_mut().filter_map(|(_, it)| it.take()).collect());
        })
    }
}

impl<T> Drop for Group<T> {
    fn drop(&mut self) {
        self.runner.wake_by_ref(); // ends the task
    }
}

impl<T: 'static> SharedFuture<T> {
    /// Runs the future now, without waiting for its task. Returns whether it has completed.
    pub fn run_now(&self) -> bool {
        self.group.borrow_mut().run().is_ready()
    }
}

impl<T: Clone> Future for SharedFuture<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut group = self.group.borrow_mut();
        if let Progress::Done(result) = &group.progress {
            return Poll::Ready(result.clone());
        }
        group.waiting[self.slot].get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        Poll::Pending
    }
}

impl<T> Drop for SharedFuture<T> {
    fn drop(&mut self) {
        self.group.borrow_mut().waiting.remove(self.slot);
    }
}

/// Removes a value from its map when it is dropped.
pub struct Entry<K: Ord, V> {
    values: ValueMap<K, V>,
    key: K,
}

impl<K: Ord, V> Drop for Entry<K, V> {
    fn drop(&mut self) {
        self.values.borrow_mut().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[actix::test]
    async fn a_future_is_shared_until_it_completes_or_is_dropped() {
        let futures = PendingFutures::<u8, u8>::default();
        let start = |key, result| futures.join(&key, || ready(result));
        let [first, second, other] = [start(1, 10), start(1, 11), futures.join(&2, pending)];
        assert_eq!(second.await, 10);
        let third = start(1, 12);
        assert!(third.run_now() && !other.run_now());
        assert_eq!((first.await, third.await), (10, 12));
        drop(other);
        assert!(futures.0.borrow().is_empty());
    }
}
