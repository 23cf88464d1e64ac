//! Reads from an endpoint in portions, because hyper grows its buffers to the size of the reads. The
//! response for a slow client then stays in the endpoint, which shares it among its watchers.

use std::{
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, ReadBuf},
    net::TcpStream,
};

use crate::published::memory::MemoryStatus;

/// The number of connections for which one to an endpoint counts: hyper holds up to three buffers
/// besides those of the socket.
const WEIGHT: usize = 4;
/// The value of `SO_RCVBUF` that corresponds to the kernel's initial buffer.
const RECEIVE_BUFFER_BYTES: usize = 64 << 10;

/// Reduces the receive buffer to one portion, and returns whether it did. A fixed size ends the kernel's
/// tuning, so it is set only if a woken herd would not fit otherwise.
pub fn narrow_receive_buffer(tcp: &TcpStream, memory: &MemoryStatus) -> io::Result<bool> {
    let portion = memory.sends.portion_bytes();
    let is_narrow = portion < RECEIVE_BUFFER_BYTES;
    if is_narrow {
        rustix::net::sockopt::set_socket_recv_buffer_size(tcp, portion)?;
    }
    Ok(is_narrow)
}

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
