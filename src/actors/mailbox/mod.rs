//! Bounded mailboxes: each request holds a permit until its actor handles it.
//!
//! actix applies a mailbox's capacity per sender and does not expose its depth, so this module
//! counts permits itself. When they are exhausted, sending fails immediately. An accepted request
//! is never dropped: the caller gets either a response or an error saying that the actor has
//! stopped.
//!
//! A full mailbox must not lock out reads, lease requests and administrators, so these are exempt
//! from its capacity. The limits on requests in flight bound them instead.
//!
//! The permits are the only bound, so a mailbox can be resized while it is in use. A channel that
//! carries permits must therefore be unbounded.
//!
//! [`thread_waker`] wakes threads that have no actix mailbox. [`send_batch`] and [`wake_batch`]
//! batch requests and responses between threads, and [`pacing`] spreads large batches over time.
//! [`busy_poll`] saves the wake-ups of writes that cannot be batched.

pub(crate) mod busy_poll;
pub(crate) mod pacing;
pub(crate) mod reservation;
pub(crate) mod send_batch;
pub mod thread_waker;
pub(crate) mod wake_batch;

use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use actix::dev::Recipient;
use send_batch::Destination;
use wake_batch::WakeQueue;

use crate::{
    memory::{QueueLimit, QueueSlot},
    metrics::{MailboxMetrics, PeakDepth},
};

pub trait ActorRequest: Send + 'static {
    type Response: Send + 'static;
}

/// Why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MailboxError {
    /// The permits are exhausted. The request had no effect, and a retry may succeed.
    #[error("mailbox is full")]
    Full,
    /// The actor stopped before it responded. It may or may not have handled the request.
    #[error("actor has stopped")]
    Stopped,
}

/// Limits the number and total size of queued messages. Several request types may share a limiter.
#[derive(Debug)]
pub struct MailboxLimiter {
    name: &'static str,
    capacity: AtomicUsize,
    depth: AtomicUsize,
    /// The queued requests that do not count toward `depth`.
    exempt: AtomicUsize,
    peak: PeakDepth,
    /// The rejections since the mailbox was last empty.
    burst_rejected: AtomicUsize,
    demand: AtomicUsize,
    bytes_max: usize,
    bytes: AtomicUsize,
    rejected: AtomicU64,
    delayed: AtomicU64,
    handled: AtomicU64,
    waited_nanos: AtomicU64,
    waited_buckets: [AtomicU64; WAIT_BOUNDS_MICROS.len() + 1],
}

/// The most exempt requests in a mailbox. With the default limits on requests in flight, only
/// requests that their callers have abandoned can reach it.
const EXEMPT_MAX: usize = 1 << 17;

/// The upper bounds of the queue-time histogram, in microseconds. The last bucket has none.
pub const WAIT_BOUNDS_MICROS: [u64; 9] =
    [10, 30, 100, 300, 1_000, 3_000, 10_000, 100_000, 1_000_000];

impl MailboxLimiter {
    /// Creates the limiter for the mailbox `name`, as named in the `[mailbox]` configuration.
    /// `capacity` must not be 0.
    pub fn new(name: &'static str, capacity: usize) -> Arc<MailboxLimiter> {
        MailboxLimiter::of_bytes(name, capacity, usize::MAX)
    }

    /// Creates a limiter that also limits the bytes acquired through [`Self::try_acquire_bytes`].
    pub fn of_bytes(name: &'static str, capacity: usize, bytes_max: usize) -> Arc<MailboxLimiter> {
        assert!(capacity >= 1, "mailbox {name} needs a permit");
        Arc::new(MailboxLimiter {
            name,
            capacity: AtomicUsize::new(capacity),
            depth: AtomicUsize::new(0),
            exempt: AtomicUsize::new(0),
            peak: PeakDepth::default(),
            burst_rejected: AtomicUsize::new(0),
            demand: AtomicUsize::new(0),
            bytes_max,
            bytes: AtomicUsize::new(0),
            rejected: AtomicU64::new(0),
            delayed: AtomicU64::new(0),
            handled: AtomicU64::new(0),
            waited_nanos: AtomicU64::new(0),
            waited_buckets: Default::default(),
        })
    }

