//! Replicates each change from the source to the target, in order and exactly once.
//!
//! Each transaction stores the new position and is conditional on the previous one. This allows
//! several transactions to be in flight, and after any interruption the stored position shows where
//! to resume.

use std::{cell::Cell, convert::Infallible, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesOrdered};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Streaming;

use super::{
    Interruption, Migration,
    changes::{ChangeSet, Revisions, key_of},
    cluster::{POSITION_KEY, Position, is_temporary, revision_of},
    copying::{delete_range, is_lease_missing, leases_of},
    status::Phase,
};
use crate::{
    error::CommandError,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest, RequestOp, TxnRequest,
            TxnResponse, WatchResponse, request_op::Request,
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

/// Replicates changes until interrupted.
pub struct Follower<'a> {
    migration: &'a Migration<'a>,
    /// The source revision up to which changes have been sent, and the target revision of the last
    /// one.
    sent: Position,
    /// The target's revision once everything sent has been applied.
    target_revision: i64,
    /// Whether both clusters have the same revisions.
    has_same_revisions: bool,
    /// The first target revision that may contain client writes. They are merged after one
    /// transaction.
    unmerged_since: Option<i64>,
}

/// The outcome of a transaction.
struct TxnOutcome {
    position: Position,
    target_revision: i64,
    leases: Vec<i64>,
    count: u64,
}

impl<'a> Follower<'a> {
    /// Creates a follower that resumes after a position. `target_revision` is the target's current
    /// revision, and `unmerged_since` is the first target revision that may contain further client
    /// writes.
    pub fn new(
        migration: &'a Migration<'a>,
        sent: Position,
        target_revision: i64,
        unmerged_since: Option<i64>,
    ) -> Self {
        let has_same_revisions = sent.revision == target_revision;
        Follower { migration, sent, target_revision, has_same_revisions, unmerged_since }
    }

