//! Collects the figures of one request: its client, its sizes, and the time that it spends in each
//! stage.
//!
//! Like a `tracing` span, a trace is current on its thread while the transport polls the request.
//! The functions of this module add to the current trace, and do nothing if there is none.

use std::{
    cell::RefCell,
    future::poll_fn,
    mem,
    pin::Pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use smallvec::SmallVec;
use tokio::time::{Instant, sleep_until};

use super::{
    clients::{Counter, Counts},
    connection::{TrackedClient, TrackedConnection},
};
use crate::service::progress::Receipt;

/// How long a request may wait after its client has closed its side of the connection. A few clients
/// still read the response then.
pub const HALF_CLOSE_GRACE: Duration = Duration::from_secs(1);

thread_local! {
    static CURRENT: RefCell<Option<Box<Figures>>> = const { RefCell::new(None) };
}

/// Something that a request waits for.
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    /// The request body.
    Receive,
    /// The verification of a password.
    Password,
    /// A proposal, until it is applied.
    Consensus,
    ReadIndex,
    /// A permit for a large read.
    Queue,
    /// Reading and encoding on the blocking pool.
    Read,
}

impl Stage {
    /// The names in the log, in the order of the variants.
    pub const NAMES: [&str; 6] =
        ["receive", "password", "consensus", "read_index", "queue", "read"];

    /// Times the stage until the result is dropped.
    pub fn start(self) -> StageTimer {
        StageTimer(self, Instant::now())
    }

    /// Adds to the time that the current request has spent in the stage.
    pub fn add(self, time: Duration) {
        with(|figures| {
            let micros = &mut figures.stage_micros[self as usize];
            *micros = micros.saturating_add(u32::try_from(time.as_micros()).unwrap_or(u32::MAX));
        });
    }
}

/// Adds the time until it is dropped to a stage.
pub struct StageTimer(Stage, Instant);

impl Drop for StageTimer {
    fn drop(&mut self) {
        self.0.add(self.1.elapsed());
    }
}

/// The client, counters and timings of a request in flight.
pub struct Figures {
    pub connection: Rc<TrackedConnection>,
    /// The request's sender.
    pub client: Rc<TrackedClient>,
    /// The random ID of the sender, if it is a `callboard` process that opens a stream.
    pub process: Option<u64>,
    /// The time in each [`Stage`].
    pub stage_micros: [u32; 6],
    /// Not yet added to the client's counters, because authentication may change the client.
    pub counts: Counts,
    /// The receipts of changes that the transport has not yet handed to the connection.
    receipts: SmallVec<Receipt, 1>,
    /// Whether the transport is waiting to send. `None` unless the request has a stream of changes.
    is_blocked: Option<Arc<AtomicBool>>,
    /// Whether counts are added to the client's after each poll, instead of at the end.
    is_long_lived: bool,
    /// Whether the request waits for an event, and so is never slow.
    awaits_event: bool,
}

impl Figures {
    /// Marks the request as one with watchers. For a stream, returns the flag that is set while its
    /// transport is waiting to send.
    pub fn add_watcher(&mut self, is_stream: bool) -> Option<Arc<AtomicBool>> {
        self.is_long_lived = true;
        is_stream.then(|| Arc::clone(self.is_blocked.get_or_insert_default()))
    }

    fn settle(&mut self) {
        if self.counts != Counts::default() {
            self.client.counters.add(mem::take(&mut self.counts));
        }
    }
}

impl Drop for Figures {
    fn drop(&mut self) {
        self.settle();
    }
}

/// The trace of one request. The default records nothing. Boxed, because every poll moves it twice.
#[derive(Default)]
pub struct RequestTrace(Option<Box<Figures>>);

impl RequestTrace {
    /// Starts the trace of a request with these `User-Agent` and `X-Forwarded-For` headers.
    pub fn new(
        connection: &Rc<TrackedConnection>,
        agent: &[u8],
        forwarded_for: &[u8],
    ) -> RequestTrace {
        RequestTrace(Some(Box::new(Figures {
            connection: Rc::clone(connection),
            client: connection.client(agent, forwarded_for),
            process: None,
            stage_micros: [0; 6],
            counts: Counts::default(),
            receipts: SmallVec::new(),
            is_blocked: None,
            is_long_lived: false,
            awaits_event: false,
        })))
    }

