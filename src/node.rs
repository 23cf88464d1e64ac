//! Runs a member: opens its data, starts the actors, serves until a signal arrives, and shuts down.
//!
//! The startup order is: listeners, data, Store, RaftNode, LeaseKeeper, peer port,
//! WalWriter, Snapshotter. The member then publishes itself through the log. The APIs are served
//! once that entry is applied, or after a long period without a leader.
//!
//! On shutdown, the APIs close long polls and streams, RaftNode completes the accepted proposals,
//! and then Snapshotter and WalWriter exit. Every acknowledged write is on disk.

mod adoption;
mod backup;
mod backup_verifier;
mod boot;
mod clocks;
mod directory_watch;
mod dns;
mod force_new_cluster;
mod founding;
mod greeting;
mod http_setup;
mod listening;
mod machine;
mod peering;
mod ports;
mod publish;
mod reload;
mod runtime;
mod signals;
mod stop;
mod timed_disk;
mod wiring;

use std::{sync::Arc, time::Duration};

use actix::{Actor, Arbiter};
use futures_util::FutureExt as _;

use self::{
    backup::BackupHandle,
    runtime::{MemberRuntime, PeerTransport},
    stop::StopReason,
};
use crate::{
    actors::proposal::ProposeError,
    config::{Config, ConfigFile, ConfigSources, ProxyMode},
    http::{self, server::HttpServer},
    metrics::Metrics,
    service::{self, ApiContext},
    startup::{Refusal, network::BootstrapError},
    storage::{
        data_dir::{DataDir, DataDirError},
        disk::{DiskError, RealDisk},
        member_init::MemberInitError,
    },
    systemd,
    telemetry::Telemetry,
    types::Revision,
};

pub use adoption::{AdoptionError, check as check_adoption};
pub use boot::BootError;

/// Why a member failed or could not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The cluster's members could not be determined.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The member has no usable data and must not start.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The data directory could not be inspected or prepared.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The directory's files could not be listed.
    #[error(transparent)]
    Init(#[from] MemberInitError),
    /// The data could not be opened.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// etcd's data could not be adopted.
    #[error("cannot adopt etcd's data: {error}{}", match .is_fenced {
        None => "",
        Some(false) => ". Nothing has changed, so etcd can be started again",
        Some(true) => ". etcd's files are intact, and the next startup resumes the adoption",
    })]
    Adoption {
        error: AdoptionError,
        /// Whether etcd is locked out of the directory, if that is known.
        is_fenced: Option<bool>,
    },
    /// A listener, or a file named in the configuration, could not be opened.
    #[error("cannot use {url:?} for {setting}: {error}")]
    Listen {
        /// The name of the option.
        setting: &'static str,
        /// The URL or path.
        url: String,
        /// The cause.
        error: std::io::Error,
    },
    /// A certificate or key is missing or invalid.
    #[error(transparent)]
    Tls(#[from] crate::tls::TlsError),
    /// The member's own certificate shows that connections would be rejected.
    #[error(
        "{0}. Callboard rejects such certificates, so issue new ones for all members and clients \
         that have one"
    )]
    Certificate(#[from] crate::tls::OwnCertificateError),
    /// The `raft` crate rejected the initial state.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// A system call failed, for example when starting a thread.
    #[error("{what}: {error}")]
    System {
        /// The operation.
        what: &'static str,
        /// The cause.
        error: std::io::Error,
    },
    /// The HTTP server stopped unexpectedly.
    #[error("the HTTP server stopped unexpectedly")]
    ServerEnded,
    /// The member was removed from the cluster. Bitnami's entrypoint script looks for etcd's wording.
    #[error(
        "the member has been permanently removed from the cluster: this data directory belongs to \
         an ID that was removed from the cluster or replaced; start the member with the \
         replacement's data directory, or add it as a new member with an empty one"
    )]
    Removed,
    /// The member could not publish its name and URLs.
    #[error("failed to publish this member's name and URLs: {0}")]
    Publish(ProposeError),
}

/// How long a startup on a terminal shows only warnings. After that, the log says what it waits for.
const QUIET_STARTUP: Duration = Duration::from_secs(5);

/// The result of a run without errors.
#[derive(Debug)]
pub enum RunOutcome {
    /// The member stopped after a signal, or because it was removed from the cluster.
    Stopped,
    /// The process must run as a proxy instead, because the cluster was already full. Holds the
    /// members' peer URLs.
    Proxy(Vec<String>),
    /// The process must start again, because the data in its memory is superseded.
    Restart,
}

