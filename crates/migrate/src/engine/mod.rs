//! The decisions of a migration: where to start, what to copy, and when to cut over.
//! `docs/internals/migration-protocol.md` describes the protocol.
//!
//! The engine has no clock, I/O, threads or randomness. It reaches the clusters and the time only
//! through [`Cluster`], [`Host`] and [`AccountSync`], so the seeded test runs the same code as the command.
//!
//! It works in rounds, and each round begins with the position stored at the target. Any error
//! therefore just ends the round, and resuming after a crash is no different from the next round.

mod client_writes;
pub mod comparison;
pub mod contract;
mod cutover;
pub mod finishing;
mod lease_safety;
mod leases;
mod order;
pub mod pairs;
pub mod phase;
pub mod position;
mod replication;
mod start;
#[cfg(test)]
mod tests;
mod writing;

use std::{cell::Cell, pin::pin, time::Duration};

use futures_util::future::{Either, select, try_join, try_join3};
use serde::Serialize;

use self::{
    comparison::Comparison,
    contract::{Access, CUTOVER_LEASE, Cluster, Error, FOLLOWER_LEASE, Host},
    leases::LeaseMirror,
    position::{Cursor, Phase, Position},
    replication::Checkpoint,
};

/// The delay before the next round after an error.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often the leases are mirrored and the deadlines are checked.
const TICK: Duration = Duration::from_millis(250);
/// How long a migration may stand still before it says what it is waiting for.
const STALL_TIME: Duration = Duration::from_secs(10);
/// The TTL of the lease that shows that a process is running.
const HEARTBEAT_TTL: i64 = 3;
/// The maximum number of transactions in flight.
const WINDOW_MAX: usize = 64;

/// Copies and compares what the engine does not: users, roles, authentication and etcd's v2 store.
pub trait AccountSync {
    /// Decides how to copy users and roles, without changing anything.
    async fn plan(&self) -> Result<(), Error>;
    /// Fails if the copies of keys that require a login have come to require none.
    async fn check_protection(&self) -> Result<(), Error>;
    /// Copies users and roles if they have changed. `checks_passwords` is slow.
    async fn copy(&self, checks_passwords: bool) -> Result<(), Error>;
    /// Compares users, roles, authentication and the v2 store.
    async fn compare(&self, comparison: &mut Comparison) -> Result<(), Error>;
    /// Compares the v2 store again, because blocking etcd does not stop writes to it.
    /// `is_switched` means that clients may have changed the target since an earlier cutover.
    async fn recheck(&self, is_switched: bool) -> Result<Comparison, Error>;
    /// Whether the source has keys in a separate v2 store.
    async fn has_v2_store(&self) -> bool;
    /// Whether a key that only the target has is a copy from the source's v2 store.
    async fn is_v2_key(&self, key: &[u8]) -> Result<bool, Error>;
    /// Whether such a key is a copy of one that the v2 store has recently deleted. This is slow.
    async fn was_v2_key(&self, key: &[u8], value: &[u8]) -> Result<bool, Error>;
    /// Enables authentication at the target, if that was requested.
    async fn activate(&self) -> Result<(), Error>;
}

/// The command-line options that affect the engine's decisions.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether the source is the new cluster.
    pub is_reverse: bool,
    /// How long a cutover may block writes, or `None` to replicate without one.
    pub switch_timeout: Option<Duration>,
    /// Whether to discard the target's own keys and changes.
    pub may_overwrite: bool,
    /// The revision of the cutover whose block `--reverse` may lift, although it has run before.
    pub unblocked_cutover: Option<i64>,
    /// Whether a cutover accepts users and roles that only the target has.
    pub keeps_extra: bool,
    /// Whether a cutover accepts leases that may expire although their clients renew them.
    pub allows_lease_expiry: bool,
    /// The maximum number of operations per transaction, including the position.
    pub operations_max: usize,
}

/// What a process is doing, as shown to the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Activity {
    #[default]
    Comparing,
    Copying,
    Following,
}

