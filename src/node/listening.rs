//! Opens a member's listeners and loads their certificates.

use std::{
    collections::BTreeMap,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::signal::unix::Signal;

use super::RunError;
use crate::{
    clock::unix_seconds,
    config::{Config, PortTls, Url},
    http::server::{
        BoundListener, BoundUnixListener, ListenerKind, Security, Tls, unix::SocketFile,
    },
    net::{BoundSocket, bind_all, reserve_port},
    tls::{
        CertificateMetrics, CertificateReloader, Dialer, PortCertificates, SettingError, TlsError,
        port_certificates, warn_of_expiry, watch_certificates,
    },
};

/// The ALPN protocols of the client port, in order of preference.
const CLIENT_PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];
/// The ALPN protocols of the peer port.
const PEER_PROTOCOLS: &[&[u8]] = &[b"http/1.1"];

/// The listeners for other members.
#[derive(Debug, Default)]
pub struct PeerListeners {
    pub tcp: Vec<BoundListener>,
    /// Unix socket listeners.
    pub local: Vec<BoundUnixListener>,
    /// The Unix socket files, which are deleted on drop.
    pub files: Vec<SocketFile>,
}

/// The Unix socket listeners for clients, and their socket files.
type ClientSockets = (Vec<(ListenerKind, BoundUnixListener)>, Vec<SocketFile>);

/// The certificates of the client port and the peer port. `None` for a port without `https` URLs.
pub struct Certificates {
    client: Option<Tls>,
    peer: Option<Tls>,
    reloaders: Vec<Arc<dyn CertificateReloader>>,
}

impl Certificates {
    /// Loads the certificates, generating them for `--auto-tls` and `--peer-auto-tls`.
    pub fn read(config: &Config) -> Result<Certificates, RunError> {
        let http = config.listen_client_http_urls.iter().chain(&config.listen_metrics_urls);
        let clients: Vec<&Url> = config.listen_client_urls.iter().chain(http).collect();
        let peers: Vec<&Url> = config.listen_peer_urls.iter().collect();
        let dir = config.data_dir.join("fixtures");
        let client_dir = dir.join("client");
        let client = load(&config.client_tls, &clients, "auto-tls", client_dir, CLIENT_PROTOCOLS)?;
        let peer_tls = &config.peer_tls.port;
        let peer = load(peer_tls, &peers, "peer-auto-tls", dir.join("peer"), PEER_PROTOCOLS)?;
        let reloaders = [&client, &peer]
            .into_iter()
            .flatten()
            .flat_map(|port| port.reloaders.clone())
            .collect();
        let certificates = |port: PortCertificates| port.certificates;
        Ok(Certificates {
            client: client.map(certificates),
            peer: peer.map(certificates),
            reloaders,
        })
    }

    /// Listens for clients on all `urls` except Unix sockets, with TLS for `https` URLs. `setting`
    /// is the option name used in errors.
    pub fn listen(
        &self,
        setting: &'static str,
        urls: &[Url],
    ) -> Result<Vec<BoundListener>, RunError> {
        listen_with(self.client.as_ref(), setting, urls)
    }

    /// Listens for other members.
    pub fn listen_for_peers(&self, config: &Config) -> Result<PeerListeners, RunError> {
        const SETTING: &str = "listen-peer-urls";
        let (tls, urls) = (self.peer.as_ref(), &config.listen_peer_urls);
        let tcp = listen_with(tls, SETTING, urls)?;
        let (local, files) = listen_local_with(tls, SETTING, urls)?.into_iter().unzip();
        Ok(PeerListeners { tcp, local, files })
    }

    /// Listens for clients on Unix sockets. The socket files are deleted when the second value is
    /// dropped.
    pub fn listen_local(&self, config: &Config) -> Result<ClientSockets, RunError> {
        let (mut listeners, mut files) = (Vec::new(), Vec::new());
        for (setting, port, urls) in [
            ("listen-client-urls", ListenerKind::Clients, &config.listen_client_urls),
            ("listen-client-http-urls", ListenerKind::Http, &config.listen_client_http_urls),
            ("listen-metrics-urls", ListenerKind::Probes, &config.listen_metrics_urls),
        ] {
            for (local, file) in listen_local_with(self.client.as_ref(), setting, urls)? {
                listeners.push((port, local));
                files.push(file);
            }
        }
        Ok((listeners, files))
    }

