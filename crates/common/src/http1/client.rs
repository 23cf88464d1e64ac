//! An HTTP/1.1 client that reads whole responses.

use std::{cell::RefCell, fmt, io, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use tokio::{net::TcpStream, time::timeout};

use super::{Connection, upgraded_stream};
use crate::{
    dial::{connect, within},
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    tls::{Dialer, MaybeTlsStream, PeerAddress},
};

/// The maximum size of a response body in [`HttpClient::fetch`].
const FETCH_BYTES_MAX: usize = 4 << 20;

/// A client that keeps one idle connection per server for reuse.
pub struct HttpClient {
    dialer: Arc<Dialer>,
    /// The limit of [`Dialer::dial`].
    connect_timeout: Duration,
    /// `host:port` of the HTTP proxy for all requests.
    proxy: Option<String>,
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
    /// The response body exceeds this many bytes.
    #[error("the response exceeds {0} bytes")]
    TooLarge(usize),
}

impl From<HttpError> for EndpointFailure {
    fn from(error: HttpError) -> EndpointFailure {
        let kind = match &error {
            HttpError::Connect(cause) => EndpointFailureKind::of_io(cause),
            HttpError::Timeout(_) => EndpointFailureKind::NoResponse,
            HttpError::Exchange(cause) => std::error::Error::source(cause)
                .and_then(|cause| cause.downcast_ref())
                .map_or(EndpointFailureKind::Other, EndpointFailureKind::of_io),
            HttpError::Url(_) | HttpError::TooLarge(_) => EndpointFailureKind::Other,
        };
        kind.with_message(error)
    }
}

/// An error of [`HttpClient::fetch`], whose message names the server.
#[derive(Debug, thiserror::Error)]
pub struct FetchError {
    server: String,
    pub cause: HttpError,
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FetchError { server, cause } = self;
        match cause {
            HttpError::Url(_) => write!(f, "{server}: not an http:// or https:// URL"),
            HttpError::Connect(_) => write!(f, "cannot connect to {server}: {cause}"),
            HttpError::Timeout(_) => write!(f, "request to {server} timed out"),
            // The source includes the TLS alert, if one closed the connection.
            HttpError::Exchange(error) if std::error::Error::source(error).is_some() => {
                write!(f, "request to {server} failed: {error}: {cause}")
            }
            HttpError::Exchange(_) => write!(f, "request to {server} failed: {cause}"),
            HttpError::TooLarge(_) => write!(f, "cannot read the response from {server}: {cause}"),
        }
    }
}

/// The method and content of a request that has a body.
#[derive(Clone, Debug)]
pub struct Upload {
    /// `PUT` or `POST`.
    pub method: Method,
    /// The media type of `body`.
    pub content_type: &'static str,
    pub body: Bytes,
}

impl HttpClient {
    /// Creates a client that has no connections yet.
    pub fn new(dialer: Arc<Dialer>, connect_timeout: Duration) -> HttpClient {
        HttpClient { dialer, connect_timeout, proxy: None, idle: RefCell::default() }
    }

    /// Makes [`Self::fetch`] use the HTTP proxy at `host:port`.
    #[must_use]
    pub fn with_proxy(self, proxy: Option<String>) -> HttpClient {
        HttpClient { proxy, ..self }
    }

    /// Requests `path` under `url`, which may be a Unix socket, on a new connection. The method is
    /// `GET` unless there is an `upload`. `limit` covers the whole request, including connecting.
    pub async fn fetch(
        &self,
        url: &str,
        path: &str,
        upload: Option<Upload>,
        limit: Duration,
    ) -> Result<Response<Bytes>, FetchError> {
        self.fetch_with_headers(url, path, upload, HeaderMap::new(), limit).await
    }

