//! Accepts a connection on any listener: plaintext immediately, TLS after a handshake with a
//! timeout. Client and peer listeners share this code so that they apply the same checks.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use callboard_common::{dial::LOOKUP_TIMEOUT, tls::HEALTH_CHECK_PROTOCOL};
use futures_util::FutureExt as _;
use rustix::net::{RecvFlags, recv};
use rustls::{ServerConfig, server::Acceptor};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, Interest},
    net::{TcpStream, UnixStream},
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::handshake_queue::Turn;
use crate::tls::{
    MaybeTlsStream, ReloadingConfig, TrackedTlsStream, handshake_failure, identity_of,
    is_valid_for_address,
};

/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a queued connection checks for its client, once it has waited for `HANDSHAKE_TIMEOUT`.
const CLOSED_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake.
pub const TLS_HANDSHAKE: u8 = 0x16;

/// The TLS configuration of a listener. It is reloaded when its files change.
pub type Tls = Arc<ReloadingConfig<ServerConfig>>;

/// Which protocols a listener accepts.
#[derive(Clone, Debug)]
pub enum Security {
    /// Plaintext.
    Plain,
    Tls(Tls),
    /// Both, distinguished by the first byte. Plaintext clients present no certificate.
    PlainOrTls(Tls),
}

impl Security {
    /// Selects the protocols from the schemes of the listener's URLs. Returns `None` if `tls` is
    /// set without certificates.
    pub fn of(plain: bool, tls: bool, certificates: Option<&Tls>) -> Option<Security> {
        Some(match (tls, certificates.map(Arc::clone)) {
            (false, _) => Security::Plain,
            (true, None) => return None,
            (true, Some(certificates)) if plain => Security::PlainOrTls(certificates),
            (true, Some(certificates)) => Security::Tls(certificates),
        })
    }

    /// Whether plaintext is accepted.
    pub fn is_plain(&self) -> bool {
        !matches!(self, Security::Tls(_))
    }

    /// Whether TLS is accepted.
    pub fn is_tls(&self) -> bool {
        !matches!(self, Security::Plain)
    }
}

/// Whether a certificate must match the connection's source address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceCheck {
    /// The address is not checked.
    Any,
    /// The certificate must be valid for the address, if it names any.
    OfCertificate,
}

/// Why a connection was rejected.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// The connection closed or timed out before the first byte, as with a port probe, or it was a
    /// gateway's health check, which has no certificate.
    #[error("the client sent no data")]
    Silent,
    /// The TLS handshake failed.
    #[error("no TLS handshake: {}", handshake_failure(.0))]
    Handshake(io::Error),
    /// Plaintext on a TLS-only listener.
    #[error("received a plaintext request on an https port")]
    PlainText,
    /// TLS on a plaintext-only listener.
    #[error("received a TLS handshake on an http port")]
    UnexpectedTls,
    /// The TLS handshake exceeded `HANDSHAKE_TIMEOUT`.
    #[error("no TLS handshake within {HANDSHAKE_TIMEOUT:?}")]
    Slow,
    /// The client closed the connection before its handshake had a turn.
    #[error("the client gave up while its TLS handshake was waiting for others")]
    Abandoned,
    /// The certificate is trusted but not valid for the connection's source address.
    #[error("the certificate is not valid for the source address {0}")]
    Origin(IpAddr),
    /// The host names of the address could not be resolved within `LOOKUP_TIMEOUT`.
    #[error("the DNS lookup for the source address {0} timed out after {LOOKUP_TIMEOUT:?}")]
    Dns(IpAddr),
}

/// A connection from a TCP or Unix socket, before anything is read from it.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Sized + 'static {
    /// The address of the client. `None` for a Unix socket.
    fn remote(&self) -> Option<SocketAddr>;

    /// Disables Nagle's algorithm, for TCP.
    fn set_nodelay(&self) {}

    /// Waits for the first byte without consuming it. `None` if the client has closed the
    /// connection.
    fn first_byte(&self) -> impl Future<Output = io::Result<Option<u8>>>;

    /// Whether the client is known to have finished sending. Makes no system call.
    fn is_read_closed(&self) -> bool;

    /// Converts a plaintext connection.
    fn into_plain(self) -> MaybeTlsStream;

    /// Converts a connection after its TLS handshake.
    fn into_secure(stream: TrackedTlsStream<Self>) -> MaybeTlsStream;
}

