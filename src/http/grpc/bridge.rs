//! Passes non-gRPC HTTP/2 requests to the application.
//!
//! Bodies are streamed in both directions under HTTP/2 flow control. Headers specific to an
//! HTTP/1.1 connection are dropped, and `Connection: close` becomes GOAWAY.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll},
};

use actix_http::{
    BoxedPayloadStream, HttpMessage as _, Payload, Request as Http1Request,
    body::{BodySize, MessageBody as _},
    error::PayloadError,
    header as http1,
};
use actix_web::HttpResponse;
use bytes::Bytes;
use futures_util::Stream;
use h2::{Reason, RecvStream, server::SendResponse};
use http::{
    HeaderName, HeaderValue, Method, Request, Response, StatusCode, header, request::Parts,
};

use super::{
    GrpcContext,
    discard::{discard, expected_len},
    keepalive::OpenCall,
    responder::{ClientGone, send_all},
    zero_copy::TrackedBytes,
};
use crate::{
    clock::wall_clock,
    http::{cors::HasCertificate, path::escape, response},
    memory::StallTimer,
    service::{auth::certificate::ClientInfo, load::connection::TrackedConnection},
};

/// Hop-by-hop headers, which describe a connection rather than a request or response.
const HOP_BY_HOP: [&str; 6] =
    ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"];

/// Handles a non-gRPC request. `open` counts it as in flight until the response is sent.
pub async fn handle(
    open: OpenCall,
    context: Rc<GrpcContext>,
    (from, tracked): (ClientInfo, Rc<TrackedConnection>),
    request: Request<RecvStream>,
    mut respond: SendResponse<TrackedBytes>,
) {
    let (head, body) = request.into_parts();
    let body_len = expected_len(&head.headers);
    let body = (!body.is_end_stream()).then(|| Body(Rc::new(RefCell::new(body))));
    let (is_head, stall_timer) = (head.method == Method::HEAD, context.stall_timer(from.address));
    let mut response = match to_http1_request(&head, body.clone(), from) {
        None => response::error_text(actix_http::StatusCode::BAD_REQUEST, "400 Bad Request\n")
            .map_into_boxed_body(),
        Some(request) => {
            drop(head);
            request.extensions_mut().insert(tracked);
            let mut pending = context.http.call(request);
            let response = poll_fn(|cx| {
                if let Poll::Ready(response) = pending.as_mut().poll(cx) {
                    return Poll::Ready(Some(response));
                }
                respond.poll_reset(cx).map(|_| None)
            });
            match response.await {
                Some(response) => response.map_or_else(HttpResponse::from, HttpResponse::from),
                None => return, // the client reset the stream
            }
        }
    };

    // actix reuses the heads of responses without resetting their version, and HTTP/1.0 implies `close`.
    response.head_mut().version = actix_http::Version::HTTP_2;
    let keeps_connection = response.head().keep_alive();
    // The client of a streamed response may keep its request open for as long as it likes.
    let body = body.filter(|_| response.body().size() != BodySize::Stream);
    if send(response, is_head, stall_timer, &mut respond).await.is_err() {
        return; // the client is gone
    }
    if !keeps_connection {
        open.release_connection();
    }
    if let Some(mut unread) = body.and_then(Body::into_unread) {
        Box::pin(discard(&mut unread, body_len)).await;
    }
}

