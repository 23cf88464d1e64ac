//! Runs RPCs with streaming responses. Each response is sent as one line of JSON in a separate
//! chunk, because clients such as etcd3gw parse each chunk. If the RPC also streams requests, the body is read concurrently.
//!
//! The stream ends when the service closes it, its deadline expires or the member shuts down.
//! Clients can also opt to end it when the cluster has no leader. When the client disconnects, the
//! body is dropped, which releases everything the service holds for the call.

use std::{pin::Pin, rc::Rc, sync::Arc, time::Duration};

use actix_http::{Payload, StatusCode};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use super::{
    codec::{Json, split_len},
    error, message_bytes_max,
    objects::Objects,
    read_message,
    request::to_protobuf,
};
use crate::{
    http::{
        connection::ConnectionState,
        context::ConnectionContext,
        grpc::methods::Method,
        response::{self, ApiBody, ApiResponse},
        v3::{
            RequestStream, ResponseStream, RpcHandlers,
            error::RpcError,
            methods::{EncodedMessages, Streaming},
        },
    },
    service::{caller::RequestContext, rpc_metrics::CallMetricsGuard},
};

/// How long the response head is delayed while waiting for the first line. An error within this
/// time sets the HTTP status; a later error is sent as the last line of the body.
const FIRST_WAIT: Duration = Duration::from_millis(200);

/// A call without its messages.
pub struct StreamingCall {
    /// The RPC being called.
    pub rpc: Streaming,
    /// The caller's token, address and certificate.
    pub caller: RequestContext,
    /// The deadline set by the client.
    pub deadline: Option<Instant>,
    /// Records the call in the metrics.
    pub metrics: CallMetricsGuard,
    /// The connection, if the responses are sent in HTTP chunks.
    pub http1: Option<Rc<ConnectionState>>,
}

/// Starts the RPC and returns a response whose body is the stream of its responses.
pub async fn handle(
    api: ConnectionContext,
    mut call: StreamingCall,
    payload: Payload,
    declared: Option<u64>,
) -> Result<ApiResponse, RpcError> {
    let started = start(&api, &call, payload, declared);
    let started = match call.deadline {
        None => started.await,
        Some(deadline) => tokio::time::timeout_at(deadline, started)
            .await
            .unwrap_or(Err(RpcError::DeadlineExceeded)),
    };
    let (first, responses) = match started {
        Ok(started) => started,
        Err(error) => {
            call.metrics.end(Some(error.code() as usize));
            return Err(error);
        }
    };
    let cancelled = Box::pin(cancelled(api, call.caller, call.deadline));
    let (metrics, http1) = (call.metrics, call.http1);
    let lines = JsonLines { first, responses: Some(responses), cancelled, metrics, http1 };
    let body = stream::unfold(lines, async |mut lines| Some((lines.next().await?, lines)));
    let body = ApiBody::stream(body);
    Ok(response::with_body(StatusCode::OK, "application/json", body))
}

/// The JSON line of a response, or a piece of a long one.
#[derive(Default)]
struct Line {
    text: Bytes,
    /// The Protobuf length of the response, if it begins here.
    protobuf_len: usize,
    /// The length of the later pieces, if the line begins here.
    rest_len: usize,
}

/// Starts the RPC. Returns its stream, and the first line if it arrived within `FIRST_WAIT`. The
/// line is empty if the stream ended without a response.
async fn start(
    api: &ConnectionContext,
    StreamingCall { rpc, caller, .. }: &StreamingCall,
    payload: Payload,
    declared: Option<u64>,
) -> Result<(Option<Line>, ResponseStream<EncodedMessages>), RpcError> {
    api.require_leader(caller).await?;
    let requests: RequestStream<Bytes> = if rpc.takes_stream() {
        Box::pin(Objects::new(payload, message_bytes_max(api)))
    } else {
        let request = read_message(api, payload, declared).await;
        Box::pin(stream::iter([request]))
    };
    let rpcs = RpcHandlers::new(api.clone());
    let grpc_metrics = Arc::clone(&api.monitoring.grpc);
    let (method, path) = (Method::Streaming(*rpc), rpc.grpc_path());
    let requests = requests.map(move |json| {
        let request = to_protobuf(path, &json?)?;
        grpc_metrics.received(method.index(), request.len());
        Ok(request)
    });
    let mut responses = rpc.call(&rpcs, caller, &Json::Lines, Box::pin(requests)).await?;
    let first = match tokio::time::timeout(FIRST_WAIT, responses.next()).await {
        Err(_) => None,
        Ok(None) => Some(Line::default()),
        Ok(Some(response)) => Some(to_line(response)?),
    };
    Ok((first, responses))
}

/// The lines of a response body.
struct JsonLines {
    /// The first line, if it arrived within `FIRST_WAIT`. Empty if the stream ended without a
    /// response.
    first: Option<Line>,
    /// `None` after the last line.
    responses: Option<ResponseStream<EncodedMessages>>,
    cancelled: Pin<Box<dyn Future<Output = RpcError>>>,
    metrics: CallMetricsGuard,
    http1: Option<Rc<ConnectionState>>,
}

impl JsonLines {
    async fn next(&mut self) -> Option<Bytes> {
        let line = match self.first.take() {
            Some(line) if line.text.is_empty() => None,
            Some(line) => Some(Ok(line)),
            None => self.next_response().await,
        };
        match line {
            Some(Ok(Line { text, protobuf_len, rest_len })) => {
                self.metrics.sent(usize::from(text.ends_with(b"\n")), protobuf_len);
                if let Some(connection) = &self.http1 {
                    connection.chunk_rest_len.set(rest_len);
                }
                Some(text)
            }
            Some(Err(error)) => {
                self.responses = None;
                self.metrics.end(Some(error.code() as usize));
                Some(error::line(&error))
            }
            None => {
                self.metrics.end(None); // no effect after an error
                None
            }
        }
    }

    async fn next_response(&mut self) -> Option<Result<Line, RpcError>> {
        let responses = self.responses.as_mut()?;
        tokio::select! {
            biased; // an always-ready stream must still be cancellable
            end = &mut self.cancelled => Some(Err(end)),
            response = responses.next() => response.map(to_line),
        }
    }
}

fn to_line(response: Result<EncodedMessages, RpcError>) -> Result<Line, RpcError> {
    let EncodedMessages { bytes, rest_len, .. } = response?;
    let (protobuf_len, text) = split_len(bytes)?;
    Ok(Line { text, protobuf_len, rest_len })
}

/// Waits until the stream must be cancelled, and returns the error for its client.
async fn cancelled(
    api: ConnectionContext,
    caller: RequestContext,
    deadline: Option<Instant>,
) -> RpcError {
    let deadline_passed = async {
        match deadline {
            Some(deadline) => tokio::time::sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = api.shutdown.triggered() => RpcError::Stopped,
        () = api.stream_needs_leader(&caller), if caller.requires_leader => RpcError::NoLeader,
        () = deadline_passed => RpcError::DeadlineExceeded,
    }
}