    /// Like [`Self::fetch`], with additional request headers.
    pub async fn fetch_with_headers(
        &self,
        url: &str,
        path: &str,
        upload: Option<Upload>,
        headers: HeaderMap,
        limit: Duration,
    ) -> Result<Response<Bytes>, FetchError> {
        let Some((address, host, mut request)) = self.request_for(url, path, upload) else {
            let url = format!("{url}{path}");
            return Err(FetchError { server: url.clone(), cause: HttpError::Url(url) });
        };
        request.headers_mut().extend(headers);
        let exchange = async {
            let mut connection = self.connect(&address).await?;
            let response = connection.send(request).await.map_err(HttpError::Exchange)?;
            read_body(response, FETCH_BYTES_MAX).await
        };
        let result = timeout(limit, exchange).await.unwrap_or(Err(HttpError::Timeout(limit)));
        result.map_err(|cause| {
            let proxy = self.proxy.clone().filter(|_| matches!(cause, HttpError::Connect(_)));
            FetchError { server: proxy.unwrap_or(host), cause }
        })
    }

    /// Returns the server's address and name with the request, or `None` if the URL is invalid.
    fn request_for(
        &self,
        url: &str,
        path: &str,
        upload: Option<Upload>,
    ) -> Option<(PeerAddress, String, Request<Full<Bytes>>)> {
        let address = PeerAddress::parse(url)?;
        let (host, target) = if let PeerAddress::Tcp(destination) = &address {
            let uri: Uri = format!("{url}{path}").parse().ok()?;
            // An origin server gets only the path; a forwarding proxy needs the absolute URI.
            let target = match self.proxy {
                Some(_) if !destination.is_secure => uri.to_string(),
                _ => uri.path_and_query().map_or("/".to_owned(), ToString::to_string),
            };
            (
                if uri.port().is_some() { address.host_header() } else { uri.host()?.to_owned() },
                target,
            )
        } else {
            (address.host_header(), path.to_owned())
        };
        let request = Request::get(target).header(header::HOST, &host);
        let request = match upload {
            None => request.body(Full::default()),
            Some(Upload { method, content_type, body }) => {
                request.method(method).header(header::CONTENT_TYPE, content_type).body(body.into())
            }
        };
        Some((address, host, request.ok()?))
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
        let response = read_body(response, usize::MAX).await?;
        self.idle.borrow_mut().push((server.clone(), connection));
        Ok(response)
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
        let stream = self.dial(server).await.map_err(HttpError::Connect)?;
        Connection::open(stream).await.map_err(HttpError::Exchange)
    }

    async fn dial(&self, server: &PeerAddress) -> io::Result<MaybeTlsStream> {
        let (Some(proxy), PeerAddress::Tcp(destination)) = (&self.proxy, server) else {
            return self.dialer.dial(server, self.connect_timeout).await;
        };
        let proxy = PeerAddress::parse(&format!("http://{proxy}")).and_then(PeerAddress::into_tcp);
        let proxy = proxy.ok_or(io::ErrorKind::InvalidInput)?;
        let mut tcp = connect(&proxy, self.connect_timeout, None).await?;
        within(self.connect_timeout, async {
            if destination.is_secure {
                tcp = open_tunnel(tcp, &server.host_header()).await?;
            }
            self.dialer.handshake(destination, tcp).await
        })
        .await
    }
}

async fn read_body(
    response: Response<Incoming>,
    bytes_max: usize,
) -> Result<Response<Bytes>, HttpError> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.map_err(|error| {
        error.downcast().map_or(HttpError::TooLarge(bytes_max), |error| HttpError::Exchange(*error))
    })?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// Sends `CONNECT` to a proxy and returns the resulting tunnel to `target`, a `host:port`.
async fn open_tunnel(tcp: TcpStream, target: &str) -> io::Result<TcpStream> {
    let request = Request::connect(target).header(header::HOST, target);
    let request = request.body(Full::<Bytes>::default()).map_err(io::Error::other)?;
    let mut connection = Connection::open(tcp).await.map_err(io::Error::other)?;
    let response = connection.send(request).await.map_err(io::Error::other)?;
    if !response.status().is_success() {
        return Err(io::Error::other(format!(
            "the proxy responded to CONNECT with {}",
            response.status()
        )));
    }
    let (tcp, read_ahead) = upgraded_stream(response).await?;
    if !read_ahead.is_empty() {
        // In TLS the client sends first, so these bytes are not from the server.
        return Err(io::Error::other(
            "the proxy sent unexpected data after its response to CONNECT",
        ));
    }
    Ok(tcp)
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
            for connection in 1..=9 {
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
