//! A small gRPC client for tests of the v3 API, directly on h2 and Protobuf. It can also send
//! invalid requests, and shows exactly what the server sent.
//!
//! - [`Grpc`]: one connection. Calls may be made from any thread; each blocks at most [`TIMEOUT`].
//! - [`Call`]: one running RPC, with messages in both directions.
//! - [`Status`]: how an RPC ended.

use std::future::Future;
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use http::{HeaderMap, Method, Request};
use prost::Message;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

/// How long a call may block. Large responses and defragmentation are slow on a busy machine.
pub const TIMEOUT: Duration = Duration::from_mins(3);

/// How an RPC ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The gRPC status code; `None` if the response has none.
    pub code: Option<u32>,
    /// The status message, unescaped.
    pub message: String,
    pub http: u16,
}

impl Status {
    pub fn is(&self, code: u32, message: &str) -> bool {
        self.code == Some(code) && self.message == message
    }

    fn of(http: u16, headers: &HeaderMap) -> Status {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let message = text("grpc-message").unwrap_or_default();
        let message = percent_encoding::percent_decode_str(message).decode_utf8_lossy();
        let code = text("grpc-status").and_then(|code| code.parse().ok());
        Status { code, message: message.into_owned(), http }
    }

    /// The status of a call whose stream was reset or whose connection was lost. It has no code,
    /// and its message gives the cause.
    fn lost(error: &h2::Error) -> Status {
        Status { code: None, message: error.to_string(), http: 0 }
    }
}

/// Settings of a client connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    /// Flow control window of each stream.
    pub window_bytes: u32,
    /// Flow control window of the whole connection.
    pub connection_window_bytes: u32,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions { window_bytes: 4 << 20, connection_window_bytes: 64 << 20 }
    }
}

/// One connection to a server.
pub struct Grpc {
    addr: SocketAddr,
    requests: SendRequest<Bytes>,
    runtime: Handle,
    pings: Option<PingPong>,
    closed: Option<oneshot::Receiver<Option<h2::Error>>>,
    /// Ends the connection's thread when dropped.
    _hangup: mpsc::Sender<()>,
}

impl Grpc {
    /// Connects with default options.
    pub fn connect(addr: SocketAddr) -> Grpc {
        Grpc::connect_with(addr, ClientOptions::default())
    }

