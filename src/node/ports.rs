//! Opens a member's listeners at startup, and serves them until the real servers take over.

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use tokio::{signal::unix::Signal, task::JoinSet};

use super::{
    RunError,
    listening::{self, Certificates, PeerListeners},
    peering, system,
};
use crate::{
    config::Config,
    http::{
        server::{self, BoundListener, ListenerKind, unix::SocketFile},
        startup::{self, Port, StartupStatus},
    },
    metrics::Metrics,
    net,
    tls::Dialer,
};

/// The listeners of a member that is starting.
pub(super) struct Ports {
    pub(super) certificates: Certificates,
    /// What the ports say about the member.
    pub(super) status: Rc<RefCell<StartupStatus>>,
    /// Opened later than the others, because a process that turns into a proxy does not need it.
    peers: Option<(PeerListeners, JoinSet<()>)>,
    clients: (server::Start, Vec<SocketFile>, JoinSet<()>),
    /// The metrics, if they may be shown.
    metrics: Option<Arc<Metrics>>,
    request_timeout: Duration,
    /// Whether the client ports refuse connections. `None` if they are not being served.
    is_refusing: Option<bool>,
}

impl Ports {
    /// Opens the client and metrics ports. `hangup` reloads the certificates.
    pub(super) fn open(
        config: &Config,
        dialer: &Arc<Dialer>,
        metrics: &Arc<Metrics>,
        hangup: Signal,
    ) -> Result<Ports, RunError> {
        let certificates = Certificates::read(config)?;
        listening::prepare(dialer, config);
        certificates.watch(dialer, hangup);
        let (local, files) = certificates.listen_local(config)?;
        let start = server::Start {
            clients: certificates.listen("listen-client-urls", &config.listen_client_urls)?,
            http: certificates
                .listen("listen-client-http-urls", &config.listen_client_http_urls)?,
            probes: certificates.listen("listen-metrics-urls", &config.listen_metrics_urls)?,
            local,
        };
        let status =
            Rc::new(RefCell::new(StartupStatus { process: rand::random(), ..Default::default() }));
        // Without data, there are no users to authenticate.
        let metrics = (!config.metrics_auth).then(|| Arc::clone(metrics));
        let mut ports = Ports {
            certificates,
            status,
            peers: None,
            clients: (start, files, JoinSet::new()),
            metrics,
            request_timeout: config.request_timeout,
            is_refusing: None,
        };
        ports.serve_clients(false)?;
        Ok(ports)
    }

    /// Makes the client ports refuse TCP connections, which fails a load balancer's health check,
    /// or accept them again.
    pub(super) async fn refuse_clients(&mut self, is_refusing: bool) -> Result<(), RunError> {
        if self.is_refusing == Some(is_refusing) {
            return Ok(());
        }
        self.is_refusing = None;
        self.clients.2.shutdown().await;
        self.serve_clients(is_refusing)
    }

    fn serve_clients(&mut self, is_refusing: bool) -> Result<(), RunError> {
        let (start, _, tasks) = &mut self.clients;
        let all = || start.clients.iter().chain(&start.http);
        let is_loopback = |it: &BoundListener| {
            it.socket.local_addr().is_ok_and(|address| address.ip().is_loopback())
        };
        // An additional loopback address is for local clients, such as kubeadm's API server. They
        // have no other member to use, and refusals would make them back off for minutes.
        let has_other_address = !all().all(is_loopback);
        let is_open = |it: &&BoundListener| !is_refusing || (has_other_address && is_loopback(it));
        for listener in all() {
            net::set_listening(&listener.socket, is_open(&listener))
                .map_err(system("listening for clients"))?;
        }
        let local = |is_probes| {
            let local = start.local.iter();
            local.filter(move |it| (it.0 == ListenerKind::Probes) == is_probes).map(|it| &it.1)
        };
        let port = Port::Clients(self.metrics.clone(), self.request_timeout);
        startup::serve(port, &self.status, all().filter(is_open), local(false), tasks)
            .map_err(system("serving the client port"))?;
        let port = Port::Probes(self.metrics.clone());
        startup::serve(port, &self.status, &start.probes, local(true), tasks)
            .map_err(system("serving the metrics port"))?;
        self.is_refusing = Some(is_refusing);
        Ok(())
    }

    /// Opens the peer port, unless it is open already.
    pub(super) fn open_peer_port(&mut self, config: &Config) -> Result<(), RunError> {
        if self.peers.is_none() {
            let (listeners, mut tasks) =
                (self.certificates.listen_for_peers(config)?, JoinSet::new());
            let port = Port::Peers(peering::source_check(config));
            startup::serve(port, &self.status, &listeners.tcp, &listeners.local, &mut tasks)
                .map_err(system("serving peers"))?;
            self.peers = Some((listeners, tasks));
        }
        Ok(())
    }

    /// Stops serving the peer port, and returns its listeners. It must have been opened.
    pub(super) async fn take_peer_port(&mut self) -> PeerListeners {
        let (listeners, mut tasks) = self.peers.take().expect("it is opened before the data");
        tasks.shutdown().await;
        listeners
    }

    /// Stops serving the other ports, and returns their listeners and socket files.
    pub(super) async fn into_client_ports(self) -> (server::Start, Vec<SocketFile>) {
        let (start, files, mut tasks) = self.clients;
        tasks.shutdown().await;
        (start, files)
    }
}
