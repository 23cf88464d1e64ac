//! The real disk, network and clocks on which [`startup::run`] takes a member to its data.

use std::{path::PathBuf, sync::Arc, time::Duration};

use actix::Arbiter;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    RunError, adoption,
    boot::{self, BootError, LockedDir, OpenedStorage},
    founded_file, http_setup,
    ports::Ports,
};
use crate::{
    clock::wall_clock,
    config::Config,
    http::startup::Conflict,
    identity::successor_id,
    metrics::{Metrics, RejoinEvent},
    service::{ApiContext, membership::rejoin_log::RejoinLog},
    startup::{
        self, Answer, Ask, Directory, Host, InitialMembership, Loaded, Progress, StartupOptions,
        Wait,
        eligibility::{Applicant, Awaited, EligibilityPolicy},
        network::{
            Rounds,
            discovery::{self, Bootstrap},
        },
    },
    storage::{
        adoption::EtcdFiles,
        mvcc::Member,
        roster::{Caller, HistoryStage, StoreSummary},
    },
    tls::Dialer,
    types::{MemberId, UnixNanos},
    wire::{introduction::Introduction, rejoin::RejoinRequest},
};

/// How often conditions are checked that cause no event.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before the first log line about awaited peers, and between unchanged later ones.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Why the process does not run as a member.
pub(super) enum NoMember {
    Failed(RunError),
    /// It runs as a proxy for these peer URLs, because the cluster was already full.
    Proxy(Vec<String>),
}

impl<E: Into<RunError>> From<E> for NoMember {
    fn from(error: E) -> NoMember {
        NoMember::Failed(error.into())
    }
}

/// The locked contents of the data directory.
pub(super) struct FoundData {
    etcd: Option<EtcdFiles>,
    own: Option<LockedDir>,
    had_snapshot: bool,
}

impl FoundData {
    pub(super) fn lock(config: &Config) -> Result<FoundData, RunError> {
        let (had_snapshot, etcd) = (boot::has_snapshot(config), adoption::lock(config)?);
        let own = if etcd.is_some() { None } else { boot::open_existing_data_dir(config)? };
        Ok(FoundData { etcd, own, had_snapshot })
    }

    pub(super) fn exists(&self) -> bool {
        self.etcd.is_some() || self.own.is_some()
    }
}

/// Opens the member's data, or waits until it may start without any.
pub(super) async fn open_storage(
    config: &Config,
    dialer: &Arc<Dialer>,
    metrics: &Metrics,
    ports: &mut Ports,
    found: FoundData,
    store_thread: &Arbiter,
) -> Result<Box<OpenedStorage>, NoMember> {
    let options = StartupOptions {
        own: discovery::configured_member(config),
        process: ports.status.borrow().process,
        may_rejoin: config.auto_rejoin,
        is_forced: config.force_new_cluster,
        adopts_from: config.adopt_etcd_data.then(|| config.data_dir.clone()),
    };
    let (rounds, started) = (Rounds::new(Arc::clone(dialer)), Instant::now());
    let (initial, logged) = (Vec::new(), None);
    let mut machine = Machine {
        config,
        dialer,
        metrics,
        ports,
        found,
        store_thread,
        rounds,
        initial,
        founded_file: None,
        started,
        logged,
    };
    startup::run(&mut machine, options).await
}

struct Machine<'a> {
    config: &'a Config,
    dialer: &'a Arc<Dialer>,
    metrics: &'a Metrics,
    ports: &'a mut Ports,
    found: FoundData,
    store_thread: &'a Arbiter,
    rounds: Rounds,
    /// The members that were last discovered.
    initial: Vec<Member>,
    /// The file that shows an earlier cluster, if only that makes the member wait for all founders.
    founded_file: Option<PathBuf>,
    started: Instant,
    /// The reason for waiting that was last logged, and when.
    logged: Option<(String, Instant)>,
}