    /// Returns the metrics of all certificates, each with its value for the `of` label.
    pub fn metrics(&self, dialer: &Dialer) -> Vec<(&'static str, Arc<CertificateMetrics>)> {
        let mut metrics: Vec<_> = [("client", &self.client), ("peer", &self.peer)]
            .into_iter()
            .filter_map(|(name, tls)| Some((name, Arc::clone(&tls.as_ref()?.metrics))))
            .collect();
        metrics.push(("peer-calls", Arc::clone(&dialer.metrics)));
        metrics
    }

    /// Starts the tasks that reload certificates and warn of their expiry, also for `dialer`.
    pub fn watch(&self, dialer: &Arc<Dialer>, hangup: Signal) {
        let mut reloaders = self.reloaders.clone();
        reloaders.push(Arc::<Dialer>::clone(dialer));
        actix::spawn(watch_certificates(reloaders, hangup));
        actix::spawn(warn_of_expiry(self.metrics(dialer)));
    }
}

/// Loads the certificate files of each port that uses TLS, without generating any.
pub fn check_certificates(config: &Config) -> Result<(), RunError> {
    let http = config.listen_client_http_urls.iter().chain(&config.listen_metrics_urls);
    let has_client_tls =
        config.listen_client_urls.iter().chain(http).any(|url| url.scheme().is_tls());
    let has_peer_tls = config.listen_peer_urls.iter().any(|url| url.scheme().is_tls());
    for (is_used, tls) in
        [(has_client_tls, &config.client_tls), (has_peer_tls, &config.peer_tls.port)]
    {
        if is_used && tls.serving.cert_file.is_some() {
            port_certificates(tls.serving.clone(), None, CLIENT_PROTOCOLS)?;
        } else if is_used && tls.serving.client_cert_auth && tls.serving.ca_file.is_none() {
            let error = SettingError::MissingClientCa;
            return Err(TlsError::Setting { setting: "trusted-ca-file", error }.into());
        }
    }
    let dialer = config.peer_tls.dialer()?;
    if has_peer_tls {
        dialer.prepare()?;
    }
    Ok(())
}

/// Loads the certificates for outgoing peer connections if a peer URL is `https`, so that errors in
/// the files are logged at startup and later changes are detected.
pub fn prepare(dialer: &Dialer, config: &Config) {
    let own = config.initial_advertise_peer_urls.iter().chain(&config.listen_peer_urls);
    let others = config.initial_cluster.iter().flat_map(|member| &member.peer_urls);
    if own.chain(others).any(|url| url.scheme().is_tls())
        && let Err(error) = dialer.prepare()
    {
        tracing::warn!(%error, "failed to load certificates for outgoing peer connections");
    }
}

/// Loads or generates a port's certificates. Returns `None` if it has no `https` URL. `auto` is the
/// name of the option that generates them in `dir`.
fn load(
    tls: &PortTls,
    urls: &[&Url],
    auto: &'static str,
    dir: PathBuf,
    protocols: &'static [&'static [u8]],
) -> Result<Option<PortCertificates>, RunError> {
    if !urls.iter().any(|url| url.scheme().is_tls()) {
        return Ok(None);
    }
    let self_signed = tls.self_signed(auto, dir, urls, unix_seconds);
    Ok(Some(port_certificates(tls.serving.clone(), self_signed, protocols)?))
}

