//! State shared by the two halves of an HTTP/1 connection: the stream, which reads requests, and
//! the application, which handles them. Both run in the same task.

use std::{
    cell::{Cell, OnceCell, RefCell},
    fmt,
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use actix_web::{
    HttpRequest, HttpResponse,
    body::{BodySize, MessageBody as _},
    dev::{RequestHead, ResponseHead},
    http::{ConnectionType, StatusCode, header::USER_AGENT},
};
use tokio::time::{Instant, sleep};

use super::response::{self, ApiResponse};
use crate::service::load::{connection::TrackedConnection, trace};

/// How long a request waits for an event after the client has half-closed the connection. Most such
/// clients are gone; the rest receive the events that already exist.
const GRACE: Duration = Duration::from_millis(500);

/// The response to a client that half-closed the connection before its event occurred.
pub const NO_EVENT: &str = "no event occurred before the client half-closed the connection";

/// Ends a response of unknown length by closing the connection: HTTP/1.0 has no chunked encoding.
pub fn end_with_connection(head: &mut ResponseHead) {
    head.no_chunking(true);
    head.set_connection_type(ConnectionType::Close);
}

/// Whether an interrupted watch must end with a complete response instead of a broken connection.
/// etcd's Go client polls again after an empty response. After a broken connection it tries only its
/// other endpoints, and behind a load balancer it has none.
pub fn needs_clean_end(request: &RequestHead) -> bool {
    request.headers.get(USER_AGENT).is_some_and(|it| it.as_bytes().starts_with(b"Go-http-client/"))
}

/// Runs a handler whose response or body waits for an event that may never occur. It ends if the
/// client has half-closed the connection, which releases its resources as a disconnection would.
pub async fn await_event(
    request: &HttpRequest,
    mut handler: Pin<&mut impl Future<Output = ApiResponse>>,
) -> HttpResponse {
    trace::set_awaits_event();
    let response = match ConnectionState::of(request) {
        Some(connection) => {
            poll_fn(Rc::clone(connection).unless_half_closed(|cx| handler.as_mut().poll(cx))).await
        }
        None => Some(handler.await),
    };
    let no_event = || response::message(StatusCode::REQUEST_TIMEOUT, NO_EVENT.as_bytes());
    stream_events(request, response.unwrap_or_else(no_event))
}

/// Like [`await_event`], for a response of which only the body waits.
pub fn stream_events(request: &HttpRequest, response: ApiResponse) -> HttpResponse {
    let connection = (!response.body().is_whole()).then(|| ConnectionState::of(request)).flatten();
    response.map_body(|_, mut body| match connection {
        Some(connection) => {
            let chunk = move |cx: &mut Context<'_>| response::poll_chunk(&mut body, cx);
            let mut chunk = Rc::clone(connection).unless_half_closed(chunk);
            response::body_fn(BodySize::Stream, move |cx| chunk(cx).map(Option::flatten)).boxed()
        }
        None => body.boxed(),
    })
}

#[derive(Default)]
pub struct ConnectionState {
    /// Attributes the requests to clients. Unset on a proxy.
    pub tracked: OnceCell<Rc<TrackedConnection>>,
    /// A chunk that follows the contents of actix-http's write buffer.
    pub unsent: RefCell<Option<Box<dyn bytes::Buf>>>,
    /// Set with a part of the body whose HTTP chunk continues in later parts, to their length.
    pub chunk_rest_len: Cell<usize>,
    /// Number of responses started.
    answered: Cell<u64>,
    /// Whether the rest of the last request's body can be discarded.
    is_body_unwanted: Cell<bool>,
    /// Whether the last request's body is incomplete.
    is_in_body: Cell<bool>,
    /// Whether the handler has yet to see the last piece of that body.
    has_new_piece: Cell<bool>,
    /// Whether the client has half-closed the connection or disconnected.
    is_half_closed: Cell<bool>,
    /// The stream's waker, if it is waiting for a response.
    reader: Cell<Option<Waker>>,
}

impl fmt::Debug for ConnectionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (answered, is_half_closed) = (self.answered.get(), self.is_half_closed.get());
        write!(f, "ConnectionState({answered} answered, half closed: {is_half_closed})")
    }
}

