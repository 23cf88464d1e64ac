//! A task whose result several clients wait for.

use std::sync::{Arc, Mutex};

use tokio::{
    sync::SetOnce,
    task::{AbortHandle, spawn_local},
};

use crate::proxy::lock;

/// Runs on the worker that has started it, and ends when no client holds it any more. The clients may
/// be on any worker.
pub struct SharedTask<T> {
    result: SetOnce<T>,
    running: Mutex<Option<AbortHandle>>,
}

impl<T: 'static> SharedTask<T> {
    pub fn spawn(work: impl Future<Output = T> + 'static) -> Arc<SharedTask<T>> {
        let task = Arc::new(SharedTask { result: SetOnce::new(), running: Mutex::new(None) });
        task.replace(work);
        task
    }

    /// Makes the clients wait for the result of `work` instead.
    pub fn replace(self: &Arc<Self>, work: impl Future<Output = T> + 'static) {
        // Boxed, because the block below would hold it twice.
        let (task, work) = (Arc::downgrade(self), Box::pin(work));
        let running = spawn_local(async move {
            let result = work.await;
            if let Some(task) = task.upgrade() {
                _ = task.result.set(result); // the replaced work may have finished first
            }
        });
        if let Some(replaced) = lock(&self.running).replace(running.abort_handle()) {
            replaced.abort();
        }
    }

    pub fn is_finished(&self) -> bool {
        self.result.initialized()
    }

    pub async fn result(&self) -> &T {
        self.result.wait().await
    }
}

impl<T> Drop for SharedTask<T> {
    fn drop(&mut self) {
        if let Some(running) = lock(&self.running).take() {
            running.abort();
        }
    }
}
