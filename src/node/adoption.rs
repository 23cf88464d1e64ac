//! Adopts etcd's data directory at startup: reads it, waits for the peers as
//! [`crate::admission::adoption`] decides, and writes the member's first files.

mod preflight;

use std::{convert::Infallible, sync::Arc, time::Duration};

use sd_notify::NotifyState;
use tokio::time::Instant;

pub use self::preflight::AdoptionError;
use super::{RunError, boot, http_setup, ports::Ports};
use crate::{
    admission::adoption::{self, Awaited, Peer, Step},
    bootstrap::AdoptionProbe,
    config::Config,
    metrics::Metrics,
    storage::{
        adoption::{EtcdFiles, EtcdFilesError, kept_bytes},
        data_dir::{DataDir, DataDirError},
        disk::RealDisk,
        etcd_dir::{EtcdMember, EtcdPaths},
        mvcc::Member,
    },
    tls::Dialer,
    wire::adoption::AdoptionReport,
};

/// How often an unchanged reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How often etcd's kept files are measured.
const KEPT_FILES_INTERVAL: Duration = Duration::from_secs(5);

/// Locks etcd's files, if the data directory has them and they are to be adopted.
pub(super) fn lock(config: &Config) -> Result<Option<EtcdFiles>, RunError> {
    let checked = DataDir::check(&RealDisk, &config.data_dir, config.wal_dir.as_deref());
    let is_etcds = matches!(checked, Err(DataDirError::Etcd(_) | DataDirError::Adopting(_)));
    if !is_etcds || !config.bootstrap.adopt_etcd_data {
        return Ok(None);
    }
    let is_locked = |error: &_| matches!(error, EtcdFilesError::Locked(_));
    let locked = boot::retry_while_locked(|| lock_files(config), is_locked);
    let files =
        locked.map_err(|error| RunError::Adoption { error: error.into(), is_fenced: None })?;
    Ok(Some(files).filter(|files| !files.is_finished())) // another process may have been faster
}

fn lock_files(config: &Config) -> Result<EtcdFiles, EtcdFilesError> {
    EtcdFiles::lock(Arc::new(RealDisk), &config.data_dir, config.wal_dir.as_deref())
}

/// Makes the checks that precede an adoption, and returns the data. Changes nothing.
pub fn check(config: &Config) -> Result<EtcdMember, AdoptionError> {
    let _files = lock_files(config)?;
    let paths = EtcdPaths::new(&config.data_dir, config.wal_dir.as_deref());
    preflight::read(config, &paths, &mut |_, _| {})
}

/// Turns the directory into a member's. Returns once it can be opened as such.
pub(super) async fn adopt(
    config: &Config,
    dialer: &Arc<Dialer>,
    ports: &mut Ports,
    files: EtcdFiles,
) -> Result<(), RunError> {
    // An error in these files must not surface after etcd is locked out.
    http_setup::authenticator(config)?;
    ports.open_peer_port(config)?;
    let mut adoption = Adoption { config, ports, is_fenced: files.pledged().is_some() };
    let result = tokio::select! {
        result = adoption.run(files, AdoptionProbe::new(Arc::clone(dialer))) => result,
        never = extend_startup_timeout() => match never {},
    };
    // Once the cluster is adopted, starting etcd again is no remedy.
    let is_fenced =
        Some(adoption.is_fenced).filter(|_| !matches!(result, Err(AdoptionError::Join(_))));
    ports.status.borrow_mut().adoption = None;
    result.map_err(|error| RunError::Adoption { error, is_fenced })
}

struct Adoption<'a> {
    config: &'a Config,
    ports: &'a Ports,
    /// Whether etcd may be unable to start on the directory.
    is_fenced: bool,
}

