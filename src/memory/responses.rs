//! Limits the memory of responses that clients have not read yet.
//!
//! A response waits for room before it is encoded, and then counts for its connection until its last
//! byte is sent. One connection that does not read therefore delays only its own responses.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use bytes::Bytes;

use super::{
    budget::{Budget, BudgetPermit, attach},
    pool::{Account, Pool},
};
use crate::types::ConnectionId;

/// Responses up to this size are not counted, because each stream has at most one.
pub const SHORT_BYTES: usize = 4096;
/// Longer responses are encoded in parts of about this size.
const PART_BYTES: usize = 1 << 20;

/// The budget for one kind of response.
#[derive(Debug, Default)]
pub struct ResponseBudget {
    budget: Arc<Budget>,
    /// The shared buffers, by their length and the checksum of their start.
    shared: Mutex<BTreeMap<(usize, u32), Weak<SharedBuffer>>>,
}

type SharedBuffer = (Bytes, BudgetPermit);

impl ResponseBudget {
    /// Creates a budget whose queue is never full, because the response to a write cannot be rejected.
    pub(super) fn new(account: (Arc<Pool>, Account)) -> ResponseBudget {
        ResponseBudget { budget: Budget::new(Some(account), None), shared: <_>::default() }
    }

    pub(super) fn set_limit(&self, bytes: usize) {
        self.budget.set_limits(usize::MAX, bytes.max(1));
    }

    /// Returns the memory of the responses that are not sent yet.
    pub fn bytes(&self) -> usize {
        self.budget.bytes()
    }

    /// Returns whether responses are waiting.
    pub(super) fn is_short(&self) -> bool {
        self.budget.has_waiting()
    }

    /// Returns whether `connection` may encode a response of `len` bytes.
    pub fn has_room(&self, connection: ConnectionId, len: usize) -> bool {
        len <= SHORT_BYTES || self.budget.has_room(connection, len.min(PART_BYTES))
    }

    /// Waits until `connection` may encode a response of `len` bytes.
    pub async fn wait_for_room(&self, connection: ConnectionId, len: usize) {
        if !self.has_room(connection, len) {
            // Rare; boxing keeps the futures of reads small.
            _ = Box::pin(self.budget.wait(connection, len.min(PART_BYTES), 0)).await;
        }
    }

    /// Counts `bytes` for `connection` until the result is dropped.
    pub fn hold(&self, connection: ConnectionId, bytes: usize) -> BudgetPermit {
        self.budget.hold(connection, bytes)
    }

    /// Counts a response until its last byte is sent.
    pub fn track(&self, connection: ConnectionId, response: Bytes) -> Bytes {
        if response.len() <= SHORT_BYTES {
            return response;
        }
        let permit = self.hold(connection, response.len());
        attach(response, permit)
    }

    /// Like [`Self::track`], for an event that many clients may receive. Equal buffers are stored and
    /// counted once, so that watchers that do not read cannot delay the others.
    pub fn track_shared(&self, connection: ConnectionId, buffer: Bytes) -> Bytes {
        if buffer.len() <= SHORT_BYTES {
            return buffer;
        }
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if shared.len().is_power_of_two() {
            shared.retain(|_, permit| permit.strong_count() > 0);
        }
        let known = shared.entry((buffer.len(), crc32c::crc32c(&buffer[..256]))).or_default();
        let equal = known.upgrade().filter(|it| it.0.as_ptr() == buffer.as_ptr() || it.0 == buffer);
        let tracked = equal
            .unwrap_or_else(|| Arc::new((buffer.clone(), self.hold(connection, buffer.len()))));
        *known = Arc::downgrade(&tracked);
        attach(tracked.0.clone(), tracked)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[actix::test]
    async fn a_long_response_is_counted_until_its_last_byte_is_sent() {
        let budget = ResponseBudget::default();
        budget.set_limit(400_000);
        let mut first = budget.track(ConnectionId::MEMBER, Bytes::from(vec![7; 200_000]));
        let mut waiting =
            [(); 2].map(|()| Box::pin(budget.wait_for_room(ConnectionId::MEMBER, 100_000)));
        assert!(waiting.iter_mut().all(|wait| wait.now_or_never().is_none()));
        assert!(budget.wait_for_room(ConnectionId::MEMBER, SHORT_BYTES).now_or_never().is_some());
        let piece = first.split_to(1000);
        drop(first);
        assert_eq!((budget.bytes(), budget.is_short()), (200_000, true));
        drop(piece);
        assert!(waiting.into_iter().all(|wait| wait.now_or_never().is_some()));
        assert_eq!((budget.bytes(), budget.is_short()), (0, false));
    }

    #[test]
    fn a_shared_buffer_counts_once() {
        let (budget, buffer) = (ResponseBudget::default(), Bytes::from(vec![0; 10_000]));
        let [first, second] = [buffer.to_vec().into(), buffer.clone()]
            .map(|it| budget.track_shared(ConnectionId::MEMBER, it));
        let other = budget.track_shared(ConnectionId::MEMBER, [&buffer[1..], &[1]].concat().into());
        assert_eq!(budget.bytes(), 20_000);
        drop((first, other));
        assert_eq!(budget.bytes(), 10_000);
        drop(second);
        assert_eq!(budget.bytes(), 0);
    }
}
