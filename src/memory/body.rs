//! Counts the body of a request while it arrives and while it is in use.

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

use super::budget::{BudgetPermit, attach};

/// A body up to this size needs no permit, because it fits in its connection's buffer.
pub const BUFFERED_BODY_BYTES: usize = 8 << 10;
/// Writes up to this size do not wait for larger ones.
pub const SMALL_WRITE_BYTES: usize = 32 << 10;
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
    pub fn new(permit: BudgetPermit) -> BodyPermit {
        let (received, (guard, dropped)) = (Arc::default(), oneshot::channel());
        tokio::task::spawn_local(hold_body(permit, Arc::clone(&received), dropped));
        BodyPermit { received, guard }
    }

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

/// Accounts for a body until it is dropped. A slow one lets others in.
async fn hold_body(
    mut permit: BudgetPermit,
    received: Arc<AtomicUsize>,
    mut dropped: oneshot::Receiver<()>,
) {
    let (end, mut before) = (Instant::now() + RECEIVE_TIME_MAX, 0);
    while Instant::now() < end && timeout(PROGRESS_INTERVAL, &mut dropped).await.is_err() {
        let len = received.load(Relaxed);
        match len {
            COMPLETE => {
                _ = timeout(HOLD_TIME_MAX, dropped).await;
                return;
            }
            ..=SMALL_WRITE_BYTES => return,
            // More bodies from the same connection would only make all of them slower.
            _ if len < before + PROGRESS_BYTES => permit.yield_to_others(),
            _ => {}
        }
        before = len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{memory::budget::Budget, types::ConnectionId};

    #[actix::test]
    async fn a_slow_body_yields_and_loses_its_permit_if_it_is_small() {
        let budget = Budget::new(None, None);
        budget.set_limits(usize::MAX, usize::MAX);
        for (len, counted, is_kept) in [(100, 0, false), (50_000, 0, true), (COMPLETE, 1, true)] {
            let permit = budget.try_enter(ConnectionId::MEMBER, 1).unwrap();
            let (received, (guard, dropped)) = (Arc::new(len.into()), oneshot::channel());
            let mut held = Box::pin(hold_body(permit, Arc::clone(&received), dropped));
            _ = timeout(3 * PROGRESS_INTERVAL, &mut held).await;
            assert_eq!(budget.bytes(), counted, "{len}");
            assert_eq!(BodyPermit { received, guard }.grow_to(60_000), is_kept);
        }
    }
}
