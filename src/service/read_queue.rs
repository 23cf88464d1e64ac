//! Makes large reads wait for CPU and memory, and lets clients take turns.
//!
//! etcd's clients do not retry a rejected read, so a read is rejected only when the queue is full.
//! A read gets its turn when a thread is free and its client holds less memory than remains free.
//! One client can therefore take at most half of the memory, and delays another by one turn.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::sync::oneshot;

use super::{
    activity::{
        clients::Counter,
        trace::{self, Stage},
    },
    error::RequestError,
};
use crate::actors::mailbox::{MailboxLimiter, MailboxPermit};

/// The client whose turn a read waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadClient {
    /// An authenticated user.
    User(String),
    /// An address, or `None` for a Unix socket.
    Address(Option<IpAddr>),
}

/// The queue of large reads; see the module documentation.
#[derive(Debug)]
pub struct ReadQueue {
    /// Bounds and measures the waiting reads.
    pub mailbox: Arc<MailboxLimiter>,
    schedule: Mutex<Schedule>,
}

#[derive(Debug, Default)]
struct Schedule {
    running: usize,
    running_max: usize,
    /// The memory of running reads and of responses that are not sent yet.
    bytes: usize,
    bytes_max: usize,
    /// The part of `bytes` that each client holds.
    held: BTreeMap<ReadClient, usize>,
    /// The waiting reads of each client, by order of arrival.
    waiting: BTreeMap<ReadClient, BTreeMap<u64, Waiter>>,
    /// The clients in `waiting`, in the order of their next turns.
    order: VecDeque<ReadClient>,
    next_number: u64,
}

#[derive(Debug)]
struct Waiter {
    bytes: usize,
    turn: oneshot::Sender<ReadTurn>,
    _permit: MailboxPermit,
}

/// The right to run a large read, and the memory that it holds. Both are released when dropped.
#[derive(Debug)]
pub struct ReadTurn {
    queue: Arc<ReadQueue>,
    client: ReadClient,
    bytes: usize,
    is_running: bool,
}

/// Removes a read from the queue when its request is dropped.
struct QueuedRead<'a> {
    queue: &'a ReadQueue,
    client: &'a ReadClient,
    number: u64,
}

impl ReadQueue {
    /// Creates a queue for `capacity` waiting reads. Nothing runs until [`Self::set_limits`].
    pub fn new(capacity: usize) -> Arc<ReadQueue> {
        let mailbox = MailboxLimiter::new("large-reads", capacity);
        Arc::new(ReadQueue { mailbox, schedule: Mutex::default() })
    }

    /// Sets how many reads run at once, and how much memory they and their responses hold.
    pub fn set_limits(self: &Arc<Self>, running_max: usize, bytes_max: usize) {
        self.update(|schedule| {
            (schedule.running_max, schedule.bytes_max) = (running_max, bytes_max);
        });
    }

    /// Waits for the turn of a read that needs about `bytes` of memory.
    pub async fn enter(
        self: &Arc<Self>,
        client: ReadClient,
        bytes: usize,
    ) -> Result<ReadTurn, RequestError> {
        trace::mark(Counter::QueuedReads);
        let _stage = Stage::Queue.start();
        let (turn, granted) = oneshot::channel();
        let number = self.update(|schedule| {
            let permit = match self.mailbox.try_acquire() {
                Ok(permit) => permit,
                Err(_) if schedule.displace_for(&client) => self.mailbox.force_acquire(),
                Err(_) => return None,
            };
            Some(schedule.add(&client, Waiter { bytes, turn, _permit: permit }))
        });
        let number = number.ok_or(RequestError::LimitExceeded)?;
        let _queued = QueuedRead { queue: self, client: &client, number };
        granted.await.map_err(|_| RequestError::LimitExceeded)
    }

    /// Returns the number of running reads.
    pub fn running(&self) -> usize {
        self.lock().running
    }

    /// Returns the memory of running reads and of their responses, in bytes.
    pub fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Returns the number of waiting reads of each client that has any.
    pub fn waiting(&self) -> Vec<(ReadClient, usize)> {
        self.lock().waiting.iter().map(|(client, reads)| (client.clone(), reads.len())).collect()
    }

    /// Returns whether reads are waiting only for memory.
    pub fn is_waiting_for_memory(&self) -> bool {
        let schedule = self.lock();
        !schedule.waiting.is_empty() && schedule.running == 0
    }

    fn lock(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the schedule, and starts the reads that can run afterward.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Schedule) -> T) -> T {
        let mut schedule = self.lock();
        let result = change(&mut schedule);
        let started: Vec<_> = std::iter::from_fn(|| schedule.start_next()).collect();
        drop(schedule); // a turn that cannot be delivered is dropped, which takes the lock
        for (client, Waiter { bytes, turn, .. }) in started {
            _ = turn.send(ReadTurn { queue: Arc::clone(self), client, bytes, is_running: true });
        }
        result
    }
}

impl Schedule {
    fn add(&mut self, client: &ReadClient, waiter: Waiter) -> u64 {
        let reads = self.waiting.entry(client.clone()).or_default();
        if reads.is_empty() {
            self.order.push_back(client.clone());
        }
        self.next_number += 1;
        reads.insert(self.next_number, waiter);
        self.next_number
    }