    /// Returns the number of permits in use.
    pub fn depth(&self) -> usize {
        self.depth.load(Ordering::Relaxed)
    }

    /// Returns whether all permits are in use.
    pub fn is_full(&self) -> bool {
        self.depth() >= self.capacity()
    }

    pub fn try_acquire(self: &Arc<Self>) -> Result<MailboxPermit, MailboxError> {
        self.try_acquire_bytes(0)
    }

    /// Acquires a permit that neither needs nor takes room in the mailbox.
    pub fn try_acquire_exempt(self: &Arc<Self>) -> Result<MailboxPermit, MailboxError> {
        if self.exempt.fetch_add(1, Ordering::Relaxed) >= EXEMPT_MAX {
            self.exempt.fetch_sub(1, Ordering::Relaxed);
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return Err(MailboxError::Full);
        }
        Ok(self.permit(0, 0))
    }

    /// Acquires a permit regardless of the capacity. For a sole sender that has checked
    /// [`Self::is_full`] and can no longer back out if the mailbox has shrunk since.
    pub fn force_acquire(self: &Arc<Self>) -> MailboxPermit {
        self.force_acquire_many(1)
    }

    /// Like [`Self::force_acquire`], for a message that takes several slots, and at least one.
    pub fn force_acquire_many(self: &Arc<Self>, slots: usize) -> MailboxPermit {
        let slots = slots.max(1);
        self.peak.record(self.depth.fetch_add(slots, Ordering::Relaxed) + slots);
        self.permit(slots, 0)
    }

    /// Acquires a permit for a message of the given size. A message larger than the limit is
    /// admitted if the queue is empty.
    pub fn try_acquire_bytes(
        self: &Arc<Self>,
        bytes: usize,
    ) -> Result<MailboxPermit, MailboxError> {
        self.acquire(self.capacity(), bytes).ok_or_else(|| self.reject())
    }

    /// Counts a message that its sender keeps until there is room.
    pub fn count_delay(&self) {
        self.delayed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a message that its sender has given up, because there was no room in time.
    pub fn count_rejection(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    fn reject(&self) -> MailboxError {
        self.rejected.fetch_add(1, Ordering::Relaxed);
        let rejected = self.burst_rejected.fetch_add(1, Ordering::Relaxed) + 1;
        self.demand.fetch_max(self.depth() + rejected, Ordering::Relaxed);
        MailboxError::Full
    }

    fn acquire(self: &Arc<Self>, capacity: usize, bytes: usize) -> Option<MailboxPermit> {
        let reserve = |held: usize| {
            let sum = held.saturating_add(bytes);
            (held == 0 || sum <= self.bytes_max).then_some(sum)
        };
        // Most mailboxes do not count bytes.
        if bytes > 0
            && self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve).is_err()
        {
            return None;
        }
        let acquired = self.depth.try_update(Ordering::Relaxed, Ordering::Relaxed, |depth| {
            (depth < capacity).then_some(depth + 1)
        });
        let Ok(depth) = acquired else {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            return None;
        };
        self.peak.record(depth + 1);
        Some(self.permit(1, bytes))
    }

    fn permit(self: &Arc<Self>, slots: usize, bytes: usize) -> MailboxPermit {
        MailboxPermit { limiter: Arc::clone(self), bytes, slots, since: now(), reservation: None }
    }
}

impl QueueLimit for Arc<MailboxLimiter> {
    fn try_enter(&self, bytes: usize) -> Option<QueueSlot> {
        Some(Box::new(self.try_acquire_bytes(bytes).ok()?))
    }
}

impl MailboxMetrics for MailboxLimiter {
    fn name(&self) -> &'static str {
        self.name
    }

    fn capacity(&self) -> usize {
        self.capacity.load(Ordering::Relaxed)
    }

    fn resize(&self, capacity: usize) {
        assert!(capacity >= 1, "mailbox {} needs a permit", self.name);
        if self.capacity.swap(capacity, Ordering::Relaxed) != capacity {
            self.demand.store(0, Ordering::Relaxed);
        }
    }

    fn depth(&self) -> usize {
        MailboxLimiter::depth(self)
    }

