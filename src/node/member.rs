//! The steps of a member's life once its data is loaded, in the order in which `serve` takes them.

use std::sync::Arc;

use actix::{Actor as _, Addr, Arbiter};
use tokio::signal::unix::Signal;

use super::{
    RunError, adoption,
    backup::{self, BackupHandle},
    boot::OpenedStorage,
    dns::{BoundDns, DnsHandle},
    drivers, founded_file, greeting, http_setup, machine,
    ports::Ports,
    publish, reload, root_password,
    runtime::{MemberRuntime, PeerTransport},
    signals::Signals,
    stop::StopReason,
    system,
    threads::{self, ActorThreads},
};
use crate::{
    command::PasswordHash,
    config::{Config, ConfigFile, Url},
    http::{
        self,
        cors::Cors,
        server::{HttpServer, unix::SocketFile},
    },
    metrics::Metrics,
    service::{self, ApiContext},
    storage::run_marker,
    systemd,
    telemetry::Telemetry,
    tls::Dialer,
    types::Revision,
};

/// A member whose actors are running, with the parts that depend on them.
pub(super) struct RunningMember<'a> {
    config: &'a Config,
    /// Stops the DNS server when it is dropped.
    _dns: Option<DnsHandle>,
    api: Arc<ApiContext>,
    backup: Option<BackupHandle>,
    runtime: MemberRuntime,
    /// Whether it has started with the initial state of a new cluster, and an empty log.
    is_new: bool,
}

/// The HTTP server on the client and metrics ports.
pub(super) struct ClientServer {
    socket_files: Vec<SocketFile>,
    server: Addr<HttpServer>,
    _arbiter: Arbiter,
}

impl<'a> RunningMember<'a> {
    /// Starts the actors, the peer port, the backup and DNS.
    pub(super) async fn start(
        config: &'a Config,
        opened: OpenedStorage,
        ports: &mut Ports,
        dialer: Arc<Dialer>,
        metrics: &Arc<Metrics>,
        threads: ActorThreads,
        telemetry: Telemetry,
    ) -> Result<Self, RunError> {
        if opened.recovered.state.membership().removed().contains(&opened.identity.member_id) {
            return Err(RunError::Removed);
        }
        let is_new = opened.recovered.is_new_cluster();
        actix::spawn(adoption::report_kept_files(config, Arc::clone(metrics)));
        let dns = BoundDns::bind(config)?;
        let peers =
            PeerTransport { listeners: ports.take_peer_port().await, dialer: Arc::clone(&dialer) };
        let runtime = MemberRuntime::start(config, opened, metrics, peers, threads)?;

        let authenticator = http_setup::authenticator(config)?;
        let audit = http_setup::open_audit_log(config)?;
        let certificate_metrics = ports.certificates.metrics(&dialer);
        backup::export_problems(&runtime.metrics);
        let backup = config.backup_to.as_ref().map(|to| runtime.start_backup(config, to));
        let backup = backup.transpose().map_err(system("starting the backup"))?;
        let mut api =
            runtime.api(config, telemetry, certificate_metrics, authenticator, audit, dialer);
        api.monitoring.dns = dns.as_ref().map(|dns| Arc::clone(&dns.status));
        api.backup = backup.as_ref().map(BackupHandle::full_backups);
        let api = Arc::new(api);
        super::alarm::start(&runtime.locked, &api);
        connect_peer_port(config, &runtime, &api);

        // A full disk must not prevent the start.
        if run_marker::set(&*runtime.locked.disk, &runtime.locked.dir).unwrap_or(false) {
            let seconds = api.monitoring.start_time.0 / 1_000_000_000;
            metrics.unplanned_start_time.set(seconds as i64);
        }
        drivers::log_capacity(config);
        let guarded = Arc::clone(&api);
        runtime.threads.memory.spawn_fn(|| drop(actix::spawn(service::memory::guard(guarded))));
        actix::spawn(machine::report_promotion(Arc::clone(&api)));
        // DNS needs no leader, so it starts as soon as the data is loaded.
        let dns = match dns {
            Some(dns) => Some(dns.start(config, &api).await?),
            None => None,
        };
        Ok(RunningMember { config, _dns: dns, api, backup, runtime, is_new })
    }

