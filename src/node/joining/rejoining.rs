//! With `--auto-rejoin`, has the leader replace a member whose data is lost, corrupt or superseded.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::Startup;
use crate::{
    admission::{
        Admission,
        rejoin::{Rejoin, RejoinStep, is_disk_failing},
    },
    bootstrap::{self, InitialMembership, PeerProbe, RejoinClient},
    clock::wall_clock,
    identity::successor_id,
    metrics::RejoinEvent,
    node::{
        RunError,
        boot::{self, BootError, LockedDir, OpenedStorage},
        http_setup,
    },
    service::{ApiContext, membership::rejoin_log::RejoinLog},
    storage::{
        known_peers::KnownPeers,
        mvcc::Member,
        record_file::RecordError,
        recovery,
        rejoin_record::RejoinRecord,
        roster::{Caller, HistoryStage, Roster, StoreSummary},
        snapshot::SnapshotDir,
    },
    types::{ClusterId, MemberId, UnixNanos},
    wire::{introduction::Introduction, rejoin::RejoinRejection},
};

/// The delay between two rounds of rejoin requests.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often an unchanged reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Files that make way for a replacement.
struct OldFiles {
    locked: LockedDir,
    /// Their cluster, if it is known.
    cluster: Option<ClusterId>,
    /// The members that they know of.
    peers: Vec<Member>,
    /// When they were found to be corrupt.
    corrupt_at: Option<UnixNanos>,
}

/// Why files were not replaced.
#[derive(Debug, thiserror::Error)]
enum NotReplaced {
    #[error("not rejoining: no other member knows it as a current member")]
    Unknown,
    #[error("not rejoining: {0}")]
    Rejected(RejoinRejection),
    #[error("the data directory was moved or mounted over")]
    Detached,
}

