//! A v2 API cluster client that follows etcdctl's rules for endpoint selection, retries and error
//! messages.

use std::{
    cell::{Cell, RefCell},
    fmt, io,
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_common::{
    error_messages::DEADLINE_EXCEEDED,
    http1::{HttpClient, HttpError},
    quoting::go_quoted,
    tls::{PeerAddress, is_plain_text, is_tls_error},
};
use futures_util::future::LocalBoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;

/// The maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 10;

/// Go's error for a response that breaks off.
const INTERRUPTED: &str = "unexpected EOF";

/// The URL of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The URL, for messages.
    pub url: String,
    /// Where to connect.
    pub address: PeerAddress,
    /// The path prefix before the API paths. Usually empty.
    pub path: String,
}

/// A client for a cluster.
pub struct Client {
    /// Opens the connections.
    pub http: HttpClient,
    endpoints: RefCell<Vec<Endpoint>>,
    /// The index of the endpoint that responded last.
    current: Cell<usize>,
    authorization: Option<HeaderValue>,
    /// How long to wait for a response to start.
    endpoint_timeout: Option<Duration>,
    /// Print each request to standard error.
    is_debug: bool,
}

/// A request without the endpoint.
#[derive(Clone, Debug)]
pub struct Action {
    pub method: Method,
    /// The path, like `/v2/members`, encoded.
    pub path: String,
    /// The encoded query, or empty if there is none.
    pub query: String,
    /// The body with its content type.
    pub body: Option<(&'static str, String)>,
    /// The response arrives when something changes.
    pub is_watch: bool,
    /// Do not retry on another endpoint, because the failed request may have been applied.
    pub is_one_shot: bool,
}

/// Why an endpoint gave no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointError {
    message: String,
    /// The connection failed for a reason other than TLS.
    is_unreachable: bool,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientError {
    /// The command timed out.
    Deadline,
    /// There is no endpoint to try.
    NoEndpoints,
    /// A one-shot request failed at its endpoint.
    Endpoint(EndpointError),
    /// All endpoints failed.
    Cluster(Vec<EndpointError>),
    /// The server rejected the request, or its response is invalid.
    Response(String),
}

impl Endpoint {
    /// Reads a URL, or `host:port`.
    pub fn parse(text: &str) -> Option<Endpoint> {
        let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
        let address = PeerAddress::parse(&url)?;
        let path = match address {
            PeerAddress::Tcp(_) => url.splitn(4, '/').nth(3).unwrap_or(""),
            PeerAddress::Unix { .. } => "",
        };
        let path = path.split(['?', '#']).next()?.trim_end_matches('/');
        let path = if path.is_empty() { String::new() } else { format!("/{path}") };
        Some(Endpoint { url, address, path })
    }
}

impl Action {
    /// Creates a request without a query and a body.
    pub fn new(method: Method, path: impl Into<String>) -> Action {
        let (path, query) = (path.into(), String::new());
        Action { method, path, query, body: None, is_watch: false, is_one_shot: false }
    }

    pub fn with_json(method: Method, path: impl Into<String>, body: String) -> Action {
        let body = Some(("application/json", body));
        Action { body, ..Action::new(method, path) }
    }
}

impl Client {
    /// Creates a client. `user` is a username and password.
    pub fn new(
        http: HttpClient,
        endpoints: Vec<Endpoint>,
        user: Option<(String, String)>,
        endpoint_timeout: Option<Duration>,
        is_debug: bool,
    ) -> Client {
        use base64::{Engine as _, prelude::BASE64_STANDARD};
        let authorization = user.and_then(|(name, password)| {
            let encoded = BASE64_STANDARD.encode(format!("{name}:{password}"));
            HeaderValue::try_from(format!("Basic {encoded}")).ok()
        });
        let client = Client {
            http,
            endpoints: RefCell::default(),
            current: Cell::new(0),
            authorization,
            endpoint_timeout,
            is_debug,
        };
        client.set_endpoints(endpoints);
        client
    }

    /// Replaces the endpoints. Clients started at the same time begin with different endpoints.
    pub fn set_endpoints(&self, mut endpoints: Vec<Endpoint>) {
        let first = std::process::id() as usize % endpoints.len().max(1);
        endpoints.rotate_left(first);
        *self.endpoints.borrow_mut() = endpoints;
        self.current.set(0);
    }

