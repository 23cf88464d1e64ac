//! Sends ticks to the actors at regular intervals.
//!
//! Ticks are external messages because a full mailbox starves an actor's own timers. A tick is sent
//! only after the previous one has been handled, so ticks do not pile up behind a slow actor.
//!
//! They come from a plain thread, which wakes once for the ticks of all actors. A task would wake
//! twice for each timer of the runtime, and again for each response.

use std::{
    io, mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    thread::{self, Thread},
    time::{Duration, Instant},
};

use actix::{Addr, MailboxError};

use crate::{
    actors::{
        raft_node::{self, actor::RaftNode},
        snapshotter::{SnapshotterCommand, SnapshotterHandle},
        store::{self, TICKS_PER_SECOND, actor::Store},
    },
    published::PublishedState,
    types::Index,
};

const STORE_INTERVAL: Duration = Duration::from_millis(1000 / TICKS_PER_SECOND);
/// A tick that is sent with less delay does not shift the following ones.
const DELAY_TOLERATED: Duration = Duration::from_millis(5);

/// The thread that sends ticks.
pub struct Clocks {
    thread: Thread,
    is_stopped: Arc<AtomicBool>,
}

impl Clocks {
    /// Starts the thread.
    pub fn start(
        heartbeat: Duration,
        published: Arc<PublishedState>,
        raft_node: Addr<RaftNode>,
        store: Addr<Store>,
        snapshotter: SnapshotterHandle,
    ) -> io::Result<Clocks> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let must_stop = Arc::clone(&is_stopped);
        let run = move || {
            let waker = Waker::from(Arc::new(Unpark(thread::current())));
            let mut raft_ticks = Ticker::new(heartbeat, now());
            let mut store_ticks = Ticker::new(STORE_INTERVAL, raft_ticks.due);
            let (mut rest, mut last_heartbeat) = (StoreRest::default(), None);
            while !must_stop.load(Ordering::Acquire) && raft_node.connected() {
                let woken = now();
                if let Some(handled) = raft_ticks.poll(woken, &waker) {
                    raft_ticks.response = Some(Box::pin(raft_node.send(raft_node::Tick)));
                    // The leader sends its heartbeats on ticks.
                    let sent = published.is_leader().then_some(handled);
                    if is_late(mem::replace(&mut last_heartbeat, sent), sent, heartbeat) {
                        let peers = published.peers.load().len() as u64;
                        published.raft.late_heartbeats.fetch_add(peers, Ordering::Relaxed);
                    }
                }
                if store_ticks.poll(woken, &waker).is_some() {
                    let applied = published.state.load().applied_index;
                    if let Some(skipped) = rest.tick(applied, needs_every_tick(&published)) {
                        let tick = store::Tick { sent: woken, skipped };
                        store_ticks.response = Some(Box::pin(store.send(tick)));
                        check_snapshots(&snapshotter);
                    } else {
                        store_ticks.align_with(&raft_ticks);
                    }
                }
                // An actor that is behind unparks the thread when it responds.
                let tickers = [&raft_ticks, &store_ticks].into_iter();
                let due = tickers.filter(|ticker| !ticker.is_behind).map(|ticker| ticker.due).min();
                match due {
                    Some(due) => thread::park_timeout(due.saturating_duration_since(now())),
                    None => thread::park(),
                }
            }
        };
        let thread = thread::Builder::new().name("clock".to_owned()).spawn(run)?.thread().clone();
        Ok(Clocks { thread, is_stopped })
    }

    /// Stops the ticks.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

#[allow(clippy::disallowed_methods, reason = "this is the clock of the actors")]
fn now() -> Instant {
    Instant::now()
}

fn check_snapshots(snapshotter: &SnapshotterHandle) {
    // If the snapshotter is busy, try again on a later tick.
    if snapshotter.is_idle() {
        snapshotter.try_send(SnapshotterCommand::CheckDue);
    }
}

/// Returns whether the Store or Snapshotter has work that proceeds without new entries.
fn needs_every_tick(published: &PublishedState) -> bool {
    let state = published.state.load();
    state.leases().next().is_some()
        || state.trials().open().len() > 0
        || state.has_revisions_to_free()
        || published.memory.wanted_bytes.load(Ordering::Relaxed) > 0
        || published.memory.policy().is_near_limit
        || published.disk.is_scrubbing.load(Ordering::Relaxed)
}

