//! A small HTTP/1.1 client for requests to other members and to discovery servers.
//!
//! Each request uses a new connection. The client enforces a connect timeout (including the TLS
//! handshake), an overall request timeout and a response size limit.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_common::http1::{Connection, upgraded_stream};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, Response, Uri, body::Body, header};
use tokio::{net::TcpStream, time::timeout};

use crate::tls::{Destination, Dialer, MaybeTlsStream, PeerAddress};

/// The reason why a request failed. The first field identifies the URL or server.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The URL has an unsupported scheme or no host.
    #[error("{0}: not an http:// or https:// URL")]
    Url(String),
    /// The request cannot be built.
    #[error("cannot build the request: {0}")]
    Request(#[from] hyper::http::Error),
    /// The connection or the TLS handshake failed.
    #[error("cannot connect to {0}: {1}")]
    Connect(String, std::io::Error),
    /// `total_timeout` has elapsed.
    #[error("request to {0} timed out")]
    Timeout(String),
    /// The connection was lost, or the response is not HTTP.
    #[error("request to {0} failed: {1}")]
    Http(String, hyper::Error),
    /// The response body is too large or incomplete.
    #[error("cannot read the response from {0}: {1}")]
    Body(String, Box<dyn std::error::Error + Send + Sync>),
}

/// An HTTP client.
#[derive(Clone, Debug)]
pub struct Client {
    /// The connect timeout, including the TLS handshake.
    pub connect_timeout: Duration,
    /// The timeout for the whole request, from connecting to the end of the response.
    pub total_timeout: Duration,
    /// The maximum size of a response body.
    pub body_bytes_max: usize,
    /// `host:port` of the HTTP proxy for all requests.
    pub proxy: Option<String>,
    /// Opens the connections.
    pub dialer: Arc<Dialer>,
}

impl Client {
    /// Creates a client that trusts the system CAs, uses no proxy and accepts responses of up to 4
    /// MiB.
    pub fn new(connect_timeout: Duration, total_timeout: Duration) -> Client {
        let dialer = Dialer::with_system_roots();
        Client { connect_timeout, total_timeout, body_bytes_max: 4 << 20, proxy: None, dialer }
    }

    /// Sends a `GET` request.
    pub async fn get(&self, url: &str) -> Result<Response<Bytes>, ClientError> {
        self.send(Request::get(url).body(Full::<Bytes>::default())?).await
    }

    /// Sends a `GET` request for `path` to a member's peer URL, which may be a Unix socket.
    pub async fn get_from_peer(
        &self,
        url: &str,
        path: &str,
    ) -> Result<Response<Bytes>, ClientError> {
        self.send(peer_request(url, path)?.body(Full::<Bytes>::default())?).await
    }

    /// Sends a `POST` request with a JSON body, like [`Client::get_from_peer`].
    pub async fn post_to_peer(
        &self,
        url: &str,
        path: &str,
        json: Vec<u8>,
    ) -> Result<Response<Bytes>, ClientError> {
        let request = peer_request(url, path)?.method(Method::POST);
        let request = request.header(header::CONTENT_TYPE, "application/json");
        self.send(request.body(Full::new(Bytes::from(json)))?).await
    }

    /// Sends a request with a text body.
    pub async fn send_text(
        &self,
        method: Method,
        url: &str,
        content_type: &str,
        body: String,
    ) -> Result<Response<Bytes>, ClientError> {
        let request = Request::builder().method(method).uri(url);
        let request = request.header(header::CONTENT_TYPE, content_type);
        self.send(request.body(Full::new(Bytes::from(body)))?).await
    }

    /// Sends a request and reads the whole response. The URI must have a scheme and a host. A
    /// [`PeerAddress`] extension overrides the address in the URI.
    pub async fn send<B>(&self, request: Request<B>) -> Result<Response<Bytes>, ClientError>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let server = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let result = timeout(self.total_timeout, self.exchange(request)).await;
        result.unwrap_or(Err(ClientError::Timeout(server)))
    }

    /// Connects to a member's address, or to `destination`, through the proxy if there is one.
    async fn connect(
        &self,
        destination: &Destination,
        peer: Option<PeerAddress>,
    ) -> io::Result<MaybeTlsStream> {
        if let Some(peer) = peer {
            return self.dialer.dial_peer(&peer).await;
        }
        let Some(proxy) = &self.proxy else { return self.dialer.dial(destination).await };
        let mut tcp = TcpStream::connect(proxy).await?;
        tcp.set_nodelay(true)?;
        if destination.is_secure {
            tcp = open_tunnel(tcp, destination).await?;
        }
        self.dialer.handshake(destination, tcp).await
    }

    async fn exchange<B>(&self, mut request: Request<B>) -> Result<Response<Bytes>, ClientError>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let uri = request.uri().clone();
        let destination =
            Destination::from_uri(&uri).ok_or_else(|| ClientError::Url(uri.to_string()))?;
        let server = uri.authority().map(ToString::to_string).unwrap_or_default();
        let connected_to = || self.proxy.clone().unwrap_or_else(|| server.clone());
        let peer = request.extensions_mut().remove::<PeerAddress>();
        let stream = timeout(self.connect_timeout, self.connect(&destination, peer))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|error| ClientError::Connect(connected_to(), error))?;
        let http_error = |error| ClientError::Http(server.clone(), error);
        let mut connection = Connection::open(stream).await.map_err(http_error)?;
        if self.proxy.is_none() || destination.is_secure {
            // An origin server gets only the path; a forwarding HTTP proxy needs the absolute URI.
            let path = uri.path_and_query().map_or("/", |path| path.as_str());
            *request.uri_mut() = path.parse::<Uri>().map_err(hyper::http::Error::from)?;
        }
        let host = header::HeaderValue::from_str(&server).map_err(hyper::http::Error::from)?;
        request.headers_mut().insert(header::HOST, host);
        let response = connection.send(request).await.map_err(http_error)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, self.body_bytes_max).collect().await;
        let body = body.map_err(|error| ClientError::Body(server.clone(), error))?.to_bytes();
        Ok(Response::from_parts(head, body))
    }
}

/// Starts a `GET` request for `path` at a member's peer URL.
fn peer_request(url: &str, path: &str) -> Result<hyper::http::request::Builder, ClientError> {
    let text = format!("{url}{path}");
    if text.parse::<Uri>().is_ok_and(|uri| Destination::from_uri(&uri).is_some()) {
        return Ok(Request::get(text));
    }
    let address = PeerAddress::parse(url).ok_or_else(|| ClientError::Url(text))?;
    Ok(Request::get(format!("http://{}{path}", address.host_header())).extension(address))
}

/// Sends `CONNECT` to a proxy and returns the resulting tunnel to `destination`.
async fn open_tunnel(tcp: TcpStream, destination: &Destination) -> io::Result<TcpStream> {
    let host = if destination.host.contains(':') {
        format!("[{}]", destination.host)
    } else {
        destination.host.clone()
    };
    let target = format!("{host}:{}", destination.port);
    let request = Request::connect(&target).header(header::HOST, &target);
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
