//! Sends a request to one endpoint over pooled connections.
//!
//! Errors indicate whether the endpoint may have received the request, so that callers never send a
//! write twice.

use std::{
    fmt,
    future::Future,
    io,
    os::fd::AsFd as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use callboard_common::http1::Connection;
use http_body_util::Full;
use hyper::{
    Method, Request, Uri,
    body::{Body, Incoming},
    client::conn::http1,
    header::{HOST, HeaderMap, HeaderValue},
    http::response,
};
use tokio::time::Sleep;

use super::{Proxy, director::Endpoint, pool::UpstreamConnection, waiting};
use crate::{
    config,
    memory::{
        MemoryStatus,
        paced_reader::{PacedReader, connect, narrow_receive_buffer},
    },
    tls::Dialer,
};

/// Idle time before the kernel sends TCP keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// How long the TLS handshake with an endpoint may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A fully buffered request, which can be sent more than once.
#[derive(Clone, Debug)]
pub struct UpstreamRequest {
    pub method: Method,
    /// Path and query.
    pub target: Uri,
    /// The headers, excluding hop-by-hop headers.
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl UpstreamRequest {
    /// Whether it is safe to execute the request twice.
    pub fn is_repeatable(&self) -> bool {
        self.method == Method::GET || self.method == Method::HEAD || self.method == Method::OPTIONS
    }

    fn is_watch(&self) -> bool {
        let accept = self.headers.get("accept").and_then(|value| value.to_str().ok());
        waiting::is_watch(self.method.as_str(), self.target.path(), self.target.query(), accept)
    }

    /// Builds the HTTP request for an endpoint.
    fn for_endpoint(&self, endpoint: &Endpoint) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = self.headers.clone();
        if let Ok(host) = HeaderValue::from_str(endpoint.authority()) {
            request.headers_mut().insert(HOST, host);
        }
        request
    }
}

/// Why an endpoint did not respond.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    /// The endpoint did not receive the request.
    #[error("cannot connect: {0}")]
    NotSent(io::Error),
    /// The endpoint may have received the request.
    #[error("no response: {0}")]
    NoResponse(String),
}

/// A response whose head has arrived.
#[derive(Debug)]
pub struct UpstreamResponse {
    /// Status and headers.
    pub head: response::Parts,
    /// The body, which may still be arriving.
    pub body: UpstreamBody,
}

/// Sends a request to an endpoint, over an idle connection or a new one.
pub async fn send(
    endpoint: &Arc<Endpoint>,
    request: &UpstreamRequest,
    proxy: &Proxy,
    dialer: &Dialer,
) -> Result<UpstreamResponse, UpstreamError> {
    let (settings, is_watch) = (&proxy.settings, request.is_watch());
    let mut message = request.for_endpoint(endpoint);
    // The endpoint may have closed an idle connection. This is usually detected before anything is
    // sent, in which case the message is handed back and retried on the next connection.
    while let Some(connection) = endpoint.pool.take(is_watch) {
        match exchange(connection, message, endpoint, settings).await {
            Ok(response) => return Ok(response),
            Err((_, Some(unsent))) => message = unsent,
            Err((_, None)) if request.is_repeatable() => {
                message = request.for_endpoint(endpoint);
                break;
            }
            Err((error, None)) => return Err(error),
        }
    }
    let connection = dial(endpoint, settings, dialer, &proxy.memory, is_watch)
        .await
        .map_err(UpstreamError::NotSent)?;
    let result = exchange(connection, message, endpoint, settings).await;
    result.map_err(|(error, unsent)| match (error, unsent) {
        (UpstreamError::NoResponse(why), Some(_)) => UpstreamError::NotSent(io::Error::other(why)),
        (error, _) => error,
    })
}

/// Waits up to `limit` for `future`. Zero means no limit. Returns `None` on timeout.
async fn within<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    if limit.is_zero() {
        return Some(future.await);
    }
    tokio::time::timeout(limit, future).await.ok()
}

