//! Makes requests wait for their budgets. A write waits before its body is received, before many
//! operations are decoded, and before it is proposed. See docs/internals/admission.md.

use std::{
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::time::{Instant, timeout};

use super::{
    ApiContext,
    error::RequestError,
    limits::{RequestClass, copies::CopyPermit},
    load::{
        clients::Counter,
        connection::{TrackedConnection, WaitingBody},
        trace::{self, Stage},
    },
    memory::has_too_many_versions,
    quota::{self, WriteCost},
};
use crate::{
    freshness::RequestKind,
    memory::{
        BodyPermit, Budget, BudgetClient, BudgetPermit, COPIES_PER_WRITE, COVERED_WRITE_BYTES,
        Holder, SMALL_WRITE_BYTES, WritePolicy,
    },
    types::ConnectionId,
};

/// The limit on the number of writes is enough for those up to this size.
const UNCOUNTED_BYTES: usize = 1 << 10;
/// The memory of a waiting request besides its body: its stream, task and headers.
const REQUEST_BYTES: usize = 4 << 10;
/// The memory of an operation from its decoding to its response, besides its key and value.
const OPERATION_BYTES: usize = 384;
/// The limits on the number of requests are enough for those with up to this many operations.
const UNCOUNTED_OPERATIONS: usize = 32;
/// A write is not charged for this many, so that a lock or a conditional put costs no more than a put.
const FREE_OPERATIONS: usize = 8;
/// The reserve of every member has room to apply this many, which exceeds the default batch.
const COVERED_OPERATIONS: usize = 1 << 15;

/// The right of a write to be in flight.
#[derive(Debug)]
pub(crate) struct WritePermit<'a> {
    _proposal: Option<BudgetPermit>,
    _copies: Option<CopyPermit<'a>>,
}

