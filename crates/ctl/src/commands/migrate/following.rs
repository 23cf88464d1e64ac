//! Replicates each change from the source to the target, in order and exactly once.
//!
//! Each transaction stores the new position and is conditional on the previous one. This allows
//! several transactions to be in flight, and after any interruption the stored position shows where
//! to resume.

use std::{cell::Cell, convert::Infallible, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesOrdered};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    alignment::{self, PADDING_BATCH},
    changes::{ChangeSet, Revisions},
    cluster::{Position, is_lease_missing, revision_of},
    migration::{Interruption, Migration, Stage},
    operations::{delete_range, is_delete, key_of, leases_of, too_large, write_unguarded},
    status::Phase,
    watch::Watch,
};
use crate::{
    error::CommandError,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest, RequestOp, TxnRequest,
            TxnResponse,
        },
        server_error::ServerErrorKind,
    },
};

/// The maximum number of transactions in flight.
pub const WINDOW_MAX: usize = 64;
/// The maximum number of revisions queued for sending.
const WAITING_MAX: usize = 4096;
/// How long to wait for more events of a revision. With few exceptions, servers send them all
/// together.
const SETTLE_TIME: Duration = Duration::from_millis(5);
/// How often to check for other writers at the target while idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for source changes before merging client writes made at the target.
const MERGE_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time for which a busy source postpones that merge.
const MERGE_DELAY_MAX: Duration = Duration::from_secs(1);

/// Replicates changes until interrupted.
pub struct Follower<'a> {
    migration: &'a Migration<'a>,
    /// The source revision up to which changes have been sent, and the target revision of the last
    /// one.
    sent: Position,
    /// The target's revision once everything sent has been applied.
    target_revision: i64,
    /// The stage at the time when the target was inspected for client writes.
    initial_stage: Stage,
    /// The first target revision that may contain client writes.
    unmerged_since: Option<i64>,
    /// Whether transactions are sent one at a time, because clients write to the target and its
    /// revisions cannot be predicted.
    is_serial: bool,
}

/// The expected outcome of a transaction.
struct TxnOutcome {
    revision: i64,
    target_revision: i64,
    leases: Vec<i64>,
    count: u64,
}

impl<'a> Follower<'a> {
    /// Creates a follower that resumes after a position. `target_revision` is the target's current
    /// revision, and `unmerged_since` is the first target revision that may contain further client
    /// writes. `initial_stage` is the stage at the time when the target was inspected.
    pub fn new(
        migration: &'a Migration<'a>,
        initial_stage: Stage,
        mut sent: Position,
        target_revision: i64,
        unmerged_since: Option<i64>,
    ) -> Self {
        sent.is_renumbered |= sent.revision != target_revision;
        let is_serial = migration.is_contended.get() && sent.is_renumbered;
        Follower { migration, sent, target_revision, initial_stage, unmerged_since, is_serial }
    }

