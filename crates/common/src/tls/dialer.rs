//! Opens outgoing connections, with or without TLS. The caller is responsible for timeouts.

use std::{
    collections::VecDeque,
    fmt, io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rustix::net::sockopt;
use rustls::{ClientConfig, InvalidMessage, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream, lookup_host},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{
    CertificateMetrics, CertificateReloader, MaybeTlsStream, ReloadingConfig, TlsConfig, TlsError,
    TrackedTlsStream, error::with_reason,
};

/// The interval between TCP keepalive probes, as in Go. They end the wait for a host that has lost
/// power.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The ALPN protocols that a client offers.
type Protocols = &'static [&'static [u8]];

/// HTTP/1.1, for members, discovery and proxies.
const HTTP_1: Protocols = &[b"http/1.1"];
/// HTTP/2, for gRPC.
const HTTP_2: Protocols = &[b"h2"];

/// The host and port of an `http` or `https` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Whether to use TLS.
    pub is_secure: bool,
    /// A DNS name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl Destination {
    /// Extracts the destination from a URL. Returns `None` if the scheme is neither `http` nor
    /// `https`, or if the host is missing.
    pub fn from_uri(uri: &http::Uri) -> Option<Destination> {
        let (is_secure, default_port) = match uri.scheme_str()? {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let host = uri.host()?.trim_start_matches('[').trim_end_matches(']').to_owned();
        Some(Destination { is_secure, host, port: uri.port_u16().unwrap_or(default_port) })
    }

    /// Returns the host and port.
    pub fn address(&self) -> (&str, u16) {
        (&self.host, self.port)
    }
}

/// The address of a member, from one of its URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAddress {
    /// A host and port.
    Tcp(Destination),
    /// A Unix socket.
    Unix {
        /// The socket path. A relative path is resolved against the working directory.
        path: PathBuf,
        /// Whether to use TLS.
        is_secure: bool,
    },
}

impl PeerAddress {
    /// Parses a member's URL: `http` or `https` with a host, `unix` or `unixs` with a path.
    pub fn parse(url: &str) -> Option<PeerAddress> {
        let (scheme, rest) = url.split_once("://")?;
        let (is_secure, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, 80),
            "https" => (true, 443),
            unix @ ("unix" | "unixs") if !rest.is_empty() => {
                return Some(PeerAddress::Unix { path: rest.into(), is_secure: unix == "unixs" });
            }
            _ => return None,
        };
        let authority = rest.split(['/', '?', '#']).next()?;
        let authority = authority.rsplit('@').next()?;
        let (host, port) = if let Some(inside) = authority.strip_prefix('[') {
            let (host, port) = inside.split_once(']')?;
            (host.replace("%25", "%"), port.strip_prefix(':').unwrap_or(port))
        } else {
            let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
            (host.to_owned(), port)
        };
        let port = if port.is_empty() { default_port } else { port.parse().ok()? };
        (!host.is_empty()).then_some(PeerAddress::Tcp(Destination { is_secure, host, port }))
    }

    /// Looks up the network addresses. A Unix socket has none.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        match self {
            PeerAddress::Tcp(destination) => {
                Ok(lookup_host(destination.address()).await?.collect())
            }
            PeerAddress::Unix { .. } => Ok(Vec::new()),
        }
    }

    /// Returns the `Host` header for requests to this address.
    pub fn host_header(&self) -> String {
        match self {
            PeerAddress::Tcp(Destination { host, port, .. }) if host.contains(':') => {
                format!("[{}]:{port}", without_zone(host))
            }
            PeerAddress::Tcp(Destination { host, port, .. }) => format!("{host}:{port}"),
            PeerAddress::Unix { .. } => UNIX_SOCKET_HOST.to_owned(),
        }
    }
}

/// The host name used for certificate verification and the `Host` header on Unix sockets.
const UNIX_SOCKET_HOST: &str = "localhost";

/// Strips the zone from an IPv6 address, because certificates and headers do not include one:
/// `fe80::1%eth0` becomes `fe80::1`.
fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(address, _)| address)
}

