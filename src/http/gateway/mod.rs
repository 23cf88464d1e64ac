//! The JSON gateway: the v3 API as JSON over HTTP POST, for clients without gRPC. Paths, fields and
//! errors match etcd's gateway.
//!
//! | module | responsibility |
//! |-|-|
//! | [`objects`] | splits a body into JSON objects |
//! | [`request`], [`reader`], [`schema`] | convert JSON requests to Protobuf |
//! | [`codec`], [`error`] | encode responses and errors as JSON |
//! | [`password`] | accepts a password in place of a token |
//! | [`streaming`] | runs RPCs with streaming responses |
//! | [`websocket`] | serves all RPCs over WebSocket |
//!
//! The RPCs are implemented in [`crate::http::v3`]; this module uses only its method table.

use std::{pin::pin, rc::Rc, time::Duration};

use actix_web::{
    HttpRequest, HttpResponse,
    dev::Payload,
    http::{StatusCode, header::HeaderMap},
    web::{self, ServiceConfig},
};
use tokio::time::Instant;

use self::codec::Json;
use super::{
    body::{self, BodyError, RequestBody},
    chunked::EncodedResponse,
    connection::{ConnectionState, await_event, stream_events},
    context::ConnectionContext,
    credentials::caller,
    grpc::{metadata, methods::Method},
    response::{self, ApiResponse},
    routing::{decoded_path, redirect},
    v3::{
        RpcHandlers,
        error::{Code, RpcError},
        methods::{Streaming, Unary},
    },
};
use crate::service::{ApiContext, caller::RequestContext, rpc_metrics::CallMetricsGuard};

pub mod codec;
pub(crate) mod error;
pub mod objects;
mod password;
mod reader;
pub mod request;
mod scalars;
mod schema;
mod streaming;
pub(crate) mod websocket;

/// The prefixes of gateway paths. Older clients use the last two.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];
/// Allowance above `--max-request-bytes` for the fields surrounding keys and values, as in etcd.
const OVERHEAD_BYTES: usize = 512 * 1024;

/// Whether a path has a gateway prefix. It does not necessarily match an RPC.
pub fn is_gateway(path: &[u8]) -> bool {
    PREFIXES.iter().any(|prefix| path.starts_with(prefix.as_bytes()))
}

/// The RPC that a path maps to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rpc {
    Unary(Unary),
    Streaming(Streaming),
}

impl From<Rpc> for Method {
    fn from(rpc: Rpc) -> Method {
        match rpc {
            Rpc::Unary(rpc) => Method::Unary(rpc),
            Rpc::Streaming(rpc) => Method::Streaming(rpc),
        }
    }
}

impl Rpc {
    fn from_path(path: &[u8]) -> Option<Rpc> {
        let rest = PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix.as_bytes()))?;
        let path = format!("/v3/{}", std::str::from_utf8(rest).ok()?);
        let unary = Unary::of_gateway(&path).map(Rpc::Unary);
        unary.or_else(|| Streaming::of_gateway(&path).map(Rpc::Streaming))
    }

    /// Whether the RPC waits for an event, rather than just for its own processing.
    fn awaits_event(self) -> bool {
        matches!(
            self,
            Rpc::Unary(Unary::Lock | Unary::Campaign | Unary::Confirm)
                | Rpc::Streaming(Streaming::Watch | Streaming::Observe)
        )
    }
}

pub fn routes(config: &mut ServiceConfig) {
    for prefix in PREFIXES {
        config.service(web::scope(prefix.trim_end_matches('/')).default_service(web::to(handle)));
    }
}

async fn handle(api: ConnectionContext, request: HttpRequest, body: RequestBody) -> HttpResponse {
    let path = decoded_path(&request);
    let response = match (Rpc::from_path(&path), timeout(request.headers())) {
        (None, _) if *path == *b"/v3" => redirect(b"/v3/", request.uri().query(), request.method()),
        (None, _) if !is_gateway(&path) => response::not_found(),
        (None, _) => error::no_such_path(),
        (Some(rpc), _) if websocket::is_wanted(request.head()) => {
            return stream_events(&request, websocket::handle(&api, rpc, &request, body));
        }
        _ if request.method() != actix_web::http::Method::POST => error::method_not_allowed(),
        (_, Err(error)) => error::to_response(&error),
        (Some(rpc), Ok(timeout)) => {
            let (payload, declared) = body.take();
            let (caller, http1) = (caller(&request), ConnectionState::of(&request).cloned());
            let response = pin!(run(api, rpc, caller, timeout, payload, declared, http1));
            if rpc.awaits_event() {
                return await_event(&request, response).await;
            }
            response.await
        }
    };
    response.map_into_boxed_body()
}

