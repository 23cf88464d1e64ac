//! An HTTP/1.1 client that reuses connections and reads whole responses.

use std::{cell::RefCell, io, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use tokio::time::timeout;

use super::Connection;
use crate::tls::{Dialer, PeerAddress};

/// A client that keeps one idle connection per server for reuse.
pub struct HttpClient {
    dialer: Arc<Dialer>,
    /// The connect timeout, including the TLS handshake.
    connect_timeout: Duration,
    idle: RefCell<Vec<(PeerAddress, Connection<Full<Bytes>>)>>,
}

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The endpoint or the path is invalid.
    #[error("{0:?} is not a URL or host:port")]
    Url(String),
    /// The connection or the TLS handshake failed or timed out.
    #[error("{0}")]
    Connect(io::Error),
    /// The response did not begin in time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The connection was lost, or the response is not HTTP.
    #[error("{}", std::error::Error::source(.0).map_or(.0.to_string(), ToString::to_string))]
    Exchange(hyper::Error),
}

impl HttpClient {
    /// Creates a client that has no connections yet.
    pub fn new(dialer: Arc<Dialer>, connect_timeout: Duration) -> HttpClient {
        HttpClient { dialer, connect_timeout, idle: RefCell::default() }
    }

    /// Sends a `GET` request for `path`. The response may have any status. The caller sets the
    /// timeout.
    pub async fn get(
        &self,
        server: &PeerAddress,
        path: &str,
    ) -> Result<Response<Bytes>, HttpError> {
        let request = Request::get(path).body(Full::default());
        let request = request.map_err(|_| HttpError::Url(path.to_owned()))?;
        self.send(server, request, None).await
    }

    /// Sends a request and reads the whole response. The URI consists of only the path and query.
    /// `head_timeout` limits the time until the response begins, including connecting.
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
        let (connection, response) = match head_timeout {
            None => begun.await?,
            Some(limit) => timeout(limit, begun).await.unwrap_or(Err(HttpError::Timeout(limit)))?,
        };
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(HttpError::Exchange)?.to_bytes();
        self.idle.borrow_mut().push((server.clone(), connection));
        Ok(Response::from_parts(head, body))
    }

    /// Sends a request. Returns the response, with its body unread, and its connection.
    async fn begin(
        &self,
        server: &PeerAddress,
        mut request: Request<Full<Bytes>>,
    ) -> Result<(Connection<Full<Bytes>>, Response<Incoming>), HttpError> {
        if let Some(mut connection) = self.take_idle(server)
            && connection.ready().await.is_ok()
        {
            // The server may close an idle connection at any time. Retry on a new connection,
            // unless the server may already have executed the request.
            let copy = (request.method() == Method::GET).then(|| request.clone());
            match connection.try_send(request).await {
                Ok(response) => return Ok((connection, response)),
                Err(mut error) => match error.take_message().or(copy) {
                    Some(unsent) => request = unsent,
                    None => return Err(HttpError::Exchange(error.into_error())),
                },
            }
        }
        let mut connection = self.connect(server).await?;
        let response = connection.send(request).await.map_err(HttpError::Exchange)?;
        Ok((connection, response))
    }

    fn take_idle(&self, server: &PeerAddress) -> Option<Connection<Full<Bytes>>> {
        let mut idle = self.idle.borrow_mut();
        let index = idle.iter().position(|(address, _)| address == server)?;
        Some(idle.swap_remove(index).1)
    }

    async fn connect(&self, server: &PeerAddress) -> Result<Connection<Full<Bytes>>, HttpError> {
        let stream = timeout(self.connect_timeout, self.dialer.dial_peer(server)).await;
        let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(HttpError::Connect)?;
        Connection::open(stream).await.map_err(HttpError::Exchange)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;
    use crate::tls::TlsConfig;

    #[tokio::test]
    async fn an_idle_connection_that_the_server_closed_is_replaced() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = PeerAddress::parse(&url).unwrap();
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
            let response = client.get(&server, "/health").await.unwrap();
            assert_eq!(response.into_body(), connection);
        }
    }
}
