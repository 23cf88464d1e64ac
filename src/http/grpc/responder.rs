//! Sends the response to one gRPC call: headers, messages, and trailers with the status. A response
//! without messages carries its status in the headers.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::{Buf as _, Bytes};
use h2::{Reason, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::{
    framing::HEAD_BYTES,
    keepalive::OpenCall,
    metadata::{ENCODINGS, InvalidCall},
    methods::Method,
    zero_copy::TrackedBytes,
};
use crate::{
    http::v3::error::{Code, RpcError},
    memory::{SHORT_BYTES, StallTimer},
    service::{
        load::{clients::Counter, trace},
        rpc_metrics::{CallMetricsGuard, GrpcMetrics},
    },
};

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const STALE: HeaderName = HeaderName::from_static("callboard-stale");
const DENIAL: HeaderName = HeaderName::from_static(callboard_common::activity::DENIAL_METADATA);
const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Messages up to this size are passed to h2 in one call. Larger ones are sent in chunks as flow
/// control allows.
const SHORT_SEND_BYTES: usize = 16 * 1024;
/// Chunk size for large messages.
const CHUNK_BYTES: usize = 64 * 1024;

/// The client reset the call or the connection was lost, so no response can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientGone;

impl From<h2::Error> for ClientGone {
    fn from(_: h2::Error) -> ClientGone {
        ClientGone
    }
}

/// Sends the response to one call and records the outcome in the metrics. If dropped early, the
/// call is recorded as cancelled.
pub struct GrpcResponder {
    respond: SendResponse<TrackedBytes>,
    stream: Option<SendStream<TrackedBytes>>,
    stall_timer: StallTimer,
    metrics: Option<CallMetricsGuard>,
    /// Whether the client was built for etcd 3.5 or older.
    is_client_before_3_6: bool,
    /// The age in seconds, if the response has stale data.
    pub stale_age: Option<u64>,
    /// Whether a denial is explained in the metadata, which only Callboard's commands read.
    pub explains_denials: bool,
    /// If set, `no leader` refuses this call's stream and releases its connection. gRPC libraries then
    /// repeat the call on another member, even if it is a write.
    pub refusable: Option<OpenCall>,
}

impl GrpcResponder {
    /// Prepares a response. The client's version affects one error code.
    pub fn new(
        respond: SendResponse<TrackedBytes>,
        stall_timer: StallTimer,
        is_client_before_3_6: bool,
    ) -> GrpcResponder {
        GrpcResponder {
            respond,
            stream: None,
            stall_timer,
            metrics: None,
            is_client_before_3_6,
            stale_age: None,
            explains_denials: false,
            refusable: None,
        }
    }

    /// Returns the status code for an error. When a learner rejects a request, clients built for
    /// etcd 3.5 or older retry on another member only if they receive the code that their version
    /// uses.
    fn code_for(&self, error: &RpcError) -> Code {
        match error {
            RpcError::NotSupportedForLearner if self.is_client_before_3_6 => Code::Unavailable,
            error => error.code(),
        }
    }

    /// Starts recording the call in the metrics for `method`.
    pub fn count(&mut self, grpc_metrics: &Arc<GrpcMetrics>, method: Method) {
        self.metrics = Some(CallMetricsGuard::begin(grpc_metrics, method.index()));
    }

    fn record_end(&mut self, code: Option<Code>) {
        if let Some(metrics) = &mut self.metrics {
            metrics.end(code.map(|code| code as usize));
        }
    }

    /// Ready when the client has reset the call or its connection is lost.
    pub fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<ClientGone> {
        let reset = match &mut self.stream {
            None => self.respond.poll_reset(cx),
            Some(stream) => stream.poll_reset(cx),
        };
        reset.map(|_| ClientGone)
    }

    /// Sends `messages` framed messages, preceded by the headers if not yet sent. While blocked on
    /// flow control it polls `interrupted`, and abandons the rest once that is ready.
    pub async fn send<E: From<ClientGone>>(
        &mut self,
        frames: Bytes,
        messages: usize,
        interrupted: impl FnMut(&mut Context<'_>) -> Poll<E>,
    ) -> Result<(), E> {
        self.count_sent(&frames, messages);
        self.stream()?;
        let stream = self.stream.as_mut().ok_or(ClientGone)?;
        send_all(stream, frames, &mut self.stall_timer, interrupted).await
    }

    /// Sends `messages` framed messages if they are small and flow control permits it immediately.
    /// Returns whether they were sent.
    pub fn try_send(&mut self, frames: &Bytes, messages: usize) -> Result<bool, ClientGone> {
        let sent = try_send_short(self.stream()?, frames)?;
        if sent {
            self.count_sent(frames, messages);
        }
        Ok(sent)
    }

    /// Sends the only message of a response, which must not exceed `SHORT_BYTES`: h2 buffers it
    /// until flow control permits sending.
    pub fn send_short(&mut self, frame: Bytes) -> Result<(), ClientGone> {
        self.count_sent(&frame, 1);
        Ok(self.stream()?.send_data(frame.into(), false)?)
    }

    fn count_sent(&self, frames: &Bytes, messages: usize) {
        trace::count(Counter::SentBytes, frames.len());
        if let Some(metrics) = &self.metrics {
            metrics.sent(messages, frames.len().saturating_sub(messages * HEAD_BYTES));
        }
    }

    fn stream(&mut self) -> Result<&mut SendStream<TrackedBytes>, ClientGone> {
        match &mut self.stream {
            Some(stream) => Ok(stream),
            none => {
                let mut head = head(StatusCode::OK);
                if let Some(age) = self.stale_age {
                    head.headers_mut().insert(STALE, age.into());
                }
                Ok(none.insert(self.respond.send_response(head, false)?))
            }
        }
    }

    /// Ends the call with status OK.
    pub fn finish(&mut self) -> Result<(), ClientGone> {
        self.record_end(None);
        let stream = self.stream()?;
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(STATUS, HeaderValue::from_static("0"));
        Ok(stream.send_trailers(trailers)?)
    }

    /// Ends the call with an error.
    pub fn send_error(&mut self, error: &RpcError) -> Result<(), ClientGone> {
        self.send_error_with(head(StatusCode::OK), error)
    }

    /// Rejects a request whose headers are invalid for a gRPC call.
    pub fn reject_call(&mut self, invalid: &InvalidCall) -> Result<(), ClientGone> {
        let mut head = head(invalid.status);
        if invalid.is_encoding {
            head.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static(ENCODINGS));
        }
        self.send_error_with(head, &invalid.error)
    }

    /// Ends the call with an error, which is sent in `head` if no headers have been sent yet.
    fn send_error_with(
        &mut self,
        mut head: Response<()>,
        error: &RpcError,
    ) -> Result<(), ClientGone> {
        let code = self.code_for(error);
        self.record_end(Some(code));
        if error.is_rejection() || code == Code::ResourceExhausted {
            trace::mark(Counter::Rejections);
        }
        let denial = error.denial().filter(|_| self.explains_denials);
        let denial =
            denial.and_then(|it| Some((DENIAL, HeaderValue::try_from(it.to_string()).ok()?)));
        if let Some(stream) = &mut self.stream {
            let mut trailers = HeaderMap::with_capacity(2);
            trailers.extend(denial);
            put_status(&mut trailers, code, error.message());
            return Ok(stream.send_trailers(trailers)?);
        }
        if let (Some(call), RpcError::NoLeader) = (&self.refusable, error) {
            call.release_connection();
            self.respond.send_reset(Reason::REFUSED_STREAM);
            return Ok(());
        }
        put_status(head.headers_mut(), code, error.message());
        head.headers_mut().extend(denial);
        self.respond.send_response(head, true)?;
        Ok(())
    }
}

/// Sends bytes as memory and flow control allow, polling `interrupted` while blocked. If the client
/// stalls for too long, the stream is reset.
pub async fn send_all<E: From<ClientGone>>(
    stream: &mut SendStream<TrackedBytes>,
    mut bytes: Bytes,
    stall_timer: &mut StallTimer,
    mut interrupted: impl FnMut(&mut Context<'_>) -> Poll<E>,
) -> Result<(), E> {
    if try_send_short(stream, &bytes)? {
        return Ok(());
    }
    if bytes.len() > SHORT_SEND_BYTES
        && let Some(mut turn) = stall_timer.memory.sends.start_response(bytes.len())
    {
        let waited = poll_fn(|cx| match interrupted(cx) {
            Poll::Ready(end) => Poll::Ready(Err(end)),
            Poll::Pending if stream.poll_reset(cx).is_ready() => {
                Poll::Ready(Err(ClientGone.into()))
            }
            Poll::Pending => Pin::new(&mut turn).poll(cx).map(|_| Ok(())),
        });
        waited.await.inspect_err(|_| turn.abort())?;
    }
    let is_long = bytes.len() > SHORT_BYTES;
    while bytes.has_remaining() {
        stream.reserve_capacity(bytes.len().min(CHUNK_BYTES));
        let capacity = poll_fn(|cx| {
            if let Poll::Ready(end) = interrupted(cx) {
                return Poll::Ready(Err(end));
            }
            match stream.capacity() {
                0 => match stream.poll_capacity(cx) {
                    Poll::Ready(Some(Ok(capacity))) => Poll::Ready(Ok(capacity)),
                    Poll::Ready(_) => Poll::Ready(Err(ClientGone.into())),
                    Poll::Pending => stall_timer.poll_stream(is_long, cx).map(|()| {
                        // After CANCEL, etcd's client would end its watches for good. After
                        // REFUSED_STREAM, gRPC might repeat a write.
                        stream.send_reset(Reason::INTERNAL_ERROR);
                        Err(ClientGone.into())
                    }),
                },
                capacity => Poll::Ready(Ok(capacity)),
            }
        })
        .await?;
        stall_timer.reset();
        let chunk = bytes.split_to(capacity.min(bytes.len()));
        stream.send_data(chunk.into(), false).map_err(|_| E::from(ClientGone))?;
    }
    Ok(())
}

/// Sends bytes if they are short and flow control permits it immediately. Returns whether they were
/// sent.
fn try_send_short(
    stream: &mut SendStream<TrackedBytes>,
    bytes: &Bytes,
) -> Result<bool, ClientGone> {
    if bytes.len() > SHORT_SEND_BYTES {
        return Ok(false);
    }
    stream.reserve_capacity(bytes.len());
    if stream.capacity() < bytes.len() {
        return Ok(false);
    }
    stream.send_data(bytes.clone().into(), false)?;
    Ok(true)
}

fn head(status: StatusCode) -> Response<()> {
    let mut head = Response::new(());
    *head.status_mut() = status;
    head.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE);
    head
}

fn put_status(headers: &mut HeaderMap, code: Code, message: &str) {
    headers.insert(STATUS, HeaderValue::from(code as u16));
    if let Ok(text) = HeaderValue::from_maybe_shared(Bytes::from(percent_encoded(message))) {
        headers.insert(MESSAGE, text);
    }
}

/// Percent-encodes a string for `grpc-message`. Escapes `%` and everything other than visible ASCII
/// and spaces.
fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::memory::{MemoryPolicy, MemoryStatus};

    #[actix::test]
    async fn a_long_response_waits_until_its_turn_or_its_end() {
        for end in ["turn", "reset", "deadline"] {
            let (near, far) = tokio::io::duplex(1 << 20);
            let (mut client, connection) = h2::client::handshake(far).await.unwrap();
            actix::spawn(connection);
            let request = http::Request::get("http://localhost/").body(()).unwrap();
            let (_response, mut body) = client.send_request(request, false).unwrap();
            let mut server = h2::server::Builder::new().handshake(near).await.unwrap();
            let (_request, mut respond) = server.accept().await.unwrap().unwrap();
            actix::spawn(async move { server.accept().await });
            let mut stream = respond.send_response(Response::new(()), false).unwrap();

            let memory = Arc::<MemoryStatus>::default();
            let full = MemoryPolicy { free_bytes: Some(0), ..<_>::default() };
            memory.publish(full, Duration::ZERO);
            while memory.sends.start(SHORT_SEND_BYTES).is_none() {}
            let mut timer = StallTimer::new(&memory, Duration::from_mins(1), None);
            let (deadline, mut passed) = tokio::sync::oneshot::channel::<()>();
            let bytes = vec![0; SHORT_SEND_BYTES + 1].into();
            let mut sending = Box::pin(send_all(&mut stream, bytes, &mut timer, |cx| {
                passed.poll_unpin(cx).map(|_| ClientGone)
            }));
            assert_eq!(sending.as_mut().now_or_never(), None);
            match end {
                "turn" => memory.publish(full, Duration::ZERO),
                "reset" => body.send_reset(Reason::CANCEL),
                _ => drop(deadline),
            }
            assert_eq!(sending.await.is_ok(), end == "turn", "{end}");
        }
    }

    #[test]
    fn messages_are_percent_encoded() {
        for (text, expected) in [
            ("etcdserver: no leader", "etcdserver: no leader"),
            ("100%", "100%25"),
            ("ä\n\u{7f}", "%C3%A4%0A%7F"),
            ("", ""),
        ] {
            assert_eq!(percent_encoded(text), expected, "{text}");
        }
    }

    #[test]
    fn status_codes_are_sent_as_numbers() {
        let mut headers = HeaderMap::new();
        put_status(&mut headers, Code::Unauthenticated, "x");
        assert_eq!(headers[STATUS], "16");
        assert_eq!(headers[MESSAGE], "x");
    }
}
