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
    net::{TcpSocket, TcpStream, ToSocketAddrs, lookup_host},
};

use super::status::MemoryStatus;

/// The number of connections for which one to an endpoint counts: hyper holds up to three buffers
/// besides those of the socket.
const WEIGHT: usize = 4;
/// The value of `SO_RCVBUF` that corresponds to the kernel's initial buffer.
const RECEIVE_BUFFER_BYTES: u32 = 64 << 10;

/// Returns the receive buffer for a new connection: one portion, or `None` for the kernel's choice. A fixed
/// size ends the kernel's tuning, so it is chosen only if a woken herd would not fit otherwise.
pub fn narrow_receive_buffer(memory: &MemoryStatus) -> Option<u32> {
    u32::try_from(memory.sends.portion_bytes()).ok().filter(|bytes| *bytes < RECEIVE_BUFFER_BYTES)
}

/// Connects to the first address of `host` that accepts.
///
/// The receive buffer is set first, as tcp(7) requires. The handshake derives the window and the segment
/// size from it, and with a smaller buffer than those, the sender waits for a timer after every segment.
pub async fn connect(
    host: impl ToSocketAddrs,
    receive_buffer: Option<u32>,
) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "the host has no address");
    for address in lookup_host(host).await? {
        let connecting = async {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            if let Some(bytes) = receive_buffer {
                socket.set_recv_buffer_size(bytes)?;
            }
            socket.connect(address).await
        };
        match connecting.await {
            Ok(tcp) => return Ok(tcp),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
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

#[cfg(test)]
mod tests {
    use socket2::SockRef;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_endpoint_sends_segments_that_fit_a_narrow_buffer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _proxy = connect(&address, Some(8192)).await.unwrap();
        let (endpoint, _) = listener.accept().await.unwrap();
        assert!(SockRef::from(&endpoint).tcp_mss().unwrap() <= 8192);
    }
}
