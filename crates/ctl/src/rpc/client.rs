//! A gRPC cluster client. It sticks to one endpoint and fails over to the next on error.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::{Future, poll_fn},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use callboard_common::tls::{Dialer, FileSetting, MaybeTlsStream, PeerAddress, TlsConfig};
use futures_util::{FutureExt as _, Stream};
use http::{Uri, uri::PathAndQuery};
use hyper_util::rt::TokioIo;
use tokio::time::timeout_at;
use tonic::{
    Code, Request, Status, Streaming,
    client::Grpc,
    metadata::{Ascii, MetadataValue},
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;
use tower_service::Service as _;

use crate::{
    rpc::{
        RpcError,
        api::{
            Rpc, StreamRpc,
            etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
        },
        encoded_call::{BytesCodec, EncodedRequest, EncodedResponse},
        server_error::ServerErrorKind,
        single_frame::SingleFrameChannel,
    },
    settings::GlobalArgs,
};

/// The delay before retrying all endpoints.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The minimum keepalive interval, as in the Go client. etcd closes connections that ping more
/// often.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// A cluster client. Connections are opened lazily.
pub struct Client {
    endpoints: Vec<String>,
    /// The index of the endpoint in use.
    current: Cell<usize>,
    channels: RefCell<HashMap<String, Channel>>,
    dialer: Arc<Dialer>,
    /// Whether endpoints without a scheme use TLS.
    is_secure_by_default: bool,
    credentials: Option<Credentials>,
    token: RefCell<Option<MetadataValue<Ascii>>>,
    dial_timeout: Duration,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
    /// Print each request to standard error.
    debug: bool,
}

/// The name and password of a user.
#[derive(Clone)]
pub struct Credentials {
    /// The name.
    pub name: String,
    /// The password.
    pub password: String,
}

impl Client {
    /// Creates a client for `endpoints`. Fails if certificate files are invalid.
    pub fn new(
        settings: &GlobalArgs,
        endpoints: Vec<String>,
        credentials: Option<Credentials>,
    ) -> Result<Client, RpcError> {
        let tls = tls_config(settings);
        let is_secure_by_default = is_secure_by_default(settings);
        let dialer =
            Dialer::for_http2(tls).map_err(|error| RpcError::Settings(error.to_string()))?;
        Ok(Client {
            endpoints,
            current: Cell::new(0),
            channels: RefCell::default(),
            dialer,
            is_secure_by_default,
            credentials,
            token: RefCell::default(),
            dial_timeout: settings.dial_timeout,
            keepalive_time: settings.keepalive_time,
            keepalive_timeout: settings.keepalive_timeout,
            debug: settings.debug,
        })
    }

    /// Returns a client with the same settings and user for other endpoints.
    #[must_use]
    pub fn with_endpoints(&self, endpoints: Vec<String>) -> Client {
        Client {
            endpoints,
            current: Cell::new(0),
            channels: RefCell::default(),
            dialer: Arc::clone(&self.dialer),
            credentials: self.credentials.clone(),
            token: self.token.clone(),
            ..*self
        }
    }

    /// Returns the name and password of the user.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Returns the endpoints, as the user wrote them.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns the endpoint in use.
    pub fn current_endpoint(&self) -> &str {
        &self.endpoints[self.current.get() % self.endpoints.len()]
    }

    /// Switches to the next endpoint and reauthenticates. Does nothing if `failed` is no longer the
    /// current endpoint.
    pub fn leave(&self, failed: &str) {
        if self.current_endpoint() == failed {
            self.current.set((self.current.get() + 1) % self.endpoints.len());
            self.token.take();
        }
    }

    /// Sends a request and returns the response. Unreachable endpoints are skipped; if none is
    /// left, all are retried until `limit` elapses.
    pub async fn call<R: Rpc>(&self, request: R, limit: Duration) -> Result<R::Response, RpcError> {
        // Boxed to keep these futures out of every command's future.
        self.call_any(&EncodedRequest::new(request), limit).boxed_local().await?.decode()
    }

    async fn call_any(
        &self,
        request: &EncodedRequest,
        limit: Duration,
    ) -> Result<EncodedResponse, RpcError> {
        let deadline = Instant::now() + limit;
        let mut attempts: Vec<(String, String)> = Vec::new();
        for attempt in 1.. {
            let endpoint = self.current_endpoint().to_owned();
            let response = self.call_until(&endpoint, request, deadline, limit).await;
            let cause = match response {
                Err(RpcError::Unreachable { attempts }) => {
                    attempts.into_iter().map(|(_, cause)| cause).next_back().unwrap_or_default()
                }
                Err(RpcError::Rejected { code: Code::Unavailable, message, .. })
                    if request.is_read =>
                {
                    message
                }
                Err(RpcError::Timeout { .. }) => {
                    attempts.push((endpoint, "no response".to_owned()));
                    return Err(RpcError::Timeout { attempts, after: limit });
                }
                response => return response,
            };
            attempts.retain(|(tried, _)| *tried != endpoint);
            attempts.push((endpoint, cause));
            self.current.set((self.current.get() + 1) % self.endpoints.len());
            if attempt % self.endpoints.len() == 0 {
                if Instant::now() + RETRY_DELAY >= deadline {
                    return Err(RpcError::Timeout { attempts, after: limit });
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        unreachable!("the loop has no end")
    }

    /// Sends a request to one endpoint, once.
    pub async fn call_endpoint<R: Rpc>(
        &self,
        endpoint: &str,
        request: R,
        limit: Duration,
    ) -> Result<R::Response, RpcError> {
        let (request, deadline) = (EncodedRequest::new(request), Instant::now() + limit);
        self.call_until(endpoint, &request, deadline, limit).boxed_local().await?.decode()
    }

    async fn call_until(
        &self,
        endpoint: &str,
        request: &EncodedRequest,
        deadline: Instant,
        limit: Duration,
    ) -> Result<EncodedResponse, RpcError> {
        let started = Instant::now();
        let response = timeout_at(deadline.into(), async {
            let response = self.send(endpoint, request).await;
            if !self.is_outdated_token(&response) {
                return response;
            }
            self.token.take();
            self.send(endpoint, request).await
        });
        let response = response.await.unwrap_or_else(|_| {
            let attempts = vec![(endpoint.to_owned(), "no response".to_owned())];
            Err(RpcError::Timeout { attempts, after: limit })
        });
        if self.debug {
            let outcome = response.as_ref().err().map_or("ok".to_owned(), ToString::to_string);
            eprintln!("{endpoint} {} {:?}: {outcome}", request.path, started.elapsed());
        }
        response
    }

    /// Whether the server no longer accepts the token, for example after a restart or a change to
    /// users.
    fn is_outdated_token<T>(&self, response: &Result<T, RpcError>) -> bool {
        let Err(error) = response else { return false };
        let is_rejected =
            error.code() == Some(Code::Unauthenticated) || error.is(ServerErrorKind::OutdatedToken);
        is_rejected && self.token.borrow().is_some()
    }

    async fn send(
        &self,
        endpoint: &str,
        request: &EncodedRequest,
    ) -> Result<EncodedResponse, RpcError> {
        let token = self.token(endpoint).await?;
        self.send_with_token(endpoint, request, token).await
    }

    async fn send_with_token(
        &self,
        endpoint: &str,
        request: &EncodedRequest,
        token: Option<MetadataValue<Ascii>>,
    ) -> Result<EncodedResponse, RpcError> {
        let channel = SingleFrameChannel(self.channel(endpoint).await?);
        let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        let path = PathAndQuery::from_static(request.path);
        match grpc.unary(with_token(request.message.clone(), token), path, BytesCodec).await {
            Ok(response) => Ok(EncodedResponse {
                endpoint: endpoint.to_owned(),
                message: response.into_inner(),
            }),
            Err(status) => Err(match self.failed(endpoint, &status) {
                // The server may have received the request, so it must not be retried.
                RpcError::Unreachable { mut attempts } if !request.is_read => {
                    let (endpoint, cause) = attempts.pop().unwrap_or_default();
                    RpcError::Interrupted { endpoint, cause }
                }
                error => error,
            }),
        }
    }

    /// Opens a response stream on the current endpoint or the next reachable one.
    pub async fn stream<R: StreamRpc>(
        &self,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<Streaming<R::Response>, RpcError> {
        let mut attempts = Vec::new();
        for _ in 0..self.endpoints.len() {
            let endpoint = self.current_endpoint().to_owned();
            match self.channel(&endpoint).await {
                Ok(_) => return self.stream_from(&endpoint, requests).await,
                Err(RpcError::Unreachable { attempts: failed }) => attempts.extend(failed),
                Err(error) => return Err(error),
            }
            self.current.set((self.current.get() + 1) % self.endpoints.len());
        }
        Err(RpcError::Unreachable { attempts })
    }

    /// Opens a stream of responses at one endpoint.
    pub async fn stream_from<R: StreamRpc>(
        &self,
        endpoint: &str,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<Streaming<R::Response>, RpcError> {
        let token = self.token(endpoint).await?;
        let channel = self.channel(endpoint).await?;
        let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        let path = PathAndQuery::from_static(R::PATH);
        let codec = ProstCodec::<R, R::Response>::default();
        let mut request = with_token(requests, token);
        if R::NEEDS_LEADER {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        let response = grpc.streaming(request, path, codec).await;
        response.map(tonic::Response::into_inner).map_err(|status| self.failed(endpoint, &status))
    }

    /// Returns the error for a failed request or stream. If the connection broke, the next request
    /// reconnects.
    pub fn failed(&self, endpoint: &str, status: &Status) -> RpcError {
        // A status generated by the client has a source; one sent by the server does not.
        if let Some(source) = std::error::Error::source(status) {
            self.channels.borrow_mut().remove(endpoint);
            let attempts = vec![(endpoint.to_owned(), innermost(source))];
            return RpcError::Unreachable { attempts };
        }
        let endpoint = endpoint.to_owned();
        RpcError::Rejected { endpoint, code: status.code(), message: status.message().to_owned() }
    }

    /// Returns the user's token, requesting it on the first call.
    async fn token(&self, endpoint: &str) -> Result<Option<MetadataValue<Ascii>>, RpcError> {
        let Some(Credentials { name, password }) = self.credentials.clone() else {
            return Ok(None);
        };
        if let Some(token) = self.token.borrow().clone() {
            return Ok(Some(token));
        }
        let request = EncodedRequest::new(AuthenticateRequest { name, password });
        let response = self.send_with_token(endpoint, &request, None).await;
        match response.and_then(EncodedResponse::decode::<AuthenticateResponse>) {
            Ok(response) => {
                let invalid = |_| RpcError::Settings("the server sent an invalid token".to_owned());
                let token: MetadataValue<Ascii> = response.token.parse().map_err(invalid)?;
                *self.token.borrow_mut() = Some(token.clone());
                Ok(Some(token))
            }
            // Credentials are not required, so they can safely be ignored.
            Err(error) if error.is(ServerErrorKind::AuthNotEnabled) => Ok(None),
            Err(RpcError::Rejected { endpoint, code, message }) if code != Code::Unavailable => {
                Err(RpcError::Login { endpoint, message })
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a channel that is ready for one request.
    async fn channel(&self, endpoint: &str) -> Result<Channel, RpcError> {
        let known = self.channels.borrow().get(endpoint).cloned();
        let mut channel = if let Some(channel) = known {
            channel
        } else {
            let channel = self.connect(endpoint).await?;
            self.channels.borrow_mut().insert(endpoint.to_owned(), channel.clone());
            channel
        };
        match poll_fn(|context| channel.poll_ready(context)).await {
            Ok(()) => Ok(channel),
            Err(error) => {
                self.channels.borrow_mut().remove(endpoint);
                Err(RpcError::Unreachable {
                    attempts: vec![(endpoint.to_owned(), innermost(&error))],
                })
            }
        }
    }

    async fn connect(&self, endpoint: &str) -> Result<Channel, RpcError> {
        let invalid =
            || RpcError::Settings(format!("endpoint {endpoint:?} is not a URL or host:port"));
        let address = address_of(endpoint, self.is_secure_by_default).ok_or_else(invalid)?;
        let is_secure = match &address {
            PeerAddress::Tcp(destination) => destination.is_secure,
            PeerAddress::Unix { is_secure, .. } => *is_secure,
        };
        // The connector has the real address; this origin only appears in requests.
        let origin =
            format!("{}://{}", if is_secure { "https" } else { "http" }, address.host_header());
        let connector = Connector { dialer: Arc::clone(&self.dialer), address };
        let settings = Endpoint::from_shared(origin)
            .map_err(|_| invalid())?
            .connect_timeout(self.dial_timeout)
            .http2_keep_alive_interval(self.keepalive_time.max(KEEPALIVE_TIME_MIN))
            .keep_alive_timeout(self.keepalive_timeout)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20);
        settings.connect_with_connector(connector).await.map_err(|error| RpcError::Unreachable {
            attempts: vec![(endpoint.to_owned(), innermost(&error))],
        })
    }
}

/// Returns the TLS settings for connections to members.
pub(crate) fn tls_config(settings: &GlobalArgs) -> TlsConfig {
    let file = |name, path: &Option<std::path::PathBuf>| {
        path.as_ref().map(|path| FileSetting { name, path: path.clone() })
    };
    TlsConfig {
        cert_file: file("cert", &settings.cert),
        key_file: file("key", &settings.key),
        ca_file: file("cacert", &settings.cacert),
        insecure_skip_verify: settings.insecure_skip_tls_verify,
        ..TlsConfig::default()
    }
}

/// Whether endpoints without a scheme use TLS.
pub(crate) fn is_secure_by_default(settings: &GlobalArgs) -> bool {
    settings.cacert.is_some() || settings.cert.is_some() || !settings.insecure_transport
}

/// Returns the address of an endpoint: a URL, `host:port`, or a Unix socket. `None` if it is
/// invalid.
pub(crate) fn address_of(endpoint: &str, is_secure_by_default: bool) -> Option<PeerAddress> {
    let scheme = if is_secure_by_default { "https" } else { "http" };
    let url = match endpoint.split_once(':') {
        Some(("unix" | "unixs", path)) if !path.starts_with("//") => {
            format!("{}://{path}", &endpoint[..endpoint.len() - path.len() - 1])
        }
        _ if endpoint.contains("://") => endpoint.to_owned(),
        _ => format!("{scheme}://{endpoint}"),
    };
    PeerAddress::parse(&url)
}

/// Returns the request with the user's token.
fn with_token<T>(message: T, token: Option<MetadataValue<Ascii>>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }
    request
}

/// Returns the text of the root cause, without repetition.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

/// Opens the connections of a channel to one address.
#[derive(Clone)]
struct Connector {
    dialer: Arc<Dialer>,
    address: PeerAddress,
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<MaybeTlsStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<MaybeTlsStream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Connector { dialer, address } = self.clone();
        Box::pin(async move { dialer.dial_peer(&address).await.map(TokioIo::new) })
    }
}