    /// Replicates changes.
    pub async fn run(mut self) -> Result<Infallible, Interruption> {
        let Migration { source, status, stage, oversized_until, .. } = self.migration;
        let mut watch = Watch::open(source, self.sent.revision, false).await?;
        status.revision.set(self.sent.revision);
        status.target_revision.set(self.target_revision);
        status.phase.set(Phase::Following);
        let mut revisions = Revisions::after(self.sent.revision);
        let mut in_flight = FuturesOrdered::new();
        let (window, check_interval) = if self.is_serial {
            (&Cell::new(1), MERGE_INTERVAL)
        } else {
            (&self.migration.window, CHECK_INTERVAL)
        };
        let merge_due = Instant::now() + MERGE_DELAY_MAX;
        let (mut settled, mut check_due) = (Instant::now(), Instant::now() + check_interval);
        loop {
            let may_merge =
                self.is_serial && in_flight.is_empty() && !self.migration.is_switching();
            if may_merge && Instant::now() >= merge_due {
                return Err(Interruption::Again);
            }
            while self.has_switchover_work() {
                let Some(response) = in_flight.next().await else {
                    self.do_switchover_work().await?;
                    break;
                };
                self.check(response)?;
            }
            while in_flight.len() < window.get() {
                let is_oversized = self.sent.revision < oversized_until.get();
                let may_batch = self.sent.is_renumbered && !is_oversized;
                let batch = may_batch.then_some(self.migration.operations_max);
                let Some(changes) = revisions.take(batch) else { break };
                check_due = Instant::now() + check_interval;
                if changes.mirrored_by > self.migration.run {
                    return Err(Interruption::OtherDirection);
                }
                let count = changes.operations.len();
                if count > self.migration.operations_max || (is_oversized && count > 0) {
                    while let Some(response) = in_flight.next().await {
                        self.check(response)?;
                    }
                    if is_oversized {
                        self.write_oversized(changes).await?;
                    } else {
                        self.write_many(changes).await?;
                    }
                    continue;
                }
                let leases: Vec<i64> = leases_of(&changes.operations).collect();
                self.migration.leases.ensure(leases.iter().copied()).await?;
                let request = self.transaction(changes);
                let sent = self.outcome(leases, count as u64);
                let target = self.migration.target;
                let call = async move { (sent, target.try_call(request).await) };
                in_flight.push_back(call.boxed_local());
            }
            let is_idle = in_flight.is_empty() && revisions.len() == 0;
            tokio::select! {
                biased;
                Some(response) = in_flight.next(), if !in_flight.is_empty() => {
                    self.check(response)?;
                }
                response = watch.next(), if revisions.len() < WAITING_MAX => {
                    let response = response?;
                    watch.accept(&response).await?;
                    if let Some(revision) = watch.progress_of(&response) {
                        revisions.complete_up_to(revision);
                    }
                    revisions.add(response.events, response.fragment);
                    settled = Instant::now() + SETTLE_TIME;
                }
                () = sleep_until(settled), if revisions.is_waiting() => revisions.finish(),
                () = sleep_until(check_due), if is_idle => {
                    if self.unmerged_since.is_some() || self.has_other_writers().await? {
                        return Err(Interruption::Again);
                    }
                    check_due = Instant::now() + check_interval;
                }
                () = sleep(SETTLE_TIME), if stage.get() != Stage::Replicating => {}
            }
        }
    }

    /// Whether the target has changed other than through this follower.
    async fn has_other_writers(&self) -> Result<bool, RpcError> {
        let (position, revision) = self.migration.target.position().await?;
        let written_at = position.map_or(0, |position| position.written_at);
        Ok((written_at, revision) != (self.sent.written_at, self.target_revision))
    }

    /// Whether the switchover is waiting for the target's revision to be raised.
    fn has_switchover_work(&self) -> bool {
        match self.migration.stage.get() {
            Stage::Padding => self.sent.revision - self.target_revision > PADDING_BATCH,
            Stage::Aligning(revision) => self.sent.revision >= revision,
            _ => false,
        }
    }

    /// Raises the target's revision. No transaction may be in flight.
    async fn do_switchover_work(&mut self) -> Result<(), Interruption> {
        let migration = self.migration;
        if !matches!(migration.stage.get(), Stage::Aligning(_)) {
            let goal = self.sent.revision;
            self.target_revision =
                alignment::pad(migration.target, self.target_revision, goal).await?;
            return self.write(goal, Vec::new()).await;
        }
        // Leases may have expired at the target since it was inspected, deleting their keys. From
        // this stage on, they cannot.
        let has_unmerged = self.unmerged_since.is_some();
        let is_inspected = if has_unmerged {
            matches!(self.initial_stage, Stage::Aligning(_))
        } else {
            !self.has_other_writers().await?
        };
        if is_inspected {
            alignment::align(migration, self.sent.clone(), self.target_revision, has_unmerged)
                .await?;
        }
        Err(Interruption::Again)
    }

    /// Returns the expected outcome of the last transaction.
    fn outcome(&self, leases: Vec<i64>, count: u64) -> TxnOutcome {
        let (revision, target_revision) = (self.sent.revision, self.target_revision);
        TxnOutcome { revision, target_revision, leases, count }
    }

    /// Applies operations, advances the position to `revision`, and waits for the response.
    async fn write(
        &mut self,
        revision: i64,
        operations: Vec<RequestOp>,
    ) -> Result<(), Interruption> {
        let leases: Vec<i64> = leases_of(&operations).collect();
        self.migration.leases.ensure(leases.iter().copied()).await?;
        let count = operations.len() as u64;
        let request = self.transaction(ChangeSet { revision, operations, ..ChangeSet::default() });
        let response = self.migration.target.try_call(request).await;
        self.check((self.outcome(leases, count), response))
    }

