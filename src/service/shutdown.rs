//! [`ShutdownSignal`] notifies long polls and streams that the member is shutting down.

use std::{
    future::poll_fn,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    task::{Poll, Waker},
};

use tokio::sync::Notify;

/// The shutdown signal. It can be triggered once and stays triggered.
#[derive(Debug, Default)]
pub struct ShutdownSignal {
    is_triggered: AtomicBool,
    waiters: Notify,
}

impl ShutdownSignal {
    /// Triggers the signal. Further calls have no effect.
    pub fn trigger(&self) {
        self.is_triggered.store(true, Ordering::SeqCst);
        self.waiters.notify_waiters();
    }

    /// Whether the signal has been triggered.
    pub fn is_triggered(&self) -> bool {
        self.is_triggered.load(Ordering::SeqCst)
    }

    /// Completes once the signal is triggered, immediately if it already is. Connections poll this
    /// on every request, so only a task's first poll takes a lock.
    pub async fn triggered(&self) {
        // Create this before reading the flag, so that a later trigger is not missed.
        let mut notified = pin!(self.waiters.notified());
        let mut registered: Option<Waker> = None;
        poll_fn(|cx| {
            if self.is_triggered.load(Ordering::SeqCst) {
                return Poll::Ready(());
            }
            if registered.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
                return Poll::Pending;
            }
            registered = Some(cx.waker().clone());
            notified.as_mut().poll(cx)
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix::test]
    async fn waiters_before_and_after_the_trigger_complete() {
        let signal = ShutdownSignal::default();
        let early = signal.triggered();
        signal.trigger();
        early.await;
        signal.triggered().await;
    }

    #[actix::test]
    async fn the_task_that_polled_last_is_woken() {
        let signal = std::rc::Rc::new(ShutdownSignal::default());
        let shared = signal.clone();
        let mut waiting = Box::pin(async move { shared.triggered().await });
        assert!(futures_util::FutureExt::now_or_never(&mut waiting).is_none());
        let task = actix::spawn(waiting);
        tokio::task::yield_now().await;
        signal.trigger();
        tokio::time::timeout(std::time::Duration::from_secs(20), task).await.unwrap().unwrap();
    }
}
