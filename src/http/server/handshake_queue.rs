//! Decides when the TLS handshakes of a thread begin.
//!
//! A handshake takes as much CPU time as dozens of requests. If a herd's handshakes all began together,
//! other clients would wait for them, and they would all end late, perhaps after their deadline. So
//! only a few begin each time that the thread has run its other tasks.
//!
//! They begin in order of arrival while the oldest can still finish in time, so that no client of a
//! herd times out needlessly. Beyond that, the newest goes first, because its client has the most time
//! left. It also gets some turns anyway, so that a health check does not wait for a whole herd.
//!
//! The server's first reply is about half of the work. The other half needs a turn too, because thousands of
//! clients can answer together. It keeps its place, except after a long wait: with TLS 1.3, a client's
//! handshake ends with the first reply, so the second half can go behind the clients whose time is running.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use tokio::{sync::Notify, time::Instant};

/// The number of handshakes that begin together.
const TURNS_MAX: usize = 8;
/// How often a turn lets new connections go first, at most.
const YIELDS_MAX: usize = 32;
/// The longest wait after which a handshake can still finish in time. Go's clients allow 10 seconds.
const TIMELY_WAIT_MAX: Duration = Duration::from_millis(9500);
/// The wait after which the second half of a handshake queues again.
const LONG_WAIT: Duration = Duration::from_secs(3);
/// The newest handshake gets at least one in this many turns.
const NEWEST_PERIOD: u64 = 16;

thread_local! {
    static QUEUE: Rc<RefCell<Queue>> = Rc::default();
}

#[derive(Default)]
struct Queue {
    next_number: u64,
    granted: usize,
    /// The number of turns that have been passed on.
    passed: u64,
    /// The handshakes that have yet to begin.
    waiting: Waiting,
    /// The second halves that have queued again.
    deferred: Waiting,
}

/// Turns that have not been granted, oldest first, and since when they wait.
type Waiting = BTreeMap<u64, (Instant, Rc<Notify>)>;

impl Queue {
    /// Removes the handshake whose turn is next. `is_late` if the last one had lost its client.
    fn pop(&mut self, is_late: bool) -> Option<Rc<Notify>> {
        let Queue { waiting, deferred, passed, .. } = self;
        *passed += 1;
        let next = match waiting.first_key_value() {
            None => deferred.pop_first(),
            Some((_, (since, _))) if is_late || since.elapsed() > TIMELY_WAIT_MAX => {
                deferred.pop_first().or_else(|| waiting.pop_last())
            }
            Some(_) if passed.is_multiple_of(NEWEST_PERIOD) => waiting.pop_last(),
            Some((oldest, _)) if deferred.keys().next().is_some_and(|it| it < oldest) => {
                deferred.pop_first()
            }
            Some(_) => waiting.pop_first(),
        };
        next.map(|(_, (_, grant))| grant)
    }
}

/// A handshake's turn. Dropping it leaves the queue, or passes the turn on.
pub struct Turn {
    queue: Rc<RefCell<Queue>>,
    number: u64,
    /// `None` if the turn was granted immediately.
    grant: Option<Rc<Notify>>,
    since: Instant,
    is_abandoned: bool,
}

impl Turn {
    /// Enters this thread's queue.
    pub fn request() -> Turn {
        Turn::enter(|queue| &mut queue.waiting, None)
    }

    /// Enters `line` at `place`, or else at its end.
    fn enter(line: fn(&mut Queue) -> &mut Waiting, place: Option<u64>) -> Turn {
        let since = Instant::now();
        let shared = QUEUE.with(Rc::clone);
        let mut queue = shared.borrow_mut();
        let number = place.unwrap_or(queue.next_number);
        queue.next_number += u64::from(place.is_none());
        let grant = (queue.granted == TURNS_MAX).then(Rc::<Notify>::default);
        match &grant {
            Some(grant) => _ = line(&mut queue).insert(number, (since, Rc::clone(grant))),
            None => queue.granted += 1,
        }
        drop(queue);
        Turn { queue: shared, number, grant, since, is_abandoned: false }
    }

    /// Returns a future that completes when the turn is granted, or `None` if there is no need to wait.
    pub fn wait(&self) -> Option<impl Future<Output = ()>> {
        self.grant.as_deref().map(Notify::notified)
    }

    /// Whether the second half of the handshake must be [deferred](Self::defer).
    pub fn has_waited_long(&self) -> bool {
        self.since.elapsed() > LONG_WAIT
    }

    /// Whether older handshakes are still waiting. The second half must then not wait behind them.
    pub fn has_overtaken(&self) -> bool {
        let Queue { waiting, deferred, .. } = &*self.queue.borrow();
        [waiting, deferred].iter().any(|line| line.range(..self.number).next().is_some())
    }

    /// Ends this turn, and waits at the end of the queue for one for the second half of the handshake.
    pub async fn defer(self) -> Turn {
        self.end().await;
        Turn::for_second_half(None).await
    }

    /// Ends this turn, waits for `answer`, and then waits in the same place for another turn.
    pub async fn pause(self, answer: impl Future<Output = ()>) -> Turn {
        let place = self.number;
        self.end().await;
        answer.await;
        Turn::for_second_half(Some(place)).await
    }

