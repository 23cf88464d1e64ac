//! Runs a member: opens its data, starts the actors, serves until a signal arrives, and shuts down.
//!
//! The startup order is: listeners, data, Store, RaftNode, LeaseKeeper, peer port,
//! WalWriter, Snapshotter. The member then publishes itself through the log. The APIs are served
//! once that entry is applied, or after a few election timeouts.
//!
//! On shutdown, the APIs close long polls and streams, RaftNode completes the accepted proposals,
//! and then Snapshotter and WalWriter exit. Every acknowledged write is on disk.

mod adoption;
mod alarm;
mod backup;
mod backup_verifier;
mod boot;
mod clocks;
mod directory_watch;
mod dns;
mod drivers;
mod force_new_cluster;
mod founded_file;
mod freshness;
mod greeting;
mod http_setup;
mod listening;
mod machine;
mod member;
mod orphan;
mod peering;
mod ports;
mod publish;
mod reload;
mod root_password;
mod runtime;
mod signals;
mod stop;
mod store_files;
mod threads;
mod timed_disk;
mod watcher_names;
mod wiring;

use std::{path::PathBuf, pin::pin, time::Duration};

use futures_util::FutureExt as _;

pub use self::store_files::holds_store;
use self::{member::RunningMember, stop::StopReason};
use crate::{
    actors::proposal::ProposeError,
    config::{ClusterState, Config, ConfigFile, ConfigSources, ProxyMode},
    metrics::Metrics,
    startup::{Refusal, network::BootstrapError},
    storage::{
        data_dir::{DataDir, DataDirError},
        disk::{DiskError, RealDisk},
        member_init::MemberInitError,
    },
    telemetry::Telemetry,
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
    /// The member would found an empty cluster, although this `founded-file` shows an earlier one.
    #[error(
        "this member has no data, but has been part of a cluster of several members; replace it \
         with `callboard member replace`, or start it with --auto-rejoin while the others run. To \
         found a new, empty cluster, delete {}",
        .0.display()
    )]
    FormerMember(PathBuf),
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
    let is_new = config.initial_cluster_state == ClusterState::New && !config.adopt_etcd_data;
    if is_new && is_before_first_start(config) {
        root_password::read(config).map_err(BootError::from)?;
    }
    let defects = match adoption::verify_certificates(config) {
        Ok(defects) => defects,
        Err(error) if is_before_first_start(config) => return Err(error.into()),
        // The member may be serving, and the check must not prevent its reload.
        Err(error) => vec![error],
    };
    Ok(defects.iter().map(ToString::to_string).chain(backup::find_file_fault(config)).collect())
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

/// Takes a member through its life: opens its data, starts it, serves clients and shuts it down.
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
    metrics.memory.limit.set(crate::memory::memory_limit().unwrap_or(0) as i64);
    for (source, name) in &sources.0 {
        metrics.config_sources.with_label_values(&[source, name.as_str()]).set(1);
    }
    // A process that was just killed releases its ports together with this lock.
    let found = machine::FoundData::lock(config)?;
    let has_data = found.exists();
    let mut ports = ports::Ports::open(config, &dialer, &metrics, hangup)?;
    let threads = threads::ActorThreads::start(config.busy_poll_time);
    let opened = tokio::select! {
        opened = machine::open_storage(config, &dialer, &metrics, &mut ports, found, &threads.store) => match opened {
            Ok(opened) => *opened,
            Err(machine::NoMember::Proxy(urls)) => return Ok(RunOutcome::Proxy(urls)),
            Err(machine::NoMember::Failed(error)) => return Err(error),
        },
        signal = signals.wait(|| {}) => {
            tracing::info!(signal, "shutting down during bootstrap");
            return Ok(RunOutcome::Stopped);
        }
    };
    let root_password = opened.root_password.clone();
    let member =
        RunningMember::start(config, opened, &mut ports, dialer, &metrics, threads, telemetry)
            .await?;

    let mut publishing = pin!(member.publish(root_password));
    let is_published = tokio::select! {
        published = &mut publishing => published.map(|()| true)?,
        () = member.wait_before_serving() => false,
        reason = member.wait_for_stop(&mut signals) => {
            member.abort_startup(reason).await?;
            return Ok(outcome_of(reason, &mut signals));
        }
    };

    let clients = member.serve_clients(ports, has_data).await?;
    member.reload_on_hangup(config_hangup, file, &clients);
    let reason = tokio::select! {
        biased;
        Err(error) = member.become_ready((!is_published).then_some(publishing)) => return Err(error),
        reason = member.wait_for_stop(&mut signals) => reason,
    };
    member.shut_down(reason, clients).await?;
    Ok(outcome_of(reason, &mut signals))
}

/// Returns what the process does after the member has stopped. A signal that has arrived meanwhile
/// cancels a restart.
fn outcome_of(reason: StopReason, signals: &mut signals::Signals) -> RunOutcome {
    if reason.is_restart() && signals.wait(|| {}).now_or_never().is_none() {
        RunOutcome::Restart
    } else {
        RunOutcome::Stopped
    }
}

fn system(what: &'static str) -> impl FnOnce(std::io::Error) -> RunError {
    move |error| RunError::System { what, error }
}
