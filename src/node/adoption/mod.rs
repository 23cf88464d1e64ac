//! Adopts etcd's data directory at startup: gives the loop in [`crate::startup::adoption`] the
//! real files, peers and clock, and logs its progress.

mod connections;
mod late;
mod preflight;

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};

pub use self::{connections::verify_certificates, preflight::AdoptionError};
use super::{RunError, backup, boot, dns::BoundDns, http_setup, ports::Ports, system};
use crate::{
    config::Config,
    metrics::Metrics,
    startup::{
        adoption::{
            Awaited, Peer, agreement,
            driver::{self, AdoptionEvent, AdoptionHost, AdoptionOptions, EtcdData, Polling},
        },
        network::Poller,
    },
    storage::{
        adoption::{EtcdFiles, EtcdFilesError},
        aside::AsideKind,
        data_dir::{DataDir, DataDirError},
        disk::RealDisk,
        etcd_dir::{self, EtcdLog, EtcdMember, EtcdPaths},
        mvcc::State,
    },
    systemd,
    tls::Dialer,
    types::MemberId,
    wire::adoption::{AdoptionReport, Verdict},
};

/// How often an unchanged reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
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
    mut files: EtcdFiles,
) -> Result<(), RunError> {
    ports.open_peer_port(config)?;
    check_files_and_sockets(config)?;
    let mut is_fenced = files.pledged().is_some();
    if !is_fenced {
        check_connections(config, dialer, ports).await?;
    }
    let adoption = async {
        let (paths, files) = blocking(move || files.locate().map(|paths| (paths, files))).await?;
        let mut host = Adoption {
            config,
            dialer,
            ports,
            paths,
            files: Some(files),
            is_fenced: &mut is_fenced,
            probe: Poller::new(Arc::clone(dialer)),
            epoch: Instant::now(),
            logged: None,
        };
        let client_urls = config.advertise_client_urls.iter().map(|url| url.as_str().to_owned());
        let options = AdoptionOptions {
            client_urls: client_urls.collect(),
            is_forced: config.force_new_cluster,
        };
        driver::run(&mut host, options).await
    };
    let result = tokio::select! {
        result = Box::pin(adoption) => result,
        never = extend_startup_timeout() => match never {},
    };
    // Once the cluster is adopted, starting etcd again is no remedy.
    let is_late = matches!(result, Err(AdoptionError::Join(_) | AdoptionError::Late(_)));
    let is_fenced = (!is_late).then_some(is_fenced);
    ports.status.borrow_mut().adoption = None;
    result.map_err(|error| RunError::Adoption { error, is_fenced })?;
    ports.refuse_clients(false).await
}

/// Checks the member's certificates and its peer URLs before etcd is locked out.
async fn check_connections(
    config: &Config,
    dialer: &Arc<Dialer>,
    ports: &Ports,
) -> Result<(), RunError> {
    for error in verify_certificates(config)? {
        tracing::warn!(%error, "the trusted CAs do not validate this member's certificate");
    }
    if config.force_new_cluster {
        return Ok(());
    }
    let process = ports.status.borrow().process;
    let checked = connections::check_upgrades(config, dialer, process).await;
    // Whether the peers can still return to etcd is not known yet.
    checked.map_err(|error| RunError::Adoption { error, is_fenced: None })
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

/// The real machine during an adoption.
struct Adoption<'a> {
    config: &'a Config,
    dialer: &'a Arc<Dialer>,
    ports: &'a mut Ports,
    /// Where etcd's files are before this process pledges.
    paths: EtcdPaths,
    /// `None` while a blocking task has the files, and once the adoption has ended.
    files: Option<EtcdFiles>,
    /// Whether etcd may be unable to start on the directory.
    is_fenced: &'a mut bool,
    probe: Poller<Peer>,
    epoch: Instant,
    /// The last reason for waiting that was logged, and when.
    logged: Option<(Awaited, Instant)>,
}

