//! Opens outgoing connections, with or without TLS.

use std::{
    fmt, io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rustls::{ClientConfig, InvalidMessage, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
};
use tokio_rustls::TlsConnector;

use super::{
    CertificateMetrics, CertificateReloader, MaybeTlsStream, ReloadingConfig, TlsConfig, TlsError,
    TrackedTlsStream, error::with_reason,
};
use crate::dial::{Destination, PeerAddress, UNIX_SOCKET_HOST, connect, within, without_zone};

/// The ALPN protocol that marks the handshake of a gateway's health check. No server selects it. A
/// member does not report that such a client lacks a certificate, or offers no HTTP/2.
pub const HEALTH_CHECK_PROTOCOL: &[u8] = b"callboard-health-check";

/// The ALPN protocols that a client offers.
type Protocols = &'static [&'static [u8]];

/// HTTP/1.1, for members, discovery and proxies.
const HTTP_1: Protocols = &[b"http/1.1"];
/// HTTP/2, for gRPC.
const HTTP_2: Protocols = &[b"h2"];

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

    /// Creates a dialer for health checks, which neither presents nor verifies a certificate.
    pub fn for_health_checks() -> Result<Arc<Dialer>, TlsError> {
        let settings = TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() };
        Dialer::with_protocols(settings, None, &[b"http/1.1", HEALTH_CHECK_PROTOCOL])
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

    /// Connects to a server, with a TLS handshake if its address requires TLS. The connection and the
    /// handshake may each take `limit`. The name lookup does not count.
    pub async fn dial(&self, address: &PeerAddress, limit: Duration) -> io::Result<MaybeTlsStream> {
        match address {
            PeerAddress::Tcp(destination) => {
                let tcp = connect(destination, limit, None).await?;
                within(limit, self.handshake(destination, tcp)).await
            }
            PeerAddress::Unix { path, is_secure } => {
                let unix = within(limit, UnixStream::connect(path)).await?;
                if !is_secure {
                    return Ok(MaybeTlsStream::Local(Box::new(unix)));
                }
                let tls = within(limit, self.tls_handshake(UNIX_SOCKET_HOST, unix)).await?;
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

    #[tokio::test]
    async fn a_plaintext_server_is_detected() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let address = PeerAddress::parse(&format!("https://127.0.0.1:{port}")).unwrap();
        let settings = TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() };
        let dialer = Dialer::new(settings, None).unwrap();
        let respond = async {
            let (mut tcp, _) = listener.accept().await.unwrap();
            tcp.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            tcp
        };
        let (result, _tcp) = futures_util::join!(dialer.dial(&address, Duration::MAX), respond);
        assert!(is_plain_text(&result.unwrap_err()));
        drop(listener);
        let rejected = dialer.dial(&address, Duration::MAX).await.unwrap_err();
        assert!(!is_plain_text(&rejected), "a refused connection is not a plaintext server");
    }
}
