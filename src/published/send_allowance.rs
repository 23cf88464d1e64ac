//! Limits the bytes that client connections send between two measurements, and leave unsent.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Semaphore;

/// The kernel charges a socket at least one page, and a portion is no smaller.
pub(super) const PAGE_BYTES: usize = 4 << 10;
/// The least allowance of each queue, so that a full member still responds.
const ALLOWANCE_BYTES_MIN: usize = 64 << 10;
/// The total length of the long responses that may begin in one round of the queue. That keeps about
/// 500 of them in progress, because each sends at least a page per round.
const BEGINNING_BYTES_MAX: usize = 2 << 20;
/// The lengths that separate classes of responses, so that none waits for a herd of much longer ones.
const CLASS_BYTES: [usize; 2] = [64 << 10, 256 << 10];
/// More free memory than this makes no difference.
const FREE_BYTES_MAX: usize = Semaphore::MAX_PERMITS;

/// See the module documentation.
#[derive(Debug)]
pub struct SendAllowance {
    /// The number of client connections.
    pub connections: AtomicUsize,
    /// Those of them that use HTTP/2.
    pub http2_connections: AtomicUsize,
    free_bytes: AtomicUsize,
    /// The queues of short and of long writes, so that lease renewals do not wait for large values.
    /// Each also counts its unused bytes, including those of tasks that have been woken.
    queues: [(Semaphore, AtomicUsize); 2],
    /// What remains of `BEGINNING_BYTES_MAX` for each class.
    beginning: [Semaphore; CLASS_BYTES.len() + 1],
}

impl Default for SendAllowance {
    fn default() -> SendAllowance {
        let queues = [(); 2].map(|()| (Semaphore::new(FREE_BYTES_MAX), FREE_BYTES_MAX.into()));
        let beginning = std::array::from_fn(|_| Semaphore::new(BEGINNING_BYTES_MAX));
        SendAllowance {
            connections: 0.into(),
            http2_connections: 0.into(),
            free_bytes: FREE_BYTES_MAX.into(),
            queues,
            beginning,
        }
    }
}

impl SendAllowance {
    /// Gives each queue a quarter of the free memory.
    pub(super) fn renew(&self, free_bytes: u64) {
        let free_bytes = free_bytes.min(FREE_BYTES_MAX as u64) as usize;
        self.free_bytes.store(free_bytes, Relaxed);
        let allowance = (free_bytes / 4).max(ALLOWANCE_BYTES_MIN);
        for (permits, unused) in &self.queues {
            let left = unused.fetch_max(allowance, Relaxed);
            permits.add_permits(allowance.saturating_sub(left));
            unused.fetch_sub(permits.forget_permits(left.saturating_sub(allowance)), Relaxed);
        }
    }

    /// Returns how much one connection may leave unsent: an equal share of a quarter of the free
    /// memory, with 64 shares for connections that open before the next measurement.
    pub fn portion_bytes(&self) -> usize {
        let share = self.free_bytes.load(Relaxed) / 4 / (self.connections.load(Relaxed) + 64);
        share.clamp(PAGE_BYTES, 1 << 30)
    }

    /// Returns whether connections wait for the next measurement rather than for their clients.
    pub fn is_exhausted(&self) -> bool {
        self.queues.iter().any(|(permits, _)| permits.available_permits() == 0)
    }

    fn queue(&self, bytes: usize) -> &(Semaphore, AtomicUsize) {
        &self.queues[usize::from(bytes > 1024)]
    }

    pub(super) fn try_take(&self, bytes: usize) -> bool {
        let ((permits, unused), cost) = (self.queue(bytes), bytes.max(PAGE_BYTES));
        let Ok(permit) = permits.try_acquire_many(cost as u32) else { return false };
        permit.forget();
        unused.fetch_sub(cost, Relaxed);
        true
    }

    pub(super) async fn take(&self, bytes: usize) {
        let ((permits, unused), mut left) = (self.queue(bytes), bytes.max(PAGE_BYTES));
        while let step @ 1.. = left.min(ALLOWANCE_BYTES_MIN) {
            permits.acquire_many(step as u32).await.expect("it is never closed").forget();
            unused.fetch_sub(step, Relaxed);
            left -= step;
        }
    }

    /// Takes a page for the state of a long response of `len` bytes, which is needed until the response
    /// ends. If thousands began together, they would use up the free memory, and then share the least
    /// allowance for as long as it takes to send all of them.
    pub(super) async fn begin(&self, len: usize) {
        let class = &self.beginning[CLASS_BYTES.partition_point(|&bytes| bytes < len)];
        let bytes = len.min(BEGINNING_BYTES_MAX) as u32;
        let _permit = class.acquire_many(bytes).await.expect("it is never closed");
        self.take(PAGE_BYTES).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::{FutureExt as _, future::join_all};

    use super::*;

    #[test]
    fn allowances_do_not_accumulate_while_a_worker_is_busy() {
        let sends = SendAllowance::default();
        sends.renew(0);
        let mut long = Box::pin(sends.take(3 * ALLOWANCE_BYTES_MIN));
        for _ in 0..2 {
            assert!(long.as_mut().now_or_never().is_none());
            (0..5).for_each(|_| sends.renew(0));
            assert!(sends.is_exhausted() && !sends.try_take(2000) && sends.try_take(100));
        }
        assert!(long.now_or_never().is_some());
    }

    #[test]
    fn a_full_member_ends_long_responses_before_it_begins_more() {
        const PAGES: usize = 16;
        let (sends, open, peak) = (SendAllowance::default(), Cell::new(0), Cell::new(0));
        let respond = async |_| {
            sends.begin(PAGES * PAGE_BYTES).await;
            open.update(|it| it + 1);
            peak.update(|it| it.max(open.get()));
            for _ in 0..PAGES {
                sends.take(PAGE_BYTES).await;
            }
            open.update(|it| it - 1);
        };
        let mut herd = Box::pin(join_all((0..3000).map(respond)));
        let has_ended = (0..10_000).any(|_| {
            sends.renew(0);
            herd.as_mut().now_or_never().is_some()
        });
        assert!(has_ended && peak.get() < 600, "{peak:?}");
    }

    #[test]
    fn a_response_overtakes_a_herd_of_much_longer_ones() {
        let sends = SendAllowance::default();
        sends.renew(0);
        let mut herd = Box::pin(join_all((0..3000).map(|_| sends.begin(1 << 20))));
        let mut shorter = Box::pin(sends.begin(20_000));
        assert!(herd.as_mut().now_or_never().is_none());
        assert!(shorter.as_mut().now_or_never().is_none());
        sends.renew(0);
        assert!(shorter.now_or_never().is_some());
    }
}
