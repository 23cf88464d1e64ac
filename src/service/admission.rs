//! Makes requests wait for their budgets. A write waits before its body is received, and again before
//! it is proposed. See docs/internals/admission.md.

use std::{
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, timeout};

use super::{
    ApiContext,
    error::RequestError,
    load::{
        clients::Counter,
        connection::{TrackedConnection, WaitingBody},
        trace::{self, Stage},
    },
    memory::has_too_many_versions,
    quota,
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

/// Why a write was not admitted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error("the write exceeds the quota or the capacity")]
    NoSpace,
    #[error("the stored values that the write copies exceed the capacity")]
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

    /// Waits until a write fits in the quota and in memory. `cost` is its size if it needs space, and it
    /// copies `copied_bytes` of stored values. The result must last until the write has been applied.
    pub(crate) async fn admit_write(
        &self,
        (client, connection): (impl FnOnce() -> BudgetClient, ConnectionId),
        cost: Option<u64>,
        copied_bytes: usize,
    ) -> Result<Option<BudgetPermit>, AdmissionError> {
        let bytes = cost.unwrap_or(0);
        let permit = self.write_permit((client, connection), bytes, copied_bytes).await?;
        self.throttle(bytes + copied_bytes as u64).await?;
        if cost.is_some() && !quota::has_room(self, bytes).await {
            return Err(AdmissionError::NoSpace);
        }
        if !quota::has_memory_for_copies(self, copied_bytes).await {
            return Err(AdmissionError::CopiesTooMuch);
        }
        self.reserve_memory(bytes * COPIES_PER_WRITE).await?;
        Ok(permit)
    }

    async fn write_permit(
        &self,
        (client, connection): (impl FnOnce() -> BudgetClient, ConnectionId),
        own_bytes: u64,
        copied_bytes: usize,
    ) -> Result<Option<BudgetPermit>, RequestError> {
        let (bytes, mut permit) = (own_bytes as usize + copied_bytes, None);
        if bytes > UNCOUNTED_BYTES {
            let budget = &self.budgets.proposals;
            // A small write does not queue behind its client's large ones.
            let holder: Holder = if bytes <= SMALL_WRITE_BYTES {
                connection.into()
            } else {
                client().on(connection)
            };
            permit = budget.try_enter(holder.clone(), bytes);
            if permit.is_none() {
                let entered = self.enter(budget, holder, bytes, own_bytes as usize + REQUEST_BYTES);
                // Boxed, so that it does not enlarge the future of every write.
                permit = match Box::pin(timeout(self.settings.request_timeout, entered)).await {
                    Ok(permit) => Some(permit?),
                    Err(_) if self.published.raft.leader().is_none() => {
                        return Err(RequestError::NoLeader);
                    }
                    Err(_) => return Err(self.reject_write()),
                };
            }
        }
        Ok(permit)
    }

    /// Delays a write while memory is short, or there are too many versions or too much history. The
    /// delay grows with the size, so that heartbeats and locks keep working.
    async fn throttle(&self, bytes: u64) -> Result<(), RequestError> {
        const MICROS_PER_BYTE: u64 = 20;
        let (policy, mut end) = (|| self.published.memory.policy(), None);
        let may_pass = || {
            let (state, writes) = (self.published.state.load(), policy().writes);
            let is_short = writes > WritePolicy::Accept
                || has_too_many_versions(self)
                || self.quota.history_outgrows_memory(&state);
            if bytes == 0 || state.is_full() || !is_short {
                return true;
            }
            let (now, delay) = (Instant::now(), Duration::from_micros(bytes * MICROS_PER_BYTE));
            now >= *end.get_or_insert(now + delay) && writes != WritePolicy::Hold
        };
        // Exhaustion is left to the check of the capacity, which raises the alarm.
        let has_passed = self.wait_for_memory(may_pass).await
            || !policy().is_near_limit
            || policy().writes == WritePolicy::Reject;
        if has_passed { Ok(()) } else { Err(self.reject_write()) }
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
