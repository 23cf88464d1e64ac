//! Keeps the senders that share a mailbox from starving each other.

use std::sync::{Arc, atomic::Ordering};

use super::{MailboxError, MailboxLimiter, MailboxPermit};

/// One sender's right to have one message in a mailbox, however full that is.
///
/// Senders that take turns in a fixed order would otherwise find the mailbox full every time.
#[derive(Debug, Default)]
pub struct Reservation {
    /// Each of the sender's permits holds a clone.
    permits: Arc<()>,
}

impl Reservation {
    /// Acquires a permit for a message of the given size. Fails only if the mailbox is full and
    /// already has a message of this sender.
    pub fn try_acquire(
        &self,
        limiter: &Arc<MailboxLimiter>,
        bytes: usize,
    ) -> Result<MailboxPermit, MailboxError> {
        let mut permit = if Arc::strong_count(&self.permits) == 1 {
            let mut permit = limiter.force_acquire();
            limiter.bytes.fetch_add(bytes, Ordering::Relaxed);
            permit.bytes = bytes;
            permit
        } else {
            limiter.try_acquire_bytes(bytes)?
        };
        permit.reservation = Some(Arc::clone(&self.permits));
        Ok(permit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::MailboxMetrics as _;

    #[test]
    fn a_full_mailbox_admits_one_message_of_each_sender() {
        for (capacity, bytes_max) in [(1, 1000), (100, 10)] {
            let limiter = MailboxLimiter::of_bytes("test", capacity, bytes_max);
            let senders: [Reservation; 4] = Default::default();
            let send = || senders.iter().flat_map(|sender| sender.try_acquire(&limiter, 10));
            let mut queued: Vec<_> = send().collect();
            assert_eq!((queued.len(), limiter.bytes(), limiter.rejected()), (4, Some(40), 0));
            assert_eq!((send().count(), limiter.rejected()), (0, 4));
            queued.pop();
            assert_eq!(send().count(), 1);
            queued.clear();
            assert_eq!((limiter.depth(), limiter.bytes()), (0, Some(0)));
        }
    }
}
