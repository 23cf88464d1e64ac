//! The byte stream between a client and the HTTP/1 parser. It passes requests through one at a
//! time, rewritten by [`RequestRewriter`] where necessary, and sends the large chunks of
//! responses.
//!
//! Some clients (`nc`, socat, some proxies) half-close the connection right after a request and
//! still expect the response. The parser would drop in-flight requests on EOF, so EOF is withheld
//! until after the last response.

use std::{
    io::{self, IoSlice},
    mem::{self, MaybeUninit},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use crate::http::{
    connection::ConnectionState,
    server::framing::{FramingStep, RequestRewriter},
};

/// Maximum read-ahead while a request waits for earlier responses.
const AHEAD_BYTES_MAX: usize = 64 * 1024;
/// The size of a read that does not go directly to the parser.
const READ_BYTES: usize = 4096;
/// The most that one read takes. The parser doubles a buffer that a read has mostly filled, and never
/// shrinks it. With this size, it stays within 32 KiB.
const PIECE_BYTES: u64 = 12 * 1024;
/// Timeout for discarding an unused body.
const UNWANTED_BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a finished connection with unread data lingers. Closing it causes a reset, and the
/// client may not have read its response yet.
const RESET_DELAY: Duration = Duration::from_millis(500);

/// The byte stream of an HTTP/1 connection. See the module documentation.
#[derive(Debug)]
pub struct ClientStream<S> {
    io: S,
    rewriter: RequestRewriter,
    state: Rc<ConnectionState>,
    /// Bytes from the client not yet passed to the parser.
    pending: BytesMut,
    /// Bytes ready for the parser but not yet read by it.
    ready: Bytes,
    /// Whether reading has ended, because the client has finished sending or the remaining input is
    /// ignored.
    has_ended: bool,
    /// Maximum body size that any handler reads.
    body_bytes_max: u64,
    /// Number of body bytes received after the response to their request.
    unwanted_bytes: u64,
    /// Timeout for the rest of such a body.
    unwanted_timer: Option<Pin<Box<Sleep>>>,
    /// Delays the close of a connection with unread bytes.
    reset_delay: Option<Pin<Box<Sleep>>>,
    /// Whether the client's remaining input is ignored.
    is_rest_ignored: bool,
}

impl<S> ClientStream<S> {
    /// Wraps a new connection. `body_bytes_max` is the maximum body size that any handler reads.
    pub fn new(io: S, body_bytes_max: usize) -> ClientStream<S> {
        ClientStream {
            io,
            rewriter: RequestRewriter::new(body_bytes_max),
            state: Rc::default(),
            pending: BytesMut::new(),
            ready: Bytes::new(),
            has_ended: false,
            body_bytes_max: body_bytes_max as u64,
            unwanted_bytes: 0,
            unwanted_timer: None,
            reset_delay: None,
            is_rest_ignored: false,
        }
    }

    /// Returns the state shared with this connection's service.
    pub fn state(&self) -> &Rc<ConnectionState> {
        &self.state
    }

    /// Returns the wrapped connection.
    pub fn get_ref(&self) -> &S {
        &self.io
    }

    /// Applies a step to the bytes in `pending`.
    fn apply(&mut self, step: FramingStep) {
        match step {
            FramingStep::Pass(len) => self.ready = self.pending.split_to(len).freeze(),
            FramingStep::Replace(len, new_bytes) => {
                self.pending.advance(len);
                self.ready = Bytes::from(new_bytes);
            }
            FramingStep::Skip(len) => self.pending.advance(len),
            FramingStep::Incomplete | FramingStep::Wait => {}
        }
        if self.pending.is_empty() {
            self.pending = BytesMut::new(); // idle connections hold no buffer
        }
    }

    /// Whether the next bytes belong to the body of a request that has already received its
    /// response.
    fn is_unwanted(&self) -> bool {
        self.rewriter.is_answered_early(self.state.answered()) && self.state.is_body_unwanted()
    }

    /// Whether all complete requests have received responses.
    fn has_response(&self) -> bool {
        self.rewriter.complete().is_none_or(|complete| self.state.answered() >= complete)
    }

    /// Ignores all further input from the client.
    fn ignore_rest(&mut self) -> Poll<io::Result<bool>> {
        (self.has_ended, self.is_rest_ignored) = (true, true);
        Poll::Ready(Ok(false))
    }
}

impl<S: AsyncRead + Unpin> ClientStream<S> {
    /// Reads from the client. Returns `false` at the end of input.
    fn poll_client(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        if self.has_ended {
            return Poll::Ready(Ok(false));
        }
        let is_unwanted = self.is_unwanted();
        let unwanted_bytes = self.unwanted_bytes.saturating_add(self.rewriter.body_bytes_left());
        if is_unwanted && unwanted_bytes > self.body_bytes_max {
            return self.ignore_rest();
        }
        let before = buf.filled().len();
        let result = match Pin::new(&mut (&mut self.io).take(PIECE_BYTES)).poll_read(cx, buf) {
            Poll::Ready(result) => result,
            Poll::Pending if is_unwanted => {
                let timeout = || Box::pin(sleep(UNWANTED_BODY_TIMEOUT));
                ready!(self.unwanted_timer.get_or_insert_with(timeout).as_mut().poll(cx));
                return self.ignore_rest();
            }
            Poll::Pending => {
                if self.rewriter.is_in_body() {
                    self.state.wake_at_response(cx); // the response makes the rest of the body unneeded
                }
                return Poll::Pending;
            }
        };
        let len = buf.filled().len() - before;
        match result {
            Ok(()) if len > 0 => {
                self.state.cancel_wake();
                if is_unwanted {
                    self.unwanted_bytes += len as u64;
                } else {
                    (self.unwanted_bytes, self.unwanted_timer) = (0, None);
                }
                Poll::Ready(Ok(true))
            }
            // Many clients close TLS without `close_notify`. A truncated request is detected by its
            // length.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                self.state.half_close();
                Poll::Ready(Err(error))
            }
            Ok(()) | Err(_) => {
                self.has_ended = true;
                self.state.half_close();
                Poll::Ready(Ok(false))
            }
        }
    }

    /// Passes bytes of the next requests to the parser.
    fn poll_requests(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ready.is_empty() && self.pending.is_empty() {
            // Fast path: pass everything through unchanged, without copying.
            let before = buf.filled().len();
            ready!(self.poll_client(cx, buf))?;
            let mut at = before;
            while at < buf.filled().len() {
                match self.rewriter.next(&buf.filled()[at..], self.state.answered()) {
                    FramingStep::Pass(len) => at += len,
                    step => {
                        self.pending.extend_from_slice(&buf.filled()[at..]);
                        buf.set_filled(at);
                        self.apply(step);
                    }
                }
            }
            if buf.filled().len() > before {
                return Poll::Ready(Ok(()));
            }
        }
        loop {
            if !self.ready.is_empty() {
                let len = self.ready.len().min(buf.remaining());
                buf.put_slice(&self.ready[..len]);
                self.ready.advance(len);
                if self.ready.is_empty() {
                    self.ready = Bytes::new(); // frees the memory
                }
                return Poll::Ready(Ok(()));
            }
            let mut must_wait = false;
            if !self.pending.is_empty() {
                if self.has_ended {
                    self.rewriter.end();
                }
                match self.rewriter.next(&self.pending, self.state.answered()) {
                    FramingStep::Incomplete => {}
                    FramingStep::Wait => must_wait = true,
                    step => {
                        self.apply(step);
                        continue;
                    }
                }
            }
            if self.has_ended && !must_wait && self.has_response() {
                return Poll::Ready(Ok(())); // no bytes: the parser sees EOF
            }
            if must_wait || self.has_ended {
                self.state.wake_at_response(cx);
                if self.has_ended || self.pending.len() >= AHEAD_BYTES_MAX {
                    return Poll::Pending;
                }
            }
            let mut space = [MaybeUninit::uninit(); READ_BYTES];
            let mut read = ReadBuf::uninit(&mut space);
            if ready!(self.poll_client(cx, &mut read))? {
                self.pending.extend_from_slice(read.filled());
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.state.poll_may_read(cx));
        let before = buf.filled().len();
        ready!(self.poll_requests(cx, buf))?;
        if buf.filled().len() > before {
            self.state.record_read(self.rewriter.is_in_body());
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let ClientStream { io, state, .. } = &mut *self;
        let mut unsent = state.unsent.borrow_mut();
        let Some(chunk) = &mut *unsent else { return Pin::new(io).poll_write(cx, bytes) };
        // `bytes` is the whole rest of actix-http's buffer, so the chunk can follow it.
        let mut slices = [IoSlice::new(bytes); 4];
        let count = chunk.chunks_vectored(&mut slices[1..]);
        let written = ready!(Pin::new(io).poll_write_vectored(cx, &slices[..=count]))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        chunk.advance(written.saturating_sub(bytes.len()));
        if !chunk.has_remaining() {
            *unsent = None;
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(written.min(bytes.len())))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // actix-http flushes only after it has written its whole buffer.
        while self.state.unsent.borrow().is_some() {
            ready!(self.as_mut().poll_write(cx, &[]))?;
        }
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        self.state.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.reset_delay.is_none() {
            ready!(Pin::new(&mut self.io).poll_shutdown(cx))?;
            if !mem::take(&mut self.is_rest_ignored) {
                return Poll::Ready(Ok(()));
            }
        }
        let delay = self.reset_delay.get_or_insert_with(|| Box::pin(sleep(RESET_DELAY)));
        delay.as_mut().poll(cx).map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    const PUT: &[u8] = b"PUT / HTTP/1.1\r\nContent-Length: 1\r\n\r\n1";

    /// A client that closes TLS without `close_notify`, as many do.
    struct Abrupt<S>(S);

    impl<S: AsyncRead + Unpin> AsyncRead for Abrupt<S> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let before = buf.filled().len();
            ready!(Pin::new(&mut self.0).poll_read(cx, buf))?;
            let has_ended = buf.filled().len() == before;
            Poll::Ready(if has_ended { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
        }
    }

    #[actix::test]
    async fn eof_is_reported_after_the_last_response() {
        let (mut client, server) = duplex(1024);
        client.write_all(&PUT.repeat(2)).await.unwrap();
        client.write_all(b"PUT / HT").await.unwrap(); // incomplete, so it is ignored
        drop(client);
        let mut stream = ClientStream::new(Abrupt(server), 100);
        let state = Rc::clone(stream.state());
        let mut read = Vec::new();
        for answered in 0..2 {
            while read.len() < PUT.len() * (answered + 1) {
                stream.read_buf(&mut read).await.unwrap();
            }
            let more = std::future::poll_fn(|cx| {
                Poll::Ready(Pin::new(&mut stream).poll_read(cx, &mut ReadBuf::new(&mut [0; 10])))
            });
            assert!(more.await.is_pending(), "{answered} answered");
            state.count_response(true);
        }
        assert_eq!(stream.read_buf(&mut read).await.unwrap(), 0);
        assert_eq!(read, PUT.repeat(2));
    }
}
