//! The loop that executes the steps of a startup.

use std::{sync::Arc, time::Duration};

use super::{
    contract::{Answer, Ask, InitialMembership, Refusal, StartupOptions},
    eligibility::Applicant,
    engine::{DiskState, Input, Startup, StartupStep},
    rejoin::{Rejoin, is_disk_failing},
};
use crate::{
    storage::{
        data_dir::DataDir,
        disk::{Disk, DiskError},
        known_peers::KnownPeers,
        member_init::{self, MemberInitError},
        mvcc::Member,
        record_file::RecordError,
        recovery,
        rejoin_record::RejoinRecord,
        roster::{Caller, HistoryStage, Roster},
        snapshot::SnapshotDir,
        wal::Wal,
    },
    types::{Index, UnixNanos},
    wire::rejoin::{RejoinRejection, RejoinRequest},
};

/// A locked data directory, and the disk through which its files are accessed.
pub type Directory<'a> = (Arc<dyn Disk>, &'a DataDir);

/// The result of loading a member's files.
pub enum Loaded<T> {
    /// The member may serve this data.
    Ready(T),
    /// The files are corrupt, with this problem.
    Corrupt(String),
    /// The member has founded a cluster, although the caller's lists it.
    Superseded(Caller),
}

/// A step of a rejoin that is reported to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The member asks to be replaced, for this cause.
    Requested(&'static str),
    Agreed,
    MovedAside,
    Joined,
    Abandoned(RejoinRejection),
}

/// The machine on which a member starts.
#[expect(async_fn_in_trait, reason = "startup runs on one thread")]
pub trait Host {
    /// A member's loaded data.
    type Data;
    /// Why the process does not become a member.
    type Error: From<Refusal> + From<DiskError> + From<MemberInitError>;

    /// Returns whether etcd's files are waiting for [`Self::adopt`].
    fn has_etcd_data(&self) -> bool;

    async fn adopt(&mut self) -> Result<(), Self::Error>;

    /// Locks the data directory, unless it is locked. Without `create`, returns `None` if no member has
    /// used it.
    fn lock(&mut self, create: bool) -> Result<Option<Directory<'_>>, Self::Error>;

    fn unlock(&mut self);

    /// Returns whether the directory has been replaced since it was last locked or looked for.
    fn has_disk_changed(&self) -> bool;

    /// Completes when the locked directory has been replaced.
    async fn wait_for_disk_change(&mut self);

    /// Executes [`StartupStep::Discover`].
    async fn discover(&mut self, known: Option<Vec<Member>>) -> Result<Applicant, Self::Error>;

    /// Executes [`StartupStep::Ask`]. Peers that do not respond in time are left out.
    async fn ask(&mut self, ask: Ask) -> Result<Vec<(String, Answer)>, Self::Error>;

    /// Returns whether two lists of peer URLs name the same addresses.
    fn is_same_address(&self, one: &[String], other: &[String]) -> bool;

    /// Executes [`StartupStep::Load`], while the directory is unlocked.
    async fn load(
        &mut self,
        initial: Option<InitialMembership>,
    ) -> Result<Loaded<Self::Data>, Self::Error>;

    fn report(&mut self, request: &RejoinRequest, progress: Progress);

    /// Returns the time since an arbitrary epoch.
    fn now(&self) -> Duration;

    fn wall_clock(&self) -> UnixNanos;
}