    /// Returns a future that publishes the member's name and URLs through the log, and then sets
    /// root's password and the cluster version. Also starts to log changes in the member's
    /// availability.
    pub(super) fn publish(
        &self,
        root_password: Option<PasswordHash>,
    ) -> impl Future<Output = Result<(), RunError>> + use<> {
        let (config, api, is_new) = (self.config, Arc::clone(&self.api), self.is_new);
        let MemberRuntime { actors, published, .. } = &self.runtime;
        let publishing =
            publish::publish(config, published, actors.raft_node.clone(), &actors.raft_limiter);
        actix::spawn(publish::log_availability(Arc::clone(published), config.election_timeout));
        actix::spawn(publish::extend_start_timeout(Arc::clone(published)));
        async move {
            publishing.await?;
            founded_file::record(&api).await;
            if let Some(hash) = root_password {
                root_password::set(&api, hash).await;
            }
            service::cluster_version::raise_at_startup(&api, is_new).await;
            // The first clients would otherwise be told that the data is stale.
            let current = api.published.freshness.until(|it| !it.state.is_stale());
            _ = tokio::time::timeout(api.settings.election_timeout, current).await;
            Ok(())
        }
    }

    /// Completes when the member should serve its own copy, because it does not catch up quickly. Only
    /// a replica then reports readiness.
    pub(super) async fn wait_before_serving(&self) {
        publish::wait_before_serving(self.config.election_timeout, &self.runtime.published).await;
    }

    /// Stops a member that has not served clients yet. Fails if it was removed from the cluster.
    pub(super) async fn abort_startup(self, reason: StopReason) -> Result<(), RunError> {
        self.begin_stop(reason);
        self.runtime.stop(self.config).await?;
        if reason == StopReason::Removed { Err(RunError::Removed) } else { Ok(()) }
    }

    /// Logs why the member stops, and records a planned stop for the next start.
    fn begin_stop(&self, reason: StopReason) {
        reason.log();
        if let StopReason::Signal(_) = reason {
            let locked = &self.runtime.locked;
            _ = run_marker::clear(&*locked.disk, &locked.dir); // it may not have been created
        }
    }

    /// Starts the HTTP server and the periodic tasks of the APIs. `has_data` is whether the data
    /// directory had been used before this startup.
    pub(super) async fn serve_clients(
        &self,
        ports: Ports,
        has_data: bool,
    ) -> Result<ClientServer, RunError> {
        let RunningMember { api, runtime, .. } = self;
        // This thread sends the ticks, so work that grows with the number of clients gets another.
        let client_arbiter = threads::named("http-server");
        let server = {
            let api = Arc::clone(api);
            HttpServer::start_in_arbiter(&client_arbiter.handle(), move |_| HttpServer::new(api))
        };
        let guarded = Arc::clone(api);
        runtime.threads.memory.spawn_fn(|| drop(actix::spawn(service::quota::guard(guarded))));
        // A member without data that finds changes in the store may be replacing another.
        if has_data || api.published.state.load().revision > Revision(1) {
            api.monitoring.watchers.record_restart();
        }
        super::watcher_names::start(&runtime.locked, api);
        warn_of_open_access(self.config, api);
        let (start, socket_files) = ports.into_client_ports().await;
        server
            .send(start)
            .await
            .map_err(|_| RunError::ServerEnded)?
            .map_err(system("serving HTTP"))?;
        let maintained = Arc::clone(api);
        client_arbiter.spawn_fn(move || start_maintenance(&maintained));
        Ok(ClientServer { socket_files, server, _arbiter: client_arbiter })
    }

    /// Starts a task that reloads the configuration file on each `hangup`, and when it changes if it is
    /// watched.
    pub(super) fn reload_on_hangup(
        &self,
        hangup: Signal,
        file: Option<ConfigFile>,
        clients: &ClientServer,
    ) {
        let (api, server) = (Arc::clone(&self.api), clients.server.clone());
        actix::spawn(reload::on_hangup(hangup, file, api, server));
    }

    /// Announces readiness once the member is published and has its vote. `publishing` is the
    /// future of [`Self::publish`], unless that has completed.
    pub(super) async fn become_ready(
        &self,
        publishing: Option<impl Future<Output = Result<(), RunError>>>,
    ) -> Result<(), RunError> {
        if let Some(publishing) = publishing {
            if self.api.published.raft.leader().is_none() {
                tracing::warn!("no quorum; serving only requests that do not need one");
            } else {
                tracing::warn!("catching up; serving only requests that accept this member's copy");
            }
            // Serving while it is cut off is a replica's purpose, so systemd must not restart it.
            if self.api.published.is_replica() && self.api.require_data().is_ok() {
                systemd::notify(systemd::READY);
            }
            publishing.await?;
        }
        if self.config.replica_max_stale.is_some() && !self.api.published.is_replica() {
            tracing::warn!("replica-max-stale has no effect, because this member is not a replica");
        }
        publish::vote_regained(&self.api.published).await;
        announce_readiness(self.config, &self.api);
        Ok(())
    }