impl Startup<'_> {
    /// Returns the rejoin that was interrupted, if there is one to continue.
    pub(super) fn interrupted_rejoin(
        &self,
        locked: &LockedDir,
    ) -> Result<Option<Rejoin>, BootError> {
        let Some(record) = load_record(locked)? else { return Ok(None) };
        let own = bootstrap::configured_member(self.config);
        Ok(Rejoin::resume(&*locked.disk, &locked.dir, record, &own, self.is_rejoin_enabled())?)
    }

    /// Continues a rejoin that was interrupted. Returns `None` if it has become impossible.
    pub(super) async fn resume_rejoin(
        &mut self,
        rejoin: Rejoin,
        locked: LockedDir,
    ) -> Result<Option<InitialMembership>, RunError> {
        let peer = |url: &String| Member { peer_urls: vec![url.clone()], ..Member::default() };
        let peers = rejoin.peer_urls().iter().map(peer).collect();
        let mut admission = Admission::new(bootstrap::former_member(self.config, peers).await?);
        let peers = (&mut PeerProbe::new(Arc::clone(self.dialer)), &mut admission);
        let cause = "resuming an interrupted replacement";
        Ok(self.rejoin(rejoin, Some(locked), peers, cause).await?.ok())
    }

    /// Has the leader replace a member whose files cannot be used because of `cause`. Returns `None`
    /// if another directory has taken their place.
    pub(super) async fn replace_unusable_data(
        &mut self,
        cause: BootError,
    ) -> Result<Option<InitialMembership>, RunError> {
        let fail = |cause, advice: &str| {
            Err(BootError::Unusable { cause: Box::new(cause), advice: advice.to_owned() }.into())
        };
        if self.config.bootstrap.force_new_cluster {
            return Err(cause.into());
        }
        if !self.config.membership.auto_rejoin {
            return fail(
                cause,
                "with --auto-rejoin, a cluster of three or more replaces it itself",
            );
        }
        let (locked, now) =
            (boot::open_data_dir(self.config).map_err(BootError::from)?, wall_clock());
        if is_disk_failing(load_record(&locked)?.as_ref(), now) {
            let advice = "not rejoining: this is the second corruption within a day, so the disk \
                          is probably failing; replace the disk";
            return fail(cause, advice);
        }
        tracing::error!(error = %cause, "the data is unusable; querying the other members");
        let snapshots = SnapshotDir::new(locked.shared_disk(), locked.dir.snap());
        let (cluster, peers) = recovery::last_known_members(&snapshots).unzip();
        let peers = peers.unwrap_or_default();
        let files = OldFiles { locked, cluster, peers, corrupt_at: Some(now) };
        match self.replace_files(files, "the data is corrupt or incomplete").await? {
            Ok(initial) => Ok(Some(initial)),
            Err(NotReplaced::Detached) => Ok(None),
            Err(reason) => fail(cause, &reason.to_string()),
        }
    }

    /// Keeps a member whose history is superseded from serving, until the leader of the other
    /// history has replaced it. Returns `None` if another directory has taken the place of its own.
    pub(super) async fn give_way(
        &mut self,
        opened: OpenedStorage,
        caller: Caller,
    ) -> Result<Option<InitialMembership>, RunError> {
        let (own, theirs) = (StoreSummary::of(&opened.recovered.state), caller.store);
        let reason = format!(
            "this member founded a new cluster ({own}), but member {:x} of its earlier cluster \
             ({theirs}) has called it with a different history, so it does not serve. To rejoin, \
             start it with --auto-rejoin; or move its data directory aside, list all members in \
             initial-cluster, and run `callboard member replace`. To serve this data instead, start \
             it once with --force-new-cluster",
            caller.member
        );
        tracing::error!("{reason}");
        let (id, peer_urls) = (caller.member, caller.peer_urls.clone());
        let roster = opened.known_peers.history().roster.clone();
        let introduction = Introduction { roster, store: own, ..Introduction::default() };
        let status = std::rc::Rc::clone(&self.ports.status);
        status.borrow_mut().conflict = Some((introduction, caller));
        let usual_reason = std::mem::replace(&mut status.borrow_mut().reason, reason);
        // The caller's cluster may have another ID.
        let (cluster, mut locked) = (None, opened.locked);
        drop((opened.recovered, opened.wal));
        let mut initial = None;
        if self.config.membership.auto_rejoin {
            let peers = vec![Member { id, peer_urls, ..Member::default() }];
            let files = OldFiles { locked, cluster, peers, corrupt_at: None };
            match self.replace_files(files, "it has founded a second cluster").await? {
                Ok(replaced) => initial = Some(replaced),
                Err(NotReplaced::Detached) => {}
                Err(reason) => {
                    tracing::error!("{reason}");
                    locked = boot::open_data_dir(self.config).map_err(BootError::from)?;
                    wait_until_detached(&locked).await;
                }
            }
        } else {
            wait_until_detached(&locked).await;
        }
        let mut status = status.borrow_mut();
        (status.conflict, status.reason) = (None, usual_reason);
        Ok(initial)
    }

    async fn replace_files(
        &mut self,
        OldFiles { locked, cluster, peers, corrupt_at }: OldFiles,
        cause: &str,
    ) -> Result<Result<InitialMembership, NotReplaced>, RunError> {
        self.ports.open_peer_port(self.config)?;
        let mut admission = Admission::new(bootstrap::former_member(self.config, peers).await?);
        let mut probe = PeerProbe::for_replacement(Arc::clone(self.dialer));
        // Whatever else admission allows, these files make way only for the leader's replacement.
        let rejoin = loop {
            match probe.admit(&mut admission).await {
                _ if locked.disk.detached().is_some() => return Ok(Err(NotReplaced::Detached)),
                Ok(None) => {}
                Ok(Some(_)) => break None,
                Err(error) => break Rejoin::begin(&admission, &error, corrupt_at),
            }
        };
        let is_own_cluster = |it: &Rejoin| cluster.is_none_or(|id| id == it.request().cluster);
        let Some(rejoin) = rejoin.filter(is_own_cluster) else {
            return Ok(Err(NotReplaced::Unknown));
        };
        let disk = Arc::clone(&locked.disk);
        let outcome =
            self.rejoin(rejoin, Some(locked), (&mut probe, &mut admission), cause).await?;
        Ok(outcome.map_err(|reason| match disk.detached() {
            Some(_) => NotReplaced::Detached,
            None => NotReplaced::Rejected(reason),
        }))
    }

    /// Sends requests until the member is replaced, or until that has become impossible. `locked` is
    /// the data directory, if it exists; it is not created before the leader agrees.
    pub(super) async fn rejoin(
        &mut self,
        mut rejoin: Rejoin,
        mut locked: Option<LockedDir>,
        (probe, admission): (&mut PeerProbe, &mut Admission),
        cause: &str,
    ) -> Result<Result<InitialMembership, RejoinRejection>, RunError> {
        let config = self.config;
        self.ports.open_peer_port(config)?;
        self.ports.status.borrow_mut().report = None;
        let roster = locked.as_ref().map(protected_roster).transpose()?.flatten();
        rejoin.identify(self.ports.status.borrow().process, roster);
        let mut client = RejoinClient::new(Arc::clone(self.dialer));
        self.report(&rejoin, RejoinEvent::Requested, Some(cause));
        let (mut reported, had_snapshot) = (None, boot::has_snapshot(config));
        loop {
            let replies = client.send(&rejoin).await;
            // The member's real volume may have been mounted since.
            let has_changed = match &locked {
                Some(locked) => locked.disk.detached().is_some(),
                None => boot::has_snapshot(config) != had_snapshot,
            };
            let step = match rejoin.decide(replies) {
                _ if has_changed => RejoinStep::Abandon(RejoinRejection::Superseded),
                RejoinStep::Wait(reason) => {
                    probe.query(admission).await;
                    if rejoin.is_obsolete(admission) {
                        RejoinStep::Abandon(RejoinRejection::Superseded)
                    } else {
                        RejoinStep::Wait(reason)
                    }
                }
                step => step,
            };
            match step {
                RejoinStep::Record(successor) => {
                    let opened = locked.map_or_else(|| boot::open_data_dir(config), Ok);
                    let LockedDir { dir, disk } = opened.map_err(BootError::from)?;
                    rejoin.record_agreement(&*disk, &dir, successor).map_err(BootError::from)?;
                    locked = Some(LockedDir { dir, disk });
                    self.report(&rejoin, RejoinEvent::Agreed, None);
                }
                RejoinStep::Join(own) => {
                    let moved = locked.map(|it| rejoin.prepare_directory(&*it.disk, &it.dir));
                    if moved.transpose().map_err(BootError::from)?.is_some_and(|files| files > 0) {
                        self.report(&rejoin, RejoinEvent::MovedAside, None);
                    }
                    self.report(&rejoin, RejoinEvent::Joined, None);
                    let cluster = rejoin.request().cluster;
                    return Ok(Ok(InitialMembership { cluster, own, founders: Vec::new() }));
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
                    if let Some(LockedDir { dir, disk }) = &locked {
                        rejoin.abandon(&**disk, dir).map_err(BootError::from)?;
                    }
                    return Ok(Err(reason));
                }
            }
        }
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
}

fn load_record(locked: &LockedDir) -> Result<Option<RejoinRecord>, BootError> {
    match RejoinRecord::load(&*locked.disk, &locked.dir) {
        Ok(record) => Ok(record),
        Err(RecordError::Disk(error)) => Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "ignoring the record of the last automatic rejoin");
            Ok(None)
        }
    }
}

/// Returns the roster of files that must not make way for another history.
fn protected_roster(locked: &LockedDir) -> Result<Option<Roster>, BootError> {
    let history = KnownPeers::open(&locked.shared_disk(), &locked.dir)?.history().clone();
    Ok((!matches!(history.stage, HistoryStage::Superseded(_))).then_some(history.roster))
}

async fn wait_until_detached(locked: &LockedDir) {
    while locked.disk.detached().is_none() {
        sleep(RETRY_DELAY).await;
    }
}

/// Reports the last step of a rejoin, if this member is a learner that replaces a voter. Returns
/// once it is a voter.
pub(in crate::node) async fn report_promotion(api: Arc<ApiContext>) {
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