impl AdoptionHost for Adoption<'_> {
    type Error = AdoptionError;

    fn mark_late(error: AdoptionError) -> AdoptionError {
        AdoptionError::Late(Box::new(error))
    }

    fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
        blocking(work).await
    }

    fn report(&mut self, event: AdoptionEvent<'_, AdoptionError>) {
        match event {
            AdoptionEvent::OutdatedData | AdoptionEvent::AwaitingConfirmation => {}
            AdoptionEvent::UnusableData(error) => late::log_unusable_data(error),
            AdoptionEvent::Waiting { own, awaited } => {
                log_wait(own, awaited, &self.probe, &mut self.logged);
            }
            AdoptionEvent::Chosen { own, chosen } => log_comparisons(own, chosen, &self.probe),
        }
    }

    fn poll_peers(&mut self, polling: Polling<'_>) {
        match polling {
            Polling::AddKnown => {
                for url in late::known_peer_urls(self.config, &self.paths) {
                    self.probe.add(&url);
                }
            }
            Polling::AddReported(own) => self.add_peers(own),
            Polling::Restart => self.probe.start_over(),
            Polling::Clear => self.probe = Poller::new(Arc::clone(self.dialer)),
        }
    }

    async fn receive(&mut self, deadline: Option<Duration>) {
        match deadline {
            Some(deadline) => _ = timeout_at(self.epoch + deadline, self.probe.next()).await,
            None => self.probe.next().await,
        }
        // While etcd serves the cluster, load balancers must send the clients there. After that,
        // clients resume soonest if their connections wait here.
        if let Some(is_etcd_serving) = self.probe.is_mostly_etcd()
            && let Err(error) = self.ports.refuse_clients(is_etcd_serving).await
        {
            tracing::warn!(%error, "cannot change the client listeners; retrying");
        }
    }

    fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.probe.peers()
    }

    fn has_pending_peer(&self) -> bool {
        self.probe.has_pending_peer()
    }

    fn has_busy_peer(&self) -> bool {
        self.probe.has_busy_peer()
    }

    fn publish(&mut self, own: &AdoptionReport, state: &State) {
        self.ports.status.borrow_mut().adoption = Some((own.clone(), state.clone()));
    }

    async fn catch_up(&self, member: MemberId, digest: u32, state: State) -> Option<State> {
        self.probe.catch_up(self.probe.url_of(member)?, digest, state).await
    }

    fn survey(&self) -> Option<EtcdLog> {
        etcd_dir::survey(&RealDisk, &self.paths)
    }

    async fn read(&self) -> Result<EtcdData, AdoptionError> {
        let (config, paths) = (self.config.clone(), self.paths.clone());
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
        Ok(EtcdData { log: member.log, state: member.state, has_v2_data: member.has_v2_data })
    }

    fn pledged(&self) -> Option<MemberId> {
        self.files.as_ref()?.pledged()
    }

    async fn pledge(&mut self, member: MemberId) -> Result<(), AdoptionError> {
        *self.is_fenced = true;
        let mut files = self.take_files();
        self.files = Some(blocking(move || files.pledge(member).map(|()| files)).await?);
        tracing::info!(
            source = format!("{member:x}"),
            "agreed to continue from a member's etcd log; etcd can no longer start here"
        );
        Ok(())
    }

    async fn prepare(
        &mut self,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
    ) -> Result<(), AdoptionError> {
        let (log, options) = (log.clone(), boot::wal_options(self.config));
        let mut files = self.take_files();
        let prepared = blocking(move || {
            let origin = origin.as_ref().map(|(state, digest)| (state, *digest));
            files.prepare(&log, origin, options).map(|()| files)
        });
        self.files = Some(prepared.await?);
        Ok(())
    }

    async fn finish(
        &mut self,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
        is_source: bool,
    ) -> Result<(), AdoptionError> {
        let needs_snapshot = origin.is_none();
        self.prepare(log, origin).await?;
        let files = self.take_files();
        blocking(move || files.finish()).await?;
        tracing::info!(is_source, needs_snapshot, "adopted etcd's data directory");
        Ok(())
    }
}

impl Adoption<'_> {
    fn take_files(&mut self) -> EtcdFiles {
        self.files.take().expect("no step follows a failed one or the last one")
    }

    /// Queries every member that this one, its configuration or a peer knows of.
    fn add_peers(&mut self, own: &AdoptionReport) {
        let reported = self.probe.peers().flat_map(|peer| match peer {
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
            self.probe.add(&url);
        }
    }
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
async fn extend_startup_timeout() -> ! {
    const INTERVAL: Duration = Duration::from_secs(10);
    loop {
        systemd::notify(systemd::EXTEND_TIMEOUT);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reports the size of the files that adoptions and rejoins have set aside, until the operator has deleted them.
pub(super) fn report_kept_files(
    config: &Config,
    metrics: Arc<Metrics>,
) -> impl Future<Output = ()> + use<> {
    let paths = EtcdPaths::new(&config.data_dir, config.wal_dir.as_deref());
    async move {
        loop {
            let paths = paths.clone();
            let measure = move || {
                let kinds = [AsideKind::Etcd, AsideKind::Corrupt];
                kinds.map(|kind| kind.bytes(&RealDisk, [&paths.snap, &paths.wal]).ok())
            };
            let Ok(sizes) = tokio::task::spawn_blocking(measure).await else { return };
            let gauges = [&metrics.kept_etcd_bytes, &metrics.kept_corrupt_bytes];
            for (gauge, bytes) in gauges.into_iter().zip(sizes) {
                // An error means that they are being deleted.
                gauge.set(bytes.map_or(gauge.get(), |bytes| bytes as i64));
            }
            if sizes == [Some(0); 2] {
                return;
            }
            tokio::time::sleep(KEPT_FILES_INTERVAL).await;
        }
    }
}