    /// Sends later requests to the next endpoint first.
    pub fn leave_endpoint(&self) {
        self.current.set((self.current.get() + 1) % self.endpoints.borrow().len().max(1));
    }

    pub fn endpoint_urls(&self) -> Vec<String> {
        self.endpoints.borrow().iter().map(|endpoint| endpoint.url.clone()).collect()
    }

    /// Tries each endpoint in turn until one responds.
    pub fn send<'a>(
        &'a self,
        action: &'a Action,
        deadline: Option<Instant>,
    ) -> LocalBoxFuture<'a, Result<Response<Bytes>, ClientError>> {
        Box::pin(async move {
            let endpoints = self.endpoints.borrow().clone();
            if endpoints.is_empty() {
                return Err(ClientError::NoEndpoints);
            }
            let first = self.current.get();
            let mut errors = Vec::new();
            for index in (first..first + endpoints.len()).map(|index| index % endpoints.len()) {
                let sent = self.send_to(&endpoints[index], action);
                let result = match deadline {
                    None => sent.await,
                    Some(deadline) => tokio::time::timeout_at(deadline.into(), sent)
                        .await
                        .map_err(|_| ClientError::Deadline)?,
                };
                match result {
                    Ok(response) => {
                        self.current.set(index);
                        return Ok(response);
                    }
                    Err(error) if action.is_one_shot => return Err(ClientError::Endpoint(error)),
                    Err(error) => errors.push(error),
                }
            }
            Err(ClientError::Cluster(errors))
        })
    }

    async fn send_to(
        &self,
        endpoint: &Endpoint,
        action: &Action,
    ) -> Result<Response<Bytes>, EndpointError> {
        let mut target = endpoint.clone();
        let query = if action.query.is_empty() { "" } else { "?" };
        let mut path = format!("{}{}{query}{}", endpoint.path, action.path, action.query);
        for _ in 0..=REDIRECTS_MAX {
            let response = self.exchange(&target, &path, action).await?;
            let status = response.status();
            if status.is_redirection() {
                (target, path) = redirected(&target, &response)?;
                continue;
            }
            if !status.is_server_error() {
                return Ok(response);
            }
            let url = &endpoint.url;
            return Err(EndpointError::new(match status {
                StatusCode::INTERNAL_SERVER_ERROR | StatusCode::SERVICE_UNAVAILABLE => {
                    format!("client: etcd member {url} has no leader")
                }
                _ => {
                    let reason = status.canonical_reason().unwrap_or_default();
                    format!("client: etcd member {url} returns server error [{reason}]")
                }
            }));
        }
        Err(EndpointError::new("client: too many redirects"))
    }

    async fn exchange(
        &self,
        endpoint: &Endpoint,
        path: &str,
        action: &Action,
    ) -> Result<Response<Bytes>, EndpointError> {
        if self.is_debug {
            let body = action.body.as_ref().map(|(_, body)| go_quoted(body.as_bytes()));
            let body = body.map_or_default(|body| format!(" -d {body}"));
            let server = endpoint.url.strip_suffix(&endpoint.path).unwrap_or(&endpoint.url);
            let server = server.trim_end_matches('/');
            eprintln!("cURL Command: curl -X {} {server}{path}{body}", action.method);
        }
        let mut request = Request::builder().method(&action.method).uri(path);
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let mut body = String::new();
        if let Some((content_type, content)) = &action.body {
            request = request.header(header::CONTENT_TYPE, *content_type);
            body.clone_from(content);
        }
        let request = request.body(Full::from(body));
        let request = request.map_err(|error| EndpointError::new(error.to_string()))?;
        let limit = self.endpoint_timeout.filter(|_| !action.is_watch);
        let response = self.http.send(&endpoint.address, request, limit).await;
        response.map_err(|error| match error {
            HttpError::Timeout(_) => EndpointError::new(format!(
                "client: endpoint {} exceeded header timeout",
                endpoint.url
            )),
            error => EndpointError::from_http(&error, endpoint),
        })
    }
}