/// Runs a startup until the member has data that it may serve.
pub async fn run<H: Host>(host: &mut H, options: StartupOptions) -> Result<H::Data, H::Error> {
    let (mut startup, mut step) = (Startup::new(options.clone()), StartupStep::Inspect);
    loop {
        step = match step {
            StartupStep::Inspect => startup.next(Input::Found(inspect(host, &options)?)),
            StartupStep::Adopt => {
                host.adopt().await?;
                startup.next(Input::Done)
            }
            StartupStep::Discover(known) => {
                startup.next(Input::Discovered(host.discover(known).await?))
            }
            StartupStep::Ask(ask) => {
                let answers = host.ask(ask).await?;
                let is_same = |one: &[String], other: &[String]| host.is_same_address(one, other);
                let (now, has_disk_changed) = (host.now(), host.has_disk_changed());
                startup.next(Input::Answered { answers, now, is_same: &is_same, has_disk_changed })
            }
            StartupStep::Load(initial) => {
                host.unlock();
                let state = match host.load(initial).await? {
                    Loaded::Ready(data) => return Ok(data),
                    Loaded::Corrupt(cause) => unusable(host, cause, &options)?,
                    Loaded::Superseded(caller) => {
                        host.lock(true)?;
                        DiskState::Superseded(caller)
                    }
                };
                startup.next(Input::Found(state))
            }
            StartupStep::Hold(reason) => {
                reason.inspect(|reason| tracing::error!("{reason}"));
                host.wait_for_disk_change().await;
                startup.next(Input::Done)
            }
            StartupStep::Refuse(refusal) => return Err(refusal.into()),
            StartupStep::RequestRejoin(cause) => {
                host.report(startup.rejoin().request(), Progress::Requested(cause));
                startup.next(Input::Done)
            }
            StartupStep::Record(successor) => {
                let (disk, dir) = host.lock(true)?.expect("it is created");
                startup.rejoin().record_agreement(&*disk, dir, successor)?;
                host.report(startup.rejoin().request(), Progress::Agreed);
                startup.next(Input::Done)
            }
            StartupStep::SetAside => {
                let (disk, dir) = host.lock(true)?.expect("it is created");
                if startup.rejoin().prepare_directory(&*disk, dir)? > 0 {
                    host.report(startup.rejoin().request(), Progress::MovedAside);
                }
                host.report(startup.rejoin().request(), Progress::Joined);
                startup.next(Input::Done)
            }
            StartupStep::Abandon(reason) => {
                let rejoin = startup.rejoin();
                host.report(rejoin.request(), Progress::Abandoned(reason));
                if rejoin.request().successor.is_some() {
                    let (disk, dir) = host.lock(true)?.expect("it has the record");
                    rejoin.abandon(&*disk, dir)?;
                }
                startup.next(Input::Done)
            }
        };
    }
}

/// Finds out what the data directory holds. It stays locked unless it is empty.
fn inspect<H: Host>(host: &mut H, options: &StartupOptions) -> Result<DiskState, H::Error> {
    if host.has_etcd_data() {
        return Ok(DiskState::Etcd);
    }
    if host.has_disk_changed() {
        host.unlock();
    }
    let Some((disk, dir)) = host.lock(false)? else { return Ok(DiskState::Empty) };
    let may_rejoin = options.may_rejoin && !options.is_forced;
    if let Some(record) = load_record(&*disk, dir)?
        && let Some(rejoin) = Rejoin::resume(&*disk, dir, record, &options.own, may_rejoin)?
    {
        return Ok(DiskState::Rejoining(Box::new(rejoin), protected_roster(&disk, dir)?));
    }
    if Wal::exists(&*disk, dir.wal())? {
        return Ok(DiskState::Member);
    }
    match member_init::check_never_had_log(&disk, dir, Index(1)) {
        Ok(()) => {
            host.unlock();
            Ok(DiskState::Empty)
        }
        Err(error @ MemberInitError::LogMissing { .. }) => {
            unusable(host, error.to_string(), options)
        }
        Err(error) => Err(error.into()),
    }
}

/// Describes files that cannot be used because of `cause`.
fn unusable<H: Host>(
    host: &mut H,
    cause: String,
    options: &StartupOptions,
) -> Result<DiskState, H::Error> {
    let found_at = host.wall_clock();
    let (disk, dir) = host.lock(true)?.expect("it is created");
    let is_failing = is_disk_failing(load_record(&*disk, dir)?.as_ref(), found_at);
    // Reading the snapshots takes long, and only a replacement needs them.
    let mut known = None;
    if options.may_rejoin && !options.is_forced && !is_failing {
        tracing::error!(error = %cause, "the data is unusable; querying the other members");
        known = recovery::last_known_members(&SnapshotDir::new(Arc::clone(&disk), dir.snap()));
    }
    let roster = protected_roster(&disk, dir)?;
    Ok(DiskState::Unusable { cause, found_at, is_failing, known, roster })
}

fn load_record(disk: &dyn Disk, dir: &DataDir) -> Result<Option<RejoinRecord>, DiskError> {
    match RejoinRecord::load(disk, dir) {
        Ok(record) => Ok(record),
        Err(RecordError::Disk(error)) => Err(error),
        Err(error) => {
            tracing::warn!(%error, "ignoring the record of the last automatic rejoin");
            Ok(None)
        }
    }
}

/// Returns the roster of files that must not make way for another history.
fn protected_roster(disk: &Arc<dyn Disk>, dir: &DataDir) -> Result<Option<Roster>, DiskError> {
    let history = KnownPeers::open(disk, dir)?.history().clone();
    Ok((!matches!(history.stage, HistoryStage::Superseded(_))).then_some(history.roster))
}
