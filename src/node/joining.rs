//! Obtains a member's data at startup: opens what is on disk, or else finds the cluster, waits for
//! admission and, with `--auto-rejoin`, has the leader replace a member whose data is lost.

use std::{sync::Arc, time::Duration};

use tokio::{
    signal::unix::Signal,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    RunError,
    boot::{self, BootError, OpenedStorage},
    http_setup,
    listening::{self, Certificates, PeerListeners},
    peering, system,
};
use crate::{
    admission::{
        Admission, AdmissionError, Applicant,
        rejoin::{Rejoin, RejoinStep, is_disk_failing},
    },
    bootstrap::{self, Bootstrap, InitialMembership, RejoinClient},
    clock::wall_clock,
    config::Config,
    http::{self, server::BoundListener},
    identity::successor_id,
    metrics::{Metrics, RejoinEvent},
    service::{ApiContext, membership::rejoin_log::RejoinLog},
    storage::{
        data_dir::DataDir,
        disk::Disk,
        mvcc::Member,
        recovery,
        rejoin_record::{RejoinRecord, RejoinRecordError},
        snapshot::SnapshotDir,
    },
    tls::Dialer,
    types::MemberId,
    wire::{rejoin::RejoinRejection, report::PeerReport},
};

/// The delay between two rounds of rejoin requests.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often an unchanged reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The result of [`Startup::open_storage`].
pub(super) enum Opened {
    /// The process runs as a member with this data.
    Member(Box<OpenedStorage>),
    /// The process runs as a proxy for these peer URLs, because the cluster was already full.
    Proxy(Vec<String>),
}

/// The listeners that may already be open when the member's data is ready.
pub(super) struct EarlyPorts {
    pub(super) certificates: Certificates,
    pub(super) peers: PeerListeners,
    pub(super) probes: Vec<BoundListener>,
    /// Serves `probes` for a member that started without data. Must be shut down before the HTTP
    /// server takes them over.
    pub(super) probe_server: JoinSet<()>,
}

/// The part of startup that precedes the actors.
pub(super) struct Startup<'a> {
    config: &'a Config,
    disk: &'a Arc<dyn Disk>,
    dialer: &'a Arc<Dialer>,
    metrics: &'a Arc<Metrics>,
    hangup: Option<Signal>,
    certificates: Option<Certificates>,
    peers: Option<PeerListeners>,
    probes: Option<(Vec<BoundListener>, JoinSet<()>)>,
}

