//! A small HTTP/1.1 client on a blocking socket, for tests that check exact bytes.
//!
//! It sends exactly what it is given, valid or not, returns exactly what the server sent, and can
//! read a response step by step, as a watch needs. No call blocks longer than its timeout.
//!
//! - [`Client`]: one keep-alive connection for requests and complete responses.
//! - [`StreamingResponse`]: a response whose head has arrived and whose body is still being
//!   received.
//! - [`exchange_raw`]: sends any bytes and returns whatever comes back.

use std::fmt::Write as _;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ClientConnection};

use crate::clock::Deadline;

/// How long a test waits for something that should happen immediately.
pub const TIMEOUT: Duration = Duration::from_secs(15);

/// Longer bodies are an error, so that a faulty server cannot exhaust memory.
const BODY_BYTES_MAX: usize = 256 << 20;

/// A request that is sent verbatim: nothing is escaped, checked or corrected.
#[derive(Clone, Debug)]
pub struct Request {
    method: String,
    target: String,
    headers: Vec<(String, String)>,
    body: Option<Vec<u8>>,
}

impl Request {
    /// Creates a request without a body. `target` is the path and query of the request line.
    pub fn new(method: &str, target: &str) -> Self {
        Self { method: method.into(), target: target.into(), headers: Vec::new(), body: None }
    }

    /// Adds a header line.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets the body. `Content-Length` is added unless a header gives the length.
    #[must_use]
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = Some(body.into());
        self
    }

    /// Sets a form as the body, with its content type.
    #[must_use]
    pub fn form(self, fields: &[(&str, &str)]) -> Self {
        let pairs: Vec<_> =
            fields.iter().map(|(n, v)| format!("{}={}", escape(n), escape(v))).collect();
        self.header("Content-Type", "application/x-www-form-urlencoded").body(pairs.join("&"))
    }

    /// Returns whether the response has no body, whatever its headers say.
    fn is_head(&self) -> bool {
        self.method == "HEAD"
    }

    /// Returns the request as bytes to send.
    pub fn to_bytes(&self, host: &str) -> Vec<u8> {
        let mut head = format!("{} {} HTTP/1.1\r\n", self.method, self.target);
        let has = |name: &str| self.headers.iter().any(|(n, _)| n.eq_ignore_ascii_case(name));
        if !has("Host") {
            _ = write!(head, "Host: {host}\r\n");
        }
        for (name, value) in &self.headers {
            _ = write!(head, "{name}: {value}\r\n");
        }
        if let Some(body) = &self.body
            && !has("Content-Length")
            && !has("Transfer-Encoding")
        {
            _ = write!(head, "Content-Length: {}\r\n", body.len());
        }
        let mut bytes = head.into_bytes();
        bytes.extend(b"\r\n");
        // In a debug build, hundreds of threads that copy byte by byte would starve other tests.
        bytes.extend_from_slice(self.body.as_deref().unwrap_or_default());
        bytes
    }
}

/// Escapes a form name or value; a space becomes `+`.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for &byte in text.as_bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' | b'/' => {
                out.push(char::from(byte));
            }
            b' ' => out.push('+'),
            _ => _ = write!(out, "%{byte:02X}"),
        }
    }
    out
}

/// Status line and headers of a response.
#[derive(Clone, Debug, PartialEq)]
pub struct Head {
    /// The status code.
    pub status: u16,
    /// Header lines in the order in which they were received.
    pub headers: Vec<(String, String)>,
}

impl Head {
    /// Returns the first header of that name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, v)| v.as_str())
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.split("\r\n");
        let status = lines.next()?.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
        let headers = lines
            .map(|line| line.split_once(':').map(|(n, v)| (n.into(), v.trim().into())))
            .collect::<Option<_>>()?;
        Some(Self { status, headers })
    }
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct Response {
    /// Status line and headers.
    pub head: Head,
    /// The body, with chunks joined.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the status code.
    pub fn status(&self) -> u16 {
        self.head.status
    }

    /// Returns the first header of that name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.header(name)
    }

    /// Returns the body as text; invalid UTF-8 becomes U+FFFD.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// How the end of a body is recognized.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Framing {
    /// After this number of bytes.
    Length(usize),
    /// Chunked: this number of bytes is left in the current chunk; 0 means that a size line comes
    /// next.
    Chunked(usize),
    /// When the server closes the connection.
    UntilClose,
    /// The body has ended.
    Done,
}

