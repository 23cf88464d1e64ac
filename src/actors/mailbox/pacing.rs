//! Keeps a herd of watchers from delaying the other clients of its thread.
//!
//! A thread runs its ready tasks in order, so a request would wait behind all the watchers that one
//! change has woken. Instead, they proceed in slices, and the thread serves its sockets in between.

use std::{rc::Rc, task::Waker};

use tokio::{sync::Semaphore, task::yield_now};

use super::send_batch::{SMALL_BATCH_LEN, are_batches_large};

/// The number of watchers in a slice, which takes a millisecond or two.
const SLICE_LEN: usize = 64;

thread_local! {
    static SLOTS: Rc<Semaphore> = Rc::new(Semaphore::new(SLICE_LEN));
}

/// Wakes tasks of this thread in order: one slice now, and the others later.
///
/// The first slices are as small as a batch of requests. The clients of one then send their next
/// requests while the thread responds to the others.
pub fn wake_all(wakers: Vec<Waker>) {
    let (total, mut wakers) = (wakers.len(), wakers.into_iter());
    let slice_len = move |left: usize| {
        if total - left < SLICE_LEN && !are_batches_large() { SMALL_BATCH_LEN } else { SLICE_LEN }
    };
    wakers.by_ref().take(slice_len(total)).for_each(Waker::wake);
    if wakers.len() > 0 {
        actix::spawn(async move {
            while wakers.len() > 0 {
                yield_now().await;
                let len = slice_len(wakers.len());
                wakers.by_ref().take(len).for_each(Waker::wake);
            }
        });
    }
}

/// Waits for a place in a slice. For a watcher that was not woken, because it was behind.
pub async fn wait_for_slice() {
    let slots = SLOTS.with(Rc::clone);
    let _slot = slots.acquire().await;
    yield_now().await;
}

#[cfg(test)]
mod tests {
    use std::{
        cell::{Cell, RefCell},
        future::poll_fn,
        mem,
        task::Poll,
    };

    use super::*;

    const HERD: usize = 100 * SLICE_LEN;

    /// Returns the most watchers that proceeded between two polls of this task.
    async fn longest_wait(served: &Cell<usize>) -> usize {
        let mut longest = 0;
        while served.get() < HERD {
            let before = served.get();
            yield_now().await;
            longest = longest.max(served.get() - before);
        }
        longest
    }

    #[actix::test]
    async fn other_tasks_run_between_the_slices_of_a_herd() {
        for is_behind in [false, true] {
            let (served, wakers) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
            for _ in 0..HERD {
                let (served, wakers, mut is_new) = (Rc::clone(&served), Rc::clone(&wakers), true);
                let woken = poll_fn(move |cx| {
                    if !mem::take(&mut is_new) {
                        return Poll::Ready(());
                    }
                    wakers.borrow_mut().push(cx.waker().clone());
                    Poll::Pending
                });
                actix::spawn(async move {
                    if is_behind {
                        wait_for_slice().await;
                    } else {
                        woken.await;
                    }
                    served.set(served.get() + 1);
                });
            }
            let other = actix::spawn(async move {
                let before = served.get();
                wake_all(wakers.take());
                longest_wait(&served).await.max(before)
            });
            let longest = other.await.unwrap();
            assert!(longest <= 3 * SLICE_LEN, "{longest} {is_behind}");
        }
    }
}
