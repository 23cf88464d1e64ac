//! Lends the memory that the last measurement has left free.
//!
//! Work either holds a permit for as long as it has its memory, or is charged for memory that it is
//! about to allocate. A charge ends by itself, once the measurements include that memory.

mod ledger;

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::sync::oneshot;

use self::ledger::Ledger;
pub use self::ledger::{Account, COPIES_PER_WRITE, COVERED_WRITE_BYTES};
pub(super) use self::ledger::{COPIES_PER_ENTRY, UNCHARGED_BYTES, reservable};

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Pool(Mutex<PoolState>);

#[derive(Debug, Default)]
struct PoolState {
    ledger: Ledger,
    /// The charges of each account that wait for a measurement, in order of arrival.
    waiting: [VecDeque<(usize, oneshot::Sender<PoolPermit>)>; Account::ALL.len()],
}

/// Memory of an account, which returns to the pool when this is dropped.
#[derive(Debug)]
pub struct PoolPermit {
    pool: Arc<Pool>,
    account: Account,
    bytes: usize,
}

impl Pool {
    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adapts the pool to a measurement, and serves the waiting charges that fit.
    pub fn resize(self: &Arc<Self>, free: u64, elapsed: Duration) {
        let (mut state, mut granted) = (self.lock(), Vec::new());
        state.ledger.resize(free, elapsed);
        for account in Account::ALL {
            while state.ledger.room(account) > 0
                && let Some((bytes, grant)) = state.waiting[account as usize].pop_front()
            {
                if !grant.is_closed() {
                    granted.push((grant, self.permit(&mut state.ledger, account, bytes)));
                }
            }
        }
        drop(state); // a permit that cannot be delivered is dropped, which takes the lock
        for (grant, permit) in granted {
            _ = grant.send(permit);
        }
    }

    fn permit(self: &Arc<Self>, ledger: &mut Ledger, account: Account, bytes: usize) -> PoolPermit {
        ledger.balances[account as usize].held += bytes;
        PoolPermit { pool: Arc::clone(self), account, bytes }
    }

    /// Returns the most that an account may use while the others keep what they have.
    #[cfg(test)]
    pub fn ceiling(&self, account: Account) -> usize {
        self.lock().ledger.ceiling(account)
    }

    /// Records the memory of an account whose budget keeps its own permits, and returns its ceiling.
    pub fn update(&self, account: Account, held: usize) -> usize {
        let ledger = &mut self.lock().ledger;
        ledger.balances[account as usize].held = held;
        ledger.ceiling(account)
    }

    /// Returns a permit if the account has any room, which `bytes` may exceed.
    pub fn try_take(self: &Arc<Self>, account: Account, bytes: usize) -> Option<PoolPermit> {
        let ledger = &mut self.lock().ledger;
        (bytes == 0 || ledger.room(account) > 0).then(|| self.permit(ledger, account, bytes))
    }

    /// Charges `bytes` if they fit and no earlier charge is waiting.
    pub fn try_charge(&self, account: Account, bytes: usize) -> bool {
        let PoolState { ledger, waiting } = &mut *self.lock();
        let fits = waiting[account as usize].is_empty() && bytes <= ledger.room(account);
        ledger.balances[account as usize].charged += if fits { bytes } else { 0 };
        fits
    }

    /// Like [`Self::try_charge`], for memory that is allocated later.
    pub fn try_hold(self: &Arc<Self>, account: Account, bytes: usize) -> Option<PoolPermit> {
        let PoolState { ledger, waiting } = &mut *self.lock();
        let fits = waiting[account as usize].is_empty() && bytes <= ledger.room(account);
        fits.then(|| self.permit(ledger, account, bytes))
    }

    /// Waits for a measurement that leaves the account any room.
    pub async fn hold(&self, account: Account, bytes: usize) -> PoolPermit {
        let (grant, granted) = oneshot::channel();
        self.lock().waiting[account as usize].push_back((bytes, grant));
        granted.await.expect("the pool keeps the sender")
    }

    /// Waits until `bytes` can be charged. They count in full until this task has run, so that a busy
    /// worker does not collect the memory of several measurements.
    pub async fn charge(&self, account: Account, bytes: usize) {
        if !self.try_charge(account, bytes) {
            self.hold(account, bytes).await.into_charge();
        }
    }

    /// Returns whether charges of `account` wait for the next measurement.
    pub fn has_waiting(&self, account: Account) -> bool {
        !self.lock().waiting[account as usize].is_empty()
    }
}

impl PoolPermit {
    /// Counts the memory only until the measurements include it.
    pub fn into_charge(self) {
        self.pool.lock().ledger.balances[self.account as usize].charged += self.bytes;
    }
}

impl Drop for PoolPermit {
    fn drop(&mut self) {
        self.pool.lock().ledger.balances[self.account as usize].held -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_busy_worker_does_not_collect_the_memory_of_several_measurements() {
        let pool = Arc::<Pool>::default();
        let measure = || pool.resize(0, Duration::ZERO);
        measure();
        let bytes = pool.ceiling(Account::LongSends);
        let mut sends = [(); 3].map(|()| Box::pin(pool.charge(Account::LongSends, bytes)));
        assert_eq!(sends.each_mut().map(|it| it.now_or_never().is_some()), [true, false, false]);
        (0..5).for_each(|_| measure());
        assert!(pool.has_waiting(Account::LongSends) && !pool.try_charge(Account::LongSends, 1));
        assert!(pool.try_charge(Account::ShortSends, 100));
        let [_, second, third] = &mut sends;
        assert!(second.now_or_never().is_some() && third.now_or_never().is_none());
        measure();
        assert!(third.now_or_never().is_some() && !pool.has_waiting(Account::LongSends));
    }
}