/// Returns whether a heartbeat is late, which, as in etcd, means more than two intervals after the
/// previous one. A time is `None` if this member was not the leader then.
fn is_late(last: Option<Instant>, now: Option<Instant>, interval: Duration) -> bool {
    last.zip(now).is_some_and(|(last, now)| now.duration_since(last) > 2 * interval)
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// The response of an actor to a tick.
type Response = Pin<Box<dyn Future<Output = Result<(), MailboxError>>>>;

/// Decides when the next tick of one actor is due.
struct Ticker {
    period: Duration,
    due: Instant,
    /// When the last tick began.
    last: Instant,
    /// The response to that tick. It is not polled before the next one is due, so it wakes no thread.
    response: Option<Response>,
    /// Whether the next tick is due, and waits for that response.
    is_behind: bool,
}

impl Ticker {
    fn new(period: Duration, due: Instant) -> Ticker {
        Ticker { period, due, last: due, response: None, is_behind: false }
    }

    /// Begins the next tick if it is due and the previous one has been handled. Returns when that was
    /// handled, to within a period.
    fn poll(&mut self, now: Instant, waker: &Waker) -> Option<Instant> {
        if now < self.due {
            return None;
        }
        if let Some(response) = &mut self.response
            && response.as_mut().poll(&mut Context::from_waker(waker)).is_pending()
        {
            self.is_behind = true;
            return None;
        }
        self.response = None;
        // The interval between ticks may be longer but never shorter, because leases must not expire
        // early.
        let is_delayed = now > self.due + DELAY_TOLERATED;
        self.due = if is_delayed { now } else { self.due } + self.period;
        let began = mem::replace(&mut self.last, now);
        Some(if mem::take(&mut self.is_behind) { now } else { began })
    }

    /// Postpones the next tick to one of `other`, if they can share their wake-ups from then on.
    fn align_with(&mut self, other: &Ticker) {
        if self.period == other.period && !other.is_behind {
            let shared = if other.due < self.due { other.due + other.period } else { other.due };
            self.due = self.due.max(shared);
        }
    }
}

/// Leaves the Store and Snapshotter only one tick per second, once they have had no work for a second.
#[derive(Debug, Default)]
struct StoreRest {
    applied: Index,
    idle_ticks: u64,
    skipped: u64,
}

impl StoreRest {
    /// Returns the number of ticks that were skipped before this one, or `None` to skip it too.
    fn tick(&mut self, applied: Index, has_work: bool) -> Option<u64> {
        let has_applied = mem::replace(&mut self.applied, applied) != applied;
        self.idle_ticks = if has_applied || has_work { 0 } else { self.idle_ticks + 1 };
        if self.idle_ticks > TICKS_PER_SECOND && self.skipped + 1 < TICKS_PER_SECOND {
            self.skipped += 1;
            return None;
        }
        Some(mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    const PERIOD: Duration = Duration::from_millis(100);

    #[test]
    fn only_heartbeats_of_a_leader_can_be_late() {
        let first = now();
        let after = |millis| Some(first + Duration::from_millis(millis));
        for (last, now, expected) in [
            (after(0), after(100), false),
            (after(0), after(200), false),
            (after(0), after(201), true),
            (None, after(5000), false),
            (after(0), None, false),
        ] {
            assert_eq!(is_late(last, now, PERIOD), expected, "{last:?} {now:?}");
        }
    }

    #[test]
    fn a_tick_waits_for_the_previous_one_and_never_makes_up_for_a_delay() {
        let first = now();
        let at = |millis| first + Duration::from_millis(millis);
        let mut ticker = Ticker::new(PERIOD, first);
        let mut is_due = |millis| ticker.poll(at(millis), Waker::noop()).is_some();
        let due = [0, 99, 103, 200, 450, 500, 550].map(&mut is_due);
        assert_eq!(due, [true, false, true, true, true, false, true]);

        let (respond, response) = oneshot::channel();
        ticker.response = Some(Box::pin(response.map(Result::unwrap)));
        assert_eq!(ticker.poll(at(900), Waker::noop()), None);
        respond.send(Ok(())).unwrap();
        assert_eq!(ticker.poll(at(920), Waker::noop()), Some(at(920)));
        assert_eq!(ticker.poll(at(1020), Waker::noop()), Some(at(920)));
    }

    #[test]
    fn an_alignment_only_postpones_a_tick() {
        let first = now();
        let at = |millis| first + Duration::from_millis(millis);
        for (other, expected) in [(30, 130), (100, 100), (160, 160)] {
            let mut ticker = Ticker::new(PERIOD, at(100));
            ticker.align_with(&Ticker::new(PERIOD, at(other)));
            assert_eq!(ticker.due, at(expected));
        }
    }

    #[test]
    fn an_idle_store_learns_of_each_skipped_tick_and_work_ends_its_rest() {
        for (applied, has_work) in [(Index(1), false), (Index(0), true)] {
            let mut rest = StoreRest::default();
            let sent: Vec<u64> = (0..33).filter_map(|_| rest.tick(Index(0), false)).collect();
            assert_eq!(sent, [[0; 10].as_slice(), &[9, 9]].concat());
            assert_eq!(rest.tick(applied, has_work), Some(3));
            assert_eq!(rest.tick(applied, false), Some(0));
        }
    }
}