    pub fn connect_with(addr: SocketAddr, options: ClientOptions) -> Grpc {
        let (hangup, mut hung_up) = mpsc::channel::<()>(1);
        let (ready, opened) = std::sync::mpsc::channel();
        let (closed_sender, closed) = oneshot::channel();
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.unwrap();
            runtime.block_on(async {
                let tcp = TcpStream::connect(addr).await.unwrap();
                tcp.set_nodelay(true).unwrap();
                let mut builder = Builder::new();
                builder
                    .initial_window_size(options.window_bytes)
                    .initial_connection_window_size(options.connection_window_bytes)
                    .max_concurrent_reset_streams(100_000)
                    .enable_push(false);
                let (requests, mut connection) = builder.handshake(tcp).await.unwrap();
                let pings = connection.ping_pong();
                ready.send((requests, pings, Handle::current())).unwrap();
                let ended = tokio::select! {
                    ended = connection => ended.err(),
                    _ = hung_up.recv() => None,
                };
                _ = closed_sender.send(ended);
            });
        });
        let (requests, pings, runtime) = opened.recv_timeout(TIMEOUT).expect("it connects");
        Grpc { addr, requests, runtime, pings, closed: Some(closed), _hangup: hangup }
    }

    /// Calls a unary RPC and returns its response.
    pub fn unary<Req: Message, Res: Message + Default>(
        &self,
        path: &str,
        request: &Req,
    ) -> Result<Res, Status> {
        self.unary_with(&[], path, request)
    }

    /// Calls a unary RPC with metadata.
    pub fn unary_with<Req: Message, Res: Message + Default>(
        &self,
        metadata: &[(&str, &str)],
        path: &str,
        request: &Req,
    ) -> Result<Res, Status> {
        let mut call = self.stream_with(metadata, path);
        call.send_bytes(framed(request), true);
        let response = call.recv()?.expect("a response, or an error");
        assert!(call.recv::<Res>()?.is_none(), "two responses to {path}");
        Ok(response)
    }

    /// Starts an RPC.
    pub fn stream(&self, path: &str) -> Call {
        self.stream_with(&[], path)
    }

    /// Starts an RPC with metadata.
    pub fn stream_with(&self, metadata: &[(&str, &str)], path: &str) -> Call {
        self.request(Method::POST, metadata, path, false).expect("the connection is open")
    }

    /// Starts an arbitrary HTTP/2 request. Metadata replaces the headers that a correct gRPC client
    /// sends.
    pub fn request(
        &self,
        method: Method,
        metadata: &[(&str, &str)],
        path: &str,
        end: bool,
    ) -> Result<Call, h2::Error> {
        let mut request =
            Request::builder().method(method).uri(format!("http://{}{path}", self.addr));
        let default_headers = [("content-type", "application/grpc"), ("te", "trailers")];
        for (name, value) in default_headers {
            if !metadata.iter().any(|(other, _)| *other == name) {
                request = request.header(name, value);
            }
        }
        for (name, value) in metadata {
            request = request.header(*name, *value);
        }
        let request = request.body(()).unwrap();
        let mut requests = self.wait("a free stream", self.requests.clone().ready())?;
        let (response, sending) = requests.send_request(request, end)?;
        let runtime = self.runtime.clone();
        Ok(Call {
            runtime,
            sending,
            incoming: PartialResponse::Head(response),
            buffer: BytesMut::new(),
            ended: None,
        })
    }

    /// Sends a ping and waits for the acknowledgement.
    pub fn ping(&mut self) -> Result<(), h2::Error> {
        let mut pings = self.pings.take().expect("one ping at a time");
        let answered = self.wait("the ping response", pings.ping(Ping::opaque()));
        self.pings = Some(pings);
        answered.map(drop)
    }

    /// Waits until the server has closed the connection, and returns the error if the server sent
    /// one.
    pub fn wait_closed(&mut self) -> Option<h2::Error> {
        let closed = self.closed.take().expect("it closes once");
        self.wait("the end of the connection", closed).expect("its thread says")
    }

    fn wait<T>(&self, what: &str, future: impl Future<Output = T>) -> T {
        wait(&self.runtime, what, future)
    }
}

fn wait<T>(runtime: &Handle, what: &str, future: impl Future<Output = T>) -> T {
    let waited = runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await });
    waited.unwrap_or_else(|_| panic!("{what} did not come within {TIMEOUT:?}"))
}

/// A response: the head is awaited first, then the body.
enum PartialResponse {
    Head(ResponseFuture),
    Body(u16, RecvStream),
}

/// An RPC in progress. Dropping it cancels the call.
pub struct Call {
    runtime: Handle,
    sending: SendStream<Bytes>,
    incoming: PartialResponse,
    buffer: BytesMut,
    ended: Option<Status>,
}

impl Call {
    pub fn send<M: Message>(&mut self, message: &M) {
        self.send_bytes(framed(message), false);
    }

    /// Sends raw bytes, framed or not.
    pub fn send_bytes(&mut self, bytes: Bytes, end: bool) {
        _ = self.sending.send_data(bytes, end); // fails when the server has ended the call: the response says why
    }

    /// Ends the request stream.
    pub fn half_close(&mut self) {
        self.send_bytes(Bytes::new(), true);
    }

    pub fn cancel(mut self) {
        self.sending.send_reset(h2::Reason::CANCEL);
    }

