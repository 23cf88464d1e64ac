//! Opens a member's listeners at startup, and serves them until the real servers take over.

use std::{cell::RefCell, rc::Rc, sync::Arc};

use tokio::{signal::unix::Signal, task::JoinSet};

use super::{
    RunError,
    listening::{self, Certificates, PeerListeners},
    peering, system,
};
use crate::{
    config::Config,
    http::{
        server::{self, ListenerKind, unix::SocketFile},
        startup::{self, Port, StartupStatus},
    },
    metrics::Metrics,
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
        let local = |is_probes| {
            let local = start.local.iter();
            local.filter(move |it| (it.0 == ListenerKind::Probes) == is_probes).map(|it| &it.1)
        };
        let (clients, mut tasks) = (start.clients.iter().chain(&start.http), JoinSet::new());
        let port = Port::Clients(metrics.clone(), config.request_timeout);
        startup::serve(port, &status, clients, local(false), &mut tasks)
            .map_err(system("serving the client port"))?;
        startup::serve(Port::Probes(metrics), &status, &start.probes, local(true), &mut tasks)
            .map_err(system("serving the metrics port"))?;
        Ok(Ports { certificates, status, peers: None, clients: (start, files, tasks) })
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