impl Host for Machine<'_> {
    type Data = Box<OpenedStorage>;
    type Error = NoMember;

    fn has_etcd_data(&self) -> bool {
        self.found.etcd.is_some()
    }

    async fn adopt(&mut self) -> Result<(), NoMember> {
        let files = self.found.etcd.take().expect("they were found");
        Ok(adoption::adopt(self.config, self.dialer, self.ports, files).await?)
    }

    fn lock(&mut self, create: bool) -> Result<Option<Directory<'_>>, NoMember> {
        if self.found.own.is_none() {
            self.found.had_snapshot = boot::has_snapshot(self.config);
            self.found.own = if create {
                Some(boot::open_data_dir(self.config).map_err(BootError::from)?)
            } else {
                boot::open_existing_data_dir(self.config)?
            };
        }
        Ok(self.found.own.as_ref().map(|locked| (locked.shared_disk(), &locked.dir)))
    }

    fn unlock(&mut self) {
        self.found.own = None;
    }

    fn has_disk_changed(&self) -> bool {
        match &self.found.own {
            Some(locked) => locked.disk.detached().is_some(),
            None => boot::has_snapshot(self.config) != self.found.had_snapshot,
        }
    }

    async fn wait_for_disk_change(&mut self) {
        while !self.has_disk_changed() {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn discover(&mut self, known: Option<Vec<Member>>) -> Result<Applicant, NoMember> {
        self.ports.status.borrow_mut().report = None;
        if known.is_none() {
            self.ports.status.borrow_mut().conflict = None;
            if let Some(path) = founded_file::find_record_of_lone_founder(self.config) {
                return Err(RunError::FormerMember(path).into());
            }
        }
        let mut applicant = match known {
            Some(known) => discovery::former_member(self.config, known).await?,
            None => match discovery::resolve(self.config).await? {
                Bootstrap::Member(applicant) => applicant,
                Bootstrap::Proxy { members } => {
                    let urls = members.into_iter().flat_map(|member| member.peer_urls);
                    return Err(NoMember::Proxy(urls.collect()));
                }
            },
        };
        self.founded_file = founded_file::find_record(self.config)
            .filter(|_| applicant.policy == EligibilityPolicy::FoundingQuorum);
        if self.founded_file.is_some() {
            applicant.policy = EligibilityPolicy::AllFounders;
        }
        self.initial.clone_from(&applicant.initial);
        Ok(applicant)
    }

    async fn ask(&mut self, ask: Ask) -> Result<Vec<(String, Answer)>, NoMember> {
        self.ports.open_peer_port(self.config)?;
        self.ports.status.borrow_mut().report.clone_from(&ask.report);
        self.log_wait(&ask);
        Ok(self.rounds.ask(&ask, &self.initial).await)
    }

    fn is_same_address(&self, one: &[String], other: &[String]) -> bool {
        self.rounds.are_same(one, other)
    }

    async fn load(
        &mut self,
        initial: Option<InitialMembership>,
    ) -> Result<Loaded<Self::Data>, NoMember> {
        // Members without data must not take this one for absent, or for empty, while it is loading.
        self.ports.open_peer_port(self.config)?;
        self.ports.status.borrow_mut().conflict = None;
        if initial.is_none() {
            self.ports.status.borrow_mut().report = None;
        }
        // On another thread, so that the ports keep responding. It must be Store's, because the allocator
        // reuses the gaps in another thread's page only once they exceed an eighth of it.
        let config = self.config.clone();
        let (loaded, loading) = oneshot::channel();
        self.store_thread.spawn_fn(move || _ = loaded.send(boot::open(&config, initial)));
        match loading.await.expect("a panic ends the process") {
            Ok(opened) => Ok(match opened.known_peers.history().stage.clone() {
                HistoryStage::Superseded(caller) => {
                    self.announce_conflict(&opened, caller.clone());
                    Loaded::Superseded(caller)
                }
                _ => Loaded::Ready(Box::new(opened)),
            }),
            Err(BootError::Recovery(error)) if error.is_corruption() => {
                Ok(Loaded::Corrupt(error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn report(&mut self, request: &RejoinRequest, progress: Progress) {
        let (event, reason) = match progress {
            Progress::Requested(cause) => (RejoinEvent::Requested, Some(cause.to_owned())),
            Progress::Agreed => (RejoinEvent::Agreed, None),
            Progress::MovedAside => (RejoinEvent::MovedAside, None),
            Progress::Joined => (RejoinEvent::Joined, None),
            Progress::Abandoned(reason) => (RejoinEvent::Rejected, Some(reason.to_string())),
        };
        self.report_event(request, event, reason.as_deref());
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn wall_clock(&self) -> UnixNanos {
        wall_clock()
    }
}

impl Machine<'_> {
    /// Logs the reason for waiting if it is new or was logged long ago.
    fn log_wait(&mut self, ask: &Ask) {
        let Some(wait) = &ask.wait else { return };
        let reason = match (wait, &self.founded_file) {
            (Wait::Peers(Awaited::AllFounders, _), Some(path)) => format!(
                "this member has no data and is waiting for these peers, which may have the data of \
                 its earlier cluster; start them. A new, empty cluster needs all of them because of \
                 founded-file, unless you delete {} on each member and restart it",
                path.display()
            ),
            _ => wait.to_string(),
        };
        let is_logged = |(last, at): &(_, Instant)| *last == reason && at.elapsed() < LOG_INTERVAL;
        let is_early = ask.rejoin.is_none() && self.started.elapsed() < FIRST_LOG_DELAY;
        if is_early || self.logged.as_ref().is_some_and(is_logged) {
            return;
        }
        let peers: Vec<String> = match wait {
            Wait::Peers(_, peers) | Wait::Replacement(peers) => {
                peers.iter().flat_map(|member| member.peer_urls.clone()).collect()
            }
            Wait::OtherCluster(_) | Wait::Leader(_) => ask.urls.iter().cloned().collect(),
        };
        if let Some(request) = &ask.rejoin {
            self.report_event(request, RejoinEvent::Rejected, Some(&reason));
        } else {
            tracing::warn!(peers = peers.join(","), "{reason}");
        }
        self.logged = Some((reason, Instant::now()));
    }

    /// Tells the log, clients and peers that this member's history is superseded.
    fn announce_conflict(&self, opened: &OpenedStorage, caller: Caller) {
        let (store, theirs) = (StoreSummary::of(&opened.recovered.state), caller.store);
        let reason = format!(
            "this member founded a cluster alone ({store}), but member {:x} of another cluster \
             ({theirs}) has called it with a different history, so it does not serve. Either side \
             may have the only copy of its writes: copy this data directory, and see \"Two \
             histories\" in troubleshooting.md. If this member has the right data, stop the other \
             cluster, and start this member once with --force-new-cluster. If the other cluster \
             has it, start this member with --auto-rejoin, or use `callboard member replace`",
            caller.member
        );
        tracing::error!("{reason}");
        let roster = opened.known_peers.history().roster.clone();
        let introduction = Introduction { roster, store, ..Introduction::default() };
        self.ports.status.borrow_mut().conflict = Some(Conflict { introduction, caller, reason });
    }

    /// Reports a step of a rejoin. The audit log is opened for each, because it may be inside a data
    /// directory that does not exist yet.
    fn report_event(&self, request: &RejoinRequest, event: RejoinEvent, reason: Option<&str>) {
        let audit = http_setup::open_audit_log(self.config).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot write this step to the audit log");
            None
        });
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
        sleep(POLL_INTERVAL).await;
    }
    if let Some(member) = replaced {
        let log = RejoinLog {
            metrics: &api.monitoring.metrics,
            audit: api.monitoring.audit.as_ref(),
            name: &identity.name,
            member,
            successor: Some(identity.member_id),
            remote: None,
        };
        log.report(RejoinEvent::Promoted, None);
    }
}