/// Returns the target of a redirect.
fn redirected(
    from: &Endpoint,
    response: &Response<Bytes>,
) -> Result<(Endpoint, String), EndpointError> {
    let location = response.headers().get(header::LOCATION);
    let location = location.ok_or_else(|| EndpointError::new("location header not set"))?;
    let location = String::from_utf8_lossy(location.as_bytes());
    let invalid = || EndpointError::new(format!("location header not valid URL: {location}"));
    if location.starts_with('/') {
        return Ok((from.clone(), location.into_owned()));
    }
    let server_len = location.match_indices('/').nth(2).map_or(location.len(), |(index, _)| index);
    let (server, path) = location.split_at(server_len);
    let endpoint = Endpoint::parse(server).ok_or_else(invalid)?;
    Ok((endpoint, if path.is_empty() { "/".to_owned() } else { path.to_owned() }))
}

impl EndpointError {
    fn new(message: impl Into<String>) -> EndpointError {
        EndpointError { message: message.into(), is_unreachable: false }
    }

    /// Describes a failed connection or request in Go's wording.
    pub fn from_http(error: &HttpError, endpoint: &Endpoint) -> EndpointError {
        let (network, address) = match &endpoint.address {
            PeerAddress::Tcp(_) => ("tcp", endpoint.address.host_header()),
            PeerAddress::Unix { path, .. } => ("unix", path.display().to_string()),
        };
        let unreachable = |message| EndpointError { message, is_unreachable: true };
        match error {
            HttpError::Connect(error) if is_plain_text(error) => {
                EndpointError::new("tls: first record does not look like a TLS handshake")
            }
            HttpError::Connect(error) if is_tls_error(error) => {
                EndpointError::new(error.to_string())
            }
            HttpError::Connect(error) => match error.kind() {
                io::ErrorKind::UnexpectedEof => EndpointError::new("EOF"),
                io::ErrorKind::TimedOut => {
                    unreachable(format!("dial {network} {address}: i/o timeout"))
                }
                _ if error.raw_os_error().is_some() => {
                    unreachable(format!("dial {network} {address}: connect: {}", go_text(error)))
                }
                _ => unreachable(format!("dial {network} {address}: {error}")),
            },
            HttpError::Exchange(error) if error.is_incomplete_message() => {
                EndpointError::new("EOF")
            }
            HttpError::Exchange(error) => {
                let cause = std::error::Error::source(error);
                match cause.and_then(|cause| cause.downcast_ref::<io::Error>()) {
                    Some(cause) if cause.raw_os_error().is_some() => {
                        unreachable(format!("read {network} {address}: read: {}", go_text(cause)))
                    }
                    Some(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => {
                        EndpointError::new(INTERRUPTED)
                    }
                    Some(cause) => EndpointError::new(cause.to_string()),
                    None => EndpointError::new(error.to_string()),
                }
            }
            error => EndpointError::new(error.to_string()),
        }
    }
}

/// Returns Go's text for an OS error.
pub fn go_text(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

impl ClientError {
    /// Whether no endpoint could be reached.
    pub fn is_unreachable(&self) -> bool {
        match self {
            ClientError::Deadline => true,
            ClientError::Endpoint(error) => error.is_unreachable,
            ClientError::Cluster(errors) => errors.iter().all(|error| error.is_unreachable),
            ClientError::NoEndpoints | ClientError::Response(_) => false,
        }
    }

    /// Whether an endpoint began its response and then broke the connection.
    pub fn is_interrupted(&self) -> bool {
        matches!(self, ClientError::Cluster(all) if all.iter().any(|it| it.message == INTERRUPTED))
    }

    /// Returns a line for each endpoint.
    pub fn detail(&self) -> Option<String> {
        let ClientError::Cluster(errors) = self else { return None };
        let lines = errors.iter().enumerate();
        let lines = lines.map(|(index, error)| format!("error #{index}: {error}\n"));
        Some(lines.collect::<Vec<_>>().concat())
    }
}

impl fmt::Display for EndpointError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientError::Deadline => f.write_str(DEADLINE_EXCEEDED),
            ClientError::NoEndpoints => f.write_str("client: no endpoints available"),
            ClientError::Endpoint(error) => error.fmt(f),
            ClientError::Response(message) => f.write_str(message),
            ClientError::Cluster(errors) => {
                f.write_str("client: etcd cluster is unavailable or misconfigured")?;
                for (index, error) in errors.iter().enumerate() {
                    writeln!(f, "; error #{index}: {error}")?;
                }
                Ok(())
            }
        }
    }
}