impl Socket for TcpStream {
    fn remote(&self) -> Option<SocketAddr> {
        let address = self.peer_addr().ok()?;
        // An IPv6 listener reports IPv4 addresses in mapped form.
        Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
    }

    fn set_nodelay(&self) {
        _ = TcpStream::set_nodelay(self, true); // best effort
    }

    async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let read = self.peek(&mut first).await?;
        Ok((read > 0).then_some(first[0]))
    }

    fn is_read_closed(&self) -> bool {
        matches!(self.ready(Interest::READABLE).now_or_never(), Some(Ok(it)) if it.is_read_closed())
    }

    fn into_plain(self) -> MaybeTlsStream {
        MaybeTlsStream::Plain(self)
    }

    fn into_secure(stream: TrackedTlsStream<Self>) -> MaybeTlsStream {
        MaybeTlsStream::Tls(Box::new(stream))
    }
}

impl Socket for UnixStream {
    fn remote(&self) -> Option<SocketAddr> {
        None
    }

    async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let peek = || Ok(recv(self, &mut first, RecvFlags::PEEK)?.1);
        let read = self.async_io(Interest::READABLE, peek).await?;
        Ok((read > 0).then_some(first[0]))
    }

    fn is_read_closed(&self) -> bool {
        matches!(self.ready(Interest::READABLE).now_or_never(), Some(Ok(it)) if it.is_read_closed())
    }

    fn into_plain(self) -> MaybeTlsStream {
        MaybeTlsStream::Local(Box::new(self))
    }

    fn into_secure(stream: TrackedTlsStream<Self>) -> MaybeTlsStream {
        MaybeTlsStream::LocalTls(Box::new(stream))
    }
}

/// Detects the protocol and, for TLS, completes the handshake and checks the certificate's address.
pub async fn accept<S: Socket>(
    socket: S,
    security: &Security,
    source_check: SourceCheck,
) -> Result<MaybeTlsStream, AcceptError> {
    // Waiting before anything is read makes a client that gives up cheap. In a large herd, most do
    // so several times.
    let mut turn = if security.is_plain() { None } else { Some(wait_for_turn(&socket).await?) };
    socket.set_nodelay();
    let (Security::Tls(tls) | Security::PlainOrTls(tls)) = security else {
        return Ok(socket.into_plain());
    };
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    match while_ready(&mut turn, timeout_at(deadline, socket.first_byte())).await {
        Ok(Ok(Some(byte))) if is_text(byte) => {
            drop(turn);
            if security.is_plain() {
                return Ok(socket.into_plain());
            }
            Box::pin(respond_tls_required(socket)).await;
            return Err(AcceptError::PlainText);
        }
        Ok(Ok(Some(_))) => {}
        Ok(Ok(None) | Err(_)) | Err(_) => return Err(AcceptError::Silent),
    }
    let remote = socket.remote();
    // Boxed: the handshake's state would otherwise occupy memory for as long as the connection is
    // open.
    let stream = Box::pin(handshake(socket, tls, turn, deadline)).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    if let Some(certificate) = certificate
        && let Some(remote) = remote.filter(|_| source_check == SourceCheck::OfCertificate)
    {
        let address = remote.ip();
        let identity = identity_of(certificate).unwrap_or_default();
        match timeout(LOOKUP_TIMEOUT, Box::pin(is_valid_for_address(&identity, address))).await {
            Ok(true) => {}
            Ok(false) => return Err(AcceptError::Origin(address)),
            Err(_) => return Err(AcceptError::Dns(address)),
        }
    }
    let tracked = tls.metrics.connections.track(stream.into(), remote.map(|remote| remote.ip()));
    tracked.map(S::into_secure).map_err(AcceptError::Handshake)
}

/// Waits for a turn to begin a handshake, for as long as the client does.
async fn wait_for_turn(socket: &impl Socket) -> Result<Turn, AcceptError> {
    let (turn, mut is_closed) = (Turn::request(), false);
    if let Some(granted) = turn.wait() {
        let (mut granted, mut interval) = (pin!(granted), HANDSHAKE_TIMEOUT);
        loop {
            let is_granted = timeout(interval, &mut granted).await.is_ok();
            is_closed = socket.is_read_closed();
            if is_granted || is_closed {
                break;
            }
            interval = CLOSED_CHECK_INTERVAL;
        }
    }
    if is_closed {
        turn.abandon();
        return Err(AcceptError::Abandoned);
    }
    Ok(turn)
}

