//! A gRPC cluster client. It sticks to one endpoint and fails over to the next on error.
//!
//! Reads are retried on any endpoint. A write is retried only if it provably had no effect: it was
//! never sent, the server rejected its token, or the member could not propose it.

mod freshest;
mod streams;

use std::{
    cell::{Cell, RefCell},
    future::{pending, poll_fn},
    time::{Duration, Instant},
};

use callboard_common::{
    dial::split_endpoints,
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    error_messages::DEADLINE_EXCEEDED,
    tls::Dialer,
};
use futures_util::future::LocalBoxFuture;
use http::uri::PathAndQuery;
use tokio::{
    sync::Notify,
    time::{sleep, timeout_at},
};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    metadata::{Ascii, MetadataValue},
};
use tower_service::Service as _;

use crate::{
    rpc::{
        ClientConfigError, RpcError,
        api::{
            Rpc,
            etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
        },
        connect_error::unfinished_attempt,
        connection::{ConnectOptions, Connection},
        encoded_call::{BytesCodec, EncodedRequest, EncodedResponse},
        error::no_response,
        etcdctl_log,
        pool::{ConnectionPool, DialError},
        server_error::{ServerErrorKind, endpoint_failure},
        single_frame::SingleFrameChannel,
        staleness::{self, Leaderless, Staleness},
        status,
        tls::{is_secure_by_default, tls_config},
    },
    settings::GlobalArgs,
};

/// The delay before retrying all endpoints.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a read may go unanswered, at most, before it is also sent to another endpoint.
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);

/// A cluster client. Connections are opened lazily.
pub struct Client {
    pool: ConnectionPool,
    pub staleness: Staleness,
    credentials: Option<Credentials>,
    token: RefCell<Option<MetadataValue<Ascii>>>,
    /// The most recent token, even if it was forgotten as a precaution.
    last_token: RefCell<Option<MetadataValue<Ascii>>>,
    /// Whether to retry refused connections before the first success, as etcdctl does.
    waits_for_startup: bool,
    /// Whether every endpoint failed for a reason that retrying cannot fix.
    is_misconfigured: Cell<bool>,
    certificate_rejections: Notify,
    is_etcdctl: bool,
    /// Limits on the size of a message. 0 means unlimited.
    request_bytes_max: usize,
    response_bytes_max: usize,
    /// Print each request to standard error.
    debug: bool,
}

/// The name and password of a user.
#[derive(Clone)]
pub struct Credentials {
    pub name: String,
    pub password: String,
}

/// The endpoints that a request has tried, each with its most recent failure.
#[derive(Default)]
struct Attempts(Vec<(String, EndpointFailure)>);

impl Attempts {
    fn record(&mut self, endpoint: &str, cause: EndpointFailure) {
        self.0.retain(|(tried, _)| tried != endpoint);
        self.0.push((endpoint.to_owned(), cause));
    }

    fn timeout(&mut self, after: Duration) -> RpcError {
        RpcError::Timeout { attempts: std::mem::take(&mut self.0), after }
    }
}

impl Client {
    /// Creates a client for `endpoints`. Fails if there are none, or if TLS options are invalid.
    #[expect(clippy::needless_pass_by_value, reason = "callers have no further use for the list")]
    pub fn new(
        settings: &GlobalArgs,
        endpoints: Vec<String>,
        credentials: Option<Credentials>,
    ) -> Result<Client, ClientConfigError> {
        let endpoints = split_endpoints(&endpoints);
        if endpoints.is_empty() {
            return Err(ClientConfigError::NoEndpoints);
        }
        let response_timeout = settings.command_timeout().max(settings.dial_timeout);
        let options = ConnectOptions {
            dialer: Dialer::for_http2(tls_config(settings)?)?,
            // As in Go, zero disables the timeout.
            dial_timeout: match settings.dial_timeout {
                Duration::ZERO => response_timeout,
                timeout => timeout,
            },
            keepalive_time: settings.keepalive_time,
            keepalive_timeout: settings.keepalive_timeout,
            agent: settings.agent(),
        };
        let is_secure = is_secure_by_default(settings);
        Ok(Client {
            pool: ConnectionPool::new(endpoints, options, is_secure, response_timeout),
            staleness: Staleness::new(settings.max_stale),
            credentials,
            token: RefCell::default(),
            last_token: RefCell::default(),
            waits_for_startup: settings.is_etcdctl,
            is_misconfigured: Cell::new(false),
            certificate_rejections: Notify::new(),
            is_etcdctl: settings.is_etcdctl,
            request_bytes_max: settings.max_request_bytes,
            response_bytes_max: settings.max_recv_bytes,
            debug: settings.debug,
        })
    }

