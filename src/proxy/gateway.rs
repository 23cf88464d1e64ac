//! The TCP gateway: forwards client connections to the endpoints in round-robin order. It does not
//! inspect the data, and TLS passes through unchanged.
//!
//! An unreachable endpoint is marked down until a background retry succeeds. If all endpoints are
//! down, they are still tried. An endpoint that requires certificate verification receives no
//! clients until it has been verified.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use callboard_common::dns::{lookup_srv, srv_targets, system_resolver};
use tokio::{
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    sync::Semaphore,
};
use tracing::{debug, info, warn};

use crate::{
    http::server::{files_max, fit_connections},
    memory::{
        MemoryStatus, PacedSocket, StallTimer, monitor_proxy,
        paced_reader::{PacedReader, connect, narrow_receive_buffer},
    },
    net::bind,
    tls::{Destination, Dialer, FileSetting, MaybeTlsStream, TlsConfig, TlsError},
};

/// How long an endpoint may take to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle time before the kernel sends TCP keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Maximum number of client connections. Excess connections wait in the listen queue.
const CONNECTIONS_MAX: usize = 50_000;
/// Delay after a failed `accept`, which is most likely due to file descriptor exhaustion.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayConfig {
    /// The listen address, as `host:port`.
    pub listen_addr: String,
    /// The endpoints, each as `host:port`. Not used with `discovery_srv`.
    pub endpoints: Vec<String>,
    /// The domain whose SRV records list the endpoints.
    pub discovery_srv: Option<String>,
    /// The suffix of the service name in those records.
    pub discovery_srv_name: String,
    /// The CA that must have signed the certificates of endpoints found through `discovery_srv`.
    /// `None` disables verification.
    pub trusted_ca_file: Option<PathBuf>,
    /// Time between retries of endpoints that are down.
    pub retry_delay: Duration,
}

/// Why a gateway failed or could not start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The listener could not be opened.
    #[error("cannot listen on {address:?} (--listen-addr): {error}")]
    Listen { address: String, error: io::Error },
    /// DNS discovery found no usable endpoint.
    #[error("no endpoints found for {domain:?} (--discovery-srv): {reason}")]
    Discovery { domain: String, reason: String },
    /// The CA certificate is missing or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The signal handlers could not be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
}

/// A gateway endpoint and its state.
#[derive(Debug)]
struct GatewayEndpoint {
    address: String,
    /// Lower numbers are preferred.
    priority: u16,
    up: AtomicBool,
    /// The destination to connect to for certificate verification, if that is required.
    to_verify: Option<Destination>,
    /// Whether clients may use the endpoint: its certificate was verified, or need not be.
    verified: AtomicBool,
}

impl GatewayEndpoint {
    /// Creates an endpoint that is up and needs no verification.
    fn new(address: String, priority: u16) -> GatewayEndpoint {
        GatewayEndpoint {
            address,
            priority,
            up: AtomicBool::new(true),
            to_verify: None,
            verified: AtomicBool::new(true),
        }
    }

    /// Creates an endpoint whose certificate must be verified first.
    fn unverified(found: SrvEndpoint) -> GatewayEndpoint {
        let endpoint = found.endpoint();
        let (up, verified) = (AtomicBool::new(false), AtomicBool::new(false));
        GatewayEndpoint { up, verified, to_verify: Some(found.destination), ..endpoint }
    }

    fn is_up(&self) -> bool {
        self.up.load(Ordering::Relaxed)
    }

    fn is_verified(&self) -> bool {
        self.verified.load(Ordering::Relaxed)
    }

