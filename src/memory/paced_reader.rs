//! Reads from an endpoint in portions. The response for a slow client then stays in the endpoint, which
//! shares it among its watchers.

use std::{
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use super::status::MemoryStatus;

/// The number of connections for which one to an endpoint counts: besides the buffers of its socket,
/// it has those of TLS and of the portion that is being forwarded.
const WEIGHT: usize = 4;
/// The value of `SO_RCVBUF` that corresponds to the kernel's initial buffer.
const RECEIVE_BUFFER_BYTES: u32 = 64 << 10;

/// Returns the receive buffer for a new connection: one portion, or `None` for the kernel's choice. A fixed
/// size ends the kernel's tuning, so it is chosen only if a woken herd would not fit otherwise.
pub fn narrow_receive_buffer(memory: &MemoryStatus) -> Option<u32> {
    u32::try_from(memory.sends.portion_bytes()).ok().filter(|bytes| *bytes < RECEIVE_BUFFER_BYTES)
}

/// A connection to an endpoint, or its reading half.
pub struct PacedReader<R> {
    io: R,
    memory: Arc<MemoryStatus>,
}

impl<R> PacedReader<R> {
    pub fn new(io: R, memory: &Arc<MemoryStatus>) -> PacedReader<R> {
        memory.sends.connections.fetch_add(WEIGHT, Relaxed);
        PacedReader { io, memory: Arc::clone(memory) }
    }

    /// Returns the connection, for writing.
    pub fn get_mut(&mut self) -> &mut R {
        &mut self.io
    }

    /// Returns the most that the next read takes.
    pub fn portion_bytes(&self) -> usize {
        self.memory.sends.portion_bytes()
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
        let portion = self.portion_bytes() as u64;
        Pin::new(&mut (&mut self.io).take(portion)).poll_read(cx, buf)
    }
}
