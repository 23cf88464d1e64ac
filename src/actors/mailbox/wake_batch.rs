//! Batches cross-thread task wake-ups.
//!
//! Waking a task on another thread costs a system call. Applying a batch completes dozens of
//! requests on a few threads, so [`batch_wakes`] collects the wake-ups and sends one message per
//! thread. A thread opts in by calling [`start`]; tasks on other threads are woken individually.
//!
//! It saves CPU time in "Put, 64 clients" of the `vs_etcd` benchmark.

use std::{cell::RefCell, sync::Arc, task::Waker};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Sends wake-ups to one thread. Its length is bounded by the number of waiting tasks on that
/// thread.
#[derive(Clone, Debug)]
pub struct WakeQueue(Arc<UnboundedSender<Vec<Waker>>>);

impl WakeQueue {
    fn is(&self, other: &WakeQueue) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Wake-ups, by thread.
type WakeBatch = Vec<(WakeQueue, Vec<Waker>)>;

thread_local! {
    /// The queue of this thread, once it has called [`start`].
    static OWN: RefCell<Option<WakeQueue>> = const { RefCell::new(None) };
    /// The wake-ups collected for this thread's current batch; `None` outside a batch.
    static BATCH: RefCell<Option<WakeBatch>> = const { RefCell::new(None) };
}

/// Lets this thread receive batches. Must be called inside a local task set. Later calls have no
/// effect.
pub fn start() {
    OWN.with_borrow_mut(|own| {
        if own.is_none() {
            let (sender, receiver) = unbounded_channel();
            actix::spawn(deliver(receiver));
            *own = Some(WakeQueue(Arc::new(sender)));
        }
    });
}

async fn deliver(mut receiver: UnboundedReceiver<Vec<Waker>>) {
    while let Some(wakers) = receiver.recv().await {
        super::pacing::wake_all(wakers); // on their own thread: no system call
    }
}

pub fn of_this_thread() -> Option<WakeQueue> {
    OWN.with_borrow(Option::clone)
}

/// Wakes a task, either immediately or with the current batch. `queue` belongs to the task's
/// thread.
pub fn wake(waker: Waker, queue: Option<&WakeQueue>) {
    let Some(queue) = queue else { return waker.wake() };
    if OWN.with_borrow(|own| own.as_ref().is_some_and(|own| own.is(queue))) {
        return waker.wake(); // no other thread is involved
    }
    let now = BATCH.with_borrow_mut(|batch| {
        let Some(batch) = batch else { return Some(waker) };
        match batch.iter_mut().find(|(other, _)| other.is(queue)) {
            Some((_, wakers)) => wakers.push(waker),
            None => batch.push((queue.clone(), vec![waker])),
        }
        None
    });
    if let Some(waker) = now {
        waker.wake();
    }
}

/// Runs `work`, deferring the wake-ups it causes until it returns.
pub fn batch_wakes<R>(work: impl FnOnce() -> R) -> R {
    let outermost = BATCH.with_borrow_mut(|batch| batch.replace(Vec::new()).is_none());
    assert!(outermost, "a batch inside another would send its wake-ups early");
    let result = work();
    let batch = BATCH.with_borrow_mut(Option::take).unwrap_or_default();
    for (queue, wakers) in batch {
        if let Err(unsent) = queue.0.send(wakers) {
            unsent.0.into_iter().for_each(Waker::wake); // the thread is stopping
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::super::{MailboxError, ReplySender};

    #[actix::test]
    async fn responses_of_a_batch_arrive_when_it_is_done() {
        super::start();
        let (callers, responses): (Vec<_>, Vec<_>) =
            (0..100).map(|_| ReplySender::channel()).unzip();
        let waiting = actix::spawn(futures_util::future::join_all(responses));
        tokio::task::yield_now().await; // the tasks are now waiting
        let actor = std::thread::spawn(move || {
            super::batch_wakes(|| {
                for (number, caller) in callers.into_iter().enumerate() {
                    caller.send(number).unwrap();
                }
            });
        });
        let responses = waiting.await.unwrap();
        actor.join().unwrap();
        assert_eq!(responses, (0..100).map(Ok).collect::<Vec<_>>());
    }

    #[actix::test]
    async fn each_end_learns_that_the_other_was_dropped() {
        let (caller, response) = ReplySender::<u8>::channel();
        drop(caller);
        assert_eq!(response.await, Err(MailboxError::Stopped));
        let (caller, response) = ReplySender::<u8>::channel();
        drop(response);
        assert_eq!(caller.send(7), Err(7));
    }
}
