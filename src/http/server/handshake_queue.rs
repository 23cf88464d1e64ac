//! Decides when the TLS handshakes of a thread begin.
//!
//! A handshake takes as much CPU time as dozens of requests. If a herd's handshakes all began together,
//! other clients would wait for them, and they would all end late, perhaps after their deadline. So
//! only a few begin each time that the thread has run its other tasks.
//!
//! The newest goes first. Its client has the most time left, whereas the client of the oldest is about
//! to give up. A health check that arrives after a herd also gets ahead of it that way.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use tokio::sync::Notify;

/// The number of handshakes that begin together.
const TURNS_MAX: usize = 8;
/// How often a turn lets new connections go first, at most.
const YIELDS_MAX: usize = 32;

thread_local! {
    static QUEUE: Rc<RefCell<Queue>> = Rc::default();
}

#[derive(Default)]
struct Queue {
    next_number: u64,
    granted: usize,
    /// The turns that have not been granted, oldest first.
    waiting: BTreeMap<u64, Rc<Notify>>,
}

/// A handshake's turn. Dropping it leaves the queue, or passes the turn on.
pub struct Turn {
    queue: Rc<RefCell<Queue>>,
    number: u64,
    /// `None` if the turn was granted immediately.
    grant: Option<Rc<Notify>>,
}

impl Turn {
    /// Enters this thread's queue.
    pub fn request() -> Turn {
        let shared = QUEUE.with(Rc::clone);
        let mut queue = shared.borrow_mut();
        let number = queue.next_number;
        queue.next_number += 1;
        let grant = (queue.granted == TURNS_MAX).then(Rc::<Notify>::default);
        match &grant {
            Some(grant) => _ = queue.waiting.insert(number, Rc::clone(grant)),
            None => queue.granted += 1,
        }
        drop(queue);
        Turn { queue: shared, number, grant }
    }

    /// Returns a future that completes when the turn is granted, or `None` if there is no need to wait.
    pub fn wait(&self) -> Option<impl Future<Output = ()>> {
        self.grant.as_deref().map(Notify::notified)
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
        if queue.waiting.remove(&self.number).is_none() {
            match queue.waiting.pop_last() {
                Some((_, newest)) => newest.notify_one(),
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

    #[test]
    fn the_newest_waiting_handshake_goes_first() {
        let mut running: Vec<_> = (0..TURNS_MAX).map(|_| Turn::request()).collect();
        assert!(running.iter().all(is_granted));
        let [oldest, middle, newest] = [(); 3].map(|()| Turn::request());
        drop(newest); // its client has left, which frees no turn
        assert!(!is_granted(&oldest) && !is_granted(&middle));
        running.pop();
        assert!(!is_granted(&oldest) && is_granted(&middle));
        drop(middle);
        assert!(is_granted(&oldest));
        drop((oldest, running));
        let turns: Vec<_> = (0..=TURNS_MAX).map(|_| Turn::request()).collect();
        assert_eq!(turns.iter().filter(|turn| is_granted(turn)).count(), TURNS_MAX);
    }
}