    /// Returns a client with the same settings and user for other endpoints.
    #[must_use]
    pub fn with_endpoints(&self, endpoints: Vec<String>) -> Client {
        Client {
            pool: self.pool.with_endpoints(endpoints),
            staleness: self.staleness.clone(),
            credentials: self.credentials.clone(),
            token: self.token.clone(),
            last_token: self.last_token.clone(),
            is_misconfigured: Cell::new(false),
            certificate_rejections: Notify::new(),
            ..*self
        }
    }

    /// Makes requests wait for a server that is not listening yet, instead of failing immediately.
    #[must_use]
    pub fn waiting_for_startup(self) -> Client {
        Client { waits_for_startup: true, ..self }
    }

    /// Returns the name and password of the user.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Returns the endpoints, as the user wrote them.
    pub fn endpoints(&self) -> &[String] {
        &self.pool.endpoints
    }

    /// Returns the endpoint in use.
    pub fn current_endpoint(&self) -> &str {
        self.pool.current()
    }

    /// Whether no endpoint has ever worked, and all fail for reasons that retrying cannot fix, such
    /// as an untrusted certificate.
    pub fn is_misconfigured(&self) -> bool {
        self.is_misconfigured.get()
    }

    /// Waits until a server has rejected the client's certificate since the previous call.
    pub async fn certificate_rejected(&self) {
        self.certificate_rejections.notified().await;
    }

    /// Whether the client has a user, but has not reached any server to log in.
    pub fn is_login_pending(&self) -> bool {
        self.credentials.is_some() && !self.pool.has_connected.get()
    }

    /// Switches to the next endpoint and reauthenticates, unless `failed` is no longer the current
    /// endpoint.
    pub fn leave(&self, failed: &str) {
        if self.current_endpoint() == failed {
            self.forget_token();
        }
        self.pool.leave(failed);
    }

    /// Makes the next request log in again. A token expires while its streams are idle.
    pub fn forget_token(&self) {
        self.token.take();
    }