/// Why a write was not admitted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error("the write exceeds the quota or the capacity")]
    NoSpace,
    #[error(
        "the operations of the write, or the stored values that it copies, exceed the capacity"
    )]
    CopiesTooMuch,
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl ApiContext {
    /// Waits for a thread and about `bytes` of memory.
    pub async fn large_read_permit(
        &self,
        holder: Holder,
        bytes: usize,
    ) -> Result<BudgetPermit, RequestError> {
        trace::mark(Counter::QueuedReads);
        wait(&self.budgets.large_reads, holder, bytes, 0).await
    }

    /// Waits until `connection` may receive a body of `bytes`. Its user is not known yet, and
    /// many clients can share an address, so connections are served round-robin.
    pub(crate) async fn body_permit(
        &self,
        connection: &Rc<TrackedConnection>,
        bytes: usize,
    ) -> Result<BodyPermit, RequestError> {
        let is_small = bytes <= SMALL_WRITE_BYTES;
        let budget = if is_small { &self.budgets.small_bodies } else { &self.budgets.large_bodies };
        let permit = if let Some(permit) = budget.try_enter(connection.id, bytes) {
            permit
        } else {
            let waiting = WaitingBody::new(connection, bytes);
            // Without unread data, the limit on connections bounds the queue.
            let queued_bytes = waiting.unread_bytes().map_or(0, |unread| unread + REQUEST_BYTES);
            self.enter(budget, connection.id.into(), bytes, queued_bytes).await?
        };
        Ok(BodyPermit::new(permit))
    }

    /// Waits until a request of `len` bytes may be decoded into this many operations. The result must
    /// last until the response is encoded.
    pub(crate) async fn operations_permit(
        &self,
        (client, connection): (impl FnOnce() -> BudgetClient, ConnectionId),
        operations: usize,
        len: usize,
    ) -> Result<Option<BudgetPermit>, RequestError> {
        if operations <= UNCOUNTED_OPERATIONS {
            return Ok(None);
        }
        let bytes = operations.saturating_mul(OPERATION_BYTES);
        // Boxed, so that it does not enlarge the future of every request.
        Box::pin(async move {
            let holder = holder_for(bytes, client, connection);
            let permit = self.permit_in_time(&self.budgets.operations, holder, bytes, len).await?;
            // A permit can exceed its account, and converting the operations copies them.
            self.reserve_memory(2 * bytes as u64).await.map(|()| Some(permit))
        })
        .await
    }

    /// Waits until a write fits in the quota and in memory. The result must last until the write has
    /// been applied.
    pub(crate) async fn admit_write(
        &self,
        (client, connection): (impl FnOnce() -> BudgetClient, ConnectionId),
        class: RequestClass,
        mut cost: WriteCost<'_>,
    ) -> Result<WritePermit<'_>, AdmissionError> {
        let (mut copies, mut proposal) = (None, None);
        if !cost.copied_keys.is_empty() {
            copies = Some(self.copy_permit(class, &mut cost).await?);
        }
        let (space, copied_bytes) = (cost.space, cost.copied_bytes);
        let operation_bytes =
            cost.other_operations.saturating_sub(FREE_OPERATIONS) * OPERATION_BYTES;
        let own_bytes = cost.bytes + operation_bytes;
        if own_bytes + copied_bytes > UNCOUNTED_BYTES {
            let (budget, bytes) = (&self.budgets.proposals, own_bytes + copied_bytes);
            let holder = holder_for(bytes, client, connection);
            proposal = Some(self.permit_in_time(budget, holder, bytes, own_bytes).await?);
        }
        self.throttle(space + copied_bytes as u64).await?;
        if space > 0 && !quota::has_room(self, space).await {
            return Err(AdmissionError::NoSpace);
        }
        let uncovered = cost.other_operations.saturating_sub(COVERED_OPERATIONS) * OPERATION_BYTES;
        if !quota::has_memory_for_copies(self, copied_bytes + uncovered).await {
            return Err(AdmissionError::CopiesTooMuch);
        }
        self.reserve_memory(cost.bytes as u64 * COPIES_PER_WRITE + operation_bytes as u64).await?;
        Ok(WritePermit { _proposal: proposal, _copies: copies })
    }

    /// Waits until few other writes copy the same values.
    async fn copy_permit(
        &self,
        class: RequestClass,
        cost: &mut WriteCost<'_>,
    ) -> Result<CopyPermit<'_>, RequestError> {
        let mut permit = self.limits.copies.register(&cost.copied_keys);
        if !permit.try_acquire() {
            let _waiting = self.limits.acquire_scoped(class)?;
            let _stage = Stage::Queue.start();
            Box::pin(self.in_time(permit.acquire().map(Ok))).await?;
            cost.update_copied_bytes(&self.published.state.load());
        }
        Ok(permit)
    }

    /// Waits for a permit of `bytes` until the request timeout. The request holds `held_bytes` meanwhile.
    async fn permit_in_time(
        &self,
        budget: &Arc<Budget>,
        holder: Holder,
        bytes: usize,
        held_bytes: usize,
    ) -> Result<BudgetPermit, RequestError> {
        if let Some(permit) = budget.try_enter(holder.clone(), bytes) {
            return Ok(permit);
        }
        // Boxed, so that it does not enlarge the future of every write.
        Box::pin(self.in_time(self.enter(budget, holder, bytes, held_bytes + REQUEST_BYTES))).await
    }

    /// Rejects a write if `wait` outlasts the request timeout.
    async fn in_time<T>(
        &self,
        wait: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        match timeout(self.settings.request_timeout, wait).await {
            Ok(result) => result,
            Err(_) if self.published.raft.leader().is_none() => Err(RequestError::NoLeader),
            Err(_) => Err(self.reject_write()),
        }
    }

    /// Delays a write while memory is short, or there are too many versions or too much history. The
    /// delay grows with the size, so that heartbeats and locks keep working.
    async fn throttle(&self, bytes: u64) -> Result<(), RequestError> {
        const MICROS_PER_BYTE: u64 = 20;
        let (policy, mut end) = (|| self.published.memory.policy(), None);
        let (mut queue_slot, mut is_queue_full) = (None, false);
        let may_pass = || {
            let (state, writes) = (self.published.state.load(), policy().writes);
            let is_short = writes > WritePolicy::Accept
                || has_too_many_versions(self)
                || self.quota.history_outgrows_memory(&state);
            if bytes == 0 || state.is_full() || !is_short {
                return true;
            }
            // A write can be held for seconds, while its client sends more.
            if writes == WritePolicy::Hold && queue_slot.is_none() {
                queue_slot = self.published.memory.try_queue(REQUEST_BYTES);
                is_queue_full = queue_slot.is_none();
            }
            let (now, delay) = (Instant::now(), Duration::from_micros(bytes * MICROS_PER_BYTE));
            is_queue_full || (now >= *end.get_or_insert(now + delay) && writes != WritePolicy::Hold)
        };
        // Exhaustion is left to the check of the capacity, which raises the alarm.
        let has_passed = self.wait_for_memory(may_pass).await
            || !policy().is_near_limit
            || policy().writes == WritePolicy::Reject;
        if has_passed && !is_queue_full { Ok(()) } else { Err(self.reject_write()) }
    }

    /// Returns whether `is_ready` within half of the request timeout.
    async fn wait_for_memory(&self, mut is_ready: impl FnMut() -> bool) -> bool {
        let (memory, limit) = (&self.published.memory, self.settings.request_timeout / 2);
        is_ready() || Box::pin(timeout(limit, memory.wait_until(is_ready))).await.is_ok()
    }

    /// Waits until the process has room to receive and decode a body of the declared length `len`.
    pub async fn reserve_body(&self, len: usize) -> Result<(), RequestError> {
        const COPIES: u64 = 3;
        let len = len as u64;
        self.reserve_memory(if len > COVERED_WRITE_BYTES { len * COPIES } else { 0 }).await
    }

    async fn reserve_memory(&self, bytes: u64) -> Result<(), RequestError> {
        let fits = self.wait_for_memory(|| self.published.memory.try_reserve(bytes)).await;
        if fits { Ok(()) } else { Err(self.reject_write()) }
    }

    /// Waits for a permit, unless the leader is lost. Clients must then be able to try another
    /// member.
    async fn enter(
        &self,
        budget: &Arc<Budget>,
        holder: Holder,
        bytes: usize,
        queued_bytes: usize,
    ) -> Result<BudgetPermit, RequestError> {
        tokio::select! {
            biased;
            permit = wait(budget, holder, bytes, queued_bytes) => {
                permit.map_err(|_| self.reject_write())
            }
            () = self.gives_up(RequestKind::FailFast) => Err(RequestError::NoLeader),
        }
    }

    fn reject_write(&self) -> RequestError {
        self.limits.large_writes_rejected.fetch_add(1, Relaxed);
        RequestError::LimitExceeded
    }
}

/// Returns the queue for a request of `bytes`. A small one does not wait behind its client's large ones.
fn holder_for(
    bytes: usize,
    client: impl FnOnce() -> BudgetClient,
    connection: ConnectionId,
) -> Holder {
    if bytes <= SMALL_WRITE_BYTES { connection.into() } else { client().on(connection) }
}

/// Waits for a permit, unless the client leaves.
async fn wait(
    budget: &Arc<Budget>,
    holder: Holder,
    bytes: usize,
    queued_bytes: usize,
) -> Result<BudgetPermit, RequestError> {
    let _stage = Stage::Queue.start();
    tokio::select! {
        biased;
        permit = budget.wait(holder, bytes, queued_bytes) => Ok(permit?),
        () = trace::abandoned() => Err(RequestError::LimitExceeded),
    }
}