    fn peak(&self) -> &PeakDepth {
        &self.peak
    }

    fn demand(&self) -> usize {
        self.demand.load(Ordering::Relaxed).max(self.peak.get())
    }

    fn bytes(&self) -> Option<usize> {
        (self.bytes_max < usize::MAX).then(|| self.bytes.load(Ordering::Relaxed))
    }

    fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    fn overflows(&self) -> u64 {
        self.rejected() + self.delayed.load(Ordering::Relaxed)
    }

    fn queue_time(&self) -> Option<(Vec<u64>, Duration, u64)> {
        let buckets = self.waited_buckets.iter().map(|b| b.load(Ordering::Relaxed)).collect();
        let sum = Duration::from_nanos(self.waited_nanos.load(Ordering::Relaxed));
        Some((buckets, sum, self.handled.load(Ordering::Relaxed)))
    }
}

#[allow(clippy::disallowed_methods, reason = "measures how long messages wait; no engine sees it")]
fn now() -> Instant {
    Instant::now()
}

/// A slot in a mailbox. Dropping the permit releases the slot and records how long it was held.
#[derive(Debug)]
pub struct MailboxPermit {
    limiter: Arc<MailboxLimiter>,
    bytes: usize,
    /// The share of the capacity, which is 0 for an exempt request.
    slots: usize,
    since: Instant,
    /// Tells a [`reservation::Reservation`] that its sender has a message in the mailbox.
    reservation: Option<Arc<()>>,
}

