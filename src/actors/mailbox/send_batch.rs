//! Batches the requests that an HTTP worker sends to the actors.
//!
//! An actor handles a request faster than a worker parses the next, so each one would wake the
//! actor's thread and end a turn. Instead, requests leave together once the worker has run the tasks
//! that were ready. A lone request leaves without delay.
//!
//! Batches are small, so that the actors handle one while the worker collects the next. If one batch
//! held the requests of all clients, the worker, RaftNode, WalWriter and Store would take turns.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
};

use tokio::sync::Notify;

/// A full batch leaves immediately. A smaller one would cost more in wake-ups and syncs than the
/// overlap gains.
pub const BATCH_LEN_MAX: usize = 16;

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
    has_deliveries: Notify,
}

impl Outbox {
    fn flush(&self) {
        self.number.update(|BatchNumber(number)| BatchNumber(number + 1));
        self.deliveries.borrow_mut().drain(..).for_each(|deliver| deliver());
    }
}

/// Makes this thread batch its requests. Must be called inside a local task set. Later calls have no
/// effect.
pub fn start() {
    let outbox = Rc::new(Outbox::default());
    if OUTBOX.with(|own| own.set(Rc::clone(&outbox))).is_ok() {
        actix::spawn(async move {
            loop {
                outbox.has_deliveries.notified().await;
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
    outbox.deliveries.borrow_mut().push(Box::new(deliver));
    let len = outbox.deliveries.borrow().len();
    match len {
        1 => outbox.has_deliveries.notify_one(),
        BATCH_LEN_MAX => outbox.flush(),
        _ => {}
    }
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
        start();
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..=BATCH_LEN_MAX {
            let sender = sender.clone();
            send(move || sender.send(number).unwrap());
        }
        assert_eq!(receiver.len(), BATCH_LEN_MAX);
        for number in 0..=BATCH_LEN_MAX {
            assert_eq!(receiver.recv().await, Some(number));
        }
    }

    #[actix::test]
    async fn the_number_changes_when_a_batch_leaves() {
        assert_eq!(current(), None, "a thread that does not batch sends immediately");
        start();
        for len in [1, BATCH_LEN_MAX] {
            let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
            let batch = current();
            for sender in std::iter::repeat_n(sender, len) {
                assert_eq!(current(), batch);
                send(move || sender.send(current()).unwrap());
            }
            assert_ne!(receiver.recv().await.unwrap(), batch);
        }
    }
}