/// A response whose head has been received and whose body is read incrementally.
#[derive(Debug)]
pub struct StreamingResponse {
    /// Status line and headers.
    pub head: Head,
    connection: Connection,
    framing: Framing,
    reusable: bool,
    decoded: Vec<u8>,
}

impl StreamingResponse {
    /// Sends `request` on a new connection and waits for the head of the response.
    pub fn open(addr: SocketAddr, request: &Request, wait: Duration) -> io::Result<Self> {
        let mut connection = Connection::connect(addr, None, TIMEOUT)?;
        connection.send(&request.to_bytes(&addr.to_string()))?;
        Self::receive(connection, request.is_head(), wait)
    }

    fn receive(mut connection: Connection, is_head: bool, wait: Duration) -> io::Result<Self> {
        let deadline = Deadline::after(wait);
        let head = loop {
            let text = connection.take_until(b"\r\n\r\n", deadline)?;
            let text = String::from_utf8_lossy(&text).into_owned();
            let head = Head::parse(&text).ok_or_else(|| malformed("head", &text))?;
            if head.status >= 200 {
                break head; // 1xx responses precede the final one
            }
        };
        let is = |name, value: &str| {
            head.header(name).is_some_and(|v| v.to_ascii_lowercase().contains(value))
        };
        let framing = if is_head || matches!(head.status, 204 | 304) {
            Framing::Done
        } else if is("Transfer-Encoding", "chunked") {
            Framing::Chunked(0)
        } else if let Some(length) = head.header("Content-Length") {
            let length = length.parse().map_err(|_| malformed("Content-Length", length))?;
            if length == 0 { Framing::Done } else { Framing::Length(length) }
        } else {
            Framing::UntilClose
        };
        let reusable = framing != Framing::UntilClose && !is("Connection", "close");
        Ok(Self { head, connection, framing, reusable, decoded: Vec::new() })
    }

    /// Returns the next line of the body without its newline, or `None` if the body ends before
    /// one.
    pub fn next_line(&mut self, wait: Duration) -> io::Result<Option<Vec<u8>>> {
        let deadline = Deadline::after(wait);
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.decoded) {
                let line = self.decoded[..end].to_vec();
                self.decoded.drain(..=end);
                return Ok(Some(line));
            }
            if !self.read_more(deadline)? {
                return Ok(None);
            }
        }
    }

    /// Reads the rest of the body.
    pub fn read_rest(&mut self, wait: Duration) -> io::Result<Vec<u8>> {
        let deadline = Deadline::after(wait);
        while self.read_more(deadline)? {}
        Ok(std::mem::take(&mut self.decoded))
    }

    /// Reads more of the body. Returns false when it has ended.
    fn read_more(&mut self, deadline: Deadline) -> io::Result<bool> {
        if self.decoded.len() > BODY_BYTES_MAX {
            return Err(malformed("body", "longer than BODY_BYTES_MAX"));
        }
        self.framing = match self.framing {
            Framing::Done => return Ok(false),
            Framing::Length(left) => {
                let count = self.connection.take_some(left, &mut self.decoded, deadline)?;
                match left - count {
                    0 => Framing::Done,
                    left => Framing::Length(left),
                }
            }
            Framing::Chunked(0) => {
                let line = self.connection.take_until(b"\r\n", deadline)?;
                let line = String::from_utf8_lossy(&line).into_owned();
                let digits = line.split(';').next().unwrap_or_default().trim();
                match usize::from_str_radix(digits, 16) {
                    Err(_) => return Err(malformed("chunk size", &line)),
                    Ok(0) => {
                        while !self.connection.take_until(b"\r\n", deadline)?.is_empty() {} // trailers
                        Framing::Done
                    }
                    Ok(size) => Framing::Chunked(size),
                }
            }
            Framing::Chunked(left) => {
                let count = self.connection.take_some(left, &mut self.decoded, deadline)?;
                if left == count {
                    self.connection.take_until(b"\r\n", deadline)?;
                }
                Framing::Chunked(left - count)
            }
            Framing::UntilClose => {
                match self.connection.take_some(usize::MAX, &mut self.decoded, deadline) {
                    Err(e) if e.kind() == ErrorKind::UnexpectedEof => Framing::Done,
                    other => other.map(|_| Framing::UntilClose)?,
                }
            }
        };
        Ok(true)
    }

    /// Limits the socket's receive buffer to 512 KiB, so that the server notices a slow reader,
    /// whatever the kernel's settings. (With a much smaller buffer, loopback's large packets barely
    /// fit.)
    pub fn limit_receive_buffer(&self) {
        let bytes = 512 << 10;
        rustix::net::sockopt::set_socket_recv_buffer_size(&self.connection.stream, bytes).unwrap();
    }

    /// Closes the connection, even if the response is incomplete.
    pub fn hangup(self) {
        _ = self.connection.stream.shutdown(Shutdown::Both);
    }
}