/// Checks that the certificates and keys named in `config` can be loaded, and that the backup's
/// settings are valid. Returns notices. Writes nothing.
pub fn check_files(config: &Config) -> Result<Vec<String>, RunError> {
    listening::check_certificates(config)?;
    http_setup::authenticator(config)?;
    backup::check_settings(config).map_err(system("checking the backup's settings"))?;
    let defects = match adoption::verify_certificates(config) {
        Ok(defects) => defects,
        Err(error) if is_before_first_start(config) => return Err(error.into()),
        // The member may be serving, and the check must not prevent its reload.
        Err(error) => vec![error],
    };
    Ok(defects.iter().map(ToString::to_string).collect())
}

/// Returns whether this is a member that has etcd's data or none.
fn is_before_first_start(config: &Config) -> bool {
    let checked = DataDir::check(&RealDisk, &config.data_dir, config.wal_dir.as_deref());
    config.proxy == ProxyMode::Off
        && (matches!(checked, Err(DataDirError::Etcd(_)))
            || matches!(config.data_dir.join("member").try_exists(), Ok(false)))
}

/// Runs a member until it stops. SIGHUP reloads `file`, from which `config` was read.
pub fn run(
    config: &Config,
    file: Option<ConfigFile>,
    sources: &ConfigSources,
    telemetry: Telemetry,
) -> Result<RunOutcome, RunError> {
    let system = actix::System::new();
    telemetry.hold_startup_lines();
    let result = system.block_on(async {
        let held = telemetry.clone();
        actix::spawn(async move {
            tokio::time::sleep(QUIET_STARTUP).await;
            held.release_startup_lines();
        });
        Box::pin(serve(config, file, sources, telemetry.clone())).await
    });
    telemetry.release_startup_lines();
    actix::System::current().stop();
    result
}