impl<'a> Startup<'a> {
    pub(super) fn new(
        config: &'a Config,
        disk: &'a Arc<dyn Disk>,
        dialer: &'a Arc<Dialer>,
        metrics: &'a Arc<Metrics>,
        hangup: Signal,
    ) -> Startup<'a> {
        let (certificates, peers, probes) = (None, None, None);
        Startup { config, disk, dialer, metrics, hangup: Some(hangup), certificates, peers, probes }
    }

    /// Opens the member's data, or waits until it may start without any.
    pub(super) async fn open_storage(&mut self) -> Result<Opened, RunError> {
        let (config, disk) = (self.config, self.disk);
        let mut initial = self.resume_rejoin().await?;
        if initial.is_none() {
            // An unusable directory is one whose files are corrupt, or whose log is gone.
            let unusable = if boot::has_member(disk, config)? {
                match boot::open(disk, config, None) {
                    Ok(opened) => return Ok(Opened::Member(Box::new(opened))),
                    Err(BootError::Recovery(error)) if error.is_corruption() => Some(error.into()),
                    Err(error) => return Err(error.into()),
                }
            } else {
                boot::missing_log(disk, config)?
            };
            initial = Some(if let Some(cause) = unusable {
                self.replace_unusable_data(Box::new(cause)).await?
            } else {
                self.serve_probes()?;
                match bootstrap::resolve(config).await? {
                    Bootstrap::Member(applicant) => self.start_without_data(applicant).await?,
                    Bootstrap::Proxy { members } => {
                        let urls = members.into_iter().flat_map(|member| member.peer_urls);
                        return Ok(Opened::Proxy(urls.collect()));
                    }
                }
            });
        }
        Ok(Opened::Member(Box::new(boot::open(disk, config, initial)?)))
    }

    /// Opens the peer port and the metrics port, unless they are already open.
    pub(super) fn into_ports(mut self) -> Result<EarlyPorts, RunError> {
        let certificates = self.take_certificates()?;
        let peers = self.peers.map_or_else(|| certificates.listen_for_peers(self.config), Ok)?;
        let (probes, probe_server) = match self.probes {
            Some(probes) => probes,
            None => (listen_for_probes(&certificates, self.config)?, JoinSet::new()),
        };
        Ok(EarlyPorts { certificates, peers, probes, probe_server })
    }

    fn is_rejoin_enabled(&self) -> bool {
        self.config.auto_rejoin && !self.config.force_new_cluster
    }

    /// Continues a rejoin that was interrupted. Returns `None` if there is none to continue.
    async fn resume_rejoin(&mut self) -> Result<Option<InitialMembership>, RunError> {
        let Some(dir) = boot::open_existing_data_dir(self.disk, self.config)? else {
            return Ok(None);
        };
        let Some(record) = self.load_record(&dir)? else { return Ok(None) };
        let own = bootstrap::configured_member(self.config);
        let resumed = Rejoin::resume(&**self.disk, &dir, record, &own, self.is_rejoin_enabled());
        let Some(rejoin) = resumed.map_err(BootError::from)? else { return Ok(None) };
        Ok(self.rejoin(rejoin, Some(dir), "resuming an interrupted replacement").await?.ok())
    }

    fn load_record(&self, dir: &DataDir) -> Result<Option<RejoinRecord>, BootError> {
        match RejoinRecord::load(&**self.disk, dir) {
            Ok(record) => Ok(record),
            Err(RejoinRecordError::Disk(error)) => Err(error.into()),
            Err(error) => {
                tracing::warn!(%error, "ignoring the record of the last automatic rejoin");
                Ok(None)
            }
        }
    }

    /// Waits until a member with an empty data directory is admitted or replaced.
    async fn start_without_data(
        &mut self,
        applicant: Applicant,
    ) -> Result<InitialMembership, RunError> {
        loop {
            let mut admission = Admission::new(applicant.clone());
            let report = admission.own_report();
            let error = match self.admit(&mut admission, Some(report)).await? {
                Ok(initial) => return Ok(initial),
                Err(error) => error,
            };
            let rejoin = Rejoin::begin(&admission, &error, None);
            let Some(rejoin) = rejoin.filter(|_| self.is_rejoin_enabled()) else {
                return Err(error.into());
            };
            match self.rejoin(rejoin, None, "the data directory is empty").await? {
                Ok(initial) => return Ok(initial),
                // An operator may have added a replacement, which the next admission finds.
                Err(RejoinRejection::Superseded) => sleep(RETRY_DELAY).await,
                Err(reason) => return Err(BootError::NotReplaced(reason).into()),
            }
        }
    }

    /// Has the leader replace a member whose files cannot be used because of `cause`.
    async fn replace_unusable_data(
        &mut self,
        cause: Box<BootError>,
    ) -> Result<InitialMembership, RunError> {
        let fail = |cause, advice: &str| {
            Err(BootError::Unusable { cause, advice: advice.to_owned() }.into())
        };
        if self.config.force_new_cluster {
            return Err((*cause).into());
        }
        if !self.config.auto_rejoin {
            return fail(
                cause,
                "with --auto-rejoin, a cluster of three or more replaces it itself",
            );
        }
        let dir = boot::open_data_dir(self.disk, self.config).map_err(BootError::from)?;
        let now = wall_clock();
        if is_disk_failing(self.load_record(&dir)?.as_ref(), now) {
            let advice = "not rejoining: this is the second corruption within a day, so the disk \
                          is probably failing; replace the disk";
            return fail(cause, advice);
        }
        tracing::error!(error = %cause, "the data is unusable; querying the other members");
        self.serve_probes()?;
        let snapshots = SnapshotDir::new(Arc::clone(self.disk), dir.snap());
        let (cluster, members) = recovery::last_known_members(&snapshots).unzip();
        let applicant = bootstrap::former_member(self.config, members.unwrap_or_default()).await?;
        let mut admission = Admission::new(applicant);
        // Whatever else admission allows, these files make way only for the leader's replacement.
        let error = self.admit(&mut admission, None).await?.err();
        let rejoin = error.and_then(|error| Rejoin::begin(&admission, &error, Some(now)));
        let is_own_cluster = |it: &Rejoin| cluster.is_none_or(|id| id == it.request().cluster);
        let Some(rejoin) = rejoin.filter(is_own_cluster) else {
            return fail(cause, "not rejoining: no other member knows it as a current member");
        };
        match self.rejoin(rejoin, Some(dir), "the data is corrupt or incomplete").await? {
            Ok(initial) => Ok(initial),
            Err(reason) => fail(cause, &format!("not rejoining: {reason}")),
        }
    }

    /// Queries the peers until `admission` decides, and meanwhile sends them `report`.
    async fn admit(
        &mut self,
        admission: &mut Admission,
        report: Option<PeerReport>,
    ) -> Result<Result<InitialMembership, AdmissionError>, RunError> {
        let mut responder = self.serve_peers(report)?;
        let admitted = bootstrap::admit(admission, Arc::clone(self.dialer)).await;
        responder.shutdown().await;
        Ok(admitted)
    }

    /// Sends requests until the member is replaced, or until that has become impossible. `dir` is
    /// the data directory, if it is already locked; it is not created before the leader agrees.
    async fn rejoin(
        &mut self,
        mut rejoin: Rejoin,
        mut dir: Option<DataDir>,
        cause: &str,
    ) -> Result<Result<InitialMembership, RejoinRejection>, RunError> {
        self.serve_probes()?;
        let mut responder = self.serve_peers(None)?;
        let (mut client, disk) = (RejoinClient::new(Arc::clone(self.dialer)), &**self.disk);
        self.report(&rejoin, RejoinEvent::Requested, Some(cause));
        let mut reported = None;
        let outcome = loop {
            let replies = client.send(&rejoin).await;
            match rejoin.decide(replies) {
                RejoinStep::Record(successor) => {
                    let opened =
                        dir.map_or_else(|| boot::open_data_dir(self.disk, self.config), Ok);
                    let opened = opened.map_err(BootError::from)?;
                    rejoin.record_agreement(disk, &opened, successor).map_err(BootError::from)?;
                    dir = Some(opened);
                    self.report(&rejoin, RejoinEvent::Agreed, None);
                }
                RejoinStep::Join(own) => {
                    let moved = dir.as_ref().map(|dir| rejoin.prepare_directory(disk, dir));
                    if moved.transpose().map_err(BootError::from)?.is_some_and(|files| files > 0) {
                        self.report(&rejoin, RejoinEvent::MovedAside, None);
                    }
                    self.report(&rejoin, RejoinEvent::Joined, None);
                    let cluster = rejoin.request().cluster;
                    break Ok(InitialMembership { cluster, own, founders: Vec::new() });
                }
                RejoinStep::Wait(reason) => {
                    let is_known =
                        |(last, at): (_, Instant)| last == reason && at.elapsed() < LOG_INTERVAL;
                    if !reported.is_some_and(is_known) {
                        reported = Some((reason, Instant::now()));
                        self.report(&rejoin, RejoinEvent::Rejected, Some(&reason.to_string()));
                    }
                    sleep(RETRY_DELAY).await;
                }
                RejoinStep::Abandon(reason) => {
                    self.report(&rejoin, RejoinEvent::Rejected, Some(&reason.to_string()));
                    if let Some(dir) = &dir {
                        rejoin.abandon(disk, dir).map_err(BootError::from)?;
                    }
                    break Err(reason);
                }
            }
        };
        responder.shutdown().await;
        Ok(outcome)
    }

    /// Reports a step. The audit log is opened for each, because it may be inside a data directory
    /// that does not exist yet.
    fn report(&self, rejoin: &Rejoin, event: RejoinEvent, reason: Option<&str>) {
        let audit = http_setup::open_audit_log(self.config).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot write this step to the audit log");
            None
        });
        let request = rejoin.request();
        let log = RejoinLog {
            metrics: self.metrics,
            audit: audit.as_ref(),
            name: &request.name,
            member: request.member,
            successor: request.successor,
            remote: None,
        };
        log.report(event, reason);
        if let Some(audit) = audit {
            audit.close();
        }
    }

    fn take_certificates(&mut self) -> Result<Certificates, RunError> {
        let certificates =
            self.certificates.take().map_or_else(|| Certificates::read(self.config), Ok)?;
        if let Some(hangup) = self.hangup.take() {
            listening::prepare(self.dialer, self.config);
            certificates.watch(self.dialer, hangup);
        }
        Ok(certificates)
    }

    /// Serves the peer port until the returned tasks are shut down.
    fn serve_peers(&mut self, report: Option<PeerReport>) -> Result<JoinSet<()>, RunError> {
        let certificates = self.take_certificates()?;
        let listeners = self.peers.take();
        let listeners = listeners.map_or_else(|| certificates.listen_for_peers(self.config), Ok)?;
        self.certificates = Some(certificates);
        let PeerListeners { tcp, local, .. } = self.peers.insert(listeners);
        http::peer::bootstrap::serve(report, peering::source_check(self.config), tcp, local)
            .map_err(system("serving peers"))
    }

    /// Starts serving the metrics port, if there is one and it is not served yet.
    fn serve_probes(&mut self) -> Result<(), RunError> {
        if self.probes.is_some() || self.config.listen_metrics_urls.is_empty() {
            return Ok(());
        }
        let certificates = self.take_certificates()?;
        let listeners = listen_for_probes(&certificates, self.config)?;
        self.certificates = Some(certificates);
        // Without data, there are no users to authenticate.
        let metrics = (!self.config.metrics_auth).then(|| Arc::clone(self.metrics));
        let server = http::peer::bootstrap::serve_probes(metrics, &listeners);
        self.probes = Some((listeners, server.map_err(system("serving the metrics port"))?));
        Ok(())
    }
}

fn listen_for_probes(
    certificates: &Certificates,
    config: &Config,
) -> Result<Vec<BoundListener>, RunError> {
    certificates.listen("listen-metrics-urls", &config.listen_metrics_urls)
}

/// Reports the last step of a rejoin, if this member is a learner that replaces a voter. Returns
/// once it is a voter.
pub(super) async fn report_promotion(api: Arc<ApiContext>) {
    let identity = &api.published.identity;
    let mut replaced: Option<MemberId> = None;
    loop {
        let membership = Arc::clone(api.published.state.load().membership());
        if let Some(Member { learner, .. }) = membership.member(identity.member_id) {
            if !learner {
                break;
            }
            let mut removed = membership.removed().iter().copied();
            replaced = removed.find(|&old| successor_id(old, true) == identity.member_id);
            if replaced.is_none() {
                break;
            }
        }
        sleep(RETRY_DELAY).await;
    }
    if let Some(member) = replaced {
        let log = RejoinLog {
            metrics: &api.metrics,
            audit: api.audit.as_ref(),
            name: &identity.name,
            member,
            successor: Some(identity.member_id),
            remote: None,
        };
        log.report(RejoinEvent::Promoted, None);
    }
}