/// Runs `read`, and gives up the turn if it has to wait for the client.
async fn while_ready<T>(turn: &mut Option<Turn>, read: impl Future<Output = T>) -> T {
    let mut read = pin!(read);
    poll_fn(|cx| {
        let polled = read.as_mut().poll(cx);
        turn.take_if(|_| polled.is_pending());
        polled
    })
    .await
}

/// Reads the client's hello, and completes the handshake. Waiting for a turn does not count toward
/// `deadline`.
async fn handshake<S: Socket>(
    socket: S,
    tls: &Tls,
    mut turn: Option<Turn>,
    deadline: Instant,
) -> Result<TlsStream<S>, AcceptError> {
    let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), socket);
    let hello = while_ready(&mut turn, timeout_at(deadline, &mut acceptor)).await;
    let hello = match hello.map_err(|_| AcceptError::Slow)? {
        Ok(hello) => hello,
        // tokio-rustls has this message if the connection ends later in the handshake.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Err(AcceptError::Handshake(io::Error::new(error.kind(), "tls handshake eof")));
        }
        Err(error) => {
            drop(turn);
            return Err(fail_handshake(acceptor.take_io(), error).await);
        }
    };
    let is_health_check =
        hello.client_hello().alpn().is_some_and(|mut it| it.any(|it| it == HEALTH_CHECK_PROTOCOL));
    let mut time_left = deadline.duration_since(Instant::now());
    let mut turn = match turn {
        Some(turn) => turn,
        None => wait_for_turn(&hello.io).await?,
    };
    let (mut rest, mut early) = (Box::pin(hello.into_stream(tls.current()).into_fallible()), None);
    if turn.has_waited_long() {
        early = rest.as_mut().now_or_never(); // sends the first reply
        turn = turn.defer().await;
    } else if !turn.has_overtaken() {
        early = rest.as_mut().now_or_never();
        let answered = async {
            let deadline = Instant::now() + time_left;
            if early.is_none() {
                early = timeout_at(deadline, until_woken(&mut rest)).await.ok().flatten();
            }
            time_left = deadline.duration_since(Instant::now());
        };
        turn = turn.pause(answered).await;
    }
    let rest = async move {
        match early {
            Some(ended) => ended,
            None => rest.await,
        }
    };
    match tokio::join!(timeout(time_left, rest), turn.end()).0 {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err((error, socket))) if is_health_check && is_expected_of_check(&error) => {
            Box::pin(close(socket)).await;
            Err(AcceptError::Silent)
        }
        Ok(Err((error, socket))) => Err(fail_handshake(Some(socket), error).await),
        Err(_) => Err(AcceptError::Slow),
    }
}

/// Polls `future` once. If it is pending, waits until it could continue, and returns `None`.
async fn until_woken<F: Future + Unpin>(future: F) -> Option<F::Output> {
    let mut future = Some(future);
    poll_fn(|cx| future.take().map_or(Poll::Ready(None), |mut it| it.poll_unpin(cx).map(Some)))
        .await
}

/// Whether a handshake has failed only because its client offers neither a certificate nor HTTP/2.
fn is_expected_of_check(error: &io::Error) -> bool {
    use rustls::Error::{NoApplicationProtocol, NoCertificatesPresented};
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    matches!(error, Some(NoCertificatesPresented | NoApplicationProtocol))
}

async fn fail_handshake<S: Socket>(socket: Option<S>, error: io::Error) -> AcceptError {
    if let Some(socket) = socket {
        Box::pin(close(socket)).await; // sends the alert with the reason
    }
    AcceptError::Handshake(error)
}

/// Whether the first byte indicates plaintext HTTP: a letter of the method, or a leading empty
/// line.
fn is_text(first: u8) -> bool {
    first.is_ascii_graphic() || matches!(first, b'\r' | b'\n')
}

/// Responds to a plaintext HTTP request with the same message as Go's server.
async fn respond_tls_required<S: Socket>(mut socket: S) {
    const RESPONSE: &[u8] =
        b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
    if socket.write_all(RESPONSE).await.is_ok() {
        close(socket).await;
    }
}

/// Closes a connection after its last message has been sent. Discards input briefly first, because
/// closing a socket with unread data resets the connection and the client would lose the message.
async fn close<S: Socket>(mut socket: S) {
    const TIMEOUT: Duration = Duration::from_millis(500);
    const READ_MAX: u64 = 64 * 1024;
    let discard = async {
        socket.shutdown().await?;
        tokio::io::copy(&mut (&mut socket).take(READ_MAX), &mut tokio::io::sink()).await
    };
    _ = timeout(TIMEOUT, discard).await;
}