    /// Returns an endpoint that responds, and makes it the current one. Tries each endpoint once.
    pub fn select_endpoint(&self) -> LocalBoxFuture<'_, Result<&str, RpcError>> {
        Box::pin(async move {
            let mut attempts = Attempts::default();
            let selected = self.select(&mut attempts).await?;
            selected.map_err(|_| RpcError::Unreachable { attempts: attempts.0 })
        })
    }

    /// Like [`select_endpoint`](Self::select_endpoint), but retries as [`call`](Self::call) does.
    pub fn wait_for_endpoint(&self, limit: Duration) -> LocalBoxFuture<'_, Result<&str, RpcError>> {
        Box::pin(async move {
            let (deadline, mut attempts) = (Instant::now() + limit, Attempts::default());
            let selected = self.select_until(deadline, limit, &mut attempts).await;
            selected.inspect_err(|error| self.log_failure(error))
        })
    }

    /// Tries each endpoint once. The inner error says whether any of them timed out.
    async fn select(&self, attempts: &mut Attempts) -> Result<Result<&str, bool>, RpcError> {
        let (mut invalid, mut has_timeout, mut is_misconfigured) = (None, false, true);
        let mut on_failure = |endpoint: &str, error: DialError| match &error {
            DialError::Invalid => invalid = Some(error.for_endpoint(endpoint)),
            DialError::Connect(error) => {
                has_timeout |= error.is_timeout();
                is_misconfigured &= error.is_misconfiguration();
                let cause = EndpointFailure::from(error);
                if cause.kind.is_access_denied() {
                    self.certificate_rejections.notify_one();
                }
                attempts.record(endpoint, cause);
            }
        };
        let selected = self.pool.race(None, &mut on_failure).await;
        let is_new = !self.pool.has_connected.get();
        self.is_misconfigured.set(is_new && is_misconfigured);
        match (selected, invalid) {
            (Some(endpoint), _) => {
                self.pool.switch_to(endpoint);
                Ok(Ok(endpoint))
            }
            (None, Some(invalid)) if is_new => Err(invalid),
            (None, _) => Ok(Err(has_timeout)),
        }
    }

    /// Retries all endpoints until one responds. If none has ever responded, and all fail outright,
    /// the options are more likely to be wrong than the cluster to be restarting.
    async fn select_until(
        &self,
        deadline: Instant,
        limit: Duration,
        attempts: &mut Attempts,
    ) -> Result<&str, RpcError> {
        loop {
            let Ok(selected) = timeout_at(deadline.into(), self.select(attempts)).await else {
                for endpoint in self.endpoints() {
                    if !attempts.0.iter().any(|(tried, _)| tried == endpoint) {
                        attempts.record(endpoint, unfinished_attempt(endpoint));
                    }
                }
                return Err(attempts.timeout(limit));
            };
            let has_timeout = match selected? {
                Ok(endpoint) => return Ok(endpoint),
                Err(has_timeout) => has_timeout,
            };
            let may_recover =
                has_timeout || self.waits_for_startup || self.pool.has_connected.get();
            let is_futile = !may_recover || self.is_misconfigured();
            // etcdctl reports every connection failure as a timeout.
            if is_futile && !self.is_etcdctl {
                return Err(RpcError::Unreachable { attempts: std::mem::take(&mut attempts.0) });
            }
            if is_futile || Instant::now() + RETRY_DELAY >= deadline {
                return Err(attempts.timeout(limit));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request and returns the response. Unreachable endpoints are skipped. Once the
    /// cluster has been reached, all endpoints are retried until `limit` elapses.
    pub async fn call<R: Rpc>(&self, request: R, limit: Duration) -> Result<R::Response, RpcError> {
        let response = self.call_any(&EncodedRequest::new(request), limit).await;
        response.inspect_err(|error| self.log_failure(error))?.decode()
    }

    fn call_any<'a>(
        &'a self,
        request: &'a EncodedRequest,
        limit: Duration,
    ) -> LocalBoxFuture<'a, Result<EncodedResponse, RpcError>> {
        Box::pin(async move {
            use ServerErrorKind::{Learner, NoData, NoLeader, Unwritable};
            let (deadline, mut attempts) = (Instant::now() + limit, Attempts::default());
            let mut failures = 0_usize;
            loop {
                let endpoint = self.select_until(deadline, limit, &mut attempts).await?;
                // A write is sent only once, so only the last endpoint may keep it waiting for a
                // leader.
                let has_alternative = failures + 1 < self.endpoints().len();
                let leaderless = Leaderless::reject_if(has_alternative && !request.is_read);
                let is_last_resort =
                    failures >= self.attempts_before_stale() || self.staleness.is_stale();
                let stale_mode = self.staleness.mode(is_last_resort).filter(|_| request.is_read);
                let leaderless = stale_mode.unwrap_or(leaderless);
                let request = &EncodedRequest { leaderless, ..request.clone() };
                let response = tokio::select! {
                    response = self.call_until(endpoint, request, deadline, limit) => response,
                    response = self.hedge(endpoint, request, deadline, limit) => Ok(response),
                };
                match &response {
                    _ if stale_mode.is_none() => {}
                    Ok(response) => self.staleness.served(&response.endpoint, response.stale_age),
                    Err(error) if is_last_resort && error.is(NoLeader) => {
                        self.staleness.rejected(endpoint);
                    }
                    Err(_) => {}
                }
                let cause = match response {
                    Err(RpcError::Unreachable { mut attempts }) => {
                        attempts.pop().unwrap_or_default().1
                    }
                    Err(RpcError::Rejected { code: Code::Unavailable, message, .. })
                        if request.is_read =>
                    {
                        endpoint_failure(&message)
                    }
                    // The request had no effect, so it is safe to try each of the other endpoints.
                    // If the last one cannot serve, one of those without a leader gets to wait for
                    // it.
                    Err(error)
                        if match error.server_error() {
                            Some(NoLeader) => has_alternative,
                            Some(Learner | NoData | Unwritable) => {
                                failures < 2 * (self.endpoints().len() - 1)
                            }
                            _ => false,
                        } =>
                    {
                        endpoint_failure(&error.to_string())
                    }
                    Err(RpcError::Timeout { attempts: mut last, .. }) => {
                        self.pool.leave(endpoint);
                        attempts.record(endpoint, last.pop().unwrap_or_default().1);
                        return Err(attempts.timeout(limit));
                    }
                    response => return response,
                };
                attempts.record(endpoint, cause);
                self.pool.leave(endpoint);
                failures += 1;
                if request.is_read && failures > 1 && failures == self.endpoints().len() {
                    self.switch_to_freshest(request, limit / 4).await;
                }
                if failures.is_multiple_of(self.endpoints().len()) {
                    if Instant::now() + RETRY_DELAY >= deadline {
                        return Err(attempts.timeout(limit));
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        })
    }

    /// Repeats a read on another endpoint if `slow` has not responded after a while. It may have
    /// frozen after the connection was opened, or behind a proxy. Returns only on success.
    async fn hedge(
        &self,
        slow: &str,
        request: &EncodedRequest,
        deadline: Instant,
        limit: Duration,
    ) -> EncodedResponse {
        if request.is_read && self.endpoints().len() > 1 {
            sleep((limit / 4).min(HEDGE_DELAY_MAX)).await;
            if let Some(other) = self.pool.race(Some(slow), &mut |_, _| {}).await
                && let Ok(response) = self.call_until(other, request, deadline, limit).await
            {
                self.pool.disconnect(slow);
                self.pool.switch_to(other);
                return response;
            }
        }
        pending().await
    }

    /// Sends a request to one endpoint, once.
    pub async fn call_endpoint<R: Rpc>(
        &self,
        endpoint: &str,
        request: R,
        limit: Duration,
    ) -> Result<R::Response, RpcError> {
        let (request, deadline) = (EncodedRequest::new(request), Instant::now() + limit);
        self.call_until(endpoint, &request, deadline, limit).await?.decode()
    }

    fn call_until<'a>(
        &'a self,
        endpoint: &'a str,
        request: &'a EncodedRequest,
        deadline: Instant,
        limit: Duration,
    ) -> LocalBoxFuture<'a, Result<EncodedResponse, RpcError>> {
        Box::pin(async move {
            let (started, mut is_sent) = (Instant::now(), false);
            let response = timeout_at(deadline.into(), async {
                let login = || self.token(endpoint, request.leaderless);
                let token = login().await.map_err(|error| match error {
                    // Only the login has failed, so even a write may try another endpoint.
                    RpcError::Rejected { message, .. } if !request.is_read => {
                        RpcError::unreachable(endpoint, endpoint_failure(&message))
                    }
                    error => error,
                })?;
                let has_token = token.is_some();
                is_sent = true;
                match self.send(endpoint, request, token).await {
                    Err(error) if has_token && error.is_outdated_token() => {
                        self.forget_token();
                        self.send(endpoint, request, login().await?).await
                    }
                    response => response,
                }
            });
            let response = response.await.unwrap_or_else(|_| {
                let cause = if is_sent && !request.is_read {
                    EndpointFailureKind::UnknownOutcome
                        .with_message("no response; the request may have been applied")
                } else {
                    no_response()
                };
                Err(RpcError::Timeout {
                    attempts: vec![(endpoint.to_owned(), cause)],
                    after: limit,
                })
            });
            if self.debug {
                let outcome = response.as_ref().err().map_or("ok".to_owned(), ToString::to_string);
                eprintln!("{endpoint} {} {:?}: {outcome}", request.path, started.elapsed());
            }
            response
        })
    }

    async fn send(
        &self,
        endpoint: &str,
        request: &EncodedRequest,
        token: Option<MetadataValue<Ascii>>,
    ) -> Result<EncodedResponse, RpcError> {
        let too_large = |what: &str, bytes: usize, bytes_max: usize| {
            if bytes_max == 0 || bytes <= bytes_max {
                return Ok(());
            }
            // The texts are those of Go's gRPC client.
            let message = format!("{what} message larger than max ({bytes} vs. {bytes_max})");
            Err(RpcError::rejected(endpoint, Code::ResourceExhausted, message))
        };
        too_large("trying to send", request.message.len(), self.request_bytes_max)?;
        let channel = SingleFrameChannel(self.ready_connection(endpoint).await?);
        let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        let path = PathAndQuery::from_static(request.path);
        let message = with_metadata(request.message.clone(), token, request.leaderless);
        match grpc.unary(message, path, BytesCodec).await {
            Ok(response) => {
                let stale_age = staleness::age_in(response.metadata());
                let message = response.into_inner();
                too_large("grpc: received", message.len(), self.response_bytes_max)?;
                Ok(EncodedResponse { endpoint: endpoint.to_owned(), stale_age, message })
            }
            Err(status) => Err(match self.failed(endpoint, &status) {
                // The server may have received the request, so it must not be retried.
                RpcError::Unreachable { mut attempts }
                    if !request.is_read && !status::is_unsent(&status) =>
                {
                    let (endpoint, cause) = attempts.pop().unwrap_or_default();
                    RpcError::Interrupted { endpoint, cause: cause.message }
                }
                error => error,
            }),
        }
    }

    /// Returns the error for a failed request or stream. If the connection broke, the next request
    /// reconnects.
    pub fn failed(&self, endpoint: &str, status: &Status) -> RpcError {
        let error = status::classify(endpoint, status);
        if matches!(error, RpcError::Unreachable { .. }) {
            self.pool.disconnect(endpoint);
        }
        error
    }

    /// When invoked as etcdctl, logs the cause of a failure that the error message omits.
    fn log_failure(&self, error: &RpcError) {
        if self.is_etcdctl {
            etcdctl_log::warn_of_timeout(error);
        }
    }

    /// Returns the user's token, requesting it on the first call.
    fn token<'a>(
        &'a self,
        endpoint: &'a str,
        leaderless: Leaderless,
    ) -> LocalBoxFuture<'a, Result<Option<MetadataValue<Ascii>>, RpcError>> {
        Box::pin(async move {
            let Some(Credentials { name, password }) = self.credentials.clone() else {
                return Ok(None);
            };
            if let Some(token) = self.token.borrow().clone() {
                return Ok(Some(token));
            }
            let request = EncodedRequest::new(AuthenticateRequest { name, password });
            let response =
                self.send(endpoint, &EncodedRequest { leaderless, ..request }, None).await;
            match response.and_then(EncodedResponse::decode::<AuthenticateResponse>) {
                Ok(response) => {
                    let invalid =
                        |_| RpcError::InvalidConfig("the server sent an invalid token".to_owned());
                    let token: MetadataValue<Ascii> = response.token.parse().map_err(invalid)?;
                    self.token.replace(Some(token.clone()));
                    self.last_token.replace(Some(token.clone()));
                    Ok(Some(token))
                }
                // Credentials are not required, so they can safely be ignored.
                Err(error) if error.is(ServerErrorKind::AuthNotEnabled) => {
                    if self.is_etcdctl {
                        etcdctl_log::warn_of_ignored_credentials(&error);
                    }
                    Ok(None)
                }
                // etcd 3.4 gives no code to its own timeouts.
                Err(RpcError::Rejected { endpoint, code, message, .. })
                    if code != Code::Unavailable && message != DEADLINE_EXCEEDED =>
                {
                    Err(RpcError::Login { endpoint, message })
                }
                Err(error) => Err(error),
            }
        })
    }

    fn ready_connection<'a>(
        &'a self,
        endpoint: &'a str,
    ) -> LocalBoxFuture<'a, Result<Connection, RpcError>> {
        Box::pin(async move {
            let mut connection = self.pool.connection(endpoint).await?;
            if let Err(error) = poll_fn(|context| connection.poll_ready(context)).await {
                self.pool.disconnect(endpoint);
                return Err(RpcError::unreachable(endpoint, status::root_cause(&*error)));
            }
            Ok(connection)
        })
    }
}

/// Returns the request with the user's token, and with what to do if there is no leader.
fn with_metadata<T>(
    message: T,
    token: Option<MetadataValue<Ascii>>,
    leaderless: Leaderless,
) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }
    leaderless.add_to(request.metadata_mut());
    request
}
