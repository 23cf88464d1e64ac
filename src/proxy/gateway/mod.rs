//! The TCP gateway: forwards client connections to the endpoints in round-robin order. It does not
//! inspect the data, and TLS passes through unchanged.
//!
//! It prefers the endpoints that pass their health checks, and closes the connections to one that has
//! failed while another is ready. An endpoint that requires certificate verification receives no
//! clients until it has been verified.

mod addresses;
mod check;
mod discovery;

use std::{
    io,
    path::PathBuf,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use callboard_common::dial;
use tokio::{
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    sync::Semaphore,
    time::sleep,
};
use tokio_util::io::InspectReader;
use tracing::{debug, info, warn};

use self::discovery::{Candidate, DiscoveryError, dialer_for_ca, discover, verify};
use super::{
    connection::abandoned,
    endpoint::{Endpoint, Endpoints},
    health::Health,
};
use crate::{
    http::server::{files_max, fit_connections},
    memory::{
        MemoryStatus, PacedSocket, StallTimer, monitor_proxy,
        paced_reader::{PacedReader, narrow_receive_buffer},
    },
    net::bind,
    tls::{Destination, Dialer, MaybeTlsStream, TlsError},
};

/// How long an endpoint may take to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of client connections. Excess connections wait in the listen queue.
const CONNECTIONS_MAX: usize = 50_000;
/// Delay after a failed `accept`, which is most likely due to file descriptor exhaustion.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayConfig {
    /// The listen address, as `host:port`.
    pub listen_addr: String,
    /// The endpoints. Health checks try their scheme first. Not used with `discovery_srv`.
    pub endpoints: Vec<Destination>,
    /// The domain whose SRV records list the endpoints.
    pub discovery_srv: Option<String>,
    /// The suffix of the service name in those records.
    pub discovery_srv_name: String,
    /// The CA that must have signed the certificates of endpoints found through `discovery_srv`.
    /// `None` disables verification.
    pub trusted_ca_file: Option<PathBuf>,
    /// How long the others are preferred to an endpoint that has not accepted a client, and the time
    /// between two attempts to verify one.
    pub retry_delay: Duration,
}

/// Why a gateway failed or could not start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The listener could not be opened.
    #[error("cannot listen on {address:?} (--listen-addr): {error}")]
    Listen { address: String, error: io::Error },
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The CA certificate is missing or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The signal handlers could not be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
}

