//! Handles one gRPC request: resolves the method and, for a unary RPC, runs it from the request
//! message through to the trailers. Streaming RPCs are handed to [`streaming`].

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll},
};

use h2::{RecvStream, server::SendResponse};
use http::{HeaderName, HeaderValue, Request, header};
use tokio::time::{Sleep, sleep};

use super::{
    GrpcContext,
    codec::{self, Proto},
    health,
    incoming::GrpcRequestStream,
    keepalive::OpenCall,
    metadata::{ClientVersion, Metadata, check_origin},
    methods::{Method, is_service, split_path},
    responder::{ClientGone, GrpcResponder},
    streaming,
    zero_copy::TrackedBytes,
};
use crate::{
    freshness::FreshnessState,
    http::{
        chunked::EncodedResponse,
        v3::error::{Code, RpcError},
    },
    memory::SHORT_BYTES,
    service::{
        auth::certificate::ClientInfo,
        load::{connection::TrackedConnection, trace::RequestTrace},
    },
};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const PROCESS: HeaderName = HeaderName::from_static(callboard_common::activity::PROCESS_METADATA);

/// Starts a gRPC call, spawning a dedicated task unless the call is invalid. `open` counts it as in
/// flight until it ends.
pub fn start(
    open: OpenCall,
    context: &Rc<GrpcContext>,
    (from, tracked): (&ClientInfo, &Rc<TrackedConnection>),
    client_version: &ClientVersion,
    request: Request<RecvStream>,
    respond: SendResponse<TrackedBytes>,
    is_reset: bool,
) {
    let (head, body) = request.into_parts();
    let stall_timer = context.stall_timer(from.address);
    let mut responder = GrpcResponder::new(respond, stall_timer, client_version.is_before_3_6);
    // Send errors are ignored here and below: they mean that the client has gone away.
    let admitted = check_origin(&context.cors, &head, from);
    let mut metadata =
        match admitted.and_then(|()| Metadata::read(&head, from, &tracked.credential)) {
            Ok(metadata) => metadata,
            Err(invalid) => {
                _ = responder.reject_call(&invalid);
                return;
            }
        };
    let path = head.uri.path();
    let Some(method) = Method::from_path(path) else {
        _ = responder.send_error(&unknown_method(path));
        return;
    };
    if let Err(error) = context.api.require_certificate_or_auth(|| from.has_certificate)
        && !matches!(method, Method::HealthCheck | Method::HealthWatch)
    {
        _ = responder.send_error(&RpcError::new(Code::PermissionDenied, error));
        return;
    }
    method.imply_max_stale(&context.api, &mut metadata.caller);
    // etcd accepts no connections before it has caught up, so its clients expect no errors then.
    let is_catching_up = context.api.published.freshness.state() == FreshnessState::CatchingUp;
    responder.refusable = (is_catching_up && !metadata.caller.is_callboard).then(|| open.clone());
    responder.explains_denials = metadata.caller.is_callboard;
    responder.count(&context.api.monitoring.grpc, method);
    client_version.metrics.count(method.kind() == "unary");
    if is_reset {
        return; // dropping the responder counts the call as canceled
    }
    let (api, bytes_max) = (context.worker.on(Rc::clone(tracked)), context.message_bytes_max);
    let mut incoming = GrpcRequestStream::new(api, bytes_max, method, body, metadata.encoding);
    let text = |name: HeaderName| head.headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
    let mut trace = RequestTrace::new(tracked, text(header::USER_AGENT), text(FORWARDED_FOR));
    if matches!(method, Method::Streaming(_)) {
        trace.set_process(text(PROCESS));
    }
    let context = Rc::clone(context);
    match method {
        // Borrow the arguments: otherwise the call's future reserves space for them twice, once as
        // owned values and once for passing them on.
        Method::Unary(_) | Method::HealthCheck => actix::spawn(async move {
            let _open = open;
            let ended = {
                let call =
                    pin!(run_unary(&context, method, &metadata, &mut incoming, &mut responder));
                trace.run(call).await
            };
            if ended.is_ok() && !incoming.has_ended() {
                Box::pin(incoming.finish()).await;
            }
        }),
        Method::Streaming(_) | Method::HealthWatch | Method::Reflection => {
            actix::spawn(async move {
                let _open = open;
                trace.set_long_lived();
                let call =
                    pin!(streaming::handle(&context, method, &metadata, incoming, responder));
                _ = trace.run(call).await;
            })
        }
    };
}

