//! Limits pending TLS handshakes on the peer port. Anyone can start a handshake, so permits are
//! scarce. When all are in use, a new handshake evicts the oldest. A member completes its handshake
//! quickly, so it can connect even while others hold many connections open.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use tokio::sync::Notify;

/// Maximum number of concurrent handshakes.
pub const HANDSHAKES_MAX: usize = 128;

/// The pending handshakes of one listener.
#[derive(Debug, Default)]
pub struct PendingHandshakes {
    next_number: Cell<u64>,
    /// Handshakes by sequence number, oldest first. Each is notified on eviction.
    open: RefCell<BTreeMap<u64, Rc<Notify>>>,
}

/// A guard that keeps a handshake registered until dropped.
#[derive(Debug)]
pub struct HandshakePermit {
    handshakes: Rc<PendingHandshakes>,
    number: u64,
    eviction: Rc<Notify>,
}

impl PendingHandshakes {
    /// Registers a handshake. At `HANDSHAKES_MAX` it evicts the oldest.
    pub fn begin(self: &Rc<Self>) -> HandshakePermit {
        let mut open = self.open.borrow_mut();
        if open.len() >= HANDSHAKES_MAX
            && let Some((_, longest)) = open.pop_first()
        {
            longest.notify_one();
        }
        let number = self.next_number.get();
        self.next_number.set(number + 1);
        let eviction = Rc::<Notify>::default();
        open.insert(number, Rc::clone(&eviction));
        HandshakePermit { handshakes: Rc::clone(self), number, eviction }
    }
}

impl HandshakePermit {
    /// Completes when a newer handshake takes this permit.
    pub async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.handshakes.open.borrow_mut().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_oldest_handshake_is_evicted_for_a_new_one() {
        let handshakes = Rc::<PendingHandshakes>::default();
        let mut all: Vec<HandshakePermit> =
            (0..HANDSHAKES_MAX).map(|_| handshakes.begin()).collect();
        drop(all.remove(0)); // completed
        all.push(handshakes.begin());
        let gone = |permit: &HandshakePermit| permit.evicted().now_or_never().is_some();
        assert!(!all.iter().any(gone), "a permit was free");
        let more = [handshakes.begin(), handshakes.begin()];
        let sent: Vec<bool> = all.iter().chain(&more).map(gone).collect();
        let first_two: Vec<bool> = (0..sent.len()).map(|at| at < 2).collect();
        assert_eq!(sent, first_two);
        drop((all, more));
        assert!(handshakes.open.borrow().is_empty());
    }
}
