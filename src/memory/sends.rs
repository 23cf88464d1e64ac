//! Paces what client connections send and receive between two measurements, and what they leave unsent.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use tokio::{
    sync::{Notify, Semaphore},
    task::{JoinHandle, spawn_local},
};

use super::{
    cadence::Traffic,
    pool::{Account, Pool, PoolPermit},
};

/// The kernel charges a socket at least one page, and a portion is no smaller.
const PAGE_BYTES: usize = 4 << 10;
/// Sends up to this size have their own account, so that lease renewals do not wait for large values.
const SHORT_SEND_BYTES: usize = 1 << 10;
/// The memory of an HTTP/2 stream with a small request, until it ends.
const STREAM_BYTES: usize = 6 << 10;
/// Up to this many new streams do not wait behind the bursts of other connections.
const FEW_STREAMS: usize = 8;
/// The total length of the long responses that may begin in one round of the queue. That keeps about
/// 500 of them in progress, because each sends at least a page per round.
const BEGINNING_BYTES_MAX: usize = 2 << 20;
/// The lengths that separate classes of responses, so that none waits for a herd of much longer ones.
const CLASS_BYTES: [usize; 2] = [64 << 10, 256 << 10];

/// See the module documentation.
#[derive(Debug)]
pub struct Sends {
    pub(super) pool: Arc<Pool>,
    /// Notified by work that waits for the next measurement.
    pub(super) demand: Notify,
    /// Ends the rest of the monitor.
    pub(super) traffic: Traffic,
    /// The number of client connections.
    pub(super) connections: AtomicUsize,
    /// Those of them that use HTTP/2.
    pub(super) http2_connections: AtomicUsize,
    pub(super) free_bytes: AtomicU64,
    /// What remains of `BEGINNING_BYTES_MAX` for each class.
    beginning: [Semaphore; CLASS_BYTES.len() + 1],
}

impl Default for Sends {
    fn default() -> Sends {
        let (pool, demand, traffic, connections, http2_connections) = Default::default();
        let beginning = std::array::from_fn(|_| Semaphore::new(BEGINNING_BYTES_MAX));
        Sends {
            pool,
            demand,
            traffic,
            connections,
            http2_connections,
            free_bytes: u64::MAX.into(),
            beginning,
        }
    }
}

impl Sends {
    /// Returns how much one connection may leave unsent: an equal share of a quarter of the free
    /// memory, with 64 shares for connections that open before the next measurement.
    pub(super) fn portion_bytes(&self) -> usize {
        let share =
            self.free_bytes.load(Relaxed) / 4 / (self.connections.load(Relaxed) + 64) as u64;
        share.clamp(PAGE_BYTES as u64, 1 << 30) as usize
    }

    /// Charges a send of `bytes`. If they do not fit, returns a task that ends when they do. A future
    /// would keep its share if its stream stopped polling it.
    pub fn start(&self, bytes: usize) -> Option<JoinHandle<()>> {
        let account =
            if bytes > SHORT_SEND_BYTES { Account::LongSends } else { Account::ShortSends };
        self.traffic.add(bytes.max(PAGE_BYTES));
        self.charge(account, bytes.max(PAGE_BYTES))
    }

    /// Like [`Self::start`], for `bytes` that a connection has read. Less than a page is not charged.
    pub(super) fn count_received(&self, bytes: usize) -> Option<JoinHandle<()>> {
        self.traffic.add(bytes);
        if bytes < PAGE_BYTES { None } else { self.charge(Account::Receives, bytes) }
    }

    /// Returns the memory for `count` streams that a connection is about to open. If they do not fit,
    /// returns a task that waits for it.
    pub fn hold_streams(&self, count: usize) -> Result<PoolPermit, JoinHandle<PoolPermit>> {
        let account = if count > FEW_STREAMS { Account::Streams } else { Account::Receives };
        let bytes = count * STREAM_BYTES;
        self.traffic.add(bytes);
        self.pool.try_hold(account, bytes).ok_or_else(|| {
            let pool = Arc::clone(&self.pool);
            self.spawn(async move { pool.hold(account, bytes).await })
        })
    }

    /// Returns whether connections wait for the next measurement rather than for their clients.
    pub(super) fn is_exhausted(&self) -> bool {
        self.pool.has_waiting(Account::ShortSends) || self.pool.has_waiting(Account::LongSends)
    }

    fn charge(&self, account: Account, bytes: usize) -> Option<JoinHandle<()>> {
        (!self.pool.try_charge(account, bytes)).then(|| {
            let pool = Arc::clone(&self.pool);
            self.spawn(async move { pool.charge(account, bytes).await })
        })
    }

    /// Like [`Self::start`], but waits for the task.
    pub async fn wait(&self, bytes: usize) {
        if let Some(task) = self.start(bytes) {
            _ = task.await; // fails only if the worker stops
        }
    }

    /// Like [`Self::start`], for the turn of a long response of `len` bytes.
    pub fn start_response(self: &Arc<Self>, len: usize) -> Option<JoinHandle<()>> {
        (!self.pool.try_charge(Account::LongSends, PAGE_BYTES)).then(|| {
            let sends = Arc::clone(self);
            self.spawn(async move { sends.begin(len).await })
        })
    }

    fn spawn<T: 'static>(&self, wait: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        self.demand.notify_one();
        spawn_local(wait)
    }

    /// Charges a page for the state of a long response of `len` bytes, which is needed until the
    /// response ends. If thousands began together, they would exhaust the free memory, and then share
    /// the account's minimum for as long as it takes to send all of them.
    async fn begin(&self, len: usize) {
        let class = &self.beginning[CLASS_BYTES.partition_point(|&bytes| bytes < len)];
        let bytes = len.min(BEGINNING_BYTES_MAX) as u32;
        let _permit = class.acquire_many(bytes).await.expect("it is never closed");
        self.pool.charge(Account::LongSends, PAGE_BYTES).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use futures_util::{FutureExt as _, future::join_all};

    use super::*;

    #[test]
    fn a_full_member_ends_long_responses_before_it_begins_more() {
        const PAGES: usize = 16;
        let (sends, open, peak) = (Sends::default(), Cell::new(0), Cell::new(0));
        let respond = async |_| {
            sends.begin(PAGES * PAGE_BYTES).await;
            open.update(|it| it + 1);
            peak.update(|it| it.max(open.get()));
            for _ in 0..PAGES {
                sends.pool.charge(Account::LongSends, PAGE_BYTES).await;
            }
            open.update(|it| it - 1);
        };
        let mut herd = Box::pin(join_all((0..3000).map(respond)));
        let has_ended = (0..10_000).any(|_| {
            sends.pool.resize(0, Duration::ZERO);
            herd.as_mut().now_or_never().is_some()
        });
        assert!(has_ended && peak.get() < 600, "{peak:?}");
    }

    #[test]
    fn a_response_overtakes_a_herd_of_much_longer_ones() {
        let sends = Sends::default();
        sends.pool.resize(0, Duration::ZERO);
        let mut herd = Box::pin(join_all((0..3000).map(|_| sends.begin(1 << 20))));
        let mut shorter = Box::pin(sends.begin(20_000));
        assert!(herd.as_mut().now_or_never().is_none());
        assert!(shorter.as_mut().now_or_never().is_none());
        sends.pool.resize(0, Duration::ZERO);
        assert!(shorter.now_or_never().is_some());
    }
}
