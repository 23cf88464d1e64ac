//! Limits the memory of writes. Each waits for a turn before its body is received, and for another
//! before it is proposed. Small and large ones have separate queues, which are bounded by the memory
//! that the writes in them take.

use std::{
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
    activity::{connection::WaitingBody, trace},
    budget::{Budget, BudgetClient, Turn, attach},
    error::RequestError,
    limits::WriteBudgets,
    memory::throttle,
};

/// The limit on the number of writes is enough for those up to this size.
const UNCOUNTED_BYTES: usize = 1 << 10;
/// A body up to this size needs no turn, because it fits in its connection's buffer.
pub const BUFFERED_BODY_BYTES: usize = 8 << 10;
/// Writes up to this size do not wait for larger ones.
pub const SMALL_WRITE_BYTES: usize = 32 << 10;
/// The memory of a waiting request besides its body: its stream, task and headers.
const REQUEST_BYTES: usize = 4 << 10;
/// The longest turn of a request's body.
const BODY_TURN_MAX: Duration = Duration::from_secs(5);
/// A body loses its turn if less than [`SMALL_WRITE_BYTES`] arrive in this time, twice in a row. Once
/// could be due to this member being busy.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The right to receive and hold a request body. It ends when it is dropped, and earlier if the
/// sender is slow, so that others are not held up.
#[derive(Debug)]
pub struct BodyTurn {
    /// The bytes so far, or `usize::MAX` once the body is complete.
    received: Arc<AtomicUsize>,
    _guard: oneshot::Sender<()>,
}

impl BodyTurn {
    pub fn count_received(&self, bytes: usize) {
        self.received.fetch_add(bytes, Relaxed);
    }

    /// Makes the turn last as long as the complete body.
    pub fn attach_to(self, body: Bytes) -> Bytes {
        self.received.store(usize::MAX, Relaxed);
        attach(body, self)
    }
}

impl ApiContext {
    /// Waits until the current request may receive a body of `bytes`. Its user is not known yet, and
    /// many clients can share an address, so connections take turns.
    pub async fn body_turn(&self, bytes: usize) -> Result<BodyTurn, RequestError> {
        let budget = &self.write_budgets(bytes).bodies;
        let turn = if let Some(turn) = budget.try_enter(BudgetClient::connection(), bytes) {
            turn
        } else {
            let waiting = trace::with(|figures| WaitingBody::new(&figures.connection, bytes));
            let unread = waiting.as_ref().and_then(WaitingBody::unread_bytes);
            // Without unread data, the limit on connections bounds the queue.
            let queued_bytes = unread.map_or(0, |unread| unread + REQUEST_BYTES);
            self.enter(budget, BudgetClient::connection(), bytes, queued_bytes).await?
        };
        let (received, (guard, dropped)) = (Arc::default(), oneshot::channel());
        actix::spawn(hold_while_progressing(turn, Arc::clone(&received), dropped));
        Ok(BodyTurn { received, _guard: guard })
    }

    /// Reserves the memory for a write that brings `own_bytes`, and copies `copied_bytes` of stored
    /// values. The result must last until the write has been applied.
    pub async fn write_turn(
        &self,
        client: impl FnOnce() -> BudgetClient,
        own_bytes: u64,
        copied_bytes: usize,
    ) -> Result<Option<Turn>, RequestError> {
        let (bytes, mut turn) = (own_bytes as usize + copied_bytes, None);
        if bytes > UNCOUNTED_BYTES {
            let budget = &self.write_budgets(bytes).proposals;
            let client =
                if bytes <= SMALL_WRITE_BYTES { BudgetClient::connection() } else { client() };
            turn = budget.try_enter(client.clone(), bytes);
            if turn.is_none() {
                let entered = self.enter(budget, client, bytes, own_bytes as usize + REQUEST_BYTES);
                // Boxed, so that it does not enlarge the future of every write.
                turn = match Box::pin(timeout(self.settings.request_timeout, entered)).await {
                    Ok(turn) => Some(turn?),
                    Err(_) if self.has_no_leader() => return Err(RequestError::NoLeader),
                    Err(_) => return Err(self.reject_write()),
                };
            }
        }
        throttle(self, bytes as u64).await;
        Ok(turn)
    }

    fn write_budgets(&self, bytes: usize) -> &WriteBudgets {
        if bytes <= SMALL_WRITE_BYTES {
            &self.limits.small_writes
        } else {
            &self.limits.large_writes
        }
    }

    /// Waits for a turn, unless the leader is lost. Clients must then be able to try another member.
    async fn enter(
        &self,
        budget: &Arc<Budget>,
        client: BudgetClient,
        bytes: usize,
        queued_bytes: usize,
    ) -> Result<Turn, RequestError> {
        tokio::select! {
            biased;
            turn = budget.enter_holding(client, bytes, queued_bytes) => {
                turn.map_err(|_| self.reject_write())
            }
            () = self.leader_lost() => Err(RequestError::NoLeader),
        }
    }

    fn reject_write(&self) -> RequestError {
        self.limits.large_writes_rejected.fetch_add(1, Relaxed);
        RequestError::LimitExceeded
    }
}

async fn hold_while_progressing(
    _turn: Turn,
    received: Arc<AtomicUsize>,
    mut dropped: oneshot::Receiver<()>,
) {
    let (end, mut before, mut stalls) = (Instant::now() + BODY_TURN_MAX, 0, 0);
    while stalls < 2
        && Instant::now() < end
        && timeout(PROGRESS_INTERVAL, &mut dropped).await.is_err()
    {
        let now = received.load(Relaxed);
        let has_stalled = now != usize::MAX && now - before < SMALL_WRITE_BYTES;
        (before, stalls) = (now, if has_stalled { stalls + 1 } else { 0 });
    }
}
