//! Finds good values in the history for an instance that starts while nobody has confirmed its keys.

use callboard_client::{
    error::CommandError, output::shown, rpc::server_error::ServerErrorKind, system::supervisor,
};
use rustix::process::Signal;
use tokio::time::sleep;

use super::{
    Instance, RETRY_DELAY, Reader, Recipe,
    engine::{Baseline, KeyState, StoredAttempt, find_baseline},
    lock::RollingLock,
};
use crate::keys::undone::before_undone_trial;

impl<R: Recipe> Instance<'_, R> {
    /// Returns what the keys produced before the change of the `attempts`, if that can be read. If the
    /// change is rejected and that history is gone, waits for other keys or attempts, and updates both.
    pub(super) async fn read_baseline(
        &mut self,
        lock: &RollingLock<'_>,
        attempts: &mut Vec<StoredAttempt>,
    ) -> Result<Option<R::Content>, CommandError> {
        let context = self.reader.context;
        while let Some(baseline) = find_baseline(&self.keys, attempts) {
            let rejection = match (self.read_good(lock, &baseline).await, &baseline.rejection) {
                (Err(error), Some(rejection))
                    if error.server_error == Some(ServerErrorKind::Compacted) =>
                {
                    rejection
                }
                (read, _) => return Ok(read.ok().flatten()),
            };
            context.note(format_args!(
                "{} has rejected the current keys, and their earlier values have been compacted; \
                 waiting until the keys are written, or {} is deleted",
                shown(rejection.attempt.watcher.as_bytes()),
                shown(&rejection.key),
            ));
            let wait = Box::pin(async {
                let is_held = |keys: &KeyState<R::Content>, attempts: &[StoredAttempt]| {
                    find_baseline(keys, attempts).is_some_and(|it| {
                        it.revision == baseline.revision && it.rejection.is_some()
                    })
                };
                while is_held(&self.keys, attempts) {
                    sleep(RETRY_DELAY).await;
                    // In this order, the keys have the write that has ended an attempt.
                    if let Ok(found) = lock.read_attempts(0).await
                        && let Ok((keys, error)) = self.reader.read().await
                    {
                        *attempts = found;
                        (self.keys, self.error) = (keys, error);
                    }
                }
                Ok(())
            });
            if let Some(signal) =
                supervisor::until_signal(&[Signal::INT, Signal::TERM], wait).await?
            {
                signal.terminate_process();
            }
        }
        Ok(None)
    }

    /// Reads the keys at a baseline. The instance that has recorded it may have confirmed a change that
    /// another has rejected, or whose trial has failed. The keys are then read before that change, if it
    /// is known where.
    async fn read_good(
        &self,
        lock: &RollingLock<'_>,
        baseline: &Baseline,
    ) -> Result<Option<R::Content>, CommandError> {
        let Reader { context, recipe, source, .. } = &self.reader;
        let mut revision = baseline.revision;
        loop {
            if let Some(earlier) = before_undone_trial(context, &self.keys.ranges, revision).await?
            {
                revision = earlier;
                continue;
            }
            let read = source.read_at(revision, async |reader| {
                Ok((recipe.prepare(reader).await?.content, reader.version()))
            });
            let (content, version) = read.await?;
            let attempts = lock.read_attempts(revision).await?;
            let mut attempts = attempts.iter().map(|stored| &stored.attempt);
            let Some(rejection) = attempts
                .find(|it| it.is_rejected && it.version == version && it.ranges == baseline.ranges)
            else {
                return content.map(Some);
            };
            let Some(earlier) = rejection.baseline.filter(|it| *it < revision) else {
                return Ok(None);
            };
            revision = earlier;
        }
    }
}
