//! The budgets for request work that runs on the blocking pool. Many connections share a thread,
//! and must neither be blocked nor lose their share of the CPU.

use std::sync::{Arc, LazyLock};

use super::budget::Budget;
use crate::actors::mailbox::MailboxLimiter;

/// One budget for each kind of job, so that no kind waits for another, or for large reads.
pub struct Jobs {
    /// Encoding and sorting long responses.
    pub encodings: Arc<Budget>,
    /// Passes over the whole state, such as hashes.
    pub state_scans: Arc<Budget>,
    /// Snapshots for clients, each of which keeps an old state in memory.
    pub snapshots: Arc<Budget>,
    /// Requests for reports, each of which holds the parts of all members.
    pub reports: Arc<Budget>,
    /// The work for those reports.
    pub report_scans: Arc<Budget>,
    pub password_hashes: Arc<Budget>,
}

/// Like the cores, these budgets belong to the process.
pub static JOBS: LazyLock<Jobs> = LazyLock::new(|| {
    let budget = |running_max, waiting_max| {
        let budget = Budget::new(MailboxLimiter::new("jobs", waiting_max), None);
        budget.set_limits(running_max, usize::MAX);
        budget
    };
    Jobs {
        encodings: budget(4, usize::MAX),
        state_scans: budget(2, usize::MAX),
        snapshots: budget(8, usize::MAX),
        reports: budget(4, usize::MAX),
        report_scans: budget(1, usize::MAX),
        password_hashes: budget(2, 128),
    }
});

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::types::ConnectionId;

    #[actix::test]
    async fn jobs_use_a_limited_number_of_threads() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        static RUNNING_MAX: AtomicUsize = AtomicUsize::new(0);
        let work = || {
            RUNNING_MAX.fetch_max(RUNNING.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            (0..1000).for_each(|_| std::thread::yield_now());
            RUNNING.fetch_sub(1, Ordering::SeqCst);
        };
        let jobs = (0..100).map(|_| JOBS.encodings.run(ConnectionId::MEMBER, work));
        let done = futures_util::future::join_all(jobs).await;
        assert!(done.iter().all(Result::is_ok));
        assert!(RUNNING_MAX.load(Ordering::SeqCst) <= 4);
    }
}
