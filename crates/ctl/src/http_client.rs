//! An HTTP/1.1 client for the servers' routes that are not gRPC: `/health`, `/metrics`, the v2 API.

use std::{cell::RefCell, io, sync::Arc, time::Duration};

use bytes::Bytes;
use callboard_common::tls::{Dialer, PeerAddress};
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http1::SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use crate::{
    connection::{address_of, is_secure_by_default, tls_config},
    error::RpcError,
    settings::GlobalArgs,
};

/// A client that keeps one connection to each server open for the next request.
pub struct HttpClient {
    dialer: Arc<Dialer>,
    /// How long connecting may take, with the TLS handshake.
    connect_timeout: Duration,
    /// Whether endpoints without a scheme use TLS.
    is_secure_by_default: bool,
    idle: RefCell<Vec<(PeerAddress, SendRequest<Full<Bytes>>)>>,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The endpoint or the path is invalid.
    #[error("{0:?} is not a URL or host:port")]
    Url(String),
    /// The connection or the TLS handshake failed, or took longer than the timeout.
    #[error("{0}")]
    Connect(io::Error),
    /// The response did not begin in time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The connection broke, or the response is not HTTP.
    #[error("{}", std::error::Error::source(.0).map_or(.0.to_string(), ToString::to_string))]
    Exchange(hyper::Error),
}

impl HttpClient {
    /// Creates a client for endpoints whose scheme is known.
    pub fn new(dialer: Arc<Dialer>, connect_timeout: Duration) -> HttpClient {
        let idle = RefCell::default();
        HttpClient { dialer, connect_timeout, is_secure_by_default: false, idle }
    }

    /// Creates a client with the settings of a command. Fails if certificate files are invalid.
    pub fn from_settings(settings: &GlobalArgs) -> Result<HttpClient, RpcError> {
        let dialer = Dialer::new(tls_config(settings), None);
        let dialer = dialer.map_err(|error| RpcError::Settings(error.to_string()))?;
        let is_secure_by_default = is_secure_by_default(settings);
        Ok(HttpClient { is_secure_by_default, ..HttpClient::new(dialer, settings.dial_timeout) })
    }

    /// Gets `path`, like `/metrics`, from an endpoint as the user wrote it. The response may have any status. The caller
    /// sets the timeout.
    pub async fn get(&self, endpoint: &str, path: &str) -> Result<Response<Bytes>, HttpError> {
        let address = address_of(endpoint, self.is_secure_by_default);
        let address = address.ok_or_else(|| HttpError::Url(endpoint.to_owned()))?;
        let request = Request::get(path).body(Full::default());
        let request = request.map_err(|_| HttpError::Url(path.to_owned()))?;
        self.send(&address, request, None).await
    }

    /// Sends a request, whose URI is only the path and the query, and reads the whole response. `head_timeout` is for
    /// the time until the response begins, with connecting.
    pub async fn send(
        &self,
        server: &PeerAddress,
        mut request: Request<Full<Bytes>>,
        head_timeout: Option<Duration>,
    ) -> Result<Response<Bytes>, HttpError> {
        let host = HeaderValue::from_str(&server.host_header());
        let host = host.map_err(|_| HttpError::Url(server.host_header()))?;
        request.headers_mut().insert(header::HOST, host);
        let begun = self.begin(server, request);
        let (sender, response) = match head_timeout {
            None => begun.await?,
            Some(limit) => timeout(limit, begun).await.unwrap_or(Err(HttpError::Timeout(limit)))?,
        };
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(HttpError::Exchange)?.to_bytes();
        self.idle.borrow_mut().push((server.clone(), sender));
        Ok(Response::from_parts(head, body))
    }

    /// Sends a request and returns the response, whose body is not read yet, with its connection.
    async fn begin(
        &self,
        server: &PeerAddress,
        mut request: Request<Full<Bytes>>,
    ) -> Result<(SendRequest<Full<Bytes>>, Response<Incoming>), HttpError> {
        if let Some(mut sender) = self.take_idle(server)
            && sender.ready().await.is_ok()
        {
            // The server may close an idle connection at any time. Then another is opened, unless the server may
            // already have done what the request wants.
            let copy = (request.method() == Method::GET).then(|| request.clone());
            match sender.try_send_request(request).await {
                Ok(response) => return Ok((sender, response)),
                Err(mut error) => match error.take_message().or(copy) {
                    Some(unsent) => request = unsent,
                    None => return Err(HttpError::Exchange(error.into_error())),
                },
            }
        }
        let mut sender = self.connect(server).await?;
        let response = sender.send_request(request).await.map_err(HttpError::Exchange)?;
        Ok((sender, response))
    }

    fn take_idle(&self, server: &PeerAddress) -> Option<SendRequest<Full<Bytes>>> {
        let mut idle = self.idle.borrow_mut();
        let index = idle.iter().position(|(address, _)| address == server)?;
        Some(idle.swap_remove(index).1)
    }

    async fn connect(&self, server: &PeerAddress) -> Result<SendRequest<Full<Bytes>>, HttpError> {
        let stream = timeout(self.connect_timeout, self.dialer.dial_peer(server)).await;
        let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let io = TokioIo::new(stream.map_err(HttpError::Connect)?);
        let connected = hyper::client::conn::http1::handshake(io).await;
        let (sender, connection) = connected.map_err(HttpError::Exchange)?;
        tokio::spawn(connection); // ends when the sender is dropped
        Ok(sender)
    }
}

#[cfg(test)]
mod tests {
    use callboard_common::tls::TlsConfig;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn an_idle_connection_that_the_server_closed_is_replaced() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            for connection in 1.. {
                let (mut tcp, _) = listener.accept().await.unwrap();
                for _ in 0..2 {
                    _ = tcp.read(&mut [0; 1024]).await.unwrap();
                    let response =
                        format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{connection}");
                    tcp.write_all(response.as_bytes()).await.unwrap();
                }
            }
        });
        let dialer = Dialer::new(TlsConfig::default(), None).unwrap();
        let client = HttpClient::new(dialer, Duration::from_secs(5));
        for connection in ["1", "1", "2", "2", "3"] {
            let response = client.get(&endpoint, "/health").await.unwrap();
            assert_eq!(response.into_body(), connection);
        }
    }
}