/// One keep-alive connection, opened again only after the server has closed it.
#[derive(Debug)]
pub struct Client {
    addr: SocketAddr,
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
    connection: Option<Connection>,
}

impl Client {
    /// Creates a client for the server at `addr`. It connects on the first request.
    pub fn new(addr: SocketAddr) -> Self {
        Self { addr, tls: None, timeout: TIMEOUT, connection: None }
    }

    /// Uses TLS. The server's certificate must list its IP address.
    #[must_use]
    pub fn tls(self, config: Arc<ClientConfig>) -> Self {
        Self { tls: Some(config), ..self }
    }

    /// Replaces [`TIMEOUT`] for each stage of a request.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the server's address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Sends `request` and waits for the complete response.
    pub fn send(&mut self, request: &Request) -> io::Result<Response> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::connect(self.addr, self.tls.clone(), self.timeout)?,
        };
        connection.send(&request.to_bytes(&self.addr.to_string()))?;
        let mut incoming = StreamingResponse::receive(connection, request.is_head(), self.timeout)?;
        let body = incoming.read_rest(self.timeout)?;
        if incoming.reusable {
            if let [first, ..] = incoming.connection.unread[..] {
                let what = format!("byte {first:#04x} and more after the end of the body");
                return Err(malformed("response", &what));
            }
            self.connection = Some(incoming.connection);
        }
        Ok(Response { head: incoming.head, body })
    }

    /// Sends `GET target`.
    pub fn get(&mut self, target: &str) -> io::Result<Response> {
        self.send(&Request::new("GET", target))
    }

    /// Sends `PUT /v2/keys{key}` with a form.
    pub fn put(&mut self, key: &str, fields: &[(&str, &str)]) -> io::Result<Response> {
        self.send(&Request::new("PUT", &format!("/v2/keys{key}")).form(fields))
    }
}

/// The server's response to raw bytes.
#[derive(Debug)]
pub struct RawResponse {
    /// Every byte until the server closed the connection or stopped sending.
    pub bytes: Vec<u8>,
    /// Whether the server closed the connection.
    pub closed: bool,
}

impl RawResponse {
    /// Returns the status codes of all responses, in order.
    ///
    /// Counts status lines, so a body that contains one is counted too.
    pub fn statuses(&self) -> Vec<u16> {
        let text = String::from_utf8_lossy(&self.bytes);
        text.match_indices("HTTP/1.")
            .filter_map(|(at, _)| text[at..].split(' ').nth(1)?.get(..3)?.parse().ok())
            .collect()
    }

