//! Serves the gateway's RPCs over `WebSocket` (RFC 6455). Browsers need this for streaming RPCs,
//! because they can neither send nor read an HTTP body incrementally.
//!
//! Each client message is one request, and each response is one message. Browsers cannot set
//! headers, so the handshake may carry a token in the subprotocol list as `Bearer, TOKEN`, as in
//! etcd.

use std::{
    cell::RefCell,
    future::poll_fn,
    mem,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use actix_http::{
    BoxedPayloadStream, Payload, RequestHead, StatusCode,
    body::MessageBody as _,
    error::PayloadError,
    header::{self, HeaderMap, HeaderValue},
    ws::{self, CloseCode, Codec, Frame, Item, Message},
};
use actix_web::HttpRequest;
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _, stream};
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::{Rpc, error, message_bytes_max, run, timeout};
use crate::{
    http::{
        body::RequestBody,
        context::ConnectionContext,
        credentials::caller,
        response::{self, ApiBody, ApiResponse},
    },
    service::auth::Credential,
};

/// Whether the request is a WebSocket upgrade.
pub fn is_wanted(request: &RequestHead) -> bool {
    let upgrade = request.headers().get(header::UPGRADE);
    upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Handles a WebSocket upgrade request.
pub(super) fn handle(
    api: &ConnectionContext,
    rpc: Rpc,
    request: &HttpRequest,
    body: RequestBody,
) -> ApiResponse {
    let mut upgrade_response = match ws::handshake(request.head()) {
        Ok(upgrade_response) => upgrade_response,
        Err(invalid) => {
            let text = format!("Bad Request: {invalid}\n");
            return response::error_text(StatusCode::BAD_REQUEST, text);
        }
    };
    let timeout = match timeout(request.head().headers()) {
        Ok(timeout) => timeout,
        Err(error) => return error::to_response(&error),
    };
    let mut caller = caller(request);
    if let Some(token) = token(request.head().headers()) {
        upgrade_response
            .insert_header((header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer")));
        caller.token = caller.token.or(Some(token.into()));
    }
    let bytes_max = message_bytes_max(api);
    let reader = Rc::new(RefCell::new(WebSocketReader {
        payload: body.take().0,
        codec: Codec::new().max_size(bytes_max),
        bytes_max,
        buffer: BytesMut::new(),
        partial: BytesMut::new(),
        is_unary_request: !matches!(rpc, Rpc::Streaming(rpc) if rpc.takes_stream()),
        is_complete: false,
        control: Vec::new(),
        is_closed: false,
    }));
    let messages: BoxedPayloadStream = Box::pin(Messages(Rc::clone(&reader)));
    let payload = Payload::Stream { payload: messages };
    let pending = run(api.clone(), rpc, caller, timeout, payload, None, None);
    let session = WebSocketSession {
        reader,
        pending: Some(Box::pin(pending)),
        body: None,
        line: BytesMut::new(),
        is_fragmented: false,
        is_closed: false,
    };
    let frames = stream::unfold(session, async |mut session| {
        let frames = poll_fn(|cx| session.poll(cx)).await?;
        Some((frames, session))
    });
    let api = api.clone();
    let frames =
        frames.map(move |frames| api.budgets.events.track_shared(api.connection(), frames));
    match upgrade_response.message_body(ApiBody::stream(frames)) {
        Ok(response) => response.into(),
        Err(_) => response::empty(StatusCode::INTERNAL_SERVER_ERROR), // impossible: fixed headers
    }
}

/// Extracts the token from the subprotocol list.
fn token(headers: &HeaderMap) -> Option<Credential> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let (scheme, token) = protocols.split_once(',')?;
    scheme.trim().eq_ignore_ascii_case("bearer").then(|| Credential::new(token.as_bytes()))
}

/// Reads the client's frames. Messages are passed to the RPC on demand; control frames are queued
/// for [`WebSocketSession`], which responds to them.
struct WebSocketReader {
    payload: Payload,
    codec: Codec,
    bytes_max: usize,
    buffer: BytesMut,
    /// The part of a fragmented message received so far.
    partial: BytesMut,
    /// Whether the RPC takes only one request.
    is_unary_request: bool,
    /// Whether the RPC has received all its requests.
    is_complete: bool,
    /// Control frames to send: pongs and the close frame.
    control: Vec<Message>,
    /// Whether the client has closed the WebSocket or sent invalid data.
    is_closed: bool,
}

impl WebSocketReader {
    /// Returns the client's next message, or `None` at the end of the stream.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            if self.is_closed {
                return Poll::Ready(None);
            }
            let message = match self.codec.decode(&mut self.buffer) {
                Ok(Some(Frame::Text(message) | Frame::Binary(message))) => Some(message),
                Ok(Some(Frame::Continuation(item))) => self.join_fragments(item),
                Ok(Some(Frame::Ping(bytes))) => {
                    // Respond only to the latest ping, so that a client that never reads cannot
                    // exhaust memory.
                    self.control.clear();
                    self.control.push(Message::Pong(bytes));
                    None
                }
                Ok(Some(Frame::Pong(_))) => None,
                Ok(Some(Frame::Close(reason))) => {
                    self.close(reason);
                    None
                }
                Ok(None) => {
                    match ready!(Pin::new(&mut self.payload).poll_next(cx)) {
                        Some(Ok(bytes)) => self.buffer.extend_from_slice(&bytes),
                        Some(Err(_)) | None => self.is_closed = true,
                    }
                    None
                }
                Err(_) => {
                    self.close(Some(CloseCode::Protocol.into()));
                    None
                }
            };
            if let Some(message) = message {
                return Poll::Ready(Some(message));
            }
        }
    }

    fn join_fragments(&mut self, item: Item) -> Option<Bytes> {
        let (Item::FirstText(part)
        | Item::FirstBinary(part)
        | Item::Continue(part)
        | Item::Last(part)) = &item;
        if self.partial.len() + part.len() > self.bytes_max {
            self.close(Some(CloseCode::Size.into()));
            return None;
        }
        self.partial.extend_from_slice(part);
        matches!(item, Item::Last(_)).then(|| mem::take(&mut self.partial).freeze())
    }

    fn close(&mut self, reason: Option<ws::CloseReason>) {
        self.control.push(Message::Close(reason));
        self.is_closed = true;
    }
}

