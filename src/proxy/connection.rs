//! One HTTP/1.1 connection to an endpoint.
//!
//! It is driven by the task that uses it, and parses responses with actix-http, whose headers the
//! server passes on as they are. A client on hyper would need a separate task, and a conversion of
//! each header. While it waits, a connection holds no buffer.

use std::{
    future::poll_fn,
    io::{self, ErrorKind},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use actix_http::{
    ResponseHead, ServiceConfig,
    body::BodySize,
    h1::{ClientCodec, ClientPayloadCodec, MessageType},
    header::{CONTENT_LENGTH, TRANSFER_ENCODING},
};
use bytes::{Buf, BufMut as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::codec::Decoder as _;

use crate::{
    memory::{MemoryStatus, paced_reader::PacedReader},
    service::shutdown::ShutdownSignal,
    tls::MaybeTlsStream,
};

/// The size of the first read of a response, and of later ones.
const HEAD_READ_BYTES: usize = 14 << 10;
const BODY_READ_BYTES: usize = 62 << 10;
/// The decoder replaces a buffer that has less room than this left.
const SPARE_BYTES: usize = 2 << 10;

thread_local! {
    /// Each instance starts a task.
    static CODEC_CONFIG: ServiceConfig = ServiceConfig::default();
}

/// A connection that carries one request at a time. It is closed when dropped.
pub struct Connection {
    io: PacedReader<MaybeTlsStream>,
    /// Bytes that have been read, but not decoded.
    buffer: BytesMut,
    /// Decodes the rest of the current response.
    body: Option<ClientPayloadCodec>,
    /// Whether the endpoint accepts another request after the current one.
    is_persistent: bool,
    closing: Arc<ShutdownSignal>,
    /// Completes with `closing`.
    closed: Pin<Box<dyn Future<Output = ()>>>,
}

/// Returns whether the other end has closed the connection.
pub fn is_closed_by_peer(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

/// Returns the error of a request that has been taken from its endpoint.
pub fn abandoned() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the endpoint has failed its health checks")
}

/// Returns the length of a response's body, according to its headers.
pub fn body_size(head: &ResponseHead) -> BodySize {
    let length =
        head.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.trim().parse().ok());
    let length = length.filter(|_| !head.headers.contains_key(TRANSFER_ENCODING));
    length.map_or(BodySize::Stream, BodySize::Sized)
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

fn unexpected_end() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the endpoint has closed the connection")
}

impl Connection {
    /// Wraps a stream. Once `closing` is triggered, whatever waits for the endpoint fails.
    pub fn new(
        io: MaybeTlsStream,
        memory: &Arc<MemoryStatus>,
        closing: Arc<ShutdownSignal>,
    ) -> Connection {
        let signal = Arc::clone(&closing);
        Connection {
            io: PacedReader::new(io, memory),
            buffer: BytesMut::new(),
            body: None,
            is_persistent: true,
            closing,
            closed: Box::pin(async move { signal.triggered().await }),
        }
    }

    /// Whether another request can be sent, as far as is known without a system call.
    pub fn is_reusable(&mut self) -> bool {
        self.is_persistent
            && self.body.is_none()
            && self.buffer.is_empty()
            && !self.closing.is_triggered()
            && self.io.read_u8().now_or_never().is_none()
    }

    /// Frees the buffer of a connection that becomes idle.
    pub fn shrink(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
    }

    /// Sends a request, and returns the head of the response. `has_no_body` is set for `HEAD`.
    pub async fn send(
        &mut self,
        head: &[u8],
        body: &[u8],
        has_no_body: bool,
    ) -> io::Result<ResponseHead> {
        if self.closing.is_triggered() {
            return Err(abandoned());
        }
        let writing = async {
            self.io.get_mut().write_all_buf(&mut Buf::chain(head, body)).await?;
            self.io.get_mut().flush().await
        };
        let written = tokio::select! {
            biased;
            written = writing => written,
            () = &mut self.closed => return Err(abandoned()),
        };
        // An endpoint that rejects a request may respond, and close before it has read the rest.
        let mut codec = ClientCodec::new(CODEC_CONFIG.with(Clone::clone));
        let response = loop {
            if poll_fn(|cx| self.poll_fill(cx, HEAD_READ_BYTES)).await? == 0 {
                return Err(written.err().unwrap_or_else(unexpected_end));
            }
            let mut response = codec.decode(&mut self.buffer).map_err(invalid)?;
            while response.as_ref().is_some_and(|it| it.status.as_u16() == 100) {
                response = codec.decode(&mut self.buffer).map_err(invalid)?;
            }
            if let Some(response) = response {
                break response;
            }
        };
        self.is_persistent = written.is_ok() && response.keep_alive();
        if !has_no_body && codec.message_type() != MessageType::None {
            self.body = Some(codec.into_payload_codec());
        }
        Ok(response)
    }

    /// Returns the body of the response, if all of it has arrived with the head.
    pub fn take_whole_body(&mut self, size: BodySize) -> Option<Bytes> {
        match size {
            _ if self.body.is_none() => Some(Bytes::new()),
            BodySize::Sized(len) if len <= self.buffer.len() as u64 => {
                self.body = None;
                Some(self.buffer.split_to(len as usize).freeze())
            }
            _ => None,
        }
    }

    /// Returns the next part of the body, or `None` at its end.
    pub fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        while let Some(codec) = &mut self.body {
            match codec.decode(&mut self.buffer).map_err(invalid)? {
                Some(Some(chunk)) => return Poll::Ready(Ok(Some(chunk))),
                Some(None) => self.body = None,
                None if ready!(self.poll_fill(cx, BODY_READ_BYTES))? > 0 => {}
                None => {
                    self.is_persistent = false;
                    // This fails unless the end of the connection is how the body ends.
                    let end = self.body.take().map(|mut it| it.decode_eof(&mut self.buffer));
                    end.transpose().map_err(|_| unexpected_end())?;
                }
            }
        }
        Poll::Ready(Ok(None))
    }

    /// Requests `path`, and reads a body of up to `bytes_max`. `headers` are complete lines.
    pub async fn get(
        &mut self,
        host: &str,
        path: &str,
        headers: &str,
        bytes_max: usize,
    ) -> io::Result<(ResponseHead, Bytes)> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
        let (head, mut body) = (self.send(request.as_bytes(), &[], false).await?, Vec::new());
        while let Some(chunk) = poll_fn(|cx| self.poll_chunk(cx)).await? {
            body.extend_from_slice(&chunk);
            if body.len() > bytes_max {
                return Err(invalid(format_args!("the response exceeds {bytes_max} bytes")));
            }
        }
        Ok((head, body.into()))
    }

    /// Reads up to `bytes_max` into the buffer. Returns 0 if the endpoint has closed the connection.
    fn poll_fill(&mut self, cx: &mut Context<'_>, bytes_max: usize) -> Poll<io::Result<usize>> {
        if self.closing.is_triggered() {
            return Poll::Ready(Err(abandoned()));
        }
        let bytes_max = bytes_max.min(self.io.portion_bytes());
        if self.buffer.is_empty() {
            self.buffer = BytesMut::with_capacity(bytes_max + SPARE_BYTES);
        }
        let read = pin!(self.io.read_buf(&mut (&mut self.buffer).limit(bytes_max))).poll(cx);
        if read.is_ready() {
            return read;
        }
        self.shrink();
        self.closed.as_mut().poll(cx).map(|()| Err(abandoned()))
    }
}