    fn remove(&mut self, client: &ReadClient, number: u64) {
        let Some(reads) = self.waiting.get_mut(client) else { return };
        reads.remove(&number);
        if reads.is_empty() {
            self.waiting.remove(client);
            self.order.retain(|other| other != client);
        }
    }

    /// Rejects the newest read of the client with the most, if that client has more than its share
    /// compared with `client`. Returns whether it did.
    fn displace_for(&mut self, client: &ReadClient) -> bool {
        let own = self.waiting.get(client).map_or(0, BTreeMap::len);
        let longest = self.waiting.values_mut().max_by_key(|reads| reads.len());
        longest.filter(|reads| reads.len() > own + 1).and_then(BTreeMap::pop_last).is_some()
    }

    fn start_next(&mut self) -> Option<(ReadClient, Waiter)> {
        if self.running >= self.running_max || self.bytes >= self.bytes_max {
            return None;
        }
        let has_room =
            |client| self.held.get(client).is_none_or(|held| held + self.bytes < self.bytes_max);
        let at = self.order.iter().position(has_room)?;
        let client = self.order.remove(at)?;
        let reads = self.waiting.get_mut(&client)?;
        let (_, waiter) = reads.pop_first()?;
        if reads.is_empty() {
            self.waiting.remove(&client);
        } else {
            self.order.push_back(client.clone());
        }
        self.running += 1;
        self.replace_bytes(&client, 0, waiter.bytes);
        Some((client, waiter))
    }

    fn replace_bytes(&mut self, client: &ReadClient, before: usize, after: usize) {
        self.bytes = self.bytes - before + after;
        let held = self.held.remove(client).unwrap_or(0) - before + after;
        if held > 0 {
            self.held.insert(client.clone(), held);
        }
    }
}

impl ReadTurn {
    /// Lets the next read run. From now on, the turn stands for a response that holds `bytes`.
    pub fn finish(&mut self, bytes: usize) {
        let was_running = std::mem::take(&mut self.is_running);
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.queue.update(|schedule| {
            schedule.running -= usize::from(was_running);
            schedule.replace_bytes(&self.client, before, bytes);
        });
    }

    /// Runs `work` on the blocking pool. The turn lasts until it ends, even if the request is
    /// dropped.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, ReadTurn), RequestError> {
        let _stage = Stage::Read.start();
        let job = tokio::task::spawn_blocking(move || (work(), self));
        job.await.map_err(|_| RequestError::Stopped)
    }
}

impl Drop for ReadTurn {
    fn drop(&mut self) {
        self.finish(0);
    }
}

impl Drop for QueuedRead<'_> {
    fn drop(&mut self) {
        self.queue.lock().remove(self.client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, future::LocalBoxFuture};

    use super::*;

    type Read<'a> = LocalBoxFuture<'a, Result<ReadTurn, RequestError>>;

    fn queue(capacity: usize, running_max: usize, bytes_max: usize) -> Arc<ReadQueue> {
        let queue = ReadQueue::new(capacity);
        queue.set_limits(running_max, bytes_max);
        queue
    }

    fn start(queue: &Arc<ReadQueue>, user: &str, bytes: usize) -> ReadTurn {
        queue.enter(ReadClient::User(user.into()), bytes).now_or_never().unwrap().unwrap()
    }

    fn wait<'a>(queue: &'a Arc<ReadQueue>, user: &str) -> Read<'a> {
        let mut read = queue.enter(ReadClient::User(user.into()), 0).boxed_local();
        assert!(read.as_mut().now_or_never().is_none(), "the read has to wait");
        read
    }

    #[test]
    fn a_flood_delays_another_client_by_one_turn() {
        let queue = queue(100, 1, 100);
        let first = start(&queue, "flood", 0);
        let mut flood: Vec<_> = (0..50).map(|_| wait(&queue, "flood")).collect();
        let other = wait(&queue, "other");
        drop(first);
        drop(flood.remove(0).now_or_never().unwrap());
        let _turn = other.now_or_never().unwrap().unwrap();
        assert_eq!(queue.waiting(), [(ReadClient::User("flood".into()), 49)]);
    }

    #[test]
    fn unread_responses_of_one_client_leave_memory_for_others() {
        let queue = queue(100, 1, 100);
        let mut unread = start(&queue, "slow", 5);
        unread.finish(50);
        let next = wait(&queue, "slow");
        assert!(queue.is_waiting_for_memory());
        start(&queue, "other", 1000).finish(10);
        assert_eq!((queue.bytes(), queue.running()), (50, 0));
        drop(unread);
        assert!(next.now_or_never().unwrap().is_ok());
        assert!(queue.bytes() == 0 && queue.lock().held.is_empty());
    }

    #[test]
    fn a_full_queue_rejects_the_client_with_the_most_reads() {
        let queue = queue(3, 1, 100);
        let _running = start(&queue, "flood", 0);
        let mut flood: Vec<_> = (0..3).map(|_| wait(&queue, "flood")).collect();
        let rejected = queue.enter(ReadClient::User("flood".into()), 0).now_or_never().unwrap();
        assert_eq!(rejected.unwrap_err(), RequestError::LimitExceeded);
        let other = wait(&queue, "other");
        assert!(flood.pop().unwrap().now_or_never().unwrap().is_err());
        assert_eq!(queue.mailbox.depth(), 3);
        drop((flood, other));
        assert!(queue.mailbox.depth() == 0 && queue.lock().order.is_empty());
    }
}
