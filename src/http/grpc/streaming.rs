//! Runs an RPC with streaming responses. The stream ends when the service closes it, the client
//! disconnects, its deadline expires or the member shuts down. Clients can also opt to end it when
//! the cluster has no leader.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};

use tokio::time::{Sleep, sleep};

use super::{
    GrpcContext,
    codec::Proto,
    health,
    incoming::GrpcRequestStream,
    metadata::Metadata,
    methods::Method,
    reflection,
    responder::{ClientGone, GrpcResponder},
    response_batch::ResponseBatcher,
};
use crate::{
    http::{
        v3::{ResponseStream, error::RpcError, methods::EncodedMessages},
        wake_tracker::WakeTracker,
    },
    service::{ApiContext, load::trace},
};

/// Why a stream was cancelled, or the error returned by its service.
enum StreamEnd {
    Gone,
    Error(RpcError),
}

impl From<ClientGone> for StreamEnd {
    fn from(_: ClientGone) -> StreamEnd {
        StreamEnd::Gone
    }
}

/// Runs a streaming RPC and sends its responses.
pub(super) async fn handle(
    context: &GrpcContext,
    method: Method,
    metadata: &Metadata,
    incoming: GrpcRequestStream,
    mut responder: GrpcResponder,
) -> Result<(), ClientGone> {
    if let Err(error) = context.api.require_leader(&metadata.caller).await {
        return responder.send_error(&error.into());
    }
    responder.stale_age = metadata.caller.stale_age();
    let mut cancel = CancelConditions::new(&context.api, metadata);
    match run(context, method, metadata, incoming, &mut responder, &mut cancel).await {
        Ok(()) => responder.finish(),
        Err(StreamEnd::Error(error)) => responder.send_error(&error),
        Err(StreamEnd::Gone) => Err(ClientGone),
    }
}

/// Starts the RPC and sends its responses until the stream ends.
async fn run(
    context: &GrpcContext,
    method: Method,
    metadata: &Metadata,
    incoming: GrpcRequestStream,
    responder: &mut GrpcResponder,
    cancel: &mut CancelConditions,
) -> Result<(), StreamEnd> {
    let responses = {
        let mut starting = pin!(start_rpc(context, method, metadata, incoming));
        poll_fn(|cx| match starting.as_mut().poll(cx) {
            Poll::Ready(responses) => Poll::Ready(responses.map_err(StreamEnd::Error)),
            Poll::Pending => poll_cancelled(responder, cancel, cx).map(Err),
        })
        .await?
    };
    let mut batcher = ResponseBatcher::new(responses);
    loop {
        let batch = poll_fn(|cx| match poll_cancelled(responder, cancel, cx) {
            Poll::Ready(end) => Poll::Ready(Err(end)),
            Poll::Pending => batcher.poll(cx).map(Ok),
        })
        .await?;
        let mut is_last = batch.is_last;
        if !batch.bytes.is_empty() {
            let try_send = || responder.try_send(&batch.bytes, batch.messages);
            if !cancel.reset_wakes.suppress_wakes(try_send)? {
                is_last = false; // the stream may wake this task while it waits for flow control
                let is_cancelled = |cx: &mut Context<'_>| cancel.poll(cx).map(StreamEnd::Error);
                trace::set_blocked();
                responder.send(batch.bytes, batch.messages, is_cancelled).await?;
                cancel.reset_wakes.set_woken();
            }
            if !batcher.has_next() {
                trace::hand_over();
            }
        }
        match batch.end {
            None => {}
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => return Err(StreamEnd::Error(error)),
        }
        if is_last {
            wait_for_wake(responder, cancel).await?;
        }
    }
}

/// Waits until the task is woken, or the stream is cancelled.
async fn wait_for_wake(
    responder: &mut GrpcResponder,
    cancel: &mut CancelConditions,
) -> Result<(), StreamEnd> {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(Ok(()));
        }
        poll_cancelled(responder, cancel, cx).map(Err)
    })
    .await
}

async fn start_rpc(
    context: &GrpcContext,
    method: Method,
    metadata: &Metadata,
    mut incoming: GrpcRequestStream,
) -> Result<ResponseStream<EncodedMessages>, RpcError> {
    match method {
        Method::Streaming(rpc) => {
            let codec = if method.takes_stream() { &Proto::Streamed } else { &Proto::Unary };
            rpc.call(&incoming.rpcs(), &metadata.caller, codec, Box::pin(incoming)).await
        }
        Method::HealthWatch => {
            let request = poll_fn(|cx| incoming.poll_single(cx)).await?;
            health::watch(&context.api, request)
        }
        Method::Reflection => Ok(reflection::handle(Box::pin(incoming))),
        Method::Unary(_) | Method::HealthCheck => unreachable!("not a streaming method"),
    }
}

fn poll_cancelled(
    responder: &mut GrpcResponder,
    cancel: &mut CancelConditions,
    cx: &mut Context<'_>,
) -> Poll<StreamEnd> {
    if let Some(mut cx) = cancel.reset_wakes.take_woken(cx)
        && let Poll::Ready(gone) = responder.poll_gone(&mut cx)
    {
        return Poll::Ready(gone.into());
    }
    cancel.poll(cx).map(StreamEnd::Error)
}

/// The events that cancel a stream. They are rare, so each is polled only after it has woken the
/// task.
struct CancelConditions {
    wakes: WakeTracker,
    /// Tracks resets by the client. h2 uses the same waker for flow control, so sending wakes it as
    /// well.
    reset_wakes: WakeTracker,
    stopping: Pin<Box<dyn Future<Output = ()>>>,
    deadline: Option<Pin<Box<Sleep>>>,
    /// Set if the client requires a leader (`hasleader` metadata).
    leader_lost: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

impl CancelConditions {
    fn new(api: &Arc<ApiContext>, metadata: &Metadata) -> CancelConditions {
        let (shutdown_api, no_leader) =
            (Arc::clone(api), api.stream_needs_leader(&metadata.caller));
        CancelConditions {
            wakes: WakeTracker::default(),
            reset_wakes: WakeTracker::default(),
            stopping: Box::pin(async move { shutdown_api.shutdown.triggered().await }),
            deadline: metadata.timeout.map(|timeout| Box::pin(sleep(timeout))),
            leader_lost: metadata.caller.requires_leader.then(|| Box::pin(no_leader) as _),
        }
    }

    fn poll(&mut self, cx: &Context<'_>) -> Poll<RpcError> {
        let Some(mut cx) = self.wakes.take_woken(cx) else { return Poll::Pending };
        let cx = &mut cx;
        if self.stopping.as_mut().poll(cx).is_ready() {
            return Poll::Ready(RpcError::Stopped);
        }
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(RpcError::DeadlineExceeded);
        }
        let no_leader = self.leader_lost.as_mut();
        no_leader.map_or(Poll::Pending, |no_leader| {
            no_leader.as_mut().poll(cx).map(|()| RpcError::NoLeader)
        })
    }
}
