//! A gRPC load generator built on the `h2` crate. It runs on one tokio thread and uses about as
//! much CPU time per call as the server, so on two cores it can be the bottleneck. Compare the
//! servers' CPU time rather than their throughput.

use std::net::SocketAddr;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{Builder, SendRequest},
};
use http::{HeaderMap, Method, Request, Response, header::CONTENT_TYPE};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::spawn_local,
};

/// A flow control window large enough that no response fills it.
const WINDOW_BYTES: u32 = 64 << 20;
/// The size of the message prefix: the compression flag and the length.
const HEAD_BYTES: usize = 5;

/// A connection that multiplexes any number of concurrent calls.
#[derive(Clone)]
pub struct Channel(SendRequest<Bytes>);

impl Channel {
    /// Connects to `address` without TLS.
    pub async fn open(address: SocketAddr) -> Channel {
        let stream = TcpStream::connect(address).await.expect("a connection");
        stream.set_nodelay(true).expect("a socket option");
        Channel::over(stream).await
    }

    /// Starts HTTP/2 on an open connection.
    pub async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + 'static) -> Channel {
        let mut builder = Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (requests, connection) = builder.handshake(stream).await.expect("HTTP/2");
        spawn_local(async move {
            _ = connection.await; // the calls report its error
        });
        Channel(requests)
    }

    /// Calls a unary RPC.
    pub async fn call<R: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<R, String> {
        let mut call = self.start(path).await?;
        call.send(request, true)?;
        let response = call.receive().await?.ok_or("no response")?;
        match call.receive::<R>().await? {
            None => Ok(response),
            Some(_) => Err("two responses".to_owned()),
        }
    }

    /// Sends a plain HTTP/2 GET request, and waits for the response head.
    pub async fn get(&self, target: &str) -> Result<Response<RecvStream>, h2::Error> {
        let request = Request::get(format!("http://bench{target}")).body(()).expect("a URL");
        let (response, _) = self.0.clone().ready().await?.send_request(request, true)?;
        response.await
    }

    /// Starts an RPC.
    pub async fn start(&self, path: &str) -> Result<Call, String> {
        let request = Request::builder().method(Method::POST).uri(format!("http://bench{path}"));
        let request = request.header(CONTENT_TYPE, "application/grpc").header("te", "trailers");
        let mut requests = self.0.clone().ready().await.map_err(text)?;
        let request = request.body(()).map_err(|error| error.to_string())?;
        let (response, sender) = requests.send_request(request, false).map_err(text)?;
        Ok(Call { sender, response: Some(response), body: None, received: BytesMut::new() })
    }
}

/// An RPC in progress.
pub struct Call {
    sender: SendStream<Bytes>,
    response: Option<h2::client::ResponseFuture>,
    body: Option<RecvStream>,
    received: BytesMut,
}

impl Call {
    pub fn send(&mut self, message: &impl Message, is_last: bool) -> Result<(), String> {
        let len = message.encoded_len();
        let mut frame = BytesMut::with_capacity(HEAD_BYTES + len);
        frame.put_u8(0);
        frame.put_u32(len as u32);
        message.encode(&mut frame).map_err(|error| error.to_string())?;
        self.sender.send_data(frame.freeze(), is_last).map_err(text)
    }

    /// Waits for the next message. Returns `None` when the call has completed successfully.
    pub async fn receive<R: Message + Default>(&mut self) -> Result<Option<R>, String> {
        if let Some(response) = self.response.take() {
            let response = response.await.map_err(text)?;
            if response.headers().contains_key("grpc-status") {
                check_status(response.headers())?;
            }
            self.body = Some(response.into_body());
        }
        let body = self.body.as_mut().ok_or("the call has ended")?;
        loop {
            if let Some(mut head) = self.received.get(1..HEAD_BYTES) {
                let len = head.get_u32() as usize;
                if self.received.len() >= HEAD_BYTES + len {
                    self.received.advance(HEAD_BYTES);
                    let message = self.received.split_to(len).freeze();
                    return R::decode(message).map(Some).map_err(|error| error.to_string());
                }
            }
            let Some(data) = body.data().await else {
                let trailers = body.trailers().await.map_err(text)?;
                return check_status(&trailers.unwrap_or_default()).map(|()| None);
            };
            let data = data.map_err(text)?;
            body.flow_control().release_capacity(data.len()).map_err(text)?;
            self.received.extend_from_slice(&data);
        }
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), String> {
    let value = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    match value("grpc-status").as_deref() {
        Some("0") => Ok(()),
        status => Err(format!("status {status:?}: {}", value("grpc-message").unwrap_or_default())),
    }
}

fn text(error: h2::Error) -> String {
    error.to_string()
}
