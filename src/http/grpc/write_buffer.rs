//! Coalesces the frames that a connection writes in one poll of its task. h2 writes one frame of at
//! most 16 KiB at a time, and a system call per frame would cost more than copying it. Small writes
//! are passed through immediately.

use std::{
    cell::RefCell,
    collections::VecDeque,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::zero_copy::LastChunk;

/// Writes below this size are passed through. h2 issues larger writes only when its buffer is full,
/// so more may follow.
const BUFFERED_WRITE_BYTES: usize = 8 * 1024;
/// The maximum frame size of most clients.
const FRAME_BYTES: usize = 16 * 1024;
/// Maximum number of buffered bytes.
const BUFFER_BYTES_MAX: usize = 256 * 1024;
/// Size of the copy buffer allocated for a full frame, since more frames usually follow.
const COPY_BUFFER_BYTES: usize = 64 * 1024;
/// Extra capacity in the copy buffer of a smaller frame, for the headers of frames that are not
/// copied.
const HEADER_BYTES: usize = 256;
/// Maximum number of slices per system call.
const SLICES_MAX: usize = 64;

/// A connection with a write buffer. Clones share both: h2 writes to one clone, and the connection
/// task flushes the buffer through another ([`WriteBuffer::poll_send`]) at the end of each poll.
#[derive(Debug)]
pub struct WriteBuffer<S>(Rc<RefCell<Inner<S>>>);

impl<S> Clone for WriteBuffer<S> {
    fn clone(&self) -> Self {
        WriteBuffer(Rc::clone(&self.0))
    }
}

#[derive(Debug)]
struct Inner<S> {
    io: S,
    chunks: VecDeque<Bytes>,
    /// Copied bytes, which follow `chunks`.
    copies: BytesMut,
    /// Combined length of the chunks and the copied bytes.
    len: usize,
    /// Whether a flush is in progress. Nothing is appended until it completes.
    is_sending: bool,
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.len == 0 {
            return Poll::Ready(Ok(()));
        }
        self.is_sending = true; // until everything is sent
        self.finish_copies();
        while !self.chunks.is_empty() {
            let mut slices = [io::IoSlice::new(&[]); SLICES_MAX];
            let slices = &mut slices[..self.chunks.len().min(SLICES_MAX)];
            for (slice, bytes) in slices.iter_mut().zip(&self.chunks) {
                *slice = io::IoSlice::new(bytes);
            }
            let written = ready!(poll_write_slices(Pin::new(&mut self.io), cx, slices))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.remove_sent(written);
        }
        // Release the buffers, because most connections are idle.
        (self.chunks, self.copies) = (VecDeque::new(), BytesMut::new());
        self.is_sending = false;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Removes the first `written` bytes.
    fn remove_sent(&mut self, mut written: usize) {
        self.len -= written;
        while let Some(first) = self.chunks.front_mut() {
            if written < first.len() {
                return first.advance(written);
            }
            written -= first.len();
            self.chunks.pop_front();
        }
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let last_chunk = LastChunk::take();
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        if self.is_sending || self.len + len > BUFFER_BYTES_MAX {
            ready!(self.poll_send(cx))?;
        }
        if self.len == 0 && !(BUFFERED_WRITE_BYTES..=BUFFER_BYTES_MAX).contains(&len) {
            return poll_write_slices(Pin::new(&mut self.io), cx, slices);
        }
        for slice in slices {
            match last_chunk.keep(slice) {
                Some(chunk) => {
                    self.finish_copies();
                    self.chunks.push_back(chunk);
                }
                None => self.copy(slice),
            }
        }
        self.len += len;
        Poll::Ready(Ok(len))
    }

    fn copy(&mut self, slice: &[u8]) {
        if self.copies.capacity() - self.copies.len() < slice.len() {
            self.finish_copies();
            let is_full = slice.len() >= FRAME_BYTES;
            let capacity = if is_full { COPY_BUFFER_BYTES } else { HEADER_BYTES + slice.len() };
            self.copies = BytesMut::with_capacity(capacity.max(slice.len()));
        }
        self.copies.extend_from_slice(slice);
    }

    fn finish_copies(&mut self) {
        if !self.copies.is_empty() {
            self.chunks.push_back(self.copies.split().freeze());
        }
    }
}

fn poll_write_slices<S: AsyncWrite>(
    io: Pin<&mut S>,
    cx: &mut Context<'_>,
    slices: &[io::IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    match slices {
        [slice] => io.poll_write(cx, slice),
        slices => io.poll_write_vectored(cx, slices),
    }
}

impl<S: AsyncWrite + Unpin> WriteBuffer<S> {
    /// Wraps a connection with an empty buffer.
    pub fn new(io: S) -> WriteBuffer<S> {
        let (chunks, copies) = (VecDeque::new(), BytesMut::new());
        WriteBuffer(Rc::new(RefCell::new(Inner { io, chunks, copies, len: 0, is_sending: false })))
    }

    /// Sends the buffered bytes.
    pub fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        drop(LastChunk::take()); // h2 may have read a chunk without writing it
        self.0.borrow_mut().poll_send(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteBuffer<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.borrow_mut().io).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteBuffer<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.borrow_mut().poll_write(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.borrow_mut().poll_write(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.borrow().io.is_write_vectored()
    }

    /// Data remains buffered until [`WriteBuffer::poll_send`] is called at the end of the poll.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.borrow_mut();
        if inner.len == 0 { Pin::new(&mut inner.io).poll_flush(cx) } else { Poll::Ready(Ok(())) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.borrow_mut();
        ready!(inner.poll_send(cx))?;
        Pin::new(&mut inner.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::{super::zero_copy::TrackedBytes, *};

    /// Records the length of each write and the bytes written. Accepts at most the given number of
    /// bytes per write.
    #[derive(Debug)]
    struct Writes(Vec<usize>, Vec<u8>, usize);

    fn concat(slices: &[io::IoSlice<'_>]) -> Vec<u8> {
        slices.iter().flat_map(|slice| slice.to_vec()).collect()
    }

    impl Writes {
        fn take(&mut self, slices: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
            let all = concat(slices);
            let taken = all.len().min(self.2);
            self.0.push(taken);
            self.1.extend_from_slice(&all[..taken]);
            Poll::Ready(Ok(taken))
        }
    }

    impl AsyncWrite for Writes {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.take(&[io::IoSlice::new(bytes)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            slices: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.take(slices)
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[actix::test]
    async fn writes_in_one_poll_are_coalesced_in_order() {
        const K: usize = 1024;
        for (lens, takes, expected) in [
            (vec![100, 200], usize::MAX, vec![100, 200]),
            (vec![16 * K, 100, 16 * K], usize::MAX, vec![32 * K + 100]),
            (vec![16 * K; 18], usize::MAX, vec![256 * K, 32 * K]),
            (vec![16 * K; 2], 20 * K, vec![20 * K, 12 * K]),
            (vec![300 * K, 9 * K], usize::MAX, vec![300 * K, 9 * K]),
            (vec![9 * K, 300 * K, 1], usize::MAX, vec![9 * K, 300 * K, 1]),
        ] {
            let mut io = WriteBuffer::new(Writes(Vec::new(), Vec::new(), takes));
            let sender = io.clone();
            let mut all = Vec::new();
            for (at, len) in lens.iter().enumerate() {
                let bytes = vec![at as u8; *len];
                io.write_all(&bytes).await.unwrap();
                io.flush().await.unwrap();
                all.extend(bytes);
            }
            std::future::poll_fn(|cx| sender.poll_send(cx)).await.unwrap();
            let inner = sender.0.borrow();
            assert_eq!(inner.io.0, expected, "{lens:?}");
            assert_eq!(inner.io.1, all);
            assert_eq!(inner.chunks.capacity() + inner.copies.capacity(), 0, "nothing is kept");
        }
    }

    #[actix::test]
    async fn h2_chunks_are_not_copied() {
        let mut io = WriteBuffer::new(Writes(Vec::new(), Vec::new(), 15_000));
        let sender = io.clone();
        let bytes = Bytes::from((0..40_000).map(|n| (n % 251) as u8).collect::<Vec<_>>());
        let mut tracked = TrackedBytes::from(bytes.clone());
        let mut expected = Vec::new();
        while tracked.has_remaining() {
            let chunk = tracked.chunk();
            let part = &chunk[..chunk.len().min(16_000)];
            let slices = [io::IoSlice::new(b"head"), io::IoSlice::new(part)];
            assert_eq!(io.write_vectored(&slices).await.unwrap(), 4 + part.len());
            expected.extend(concat(&slices));
            let len = part.len();
            tracked.advance(len);
        }
        let chunk = sender.0.borrow().chunks.iter().any(|chunk| chunk.as_ptr() == bytes.as_ptr());
        assert!(chunk, "the same memory");
        std::future::poll_fn(|cx| sender.poll_send(cx)).await.unwrap();
        assert!(sender.0.borrow().io.1 == expected);
    }

    #[actix::test]
    async fn a_client_that_does_not_read_makes_the_writer_wait() {
        let (io, mut client) = tokio::io::duplex(1);
        let mut io = WriteBuffer::new(io);
        let sender = io.clone();
        let slice = vec![7; 16 * 1024];
        io.write_all(&slice).await.unwrap();
        std::future::poll_fn(|cx| {
            assert!(sender.poll_send(cx).is_pending());
            assert!(Pin::new(&mut io).poll_write(cx, &slice).is_pending(), "nothing is added");
            Poll::Ready(())
        })
        .await;
        let ending = actix::spawn(async move { io.shutdown().await });
        let mut read = Vec::new();
        client.read_to_end(&mut read).await.unwrap();
        assert!(read == slice, "all data is sent before shutdown");
        ending.await.unwrap().unwrap();
    }
}