    /// Records the sender's process from the text of its metadata, which may be empty.
    pub fn set_process(&mut self, id: &[u8]) {
        if let Some(figures) = &mut self.0 {
            figures.process = str::from_utf8(id).ok().and_then(|id| id.parse().ok());
        }
    }

    /// Makes the request's counts visible while it is running.
    pub fn set_long_lived(&mut self) {
        if let Some(figures) = &mut self.0 {
            figures.is_long_lived = true;
        }
    }

    /// Whether the response carries changes for a watcher.
    pub fn has_receipts(&self) -> bool {
        self.0.as_ref().is_some_and(|figures| !figures.receipts.is_empty())
    }

    /// Whether the request has called [`set_awaits_event`].
    pub fn has_awaited_event(&self) -> bool {
        self.0.as_ref().is_some_and(|figures| figures.awaits_event)
    }

    /// Runs `work` with this trace as the current one.
    pub fn enter<T>(&mut self, work: impl FnOnce() -> T) -> T {
        CURRENT.with_borrow_mut(|current| mem::swap(current, &mut self.0));
        let result = work();
        CURRENT.with_borrow_mut(|current| mem::swap(current, &mut self.0));
        if let Some(figures) = self.0.as_mut().filter(|figures| figures.is_long_lived) {
            figures.settle();
        }
        result
    }

    pub fn run<F: Future>(&mut self, mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| self.enter(|| future.as_mut().poll(cx)))
    }
}

/// Calls `work` with the current request's figures, if there is one.
pub fn with<T>(work: impl FnOnce(&mut Figures) -> T) -> Option<T> {
    // The variable is already gone if the thread is exiting.
    CURRENT.try_with(|current| current.borrow_mut().as_deref_mut().map(work)).ok().flatten()
}

/// Attributes the request to a user whose credentials have been verified.
pub fn identify(user: &str) {
    with(|figures| {
        if figures.client.key.user != user {
            figures.client = figures.connection.authenticated(&figures.client.key, user);
        }
    });
}

/// Counts a request, or a message on a stream.
pub fn count_request(bytes: usize) {
    with(|figures| {
        figures.counts[Counter::Requests as usize] += 1;
        figures.counts[Counter::ReceivedBytes as usize] += bytes as u64;
    });
}

pub fn count(counter: Counter, amount: usize) {
    with(|figures| figures.counts[counter as usize] += amount as u64);
}

/// Counts the request as rejected, or as queued. Repeating this has no effect.
pub fn mark(counter: Counter) {
    with(|figures| figures.counts[counter as usize] = 1);
}

/// Records that the request waits for an event, and so is never slow.
pub fn set_awaits_event() {
    with(|figures| figures.awaits_event = true);
}

/// Attaches receipts to the response data that the transport receives next.
pub fn attach(receipts: impl IntoIterator<Item = Receipt>) {
    with(|figures| figures.receipts.extend(receipts));
}

/// Records that response data is waiting, for memory or for the connection to accept it.
pub fn set_blocked() {
    with(|figures| figures.is_blocked.as_ref().map(|flag| flag.store(true, Relaxed)));
}

/// Records that the connection has accepted all response data that the transport has received.
pub fn hand_over() {
    with(|figures| {
        if let Some(is_blocked) = &figures.is_blocked {
            is_blocked.store(false, Relaxed);
        }
        if !figures.receipts.is_empty() {
            figures.connection.accept(figures.receipts.drain(..));
        }
    });
}

/// Returns how long the request's connection has been open.
pub fn connection_age() -> Duration {
    with(|figures| figures.connection.opened.elapsed()).unwrap_or_default()
}

/// Returns when the current request's client closed its side of an HTTP/1 connection, if it has.
pub fn half_closed_at() -> Option<Instant> {
    with(|figures| figures.connection.half_closed.get().copied()).flatten()
}

/// Completes when the current request has waited for [`HALF_CLOSE_GRACE`] after that. The closing needs
/// no wakeup, because the task that notices it polls the request next.
pub async fn abandoned() {
    let closed = poll_fn(|_| half_closed_at().map_or(Poll::Pending, Poll::Ready)).await;
    Box::pin(sleep_until(closed + HALF_CLOSE_GRACE)).await;
}
