//! Makes requests wait for threads and memory, and serves their clients round-robin.
//!
//! etcd's clients do not retry a rejected request, so one is rejected only when the queue is full.
//! A request gets its permit when a thread is free and its client holds less memory than remains
//! free. One client can therefore take at most half of the memory, and delays another by one
//! request. One of its connections can take at most a third, so that a frozen one does not stop its
//! others. Large responses to slow clients can still exhaust the memory for a long time, so a
//! reserve serves the requests that need little.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Debug,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::pool::{Account, Pool};
use crate::types::ConnectionId;

/// The reserve is this fraction of a budget, in addition to it.
const RESERVE_DIVISOR: usize = 8;
/// A connection may use the reserve while it holds less than this fraction of it.
const RESERVE_SHARE_DIVISOR: usize = 8;

/// The client in whose queue a request waits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetClient {
    /// The name of the user that has authenticated.
    User(String),
    /// An address, or `None` for a Unix socket.
    Address(Option<IpAddr>),
    Connection(ConnectionId),
}

impl BudgetClient {
    /// Returns the holder for a request of this client on one of its connections.
    pub fn on(self, connection: ConnectionId) -> Holder {
        Holder { client: self, connection: Some(BudgetClient::Connection(connection)) }
    }
}

/// The client for which memory counts, and its connection if it can have several.
#[derive(Clone, Debug)]
pub struct Holder {
    client: BudgetClient,
    connection: Option<BudgetClient>,
}

impl From<BudgetClient> for Holder {
    fn from(client: BudgetClient) -> Holder {
        Holder { client, connection: None }
    }
}

impl From<ConnectionId> for Holder {
    fn from(connection: ConnectionId) -> Holder {
        BudgetClient::Connection(connection).into()
    }
}

/// A place in a queue, which is released when this is dropped.
pub type QueueSlot = Box<dyn Debug + Send>;

/// Bounds the requests that wait for a budget.
pub trait QueueLimit: Debug + Send + Sync {
    /// Returns a slot for a request that holds `bytes` while it waits, or `None` if the queue is full.
    fn try_enter(&self, bytes: usize) -> Option<QueueSlot>;
}

impl QueueLimit for (Arc<Pool>, Account) {
    fn try_enter(&self, bytes: usize) -> Option<QueueSlot> {
        Some(Box::new(self.0.try_take(self.1, bytes)?))
    }
}

/// The request was rejected instead of queued, or has lost its slot to another client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull;

/// A capacity and its queue; see the module documentation.
#[derive(Debug, Default)]
pub struct Budget {
    /// The source of the memory. Without one, only [`Self::set_limits`] bounds it.
    account: Option<(Arc<Pool>, Account)>,
    queue_limit: Option<Box<dyn QueueLimit>>,
    schedule: Mutex<Schedule>,
}

#[derive(Debug, Default)]
struct Schedule {
    running: usize,
    running_max: usize,
    /// The memory of running requests and of responses that are not sent yet.
    bytes: usize,
    /// The configured limit on `bytes`, and what the pool currently allows of it.
    limit: usize,
    bytes_max: usize,
    /// The memory of permits that have yielded, which `bytes` does not include.
    yielded_bytes: usize,
    /// The part of `bytes` that was granted from the reserve.
    reserve_bytes: usize,
    /// The part of `bytes` that each client and each connection holds.
    held: BTreeMap<BudgetClient, usize>,
    /// The waiting requests of each client, by order of arrival.
    waiting: BTreeMap<BudgetClient, BTreeMap<u64, Waiter>>,
    /// The clients in `waiting`, in round-robin order.
    order: VecDeque<BudgetClient>,
    /// The bytes and the number of each waiting request.
    sizes: BTreeSet<(usize, u64)>,
    next_number: u64,
}

#[derive(Debug)]
struct Waiter {
    holder: Holder,
    bytes: usize,
    grant: oneshot::Sender<BudgetPermit>,
    _queue_slot: Option<QueueSlot>,
}

/// The right to run a request, and the memory that it holds. Both are released when dropped.
#[derive(Debug)]
pub struct BudgetPermit {
    queue: Arc<Budget>,
    holder: Holder,
    bytes: usize,
    source: Source,
    is_running: bool,
}

/// Where the memory of a permit comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Budget,
    Reserve,
    /// Outside the limit, so that it counts only toward the account and its client's share.
    Yielded,
}

/// Removes a request from the queue when its request is dropped.
struct Queued<'a> {
    queue: &'a Budget,
    client: &'a BudgetClient,
    number: u64,
}

impl Budget {
    /// Creates a budget. Nothing runs until [`Self::set_limits`].
    pub fn new(
        account: Option<(Arc<Pool>, Account)>,
        queue_limit: Option<Box<dyn QueueLimit>>,
    ) -> Arc<Budget> {
        Arc::new(Budget { account, queue_limit, schedule: Mutex::default() })
    }

