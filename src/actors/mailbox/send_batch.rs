//! Batches the requests that an HTTP worker sends to the actors.
//!
//! An actor handles a request faster than a worker parses the next, so each one would wake the
//! actor's thread and end a turn. Instead, requests leave together once the worker has run the tasks
//! that were ready. A lone request leaves without delay.
//!
//! It saves CPU time in the workloads with 64 clients of the `vs_etcd` benchmark.

use std::{
    cell::{OnceCell, RefCell},
    rc::Rc,
};

use tokio::sync::Notify;

/// A full batch leaves immediately. Its requests hold mailbox permits, and the actor may be idle.
const BATCH_LEN_MAX: usize = 64;

thread_local! {
    /// This thread's outbox, once it has called [`start`].
    static OUTBOX: OnceCell<Rc<Outbox>> = const { OnceCell::new() };
}

#[derive(Default)]
struct Outbox {
    deliveries: RefCell<Vec<Box<dyn FnOnce()>>>,
    has_deliveries: Notify,
}

impl Outbox {
    fn flush(&self) {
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

/// Runs `deliver` with this thread's next batch, or immediately if the thread does not batch.
pub(super) fn send(deliver: impl FnOnce() + 'static) {
    // A destructor may send a request while the thread is exiting.
    let Ok(Some(outbox)) = OUTBOX.try_with(|own| own.get().cloned()) else { return deliver() };
    outbox.deliveries.borrow_mut().push(Box::new(deliver));
    let len = outbox.deliveries.borrow().len();
    match len {
        1 => outbox.has_deliveries.notify_one(),
        BATCH_LEN_MAX => outbox.flush(),
        _ => {}
    }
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
}