    /// Connects to the endpoint, and verifies its certificate if that is still necessary. Marks it
    /// as up if both succeed.
    async fn check(&self, dialer: Option<&Dialer>) -> io::Result<()> {
        if let (Some(destination), Some(dialer)) = (&self.to_verify, dialer)
            && !self.is_verified()
        {
            verify(dialer, destination).await?;
            self.verified.store(true, Ordering::Relaxed);
        } else {
            self.dial(None).await?;
        }
        self.up.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn dial(&self, receive_buffer: Option<u32>) -> io::Result<TcpStream> {
        let connecting = connect(&self.address, receive_buffer);
        let result = tokio::time::timeout(DIAL_TIMEOUT, connecting).await;
        let tcp = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        set_socket_options(&tcp);
        Ok(tcp)
    }
}

/// Disables Nagle's algorithm, and enables keepalive so that dead connections are closed. Errors
/// are ignored, because neither option is essential.
fn set_socket_options(tcp: &TcpStream) {
    _ = tcp.set_nodelay(true);
    _ = rustix::net::sockopt::set_socket_keepalive(tcp, true)
        .and_then(|()| rustix::net::sockopt::set_tcp_keepidle(tcp, KEEPALIVE));
}

/// Runs a gateway until SIGTERM or SIGINT.
pub fn run(config: &GatewayConfig) -> Result<(), GatewayError> {
    let system = actix::System::new();
    let result = system.block_on(serve(config));
    actix::System::current().stop();
    result
}

async fn serve(config: &GatewayConfig) -> Result<(), GatewayError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(GatewayError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(GatewayError::Signals)?;
    let mut dialer = None;
    let endpoints: Vec<GatewayEndpoint> = match &config.discovery_srv {
        Some(domain) => {
            let ca_file = config.trusted_ca_file.as_ref();
            dialer = ca_file.map(|path| dialer_for_ca(path, domain)).transpose()?;
            let discovery = discover(domain, &config.discovery_srv_name, dialer.as_deref());
            let result = tokio::select! {
                endpoints = discovery => Ok(endpoints?),
                _ = terminate.recv() => Err("SIGTERM"),
                _ = interrupt.recv() => Err("SIGINT"),
            };
            match result {
                Ok(endpoints) => endpoints,
                Err(signal) => {
                    info!(signal, "stopped before endpoints were found");
                    return Ok(());
                }
            }
        }
        None => config.endpoints.iter().map(|text| GatewayEndpoint::new(text.clone(), 0)).collect(),
    };
    let endpoints: Arc<[GatewayEndpoint]> = endpoints.into();
    let listen_error = |error| GatewayError::Listen { address: config.listen_addr.clone(), error };
    let listener = listen(&config.listen_addr).map_err(listen_error)?;
    let addresses: Vec<&str> = endpoints.iter().map(|it| it.address.as_str()).collect();
    info!(
        address = config.listen_addr,
        endpoints = addresses.join(","),
        "ready to proxy client requests"
    );
    crate::systemd::notify(crate::systemd::READY);
    let signal = tokio::select! {
        () = accept(listener, &endpoints) => "none", // never returns
        () = retry_down_endpoints(&endpoints, dialer.as_deref(), config.retry_delay) => "none",
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    // Open connections are dropped, because the gateway cannot see request boundaries.
    info!(signal, "stopped");
    Ok(())
}

fn listen(address: &str) -> io::Result<TcpListener> {
    let listener = bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn accept(listener: TcpListener, endpoints: &Arc<[GatewayEndpoint]>) {
    let connections_max = fit_connections(CONNECTIONS_MAX, files_max() / 2);
    let permits = Arc::new(Semaphore::new(connections_max));
    let accepted = Arc::new(AtomicUsize::new(0));
    let memory = Arc::<MemoryStatus>::default();
    actix::spawn(monitor_proxy(Arc::clone(&memory)));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((client, _)) => {
                let (endpoints, accepted) = (Arc::clone(endpoints), Arc::clone(&accepted));
                let memory = Arc::clone(&memory);
                actix::spawn(async move {
                    let number = accepted.fetch_add(1, Ordering::Relaxed);
                    forward(client, &endpoints, number, &memory).await;
                    drop(permit);
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Forwards a client connection to the first reachable endpoint until the connection closes.
async fn forward(
    client: TcpStream,
    endpoints: &[GatewayEndpoint],
    number: usize,
    memory: &Arc<MemoryStatus>,
) {
    set_socket_options(&client);
    let stall_timer = StallTimer::new(memory, Duration::ZERO, client.peer_addr().ok());
    let mut client = PacedSocket::new(MaybeTlsStream::Plain(client), stall_timer, true);
    if !client.admit().await {
        return;
    }
    for endpoint in order(endpoints, number) {
        match endpoint.dial(narrow_receive_buffer(memory)).await {
            Ok(mut upstream) => {
                endpoint.up.store(true, Ordering::Relaxed);
                let (reader, writer) = upstream.split();
                let mut upstream = tokio::io::join(PacedReader::new(reader, memory), writer);
                // Each direction can close independently. An error closes both.
                _ = tokio::io::copy_bidirectional(&mut client, &mut upstream).await;
                return;
            }
            Err(error) if endpoint.up.swap(false, Ordering::Relaxed) => {
                warn!(endpoint = endpoint.address, %error, "an endpoint is down");
            }
            Err(error) => debug!(endpoint = endpoint.address, %error, "an endpoint is still down"),
        }
    }
    warn!("closed a client connection: no endpoint is reachable");
}

/// Returns the endpoints in the order to try for connection `number`: those that are up first,
/// then by priority, with ties broken round-robin. Unverified endpoints are omitted.
fn order(endpoints: &[GatewayEndpoint], number: usize) -> Vec<&GatewayEndpoint> {
    let rank = |endpoint: &GatewayEndpoint| (!endpoint.is_up(), endpoint.priority);
    let verified = endpoints.iter().filter(|endpoint| endpoint.is_verified());
    let mut ranked: Vec<_> = verified.map(|endpoint| (rank(endpoint), endpoint)).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut ordered = Vec::new();
    for equals in ranked.chunk_by(|a, b| a.0 == b.0) {
        let first = number % equals.len();
        ordered.extend(equals[first..].iter().chain(&equals[..first]).map(|(_, it)| *it));
    }
    ordered
}

/// Checks the endpoints that are down, every `delay`. Never returns.
async fn retry_down_endpoints(
    endpoints: &[GatewayEndpoint],
    dialer: Option<&Dialer>,
    delay: Duration,
) {
    let delay = delay.max(RETRY_DELAY);
    loop {
        tokio::time::sleep(delay).await;
        for endpoint in endpoints.iter().filter(|endpoint| !endpoint.is_up()) {
            match endpoint.check(dialer).await {
                Ok(()) => info!(endpoint = endpoint.address, "an endpoint is up again"),
                Err(error) => {
                    debug!(endpoint = endpoint.address, %error, "an endpoint is still down");
                }
            }
        }
    }
}

/// Returns the TLS and plaintext client SRV record names. If `domain` has no trailing dot, the
/// resolver also tries its search domains.
fn srv_names(domain: &str, service: &str) -> [String; 2] {
    let suffix = if service.is_empty() { String::new() } else { format!("-{service}") };
    ["etcd-client-ssl", "etcd-client"].map(|label| format!("_{label}{suffix}._tcp.{domain}"))
}

/// Creates a dialer that accepts only certificates signed by this CA for `domain`. As in etcd,
/// endpoints discovered through DNS need a certificate for the domain, not for their own host
/// names.
fn dialer_for_ca(ca_file: &Path, domain: &str) -> Result<Arc<Dialer>, TlsError> {
    let ca_file = Some(FileSetting { name: "trusted-ca-file", path: ca_file.to_owned() });
    let settings = TlsConfig { ca_file, ..TlsConfig::default() };
    Dialer::new(settings, Some(domain.trim_end_matches('.').to_owned()))
}

/// An endpoint discovered through DNS.
struct SrvEndpoint {
    destination: Destination,
    priority: u16,
}

impl SrvEndpoint {
    fn address(&self) -> String {
        format!("{}:{}", self.destination.host, self.destination.port)
    }

    fn endpoint(&self) -> GatewayEndpoint {
        GatewayEndpoint::new(self.address(), self.priority)
    }
}

/// Discovers endpoints from the SRV records of `domain`, and verifies them if a `dialer` is given.
async fn discover(
    domain: &str,
    service: &str,
    dialer: Option<&Dialer>,
) -> Result<Vec<GatewayEndpoint>, GatewayError> {
    let failed = |reason: String| GatewayError::Discovery { domain: domain.to_owned(), reason };
    let resolver = system_resolver().map_err(|error| failed(error.to_string()))?;
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    let names = srv_names(domain, service);
    for (name, is_secure) in names.into_iter().zip([true, false]) {
        match lookup_srv(&resolver, &name).await {
            Ok(lookup) => found.extend(srv_targets(lookup.answers()).map(|target| {
                let host = target.host.trim_end_matches('.').to_owned();
                let destination = Destination { is_secure, host, port: target.port };
                SrvEndpoint { destination, priority: target.priority }
            })),
            Err(error) => errors.push(format!("{name}: {error}")),
        }
    }
    if found.is_empty() {
        let reason = errors.join("; ").replace('\n', " ");
        return Err(failed(format!("no SRV records: {reason}")));
    }
    if let Some(dialer) = dialer {
        let endpoints = verify_all(dialer, found).await;
        if !endpoints.iter().any(GatewayEndpoint::is_verified) {
            return Err(failed(
                "no endpoint has a certificate signed by trusted-ca-file".to_owned(),
            ));
        }
        return Ok(endpoints);
    }
    Ok(found.iter().map(SrvEndpoint::endpoint).collect())
}

/// Verifies endpoint certificates so that forged DNS records cannot redirect clients. Endpoints
/// that fail are returned too, and rechecked later. Endpoints without TLS are omitted.
async fn verify_all(dialer: &Dialer, found: Vec<SrvEndpoint>) -> Vec<GatewayEndpoint> {
    let mut endpoints = Vec::new();
    for found in found {
        let address = found.address();
        if !found.destination.is_secure {
            let why = "its SRV record is not for TLS";
            warn!(endpoint = address, why, "ignoring an endpoint");
            continue;
        }
        let endpoint = GatewayEndpoint::unverified(found);
        if let Err(error) = endpoint.check(Some(dialer)).await {
            warn!(
                endpoint = address, %error,
                "skipping an endpoint until its certificate is verified"
            );
        }
        endpoints.push(endpoint);
    }
    endpoints
}

async fn verify(dialer: &Dialer, destination: &Destination) -> io::Result<()> {
    let result = tokio::time::timeout(DIAL_TIMEOUT, dialer.dial(destination)).await;
    let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out"));
    result.unwrap_or_else(timed_out).map(|_| ())
}

#[cfg(test)]
mod tests {
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::{clock::unix_seconds, tls};

    /// Endpoints need a certificate that the CA has signed for the domain.
    #[actix::test]
    async fn only_verified_endpoints_are_used() {
        let folder = tempfile::tempdir().unwrap();
        let mut all = Vec::new();
        let mut ca_file = None;
        for (name, domain) in [("good", "d.example"), ("stranger", "d.example")] {
            let self_signed = tls::SelfSignedConfig {
                setting: "auto-tls",
                dir: folder.path().join(name),
                hosts: vec![domain.to_owned()],
                years: 1,
                clock: unix_seconds,
            };
            let port = tls::port_certificates(TlsConfig::default(), Some(self_signed), &[]);
            let certificates = port.unwrap().certificates;
            ca_file.get_or_insert(folder.path().join(name).join("cert.pem"));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = listener.local_addr().unwrap().port();
            tokio::spawn(async move {
                while let Ok((tcp, _)) = listener.accept().await {
                    _ = TlsAcceptor::from(certificates.current()).accept(tcp).await;
                }
            });
            for is_secure in [true, false] {
                let destination = Destination { is_secure, host: "127.0.0.1".to_owned(), port };
                all.push(SrvEndpoint { destination, priority: 0 });
            }
        }
        let good = all[0].destination.clone();
        let dialer = dialer_for_ca(&ca_file.unwrap(), "d.example.").unwrap();
        let endpoints = verify_all(&dialer, all).await;
        let used = |endpoints: &[GatewayEndpoint]| -> Vec<Option<Destination>> {
            order(endpoints, 0).iter().map(|endpoint| endpoint.to_verify.clone()).collect()
        };
        assert_eq!(used(&endpoints), [Some(good.clone())]);
        let other = dialer_for_ca(&folder.path().join("good/cert.pem"), "e.example").unwrap();
        let endpoints =
            verify_all(&other, vec![SrvEndpoint { destination: good, priority: 0 }]).await;
        assert_eq!(used(&endpoints), [], "the certificate is for another domain");
        // An endpoint is used once a later check succeeds.
        assert!(endpoints[0].check(Some(&other)).await.is_err());
        assert_eq!(used(&endpoints), []);
        endpoints[0].check(Some(&dialer)).await.unwrap();
        assert_eq!(used(&endpoints).len(), 1);
    }

    /// Orders endpoints given as (address, priority, is up) and returns their joined addresses.
    fn ordered(endpoints: &[(&str, u16, bool)], number: usize) -> String {
        let endpoints: Vec<GatewayEndpoint> = endpoints
            .iter()
            .map(|&(address, priority, up)| {
                let endpoint = GatewayEndpoint::new(address.to_owned(), priority);
                endpoint.up.store(up, Ordering::Relaxed);
                endpoint
            })
            .collect();
        order(&endpoints, number).iter().map(|endpoint| endpoint.address.as_str()).collect()
    }

    #[test]
    fn endpoints_of_equal_priority_are_used_round_robin() {
        let equal = [("a", 0, true), ("b", 0, true), ("c", 0, true)];
        for (number, expected) in [(0, "abc"), (1, "bca"), (2, "cab"), (3, "abc")] {
            assert_eq!(ordered(&equal, number), expected);
        }
        let mixed = [("a", 1, true), ("b", 0, false), ("c", 0, true), ("d", 1, true)];
        for (number, expected) in [(0, "cadb"), (1, "cdab")] {
            assert_eq!(ordered(&mixed, number), expected);
        }
        assert_eq!(ordered(&[], 5), "");
    }

    #[test]
    fn srv_records_have_the_same_names_as_in_etcd() {
        assert_eq!(
            srv_names("example.com", ""),
            ["_etcd-client-ssl._tcp.example.com", "_etcd-client._tcp.example.com"]
        );
        assert_eq!(srv_names("d.", "n")[1], "_etcd-client-n._tcp.d.");
    }
}
