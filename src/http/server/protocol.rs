//! Detects a connection's protocol from its first bytes: HTTP/2 starts with its preface, and
//! everything else goes to the HTTP/1.1 parser. The bytes consumed are replayed to the code that
//! serves the connection.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// The bytes that begin every HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of the first read: enough for most HTTP/1.1 requests.
const FIRST_BYTES: usize = 2048;

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/2 with prior knowledge.
    Http2,
    /// HTTP/1.1, or an unknown protocol.
    Http1,
}

/// A connection that replays the bytes read for protocol detection.
#[derive(Debug)]
pub struct PeekedStream<S> {
    io: S,
    /// Bytes to replay.
    peeked: Bytes,
}

impl<S> PeekedStream<S> {
    /// Returns the wrapped connection.
    pub fn get_ref(&self) -> &S {
        &self.io
    }

    /// Replaces the wrapped connection.
    pub fn map<T>(self, wrap: impl FnOnce(S) -> T) -> PeekedStream<T> {
        PeekedStream { io: wrap(self.io), peeked: self.peeked }
    }

    /// Returns the first byte to replay, or `None` if all have been consumed.
    pub fn first_byte(&self) -> Option<u8> {
        self.peeked.first().copied()
    }
}

/// Reads until the protocol is known. Fails if the client closes the connection without sending
/// anything.
pub async fn read<S: AsyncRead + Unpin>(mut io: S) -> io::Result<(Protocol, PeekedStream<S>)> {
    let mut peeked = BytesMut::with_capacity(FIRST_BYTES);
    loop {
        let is_end = io.read_buf(&mut peeked).await? == 0;
        if peeked.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(protocol) = protocol(&peeked, is_end) {
            return Ok((protocol, PeekedStream { io, peeked: peeked.freeze() }));
        }
    }
}

/// Returns `None` if more bytes are needed.
fn protocol(peeked: &[u8], is_end: bool) -> Option<Protocol> {
    if peeked.starts_with(PREFACE) {
        return Some(Protocol::Http2);
    }
    (is_end || !PREFACE.starts_with(peeked)).then_some(Protocol::Http1)
}

impl<S: AsyncRead + Unpin> AsyncRead for PeekedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.peeked.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        let len = self.peeked.len().min(buf.remaining());
        buf.put_slice(&self.peeked[..len]);
        self.peeked.advance(len);
        if self.peeked.is_empty() {
            self.peeked = Bytes::new(); // frees the memory
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PeekedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[actix::test]
    async fn the_protocol_is_detected_and_all_bytes_are_replayed() {
        let http2 = [PREFACE, b"more"].concat();
        for (bytes, expected) in [
            (&http2[..], Protocol::Http2),
            (PREFACE, Protocol::Http2),
            (&PREFACE[..20], Protocol::Http1),
            (b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n", Protocol::Http1),
            (b"P", Protocol::Http1),
            (b"GET / HTTP/1.1\r\n\r\n", Protocol::Http1),
            (b"\0", Protocol::Http1),
        ] {
            for cut in 0..bytes.len() {
                let (mut client, server) = tokio::io::duplex(64);
                let sending = async {
                    client.write_all(&bytes[..cut]).await.expect("there is room");
                    tokio::task::yield_now().await;
                    client.write_all(&bytes[cut..]).await.expect("there is room");
                    drop(client);
                };
                let reading = async {
                    let (protocol, mut opened) =
                        read(server).await.expect("the client has sent data");
                    let mut all = Vec::new();
                    opened.read_to_end(&mut all).await.expect("it ends");
                    (protocol, all)
                };
                let ((), (protocol, all)) = futures_util::join!(sending, reading);
                assert_eq!(protocol, expected, "{bytes:?} cut at {cut}");
                assert_eq!(all, bytes, "{bytes:?} cut at {cut}");
            }
        }
    }

    #[actix::test]
    async fn a_connection_without_data_is_an_error() {
        let (client, server) = tokio::io::duplex(64);
        drop(client);
        assert!(read(server).await.is_err());
    }
}
