//! Wakes a thread that waits on several channels.
//!
//! When a receiver blocks inside a crossbeam channel, the sender wakes it while still holding the
//! channel's lock. If the receiver runs on another core, it immediately contends for that lock and
//! blocks again. Here the sender releases the channel before waking the thread, so a single write
//! costs one wake-up instead of two, and none if the thread is already awake.
//!
//! It saves CPU time in the `latency` workload of the `vs_etcd` benchmark.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, Thread},
    time::Duration,
};

use crossbeam_channel::{Receiver, SendError, Sender, TrySendError};

/// Wakes one thread.
#[derive(Debug, Default)]
pub struct ThreadWaker {
    asleep: AtomicBool,
    thread: OnceLock<Thread>,
}

impl ThreadWaker {
    /// Wakes the thread if it is asleep.
    fn wake(&self) {
        if self.asleep.swap(false, Ordering::SeqCst)
            && let Some(thread) = self.thread.get()
        {
            thread.unpark();
        }
    }

    /// Sleeps until a sender wakes the thread or `timeout` elapses. Does not sleep if `is_idle`
    /// returns false, and may return early. Must always be called from the same thread.
    ///
    /// A sender writes to its channel and then checks whether the thread is asleep. The thread
    /// marks itself as asleep and then checks whether the channels are empty. All four steps are
    /// sequentially consistent, so at least one side observes the other.
    pub fn wait(&self, timeout: Duration, is_idle: impl FnOnce() -> bool) {
        self.thread.get_or_init(thread::current);
        self.asleep.store(true, Ordering::SeqCst);
        if is_idle() {
            thread::park_timeout(timeout);
        }
        self.asleep.store(false, Ordering::SeqCst);
    }
}

/// Sends to a channel and wakes its thread.
#[derive(Debug)]
pub struct WakingSender<T> {
    sender: Sender<T>,
    waker: Arc<ThreadWaker>,
}

impl<T> Clone for WakingSender<T> {
    fn clone(&self) -> Self {
        WakingSender { sender: self.sender.clone(), waker: Arc::clone(&self.waker) }
    }
}

impl<T> WakingSender<T> {
    /// Sends a message. Fails if the channel is full or disconnected.
    pub fn try_send(&self, message: T) -> Result<(), TrySendError<T>> {
        self.sender.try_send(message)?;
        self.waker.wake();
        Ok(())
    }

    /// Sends a message, blocking while the channel is full. Fails if it is disconnected.
    pub fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.sender.send(message)?;
        self.waker.wake();
        Ok(())
    }
}

/// Creates a channel whose sender wakes the thread of `waker`.
pub fn channel<T>(waker: &Arc<ThreadWaker>, capacity: usize) -> (WakingSender<T>, Receiver<T>) {
    let (sender, receiver) = crossbeam_channel::bounded(capacity);
    (WakingSender { sender, waker: Arc::clone(waker) }, receiver)
}

/// Like [`channel`], for messages whose number is bounded by mailbox permits.
pub fn unbounded<T>(waker: &Arc<ThreadWaker>) -> (WakingSender<T>, Receiver<T>) {
    let (sender, receiver) = crossbeam_channel::unbounded();
    (WakingSender { sender, waker: Arc::clone(waker) }, receiver)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "a test that would hang otherwise")]
    fn the_thread_wakes_for_each_message() {
        const EACH: u32 = 20_000;
        let waker = Arc::new(ThreadWaker::default());
        let (left, from_left) = channel::<u32>(&waker, 8);
        let (right, from_right) = channel::<u32>(&waker, 8);
        let deadline = Instant::now() + Duration::from_secs(60);
        let senders: Vec<_> = [left, right]
            .into_iter()
            .map(|sender| thread::spawn(move || (0..EACH).for_each(|n| sender.send(n).unwrap())))
            .collect();
        let (mut received, mut long_waits) = (0, 0);
        while received < 2 * EACH {
            let now = from_left.try_iter().chain(from_right.try_iter()).count();
            received += u32::try_from(now).unwrap();
            let started = Instant::now();
            assert!(started < deadline, "{received} of {} arrived", 2 * EACH);
            let is_idle = || received < 2 * EACH && from_left.is_empty() && from_right.is_empty();
            waker.wait(Duration::from_secs(20), is_idle);
            long_waits += u32::from(started.elapsed() > Duration::from_secs(10));
        }
        assert_eq!(long_waits, 0, "the thread was not woken");
        for sender in senders {
            sender.join().unwrap();
        }
    }

    #[test]
    fn a_message_that_cannot_be_sent_is_returned() {
        let waker = Arc::new(ThreadWaker::default());
        let (sender, receiver) = channel::<u8>(&waker, 1);
        sender.try_send(1).unwrap();
        assert!(matches!(sender.try_send(2), Err(TrySendError::Full(2))));
        drop(receiver);
        assert!(matches!(sender.try_send(3), Err(TrySendError::Disconnected(3))));
        assert_eq!(sender.send(4), Err(SendError(4)));
    }
}