impl Drop for MailboxPermit {
    fn drop(&mut self) {
        let limiter = &self.limiter;
        let waited = now().saturating_duration_since(self.since);
        let micros = waited.as_micros() as u64;
        let bucket = WAIT_BOUNDS_MICROS.partition_point(|&bound| bound < micros);
        limiter.waited_buckets[bucket].fetch_add(1, Ordering::Relaxed);
        limiter.waited_nanos.fetch_add(waited.as_nanos() as u64, Ordering::Relaxed);
        limiter.handled.fetch_add(1, Ordering::Relaxed);
        if self.slots == 0 {
            limiter.exempt.fetch_sub(1, Ordering::Relaxed);
        } else if limiter.depth.fetch_sub(self.slots, Ordering::Relaxed) == self.slots {
            limiter.burst_rejected.store(0, Ordering::Relaxed);
        }
        if self.bytes > 0 {
            limiter.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// Sends the response to a request. Dropping it tells the caller that the actor has stopped.
#[derive(Debug)]
pub struct ReplySender<A>(Option<Arc<ReplySlot<A>>>);

/// The state shared by both ends of a reply channel.
#[derive(Debug)]
struct ReplySlot<A>(Mutex<ReplyState<A>>);

#[derive(Debug)]
enum ReplyState<A> {
    /// No response yet. Holds the task's waker and the wake queue of its thread.
    Awaited(Option<(Waker, Option<WakeQueue>)>),
    Responded(A),
    /// The actor has dropped its end.
    Stopped,
    /// The caller has dropped its end, or has taken the response.
    Closed,
}

impl<A> ReplySlot<A> {
    fn lock(&self) -> MutexGuard<'_, ReplyState<A>> {
        // Nothing that can panic runs under this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the outcome and wakes the caller. Returns the outcome if the caller is no longer
    /// waiting.
    fn complete(&self, outcome: ReplyState<A>) -> Result<(), ReplyState<A>> {
        let mut state = self.lock();
        let ReplyState::Awaited(waiting) = &mut *state else { return Err(outcome) };
        let waiting = waiting.take();
        *state = outcome;
        drop(state);
        if let Some((waker, queue)) = waiting {
            wake_batch::wake(waker, queue.as_ref());
        }
        Ok(())
    }
}

impl<A> ReplySender<A> {
    /// Creates both ends of a reply channel.
    pub fn channel() -> (ReplySender<A>, ReplyReceiver<A>) {
        let slot = Arc::new(ReplySlot(Mutex::new(ReplyState::Awaited(None))));
        (ReplySender(Some(Arc::clone(&slot))), ReplyReceiver(slot))
    }

    /// Sends the response, or returns it if the receiver was dropped.
    pub fn send(mut self, response: A) -> Result<(), A> {
        let slot = self.0.take().expect("taken only here and on drop");
        match slot.complete(ReplyState::Responded(response)) {
            Err(ReplyState::Responded(response)) => Err(response),
            _ => Ok(()),
        }
    }
}

impl<A> Drop for ReplySender<A> {
    fn drop(&mut self) {
        if let Some(slot) = self.0.take() {
            _ = slot.complete(ReplyState::Stopped); // the receiver may be dropped
        }
    }
}

/// Waits for the response to a request.
#[derive(Debug)]
pub struct ReplyReceiver<A>(Arc<ReplySlot<A>>);

impl<A> Future for ReplyReceiver<A> {
    type Output = Result<A, MailboxError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, ReplyState::Closed) {
            ReplyState::Awaited(_) => {
                *state =
                    ReplyState::Awaited(Some((cx.waker().clone(), wake_batch::of_this_thread())));
                Poll::Pending
            }
            ReplyState::Responded(response) => Poll::Ready(Ok(response)),
            ReplyState::Stopped | ReplyState::Closed => Poll::Ready(Err(MailboxError::Stopped)),
        }
    }
}

impl<A> ReplyReceiver<A> {
    /// Closes the channel and returns the response if it has arrived. A later response is returned
    /// to the actor.
    pub fn close(&mut self) -> Option<A> {
        let state = std::mem::replace(&mut *self.0.lock(), ReplyState::Closed);
        match state {
            ReplyState::Responded(response) => Some(response),
            _ => None, // dropped outside the lock
        }
    }
}

impl<A> Drop for ReplyReceiver<A> {
    fn drop(&mut self) {
        drop(self.close());
    }
}

/// A request in a mailbox.
struct Queued<Q: ActorRequest> {
    request: Q,
    reply: ReplySender<Q::Response>,
    permit: MailboxPermit,
}

/// The message that carries one or more requests to an actor.
pub struct Envelope<Q: ActorRequest>(Vec<Queued<Q>>);

impl<Q: ActorRequest> Envelope<Q> {
    /// Yields each request with its reply sender, and releases its permit at that moment.
    pub fn into_requests(self) -> impl Iterator<Item = (Q, ReplySender<Q::Response>)> {
        self.0.into_iter().map(|Queued { request, reply, permit }| {
            drop(permit);
            (request, reply)
        })
    }
}

impl<Q: ActorRequest> actix::Message for Envelope<Q> {
    type Result = ();
}

/// Sends requests of one kind to an actor, from any thread. Cheap to clone.
pub struct Mailbox<Q: ActorRequest> {
    destination: Destination<Queued<Q>>,
    limiter: Arc<MailboxLimiter>,
}

impl<Q: ActorRequest> Clone for Mailbox<Q> {
    fn clone(&self) -> Self {
        Mailbox { destination: Arc::clone(&self.destination), limiter: Arc::clone(&self.limiter) }
    }
}

impl<Q: ActorRequest> Mailbox<Q> {
    /// Creates a mailbox whose requests acquire permits from `limiter`.
    pub fn new(recipient: Recipient<Envelope<Q>>, limiter: Arc<MailboxLimiter>) -> Self {
        let destination = Arc::new(move |requests| recipient.do_send(Envelope(requests)));
        Mailbox { destination, limiter }
    }

    /// Sends a request. Fails with [`MailboxError::Full`] if there is no permit.
    pub fn send(&self, request: Q) -> Result<ReplyReceiver<Q::Response>, MailboxError> {
        Ok(self.enqueue(request, self.limiter.try_acquire()?))
    }

    /// Like [`Self::send`], for a caller that retries: a full mailbox does not count as a rejection.
    /// The request is not batched, so it precedes every later message to the actor.
    pub fn offer(&self, request: Q) -> Result<ReplyReceiver<Q::Response>, MailboxError> {
        let Some(permit) = self.limiter.acquire(self.limiter.capacity(), 0) else {
            self.limiter.count_delay();
            return Err(MailboxError::Full);
        };
        let (reply, receiver) = ReplySender::channel();
        (self.destination)(vec![Queued { request, reply, permit }]);
        Ok(receiver)
    }