async fn serve(
    config: &Config,
    file: Option<ConfigFile>,
    sources: &ConfigSources,
    telemetry: Telemetry,
) -> Result<RunOutcome, RunError> {
    let (mut signals, [hangup, config_hangup]) =
        signals::Signals::listen().map_err(system("listening for signals"))?;
    let (config, _ports) = listening::choose_ports(config)?;
    let config = &config;

    let dialer = config.peer_tls.dialer()?;
    let metrics = Metrics::new();
    for (source, name) in &sources.0 {
        metrics.config_sources.with_label_values(&[source, name.as_str()]).set(1);
    }
    // A process that was just killed releases its ports together with this lock.
    let found = machine::FoundData::lock(config)?;
    let has_data = found.exists();
    let mut ports = ports::Ports::open(config, &dialer, &metrics, hangup)?;
    let arbiter = Arbiter::new();
    let opened = tokio::select! {
        opened = machine::open_storage(config, &dialer, &metrics, &mut ports, found, &arbiter) => match opened {
            Ok(opened) => *opened,
            Err(machine::NoMember::Proxy(urls)) => return Ok(RunOutcome::Proxy(urls)),
            Err(machine::NoMember::Failed(error)) => return Err(error),
        },
        signal = signals.wait(|| {}) => {
            tracing::info!(signal, "shutting down during bootstrap");
            return Ok(RunOutcome::Stopped);
        }
    };
    if opened.recovered.state.membership().removed().contains(&opened.identity.member_id) {
        return Err(RunError::Removed);
    }
    actix::spawn(adoption::report_kept_files(config, Arc::clone(&metrics)));
    let dns = dns::BoundDns::bind(config)?;
    let peers =
        PeerTransport { listeners: ports.take_peer_port().await, dialer: Arc::clone(&dialer) };
    let founders = opened.founders.clone();
    let runtime = MemberRuntime::start(config, opened, &metrics, peers, arbiter)?;
    let authenticator = http_setup::authenticator(config)?;
    let audit = http_setup::open_audit_log(config)?;
    let certificate_metrics = ports.certificates.metrics(&dialer);
    backup::export_problems(&runtime.metrics);
    let backup = config.backup_to.as_ref().map(|to| runtime.start_backup(config, to));
    let backup = backup.transpose().map_err(system("starting the backup"))?;
    let mut api = runtime.api(config, telemetry, certificate_metrics, authenticator, audit, dialer);
    api.monitoring.dns = dns.as_ref().map(|dns| Arc::clone(&dns.status));
    api.backup = backup.as_ref().map(BackupHandle::full_backups);
    let api = Arc::new(api);
    if !config.metrics_auth || config.peer_tls.port.serving.client_cert_auth {
        let api = Arc::clone(&api);
        runtime.peering.show_metrics(Arc::new(move || http::scrape::text(&api)));
    }
    runtime.peering.connect_api(&api);
    boot::log_capacity(config);
    let guarded = Arc::clone(&api); // on Store's thread, so that it runs between two batches
    runtime.arbiter.spawn_fn(|| drop(actix::spawn(service::memory::guard(guarded))));
    actix::spawn(machine::report_promotion(Arc::clone(&api)));
    // DNS needs no leader, so it starts as soon as the data is loaded.
    let _dns = match dns {
        Some(dns) => Some(dns.start(config, &api).await?),
        None => None,
    };
    let raft_node = runtime.actors.raft_node.clone();
    let publishing =
        publish::publish(config, &runtime.published, raft_node, &runtime.actors.raft_limiter);
    let publishing = async {
        publishing.await?;
        founding::set_cluster_version(&api, founders).await;
        Ok::<(), RunError>(())
    };
    tokio::pin!(publishing);
    let election_timeout = config.election_timeout;
    actix::spawn(publish::log_availability(Arc::clone(&runtime.published), election_timeout));
    // A member that cannot catch up still serves the requests that need no quorum, and tells other
    // clients why it cannot serve them. It does not report readiness.
    let is_published = tokio::select! {
        published = &mut publishing => published.map(|()| true)?,
        () = publish::stuck_for(10 * election_timeout, &runtime.published) => false,
        reason = runtime.wait_for_stop(&mut signals) => {
            reason.log();
            runtime.stop().await;
            return match reason {
                StopReason::Removed => Err(RunError::Removed),
                StopReason::Signal(_) => Ok(RunOutcome::Stopped),
                StopReason::Superseded | StopReason::LoadSnapshot => Ok(restart_unless_stopped(&mut signals)),
            };
        }
    };
    // This thread sends the ticks, so work that grows with the number of clients gets another.
    let client_arbiter = Arbiter::new();
    let server = {
        let api = Arc::clone(&api);
        HttpServer::start_in_arbiter(&client_arbiter.handle(), move |_| HttpServer::new(api))
    };
    let guarded = Arc::clone(&api);
    runtime.arbiter.spawn_fn(|| drop(actix::spawn(service::quota::guard(guarded))));
    // A member without data that finds changes in the store may be replacing another.
    if has_data || api.published.state.load().revision > Revision(1) {
        api.monitoring.activity.watchers.record_restart();
    }
    let (start, socket_files) = ports.into_client_ports().await;
    server.send(start).await.map_err(|_| RunError::ServerEnded)?.map_err(system("serving HTTP"))?;
    let maintained = Arc::clone(&api);
    client_arbiter.spawn_fn(move || start_maintenance(&maintained));
    actix::spawn(reload::on_hangup(config_hangup, file, Arc::clone(&api), server.clone()));
    let ready = async {
        if !is_published {
            if api.published.raft.leader().is_none() {
                tracing::warn!("no quorum; serving only requests that do not need one");
            }
            publishing.await?;
        }
        publish::vote_regained(&api.published).await;
        announce_readiness(config, &api);
        std::future::pending().await
    };
    let stop_reason = tokio::select! {
        biased;
        failed = ready => return failed,
        reason = runtime.wait_for_stop(&mut signals) => reason,
    };
    stop_reason.log();
    let is_restart = stop_reason.is_restart();
    if !is_restart {
        systemd::notify(systemd::STOPPING);
    }
    if let Some(backup) = &backup {
        backup.stop().await;
    }
    runtime.transfer_leadership(election_timeout).await;
    drop(socket_files); // so that no new clients connect
    _ = server.send(http::server::Shutdown).await; // fails if the server has already ended
    runtime.stop().await;
    if let Some(audit) = &api.monitoring.audit {
        audit.close();
    }
    tracing::info!("stopped");
    Ok(if is_restart { restart_unless_stopped(&mut signals) } else { RunOutcome::Stopped })
}

/// Cancels a restart if a signal has asked the member to stop meanwhile.
fn restart_unless_stopped(signals: &mut signals::Signals) -> RunOutcome {
    signals.wait(|| {}).now_or_never().map_or(RunOutcome::Restart, |_| RunOutcome::Stopped)
}

/// Starts the periodic tasks of the APIs on the current thread.
fn start_maintenance(api: &Arc<ApiContext>) {
    actix::spawn(service::overload::log_rejections(Arc::clone(api)));
    actix::spawn(service::overload::expire_peaks(Arc::clone(api)));
    actix::spawn(api.monitoring.activity.maintain());
    actix::spawn(service::memory::count_catalog(Arc::clone(api)));
    actix::spawn(service::auth::login::renew_tokens(Arc::clone(api)));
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

fn system(what: &'static str) -> impl FnOnce(std::io::Error) -> RunError {
    move |error| RunError::System { what, error }
}
