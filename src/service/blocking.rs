//! Runs a request's work on the blocking pool. The caller limits how much runs concurrently.

use tokio::sync::oneshot;

use super::error::RequestError;

/// Runs `work` on the blocking pool. Fails if the member stops first.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    let (sender, result) = oneshot::channel();
    // Boxed, so that the large task code is not monomorphized for each type of work.
    let job: Box<dyn FnOnce() + Send> = Box::new(move || _ = sender.send(work()));
    crate::actors::background::spawn_blocking(job);
    result.await.map_err(|_| RequestError::Stopped)
}