    /// Waits for the next message; `None` when the call ended with status 0.
    pub fn recv<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        let message = self.recv_bytes()?;
        Ok(message.map(|bytes| M::decode(bytes).expect("a message of this kind")))
    }

    /// Returns whether no message arrives within `time`.
    pub fn is_silent_for(&mut self, time: Duration) -> bool {
        let runtime = self.runtime.clone();
        runtime.block_on(async { tokio::time::timeout(time, self.next()).await }).is_err()
    }

    /// Waits for the end of the call and returns its status. Panics if another message arrives.
    pub fn end(&mut self) -> Status {
        match self.recv_bytes() {
            Ok(None) => self.ended.clone().expect("it ended"),
            Ok(Some(message)) => panic!("a message in place of the end: {message:?}"),
            Err(status) => status,
        }
    }

    /// Waits for the next message and returns its bytes without the gRPC frame.
    pub fn recv_bytes(&mut self) -> Result<Option<Bytes>, Status> {
        let runtime = self.runtime.clone();
        wait(&runtime, "a message or the end of the call", self.next())
    }

    /// Returns the HTTP status, headers and complete body of a non-gRPC response.
    pub fn http_response(self) -> (u16, HeaderMap, Vec<u8>) {
        let PartialResponse::Head(response) = self.incoming else {
            panic!("the head was read already")
        };
        wait(&self.runtime, "the response", async {
            let (head, mut body) = response.await.unwrap().into_parts();
            let mut body_bytes = Vec::new();
            while let Some(chunk) = body.data().await {
                let chunk = chunk.unwrap();
                body_bytes.extend_from_slice(&chunk);
                body.flow_control().release_capacity(chunk.len()).unwrap();
            }
            (head.status.as_u16(), head.headers, body_bytes)
        })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(status) = &self.ended {
                return if status.code == Some(0) { Ok(None) } else { Err(status.clone()) };
            }
            if let Some(message) = take_message(&mut self.buffer) {
                return Ok(Some(message));
            }
            if let Err(status) = self.read().await {
                // A reset may come at any time.
                let is_whole = self.buffer.is_empty() || status.code.is_none();
                assert!(is_whole, "the end came inside a message: {status:?}");
                self.ended = Some(status);
            }
        }
    }

    /// Reads the next chunk; the end of the call is an error.
    async fn read(&mut self) -> Result<(), Status> {
        match &mut self.incoming {
            PartialResponse::Head(response) => {
                let (head, body) =
                    response.await.map_err(|error| Status::lost(&error))?.into_parts();
                let http = head.status.as_u16();
                self.incoming = PartialResponse::Body(http, body);
                if head.headers.contains_key("grpc-status") {
                    return Err(Status::of(http, &head.headers));
                }
            }
            PartialResponse::Body(http, body) => {
                let Some(chunk) = body.data().await else {
                    let trailers = body.trailers().await.map_err(|error| Status::lost(&error))?;
                    return Err(Status::of(*http, &trailers.unwrap_or_default()));
                };
                let chunk = chunk.map_err(|error| Status::lost(&error))?;
                self.buffer.extend_from_slice(&chunk);
                _ = body.flow_control().release_capacity(chunk.len());
            }
        }
        Ok(())
    }
}

/// Encodes a message in a gRPC frame.
pub fn framed<M: Message>(message: &M) -> Bytes {
    frame(0, &message.encode_to_vec())
}

/// Wraps arbitrary bytes in a gRPC frame.
pub fn frame(compressed: u8, bytes: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(compressed);
    out.put_u32(u32::try_from(bytes.len()).unwrap());
    out.put_slice(bytes);
    out.freeze()
}

fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let head: [u8; 5] = buffer.get(..5)?.try_into().unwrap();
    let len = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
    if buffer.len() < 5 + len {
        return None;
    }
    assert_eq!(head[0], 0, "a compressed message");
    buffer.advance(5);
    Some(buffer.split_to(len).freeze())
}