/// The state that the connections of a gateway share.
struct Gateway {
    endpoints: Endpoints,
    memory: Arc<MemoryStatus>,
    retry_delay: Duration,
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
    let candidates = if let Some(domain) = &config.discovery_srv {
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
    } else {
        let candidate = |destination| Candidate { destination, priority: 0, is_verified: true };
        config.endpoints.iter().cloned().map(candidate).collect()
    };
    let listen_error = |error| GatewayError::Listen { address: config.listen_addr.clone(), error };
    let listener = listen(&config.listen_addr).map_err(listen_error)?;
    let gateway = Gateway::start(candidates, dialer.as_ref(), config.retry_delay)?;
    let addresses: Vec<String> = gateway.endpoints.all().iter().map(|it| it.name.clone()).collect();
    info!(
        address = config.listen_addr,
        endpoints = addresses.join(","),
        "ready to proxy client requests"
    );
    crate::systemd::notify(crate::systemd::READY);
    let signal = tokio::select! {
        () = gateway.accept(listener) => "none", // never returns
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

impl Gateway {
    /// Starts checking the endpoints. `verifier` checks the certificates that are not yet verified.
    fn start(
        candidates: Vec<Candidate>,
        verifier: Option<&Arc<Dialer>>,
        retry_delay: Duration,
    ) -> Result<Rc<Gateway>, TlsError> {
        let (endpoints, memory) = (Endpoints::default(), Arc::<MemoryStatus>::default());
        actix::spawn(monitor_proxy(Arc::clone(&memory)));
        let gateway = Rc::new(Gateway { endpoints, memory, retry_delay });
        let (dialer, mut endpoints) = (Dialer::for_health_checks()?, Vec::new());
        for Candidate { destination, priority, is_verified } in candidates {
            let assumed = if is_verified { Health::Ready } else { Health::Foreign };
            let endpoint =
                Arc::new(Endpoint::new(destination.authority(), destination, priority, assumed));
            let verifier = verifier.filter(|_| !is_verified).cloned();
            actix::spawn(Rc::clone(&gateway).check(
                Arc::clone(&endpoint),
                Arc::clone(&dialer),
                verifier,
            ));
            endpoints.push(endpoint);
        }
        gateway.endpoints.replace(endpoints);
        Ok(gateway)
    }

    /// Checks an endpoint, once any `verifier` has accepted its certificate. Never returns.
    async fn check(
        self: Rc<Self>,
        endpoint: Arc<Endpoint>,
        dialer: Arc<Dialer>,
        verifier: Option<Arc<Dialer>>,
    ) {
        if let Some(verifier) = verifier {
            loop {
                sleep(self.retry_delay.max(RETRY_DELAY)).await;
                match verify(&verifier, &endpoint.destination).await {
                    Ok(()) => break,
                    Err(error) => {
                        debug!(endpoint = endpoint.name, %error, "an endpoint is not verified");
                    }
                }
            }
            info!(endpoint = endpoint.name, "verified the certificate of an endpoint");
        }
        addresses::follow(self, endpoint, dialer).await;
    }

    async fn accept(self: &Rc<Self>, listener: TcpListener) {
        let connections_max = fit_connections(CONNECTIONS_MAX, files_max() / 2);
        let permits = Arc::new(Semaphore::new(connections_max));
        let mut accepted = 0_usize;
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            match listener.accept().await {
                Ok((client, _)) => {
                    let (gateway, number) = (Rc::clone(self), accepted);
                    accepted = accepted.wrapping_add(1);
                    actix::spawn(async move {
                        gateway.forward(client, number).await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Forwards a client connection to the first reachable endpoint until the connection closes.
    async fn forward(&self, client: TcpStream, number: usize) {
        dial::set_socket_options(&client);
        let stall_timer = StallTimer::new(&self.memory, Duration::ZERO, client.peer_addr().ok());
        let mut client = PacedSocket::new(MaybeTlsStream::Plain(client), stall_timer, true);
        if !client.admit().await {
            return;
        }
        for endpoint in self.endpoints.in_turn(number) {
            let (closing, receive_buffer) =
                (endpoint.closing(), narrow_receive_buffer(&self.memory));
            let connected = tokio::select! {
                // Boxed: the connection would otherwise keep the memory of its attempts.
                tcp = Box::pin(dial::connect(&endpoint.destination, DIAL_TIMEOUT, receive_buffer)) => tcp,
                () = closing.triggered() => Err(abandoned()),
            };
            let mut upstream = match connected {
                Ok(upstream) => upstream,
                Err(error) if endpoint.record_failure(self.retry_delay) => {
                    warn!(endpoint = endpoint.name, %error, "an endpoint is down");
                    continue;
                }
                Err(error) => {
                    debug!(endpoint = endpoint.name, %error, "an endpoint is still down");
                    continue;
                }
            };
            endpoint.record_connection();
            let (reader, writer) = upstream.split();
            let reader = InspectReader::new(reader, |_| endpoint.has_traffic.store(true, Relaxed));
            let mut upstream = tokio::io::join(PacedReader::new(reader, &self.memory), writer);
            tokio::select! {
                biased;
                () = closing.triggered() => {}
                // Each direction can close independently. An error closes both.
                _ = tokio::io::copy_bidirectional(&mut client, &mut upstream) => {}
            }
            return;
        }
        warn!("closed a client connection: no endpoint is reachable");
    }
}
