//! Reads from an endpoint in portions, because hyper grows its buffers to the size of the reads. The
//! response for a slow client then stays in the endpoint, which shares it among its watchers.

use std::{
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use crate::published::memory::MemoryStatus;

/// The number of connections for which one to an endpoint counts: hyper holds up to three buffers
/// besides those of the socket.
const WEIGHT: usize = 4;

/// The reading half of a connection to an endpoint.
pub struct PacedReader<R> {
    io: R,
    memory: Arc<MemoryStatus>,
}

impl<R> PacedReader<R> {
    pub fn new(io: R, memory: &Arc<MemoryStatus>) -> PacedReader<R> {
        memory.sends.connections.fetch_add(WEIGHT, Relaxed);
        PacedReader { io, memory: Arc::clone(memory) }
    }
}

impl<R> Drop for PacedReader<R> {
    fn drop(&mut self) {
        self.memory.sends.connections.fetch_sub(WEIGHT, Relaxed);
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for PacedReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let portion = self.memory.sends.portion_bytes() as u64;
        Pin::new(&mut (&mut self.io).take(portion)).poll_read(cx, buf)
    }
}
