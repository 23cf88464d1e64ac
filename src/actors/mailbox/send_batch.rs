//! Batches the requests that an HTTP worker sends to the actors.
//!
//! An actor handles a request faster than a worker parses the next, so each one would wake the
//! actor's thread and end a turn. Instead, requests leave together once the worker has run the tasks
//! that were ready. A lone request leaves without delay.
//!
//! A single member's batches are small, so that the actors handle one while the worker collects the
//! next. If one batch held the requests of all clients, the worker, RaftNode, WalWriter and Store would
//! take turns. Batches are large, which takes less CPU time, if the worker has a backlog and so has work
//! anyway, or if the member has peers, for which each batch costs messages and further syncs.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
};

use tokio::sync::Notify;

/// A full batch leaves immediately. A smaller one would cost more in wake-ups and syncs than the
/// overlap gains.
pub const SMALL_BATCH_LEN: usize = 16;
/// The length of a large batch. The requests hold mailbox permits, so it must not be much higher.
const LARGE_BATCH_LEN: usize = 64;
/// The number of requests for which a backlog is remembered.
const BACKLOG_REQUESTS: usize = 4096;

/// Identifies a batch among those of its thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchNumber(u64);

thread_local! {
    /// This thread's outbox, once it has called [`start`].
    static OUTBOX: OnceCell<Rc<Outbox>> = const { OnceCell::new() };
}

#[derive(Default)]
struct Outbox {
    deliveries: RefCell<Vec<Box<dyn FnOnce()>>>,
    /// The batch that is being collected.
    number: Cell<BatchNumber>,
    /// The requests since the outbox's task last ran. More than a large batch are a backlog.
    wave: Cell<usize>,
    /// The requests until the last backlog is forgotten.
    backlog: Cell<usize>,
    /// Whether the member had peers when the outbox's task last ran.
    has_peers: Cell<bool>,
    has_deliveries: Notify,
}

impl Outbox {
    fn push(&self, deliver: Box<dyn FnOnce()>) {
        self.deliveries.borrow_mut().push(deliver);
        self.wave.update(|wave| wave + 1);
        let is_backlog = self.wave.get() > LARGE_BATCH_LEN;
        self.backlog
            .update(|left| if is_backlog { BACKLOG_REQUESTS } else { left.saturating_sub(1) });
        let len = self.deliveries.borrow().len();
        if len == 1 {
            self.has_deliveries.notify_one();
        } else if len >= if self.is_large() { LARGE_BATCH_LEN } else { SMALL_BATCH_LEN } {
            self.flush();
        }
    }

    fn is_large(&self) -> bool {
        self.has_peers.get() || self.backlog.get() > 0
    }

    fn flush(&self) {
        self.number.update(|BatchNumber(number)| BatchNumber(number + 1));
        self.deliveries.borrow_mut().drain(..).for_each(|deliver| deliver());
    }
}

/// Makes this thread batch its requests. Must be called inside a local task set. Later calls have no
/// effect.
pub fn start(has_peers: impl Fn() -> bool + 'static) {
    let outbox = Rc::new(Outbox::default());
    if OUTBOX.with(|own| own.set(Rc::clone(&outbox))).is_ok() {
        actix::spawn(async move {
            loop {
                outbox.has_peers.set(has_peers());
                outbox.has_deliveries.notified().await;
                outbox.wave.set(0);
                outbox.flush();
            }
        });
    }
}

fn own_outbox() -> Option<Rc<Outbox>> {
    // A destructor may send a request while the thread is exiting.
    OUTBOX.try_with(|own| own.get().cloned()).ok().flatten()
}

/// Runs `deliver` with this thread's next batch, or immediately if the thread does not batch.
pub(super) fn send(deliver: impl FnOnce() + 'static) {
    let Some(outbox) = own_outbox() else { return deliver() };
    outbox.push(Box::new(deliver));
}

/// Returns whether small batches would gain nothing on this thread.
pub fn are_batches_large() -> bool {
    own_outbox().is_some_and(|outbox| outbox.is_large())
}

/// Returns the batch that will carry the next request, or `None` if the thread does not batch.
pub fn current() -> Option<BatchNumber> {
    own_outbox().map(|outbox| outbox.number.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix::test]
    async fn requests_leave_in_order_when_the_batch_is_full_or_the_sender_waits() {
        start(|| false);
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..=SMALL_BATCH_LEN {
            let sender = sender.clone();
            send(move || sender.send(number).unwrap());
        }
        assert_eq!(receiver.len(), SMALL_BATCH_LEN);
        for number in 0..=SMALL_BATCH_LEN {
            assert_eq!(receiver.recv().await, Some(number));
        }
    }

    #[actix::test]
    async fn the_number_changes_when_a_batch_leaves() {
        assert_eq!(current(), None, "a thread that does not batch sends immediately");
        start(|| false);
        for len in [1, SMALL_BATCH_LEN] {
            let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
            let batch = current();
            for sender in std::iter::repeat_n(sender, len) {
                assert_eq!(current(), batch);
                send(move || sender.send(current()).unwrap());
            }
            assert_ne!(receiver.recv().await.unwrap(), batch);
        }
    }

    #[actix::test]
    async fn batches_are_large_while_the_member_has_peers() {
        let has_peers = Rc::new(Cell::new(false));
        let shared = Rc::clone(&has_peers);
        start(move || shared.get());
        for expected in [true, false] {
            has_peers.set(expected);
            let (sender, receiver) = tokio::sync::oneshot::channel();
            send(move || sender.send(()).unwrap());
            receiver.await.unwrap();
            assert_eq!(are_batches_large(), expected);
        }
    }

    #[actix::test]
    async fn batches_are_large_until_a_backlog_is_forgotten() {
        start(|| false);
        let left = Rc::new(Cell::new(0));
        // Returns how many requests have left before the sender waits.
        let wave = async |len| {
            left.set(0);
            for left in std::iter::repeat_n(Rc::clone(&left), len) {
                send(move || left.update(|count| count + 1));
            }
            let early = left.get();
            while left.get() < len {
                tokio::task::yield_now().await;
            }
            tokio::task::yield_now().await;
            early
        };
        assert_eq!([wave(64).await, wave(65).await, wave(63).await], [64, 64, 0]);
        for _ in 0..BACKLOG_REQUESTS / 64 {
            assert!(are_batches_large());
            wave(64).await;
        }
        assert_eq!((are_batches_large(), wave(63).await), (false, 48));
    }
}