    /// Replicates changes.
    pub async fn run(mut self) -> Result<Infallible, Interruption> {
        let Migration { source, status, .. } = self.migration;
        status.revision.set(self.sent.revision);
        status.target_revision.set(self.target_revision);
        status.phase.set(Phase::Following);
        // etcd before 3.4.36 and 3.5.18 accepts a watch that starts at the compacted revision but
        // omits that revision's deletes. Reading the revision before it fails in that case.
        let revision = self.sent.revision;
        let probe = RangeRequest { key: POSITION_KEY, revision, ..RangeRequest::default() };
        source.call(probe).await?;
        let mut received = revision;
        let mut responses = source.watch(self.sent.revision + 1, false).await?;
        let mut revisions = Revisions::default();
        let mut in_flight = FuturesOrdered::new();
        let mut settled = Instant::now();
        let (window, check_interval) = match self.unmerged_since {
            Some(_) => (&Cell::new(1), MERGE_INTERVAL),
            None => (&self.migration.window, CHECK_INTERVAL),
        };
        loop {
            while in_flight.len() < window.get() {
                let batch = (!self.has_same_revisions).then_some(self.migration.operations_max);
                let Some(mut changes) = revisions.take(batch) else { break };
                if changes.mirrored_by > self.migration.run {
                    return Err(Interruption::OtherDirection);
                }
                if changes.is_from_target() {
                    changes.operations.clear();
                }
                if changes.operations.len() > self.migration.operations_max {
                    while let Some(answered) = in_flight.next().await {
                        self.check(answered)?;
                    }
                    self.write_large(changes).await?;
                    continue;
                }
                let leases: Vec<i64> = leases_of(&changes.operations).collect();
                self.migration.leases.ensure(leases.iter().copied()).await?;
                let count = changes.operations.len() as u64;
                let request = self.transaction(changes);
                let target_revision = self.target_revision;
                let sent =
                    TxnOutcome { position: self.sent.clone(), target_revision, leases, count };
                let target = self.migration.target;
                let call = async move { (sent, target.try_call(request).await) };
                in_flight.push_back(call.boxed_local());
            }
            let is_idle = in_flight.is_empty() && revisions.len() == 0;
            tokio::select! {
                biased;
                Some(answered) = in_flight.next(), if !in_flight.is_empty() => {
                    self.check(answered)?;
                }
                response = next(&mut responses), if revisions.len() < WAITING_MAX => {
                    let response = response.map_err(|status| {
                        let endpoint = source.client.current_endpoint().to_owned();
                        let error = source.client.failed(&endpoint, &status);
                        if is_temporary(&error) {
                            source.note_failure(&error);
                        }
                        error
                    })?;
                    check_response(&response)?;
                    // A watch on all keys has an event for every revision, so a gap means that a
                    // compaction overtook the watch.
                    for key_value in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                        if key_value.mod_revision > received + 1 {
                            return Err(Interruption::Compacted);
                        }
                        received = key_value.mod_revision;
                    }
                    revisions.add(response.events, response.fragment);
                    settled = Instant::now() + SETTLE_TIME;
                }
                () = sleep_until(settled), if revisions.is_waiting() => revisions.finish(),
                () = sleep(check_interval), if is_idle => {
                    if self.unmerged_since.is_some() {
                        return Err(Interruption::Again);
                    }
                    let (position, revision) = self.migration.target.position().await?;
                    let written_at = position.map_or(0, |position| position.written_at);
                    if (written_at, revision) != (self.sent.written_at, self.target_revision) {
                        return Err(Interruption::Again);
                    }
                }
            }
        }
    }

    /// Returns the transaction for a change set and advances the position past it.
    fn transaction(&mut self, changes: ChangeSet) -> TxnRequest {
        let before = self.sent.clone();
        self.target_revision += 1;
        self.sent.revision = changes.revision;
        self.sent.written_at = self.target_revision;
        self.sent.expected_at = self.unmerged_since.unwrap_or(self.target_revision);
        if self.has_same_revisions && self.sent.revision != self.target_revision {
            self.has_same_revisions = false;
            self.migration.context.note("from here on, the revisions of both clusters differ");
        }
        self.sent.transaction(&before, changes.operations)
    }

    fn check(
        &self,
        (sent, response): (TxnOutcome, Result<TxnResponse, RpcError>),
    ) -> Result<(), Interruption> {
        let Migration { status, window, leases, target, .. } = self.migration;
        match response {
            Ok(response) if response.succeeded => {
                if revision_of(&response) != sent.target_revision {
                    return Err(Interruption::Again);
                }
                status.revision.set(sent.position.revision);
                status.target_revision.set(sent.target_revision);
                status.written.update(|written| written + sent.count);
                if self.unmerged_since.is_some() { Err(Interruption::Again) } else { Ok(()) }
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
            Err(error) => {
                let name = target.name();
                Err(match error.server_error() {
                    Some(ServerErrorKind::RequestTooLarge) => {
                        Interruption::Failed(CommandError::from(error).with_hint(format!(
                            "start the members of {name} with a higher --max-request-bytes"
                        )))
                    }
                    Some(ServerErrorKind::TooManyOperations) => Interruption::Failed(
                        CommandError::from(error).with_hint("choose a lower --max-txn-ops"),
                    ),
                    _ => error.into(),
                })
            }
        }
    }

    /// Applies a revision that has more operations than a transaction allows. This is usually a
    /// lease expiry or a range delete, which can be applied as a single operation here too.
    async fn write_large(&mut self, changes: ChangeSet) -> Result<(), Interruption> {
        let Migration { target, leases, status, operations_max, .. } = self.migration;
        let count = changes.operations.len() as u64;
        let revision = changes.revision;
        if let Some(lease) = self.ended_lease(&changes).await? {
            target.call(LeaseRevokeRequest { id: lease }).await?;
            leases.forget([lease]);
            self.target_revision += 1;
            self.sent.revision = revision;
            status.revision.set(revision);
            status.target_revision.set(self.target_revision);
            status.written.update(|written| written + count);
            if !self.has_same_revisions {
                let request = self.transaction(ChangeSet { revision, ..ChangeSet::default() });
                let response = target.try_call(request).await;
                let (position, target_revision) = (self.sent.clone(), self.target_revision);
                let sent = TxnOutcome { position, target_revision, leases: Vec::new(), count: 0 };
                self.check((sent, response))?;
            }
            return Ok(());
        }
        let mut operations = self.joined(changes.operations).await?;
        if operations.len() == operations_max + 1 && self.has_same_revisions {
            // There is no room for the position. If this is interrupted, the two clusters are
            // compared.
            let ids: Vec<i64> = leases_of(&operations).collect();
            leases.ensure(ids.iter().copied()).await?;
            self.target_revision += 1;
            self.sent.revision = revision;
            let response = target.try_call(self.sent.guard(operations)).await;
            let (position, target_revision) = (self.sent.clone(), self.target_revision);
            return self
                .check((TxnOutcome { position, target_revision, leases: ids, count }, response));
        }
        if operations.len() > *operations_max && self.has_same_revisions {
            let message = format!(
                "revision {revision} of the source has {} changes in one transaction",
                operations.len()
            );
            let needed = operations.len() + 1;
            return Err(Interruption::Failed(CommandError::failure(message).with_hint(format!(
                "start the members of {} with --max-txn-ops={needed}, and this command, too",
                target.name()
            ))));
        }
        while !operations.is_empty() {
            let rest = operations.split_off(operations.len().min(*operations_max));
            let ids: Vec<i64> = leases_of(&operations).collect();
            leases.ensure(ids.iter().copied()).await?;
            // The position stays at the previous revision until the last batch is written.
            let revision = if rest.is_empty() { revision } else { self.sent.revision };
            let count = operations.len() as u64;
            let part = ChangeSet { revision, operations, ..ChangeSet::default() };
            let request = self.transaction(part);
            let (position, target_revision) = (self.sent.clone(), self.target_revision);
            let response = target.try_call(request).await;
            self.check((TxnOutcome { position, target_revision, leases: ids, count }, response))?;
            operations = rest;
        }
        Ok(())
    }

    /// Returns the target lease whose keys are exactly the deleted keys.
    async fn ended_lease(&self, changes: &ChangeSet) -> Result<Option<i64>, Interruption> {
        let target = self.migration.target;
        let is_deletion =
            |it: &RequestOp| matches!(it.request, Some(Request::RequestDeleteRange(_)));
        if !changes.operations.iter().all(is_deletion) {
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

    /// Coalesces deletes of adjacent keys into ranges that contain no other target keys.
    async fn joined(&self, operations: Vec<RequestOp>) -> Result<Vec<RequestOp>, Interruption> {
        let (mut deletions, mut joined): (Vec<_>, Vec<_>) = operations
            .into_iter()
            .partition(|it| matches!(it.request, Some(Request::RequestDeleteRange(_))));
        deletions.sort_by(|a, b| key_of(a).cmp(key_of(b)));
        let mut parts = vec![&deletions[..]];
        while let Some(part) = parts.pop() {
            let (Some(first), Some(last)) = (part.first(), part.last()) else { continue };
            let key = Bytes::copy_from_slice(key_of(first));
            let range_end = Bytes::from([key_of(last), &[0]].concat());
            let (from, to) = (key.clone(), range_end.clone());
            let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
            let is_whole = part.len() == 1
                || self.migration.target.call(request).await?.count == part.len() as i64;
            if is_whole {
                joined.push(delete_range(from, to));
            } else {
                let (low, high) = part.split_at(part.len() / 2);
                parts.extend([high, low]);
            }
        }
        Ok(joined)
    }
}

async fn next(responses: &mut Streaming<WatchResponse>) -> Result<WatchResponse, tonic::Status> {
    match responses.message().await? {
        Some(response) => Ok(response),
        None => Err(tonic::Status::unavailable("closed by the server")),
    }
}

fn check_response(response: &WatchResponse) -> Result<(), Interruption> {
    if response.compact_revision != 0 {
        return Err(Interruption::Compacted);
    }
    if response.canceled {
        let reason = &response.cancel_reason;
        let server_error = ServerErrorKind::parse(reason);
        if server_error == Some(ServerErrorKind::Compacted) {
            return Err(Interruption::Compacted);
        }
        if server_error == Some(ServerErrorKind::PermissionDenied) {
            return Err(Interruption::Failed(
                CommandError::failure("the user may not read all keys of the source")
                    .with_hint("--from-user=root names the user who may"),
            ));
        }
        return Err(Interruption::Again);
    }
    Ok(())
}
