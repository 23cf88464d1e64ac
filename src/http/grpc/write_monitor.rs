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

/// A socket that records incomplete writes.
pub struct WriteMonitor<S> {
    io: S,
    /// Set by a write or flush that has to wait or fails.
    is_incomplete: Rc<Cell<bool>>,
}

impl<S> WriteMonitor<S> {
    /// Wraps a socket. Also returns the flag, which the caller clears.
    pub fn new(io: S) -> (WriteMonitor<S>, Rc<Cell<bool>>) {
        let is_incomplete = Rc::new(Cell::new(false));
        (WriteMonitor { io, is_incomplete: Rc::clone(&is_incomplete) }, is_incomplete)
    }

    fn record<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if !matches!(result, Poll::Ready(Ok(_))) {
            self.is_incomplete.set(true);
        }
        result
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
        self.record(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.record(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        self.record(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
