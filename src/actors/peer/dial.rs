//! Connects to a peer: TCP, TLS if the URL requires it, and an HTTP/1.1 upgrade handshake.

use std::{
    collections::BTreeMap,
    error::Error,
    io::ErrorKind,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use callboard_common::{
    dial::LOOKUP_TIMEOUT,
    http1::{Connection, upgraded_stream},
};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{HeaderMap, Request, StatusCode, header};
use tokio::{sync::mpsc, time::timeout};

use super::engine::ConnectFailure;
use crate::{
    published::PublishedState,
    tls::{Dialer, MaybeTlsStream, PeerAddress, is_plain_text},
    types::MemberId,
    wire::{
        HelloError,
        hello::{NAME, PROOF, RECORDED, REVERSE_STREAM_PATH, STREAM_PATH, UPGRADE},
        introduction::Introduction,
        timeouts::CONNECT_TIMEOUT,
    },
};

/// The maximum number of bytes read from an error response.
const REJECTION_BYTES_MAX: usize = 1024;

/// A stream whose handshake is complete.
#[derive(Debug)]
pub struct Connected {
    pub io: MaybeTlsStream,
    /// Bytes received along with the peer's headers.
    pub read_already: Bytes,
    /// The size of the roster that the peer has got.
    pub roster_size: usize,
}

/// Which member sends its messages on a stream.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    /// The one that connects.
    Forward,
    /// The one that accepts. `is_recorded` is whether the other has stored its ID.
    Reverse { is_recorded: bool },
}

/// Passes reverse streams from the peer port to the tasks that send on them. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ReverseStreams(Arc<Mutex<BTreeMap<MemberId, mpsc::Sender<Connected>>>>);

impl ReverseStreams {
    /// Returns the streams that `peer` opens from now on.
    pub(super) fn subscribe(&self, peer: MemberId) -> mpsc::Receiver<Connected> {
        let (sender, receiver) = mpsc::channel(1);
        let mut senders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        senders.retain(|_, sender| !sender.is_closed());
        senders.insert(peer, sender);
        receiver
    }

    /// Passes a stream to the task for `peer`, or closes it if that cannot take one.
    pub fn offer(&self, peer: MemberId, stream: Connected) {
        if let Some(sender) = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&peer) {
            _ = sender.try_send(stream); // the peer opens another
        }
    }
}

/// Opens a stream with the member `to` at one URL. Also returns the headers of its response.
pub async fn dial(
    dialer: &Dialer,
    (to, url): (MemberId, &str),
    direction: Direction,
    published: &PublishedState,
) -> Result<(Connected, HeaderMap), ConnectFailure> {
    let unreachable = |reason: &str| ConnectFailure::Unreachable(format!("{url}: {reason}"));
    let address = PeerAddress::parse(url).ok_or_else(|| {
        unreachable("expected http://host:port, https://host:port or unix://path")
    })?;
    let io = dialer.dial(&address, CONNECT_TIMEOUT).await.map_err(|error| {
        if is_plain_text(&error) {
            return unreachable("the peer uses plain HTTP, not TLS");
        }
        if error.kind() == ErrorKind::ConnectionRefused {
            return ConnectFailure::Refused(format!("{url}: {}", text_with_sources(&error)));
        }
        unreachable(&text_with_sources(&error))
    })?;
    // Before it responds, the peer may look up the names in this member's certificate.
    let limit = if io.is_secure() { CONNECT_TIMEOUT + LOOKUP_TIMEOUT } else { CONNECT_TIMEOUT };
    let attempt = timeout(limit, upgrade(io, (to, url), &address, direction, published));
    attempt.await.map_err(|_| unreachable("connection timed out"))?
}

/// Performs the HTTP handshake on an open connection.
async fn upgrade(
    io: MaybeTlsStream,
    (to, url): (MemberId, &str),
    address: &PeerAddress,
    direction: Direction,
    published: &PublishedState,
) -> Result<(Connected, HeaderMap), ConnectFailure> {
    let unreachable = |reason: String| ConnectFailure::Unreachable(format!("{url}: {reason}"));
    let failed = |error: &dyn Error| unreachable(text_with_sources(error));
    let mut connection = Connection::open(io).await.map_err(|error| failed(&error))?;
    let hello = published.hello(to);
    let roster_size = hello.introduction.roster.size();
    let mut request = match direction {
        Direction::Forward => Request::get(STREAM_PATH),
        Direction::Reverse { is_recorded: false } => Request::get(REVERSE_STREAM_PATH),
        Direction::Reverse { .. } => Request::get(REVERSE_STREAM_PATH).header(RECORDED, "true"),
    };
    request = request
        .header(header::HOST, address.host_header())
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, UPGRADE);
    for (name, value) in hello.headers() {
        request = request.header(name, value);
    }
    if published.is_replica()
        && let Ok(name) = header::HeaderValue::from_str(&published.identity.name)
    {
        request = request.header(NAME, name);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(|error| failed(&error))?;
    let response = connection.send(request).await.map_err(|error| failed(&error))?;
    let mut status = response.status();
    let proof = response.headers().get(PROOF).and_then(|value| value.to_str().ok());
    if status == StatusCode::GONE && proof != Some(&format!("{:x}", hello.cluster)) {
        status = StatusCode::BAD_GATEWAY; // another server's response must not stop this member
    }
    let theirs = Introduction::parse(|name| response.headers().get(name)?.to_str().ok())
        .map_err(|header| unreachable(HelloError::Header { name: header.0 }.to_string()))?;
    if let Some(theirs) = &theirs
        && status == StatusCode::PRECONDITION_FAILED
    {
        // Removing the peer during this call has resolved the conflict.
        if !published.state.load().membership().removed().contains(&hello.to) {
            published.report_conflict(hello.to, theirs.store);
        }
        let error = HelloError::DifferentHistory;
        return Err(ConnectFailure::Rejected { status: error.status(), text: error.to_string() });
    }
    if theirs.is_some() {
        published.history.update(|it| it.witnessed_by(hello.to));
    }
    if status != StatusCode::SWITCHING_PROTOCOLS {
        let body = Limited::new(response.into_body(), REJECTION_BYTES_MAX).collect().await;
        let text = body.map_or_default(http_body_util::Collected::to_bytes);
        let text =
            String::from_utf8_lossy(&text).trim().lines().next().unwrap_or_default().to_owned();
        return Err(ConnectFailure::Rejected { status: status.as_u16(), text });
    }
    let headers = response.headers().clone();
    let (io, read_already) = upgraded_stream(response).await.map_err(|error| failed(&error))?;
    Ok((Connected { io, read_already, roster_size }, headers))
}

/// Formats an error with its source chain, because the reason for a TLS rejection is nested inside
/// an HTTP connection error.
fn text_with_sources(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let reason = error.to_string();
        if !text.ends_with(&reason) {
            text = format!("{text}: {reason}");
        }
        source = error.source();
    }
    text
}