/// The progress of a migration.
#[derive(Default)]
pub struct Status {
    pub activity: Cell<Activity>,
    /// The number of keys examined.
    pub keys: Cell<u64>,
    /// The number of keys and changes that were written.
    pub written: Cell<u64>,
    /// The source revision up to which the target has all changes.
    pub revision: Cell<i64>,
    pub source_revision: Cell<i64>,
    pub target_revision: Cell<i64>,
    /// Whether this process has blocked the source for a cutover that is not complete.
    pub must_unblock: Cell<bool>,
    /// Whether the process only keeps leases alive, during or after another one's cutover.
    pub is_standing_by: Cell<bool>,
}

/// How far a run has come. One without a cutover stays at `Replicating`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The recorded phase has to be read before anything is changed.
    Starting,
    Replicating,
    /// The clusters were found to be the same.
    Compared,
    /// The source rejects writes, and its last changes are being copied.
    Blocked,
    /// Both clusters were final when the source was marked as switched. Nothing more is copied.
    Switched,
}

/// A migration in one direction.
pub struct Engine<'a, C, H, A> {
    source: &'a C,
    target: &'a C,
    host: &'a H,
    accounts: &'a A,
    options: Options,
    status: &'a Status,
    leases: LeaseMirror<'a, C, H>,
    /// The number of this run, or 0 until it is chosen.
    run: Cell<i64>,
    /// The number of positions that this run has tried to store.
    sequence: Cell<u64>,
    stage: Cell<Stage>,
    /// Whether the recorded phase has ever allowed this process to run.
    is_admitted: Cell<bool>,
    /// Whether this process has seen the target unblocked.
    was_target_unblocked: Cell<bool>,
    /// Whether `--overwrite` is given, until it has been applied.
    may_overwrite: Cell<bool>,
    /// Whether all keys must be compared and copied, whatever the position says.
    needs_copy: Cell<bool>,
    /// Whether the source's watch has failed, as it does when that cluster is restored.
    needs_history_check: Cell<bool>,
    /// The number of copies that the comparison before the cutover has caused.
    repairs: Cell<u32>,
    /// The number of transactions allowed in flight.
    window: Cell<usize>,
    checkpoint: Cell<Option<Checkpoint>>,
    blocked_at: Cell<Option<Duration>>,
    /// The last time that a run without a cutover was up to date.
    current_at: Cell<Duration>,
    waiting_for: Cell<&'static str>,
}

impl<'a, C: Cluster, H: Host, A: AccountSync> Engine<'a, C, H, A> {
    pub fn new(
        source: &'a C,
        target: &'a C,
        host: &'a H,
        accounts: &'a A,
        options: Options,
        status: &'a Status,
    ) -> Self {
        Engine {
            source,
            target,
            host,
            accounts,
            options,
            status,
            leases: LeaseMirror::new(source, target, host, options.switch_timeout.is_none()),
            run: Cell::new(0),
            sequence: Cell::new(0),
            stage: Cell::new(Stage::Starting),
            is_admitted: Cell::new(false),
            was_target_unblocked: Cell::new(false),
            may_overwrite: Cell::new(options.may_overwrite),
            needs_copy: Cell::new(false),
            needs_history_check: Cell::new(false),
            repairs: Cell::new(0),
            window: Cell::new(WINDOW_MAX),
            checkpoint: Cell::new(None),
            blocked_at: Cell::new(None),
            current_at: Cell::new(host.now()),
            waiting_for: Cell::new("the clusters to respond"),
        }
    }

    /// Runs until this run's cutover is complete, or until clients have left after another one's.
    /// After an error, or if the future is dropped, the caller must call [`cancel`].
    pub async fn run(&self) -> Result<(), Error> {
        let leases =
            try_join3(self.mirror_leases(), self.renew_during_outages(), self.send_heartbeats());
        let background = pin!(try_join(leases, self.watch_deadlines()));
        match select(Box::pin(self.run_rounds()), background).await {
            Either::Left((result, _)) => result,
            Either::Right((background, _)) => match background?.1 {},
        }
    }

