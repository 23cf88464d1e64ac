//! Keeps a thread awake between the steps of consecutive lone writes.
//!
//! A write passes through four threads, and waking an idle core takes longer than most of its steps.
//! So a thread whose recent waits were all short polls for the next step before it sleeps, as the
//! kernel's haltpoll governor does. It yields between two polls, so it uses only time in which its core
//! would be idle. A thread opts in by calling [`start`], and reports its steps to [`record_step`].
//!
//! Concurrent writes share their wake-ups, so they end the polling, and so does a single long wait.
//!
//! It raises the rate of "One client's put" in the `vs_etcd` benchmark.

use std::{cell::Cell, sync::Arc, time::Duration};

use tokio::{sync::Notify, time::Instant};

/// The consecutive short waits after which a thread polls. A write has two or three on each thread, so
/// the writes of independent clients rarely get that far.
const SHORT_WAITS_MIN: u32 = 24;
/// A poll that takes longer has lost the core for a time slice, or to a CPU quota. The scheduler
/// prefers a thread that wakes up to one that has yielded, so polling on a busy core delays the writes.
const POLL_TIME_MAX: Duration = Duration::from_millis(1);
/// A thread that has lost the core stops polling for at least this multiple of the lost time.
const BACKOFF_FACTOR: u32 = 4;
/// If it loses the core again within this many polled steps, the core is busy, and the pause grows by
/// the same factor.
const RECOVERY_STEPS: u32 = 100;
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Decides from a thread's recent waits whether it polls.
#[derive(Clone, Copy, Debug)]
struct Governor {
    /// The longest wait that counts as short, and so the longest time to poll.
    limit: Duration,
    last_step: Instant,
    /// The number of short waits since the last long one.
    short_waits: u32,
    /// When the thread last lost its core, and the pause that began then.
    lost_at: Instant,
    backoff: Duration,
    /// The number of steps after which it has polled since then.
    polled_steps: u32,
}

impl Governor {
    fn new(limit: Duration, now: Instant) -> Governor {
        let backoff = Duration::ZERO;
        Governor { limit, last_step: now, short_waits: 0, lost_at: now, backoff, polled_steps: 0 }
    }

    fn after_step(mut self, writes: usize, now: Instant) -> Governor {
        let is_short = writes <= 1 && now - self.last_step < self.limit;
        self.short_waits = if is_short { self.short_waits.saturating_add(1) } else { 0 };
        self.last_step = now;
        self.polled_steps = self.polled_steps.saturating_add(self.should_poll(now).into());
        self
    }

    fn after_poll(self, took: Duration, now: Instant) -> Governor {
        if took <= POLL_TIME_MAX {
            return self;
        }
        let base = if self.polled_steps < RECOVERY_STEPS { self.backoff.max(took) } else { took };
        let backoff = (base * BACKOFF_FACTOR).min(BACKOFF_MAX);
        Governor { lost_at: now, backoff, polled_steps: 0, ..self }
    }

    fn should_poll(&self, now: Instant) -> bool {
        self.short_waits >= SHORT_WAITS_MIN
            && now - self.last_step < self.limit
            && now - self.lost_at >= self.backoff
    }
}

thread_local! {
    /// This thread's governor, once it has called [`start`] with a limit.
    static GOVERNOR: Cell<Option<Governor>> = const { Cell::new(None) };
    /// Wakes this thread's polling task.
    static RESUME: Arc<Notify> = Arc::default();
}

/// Lets this thread poll for up to `limit` after each step. Must be called on a current-thread runtime.
/// Later calls have no effect, and neither has a limit of zero.
pub fn start(limit: Duration) {
    if limit.is_zero() || GOVERNOR.get().is_some() {
        return;
    }
    GOVERNOR.set(Some(Governor::new(limit, Instant::now())));
    let resume = RESUME.with(Arc::clone);
    // Unlike a local task, this one runs only after the actors have nothing left to do.
    tokio::spawn(async move {
        loop {
            resume.notified().await;
            poll().await;
        }
    });
}