async fn run_unary(
    context: &GrpcContext,
    method: Method,
    metadata: &Metadata,
    incoming: &mut GrpcRequestStream,
    responder: &mut GrpcResponder,
) -> Result<(), ClientGone> {
    let mut deadline = metadata.timeout.map(|timeout| Box::pin(sleep(timeout)));
    let outcome = {
        let mut rpc_future = pin!(async {
            let request = poll_fn(|cx| incoming.poll_single(cx)).await?;
            context.api.require_leader(&metadata.caller).await?;
            let Method::Unary(rpc) = method else {
                return health::check(&context.api, request).map(EncodedResponse::from);
            };
            rpc.call(&incoming.rpcs(), &metadata.caller, &Proto::Unary, request).await
        });
        poll_fn(|cx| {
            if let Poll::Ready(outcome) = rpc_future.as_mut().poll(cx) {
                return Poll::Ready(Ok(outcome));
            }
            if let Poll::Ready(client_gone) = responder.poll_gone(cx) {
                return Poll::Ready(Err(client_gone));
            }
            poll_deadline(&mut deadline, cx).map(|()| Ok(Err(RpcError::DeadlineExceeded)))
        })
        .await?
    };
    responder.stale_age = metadata.caller.stale_age();
    match outcome {
        Ok(EncodedResponse::Whole(frame)) if frame.is_empty() => {
            responder.send_error(&codec::too_long())
        }
        Ok(EncodedResponse::Whole(frame)) if frame.len() <= SHORT_BYTES => {
            responder.send_short(frame)?;
            responder.finish()
        }
        Ok(response) => {
            // The rest of the response is not sent once the deadline has passed.
            let is_late =
                |cx: &mut Context<'_>| poll_deadline(&mut deadline, cx).map(|()| ClientGone);
            Box::pin(send_long(response, responder, is_late)).await?;
            responder.finish()
        }
        Err(error) => responder.send_error(&error),
    }
}

async fn send_long(
    response: EncodedResponse,
    responder: &mut GrpcResponder,
    mut is_late: impl FnMut(&mut Context<'_>) -> Poll<ClientGone>,
) -> Result<(), ClientGone> {
    match response {
        EncodedResponse::Whole(frame) => responder.send(frame, 1, is_late).await,
        EncodedResponse::Chunked(chunks) => {
            for (at, chunk) in chunks.enumerate() {
                responder.send(chunk, usize::from(at == 0), &mut is_late).await?;
            }
            Ok(())
        }
    }
}

/// Ready when the call's deadline has passed. Pending without a deadline.
fn poll_deadline(deadline: &mut Option<Pin<Box<Sleep>>>, cx: &mut Context<'_>) -> Poll<()> {
    deadline.as_mut().map_or(Poll::Pending, |sleep| sleep.as_mut().poll(cx))
}

/// The error for an unknown method, with the same messages as grpc-go.
fn unknown_method(path: &str) -> RpcError {
    let text = match split_path(path) {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if is_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    RpcError::with_text(Code::Unimplemented, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_for_unknown_methods_match_grpc_go() {
        for (path, text) in [
            ("/etcdserverpb.KV/Rang", "unknown method Rang for service etcdserverpb.KV"),
            ("/etcdserverpb.KW/Range", "unknown service etcdserverpb.KW"),
            ("/a/b/c", "unknown service a/b"),
            ("/", "malformed method name: \"/\""),
            ("/x", "malformed method name: \"/x\""),
        ] {
            assert_eq!(unknown_method(path).message(), text, "{path}");
        }
    }
}