    /// Returns the transaction for a change set and advances the position past it.
    fn transaction(&mut self, changes: ChangeSet) -> TxnRequest {
        let before = self.sent.clone();
        self.target_revision += 1;
        self.sent.revision = changes.revision;
        self.sent.written_at = self.target_revision;
        self.sent.expected_at = self.unmerged_since.unwrap_or(self.target_revision);
        if !self.sent.is_renumbered && self.sent.revision != self.target_revision {
            self.sent.is_renumbered = true;
            self.migration.context.note("from now on, the clusters have different revisions");
        }
        self.sent.transaction(&before, changes.operations)
    }

    /// Records the response to the oldest transaction in flight.
    fn check(
        &mut self,
        (sent, response): (TxnOutcome, Result<TxnResponse, RpcError>),
    ) -> Result<(), Interruption> {
        let Migration { status, window, leases, oversized_until, .. } = self.migration;
        match response {
            Ok(response) if response.succeeded => {
                let written_at = revision_of(&response);
                if written_at != sent.target_revision {
                    if !self.is_serial {
                        return Err(Interruption::Again);
                    }
                    self.unmerged_since.get_or_insert(sent.target_revision);
                    (self.sent.written_at, self.target_revision) = (written_at, written_at);
                }
                status.revision.set(sent.revision);
                status.target_revision.set(written_at);
                status.written.update(|written| written + sent.count);
                let must_merge = self.unmerged_since.is_some() && !self.is_serial;
                if must_merge { Err(Interruption::Again) } else { Ok(()) }
            }
            // The transaction overtook another one, or someone else is writing to the target.
            Ok(_) => {
                window.set((window.get() / 2).max(1));
                Err(Interruption::Again)
            }
            Err(error) if is_lease_missing(&error) => {
                leases.forget(sent.leases);
                Err(Interruption::Again)
            }
            Err(error) => Err(match error.server_error() {
                Some(ServerErrorKind::RequestTooLarge) if sent.count > 0 => {
                    oversized_until.set(sent.revision.max(status.revision.get() + 1));
                    Interruption::Again
                }
                Some(ServerErrorKind::RequestTooLarge) => too_large(self.migration, error),
                Some(ServerErrorKind::TooManyOperations) => Interruption::Failed(
                    CommandError::from(error).with_hint("choose a lower --max-txn-ops"),
                ),
                _ => error.into(),
            }),
        }
    }

    /// Applies a revision that is too close to the target's request size limit to carry a position.
    async fn write_oversized(&mut self, changes: ChangeSet) -> Result<(), Interruption> {
        let (count, mut operations) = (changes.operations.len() as u64, changes.operations);
        if operations.len() > self.migration.operations_max {
            operations = self.coalesce_deletes(operations).await?;
        }
        let written = write_unguarded(self.migration, &self.sent, operations).await?;
        let first = self.target_revision + 1;
        self.target_revision += written.len() as i64;
        if written.last().is_some_and(|&last| last != self.target_revision) {
            self.unmerged_since.get_or_insert(first);
        }
        self.advance(changes.revision, count).await
    }

    /// Advances past a revision whose `count` changes were applied without a position. Storing one
    /// takes another revision, so it is omitted while both clusters have the same revisions. If the
    /// migration is interrupted then, it compares the clusters.
    async fn advance(&mut self, revision: i64, count: u64) -> Result<(), Interruption> {
        let status = self.migration.status;
        status.written.update(|written| written + count);
        let is_in_step = revision == self.target_revision && self.unmerged_since.is_none();
        if self.sent.is_renumbered || !is_in_step {
            return self.write(revision, Vec::new()).await;
        }
        self.sent.revision = revision;
        status.revision.set(revision);
        status.target_revision.set(revision);
        Ok(())
    }