/// Polls until the governor stops it.
async fn poll() {
    let mut now = Instant::now();
    while GOVERNOR.get().is_some_and(|governor| governor.should_poll(now)) {
        let started = now;
        std::thread::yield_now();
        // The runtime checks the sockets without blocking, and runs the tasks that are ready.
        tokio::task::yield_now().await;
        now = Instant::now();
        GOVERNOR.set(GOVERNOR.get().map(|governor| governor.after_poll(now - started, now)));
    }
}

/// Records that this thread has passed on a write or its result, and that `writes` are in flight.
pub fn record_step(writes: usize) {
    let Some(governor) = GOVERNOR.get() else { return };
    let now = Instant::now();
    let governor = governor.after_step(writes, now);
    GOVERNOR.set(Some(governor));
    if governor.should_poll(now) {
        RESUME.with(|resume| resume.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const LIMIT: Duration = Duration::from_micros(300);
    const MICROSECOND: Duration = Duration::from_micros(1);

    /// Returns a governor after steps that each follow a wait in microseconds, and the time of the last.
    fn after_steps(waits: &[u32], writes: usize) -> (Governor, Instant) {
        let mut now = Instant::now();
        let mut governor = Governor::new(LIMIT, now);
        for &wait in waits {
            now += wait * MICROSECOND;
            governor = governor.after_step(writes, now);
        }
        (governor, now)
    }

    #[test]
    fn only_a_rapid_sequence_of_lone_writes_starts_the_polling() {
        for (name, waits, writes, expected) in [
            ("a rapid sequence", [200, 50].repeat(12), 1, true),
            ("a few writes", [200, 50].repeat(11), 1, false),
            ("ten writes per second", [100_000, 200].repeat(50), 1, false),
            ("a slow disk", [2000, 50].repeat(50), 1, false),
            ("a pause", [vec![100; 50], vec![300, 100]].concat(), 1, false),
            ("concurrent writes", vec![100; 50], 2, false),
        ] {
            let (governor, now) = after_steps(&waits, writes);
            assert_eq!(governor.should_poll(now), expected, "{name}");
        }
    }

    #[test]
    fn the_polling_ends_at_the_limit() {
        let (governor, now) = after_steps(&[100; 50], 1);
        assert!(governor.should_poll(now + LIMIT - MICROSECOND));
        assert!(!governor.should_poll(now + LIMIT));
    }

    #[test]
    fn the_backoff_grows_only_while_the_core_stays_busy() {
        let (mut governor, mut now) = after_steps(&[100; 50], 1);
        // The steps before a poll, the time that it takes, and the pause after it.
        for (steps, took_millis, pause_millis) in [
            (0, 1, 0),
            (0, 3, 12),
            (10, 3, 48),
            (10, 3, 192),
            (RECOVERY_STEPS, 3, 12),
            (RECOVERY_STEPS, 20, 80),
            (0, 60_000, 2000),
        ] {
            governor = (0..steps).fold(governor, |governor, _| governor.after_step(1, now));
            governor = governor.after_poll(Duration::from_millis(took_millis), now);
            let lost_at = now;
            while !governor.should_poll(now) {
                now += 100 * MICROSECOND;
                governor = governor.after_step(1, now);
            }
            assert_eq!(
                now - lost_at,
                Duration::from_millis(pause_millis),
                "{steps}, {took_millis}"
            );
        }
    }

    #[actix::test]
    async fn a_thread_polls_from_its_steps_unless_the_limit_is_zero() {
        let is_polling = |writes| {
            (0..SHORT_WAITS_MIN).for_each(|_| record_step(writes));
            poll().now_or_never().is_none()
        };
        start(Duration::ZERO);
        assert!(!is_polling(1));
        start(Duration::from_hours(1));
        assert!(is_polling(1));
        assert!(!is_polling(2));
    }
}
