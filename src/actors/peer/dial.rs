//! Connects to a peer: TCP, TLS if the URL requires it, and an HTTP/1.1 upgrade handshake.

use std::{error::Error, io::ErrorKind};

use bytes::Bytes;
use callboard_common::http1::{Connection, upgraded_stream};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{Request, StatusCode, header};

use super::engine::ConnectFailure;
use crate::{
    published::PublishedState,
    tls::{Dialer, MaybeTlsStream, PeerAddress, is_plain_text},
    wire::{
        Hello, HelloError,
        hello::{PROOF, STREAM_PATH, UPGRADE},
        introduction::Introduction,
    },
};

/// The maximum number of bytes read from an error response.
const REJECTION_BYTES_MAX: usize = 1024;

/// A connection that the peer has accepted.
pub(super) struct Connected {
    pub(super) io: MaybeTlsStream,
    /// Bytes received along with the response headers.
    pub(super) read_already: Bytes,
    /// The size of the roster that the peer has got. `None` if its release knows no rosters.
    pub(super) roster_size: Option<usize>,
}

/// Connects to one URL. `hello` is completed with the current peer URLs and introduction.
pub(super) async fn dial(
    dialer: &Dialer,
    url: &str,
    mut hello: Hello,
    published: &PublishedState,
) -> Result<Connected, ConnectFailure> {
    let unreachable = |reason: String| ConnectFailure::Unreachable(format!("{url}: {reason}"));
    let failed = |error: &dyn Error| unreachable(text_with_sources(error));
    let address = PeerAddress::parse(url).ok_or_else(|| {
        unreachable("expected http://host:port, https://host:port or unix://path".into())
    })?;
    let io = dialer.dial_peer(&address).await.map_err(|error| {
        if is_plain_text(&error) {
            return unreachable("the peer uses plain HTTP, not TLS".to_owned());
        }
        if error.kind() == ErrorKind::ConnectionRefused {
            return ConnectFailure::Refused(format!("{url}: {}", text_with_sources(&error)));
        }
        failed(&error)
    })?;
    let mut connection = Connection::open(io).await.map_err(|error| failed(&error))?;
    if let Some(own) = published.state.load().membership().member(hello.from) {
        hello.peer_urls.clone_from(&own.peer_urls);
    }
    let roster_size = hello.introduction.insert(published.introduce()).roster.size();
    let mut request = Request::builder()
        .uri(STREAM_PATH)
        .header(header::HOST, address.host_header())
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, UPGRADE);
    for (name, value) in hello.headers() {
        request = request.header(name, value);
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
        published.report_conflict(hello.to, theirs.store);
        let error = HelloError::DifferentHistory;
        return Err(ConnectFailure::Rejected { status: error.status(), text: error.to_string() });
    }
    if theirs.is_some() || status == StatusCode::SWITCHING_PROTOCOLS {
        published.history.update(|it| it.witnessed_by(hello.to));
    }
    if status != StatusCode::SWITCHING_PROTOCOLS {
        let body = Limited::new(response.into_body(), REJECTION_BYTES_MAX).collect().await;
        let text = body.map(http_body_util::Collected::to_bytes).unwrap_or_default();
        let text =
            String::from_utf8_lossy(&text).trim().lines().next().unwrap_or_default().to_owned();
        return Err(ConnectFailure::Rejected { status: status.as_u16(), text });
    }
    let (io, read_already) = upgraded_stream(response).await.map_err(|error| failed(&error))?;
    Ok(Connected { io, read_already, roster_size: theirs.map(|_| roster_size) })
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