    /// Waits until the member has to stop.
    pub(super) async fn wait_for_stop(&self, signals: &mut Signals) -> StopReason {
        self.runtime.wait_for_stop(signals).await
    }

    /// Flushes the backup, transfers leadership, closes the client connections and stops the actors.
    pub(super) async fn shut_down(
        self,
        reason: StopReason,
        clients: ClientServer,
    ) -> Result<(), RunError> {
        self.begin_stop(reason);
        if !reason.is_restart() {
            systemd::notify(systemd::STOPPING);
        }
        if let Some(backup) = &self.backup {
            backup.stop().await;
        }
        // The choice of a successor can take a third of an election timeout.
        self.runtime.transfer_leadership(self.config.election_timeout * 4 / 3).await;
        drop(clients.socket_files); // so that no new clients connect
        _ = clients.server.send(http::server::Shutdown).await; // fails if it has already ended
        self.runtime.stop(self.config).await?;
        if let Some(audit) = &self.api.monitoring.audit {
            audit.close();
        }
        tracing::info!("stopped");
        Ok(())
    }
}

/// Enables the routes of the peer port that need the APIs' context.
fn connect_peer_port(config: &Config, runtime: &MemberRuntime, api: &Arc<ApiContext>) {
    let has_peer_auth = config.peer_tls.port.serving.client_cert_auth;
    if !config.metrics_auth || has_peer_auth {
        let shows_users =
            has_peer_auth && config.listen_peer_urls.iter().all(|url| url.scheme().is_tls());
        let api = Arc::clone(api);
        runtime.peering.show_metrics(Arc::new(move || http::scrape::text(&api, shows_users)));
    }
    runtime.peering.connect_api(api);
}

/// Warns if authentication is disabled, and the options do not protect the keys as they may seem to.
fn warn_of_open_access(config: &Config, api: &ApiContext) {
    if api.require_members().is_err() || api.published.state.load().auth().enabled() {
        return;
    }
    if config.initial_root_password_file.is_some() {
        tracing::warn!(
            "authentication is disabled; initial-root-password-file applies only to a new cluster"
        );
    }
    // A page of another origin cannot present a certificate, or reach a Unix socket.
    let needs_certificate = config.client_tls.serving.client_cert_auth;
    let is_reachable =
        |url: &Url| !(url.scheme().is_unix() || (url.scheme().is_tls() && needs_certificate));
    let mut urls = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
    if !config.client_cert_optional
        && Cors::new(&config.cors).allows_any()
        && urls.any(is_reachable)
    {
        tracing::warn!(
            "any web page can read and change all keys through a browser that can reach this \
             member; remove * from the option cors, or enable authentication"
        );
    }
}

/// Starts the periodic tasks of the APIs on the current thread.
fn start_maintenance(api: &Arc<ApiContext>) {
    actix::spawn(service::overload::log_rejections(Arc::clone(api)));
    actix::spawn(service::overload::expire_peaks(Arc::clone(api)));
    actix::spawn(api.monitoring.maintain());
    actix::spawn(service::memory::count_catalog(Arc::clone(api)));
    actix::spawn(http::activity::names::follow_peers(Arc::clone(api)));
    actix::spawn(service::login::renew_tokens(Arc::clone(api)));
    actix::spawn(service::token_exchange::fetch_missed_logins(Arc::clone(api)));
}

/// Tells the log, the terminal and systemd that the member is ready.
fn announce_readiness(config: &Config, api: &ApiContext) {
    // The banner discards the lines before it, and scripts wait for this one on terminals too.
    api.monitoring.telemetry.iter().for_each(|log| log.print_banner(&greeting::text(config)));
    let identity = &api.published.identity;
    tracing::info!(
        member = format!("{:x}", identity.member_id),
        cluster = format!("{:x}", identity.cluster_id),
        "ready to serve client requests"
    );
    systemd::notify(systemd::READY);
}
