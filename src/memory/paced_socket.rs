//! Bounds the responses that wait in the buffers of the kernel and of TLS, and paces the reads of HTTP/2.
//!
//! A connection writes one portion, and continues once the kernel has sent most of it. Bytes that
//! await their acknowledgment do not count, so that a distant link stays full.

use std::{
    io::{self, IoSlice},
    os::fd::AsFd as _,
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll, ready},
    time::Duration,
};

use callboard_common::platform;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use smallvec::SmallVec;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
    task::JoinHandle,
};

use super::{stall::StallTimer, status::CONNECTION_BYTES};
use crate::tls::MaybeTlsStream;

/// Half of the usual send buffer of a Unix socket. The kernel doubles the option's value.
const UNIX_BUFFER_BYTES: usize = 104 << 10;

/// A client's connection. Writes fail if the client stalls.
#[derive(Debug)]
pub struct PacedSocket {
    io: MaybeTlsStream,
    stall_timer: StallTimer,
    /// Whether `stalled-client-timeout` applies. With HTTP/2, it applies to the streams instead.
    is_http1: bool,
    /// The bytes of the current portion so far.
    written_bytes: usize,
    /// The bytes that the next write has been charged, once `taking` has ended.
    taken_bytes: usize,
    taking: Option<JoinHandle<()>>,
    /// Ends when the last read has been charged.
    receiving: Option<JoinHandle<()>>,
}

impl PacedSocket {
    pub fn new(io: MaybeTlsStream, stall_timer: StallTimer, is_http1: bool) -> PacedSocket {
        stall_timer.memory.sends.connections.fetch_add(1, Relaxed);
        stall_timer.memory.sends.http2_connections.fetch_add((!is_http1).into(), Relaxed);
        PacedSocket {
            io,
            stall_timer,
            is_http1,
            written_bytes: 0,
            taken_bytes: 0,
            taking: None,
            receiving: None,
        }
    }

    /// Waits until the first request may be read. Returns false if no memory is left for it, which
    /// happens if many clients connect before they send anything. An HTTP/2 connection also needs
    /// memory for its response.
    pub async fn admit(&self) -> bool {
        let memory = &self.stall_timer.memory;
        let is_full = || {
            (memory.policy().free_bytes == Some(0) && memory.has_too_many_connections())
                || (!self.is_http1 && memory.has_too_many_http2_connections())
        };
        if !is_full() {
            memory.sends.wait(CONNECTION_BYTES).await;
        }
        !is_full()
    }

    pub fn get_ref(&self) -> &MaybeTlsStream {
        &self.io
    }

    /// Returns the socket, and its stream if it uses TCP.
    fn socket(&self) -> (SockRef<'_>, Option<&TcpStream>) {
        match &self.io {
            MaybeTlsStream::Plain(tcp) => (tcp.into(), Some(tcp)),
            MaybeTlsStream::Tls(tls) => (tls.socket().into(), Some(tls.socket())),
            MaybeTlsStream::Local(unix) => ((&**unix).into(), None),
            MaybeTlsStream::LocalTls(tls) => (tls.socket().into(), None),
        }
    }