/// Runs an RPC with the messages in a request's body. `http1` is the connection, if a streamed response
/// is sent in HTTP chunks.
async fn run(
    api: ConnectionContext,
    rpc: Rpc,
    mut caller: RequestContext,
    timeout: Option<Duration>,
    payload: Payload,
    declared: Option<u64>,
    http1: Option<Rc<ConnectionState>>,
) -> ApiResponse {
    Method::from(rpc).imply_max_stale(&api, &mut caller);
    let mut metrics = CallMetricsGuard::begin(&api.monitoring.grpc, Method::from(rpc).index());
    if rpc != Rpc::Unary(Unary::Authenticate)
        && let Err(error) = with_deadline(timeout, password::check(&api, &mut caller)).await
    {
        metrics.end(Some(error.code() as usize));
        return error::to_response(&error);
    }
    let result = match rpc {
        Rpc::Unary(rpc) => {
            let unary_call = run_unary(api, rpc, &caller, payload, declared, &metrics);
            let result = with_deadline(timeout, unary_call).await;
            metrics.end(result.as_ref().err().map(|error| error.code() as usize));
            result
        }
        Rpc::Streaming(rpc) => {
            let deadline = timeout.map(|timeout| Instant::now() + timeout);
            let call = streaming::StreamingCall { rpc, caller, deadline, metrics, http1 };
            streaming::handle(api, call, payload, declared).await
        }
    };
    result.unwrap_or_else(|error| error::to_response(&error))
}

/// Runs `work`, subject to the client's deadline.
async fn with_deadline<T>(
    timeout: Option<Duration>,
    future: impl Future<Output = Result<T, RpcError>>,
) -> Result<T, RpcError> {
    match timeout {
        None => future.await,
        Some(timeout) => {
            tokio::time::timeout(timeout, future).await.unwrap_or(Err(RpcError::DeadlineExceeded))
        }
    }
}

async fn run_unary(
    api: ConnectionContext,
    rpc: Unary,
    caller: &RequestContext,
    payload: Payload,
    declared: Option<u64>,
    metrics: &CallMetricsGuard,
) -> Result<ApiResponse, RpcError> {
    let request = read_message(&api, payload, declared).await?;
    let request = request::to_protobuf(rpc.grpc_path(), &request)?;
    metrics.received(request.len());
    api.require_leader(caller).await?;
    let connection = api.connection();
    let response = rpc.call(&RpcHandlers::new(api), caller, &Json::Unary, request).await?;
    let (len, response) = match response {
        EncodedResponse::Whole(bytes) => {
            codec::split_len(bytes).map(|(len, json)| (len, json.into()))?
        }
        EncodedResponse::Chunked(ref chunks) => (chunks.message_len, response),
    };
    metrics.sent(1, len);
    Ok(response::with_body(StatusCode::OK, response::JSON, response.into_body(connection)))
}

/// Reads a body containing a single request message.
async fn read_message(
    api: &ConnectionContext,
    payload: Payload,
    declared: Option<u64>,
) -> Result<bytes::Bytes, RpcError> {
    let limit = message_bytes_max(api);
    body::read(payload, declared, limit, Some(api)).await.map_err(|error| match error {
        BodyError::TooLarge => objects::too_large(limit),
        BodyError::Broken => RpcError::new(Code::InvalidArgument, "unexpected EOF"),
        BodyError::Slow => RpcError::DeadlineExceeded,
        BodyError::NoPermit(error) => error.into(),
    })
}

/// Returns the maximum size of a JSON request message, and so of any body, for a
/// `--max-request-bytes`. Base64 encoding adds a third to the size of its bytes.
pub fn body_bytes_max(max_request_bytes: usize) -> usize {
    let message = max_request_bytes.saturating_add(OVERHEAD_BYTES);
    message.saturating_add(message / 3)
}

fn message_bytes_max(api: &ApiContext) -> usize {
    body_bytes_max(api.settings.max_request_bytes)
}

/// Parses the `Grpc-Timeout` header.
fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, RpcError> {
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let timeout = metadata::timeout(value.as_bytes());
    timeout.map(Some).ok_or_else(|| {
        let value = String::from_utf8_lossy(value.as_bytes());
        RpcError::with_text(Code::InvalidArgument, format!("invalid grpc-timeout: {value}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rpc_is_found_under_every_prefix() {
        let unary = Unary::ALL
            .iter()
            .flat_map(|(rpc, _, paths)| paths.iter().map(|path| (Rpc::Unary(*rpc), *path)));
        let streaming = Streaming::ALL
            .iter()
            .filter_map(|(rpc, _, path)| Some((Rpc::Streaming(*rpc), (*path)?)));
        for (rpc, path) in unary.chain(streaming) {
            let rest = path.strip_prefix("/v3/").expect("all are under /v3");
            for prefix in ["/v3/", "/v3beta/", "/v3alpha/"] {
                assert_eq!(
                    Rpc::from_path(format!("{prefix}{rest}").as_bytes()),
                    Some(rpc),
                    "{path}"
                );
            }
        }
        for path in
            ["/v3/", "/v3/kv", "/v3/kv/range/", "/v3betakv/range", "/v2/kv/range", "/v3/\u{e9}"]
        {
            assert_eq!(Rpc::from_path(path.as_bytes()), None, "{path}");
        }
        assert_eq!(Rpc::from_path(b"/v3/\xff"), None);
    }
}