    /// Limits the number of concurrent requests, and the memory that they and their responses hold.
    pub fn set_limits(self: &Arc<Self>, running_max: usize, bytes_max: usize) {
        self.update(|schedule| {
            (schedule.running_max, schedule.limit) = (running_max, bytes_max);
        });
    }

    /// Waits for the permit of a request that needs about `bytes` of memory, and holds `queued_bytes`
    /// until then.
    pub async fn wait(
        self: &Arc<Self>,
        holder: impl Into<Holder>,
        bytes: usize,
        queued_bytes: usize,
    ) -> Result<BudgetPermit, QueueFull> {
        let (holder, (grant, granted)) = (holder.into(), oneshot::channel());
        let client = holder.client.clone();
        let number = self.update(|schedule| {
            let mut slot = None;
            while let Some(limit) = &self.queue_limit
                && slot.is_none()
            {
                slot = limit.try_enter(queued_bytes);
                if slot.is_none() {
                    schedule.displace_for(&client)?;
                }
            }
            Some(schedule.add(&client, Waiter { holder, bytes, grant, _queue_slot: slot }))
        });
        let _queued = Queued { queue: self, client: &client, number: number.ok_or(QueueFull)? };
        granted.await.map_err(|_| QueueFull)
    }

    /// Returns a permit if one is free and no request is waiting.
    pub fn try_enter(
        self: &Arc<Self>,
        holder: impl Into<Holder>,
        bytes: usize,
    ) -> Option<BudgetPermit> {
        let (holder, mut schedule) = (holder.into(), self.lock());
        if schedule.running >= schedule.running_max || !schedule.waiting.is_empty() {
            return None;
        }
        let source = schedule.source_for(&holder, bytes)?;
        schedule.running += 1;
        schedule.replace_bytes(&holder, source, 0, bytes);
        self.follow_pool(&mut schedule);
        Some(BudgetPermit { queue: Arc::clone(self), holder, bytes, source, is_running: true })
    }

    /// Returns whether the memory allows `holder` to take `bytes` without waiting.
    pub fn has_room(&self, holder: impl Into<Holder>, bytes: usize) -> bool {
        self.lock().source_for(&holder.into(), bytes).is_some()
    }

    /// Counts memory that is in use already, whatever the limit is.
    pub fn hold(self: &Arc<Self>, holder: impl Into<Holder>, bytes: usize) -> BudgetPermit {
        let (holder, mut schedule) = (holder.into(), self.lock());
        let source = schedule.source_for(&holder, bytes).unwrap_or(Source::Budget);
        schedule.replace_bytes(&holder, source, 0, bytes);
        self.follow_pool(&mut schedule);
        BudgetPermit { queue: Arc::clone(self), holder, bytes, source, is_running: false }
    }

    /// Returns the number of running requests.
    pub fn running(&self) -> usize {
        self.lock().running
    }

    /// Returns the memory of running requests and of their responses, in bytes.
    pub fn bytes(&self) -> usize {
        self.lock().bytes
    }

    pub fn has_waiting(&self) -> bool {
        !self.lock().waiting.is_empty()
    }

    /// Returns whether requests are waiting only for memory.
    pub fn is_waiting_for_memory(&self) -> bool {
        let schedule = self.lock();
        !schedule.waiting.is_empty() && schedule.running == 0
    }

    fn lock(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports the memory in use to the pool, and adopts what the pool allows.
    fn follow_pool(&self, schedule: &mut Schedule) {
        let ceiling = self.account.as_ref().map_or(usize::MAX, |(pool, account)| {
            pool.update(*account, schedule.bytes + schedule.yielded_bytes)
        });
        schedule.bytes_max = ceiling.saturating_sub(schedule.yielded_bytes).min(schedule.limit);
    }

    /// Changes the schedule, and starts the requests that can run afterward.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Schedule) -> T) -> T {
        let mut schedule = self.lock();
        let result = change(&mut schedule);
        let start_next = || {
            self.follow_pool(&mut schedule);
            schedule.start_next()
        };
        let started: Vec<_> = std::iter::from_fn(start_next).collect();
        drop(schedule); // a permit that cannot be delivered is dropped, which takes the lock
        for (Waiter { holder, bytes, grant, .. }, source) in started {
            let queue = Arc::clone(self);
            _ = grant.send(BudgetPermit { queue, holder, bytes, source, is_running: true });
        }
        result
    }
}

impl Schedule {
    fn add(&mut self, client: &BudgetClient, waiter: Waiter) -> u64 {
        let requests = self.waiting.entry(client.clone()).or_default();
        if requests.is_empty() {
            self.order.push_back(client.clone());
        }
        self.next_number += 1;
        self.sizes.insert((waiter.bytes, self.next_number));
        requests.insert(self.next_number, waiter);
        self.next_number
    }

    fn remove(&mut self, client: &BudgetClient, number: u64) {
        let Some(requests) = self.waiting.get_mut(client) else { return };
        if let Some(waiter) = requests.remove(&number) {
            self.sizes.remove(&(waiter.bytes, number));
        }
        if requests.is_empty() {
            self.waiting.remove(client);
            self.order.retain(|other| other != client);
        }
    }

