//! One HTTP/2 connection to an endpoint.
//!
//! The kernel accepts connections for a paused process, and TLS 1.3 reports a rejected client
//! certificate only after the handshake. A connection therefore counts as established once the
//! server's first HTTP/2 frame has arrived. No request is sent before that, so even a write can
//! safely move on to another endpoint.

use std::{
    error::Error,
    future::{Future, Ready, ready},
    io,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use callboard_common::{
    dial::is_dial_timeout,
    tls::{Dialer, MaybeTlsStream, PeerAddress},
};
use http::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
    time::timeout,
};
use tonic::{
    body::Body,
    transport::{Channel, Endpoint},
};
use tower_service::Service;

use super::connect_error::ConnectError;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// The minimum keepalive interval, as in the Go client. etcd closes connections that ping more
/// often.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// How connections are opened and monitored.
#[derive(Clone)]
pub(super) struct ConnectOptions {
    pub dialer: Arc<Dialer>,
    /// The limit of [`Dialer::dial`].
    pub dial_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// The start of the `User-Agent` header.
    pub agent: String,
}

/// An established connection. It never reconnects by itself.
#[derive(Clone)]
pub(super) struct Connection {
    channel: Channel,
    socket: Weak<()>,
}

/// A response that did not come from a gRPC server, such as a proxy's error page.
#[derive(Debug, thiserror::Error)]
#[error("unexpected HTTP status {0}")]
pub(super) struct NotGrpc(pub StatusCode);

impl Connection {
    /// Connects, and waits up to `preface_timeout` for the server's first frame.
    pub async fn open(
        address: &PeerAddress,
        options: &ConnectOptions,
        preface_timeout: Duration,
    ) -> Result<Connection, ConnectError> {
        let stream = match options.dialer.dial(address, options.dial_timeout).await {
            Err(error) if is_dial_timeout(&error) => {
                return Err(ConnectError::DialTimeout(options.dial_timeout));
            }
            result => result?,
        };
        // The origin only appears in requests.
        let scheme = if stream.is_secure() { "https" } else { "http" };
        let origin = format!("{scheme}://{}", address.host_header());
        let (sender, preface) = oneshot::channel();
        let socket = Socket { stream, preface: Some(sender), alive: Arc::new(()) };
        let alive = Arc::downgrade(&socket.alive);
        let failed = |error| ConnectError::Network(io::Error::other(error));
        let channel = Endpoint::from_shared(origin)
            .and_then(|endpoint| endpoint.user_agent(options.agent.as_str()))
            .map_err(failed)?
            .http2_keep_alive_interval(options.keepalive_time.max(KEEPALIVE_TIME_MIN))
            .keep_alive_timeout(options.keepalive_timeout)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20)
            .connect_with_connector(ConnectOnce(Some(socket)))
            .await
            .map_err(failed)?;
        match timeout(preface_timeout, preface).await {
            Ok(Ok(result)) => result.map(|()| Connection { channel, socket: alive }),
            Ok(Err(_)) => Err(ConnectError::Closed),
            Err(_) => Err(ConnectError::Unresponsive),
        }
    }

    /// Whether the socket has been closed.
    pub fn is_closed(&self) -> bool {
        self.socket.strong_count() == 0
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.channel.poll_ready(context).map_err(BoxError::from)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.channel.call(request);
        Box::pin(async move {
            let response = response.await?;
            if response.status() != StatusCode::OK
                && !response.headers().contains_key("grpc-status")
            {
                return Err(NotGrpc(response.status()).into());
            }
            Ok(response)
        })
    }
}

/// Hands tonic a connected socket. When tonic tries to reconnect, the request fails with a
/// [`tonic::ConnectError`] without having been sent.
struct ConnectOnce(Option<Socket>);

impl Service<Uri> for ConnectOnce {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = Ready<io::Result<TokioIo<Socket>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let socket = self.0.take().map(TokioIo::new);
        ready(socket.ok_or_else(|| io::Error::other("connection closed")))
    }
}

/// A stream that reports the outcome of its first read.
struct Socket {
    stream: MaybeTlsStream,
    preface: Option<oneshot::Sender<Result<(), ConnectError>>>,
    /// Lets the connection notice that the socket has been dropped.
    alive: Arc<()>,
}

impl Socket {
    /// Ignores a write error before the first read, which has the real cause, such as a TLS alert.
    fn defer_error<T>(&self, result: io::Result<T>, success: T) -> Poll<io::Result<T>> {
        Poll::Ready(if result.is_err() && self.preface.is_some() { Ok(success) } else { result })
    }
}

/// Checks that the first bytes from a server can be the beginning of a SETTINGS frame.
fn check_preface(bytes: &[u8]) -> Result<(), ConnectError> {
    const TLS_ALERT: u8 = 21;
    const SETTINGS: u8 = 4;
    let mentions = |text: &[u8]| bytes.windows(text.len()).any(|window| window == text);
    match bytes {
        [] => Err(ConnectError::Closed),
        [TLS_ALERT, 3, ..] => Err(ConnectError::ServerExpectsTls),
        [0, _, _, SETTINGS, ..] | [0] | [0, _] | [0, _, _] => Ok(()),
        // Go and nginx explain this in an HTTP/1 response.
        _ if mentions(b"HTTPS") => Err(ConnectError::ServerExpectsTls),
        _ => Err(ConnectError::NotHttp2),
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let Some(preface) = self.preface.take() else { return Poll::Ready(result) };
        let result = result.map_err(ConnectError::from);
        let result = result.and_then(|()| check_preface(&buffer.filled()[start..]));
        if result.is_err() {
            buffer.set_filled(start);
        }
        _ = preface.send(result);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.defer_error(result, bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        self.defer_error(result, slices.iter().map(|slice| slice.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_flush(context));
        self.defer_error(result, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