    /// Whether the process replicates without a cutover.
    fn is_follower(&self) -> bool {
        self.options.switch_timeout.is_none()
    }

    /// Returns the fields that identify this run's next position.
    fn next_position(&self) -> Position {
        let (phase, at) = match self.stage.get() {
            Stage::Switched => (Phase::Switched, self.target.identity().id.clone()),
            _ if !self.is_follower() => (Phase::Switching, String::new()),
            _ if self.options.is_reverse => (Phase::Reversed, String::new()),
            _ => (Phase::Copying, String::new()),
        };
        let (from, run) = (self.source.identity().id.clone(), self.run.get());
        let sequence = self.sequence.replace(self.sequence.get() + 1);
        Position { from, run, sequence, phase, at, ..Position::default() }
    }

    async fn run_rounds(&self) -> Result<(), Error> {
        let mut cursor = None;
        loop {
            let result = match Box::pin(self.round(&mut cursor)).await {
                Err(Error::Blocked) => self.check_alarms().await.and(Err(Error::Outdated)),
                result => result,
            };
            match result {
                Ok(true) => return Ok(()),
                Ok(false) => continue,
                Err(error @ Error::Failed(_)) => return Err(error),
                Err(Error::Unavailable) => self.waiting_for.set("the clusters to respond"),
                Err(Error::Compacted) => self.waiting_for.set("a pause between compactions"),
                Err(Error::LeaseNotFound) => self.waiting_for.set("leases to be granted"),
                Err(_) => self.waiting_for.set("other writers to the destination to pause"),
            }
            self.host.sleep(RETRY_DELAY).await;
        }
    }

    /// Does the next piece of work. Returns whether the run is complete.
    async fn round(&self, cursor: &mut Option<Cursor>) -> Result<bool, Error> {
        let (stored, opposite, state) = self.read_state().await?;
        if self.stage.get() == Stage::Starting
            && let Some(is_complete) = self.admit(state, &stored, &opposite).await?
        {
            return Ok(is_complete);
        }
        let cursor = self.locate(cursor, stored, &opposite).await?;
        if self.stage.get() == Stage::Starting {
            self.open(cursor, state).await?;
        }
        if self.stage.get() == Stage::Switched {
            return self.confirm_cutover(cursor, state).await;
        }
        let checked_until = self.check_client_writes(cursor).await?;
        if cursor.revision == 0 {
            self.copy_keys(cursor, checked_until).await?;
            return Ok(false);
        }
        self.waiting_for.set("the destination to catch up");
        let copied = cursor.revision;
        self.follow(cursor).await?;
        if !self.is_follower() {
            return self.advance_cutover(cursor, checked_until).await;
        }
        // Under load, a cutover would lose every race for the position.
        if cursor.revision > copied && self.target.is_alive(CUTOVER_LEASE).await? {
            return Err(self.restart());
        }
        if cursor.revision >= self.status.source_revision.get() {
            self.current_at.set(self.host.now());
        }
        if self.options.is_reverse {
            self.follow_compaction(cursor).await?;
        }
        Ok(false)
    }

    async fn mirror_leases(&self) -> Result<!, Error> {
        loop {
            // With `--reverse`, only the replicating process keeps an ended lease until its end is
            // copied. It would take another process's renewals for those of a returned client.
            let is_replicating = self.is_follower() && self.stage.get() != Stage::Starting;
            let keeps_ended = is_replicating || !self.options.is_reverse;
            let copied = if keeps_ended { self.status.revision.get() } else { i64::MAX };
            let result = self.leases.sync(copied, false).await;
            if let Err(error @ Error::Failed(_)) = result {
                return Err(error);
            }
            if result.is_ok() {
                _ = self.record_renewals().await; // a blocked or full cluster grants no lease
            }
            self.host.sleep(2 * TICK).await;
        }
    }