    /// Returns everything as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

/// Sends bytes on a new connection and collects the response until the server closes, is silent for
/// `quiet` after the first byte, or sends nothing for [`TIMEOUT`]. With `half_close` the sending
/// side is closed after the last byte.
///
/// A server may respond and close before it has read everything, so a failed send is not an error.
pub fn exchange_raw(
    addr: SocketAddr,
    bytes: &[u8],
    half_close: bool,
    quiet: Duration,
) -> io::Result<RawResponse> {
    exchange(addr, bytes, half_close, quiet, |response| !response.bytes.is_empty())
}

/// Like [`exchange_raw`], but `quiet` applies only once the response `is_complete`, so that a busy
/// machine cannot cut it short.
pub fn exchange_until(
    addr: SocketAddr,
    bytes: &[u8],
    quiet: Duration,
    is_complete: impl Fn(&RawResponse) -> bool,
) -> io::Result<RawResponse> {
    exchange(addr, bytes, false, quiet, is_complete)
}

fn exchange(
    addr: SocketAddr,
    bytes: &[u8],
    half_close: bool,
    quiet: Duration,
    is_complete: impl Fn(&RawResponse) -> bool,
) -> io::Result<RawResponse> {
    let mut connection = Connection::connect(addr, None, TIMEOUT)?;
    let mut sender = connection.stream.try_clone()?;
    let to_send = bytes.to_vec();
    let sending = std::thread::spawn(move || {
        if sender.write_all(&to_send).is_ok() && half_close {
            _ = sender.shutdown(Shutdown::Write);
        }
    });
    let mut response = RawResponse { bytes: Vec::new(), closed: false };
    response.closed = loop {
        let wait = if is_complete(&response) { quiet } else { TIMEOUT };
        match connection.fill(Deadline::after(wait)) {
            Ok(()) => response.bytes.append(&mut connection.unread),
            Err(e) if e.kind() == ErrorKind::TimedOut => break false,
            Err(_) => break true, // closed, or reset because the server did not read everything
        }
    };
    _ = connection.stream.shutdown(Shutdown::Both); // ends a sender that still waits
    _ = sending.join();
    Ok(response)
}

/// A socket with a buffer of unconsumed bytes.
#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    tls: Option<ClientConnection>,
    unread: Vec<u8>,
}

impl Connection {
    fn connect(
        addr: SocketAddr,
        tls: Option<Arc<ClientConfig>>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&addr, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_read_timeout(Some(timeout))?;
        let tls = tls.map(|config| ClientConnection::new(config, addr.ip().into()).unwrap());
        Ok(Self { stream, tls, unread: Vec::new() })
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.stream.write_all(bytes) };
        let mut stream = rustls::Stream::new(tls, &mut self.stream);
        stream.write_all(bytes)?;
        stream.flush()
    }

    /// Reads once from the socket. The end of the stream is `UnexpectedEof`.
    fn fill(&mut self, deadline: Deadline) -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        let timed_out = || io::Error::new(ErrorKind::TimedOut, "nothing came in time");
        loop {
            self.stream.set_read_timeout(Some(deadline.left().ok_or_else(timed_out)?))?;
            let read = match &mut self.tls {
                Some(tls) => rustls::Stream::new(tls, &mut self.stream).read(&mut buffer),
                None => self.stream.read(&mut buffer),
            };
            match read {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(n) => {
                    self.unread.extend(&buffer[..n]);
                    return Ok(());
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Err(timed_out()),
                Err(e) => return Err(e),
            }
        }
    }

    /// Returns the bytes before `end`, and consumes `end` too.
    fn take_until(&mut self, end: &[u8], deadline: Deadline) -> io::Result<Vec<u8>> {
        loop {
            if let Some(at) = memchr::memmem::find(&self.unread, end) {
                let mut taken: Vec<u8> = self.unread.drain(..at + end.len()).collect();
                taken.truncate(at);
                return Ok(taken);
            }
            self.fill(deadline)?;
        }
    }

    /// Moves between 1 and `limit` bytes to `into` as soon as any are available.
    fn take_some(
        &mut self,
        limit: usize,
        into: &mut Vec<u8>,
        deadline: Deadline,
    ) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.fill(deadline)?;
        }
        let count = limit.min(self.unread.len());
        into.extend_from_slice(&self.unread[..count]);
        self.unread.drain(..count);
        Ok(count)
    }
}

fn malformed(what: &str, text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("malformed {what}: {text:?}"))
}