    /// Ready when less than half of `portion` is unsent.
    fn poll_sent(&mut self, cx: &mut Context<'_>, portion: usize) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        // Some sandboxes lack these options. The pool still applies there.
        let (_, Some(tcp)) = self.socket() else {
            _ = self.socket().0.set_send_buffer_size(UNIX_BUFFER_BYTES.min(portion / 2));
            return Poll::Ready(Ok(()));
        };
        platform::limit_unsent_bytes(tcp.as_fd(), portion as u32);
        // A write would ignore the option until it has filled a segment of up to 64 KiB.
        let check =
            || match poll(&mut [PollFd::new(tcp, PollFlags::OUT)], Some(&Timespec::default())) {
                Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
                _ => Ok(()),
            };
        while tcp.try_io(Interest::WRITABLE, check).is_err() {
            ready!(tcp.poll_write_ready(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns `result`, or an error if the client has kept it pending for too long.
    fn check_stalled<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            return result;
        }
        ready!(self.stall_timer.poll(self.is_http1, cx));
        if self.stall_timer.memory.policy().is_near_limit {
            // After an orderly close, the kernel would keep the unsent bytes for minutes.
            _ = self.socket().0.set_linger(Some(Duration::ZERO));
        }
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Returns how many of `len` bytes may be written now.
    fn poll_allowed(&mut self, cx: &mut Context<'_>, len: usize) -> Poll<io::Result<usize>> {
        let portion = self.stall_timer.memory.sends.portion_bytes();
        let len = len.min(portion);
        if self.written_bytes + len > portion {
            let sent = self.poll_sent(cx, portion);
            ready!(self.check_stalled(cx, sent))?;
            self.stall_timer.reset();
            self.written_bytes = 0;
        }
        if self.taken_bytes == 0 {
            (self.taken_bytes, self.taking) = (len, self.stall_timer.memory.sends.start(len));
        }
        if let Some(task) = &mut self.taking {
            _ = ready!(Pin::new(task).poll(cx)); // fails only if the worker stops
            self.taking = None;
        }
        Poll::Ready(Ok(len.min(self.taken_bytes)))
    }
}

impl Drop for PacedSocket {
    fn drop(&mut self) {
        self.stall_timer.memory.sends.connections.fetch_sub(1, Relaxed);
        self.stall_timer.memory.sends.http2_connections.fetch_sub((!self.is_http1).into(), Relaxed);
        self.taking.iter().chain(&self.receiving).for_each(JoinHandle::abort);
    }
}

impl AsyncRead for PacedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if self.is_http1 {
            ready!(Pin::new(&mut self.io).poll_read(cx, buf))?; // a body waits in the socket
            self.stall_timer.memory.count_traffic(buf.filled().len() - before);
            return Poll::Ready(Ok(()));
        }
        // h2 buffers whole flow control windows, before any request has asked for a permit.
        if let Some(task) = &mut self.receiving {
            _ = ready!(Pin::new(task).poll(cx)); // fails only if the worker stops
            self.receiving = None;
        }
        let portion = self.stall_timer.memory.sends.portion_bytes();
        ready!(Pin::new(&mut (&mut self.io).take(portion as u64)).poll_read(cx, buf))?;
        self.receiving = self.stall_timer.memory.sends.count_received(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PacedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut left = ready!(self.poll_allowed(cx, slices.iter().map(|it| it.len()).sum()))?;
        let allowed = slices.iter().filter_map(|slice| {
            let len = slice.len().min(left);
            left -= len;
            (len > 0).then(|| IoSlice::new(&slice[..len]))
        });
        let result = match &allowed.collect::<SmallVec<_, 4>>()[..] {
            [slice] => Pin::new(&mut self.io).poll_write(cx, slice),
            slices => Pin::new(&mut self.io).poll_write_vectored(cx, slices),
        };
        let written = ready!(self.check_stalled(cx, result))?;
        self.stall_timer.reset();
        self.written_bytes += written;
        self.taken_bytes -= written;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        ready!(self.check_stalled(cx, result))?;
        self.stall_timer.reset(); // callers flush only after their last write has succeeded
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::{
        io::AsyncWriteExt as _,
        net::{TcpListener, TcpSocket},
        time::timeout,
    };

    use super::*;
    use crate::memory::{engine::MemoryPolicy, status::MemoryStatus};

    #[actix::test]
    async fn an_http2_connection_of_a_full_member_reads_again_after_a_measurement() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        actix::spawn(async move { client.write_all(&vec![0; 200_000]).await });
        let io = MaybeTlsStream::Plain(listener.accept().await.unwrap().0);
        let memory = Arc::<MemoryStatus>::default();
        let full = MemoryPolicy { free_bytes: Some(0), ..<_>::default() };
        memory.publish(full, Duration::ZERO);
        let mut socket =
            PacedSocket::new(io, StallTimer::new(&memory, Duration::ZERO, None), false);
        let mut buffer = vec![0; 1 << 20];
        while socket.receiving.is_none() {
            assert!((1..=4096).contains(&socket.read(&mut buffer).await.unwrap()));
        }
        assert!(timeout(Duration::from_millis(50), socket.read(&mut buffer)).await.is_err());
        memory.publish(full, Duration::ZERO);
        assert!(socket.read(&mut buffer).await.unwrap() > 0);
    }

    #[actix::test]
    async fn the_kernel_holds_about_one_portion_for_a_stalled_client() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(8 << 10).unwrap();
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let io = MaybeTlsStream::Plain(listener.accept().await.unwrap().0);
        let memory = Arc::<MemoryStatus>::default();
        memory.publish(
            MemoryPolicy { free_bytes: Some(100 << 20), ..<_>::default() },
            Duration::ZERO,
        );
        memory.sends.connections.store(10_000, Relaxed);
        let timer = StallTimer::new(&memory, Duration::from_millis(200), None);
        let (mut socket, mut accepted) = (PacedSocket::new(io, timer, true), 0);
        while let Ok(len) = socket.write(&vec![0; 1 << 20]).await {
            accepted += len;
        }
        assert_eq!((1..32 << 10).contains(&accepted), !platform::IS_PORTABLE, "{accepted}");
    }
}