    /// Rejects the newest request of the client with the most, if that client has more than its share
    /// compared with `client`. Returns `None` otherwise.
    fn displace_for(&mut self, client: &BudgetClient) -> Option<()> {
        let own = self.waiting.get(client).map_or(0, BTreeMap::len);
        let longest = self.waiting.values_mut().max_by_key(|requests| requests.len());
        let (number, waiter) = longest.filter(|requests| requests.len() > own + 1)?.pop_last()?;
        self.sizes.remove(&(waiter.bytes, number));
        Some(())
    }

    fn held_by(&self, client: &BudgetClient) -> usize {
        self.held.get(client).copied().unwrap_or(0)
    }

    /// Returns where `holder` can get `bytes` from, or `None` if it has to wait.
    fn source_for(&self, holder: &Holder, bytes: usize) -> Option<Source> {
        let held = self.held_by(&holder.client);
        let on_connection = holder.connection.as_ref().map_or(0, |it| self.held_by(it));
        if on_connection + held + self.bytes < self.bytes_max {
            return Some(Source::Budget);
        }
        // Behind a proxy, one address has both the downloads and the pages that must pass them. It
        // leaves half of the reserve to others.
        let is_ample = 2 * self.reserve_bytes < self.bytes_max / RESERVE_DIVISOR;
        let own = if holder.connection.is_some() && is_ample { on_connection } else { held };
        self.fits_reserve(own.saturating_add(bytes)).then_some(Source::Reserve)
    }

    fn fits_reserve(&self, bytes: usize) -> bool {
        let reserve = self.bytes_max / RESERVE_DIVISOR;
        bytes < reserve / RESERVE_SHARE_DIVISOR && self.reserve_bytes < reserve
    }

    /// Returns the next request that can run.
    fn start_next(&mut self) -> Option<(Waiter, Source)> {
        // Avoids searching a long queue in vain.
        let (smallest, _) = *self.sizes.first()?;
        let has_memory = self.bytes < self.bytes_max || self.fits_reserve(smallest);
        if self.running >= self.running_max || !has_memory {
            return None;
        }
        let (at, number, source) = self.order.iter().enumerate().find_map(|(at, client)| {
            // A request passes earlier ones from other connections of its client.
            let has_room = self.held_by(client) + self.bytes < self.bytes_max;
            let count = if matches!(client, BudgetClient::Connection(_)) { 1 } else { usize::MAX };
            let candidates = self.waiting.get(client)?.iter().take(count);
            let mut candidates =
                candidates.filter(|(_, it)| has_room || self.fits_reserve(it.bytes));
            candidates.find_map(|(number, waiter)| {
                Some((at, *number, self.source_for(&waiter.holder, waiter.bytes)?))
            })
        })?;
        let client = self.order.remove(at)?;
        let requests = self.waiting.get_mut(&client)?;
        let waiter = requests.remove(&number)?;
        self.sizes.remove(&(waiter.bytes, number));
        if requests.is_empty() {
            self.waiting.remove(&client);
        } else {
            self.order.push_back(client);
        }
        self.running += 1;
        self.replace_bytes(&waiter.holder, source, 0, waiter.bytes);
        Some((waiter, source))
    }

    fn replace_bytes(&mut self, holder: &Holder, source: Source, before: usize, after: usize) {
        if source == Source::Reserve {
            self.reserve_bytes = self.reserve_bytes - before + after;
        }
        let sum = if source == Source::Yielded { &mut self.yielded_bytes } else { &mut self.bytes };
        *sum = *sum - before + after;
        for client in holder.connection.iter().chain([&holder.client]) {
            let held = self.held.remove(client).unwrap_or(0) - before + after;
            if held > 0 {
                self.held.insert(client.clone(), held);
            }
        }
    }
}

impl BudgetPermit {
    /// Lets the next request run. From now on, the permit stands for a response that holds `bytes`.
    pub fn finish(&mut self, bytes: usize) {
        let was_running = std::mem::take(&mut self.is_running);
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.queue.update(|schedule| {
            schedule.running -= usize::from(was_running);
            schedule.replace_bytes(&self.holder, self.source, before, bytes);
        });
    }

    /// Lets other clients in, as far as the pool has memory for them.
    pub fn yield_to_others(&mut self) {
        let before = std::mem::replace(&mut self.source, Source::Yielded);
        self.queue.update(|schedule| {
            schedule.replace_bytes(&self.holder, before, self.bytes, 0);
            schedule.replace_bytes(&self.holder, Source::Yielded, 0, self.bytes);
        });
    }
}

impl Drop for BudgetPermit {
    fn drop(&mut self) {
        self.finish(0);
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.queue.lock().remove(self.client, self.number);
    }
}

/// Attaches a guard to the bytes. It is dropped with the last reference to them.
pub fn attach(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct GuardedBytes<G>(Bytes, G);
    impl<G> AsRef<[u8]> for GuardedBytes<G> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(GuardedBytes(bytes, guard))
}

#[cfg(test)]
mod tests;