impl ConnectionState {
    /// Returns the state of the request's connection, or `None` for HTTP/2.
    pub fn of(request: &HttpRequest) -> Option<&Rc<ConnectionState>> {
        request.conn_data()
    }

    /// Counts a response. `is_body_unwanted` means that the rest of the request body can be
    /// discarded.
    pub fn count_response(&self, is_body_unwanted: bool) {
        self.answered.set(self.answered.get() + 1);
        self.is_body_unwanted.set(is_body_unwanted);
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    /// Returns the number of responses started.
    pub fn answered(&self) -> u64 {
        self.answered.get()
    }

    /// Whether the rest of the body can be discarded for the last request that received a response.
    pub fn is_body_unwanted(&self) -> bool {
        self.is_body_unwanted.get()
    }

    /// Records that the parser has read more, and whether the last request's body is incomplete.
    pub fn record_read(&self, is_in_body: bool) {
        self.is_in_body.set(is_in_body);
        self.has_new_piece.set(is_in_body);
    }

    /// Ready when the parser may read more. It gets a body piece by piece, and none of it while the
    /// request waits for a permit. It would otherwise buffer 128 KiB, and keep that memory.
    pub fn poll_may_read(&self, cx: &Context<'_>) -> Poll<()> {
        let must_wait = |connection: &Rc<TrackedConnection>| {
            self.has_new_piece.get() || connection.poll_waiting_bytes(cx) > 0
        };
        if self.is_in_body.get() && self.tracked.get().is_some_and(must_wait) {
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Runs a tracked connection. It is polled again after each piece of a body, because waiting for
    /// all other tasks each time would make uploads slow on a busy thread.
    pub fn drive<F: Future>(&self, mut connection: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| {
            loop {
                let polled = connection.as_mut().poll(cx);
                if polled.is_ready() || !self.has_new_piece.take() {
                    return polled;
                }
            }
        })
    }

    /// Whether the last request's body is incomplete.
    pub fn is_in_body(&self) -> bool {
        self.is_in_body.get()
    }

    /// Wakes the calling task on the next response.
    pub fn wake_at_response(&self, cx: &Context<'_>) {
        self.reader.set(Some(cx.waker().clone()));
    }

    pub fn cancel_wake(&self) {
        self.reader.take();
    }

    /// Records that the client has finished sending.
    pub fn half_close(&self) {
        self.is_half_closed.set(true);
        if let Some(connection) = self.tracked.get() {
            connection.half_closed.get_or_init(Instant::now);
        }
    }

    /// Confirms the changes that have been written, unless the client may have exited before.
    pub fn flushed(&self) {
        if let Some(connection) = self.tracked.get().filter(|_| !self.is_half_closed.get()) {
            connection.flushed();
        }
    }

    /// Waits for `event`. Returns `None` if it does not occur within `GRACE` after the client
    /// half-closes the connection.
    pub async fn until_half_closed<T>(self: Rc<Self>, event: impl Future<Output = T>) -> Option<T> {
        let mut event = pin!(event);
        poll_fn(self.unless_half_closed(|cx| event.as_mut().poll(cx))).await
    }

    /// Wraps a poll function for an event that may never occur. It returns `None` if the event does
    /// not occur within `GRACE` after the client half-closes the connection.
    ///
    /// The half-close needs no wakeup: the stream detects it in the same task, just before this is
    /// polled.
    pub fn unless_half_closed<T>(
        self: Rc<Self>,
        mut event: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> impl FnMut(&mut Context<'_>) -> Poll<Option<T>> {
        let mut grace = None;
        move |cx| {
            if let Poll::Ready(event) = event(cx) {
                grace = None;
                return Poll::Ready(Some(event));
            }
            if !self.is_half_closed.get() {
                return Poll::Pending;
            }
            let grace = grace.get_or_insert_with(|| Box::pin(sleep(GRACE)));
            grace.as_mut().poll(cx).map(|()| None)
        }
    }
}