fn listen_with(
    tls: Option<&Tls>,
    setting: &'static str,
    urls: &[Url],
) -> Result<Vec<BoundListener>, RunError> {
    let urls: Vec<&Url> = urls.iter().filter(|url| !url.scheme().is_unix()).collect();
    let hosts: Vec<_> =
        urls.iter().map(|url| (url.host(), url.port(), url.scheme().is_tls())).collect();
    let sockets =
        bind_all(&hosts).map_err(|(index, error)| listen_error(setting, urls[index], error))?;
    let listener = |BoundSocket { socket, plain, tls: secure }| {
        let security = Security::of(plain, secure, tls);
        let security = security.ok_or_else(|| no_certificate(setting, urls[0]))?;
        Ok(BoundListener { socket, security })
    };
    sockets.into_iter().map(listener).collect()
}

fn listen_local_with(
    tls: Option<&Tls>,
    setting: &'static str,
    urls: &[Url],
) -> Result<Vec<(BoundUnixListener, SocketFile)>, RunError> {
    let mut urls_by_path: BTreeMap<&str, Vec<&Url>> = BTreeMap::new();
    for url in urls.iter().filter(|url| url.scheme().is_unix()) {
        urls_by_path.entry(url.host()).or_default().push(url);
    }
    let listen = |(path, urls): (&str, Vec<&Url>)| {
        let (socket, file) = SocketFile::listen(Path::new(path))
            .map_err(|error| listen_error(setting, urls[0], error))?;
        let plain = urls.iter().any(|url| !url.scheme().is_tls());
        let secure = urls.iter().any(|url| url.scheme().is_tls());
        let security = Security::of(plain, secure, tls);
        let security = security.ok_or_else(|| no_certificate(setting, urls[0]))?;
        Ok((BoundUnixListener { socket, path: path.into(), security }, file))
    };
    urls_by_path.into_iter().map(listen).collect()
}

fn listen_error(setting: &'static str, url: &Url, error: io::Error) -> RunError {
    RunError::Listen { setting, url: url.as_str().to_owned(), error }
}

fn no_certificate(setting: &'static str, url: &Url) -> RunError {
    listen_error(setting, url, io::Error::other("no certificate is configured"))
}

/// Replaces port 0 in the listen URLs with an ephemeral port, and port 0 in the advertised URLs
/// with the port of a listen URL. The chosen ports stay reserved until the second value is dropped.
pub fn choose_ports(config: &Config) -> Result<(Config, Vec<OwnedFd>), RunError> {
    let (mut config, mut reserved) = (config.clone(), Vec::new());
    for (setting, urls) in [
        ("listen-client-urls", &mut config.listen_client_urls),
        ("listen-client-http-urls", &mut config.listen_client_http_urls),
        ("listen-metrics-urls", &mut config.listen_metrics_urls),
        ("listen-peer-urls", &mut config.listen_peer_urls),
    ] {
        let mut chosen = BTreeMap::new();
        for url in urls.iter_mut().filter(|url| url.port() == 0 && !url.scheme().is_unix()) {
            let port = if let Some(port) = chosen.get(url.host()) {
                *port // http and https on the same address
            } else {
                let (socket, port) =
                    reserve_port(url.host()).map_err(|error| listen_error(setting, url, error))?;
                reserved.push(socket);
                chosen.insert(url.host().to_owned(), port);
                port
            };
            *url = url.with_port(port);
        }
    }
    let fill_ports = |advertised: &mut Vec<Url>, listening: &[Url]| {
        for url in advertised.iter_mut().filter(|url| url.port() == 0 && !url.scheme().is_unix()) {
            let similarity =
                |other: &&Url| (other.scheme() == url.scheme(), other.host() == url.host());
            let most_similar = listening.iter().filter(|url| url.port() > 0).max_by_key(similarity);
            if let Some(other) = most_similar {
                *url = url.with_port(other.port());
            }
        }
    };
    fill_ports(&mut config.advertise_client_urls, &config.listen_client_urls);
    // Member IDs depend on the peer URLs. In a multi-member cluster, every member must be
    // configured with the same URLs, so ephemeral ports cannot be used.
    if let [member] = &mut config.initial_cluster[..] {
        fill_ports(&mut config.initial_advertise_peer_urls, &config.listen_peer_urls);
        fill_ports(&mut member.peer_urls, &config.listen_peer_urls);
    }
    Ok((config, reserved))
}