    /// Applies a revision that has more operations than a transaction allows. This is usually a
    /// lease expiry or a range delete, which can be applied as a single operation here too.
    async fn write_many(&mut self, changes: ChangeSet) -> Result<(), Interruption> {
        let Migration { target, leases, operations_max, .. } = self.migration;
        let count = changes.operations.len() as u64;
        let revision = changes.revision;
        if let Some(lease) = self.ended_lease(&changes).await? {
            let response = target.call(LeaseRevokeRequest { id: lease }).await?;
            leases.forget([lease]);
            self.target_revision += 1;
            if response.header.unwrap_or_default().revision != self.target_revision {
                self.unmerged_since.get_or_insert(self.target_revision);
            }
            return self.advance(revision, count).await;
        }
        let mut operations = self.coalesce_deletes(changes.operations).await?;
        if operations.len() == operations_max + 1 && !self.sent.is_renumbered {
            // There is no room for the position. If this is interrupted, the two clusters are
            // compared.
            let ids: Vec<i64> = leases_of(&operations).collect();
            leases.ensure(ids.iter().copied()).await?;
            self.target_revision += 1;
            self.sent.revision = revision;
            let response = target.try_call(self.sent.guard(operations)).await;
            return self.check((self.outcome(ids, count), response));
        }
        if operations.len() > *operations_max && !self.sent.is_renumbered {
            let message = format!(
                "revision {revision} of the source has {} changes in one transaction",
                operations.len()
            );
            let needed = operations.len() + 1;
            return Err(Interruption::Failed(CommandError::failure(message).with_hint(format!(
                "pass --max-txn-ops={needed} to this command and to the members of {}",
                target.name()
            ))));
        }
        while !operations.is_empty() {
            let rest = operations.split_off(operations.len().min(*operations_max));
            // The position stays at the previous revision until the last batch is written.
            let revision = if rest.is_empty() { revision } else { self.sent.revision };
            self.write(revision, operations).await?;
            operations = rest;
        }
        Ok(())
    }

    /// Returns the target lease whose keys are exactly the deleted keys.
    async fn ended_lease(&self, changes: &ChangeSet) -> Result<Option<i64>, Interruption> {
        let target = self.migration.target;
        if !changes.operations.iter().all(is_delete) {
            return Ok(None);
        }
        let key = Bytes::copy_from_slice(key_of(&changes.operations[0]));
        let response = target.call(RangeRequest { key, ..RangeRequest::default() }).await?;
        let Some(id) = response.kvs.first().map(|key| key.lease).filter(|id| *id != 0) else {
            return Ok(None);
        };
        let mut keys = target.call(LeaseTimeToLiveRequest { id, keys: true }).await?.keys;
        keys.sort_unstable();
        let mut deleted: Vec<&[u8]> = changes.operations.iter().map(key_of).collect();
        deleted.sort_unstable();
        Ok((keys == deleted).then_some(id))
    }

    /// Coalesces deletes of adjacent keys into ranges that contain no other target keys, and no key
    /// that the same transaction puts, which servers would reject as a duplicate.
    async fn coalesce_deletes(
        &self,
        operations: Vec<RequestOp>,
    ) -> Result<Vec<RequestOp>, Interruption> {
        let (mut deletions, mut puts): (Vec<_>, Vec<_>) =
            operations.into_iter().partition(is_delete);
        puts.sort_by(|a, b| key_of(a).cmp(key_of(b)));
        let puts_before = |key: &[u8]| puts.partition_point(|put| key_of(put) < key);
        let mut ranges = Vec::new();
        deletions.sort_by(|a, b| key_of(a).cmp(key_of(b)));
        let mut parts = vec![&deletions[..]];
        while let Some(part) = parts.pop() {
            let (Some(first), Some(last)) = (part.first(), part.last()) else { continue };
            let key = Bytes::copy_from_slice(key_of(first));
            let range_end = Bytes::from([key_of(last), &[0]].concat());
            let (from, to) = (key.clone(), range_end.clone());
            let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
            let is_whole = part.len() == 1
                || (puts_before(&from) == puts_before(&to)
                    && self.migration.target.call(request).await?.count == part.len() as i64);
            if is_whole {
                ranges.push(delete_range(from, to));
            } else {
                let (low, high) = part.split_at(part.len() / 2);
                parts.extend([high, low]);
            }
        }
        puts.extend(ranges);
        Ok(puts)
    }
}
