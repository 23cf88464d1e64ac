//! Adopts etcd's data directory at startup: reads it, waits for the peers as
//! [`crate::admission::adoption`] decides, and writes the member's first files.

mod late;
mod preflight;

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use tokio::time::Instant;

use self::late::Scout;
pub use self::preflight::AdoptionError;
use super::{RunError, backup, boot, dns::BoundDns, http_setup, ports::Ports, system};
use crate::{
    admission::adoption::{self, AdoptionStep, Awaited, Peer, agreement},
    bootstrap::Poller,
    config::Config,
    metrics::Metrics,
    storage::{
        adoption::{EtcdFiles, EtcdFilesError, kept_bytes},
        data_dir::{DataDir, DataDirError},
        disk::RealDisk,
        etcd_dir::{EtcdLog, EtcdMember, EtcdPaths},
        mvcc::{State, codec},
    },
    systemd,
    tls::Dialer,
    types::MemberId,
    wire::adoption::{AdoptionReport, DataSummary, Verdict},
};

/// How often an unchanged reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a member waits for further voters if the present ones cannot confirm its data.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);
/// How often etcd's kept files are measured.
const KEPT_FILES_INTERVAL: Duration = Duration::from_secs(5);

/// Locks etcd's files, if the data directory has them and they are to be adopted.
pub(super) fn lock(config: &Config) -> Result<Option<EtcdFiles>, RunError> {
    let checked = DataDir::check(&RealDisk, &config.data_dir, config.wal_dir.as_deref());
    let is_etcds = matches!(checked, Err(DataDirError::Etcd(_) | DataDirError::Adopting(_)));
    if !is_etcds || !config.adopt_etcd_data {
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
    ports.open_peer_port(config)?;
    check_files_and_sockets(config)?;
    let mut adoption = Adoption { config, ports, is_fenced: files.pledged().is_some() };
    let result = tokio::select! {
        result = Box::pin(adoption.run(files, dialer)) => result,
        never = extend_startup_timeout() => match never {},
    };
    // Once the cluster is adopted, starting etcd again is no remedy.
    let is_late = matches!(result, Err(AdoptionError::Join(_) | AdoptionError::Late(_)));
    let is_fenced = Some(adoption.is_fenced).filter(|_| !is_late);
    ports.status.borrow_mut().adoption = None;
    result.map_err(|error| RunError::Adoption { error, is_fenced })
}

/// Opens and closes what the member otherwise opens only after its data, so that an error in the
/// configuration surfaces before etcd is locked out.
fn check_files_and_sockets(config: &Config) -> Result<(), RunError> {
    http_setup::authenticator(config)?;
    backup::check_settings(config).map_err(system("checking the backup's settings"))?;
    BoundDns::bind(config)?;
    if let Some(audit) = http_setup::open_audit_log(config)? {
        audit.close();
    }
    Ok(())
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
        mut files: EtcdFiles,
        dialer: &Arc<Dialer>,
    ) -> Result<(), AdoptionError> {
        let (paths, files) = blocking(move || files.locate().map(|paths| (paths, files))).await?;
        let mut scout = Scout::start(self.config, dialer, paths.clone()).await;
        let log = match scout.outdated_log() {
            Some(log) => log,
            None => match self.read(paths).await {
                Ok(member) => return self.elect(files, member, dialer).await,
                Err(error) => scout.excuse(error).await?,
            },
        };
        self.join_without_data(files, log, scout).await
    }

    /// Takes part in the election, or joins its winner.
    async fn elect(
        &mut self,
        mut files: EtcdFiles,
        member: EtcdMember,
        dialer: &Arc<Dialer>,
    ) -> Result<(), AdoptionError> {
        let EtcdMember { state, log, has_v2_data, .. } = member;
        let (data, mut state) = summarize(state, has_v2_data).await;
        let client_urls = self.config.advertise_client_urls.iter();
        let mut own = AdoptionReport {
            log,
            pledge: files.pledged(),
            client_urls: client_urls.map(|url| url.as_str().to_owned()).collect(),
            data: Some(data),
            comparisons: Vec::new(),
        };
        // This member's state and those that it has caught up to, by digest. They share their memory.
        let mut states = BTreeMap::from([(data.digest, state.clone())]);
        let mut probe = Poller::<Peer>::new(Arc::clone(dialer));
        let (is_forced, mut logged) = (self.config.force_new_cluster, None);
        let mut electable_at = None;
        let (digest, is_source) = loop {
            self.ports.status.borrow_mut().adoption = Some((own.clone(), state.clone()));
            match adoption::decide(&own, probe.peers(), is_forced)? {
                AdoptionStep::Lead => {
                    log_comparisons(&own, &own, &probe);
                    let (members, mut digest) = (state.members().to_vec(), data.digest);
                    adoption::publish_supporters(&mut state, &own, probe.peers());
                    if state.members() != members {
                        (digest, state) = blocking(move || (codec::digest(&state), state)).await;
                        states.insert(digest, state);
                    }
                    break (Some(digest), true);
                }
                AdoptionStep::Join(digest) => break (digest, false),
                AdoptionStep::CatchUp(member) => {
                    let (url, other) = probe.waiting(member).expect("the engine has its report");
                    let theirs = other.data.expect("the engine has compared the summaries");
                    let mut result = None;
                    if let Some(state) = probe.catch_up(url, theirs.digest, state.clone()).await {
                        let (summary, state) = summarize(state, theirs.has_v2_data).await;
                        states.insert(summary.digest, state);
                        result = Some(summary);
                    }
                    own.comparisons.extend(agreement::compare(&own, other, result.as_ref()));
                }
                AdoptionStep::Pledge(member)
                    if (member, own.pledge, is_forced) == (own.log.member, None, false)
                        && adoption::lacks_confirmation(&own, probe.peers())
                        && electable_at.get_or_insert_with(Instant::now).elapsed()
                            < CONFIRMATION_WAIT =>
                {
                    probe.next().await;
                }
                AdoptionStep::Pledge(member) => {
                    files = self.pledge(files, member).await?;
                    own.pledge = Some(member);
                    self.ports.status.borrow_mut().adoption = Some((own.clone(), state.clone()));
                    let claimant = probe.waiting(member).map(|(_, report)| report);
                    if let Some(claimant) = claimant {
                        log_comparisons(&own, claimant, &probe);
                    }
                    // All members write their files concurrently, before the winner is known.
                    let expected = if member == own.log.member { Some(&own) } else { claimant };
                    let digest = expected.and_then(|it| it.data).map(|data| data.digest);
                    if let Some(origin) = digest.and_then(|it| Some((states.get(&it)?.clone(), it)))
                    {
                        files = self.prepare(files, &own.log, Some(origin)).await?;
                    }
                }
                AdoptionStep::Wait(awaited) => {
                    self.add_peers(&own, &mut probe);
                    probe.next().await;
                    log_wait(&own, awaited, &probe, &mut logged);
                }
            }
        };
        let origin = digest.and_then(|digest| Some((states.remove(&digest)?, digest)));
        self.finish(files, &own.log, origin, is_source).await
    }

    /// Joins a cluster that has been adopted. Publishes no report, because a log that has not been
    /// read must not count in an election.
    async fn join_without_data(
        &mut self,
        mut files: EtcdFiles,
        log: EtcdLog,
        mut scout: Scout,
    ) -> Result<(), AdoptionError> {
        let mut own = AdoptionReport { log, pledge: files.pledged(), ..AdoptionReport::default() };
        loop {
            match adoption::decide(&own, scout.running(), false)? {
                AdoptionStep::Join(_) => return self.finish(files, &own.log, None, false).await,
                AdoptionStep::Pledge(member) => {
                    files = self.pledge(files, member).await?;
                    own.pledge = Some(member);
                }
                _ => scout.next().await,
            }
        }
    }

    async fn pledge(
        &mut self,
        mut files: EtcdFiles,
        member: MemberId,
    ) -> Result<EtcdFiles, AdoptionError> {
        self.is_fenced = true;
        let files = blocking(move || files.pledge(member).map(|()| files)).await?;
        tracing::info!(
            source = format!("{member:x}"),
            "agreed to continue from a member's etcd log; etcd can no longer start here"
        );
        Ok(files)
    }

    async fn prepare(
        &self,
        mut files: EtcdFiles,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
    ) -> Result<EtcdFiles, AdoptionError> {
        let (log, options) = (log.clone(), boot::wal_options(self.config));
        blocking(move || {
            files.prepare(
                &log,
                origin.as_ref().map(|(state, digest)| (state, *digest)),
                options,
            )?;
            Ok(files)
        })
        .await
    }

    async fn finish(
        &self,
        files: EtcdFiles,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
        is_source: bool,
    ) -> Result<(), AdoptionError> {
        let needs_snapshot = origin.is_none();
        let files = self.prepare(files, log, origin).await?;
        blocking(move || files.finish()).await?;
        tracing::info!(is_source, needs_snapshot, "adopted etcd's data directory");
        Ok(())
    }

    async fn read(&self, paths: EtcdPaths) -> Result<EtcdMember, AdoptionError> {
        let config = self.config.clone();
        tracing::info!(data_dir = %config.data_dir.display(), "reading etcd's data");
        let member = blocking(move || {
            let mut progress = boot::ProgressLog::default();
            let mut on_progress = |done, total| progress.update("etcd database", done, total);
            preflight::read(&config, &paths, &mut on_progress)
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
        Ok(member)
    }

    /// Queries every member that this one, its configuration or a peer knows of.
    fn add_peers(&self, own: &AdoptionReport, probe: &mut Poller<Peer>) {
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
            let configured = self.config.initial_cluster.iter();
            let configured = configured.filter(|member| member.name != self.config.name);
            urls.extend(configured.flat_map(|it| &it.peer_urls).map(|url| url.as_str().to_owned()));
        }
        for url in urls {
            probe.add(&url);
        }
    }
}

async fn summarize(state: State, has_v2_data: bool) -> (DataSummary, State) {
    blocking(move || (DataSummary::of(&state, has_v2_data), state)).await
}

/// Lists members by their names, as far as `own` knows them.
fn names(own: &AdoptionReport, ids: impl IntoIterator<Item = MemberId>) -> String {
    let name = |id| {
        let member = own.log.members.iter().find(|it| it.id == id && !it.name.is_empty());
        member.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    };
    ids.into_iter().map(name).collect::<Vec<_>>().join(",")
}

/// Logs the members whose data is not known to agree with that of `chosen`.
fn log_comparisons(own: &AdoptionReport, chosen: &AdoptionReport, probe: &Poller<Peer>) {
    let peers = probe.peers().filter_map(|peer| match peer {
        Peer::Waiting(report) if report.log.cluster == own.log.cluster => Some(report),
        _ => None,
    });
    let reports: Vec<&AdoptionReport> = peers.chain([own]).collect();
    let (source, dissenters) =
        (names(own, [chosen.log.member]), agreement::dissenters(chosen, &reports));
    if !dissenters.is_empty() {
        tracing::error!(
            source,
            members = names(own, dissenters),
            "the etcd data of these members differs from that of a quorum, which replaces it; it \
             remains in their subdirectories `etcd`"
        );
    }
    let is_unknown = |it: &&&_| agreement::verdict(it, chosen) == Some(Verdict::Unknown);
    let unknown = names(own, reports.iter().filter(is_unknown).map(|it| it.log.member));
    if !unknown.is_empty() {
        tracing::warn!(
            source,
            members = unknown,
            "the etcd data of these members cannot be compared with the chosen member's"
        );
    }
}

/// Logs what the member is waiting for, if that has changed or was logged long ago.
fn log_wait(
    own: &AdoptionReport,
    awaited: Awaited,
    probe: &Poller<Peer>,
    logged: &mut Option<(Awaited, Instant)>,
) {
    const IF_LOST: &str = "If these members are lost, use force-new-cluster";
    if logged.as_ref().is_some_and(|(last, at)| *last == awaited && at.elapsed() < LOG_INTERVAL) {
        return;
    }
    let (what, members, advice) = match &awaited {
        Awaited::Quorum(missing) => {
            ("waiting for a quorum of the members to switch from etcd", missing.clone(), IF_LOST)
        }
        Awaited::Claimant(id) if *id == own.log.member => {
            ("waiting for a quorum to accept the data of this member", [*id].into(), IF_LOST)
        }
        Awaited::Claimant(id) => {
            ("waiting for a member to start the adopted cluster", [*id].into(), IF_LOST)
        }
        Awaited::Agreement(disputed) => (
            "the etcd data of these members differs; waiting for a quorum that agrees",
            disputed.clone(),
            "Switch the remaining members, or choose one member's data with force-new-cluster",
        ),
    };
    let rollback = match own.pledge {
        None => "nothing has changed, so etcd can be started again",
        Some(_) => "etcd can no longer start here",
    };
    tracing::warn!(
        members = names(own, members),
        peers = probe.problems(),
        "{what}; {rollback}. {advice}"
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
        systemd::notify(&format!("EXTEND_TIMEOUT_USEC={}\n", 9 * INTERVAL.as_micros()));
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
