//! An HTTP/1.1 client that sends exactly the given bytes and reads responses one by one.

use std::{net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// The timeout for every wait in these tests.
pub const TIMEOUT: Duration = Duration::from_secs(10);

pub struct Client {
    stream: TcpStream,
    buffer: Vec<u8>,
}

/// A response, or only its head.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }
}

impl Client {
    pub async fn connect(to: SocketAddr) -> Client {
        Client { stream: TcpStream::connect(to).await.expect("a listener"), buffer: Vec::new() }
    }

    pub async fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.expect("an open connection");
    }

    /// Sends bytes. Returns false if the connection is closed.
    pub async fn try_send_bytes(&mut self, bytes: &[u8]) -> bool {
        timeout(TIMEOUT, self.stream.write_all(bytes)).await.expect("no timeout").is_ok()
    }

    /// Closes the sending side; the response can still be read.
    pub async fn half_close(&mut self) {
        self.stream.shutdown().await.expect("a connection");
    }

    /// Reads everything until the server closes the connection.
    pub async fn read_rest(&mut self) -> String {
        while self.read_more().await {}
        String::from_utf8_lossy(&std::mem::take(&mut self.buffer)).into_owned()
    }

    /// Sends a request with a form, or without a body if `form` is empty.
    pub async fn send_request(&mut self, method: &str, path: &str, form: &str) {
        let body = if form.is_empty() && !matches!(method, "PUT" | "POST") {
            String::new()
        } else {
            let len = form.len();
            let kind = "Content-Type: application/x-www-form-urlencoded";
            format!("{kind}\r\nContent-Length: {len}\r\n\r\n{form}")
        };
        let end = if body.is_empty() { "\r\n" } else { "" };
        self.send_bytes(
            format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{body}{end}").as_bytes(),
        )
        .await;
    }

    pub async fn request(&mut self, method: &str, path: &str, form: &str) -> Response {
        self.send_request(method, path, form).await;
        self.read_response(method).await
    }

    async fn read_more(&mut self) -> bool {
        let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.buffer)).await;
        read.expect("bytes in time").is_ok_and(|read| read > 0)
    }

    async fn read_line(&mut self) -> String {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\r\n") {
                let rest = self.buffer.split_off(end + 2);
                let line = std::mem::replace(&mut self.buffer, rest);
                return String::from_utf8_lossy(&line[..end]).into_owned();
            }
            assert!(self.read_more().await, "the connection ended within a line");
        }
    }

    async fn read_exactly(&mut self, len: usize) -> Vec<u8> {
        while self.buffer.len() < len {
            assert!(self.read_more().await, "the connection ended within a body");
        }
        let rest = self.buffer.split_off(len);
        std::mem::replace(&mut self.buffer, rest)
    }

    /// Reads status and headers. The body remains to be read.
    pub async fn read_head(&mut self) -> Response {
        let line = self.read_line().await;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.unwrap_or_else(|| panic!("no status: {line}"));
        let mut headers = Vec::new();
        loop {
            let line = self.read_line().await;
            let Some((name, value)) = line.split_once(": ") else { break };
            headers.push((name.to_owned(), value.to_owned()));
        }
        Response { status, headers, body: String::new() }
    }

    /// Reads the next chunk; `None` at the end of the body.
    pub async fn read_chunk(&mut self) -> Option<String> {
        let len = usize::from_str_radix(&self.read_line().await, 16).expect("a chunk's length");
        let chunk = self.read_exactly(len).await;
        self.read_exactly(2).await;
        (len > 0).then(|| String::from_utf8_lossy(&chunk).into_owned())
    }

    /// Reads a complete response.
    pub async fn read_response(&mut self, method: &str) -> Response {
        let mut response = self.read_head().await;
        if method == "HEAD" {
            return response;
        }
        if response.header("Transfer-Encoding") == Some("chunked") {
            while let Some(chunk) = self.read_chunk().await {
                response.body.push_str(&chunk);
            }
        } else {
            let len =
                response.header("Content-Length").map_or(0, |len| len.parse().expect("a length"));
            response.body = String::from_utf8_lossy(&self.read_exactly(len).await).into_owned();
        }
        response
    }

    /// Returns whether the server closes the connection without sending anything more.
    pub async fn is_closed(&mut self) -> bool {
        self.buffer.is_empty() && !self.read_more().await
    }
}