    /// Sends a request even if others have filled the mailbox.
    pub fn send_exempt(&self, request: Q) -> Result<ReplyReceiver<Q::Response>, MailboxError> {
        Ok(self.enqueue(request, self.limiter.try_acquire_exempt()?))
    }

    fn enqueue(&self, request: Q, permit: MailboxPermit) -> ReplyReceiver<Q::Response> {
        let (reply, receiver) = ReplySender::channel();
        send_batch::send(&self.destination, Queued { request, reply, permit });
        receiver
    }

    pub fn limiter(&self) -> &Arc<MailboxLimiter> {
        &self.limiter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_a_permit_is_rejected_and_counted() {
        let limiter = MailboxLimiter::new("test", 2);
        let first = limiter.try_acquire().unwrap();
        let _second = limiter.try_acquire().unwrap();
        assert_eq!(limiter.try_acquire().unwrap_err(), MailboxError::Full);
        assert_eq!((limiter.depth(), limiter.rejected()), (2, 1));
        drop(first);
        assert!(limiter.try_acquire().is_ok());
        assert_eq!(limiter.queue_time().unwrap().2, 2, "returned permits were timed");
    }

    #[test]
    fn exempt_requests_have_a_separate_bound() {
        let limiter = MailboxLimiter::new("test", 1);
        let mut exempt: Vec<_> = std::iter::from_fn(|| limiter.try_acquire_exempt().ok()).collect();
        assert_eq!((exempt.len(), limiter.depth(), limiter.rejected()), (EXEMPT_MAX, 0, 1));
        let _write = limiter.try_acquire().unwrap();
        exempt.pop();
        assert!(limiter.is_full() && limiter.try_acquire_exempt().is_ok());
    }

    #[test]
    fn the_demand_is_the_largest_burst_since_the_size_changed() {
        let limiter = MailboxLimiter::new("test", 2);
        let burst = |len| drop((0..len).map(|_| limiter.try_acquire()).collect::<Vec<_>>());
        [30, 100, 50].into_iter().for_each(burst);
        limiter.resize(2);
        assert_eq!(limiter.demand(), 100);
        limiter.resize(4);
        burst(7);
        assert_eq!(limiter.demand(), 7);
    }

    #[test]
    fn resizing_keeps_queued_messages_and_limits_new_ones() {
        let limiter = MailboxLimiter::new("test", 3);
        let mut queued: Vec<_> = (0..3).map(|_| limiter.try_acquire().unwrap()).collect();
        limiter.resize(1);
        assert_eq!(limiter.depth(), 3);
        queued.truncate(1);
        assert_eq!(limiter.try_acquire().unwrap_err(), MailboxError::Full);
        queued.push(limiter.force_acquire());
        limiter.resize(3);
        queued.push(limiter.try_acquire().unwrap());
        assert!(limiter.is_full());
    }

    #[test]
    fn a_message_beyond_the_byte_limit_is_rejected_and_counted() {
        let limiter = MailboxLimiter::of_bytes("test", 3, 100);
        let large = limiter.try_acquire_bytes(1000).unwrap(); // admitted when the queue is empty
        assert_eq!(limiter.try_acquire_bytes(1).unwrap_err(), MailboxError::Full);
        assert_eq!((limiter.bytes(), limiter.depth(), limiter.rejected()), (Some(1000), 1, 1));
        drop(large);
        let _first = limiter.try_acquire_bytes(60).unwrap();
        assert_eq!(limiter.try_acquire_bytes(41).unwrap_err(), MailboxError::Full);
        let second = limiter.try_acquire_bytes(40).unwrap();
        let _third = limiter.try_acquire_bytes(0).unwrap();
        assert_eq!(limiter.try_acquire_bytes(0).unwrap_err(), MailboxError::Full, "no permit");
        assert_eq!((limiter.bytes(), limiter.depth()), (Some(100), 3));
        drop(second);
        assert_eq!((limiter.bytes(), limiter.depth()), (Some(60), 2));
        assert_eq!(MailboxLimiter::new("test", 1).bytes(), None);
    }
}