/// Opens connections with one TLS configuration. New connections pick up changed certificate files.
pub struct Dialer {
    settings: TlsConfig,
    /// The name that server certificates must be valid for. Defaults to the URL's host.
    server_name: Option<String>,
    protocols: Protocols,
    /// The TLS configuration. If no files are configured, it is built on the first TLS connection,
    /// so a system without CA certificates works as long as TLS is not used.
    config: Mutex<Option<Arc<ReloadingConfig<ClientConfig>>>>,
    /// The certificate metrics. They are inactive until the TLS configuration is built.
    pub metrics: Arc<CertificateMetrics>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Dialer {
    /// Creates an HTTP/1.1 dialer. Loads the configured files and fails if they are invalid.
    pub fn new(settings: TlsConfig, server_name: Option<String>) -> Result<Arc<Dialer>, TlsError> {
        Dialer::with_protocols(settings, server_name, HTTP_1)
    }

    /// Like [`new`](Dialer::new), for HTTP/2.
    pub fn for_http2(settings: TlsConfig) -> Result<Arc<Dialer>, TlsError> {
        Dialer::with_protocols(settings, None, HTTP_2)
    }

    fn with_protocols(
        settings: TlsConfig,
        server_name: Option<String>,
        protocols: Protocols,
    ) -> Result<Arc<Dialer>, TlsError> {
        let has_files = settings.cert_file.is_some()
            || settings.ca_file.is_some()
            || settings.crl_file.is_some();
        let (config, metrics) = (Mutex::new(None), Arc::default());
        let dialer = Dialer { settings, server_name, protocols, config, metrics };
        if has_files {
            dialer.prepare()?;
        }
        Ok(Arc::new(dialer))
    }

    /// Creates a dialer that trusts the system's CAs and presents no certificate.
    pub fn with_system_roots() -> Arc<Dialer> {
        let settings = TlsConfig::default();
        let (config, metrics) = (Mutex::new(None), Arc::default());
        Arc::new(Dialer { settings, server_name: None, protocols: HTTP_1, config, metrics })
    }

    /// Builds the TLS configuration now instead of on the first TLS connection.
    pub fn prepare(&self) -> Result<(), TlsError> {
        self.config().map(|_| ())
    }

    /// Returns the TLS configuration, or `None` if it has not been built yet.
    fn existing_config(&self) -> Option<Arc<ReloadingConfig<ClientConfig>>> {
        self.config.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the TLS configuration, building it on first use.
    fn config(&self) -> Result<Arc<ReloadingConfig<ClientConfig>>, TlsError> {
        let mut config = self.config.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(config) = &*config {
            return Ok(Arc::clone(config));
        }
        let settings = self.settings.clone();
        let new =
            ReloadingConfig::with_metrics(settings, self.protocols, Arc::clone(&self.metrics))?;
        *config = Some(Arc::clone(&new));
        Ok(new)
    }

    /// Connects to `destination`, with a TLS handshake if it requires TLS.
    pub async fn dial(&self, destination: &Destination) -> io::Result<MaybeTlsStream> {
        self.dial_peer(&PeerAddress::Tcp(destination.clone())).await
    }

    /// Connects to a member, with a TLS handshake if its address requires TLS.
    pub async fn dial_peer(&self, address: &PeerAddress) -> io::Result<MaybeTlsStream> {
        self.dial_resolved(address, address.resolve().await?).await
    }

    /// Like [`dial_peer`](Dialer::dial_peer), with the result of [`PeerAddress::resolve`].
    pub async fn dial_resolved(
        &self,
        address: &PeerAddress,
        resolved: Vec<SocketAddr>,
    ) -> io::Result<MaybeTlsStream> {
        match address {
            PeerAddress::Tcp(destination) => {
                let tcp = connect(resolved.into()).await?;
                tcp.set_nodelay(true)?;
                sockopt::set_socket_keepalive(&tcp, true)?;
                sockopt::set_tcp_keepidle(&tcp, KEEPALIVE_INTERVAL)?;
                sockopt::set_tcp_keepintvl(&tcp, KEEPALIVE_INTERVAL)?;
                self.handshake(destination, tcp).await
            }
            PeerAddress::Unix { path, is_secure } => {
                let unix = UnixStream::connect(path).await?;
                if !is_secure {
                    return Ok(MaybeTlsStream::Local(Box::new(unix)));
                }
                let tls = self.tls_handshake(UNIX_SOCKET_HOST, unix).await?;
                Ok(MaybeTlsStream::LocalTls(Box::new(tls)))
            }
        }
    }

    /// Performs the TLS handshake on an open connection if `destination` requires TLS.
    pub async fn handshake(
        &self,
        destination: &Destination,
        tcp: TcpStream,
    ) -> io::Result<MaybeTlsStream> {
        if !destination.is_secure {
            return Ok(MaybeTlsStream::Plain(tcp));
        }
        let tls = self.tls_handshake(without_zone(&destination.host), tcp).await?;
        Ok(MaybeTlsStream::Tls(Box::new(tls)))
    }

    async fn tls_handshake<S>(&self, host: &str, io: S) -> io::Result<TrackedTlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let config = self.config().map_err(io::Error::other)?;
        let current = move || {
            config.reload_if_changed();
            config.current()
        };
        let config = tokio::task::spawn_blocking(current).await?;
        let connected = TlsConnector::from(config).connect(name, io).await;
        self.metrics.connections.track(connected.map_err(with_reason)?.into(), None)
    }
}

/// Returns whether a TLS handshake failed because the server speaks plaintext.
pub fn is_plain_text(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    matches!(error, Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Connects to the first address that accepts. If an attempt is still pending after
/// `NEXT_ATTEMPT_DELAY`, the next one starts in parallel, so that an unroutable IPv6 address does
/// not block the others.
async fn connect(addresses: VecDeque<SocketAddr>) -> io::Result<TcpStream> {
    const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
    let mut untried = addresses;
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host name has no addresses");
    loop {
        match untried.pop_front() {
            Some(address) => attempts.push(TcpStream::connect(address)),
            None if attempts.is_empty() => return Err(last_error),
            None => {}
        }
        let next = attempts.next();
        let finished = if untried.is_empty() {
            next.await
        } else {
            timeout(NEXT_ATTEMPT_DELAY, next).await.unwrap_or(None)
        };
        match finished {
            Some(Ok(tcp)) => return Ok(tcp),
            Some(Err(error)) => last_error = error,
            None => {}
        }
    }
}

impl CertificateReloader for Dialer {
    fn reload_if_changed(&self) {
        if let Some(config) = self.existing_config() {
            config.reload_if_changed();
        }
    }

    fn reload(&self) {
        if let Some(config) = self.existing_config() {
            config.reload();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[test]
    fn destinations_are_parsed_from_urls() {
        let destination =
            |is_secure, host: &str, port| Some(Destination { is_secure, host: host.into(), port });
        for (url, expected) in [
            ("http://a:1", destination(false, "a", 1)),
            ("http://a/b", destination(false, "a", 80)),
            ("https://a.b:2380/c", destination(true, "a.b", 2380)),
            ("https://[::1]", destination(true, "::1", 443)),
            ("ftp://a:1", None),
            ("/a", None),
        ] {
            assert_eq!(Destination::from_uri(&url.parse().unwrap()), expected, "{url}");
        }
    }

    #[test]
    fn peer_addresses_are_parsed_from_urls() {
        let tcp = |is_secure, host: &str, port| {
            Some(PeerAddress::Tcp(Destination { is_secure, host: host.into(), port }))
        };
        let unix = |path: &str, is_secure| Some(PeerAddress::Unix { path: path.into(), is_secure });
        for (url, expected, host) in [
            ("http://a:1", tcp(false, "a", 1), "a:1"),
            ("HTTPS://A.b:", tcp(true, "A.b", 443), "A.b:443"),
            ("https://[::1]:2", tcp(true, "::1", 2), "[::1]:2"),
            ("http://[fe80::1%25eth0]:2", tcp(false, "fe80::1%eth0", 2), "[fe80::1]:2"),
            ("unix://localhost:m0", unix("localhost:m0", false), "localhost"),
            ("unixs:///run/a.sock", unix("/run/a.sock", true), "localhost"),
            ("http://a:b", None, ""),
            ("http://:1", None, ""),
            ("unix://", None, ""),
            ("ftp://a:1", None, ""),
            ("a:1", None, ""),
        ] {
            let address = PeerAddress::parse(url);
            assert_eq!(address, expected, "{url}");
            let header = address.map_or(String::new(), |address| address.host_header());
            assert_eq!(header, host, "{url}");
        }
    }

    #[tokio::test]
    async fn a_plaintext_server_is_detected() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let destination = Destination { is_secure: true, host: "127.0.0.1".into(), port };
        let settings = TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() };
        let dialer = Dialer::new(settings, None).unwrap();
        let respond = async {
            let (mut tcp, _) = listener.accept().await.unwrap();
            tcp.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            tcp
        };
        let (result, _tcp) = futures_util::join!(dialer.dial(&destination), respond);
        assert!(is_plain_text(&result.unwrap_err()));
        drop(listener);
        let rejected = dialer.dial(&destination).await.unwrap_err();
        assert!(!is_plain_text(&rejected), "a refused connection is not a plaintext server");
    }

    #[tokio::test]
    async fn an_unresponsive_address_does_not_block_the_next() {
        let listener = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (silent, good) = (listener(), listener());
        // Nothing accepts these connections, so further attempts hang once the backlog is full.
        rustix::net::listen(&silent, 0).unwrap();
        let silent_at = silent.local_addr().unwrap();
        let mut waiting = Vec::new();
        while let Ok(connected) =
            timeout(Duration::from_millis(300), TcpStream::connect(silent_at)).await
        {
            waiting.push(connected.unwrap());
            assert!(waiting.len() < 100, "the backlog never filled up");
        }
        let rejected = listener().local_addr().unwrap();
        let good_at = good.local_addr().unwrap();
        let tcp = connect([rejected, silent_at, good_at].into()).await.unwrap();
        assert_eq!(tcp.peer_addr().unwrap(), good_at);
        let none = connect([rejected, rejected].into()).await.unwrap_err();
        assert_eq!(none.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect(VecDeque::new()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
