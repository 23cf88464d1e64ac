//! Lets a frequently woken task poll rare event sources only when one of them caused the wakeup.
//! Polling a shutdown signal or an HTTP/2 stream costs as much as handling a small message.
//!
//! It saves CPU time in "Lease keep-alive, 64 clients" of the `vs_etcd` benchmark.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
};

use futures_util::task::AtomicWaker;

/// Tracks whether a group of event sources has woken the task. When
/// [`take_woken`](Self::take_woken) returns a context, all sources must be polled with it until
/// they are pending.
pub struct WakeTracker {
    tracked: Arc<TrackedWaker>,
    /// The waker passed to the sources.
    waker: Waker,
    task: Option<Waker>,
}

struct TrackedWaker {
    is_woken: AtomicBool,
    is_suppressed: AtomicBool,
    task: AtomicWaker,
}

impl Wake for TrackedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        if !self.is_suppressed.load(Ordering::Acquire) {
            self.task.wake();
        }
    }
}

impl Default for WakeTracker {
    /// Creates a tracker whose sources must be polled.
    fn default() -> WakeTracker {
        let (is_woken, is_suppressed) = (AtomicBool::new(true), AtomicBool::new(false));
        let tracked = Arc::new(TrackedWaker { is_woken, is_suppressed, task: AtomicWaker::new() });
        WakeTracker { waker: Waker::from(Arc::clone(&tracked)), tracked, task: None }
    }
}

impl WakeTracker {
    /// Returns the context for polling the sources if one of them has woken this task, or if a
    /// different task was previously registered. Otherwise returns `None`.
    pub fn take_woken(&mut self, cx: &Context<'_>) -> Option<Context<'_>> {
        let is_new = !self.task.as_ref().is_some_and(|task| task.will_wake(cx.waker()));
        if is_new {
            self.task = Some(cx.waker().clone());
        } else if !self.tracked.is_woken.load(Ordering::Acquire) {
            return None;
        }
        // Reset before the sources are polled, so that a later wake-up is not lost.
        self.tracked.is_woken.store(false, Ordering::Release);
        self.tracked.task.register(cx.waker());
        Some(Context::from_waker(&self.waker))
    }

    /// Makes the next `take_woken` return a context, because a source was ready or not polled until
    /// pending.
    pub fn set_woken(&self) {
        self.tracked.is_woken.store(true, Ordering::Release);
    }

    /// Runs `work`, which may itself trigger the sources, without waking the task. The sources must
    /// still be polled afterwards. They must all be on this thread, and the task must call
    /// `take_woken` before it waits.
    pub fn suppress_wakes<R>(&self, work: impl FnOnce() -> R) -> R {
        self.tracked.is_suppressed.store(true, Ordering::Release);
        let result = work();
        self.tracked.is_suppressed.store(false, Ordering::Release);
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn task() -> (Arc<Woken>, Waker) {
        let woken = Arc::new(Woken::default());
        (Arc::clone(&woken), Waker::from(woken))
    }

    #[test]
    fn sources_are_polled_after_one_has_woken_the_task() {
        let (woken, waker) = task();
        let cx = Context::from_waker(&waker);
        let mut tracker = WakeTracker::default();
        let source = tracker.take_woken(&cx).expect("at first").waker().clone();
        assert!(tracker.take_woken(&cx).is_none());
        for round in 1..=3 {
            source.wake_by_ref();
            source.wake_by_ref();
            assert_eq!(woken.0.load(Ordering::Relaxed), round, "woken once");
            assert!(tracker.take_woken(&cx).is_some());
            assert!(tracker.take_woken(&cx).is_none());
        }
        tracker.set_woken();
        assert!(tracker.take_woken(&cx).is_some());
        tracker.suppress_wakes(|| source.wake_by_ref());
        assert_eq!(woken.0.load(Ordering::Relaxed), 3, "suppressed");
        assert!(tracker.take_woken(&cx).is_some());
    }

    #[test]
    fn only_the_task_that_polled_last_is_woken() {
        let ((first_woken, first), (second_woken, second)) = (task(), task());
        let mut tracker = WakeTracker::default();
        let source = tracker.take_woken(&Context::from_waker(&first)).unwrap().waker().clone();
        assert!(tracker.take_woken(&Context::from_waker(&second)).is_some(), "a new task");
        source.wake();
        assert_eq!(first_woken.0.load(Ordering::Relaxed), 0);
        assert_eq!(second_woken.0.load(Ordering::Relaxed), 1);
    }
}
