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

use tokio::net::{TcpSocket, TcpStream};

/// A keep-alive connection.
pub struct Connection {
    stream: TcpStream,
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
        Connection::over(TcpStream::connect(address).await?)
    }

    /// Connects to `address` from a given local address.
    pub async fn open_from(local: Ipv4Addr, address: SocketAddr) -> io::Result<Connection> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((local, 0).into())?;
        Connection::over(socket.connect(address).await?)
    }

    fn over(stream: TcpStream) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        Ok(Connection { stream, buffer: Vec::new(), filled: 0 })
    }

    /// Sends a request and reads the response.
    pub async fn call(&mut self, request: &[u8]) -> io::Result<Response> {
        self.send(request).await?;
        self.read_response().await
    }

    /// Sends a request. The previous response is discarded.
    pub async fn send(&mut self, mut request: &[u8]) -> io::Result<()> {
        self.filled = 0;
        while !request.is_empty() {
            match self.stream.try_write(request) {
                Ok(written) => request = &request[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.stream.writable().await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads until the response head is complete, and returns its length.
    pub async fn head(&mut self) -> io::Result<usize> {
        loop {
            let received = &self.buffer[..self.filled];
            if let Some(at) = received.windows(4).position(|four| four == b"\r\n\r\n") {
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
        loop {
            match self.stream.try_read(&mut self.buffer[self.filled..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(len) => {
                    self.filled += len;
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.stream.readable().await?;
                }
                Err(error) => return Err(error),
            }
        }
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