/// The client's messages, exposed as a request body.
struct Messages(Rc<RefCell<WebSocketReader>>);

impl Stream for Messages {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut reader = self.0.borrow_mut();
        if reader.is_complete {
            return Poll::Ready(None);
        }
        let message = ready!(reader.poll_message(cx));
        reader.is_complete = reader.is_unary_request || message.is_none();
        Poll::Ready(message.map(Ok))
    }
}

/// Sends the frames of a WebSocket: responses, pongs and the close frame.
struct WebSocketSession {
    reader: Rc<RefCell<WebSocketReader>>,
    pending: Option<Pin<Box<dyn Future<Output = ApiResponse>>>>,
    body: Option<ApiBody>,
    /// The buffered start of an incomplete line.
    line: BytesMut,
    /// Whether the first fragment of a large response has been sent.
    is_fragmented: bool,
    is_closed: bool,
}

impl WebSocketSession {
    /// Returns the next frames to send. `None` after the close frame.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.is_closed {
            return Poll::Ready(None);
        }
        let mut out = BytesMut::new();
        let lines = self.poll_lines(cx);
        let mut reader = self.reader.borrow_mut();
        if reader.is_complete {
            // The RPC has stopped reading, but pings and the close frame must still be processed.
            while let Poll::Ready(Some(_)) = reader.poll_message(cx) {}
        }
        let mut messages = mem::take(&mut reader.control);
        self.is_closed = reader.is_closed;
        match lines {
            Poll::Ready(Some(lines)) if !self.is_closed => {
                messages.extend(lines);
            }
            Poll::Ready(None) if !self.is_closed => {
                messages.push(Message::Close(Some(CloseCode::Normal.into())));
                self.is_closed = true;
            }
            _ => {}
        }
        for message in messages {
            if reader.codec.encode(message, &mut out).is_err() {
                self.is_closed = true; // the message cannot be encoded
            }
        }
        match (out.is_empty(), self.is_closed) {
            (false, _) => Poll::Ready(Some(out.freeze())),
            (true, true) => Poll::Ready(None),
            (true, false) => Poll::Pending,
        }
    }

    /// Returns one or more response lines, or a fragment of a long line. Returns `None` at the end
    /// of the response.
    fn poll_lines(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<Message>>> {
        loop {
            if let Some(pending) = &mut self.pending {
                let (_, body) = ready!(pending.as_mut().poll(cx)).into_parts();
                (self.pending, self.body) = (None, Some(body));
            }
            let Some(body) = &mut self.body else { return Poll::Ready(None) };
            let is_chunked = matches!(body, ApiBody::Chunked(..));
            match ready!(Pin::new(body).poll_next(cx)) {
                Some(Ok(chunk)) if is_chunked => {
                    let is_first = !mem::replace(&mut self.is_fragmented, true);
                    let item =
                        if is_first { Item::FirstText(chunk) } else { Item::Continue(chunk) };
                    return Poll::Ready(Some(vec![Message::Continuation(item)]));
                }
                None if self.is_fragmented => {
                    self.body = None;
                    return Poll::Ready(Some(vec![Message::Continuation(
                        Item::Last(Bytes::new()),
                    )]));
                }
                Some(Ok(chunk)) => {
                    let last_break = chunk.iter().rposition(|&byte| byte == b'\n');
                    let line_len = self.line.len();
                    self.line.extend_from_slice(&chunk);
                    let Some(last_break) = last_break else { continue };
                    let lines = split_lines(&self.line.split_to(line_len + last_break + 1));
                    self.line = BytesMut::from(&self.line[..]); // frees the memory of those lines
                    if !lines.is_empty() {
                        return Poll::Ready(Some(lines));
                    }
                }
                None | Some(Err(_)) => {
                    self.body = None;
                    let rest = mem::take(&mut self.line);
                    return Poll::Ready((!rest.is_empty()).then(|| split_lines(&rest)));
                }
            }
        }
    }
}

fn split_lines(lines: &[u8]) -> Vec<Message> {
    let lines = lines.split(|&byte| byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| Message::Text(String::from_utf8_lossy(line).into_owned().into())).collect()
}
