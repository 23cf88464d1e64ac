//! Notices when the socket of an HTTP/2 connection does not accept everything that is written.
//!
//! h2 writes all frames that flow control allows in each poll of the connection's task. If no write
//! had to wait, nothing that the calls have sent remains in a buffer.

use std::{
    cell::Cell,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::http::stall::StallTimer;

/// A socket that records incomplete writes, and fails if they stall while memory is short. Resetting a
/// stream frees nothing until the socket has taken its data.
pub struct WriteMonitor<S> {
    io: S,
    /// Set by a write or flush that has to wait or fails.
    is_incomplete: Rc<Cell<bool>>,
    stall_timer: StallTimer,
}

impl<S> WriteMonitor<S> {
    /// Wraps a socket. Also returns the flag, which the caller clears.
    pub fn new(io: S, stall_timer: StallTimer) -> (WriteMonitor<S>, Rc<Cell<bool>>) {
        let is_incomplete = Rc::new(Cell::new(false));
        (WriteMonitor { io, is_incomplete: Rc::clone(&is_incomplete), stall_timer }, is_incomplete)
    }

    fn record<T>(
        &mut self,
        result: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if !matches!(result, Poll::Ready(Ok(_))) {
            self.is_incomplete.set(true);
        }
        match result {
            Poll::Pending => {
                self.stall_timer.poll(false, cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
            }
            result @ Poll::Ready(_) => result,
        }
    }

    fn record_write(
        &mut self,
        result: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if result.is_ready() {
            self.stall_timer.reset();
        }
        self.record(result, cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteMonitor<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteMonitor<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.record_write(result, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.record_write(result, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        self.record(result, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
