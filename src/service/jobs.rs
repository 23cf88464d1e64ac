//! The budgets for request work that runs on the blocking pool. Many connections share a thread,
//! and must neither be blocked nor lose their share of the CPU.

use std::sync::{Arc, LazyLock};

use super::{blocking::run_blocking, error::RequestError, load::trace::Stage};
use crate::{
    actors::mailbox::MailboxLimiter,
    memory::{Budget, BudgetPermit, Holder},
};

/// One budget for each kind of job, so that no kind waits for another, or for large reads.
pub struct Jobs {
    /// Encoding and sorting long responses.
    pub encodings: JobQueue,
    /// Passes over the whole state, such as hashes.
    pub state_scans: JobQueue,
    /// Snapshots for clients, each of which keeps an old state in memory.
    pub snapshots: JobQueue,
    /// Requests for reports, each of which holds the parts of all members.
    pub reports: JobQueue,
    /// The work for those reports.
    pub report_scans: JobQueue,
}

/// Like the cores, these budgets belong to the process.
pub static JOBS: LazyLock<Jobs> = LazyLock::new(|| {
    let budget = |running_max| {
        let budget = Budget::new(None, Some(Box::new(MailboxLimiter::new("jobs", usize::MAX))));
        budget.set_limits(running_max, usize::MAX);
        JobQueue(budget)
    };
    Jobs {
        encodings: budget(4),
        state_scans: budget(2),
        snapshots: budget(8),
        reports: budget(4),
        report_scans: budget(1),
    }
});

/// Limits how many jobs of one kind run at once, and serves their clients round-robin.
pub struct JobQueue(Arc<Budget>);

impl JobQueue {
    /// Runs `work` on the blocking pool, and releases its permit there. A request that is not being
    /// polled, because its client does not read, thus holds no permit.
    pub async fn run<T: Send + 'static>(
        &self,
        holder: impl Into<Holder>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let queued = Stage::Queue.start();
        let permit = self.enter(holder).await?;
        drop(queued);
        let _stage = Stage::Read.start();
        run_blocking(move || (work(), permit).0).await
    }

    pub async fn enter(&self, holder: impl Into<Holder>) -> Result<BudgetPermit, RequestError> {
        Ok(self.0.wait(holder, 0, 0).await?)
    }

    pub fn try_enter(&self, holder: impl Into<Holder>) -> Option<BudgetPermit> {
        self.0.try_enter(holder, 0)
    }
}

/// Runs `work` on the blocking pool. The permit lasts until it ends, even if the request is dropped.
pub async fn run_with<T: Send + 'static>(
    permit: BudgetPermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<(T, BudgetPermit), RequestError> {
    let _stage = Stage::Read.start();
    run_blocking(move || (work(), permit)).await
}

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
