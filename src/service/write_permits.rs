//! Limits the memory of writes. Each waits for a permit before its body is received, and for
//! another before it is proposed. The queues are bounded by the memory that the writes in them
//! take.

use std::{
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{
    ApiContext,
    activity::connection::{TrackedConnection, WaitingBody},
    budget::{Budget, BudgetClient, BudgetPermit, Holder, attach},
    error::RequestError,
    memory::has_too_many_versions,
    quota,
};
use crate::{
    actors::mailbox::MailboxPermit,
    freshness::RequestKind,
    published::memory::{COPIES_PER_WRITE, COVERED_WRITE_BYTES, WritePolicy},
    types::ConnectionId,
};

/// The limit on the number of writes is enough for those up to this size.
const UNCOUNTED_BYTES: usize = 1 << 10;
/// A body up to this size needs no permit, because it fits in its connection's buffer.
pub const BUFFERED_BODY_BYTES: usize = 8 << 10;
/// Writes up to this size do not wait for larger ones.
pub const SMALL_WRITE_BYTES: usize = 32 << 10;
/// The memory of a waiting request besides its body: its stream, task and headers.
const REQUEST_BYTES: usize = 4 << 10;
/// The longest time for which a body that is still arriving is counted.
const RECEIVE_TIME_MAX: Duration = Duration::from_secs(30);
/// The longest time for which a complete body is counted. That of a watch or a lock stays in use.
const HOLD_TIME_MAX: Duration = Duration::from_secs(5);
/// A body is slow if less than `PROGRESS_BYTES` arrive in `PROGRESS_INTERVAL`.
const PROGRESS_BYTES: usize = 128 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// The value of [`BodyPermit::received`] for a complete body.
const COMPLETE: usize = usize::MAX;

/// The right to receive and hold a request body. It ends when it is dropped, or if the sender is slow
/// and has sent little.
#[derive(Debug)]
pub struct BodyPermit {
    /// The bytes so far.
    received: Arc<AtomicUsize>,
    guard: oneshot::Sender<()>,
}

impl BodyPermit {
    /// Records that the body has grown to `len` bytes. Returns `false` if that needs a new permit.
    pub fn grow_to(&self, len: usize) -> bool {
        self.received.store(len, Relaxed);
        len <= SMALL_WRITE_BYTES || !self.guard.is_closed()
    }

    /// Makes the permit last as long as the complete body.
    pub fn attach_to(self, body: Bytes) -> Bytes {
        self.received.store(COMPLETE, Relaxed);
        attach(body, self)
    }
}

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
    /// Waits until `connection` may receive a body of `bytes`. Its user is not known yet, and
    /// many clients can share an address, so connections are served round-robin.
    pub(crate) async fn body_permit(
        &self,
        connection: &Rc<TrackedConnection>,
        bytes: usize,
    ) -> Result<BodyPermit, RequestError> {
        let is_small = bytes <= SMALL_WRITE_BYTES;
        let budget = if is_small { &self.limits.small_bodies } else { &self.limits.large_bodies };
        let permit = if let Some(permit) = budget.try_enter(connection.id, bytes) {
            permit
        } else {
            let waiting = WaitingBody::new(connection, bytes);
            // Without unread data, the limit on connections bounds the queue.
            let queued_bytes = waiting.unread_bytes().map_or(0, |unread| unread + REQUEST_BYTES);
            self.enter(budget, connection.id.into(), bytes, queued_bytes).await?
        };
        let (received, (guard, dropped)) = (Arc::default(), oneshot::channel());
        let slow_bodies = Arc::clone(&self.limits.slow_bodies);
        let count_as_slow = move || slow_bodies.try_acquire_bytes(bytes).ok();
        actix::spawn(hold_body(permit, count_as_slow, Arc::clone(&received), dropped));
        Ok(BodyPermit { received, guard })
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
            let budget = &self.limits.proposals;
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
            permit = budget.enter_holding(holder, bytes, queued_bytes) => {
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

/// Accounts for a body until it is dropped. A slow one passes its permit on if it is still small,
/// or if there is room for it among the slow bodies.
async fn hold_body(
    mut permit: BudgetPermit,
    count_as_slow: impl Fn() -> Option<MailboxPermit>,
    received: Arc<AtomicUsize>,
    mut dropped: oneshot::Receiver<()>,
) {
    let (end, mut before, mut slow) = (Instant::now() + RECEIVE_TIME_MAX, 0, None);
    while Instant::now() < end && timeout(PROGRESS_INTERVAL, &mut dropped).await.is_err() {
        match received.load(Relaxed) {
            COMPLETE => {
                _ = timeout(HOLD_TIME_MAX, dropped).await;
                return;
            }
            ..=SMALL_WRITE_BYTES => return,
            len if len < before + PROGRESS_BYTES && slow.is_none() => {
                // More bodies from the same connection would only make all of them slower.
                slow = count_as_slow().inspect(|_| permit.yield_to_others());
                before = len;
            }
            len => before = len,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::mailbox::MailboxLimiter;

    #[actix::test]
    async fn a_slow_body_keeps_its_permit_unless_it_is_small_or_counted_elsewhere() {
        let budget = Budget::new(MailboxLimiter::new("test", 1), None);
        budget.set_limits(usize::MAX, usize::MAX);
        for (len, has_room, permits, slow) in
            [(100, true, 0, 0), (50_000, true, 0, 1), (50_000, false, 1, 0), (COMPLETE, true, 1, 0)]
        {
            let pool = MailboxLimiter::new("test", 1);
            let permit = budget.try_enter(ConnectionId::MEMBER, 1).unwrap();
            let (received, (guard, dropped)) = (Arc::new(len.into()), oneshot::channel());
            let count_as_slow = || has_room.then(|| pool.force_acquire());
            let mut held =
                Box::pin(hold_body(permit, count_as_slow, Arc::clone(&received), dropped));
            _ = timeout(3 * PROGRESS_INTERVAL, &mut held).await;
            assert_eq!((budget.bytes(), pool.depth()), (permits, slow), "{len} {has_room}");
            assert_eq!(BodyPermit { received, guard }.grow_to(60_000), permits + slow == 1);
        }
    }
}
