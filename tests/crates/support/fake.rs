//! A fake HTTP endpoint: the test receives each request and decides what to respond, and when. A
//! connection ends with the first request that the test receives.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;

use crate::http::TIMEOUT;

/// A listener that passes its requests to the test.
#[derive(Debug)]
pub struct FakeEndpoint {
    addr: SocketAddr,
    requests: mpsc::Receiver<ReceivedRequest>,
}

impl Default for FakeEndpoint {
    fn default() -> Self {
        Self::new()
    }
}

impl FakeEndpoint {
    /// Listens on a loopback port until the test process exits.
    pub fn new() -> FakeEndpoint {
        FakeEndpoint::intercepting(|_| None)
    }

    /// Like [`new`](Self::new). The test does not receive the requests for which `respond` returns the
    /// text of a response.
    pub fn intercepting(
        respond: impl Fn(&ReceivedRequest) -> Option<String> + Send + Sync + 'static,
    ) -> FakeEndpoint {
        let respond = Arc::new(respond);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        let (sender, requests) = mpsc::channel();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (sender, respond) = (sender.clone(), Arc::clone(&respond));
                thread::spawn(move || {
                    let mut request = ReceivedRequest::read(stream)?;
                    while let Some(response) = respond(&request) {
                        request.stream.write_all(response.as_bytes())?;
                        request = ReceivedRequest::read(request.stream)?;
                    }
                    _ = sender.send(request); // fails when the test is over
                    io::Result::Ok(())
                });
            }
        });
        FakeEndpoint { addr, requests }
    }

    /// Returns the listen address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Passes each request to `respond` in turn until the test process exits. Returns the address.
    pub fn serve(self, respond: impl Fn(ReceivedRequest) + Send + 'static) -> SocketAddr {
        let addr = self.addr;
        thread::spawn(move || self.requests.into_iter().for_each(respond));
        addr
    }

    /// Waits for the next request.
    pub fn next(&self) -> ReceivedRequest {
        self.requests.recv_timeout(TIMEOUT).expect("a request comes")
    }

    /// Returns the next request if one has arrived.
    pub fn try_next(&self) -> Option<ReceivedRequest> {
        self.requests.try_recv().ok()
    }

    /// Returns whether an unreceived request has arrived, and discards it.
    pub fn has_more(&self) -> bool {
        self.try_next().is_some()
    }
}

/// A request awaiting its response. Dropping it closes the connection.
#[derive(Debug)]
pub struct ReceivedRequest {
    /// The request line and the header lines.
    pub head: Vec<String>,
    pub body: Vec<u8>,
    stream: TcpStream,
}

impl ReceivedRequest {
    pub fn read(stream: TcpStream) -> io::Result<ReceivedRequest> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut reader = BufReader::new(stream.try_clone()?);
        let mut head = Vec::new();
        loop {
            let mut line = String::new();
            if reader.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match line.trim_end() {
                "" => break,
                line => head.push(line.to_owned()),
            }
        }
        let len = head
            .iter()
            .find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; len.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        Ok(ReceivedRequest { head, body, stream })
    }

    /// Returns the method and the target.
    pub fn line(&self) -> &str {
        self.head[0].trim_end_matches(" HTTP/1.1")
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.iter().skip(1).find_map(|line| {
            let (found, value) = line.split_once(": ")?;
            found.eq_ignore_ascii_case(name).then_some(value)
        })
    }

    /// Returns the connection.
    pub fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    pub fn send_raw(&mut self, bytes: &str) {
        self.stream.write_all(bytes.as_bytes()).unwrap();
    }

    /// Sends a complete response.
    pub fn respond(mut self, status: &str, body: &str) {
        let len = body.len();
        self.send_raw(&format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n{body}"
        ));
    }

    /// Sends the head of a watch response.
    pub fn begin_watch_response(&mut self, index: u64) {
        self.send_raw(&format!(
            "HTTP/1.1 200 OK\r\nX-Etcd-Index: {index}\r\nX-Etcd-Cluster-Id: 7\r\nTransfer-Encoding: chunked\r\n\r\n"
        ));
    }

    /// Sends the event of a long poll and ends the response.
    pub fn send_event(mut self, index: u64) {
        let event = format!(r#"{{"action":"set","node":{{"key":"/k","modifiedIndex":{index}}}}}"#);
        self.send_raw(&format!("{:x}\r\n{event}\n\r\n0\r\n\r\n", event.len() + 1));
    }

    /// Waits until the client closes the connection.
    pub fn wait_closed(mut self) {
        let mut rest = [0; 16];
        match self.stream.read(&mut rest) {
            Ok(0) => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
            other => panic!("the connection is still open: {other:?}"),
        }
    }
}