    async fn for_second_half(place: Option<u64>) -> Turn {
        let turn = Turn::enter(|queue| &mut queue.deferred, place);
        if let Some(granted) = turn.wait() {
            granted.await;
        }
        turn
    }

    /// Ends a turn whose client has given up. Clients can be less patient than [`TIMELY_WAIT_MAX`].
    pub fn abandon(mut self) {
        self.is_abandoned = true;
    }

    /// Passes the turn on once the thread has run its ready tasks and has checked its sockets.
    ///
    /// Connections reach this queue in the order of their arrival. If many are arriving, the turn
    /// waits for them too, because the newest here would otherwise be old already.
    pub async fn end(self) {
        for _ in 0..YIELDS_MAX {
            let before = self.queue.borrow().next_number;
            tokio::task::yield_now().await;
            if self.queue.borrow().next_number - before <= TURNS_MAX as u64 {
                return;
            }
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queue = self.queue.borrow_mut();
        if queue
            .waiting
            .remove(&self.number)
            .or_else(|| queue.deferred.remove(&self.number))
            .is_none()
        {
            match queue.pop(self.is_abandoned) {
                Some(next) => next.notify_one(),
                None => queue.granted -= 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn is_granted(turn: &Turn) -> bool {
        turn.wait().is_none_or(|grant| grant.now_or_never().is_some())
    }

    #[test]
    fn a_turn_waits_for_a_flood_of_connections_but_not_forever() {
        for (arrivals, expected) in [(TURNS_MAX, 1), (TURNS_MAX + 1, YIELDS_MAX)] {
            let (mut end, mut yields) = (Box::pin(Turn::request().end()), 0);
            while end.as_mut().now_or_never().is_none() {
                (0..arrivals).for_each(|_| drop(Turn::request()));
                yields += 1;
            }
            assert_eq!(yields, expected);
        }
    }

    /// Takes all turns, and queues `N` more.
    fn queued<const N: usize>() -> (Vec<Turn>, [Turn; N]) {
        let running: Vec<_> = (0..TURNS_MAX).map(|_| Turn::request()).collect();
        assert!(running.iter().all(is_granted));
        (running, [(); N].map(|()| Turn::request()))
    }

    #[test]
    fn the_newest_goes_first_once_the_oldest_is_late() {
        let (mut running, waiting) = queued::<5>();
        let granted = || waiting.iter().position(is_granted);
        running.pop();
        assert_eq!(granted(), Some(0));
        running.pop().unwrap().abandon();
        assert_eq!(granted(), Some(4));
        running.pop();
        assert_eq!(granted(), Some(1));
        running[0].queue.borrow_mut().waiting.values_mut().for_each(|it| it.0 -= TIMELY_WAIT_MAX);
        running.pop();
        assert_eq!(granted(), Some(3));
    }

    #[test]
    fn a_second_half_waits_for_earlier_arrivals_unless_they_are_late() {
        let (mut running, [earlier]) = queued();
        let defer = || Turn::enter(|queue| &mut queue.deferred, None);
        let turns = [earlier, defer(), Turn::request(), defer(), Turn::request()];
        let mut next = || {
            running.pop();
            turns.iter().position(is_granted)
        };
        assert_eq!([next(), next()], [Some(0), Some(1)]);
        turns[0].queue.borrow_mut().waiting.values_mut().for_each(|it| it.0 -= TIMELY_WAIT_MAX * 2);
        assert_eq!([next(), next(), next()], [Some(3), Some(4), Some(2)]);
    }

    #[tokio::test]
    async fn a_second_half_needs_a_turn_and_keeps_its_place() {
        let (mut running, [next, later]) = queued();
        let first = running.remove(0);
        assert!(!first.has_overtaken() && later.has_overtaken());
        let mut second_half = Box::pin(first.pause(async {}));
        for _ in 0..3 {
            assert!(second_half.as_mut().now_or_never().is_none());
        }
        assert!(is_granted(&next));
        running.pop();
        let second_half = second_half.now_or_never();
        assert!(second_half.is_some() && !is_granted(&later));
    }

    #[test]
    fn a_newcomer_does_not_wait_for_a_whole_herd() {
        let ((running, herd), newcomer) = (queued::<100>(), Turn::request());
        drop(running);
        let mut herd = herd.into_iter();
        herd.by_ref().take(NEWEST_PERIOD as usize).for_each(drop);
        assert!(is_granted(&newcomer));
    }

    #[test]
    fn only_a_granted_turn_is_passed_on() {
        let (mut running, [oldest, middle, newest]) = queued();
        oldest.abandon();
        assert!(!is_granted(&middle) && !is_granted(&newest));
        running.pop();
        assert!(is_granted(&middle) && !is_granted(&newest));
        drop((middle, newest, running));
        let turns: Vec<_> = (0..=TURNS_MAX).map(|_| Turn::request()).collect();
        assert_eq!(turns.iter().filter(|turn| is_granted(turn)).count(), TURNS_MAX);
    }
}
