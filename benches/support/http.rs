//! A small HTTP/1.1 load generator. Requests are prebuilt byte strings, and only the status and
//! length of a response are parsed. It sends one request at a time, without pipelining.
//!
//! It runs on one tokio thread and makes about two system calls per request, so that on two cores
//! the server is the bottleneck and not the client.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    ops::Range,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
};

/// One address has only about 28,000 ephemeral ports, and those of earlier rounds stay in use for a
/// minute.
const CLIENT_ADDRESSES: usize = 64;

/// A connection with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + 'static> Socket for T {}

/// Connects from the loopback address that belongs to the number `client`.
pub async fn connect_from(client: usize, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_nodelay(true)?;
    socket.bind((Ipv4Addr::new(127, 0, 1, 1 + (client % CLIENT_ADDRESSES) as u8), 0).into())?;
    socket.connect(address).await
}

/// A keep-alive connection.
pub struct Connection {
    stream: Box<dyn Socket>,
    buffer: Vec<u8>,
    /// The number of bytes received into `buffer`.
    filled: usize,
}

/// The positions of a response's parts in the buffer.
pub struct Response {
    pub status: u16,
    body: Range<usize>,
}

enum Length {
    Bytes(usize),
    Chunked,
}

impl Connection {
    /// Connects to `address`.
    pub async fn open(address: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Connection::over(Box::new(stream)))
    }

    /// Uses an open connection.
    pub fn over(stream: Box<dyn Socket>) -> Connection {
        Connection { stream, buffer: Vec::new(), filled: 0 }
    }

    /// Sends a request and reads the response.
    pub async fn call(&mut self, request: &[u8]) -> io::Result<Response> {
        self.send(request).await?;
        self.read_response().await
    }

    /// Sends a request. The previous response is discarded.
    pub async fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.filled = 0;
        self.stream.write_all(request).await?;
        self.stream.flush().await
    }

    /// Reads until the response head is complete, and returns its length.
    pub async fn head(&mut self) -> io::Result<usize> {
        loop {
            let received = &self.buffer[..self.filled];
            if let Some(at) = memchr::memmem::find(received, b"\r\n\r\n") {
                return Ok(at + 4);
            }
            self.receive().await?;
        }
    }

    /// Reads the complete response.
    pub async fn read_response(&mut self) -> io::Result<Response> {
        let head = self.head().await?;
        let (status, length) = parse(&self.buffer[..head])
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an HTTP response"))?;
        loop {
            let received = &self.buffer[head..self.filled];
            let body = match length {
                Length::Bytes(len) if received.len() >= len => Some(head..head + len),
                // Benchmark values contain no line breaks, so only the final chunk can match this.
                Length::Chunked if received.ends_with(b"\r\n0\r\n\r\n") => {
                    let first = received.iter().position(|&b| b == b'\n').unwrap_or(0) + 1;
                    Some(head + first..self.filled - b"\r\n0\r\n\r\n".len())
                }
                _ => None,
            };
            if let Some(body) = body {
                return Ok(Response { status, body });
            }
            self.receive().await?;
        }
    }

    /// Reads a stream until it has `text`, and discards all that has arrived.
    pub async fn skip_past(&mut self, text: &[u8]) -> io::Result<()> {
        while memchr::memmem::find(&self.buffer[..self.filled], text).is_none() {
            self.receive().await?;
        }
        self.filled = 0;
        Ok(())
    }

    /// The body of `response`, with the framing between its chunks if it has several.
    pub fn body_of(&self, response: &Response) -> &[u8] {
        &self.buffer[response.body.clone()]
    }

    /// The value of a header of `response`.
    pub fn header_of(&self, response: &Response, name: &str) -> Option<&str> {
        str::from_utf8(&self.buffer[..response.body.start]).ok()?.lines().find_map(|line| {
            let (found, value) = line.split_once(':')?;
            found.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }

    async fn receive(&mut self) -> io::Result<()> {
        if self.buffer.len() - self.filled < 512 {
            self.buffer.extend_from_slice(&vec![0; self.buffer.len().max(1024)]);
        }
        let len = self.stream.read(&mut self.buffer[self.filled..]).await?;
        self.filled += len;
        if len == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}

/// The status and the body length from a response head.
fn parse(head: &[u8]) -> Option<(u16, Length)> {
    let status = std::str::from_utf8(head.get(9..12)?).ok()?.parse().ok()?;
    let length = head.split(|&b| b == b'\n').skip(1).find_map(|line| {
        let colon = line.iter().position(|&b| b == b':')?;
        let value = line[colon + 1..].trim_ascii();
        if line[..colon].eq_ignore_ascii_case(b"content-length") {
            Some(Length::Bytes(std::str::from_utf8(value).ok()?.parse().ok()?))
        } else {
            let chunked = line[..colon].eq_ignore_ascii_case(b"transfer-encoding");
            chunked.then_some(Length::Chunked)
        }
    });
    Some((status, length.unwrap_or(Length::Bytes(0))))
}