impl Adoption<'_> {
    async fn run(
        &mut self,
        files: EtcdFiles,
        mut probe: AdoptionProbe,
    ) -> Result<(), AdoptionError> {
        let (mut files, EtcdMember { mut state, log, .. }) = self.read(files).await?;
        let client_urls = self.config.urls.advertise_client.iter();
        let client_urls = client_urls.map(|url| url.as_str().to_owned()).collect();
        let mut own = AdoptionReport { log, pledge: files.pledged(), client_urls };
        let (is_forced, mut logged) = (self.config.bootstrap.force_new_cluster, None);
        let state = loop {
            self.ports.status.borrow_mut().adoption = Some(own.clone());
            match adoption::decide(&own, probe.peers(), is_forced)? {
                Step::Lead => {
                    adoption::publish_supporters(&mut state, &own, probe.peers());
                    break Some(state);
                }
                Step::Join => break None,
                Step::Pledge(member) => {
                    self.is_fenced = true;
                    files = blocking(move || files.pledge(member).map(|()| files)).await?;
                    own.pledge = Some(member);
                    tracing::info!(
                        source = format!("{member:x}"),
                        "agreed to continue from a member's etcd log; etcd can no longer start here"
                    );
                }
                Step::Wait(awaited) => {
                    self.add_peers(&own, &mut probe);
                    probe.next().await;
                    log_wait(&own, awaited, &probe, &mut logged);
                }
            }
        };
        let (is_source, options) = (state.is_some(), boot::wal_options(self.config));
        blocking(move || files.finish(&own.log, state.as_ref(), options)).await?;
        tracing::info!(is_source, "adopted etcd's data directory");
        Ok(())
    }

    async fn read(&self, mut files: EtcdFiles) -> Result<(EtcdFiles, EtcdMember), AdoptionError> {
        let config = self.config.clone();
        tracing::info!(data_dir = %config.data_dir.display(), "reading etcd's data");
        let (files, member) = blocking(move || {
            let (paths, mut progress) = (files.locate()?, boot::ProgressLog::default());
            let mut on_progress = |done, total| progress.update("etcd database", done, total);
            preflight::read(&config, &paths, &mut on_progress).map(|member| (files, member))
        })
        .await?;
        for notice in &member.notices {
            tracing::warn!("{notice}");
        }
        tracing::info!(
            member = format!("{:x}", member.log.member),
            cluster = format!("{:x}", member.log.cluster),
            cluster_version = %member.cluster_version,
            last_index = %member.log.end.1,
            replayed = member.replayed,
            revision = %member.state.revision,
            keys = member.state.key_count(),
            "etcd's data can be adopted"
        );
        Ok((files, member))
    }

    /// Queries every member that this one, its configuration or a peer knows of.
    fn add_peers(&self, own: &AdoptionReport, probe: &mut AdoptionProbe) {
        let reported = probe.peers().flat_map(|peer| match peer {
            Peer::Waiting(report) if report.log.cluster == own.log.cluster => {
                &report.log.members[..]
            }
            Peer::Waiting(_) | Peer::Running(_) => &[],
        });
        let others = own.log.members.iter().chain(reported).filter(|it| it.id != own.log.member);
        let mut urls: Vec<String> = others.flat_map(|it| it.peer_urls.clone()).collect();
        // A member that was added recently may not have the current members in its log yet.
        if own.log.members.iter().all(|member| member.id != own.log.member) {
            let configured = self.config.bootstrap.initial_cluster.iter();
            let configured = configured.filter(|member| member.name != self.config.name);
            urls.extend(configured.flat_map(|it| &it.peer_urls).map(|url| url.as_str().to_owned()));
        }
        for url in urls {
            probe.add(&url);
        }
    }
}

/// Logs what the member is waiting for, if that has changed or was logged long ago.
fn log_wait(
    own: &AdoptionReport,
    awaited: Awaited,
    probe: &AdoptionProbe,
    logged: &mut Option<(Awaited, Instant)>,
) {
    if logged.as_ref().is_some_and(|(last, at)| *last == awaited && at.elapsed() < LOG_INTERVAL) {
        return;
    }
    let name = |id| {
        let member = own.log.members.iter().find(|it: &&Member| it.id == id && !it.name.is_empty());
        member.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    };
    let (what, members) = match &awaited {
        Awaited::Quorum(missing) => {
            let names: Vec<String> = missing.iter().copied().map(name).collect();
            ("waiting for a quorum of the members to switch from etcd", names.join(","))
        }
        Awaited::Claimant(id) => ("waiting for a member to start the adopted cluster", name(*id)),
    };
    let rollback = match own.pledge {
        None => "nothing has changed, so etcd can be started again",
        Some(_) => "etcd can no longer start here",
    };
    tracing::warn!(
        members,
        peers = probe.problems(),
        "{what}; {rollback}. If these members are lost, use force-new-cluster"
    );
    *logged = Some((awaited, Instant::now()));
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("a panic ends the process")
}

/// Keeps systemd from timing out the startup, which lasts until the operator has switched a quorum.
async fn extend_startup_timeout() -> Infallible {
    const INTERVAL: Duration = Duration::from_secs(10);
    loop {
        let extension = NotifyState::ExtendTimeoutUsec(9 * INTERVAL.as_micros() as u32);
        _ = sd_notify::notify(&[extension]); // fails if the process does not run under systemd
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reports the size of etcd's kept files, until the operator has deleted them.
pub(super) fn report_kept_files(
    config: &Config,
    metrics: Arc<Metrics>,
) -> impl Future<Output = ()> + use<> {
    let paths = EtcdPaths::new(&config.data_dir, config.wal_dir.as_deref());
    async move {
        loop {
            let paths = paths.clone();
            let measured = tokio::task::spawn_blocking(move || kept_bytes(&RealDisk, &paths)).await;
            // An error means that they are being deleted.
            if let Ok(Ok(bytes)) = measured {
                metrics.kept_etcd_bytes.set(bytes as i64);
                if bytes == 0 {
                    return;
                }
            }
            tokio::time::sleep(KEPT_FILES_INTERVAL).await;
        }
    }
}
