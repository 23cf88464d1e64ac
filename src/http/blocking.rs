//! Runs CPU-heavy request work, such as large ranges and encoding long responses, on the blocking
//! pool. Connections share their threads with actors, which must not be blocked.

use tokio::sync::{Semaphore, oneshot};

use crate::service::activity::trace::Stage;

/// Maximum number of concurrent jobs, so that actors and other requests keep a share of the CPU.
/// Additional jobs are queued; a queued job is dropped with its request.
const JOBS_MAX: usize = 4;
static JOB_PERMITS: Semaphore = Semaphore::const_new(JOBS_MAX);

/// Runs `work` on the blocking pool. Returns `None` if the runtime shuts down first.
pub async fn run_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Option<R> {
    let (sender, result) = oneshot::channel();
    let job = move || _ = sender.send(work()); // the request may have been dropped
    run_job(Box::new(job)).await;
    let _stage = Stage::Read.start();
    result.await.ok()
}

/// Spawns a job. The job is boxed so that the large task code is not monomorphized for each type of
/// work.
async fn run_job(job: Box<dyn FnOnce() + Send>) {
    let _stage = Stage::Queue.start();
    let Ok(permit) = JOB_PERMITS.acquire().await else { return };
    tokio::task::spawn_blocking(move || {
        job();
        drop(permit); // held until now: the job completes even if its request is dropped
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[actix::test]
    async fn jobs_use_a_limited_number_of_threads() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        static RUNNING_MAX: AtomicUsize = AtomicUsize::new(0);
        let work = || {
            RUNNING_MAX.fetch_max(RUNNING.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            (0..1000).for_each(|_| std::thread::yield_now());
            RUNNING.fetch_sub(1, Ordering::SeqCst);
        };
        let jobs = (0..100).map(|_| run_blocking(work));
        let done = futures_util::future::join_all(jobs).await;
        assert!(done.iter().all(Option::is_some));
        assert!(RUNNING_MAX.load(Ordering::SeqCst) <= JOBS_MAX);
    }
}