/// Converts the request for the HTTP/1.1 handlers. Returns `None` if it has no target.
fn to_http1_request(head: &Parts, body: Option<Body>, from: ClientInfo) -> Option<Http1Request> {
    let target = escape(head.uri.path_and_query()?.as_str().as_bytes());
    let payload = match body {
        None => Payload::None,
        Some(body) => Payload::Stream { payload: Box::pin(body) as BoxedPayloadStream },
    };
    let mut request = Http1Request::with_payload(payload);
    if from.has_certificate {
        request.extensions_mut().insert(HasCertificate);
    }
    if let Some(certificate) = from.certificate {
        request.extensions_mut().insert(certificate);
    }
    let out = request.head_mut();
    out.method = actix_http::Method::from_bytes(head.method.as_str().as_bytes()).ok()?;
    out.uri = actix_http::Uri::try_from(&*target).ok()?;
    out.version = actix_http::Version::HTTP_2;
    out.peer_addr = from.address;
    for (name, value) in &head.headers {
        if let (false, Ok(name), Ok(value)) = (
            HOP_BY_HOP.contains(&name.as_str()),
            http1::HeaderName::from_bytes(name.as_ref()),
            http1::HeaderValue::from_bytes(value.as_bytes()),
        ) {
            out.headers.append(name, value);
        }
    }
    if let Some(authority) = head.uri.authority()
        && let Ok(host) = http1::HeaderValue::from_str(authority.as_str())
    {
        out.headers.insert(http1::HOST, host); // `:authority` takes precedence over a `host` header
    }
    Some(request)
}

/// A request body. Flow control capacity is released as the handler reads it.
#[derive(Clone)]
struct Body(Rc<RefCell<RecvStream>>);

impl Body {
    /// Returns the stream if the handler has dropped it before its end.
    fn into_unread(self) -> Option<RecvStream> {
        Rc::into_inner(self.0).map(RefCell::into_inner).filter(|stream| !stream.is_end_stream())
    }
}

impl Stream for Body {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut stream = self.0.borrow_mut();
        stream.poll_data(cx).map(|chunk| {
            let chunk = chunk?.map_err(|_| PayloadError::Incomplete(None));
            if let Ok(chunk) = &chunk {
                // Fails only if the stream was reset, which the next `poll_data` reports too.
                _ = stream.flow_control().release_capacity(chunk.len());
            }
            Some(chunk)
        })
    }
}

async fn send(
    response: HttpResponse,
    is_head: bool,
    mut stall_timer: StallTimer,
    respond: &mut SendResponse<TrackedBytes>,
) -> Result<(), ClientGone> {
    let (response, body) = response.into_parts();
    let mut body = pin!(body);
    let size = body.size();
    let is_empty = is_head || size == BodySize::None || size == BodySize::Sized(0);
    let mut stream = respond.send_response(head(&response, size), is_empty)?;
    if is_empty {
        return Ok(());
    }
    loop {
        let chunk = poll_fn(|cx| {
            if let Poll::Ready(chunk) = body.as_mut().poll_next(cx) {
                return Poll::Ready(Ok(chunk));
            }
            stream.poll_reset(cx).map(|_| Err(ClientGone))
        });
        match chunk.await? {
            Some(Ok(bytes)) => {
                send_all(&mut stream, bytes, &mut stall_timer, |_| Poll::<ClientGone>::Pending)
                    .await?;
            }
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Err(ClientGone);
            }
            None => return Ok(stream.send_data(TrackedBytes::default(), true)?),
        }
    }
}

fn head(response: &HttpResponse<()>, size: BodySize) -> Response<()> {
    let mut head = Response::new(());
    let status = StatusCode::from_u16(response.status().as_u16());
    *head.status_mut() = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = head.headers_mut();
    for (name, value) in response.headers() {
        if let (false, Ok(name), Ok(value)) = (
            HOP_BY_HOP.contains(&name.as_str()),
            HeaderName::from_bytes(name.as_ref()),
            HeaderValue::from_bytes(value.as_bytes()),
        ) {
            headers.append(name, value);
        }
    }
    if let BodySize::Sized(bytes) = size {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(bytes));
    }
    if let Some(date) = date() {
        headers.insert(header::DATE, date);
    }
    head
}

/// The current time in the format of the `date` header.
fn date() -> Option<HeaderValue> {
    let now = jiff::Timestamp::from_nanosecond(wall_clock().0.into()).ok()?;
    HeaderValue::from_str(&now.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()).ok()
}
