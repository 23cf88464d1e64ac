//! A stream over TCP or a Unix socket, with or without TLS.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use rustls::pki_types::CertificateDer;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
};

use super::TrackedTlsStream;

/// An open incoming or outgoing connection.
#[derive(Debug)]
pub enum MaybeTlsStream {
    /// TCP without TLS.
    Plain(TcpStream),
    Tls(Box<TrackedTlsStream<TcpStream>>),
    /// A Unix socket without TLS.
    Local(Box<UnixStream>),
    /// A Unix socket with TLS.
    LocalTls(Box<TrackedTlsStream<UnixStream>>),
}

impl MaybeTlsStream {
    /// Returns whether the connection uses TLS.
    pub fn is_secure(&self) -> bool {
        matches!(self, MaybeTlsStream::Tls(_) | MaybeTlsStream::LocalTls(_))
    }

    /// Returns the peer's certificate chain, leaf first. Returns `None` without TLS or if the peer
    /// presented no certificate.
    pub fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        match self {
            MaybeTlsStream::Tls(tls) => tls.peer_certificates(),
            MaybeTlsStream::LocalTls(tls) => tls.peer_certificates(),
            MaybeTlsStream::Plain(_) | MaybeTlsStream::Local(_) => None,
        }
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            MaybeTlsStream::Tls(tls) => Pin::new(&mut **tls).poll_read(cx, buf),
            MaybeTlsStream::Local(local) => Pin::new(&mut **local).poll_read(cx, buf),
            MaybeTlsStream::LocalTls(local) => Pin::new(&mut **local).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_write(cx, bytes),
            MaybeTlsStream::Tls(tls) => Pin::new(&mut **tls).poll_write(cx, bytes),
            MaybeTlsStream::Local(local) => Pin::new(&mut **local).poll_write(cx, bytes),
            MaybeTlsStream::LocalTls(local) => Pin::new(&mut **local).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_write_vectored(cx, slices),
            MaybeTlsStream::Tls(tls) => Pin::new(&mut **tls).poll_write_vectored(cx, slices),
            MaybeTlsStream::Local(local) => Pin::new(&mut **local).poll_write_vectored(cx, slices),
            MaybeTlsStream::LocalTls(local) => {
                Pin::new(&mut **local).poll_write_vectored(cx, slices)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            MaybeTlsStream::Plain(tcp) => tcp.is_write_vectored(),
            MaybeTlsStream::Tls(tls) => tls.is_write_vectored(),
            MaybeTlsStream::Local(local) => local.is_write_vectored(),
            MaybeTlsStream::LocalTls(local) => local.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            MaybeTlsStream::Tls(tls) => Pin::new(&mut **tls).poll_flush(cx),
            MaybeTlsStream::Local(local) => Pin::new(&mut **local).poll_flush(cx),
            MaybeTlsStream::LocalTls(local) => Pin::new(&mut **local).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            MaybeTlsStream::Tls(tls) => Pin::new(&mut **tls).poll_shutdown(cx),
            MaybeTlsStream::Local(local) => Pin::new(&mut **local).poll_shutdown(cx),
            MaybeTlsStream::LocalTls(local) => Pin::new(&mut **local).poll_shutdown(cx),
        }
    }
}