    async fn renew_during_outages(&self) -> Result<!, Error> {
        loop {
            self.host.sleep(TICK).await;
            if self.is_follower() {
                _ = self.leases.renew_during_outage().await;
            }
        }
    }

    async fn send_heartbeats(&self) -> Result<!, Error> {
        loop {
            if self.stage.get() != Stage::Starting || self.status.is_standing_by.get() {
                // The other requests reveal an error that is not temporary.
                _ = self.send_heartbeat().await;
            }
            self.host.sleep(2 * TICK).await;
        }
    }

    /// Shows other processes that this one is running. A lease does so without taking a revision.
    async fn send_heartbeat(&self) -> Result<(), Error> {
        let id = if self.is_follower() { FOLLOWER_LEASE } else { CUTOVER_LEASE };
        self.keep_alive(id, HEARTBEAT_TTL).await
    }

    /// Renews or grants one of the migration's own leases at the target.
    async fn keep_alive(&self, id: i64, ttl: i64) -> Result<(), Error> {
        match self.target.lease(id, false).await? {
            Some(lease) if lease.ttl >= 0 => return self.target.renew(&[id]).await.map(drop),
            Some(_) => _ = self.target.revoke(id).await?,
            None => {}
        }
        self.target.grant(id, ttl).await
    }

    /// Ends a cutover that takes too long, and says what a stalled migration is waiting for.
    async fn watch_deadlines(&self) -> Result<!, Error> {
        let mut reported_at = self.host.now();
        loop {
            self.host.sleep(TICK).await;
            let now = self.host.now();
            if let Some((at, limit)) = self.blocked_at.get().zip(self.options.switch_timeout)
                && now >= at + limit
            {
                return Err(Error::Failed(format!(
                    "the switch did not complete within {limit:?}, while waiting for {}\n\
                     check that both clusters are healthy, or raise --switch-timeout",
                    self.waiting_for.get()
                )));
            }
            if now >= reported_at.max(self.current_at.get()) + STALL_TIME {
                self.host.note(format!("waiting for {}", self.waiting_for.get()));
                reported_at = now;
            }
        }
    }

    /// Fails if the target rejects writes, or if the source is corrupt.
    async fn check_alarms(&self) -> Result<(), Error> {
        for (cluster, is_target) in [(self.target, true), (self.source, false)] {
            let reason = match cluster.access().await? {
                Access::Corrupt => {
                    "has an active CORRUPT alarm\n\
                     `callboard endpoint hashkv --cluster` shows which member differs"
                }
                access if access.is_cutover() && is_target && self.is_follower() => {
                    return Err(self.restart());
                }
                access if access.is_cutover() && is_target => {
                    "was blocked by a cutover in the other direction"
                }
                _ => continue,
            };
            return Err(Error::Failed(format!("{} {reason}", cluster.identity().name)));
        }
        Ok(())
    }

    /// Returns whether the source accepts writes. Replication stops at another run's cutover:
    /// leases may then expire at the source, and that must not reach the target.
    async fn source_access(&self) -> Result<Access, Error> {
        match self.source.access().await? {
            access if access.is_cutover() && self.is_follower() => Err(self.restart()),
            access => Ok(access),
        }
    }

    /// Makes the next round read the phase again. Returns the error that ends this one.
    fn restart(&self) -> Error {
        self.stage.set(Stage::Starting);
        self.run.set(0);
        self.checkpoint.set(None);
        Error::Outdated
    }

    /// Returns the error for a run that must yield to a later one.
    fn superseded(&self, reason: &str) -> Error {
        // The other process may rely on the source being blocked.
        self.status.must_unblock.set(false);
        Error::Failed(format!("{reason}; exiting"))
    }
}

/// Unblocks the source, unless it is already marked as switched. The caller limits the time.
pub async fn cancel(source: &impl Cluster, host: &impl Host, status: &Status) -> Result<(), Error> {
    while status.must_unblock.get() {
        match source.set_alarm(Access::Switching, false).await {
            Err(Error::Unavailable) => host.sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    Ok(())
}