/// Opens a connection to an endpoint.
async fn dial(
    endpoint: &Endpoint,
    settings: &config::Config,
    dialer: &Dialer,
    memory: &Arc<MemoryStatus>,
    is_watch: bool,
) -> io::Result<UpstreamConnection> {
    let timed_out = || io::Error::from(io::ErrorKind::TimedOut);
    let receive_buffer = narrow_receive_buffer(memory).filter(|_| is_watch);
    let connecting = connect(endpoint.url.address(), receive_buffer);
    let tcp = within(settings.proxy_dial_timeout, connecting).await.ok_or_else(timed_out)??;
    tcp.set_nodelay(true)?;
    rustix::net::sockopt::set_socket_keepalive(&tcp, true)?;
    rustix::net::sockopt::set_tcp_keepidle(&tcp, KEEPALIVE)?;
    callboard_common::platform::set_write_timeout(tcp.as_fd(), settings.proxy_write_timeout)?;
    let destination = endpoint.destination();
    let handshake = dialer.handshake(&destination, tcp);
    let io =
        tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| timed_out())??;
    let (reader, writer) = tokio::io::split(io);
    let io = tokio::io::join(PacedReader::new(reader, memory), writer);
    let mut builder = http1::Builder::new();
    builder.title_case_headers(true);
    let http = Connection::open_with(&builder, io).await.map_err(io::Error::other)?;
    Ok(UpstreamConnection { http, is_narrow: receive_buffer.is_some() })
}

/// Sends a request and waits for the response head. If nothing was sent, the error contains the
/// request.
#[expect(clippy::result_large_err, reason = "the error holds the request")]
async fn exchange(
    mut connection: UpstreamConnection,
    request: Request<Full<Bytes>>,
    endpoint: &Arc<Endpoint>,
    settings: &config::Config,
) -> Result<UpstreamResponse, (UpstreamError, Option<Request<Full<Bytes>>>)> {
    let sending = connection.http.try_send(request);
    let Some(result) = within(settings.proxy_read_timeout, sending).await else {
        return Err((UpstreamError::NoResponse("i/o timeout".to_owned()), None));
    };
    let response = result.map_err(|mut error| {
        let unsent = error.take_message();
        (UpstreamError::NoResponse(error.into_error().to_string()), unsent)
    })?;
    let (head, incoming) = response.into_parts();
    let mut body = UpstreamBody {
        incoming,
        connection: Some(connection),
        endpoint: Arc::clone(endpoint),
        read_timeout: settings.proxy_read_timeout,
        timeout: None,
    };
    if body.incoming.is_end_stream() {
        body.return_connection();
    }
    Ok(UpstreamResponse { head, body })
}

/// A response body was truncated. The client connection is then aborted so that the body does not
/// appear complete.
#[derive(Debug, thiserror::Error)]
#[error("the endpoint's response is incomplete: {0}")]
pub struct BodyInterrupted(pub String);

/// A response body. Once it is fully read, the connection returns to the pool. If it is dropped
/// earlier, the connection is closed so that the endpoint stops sending.
pub struct UpstreamBody {
    incoming: Incoming,
    connection: Option<UpstreamConnection>,
    endpoint: Arc<Endpoint>,
    /// Maximum time between two chunks. Zero means no limit.
    read_timeout: Duration,
    /// The timer for the next chunk, set while waiting for one.
    timeout: Option<Pin<Box<Sleep>>>,
}

impl fmt::Debug for UpstreamBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpstreamBody").field("from", &self.endpoint.url).finish_non_exhaustive()
    }
}

impl UpstreamBody {
    fn return_connection(&mut self) {
        let Some(mut connection) = self.connection.take() else { return };
        let endpoint = Arc::clone(&self.endpoint);
        tokio::spawn(async move {
            if connection.http.ready().await.is_ok() {
                endpoint.pool.put(connection);
            }
        });
    }

    /// Returns the next chunk, or `None` at the end of the body.
    pub fn poll_chunk(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, BodyInterrupted>>> {
        loop {
            match Pin::new(&mut self.incoming).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    self.timeout = None;
                    // Trailers are not forwarded.
                    if let Ok(chunk) = frame.into_data() {
                        return Poll::Ready(Some(Ok(chunk)));
                    }
                }
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(BodyInterrupted(error.to_string()))));
                }
                Poll::Ready(None) => {
                    self.return_connection();
                    return Poll::Ready(None);
                }
                Poll::Pending if self.read_timeout.is_zero() => return Poll::Pending,
                Poll::Pending => {
                    let read_timeout = self.read_timeout;
                    return self
                        .timeout
                        .get_or_insert_with(|| Box::pin(tokio::time::sleep(read_timeout)))
                        .as_mut()
                        .poll(cx)
                        .map(|()| Some(Err(BodyInterrupted("i/o timeout".to_owned()))));
                }
            }
        }
    }

    /// Reads the whole body. Fails if it is longer than `limit` bytes.
    pub async fn read_all(mut self, limit: usize) -> Result<Bytes, BodyInterrupted> {
        let mut bytes = Vec::new();
        while let Some(chunk) = std::future::poll_fn(|cx| self.poll_chunk(cx)).await {
            let chunk = chunk?;
            if bytes.len() + chunk.len() > limit {
                return Err(BodyInterrupted(format!("longer than {limit} bytes")));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }
}
