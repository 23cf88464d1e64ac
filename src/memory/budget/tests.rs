//! Tests of the order and the limits of permits.

use std::time::Duration;

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use tokio::sync::Semaphore;

use super::*;

type Read<'a> = LocalBoxFuture<'a, Result<BudgetPermit, QueueFull>>;

/// Allows a number of requests to wait.
impl QueueLimit for Arc<Semaphore> {
    fn try_enter(&self, _: usize) -> Option<QueueSlot> {
        Some(Box::new(Arc::clone(self).try_acquire_owned().ok()?))
    }
}

fn queue(capacity: usize, running_max: usize, bytes_max: usize) -> Arc<Budget> {
    let queue = Budget::new(None, Some(Box::new(Arc::new(Semaphore::new(capacity)))));
    queue.set_limits(running_max, bytes_max);
    queue
}

fn depth(queue: &Budget) -> usize {
    queue.lock().waiting.values().map(BTreeMap::len).sum()
}

/// Returns a pool in which no memory is free.
fn full_pool() -> Arc<Pool> {
    let pool = Arc::<Pool>::default();
    pool.resize(0, Duration::ZERO);
    pool
}

fn start(queue: &Arc<Budget>, user: &str, bytes: usize) -> BudgetPermit {
    queue.wait(BudgetClient::User(user.into()), bytes, 0).now_or_never().unwrap().unwrap()
}

fn wait<'a>(queue: &'a Arc<Budget>, user: &str) -> Read<'a> {
    let mut read = queue.wait(BudgetClient::User(user.into()), 0, 0).boxed_local();
    assert!(read.as_mut().now_or_never().is_none(), "the read has to wait");
    read
}

#[test]
fn a_flood_delays_another_client_by_one_request() {
    let queue = queue(100, 1, 100);
    let first = start(&queue, "flood", 0);
    let mut flood: Vec<_> = (0..50).map(|_| wait(&queue, "flood")).collect();
    let other = wait(&queue, "other");
    drop(first);
    drop(flood.remove(0).now_or_never().unwrap());
    let _permit = other.now_or_never().unwrap().unwrap();
    assert_eq!(depth(&queue), 49);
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
fn small_requests_pass_large_responses_within_a_reserve() {
    let queue = queue(100, 1, 64_000);
    let mut download = start(&queue, "slow", 0);
    download.finish(100_000);
    let enter = |user: &str, bytes| queue.wait(BudgetClient::User(user.into()), bytes, 0);
    assert!(enter("large", 1000).now_or_never().is_none());
    let pages = (0..20).map_while(|user| {
        let mut page = enter(&user.to_string(), 999).now_or_never()?.unwrap();
        page.finish(999);
        Some(page)
    });
    assert_eq!(pages.collect::<Vec<_>>().len(), 9);
    assert_eq!(queue.lock().reserve_bytes, 0);
}

#[test]
fn a_full_queue_rejects_the_client_with_the_most_reads() {
    let queue = queue(3, 1, 100);
    let _running = start(&queue, "flood", 0);
    let mut flood: Vec<_> = (0..3).map(|_| wait(&queue, "flood")).collect();
    let rejected = queue.wait(BudgetClient::User("flood".into()), 0, 0).now_or_never().unwrap();
    assert_eq!(rejected.unwrap_err(), QueueFull);
    let other = wait(&queue, "other");
    assert!(flood.pop().unwrap().now_or_never().unwrap().is_err());
    assert_eq!(depth(&queue), 3);
    drop((flood, other));
    assert!(depth(&queue) == 0 && queue.lock().order.is_empty());
    assert!(queue.lock().sizes.is_empty());
}

#[test]
fn the_queue_is_bounded_by_the_memory_of_its_requests() {
    let (pool, account) = (full_pool(), Account::WaitingProposals);
    let percent = pool.ceiling(account).div_ceil(100);
    let queue = Budget::new(None, Some(Box::new((pool, account))));
    queue.set_limits(1, 100);
    let _running = start(&queue, "flood", 0);
    let mut waiting = Vec::new();
    for (user, bytes, count, expected) in
        [("flood", 10, 12, 10), ("other", 30, 1, 10), ("unread", 0, 500, 510)]
    {
        for _ in 0..count {
            let mut write =
                Box::pin(queue.wait(BudgetClient::User(user.into()), 0, bytes * percent));
            write.as_mut().now_or_never();
            waiting.push(write);
        }
        assert_eq!(depth(&queue), expected, "{user}");
    }
}

#[test]
fn yielded_memory_goes_only_to_other_clients() {
    let queue = queue(100, 100, 50);
    let mut slow = start(&queue, "slow", 50);
    let (mut own, other) = (wait(&queue, "slow"), wait(&queue, "other"));
    slow.yield_to_others();
    assert!(other.now_or_never().is_some() && own.as_mut().now_or_never().is_none());
    drop(slow);
    assert!(own.now_or_never().is_some() && queue.bytes() == 0);
}

#[test]
fn yielded_memory_still_counts_in_the_pool() {
    let (pool, account) = (full_pool(), Account::LargeBodies);
    let queue = Budget::new(Some((Arc::clone(&pool), account)), None);
    queue.set_limits(usize::MAX, usize::MAX);
    let mut slow = start(&queue, "slow", pool.ceiling(account));
    slow.yield_to_others();
    let mut other = wait(&queue, "other");
    pool.resize(100 << 20, Duration::ZERO);
    queue.set_limits(usize::MAX, usize::MAX);
    assert!(other.as_mut().now_or_never().is_some());
}
