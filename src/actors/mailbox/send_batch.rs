//! Batches the requests that an HTTP worker sends to the actors.
//!
//! An actor handles a request faster than a worker parses the next, so each one would wake the
//! actor's thread and end a turn. Instead, requests leave together once the worker has run the tasks
//! that were ready. A lone request leaves without delay.
//!
//! Consecutive requests for one mailbox leave as one message. On a shared core, the actor would
//! otherwise preempt the worker after the first of them, and find nothing else.
//!
//! A single member's batches are small, so that the actors handle one while the worker collects the
//! next. If one batch held the requests of all clients, the worker, RaftNode, WalWriter and Store would
//! take turns. Batches are large, which takes less CPU time, if the worker has a backlog and so has work
//! anyway, or if the member has peers, for which each batch costs messages and further syncs.

use std::{
    any::Any,
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
    sync::Arc,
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

/// Sends requests to one mailbox, as one message.
pub(super) type Destination<T> = Arc<dyn Fn(Vec<T>) + Send + Sync>;

/// Consecutive requests for one destination.
struct Run<T> {
    destination: Destination<T>,
    requests: Vec<T>,
}

/// A [`Run`] of any type of request.
trait Delivery: Any {
    fn deliver(self: Box<Self>);
}

impl<T: 'static> Delivery for Run<T> {
    fn deliver(self: Box<Self>) {
        (self.destination)(self.requests);
    }
}

thread_local! {
    /// This thread's outbox, once it has called [`start`].
    static OUTBOX: OnceCell<Rc<Outbox>> = const { OnceCell::new() };
}

#[derive(Default)]
struct Outbox {
    deliveries: RefCell<Vec<Box<dyn Delivery>>>,
    /// The number of requests in them.
    len: Cell<usize>,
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
    fn push<T: 'static>(&self, destination: &Destination<T>, request: T) {
        self.append(destination, request);
        self.wave.update(|wave| wave + 1);
        let is_backlog = self.wave.get() > LARGE_BATCH_LEN;
        self.backlog
            .update(|left| if is_backlog { BACKLOG_REQUESTS } else { left.saturating_sub(1) });
        let len = self.len.get();
        if len == 1 {
            self.has_deliveries.notify_one();
        } else if len >= if self.is_large() { LARGE_BATCH_LEN } else { SMALL_BATCH_LEN } {
            self.flush();
        }
    }

    fn append<T: 'static>(&self, destination: &Destination<T>, request: T) {
        let mut deliveries = self.deliveries.borrow_mut();
        let last = deliveries.last_mut().map(|last| &mut **last as &mut dyn Any);
        match last.and_then(<dyn Any>::downcast_mut::<Run<T>>) {
            Some(run) if Arc::ptr_eq(&run.destination, destination) => run.requests.push(request),
            _ => deliveries.push(Box::new(Run {
                destination: Arc::clone(destination),
                requests: vec![request],
            })),
        }
        self.len.update(|len| len + 1);
    }

    fn is_large(&self) -> bool {
        self.has_peers.get() || self.backlog.get() > 0
    }

    fn flush(&self) {
        self.number.update(|BatchNumber(number)| BatchNumber(number + 1));
        self.len.set(0);
        self.deliveries.borrow_mut().drain(..).for_each(Delivery::deliver);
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

/// Sends a request with this thread's next batch, or immediately if the thread does not batch.
pub(super) fn send<T: 'static>(destination: &Destination<T>, request: T) {
    let Some(outbox) = own_outbox() else { return destination(vec![request]) };
    outbox.push(destination, request);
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
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;

    fn mailbox<T: Send + 'static>() -> (Destination<T>, UnboundedReceiver<Vec<T>>) {
        let (sender, receiver) = unbounded_channel();
        (Arc::new(move |requests| sender.send(requests).unwrap()), receiver)
    }

    #[actix::test]
    async fn requests_leave_in_one_message_when_the_batch_is_full_or_the_sender_waits() {
        start(|| false);
        let (destination, mut messages) = mailbox();
        (0..=SMALL_BATCH_LEN).for_each(|number| send(&destination, number));
        assert_eq!(messages.try_recv(), Ok((0..SMALL_BATCH_LEN).collect()));
        assert!(messages.is_empty());
        assert_eq!(messages.recv().await, Some(vec![SMALL_BATCH_LEN]));
    }

    #[actix::test]
    async fn requests_for_different_mailboxes_keep_their_order() {
        start(|| false);
        let (log, mut messages) = mailbox::<String>();
        let named = |name: &'static str| -> Destination<u8> {
            let log = Arc::clone(&log);
            Arc::new(move |requests| log(vec![format!("{name} {requests:?}")]))
        };
        let (first, second) = (named("first"), named("second"));
        send(&first, 1);
        send(&first, 2);
        send(&second, 3);
        send(&log, "another type".to_owned());
        send(&first, 4);
        for expected in ["first [1, 2]", "second [3]", "another type", "first [4]"] {
            assert_eq!(messages.recv().await.unwrap(), [expected]);
        }
    }

    #[actix::test]
    async fn the_number_changes_when_a_batch_leaves() {
        assert_eq!(current(), None, "a thread that does not batch sends immediately");
        start(|| false);
        let (numbers, mut messages) = mailbox();
        let destination: Destination<()> = Arc::new(move |_| numbers(vec![current()]));
        for len in [1, SMALL_BATCH_LEN] {
            let batch = current();
            for _ in 0..len {
                assert_eq!(current(), batch);
                send(&destination, ());
            }
            assert_ne!(messages.recv().await.unwrap(), [batch]);
        }
    }

    #[actix::test]
    async fn batches_are_large_while_the_member_has_peers() {
        let has_peers = Rc::new(Cell::new(false));
        let shared = Rc::clone(&has_peers);
        start(move || shared.get());
        let (destination, mut messages) = mailbox();
        for expected in [true, false] {
            has_peers.set(expected);
            send(&destination, ());
            messages.recv().await.unwrap();
            assert_eq!(are_batches_large(), expected);
        }
    }

    #[actix::test]
    async fn batches_are_large_until_a_backlog_is_forgotten() {
        start(|| false);
        let (destination, mut messages) = mailbox();
        // Returns how many requests have left before the sender waits.
        let mut wave = async |len| {
            (0..len).for_each(|_| send(&destination, ()));
            let early = std::iter::from_fn(|| messages.try_recv().ok()).flatten().count();
            if early < len {
                assert_eq!(messages.recv().await.unwrap().len(), len - early);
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
