//! What every mailbox reports.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

/// A registered mailbox: its current metrics, and its capacity, which a reload can change.
pub trait MailboxMetrics: std::fmt::Debug + Send + Sync {
    /// Returns the mailbox's name, as used in the `[mailbox]` configuration section.
    fn name(&self) -> &'static str;

    /// Returns the maximum number of queued requests.
    fn capacity(&self) -> usize;

    /// Changes the capacity. Queued requests stay queued, even if they exceed it.
    fn resize(&self, capacity: usize);

    /// Returns the number of queued requests.
    fn depth(&self) -> usize;

    fn peak(&self) -> &PeakDepth;

    /// Returns the capacity that the largest burst has needed. A burst lasts until the mailbox is
    /// empty, and includes its rejected messages.
    fn demand(&self) -> usize {
        self.peak().get()
    }

    /// Returns the number of queued bytes, or `None` if bytes are not tracked.
    fn bytes(&self) -> Option<usize>;

    /// Returns the number of requests rejected so far.
    fn rejected(&self) -> u64;

    /// Returns how often a message has found no room, whether it was rejected or only delayed.
    fn overflows(&self) -> u64;

    /// Returns the queue time histogram: the bucket counts, the sum and the number of requests.
    /// `None` if messages are not timed.
    fn queue_time(&self) -> Option<(Vec<u64>, Duration, u64)>;
}

/// The highest depth of a mailbox in the current window and the one before it. It shows the bursts
/// that fall between two scrapes.
#[derive(Debug, Default)]
pub struct PeakDepth {
    current: AtomicUsize,
    previous: AtomicUsize,
}

impl PeakDepth {
    /// The length of a window, which is Prometheus's default scrape interval.
    pub const WINDOW: Duration = Duration::from_secs(60);

    pub fn record(&self, depth: usize) {
        // A load alone leaves the cache line shared between the cores.
        if depth > self.current.load(Ordering::Relaxed) {
            self.current.fetch_max(depth, Ordering::Relaxed);
        }
    }

    pub fn get(&self) -> usize {
        self.current.load(Ordering::Relaxed).max(self.previous.load(Ordering::Relaxed))
    }

    /// Starts the next window at the mailbox's present depth.
    pub fn start_window(&self, depth: usize) {
        self.previous.store(self.current.swap(depth, Ordering::Relaxed), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_lasts_until_the_end_of_the_next_window() {
        let peak = PeakDepth::default();
        peak.record(9);
        peak.record(4);
        let later = [2, 0, 0].map(|depth| {
            peak.start_window(depth);
            peak.get()
        });
        assert_eq!(later, [9, 2, 0]);
    }
}
