//! Serves connections on the calling thread, which also runs the actors.
//!
//! Requests then reach RaftNode and Store without a cross-thread wakeup, which is the dominant cost
//! on small machines. On large machines, the worker pool has higher throughput.

use std::{rc::Rc, sync::Arc, time::Duration};

use actix_web::dev::{Service, ServiceFactory};
use tokio::sync::Semaphore;
use tracing::warn;

use crate::{
    http::server::{ListenerConfig, connections, unix::Listener},
    service::ApiContext,
};

/// Serves connections from several listeners on one thread, with a shared limit.
pub struct LocalWorker {
    permits: Arc<Semaphore>,
    connections_max: u32,
}

impl LocalWorker {
    /// Creates a worker for at most `connections_max` concurrent connections. Excess connections
    /// wait in the listen queue.
    pub fn new(connections_max: usize) -> LocalWorker {
        let connections_max = connections_max.clamp(1, 1 << 20) as u32;
        LocalWorker { permits: Arc::new(Semaphore::new(connections_max as usize)), connections_max }
    }

    /// Serves a listener until the member shuts down. Must be called inside a `LocalSet`.
    pub(super) fn serve<L: Listener + 'static>(
        &self,
        api: &Arc<ApiContext>,
        config: ListenerConfig,
        listener: L,
    ) {
        let (api, permits) = (Arc::clone(api), Arc::clone(&self.permits));
        actix::spawn(async move {
            let factory = connections(&api, &config);
            let Ok(service) = factory.new_service(()).await else {
                return warn!("failed to create the HTTP service for a listener");
            };
            tokio::select! {
                () = accept(listener, permits, Rc::new(service)) => {}
                () = api.shutdown.triggered() => {}
            }
        });
    }

    /// Waits up to `timeout` for all connections to close.
    pub async fn wait_until_closed(&self, timeout: Duration) {
        let all = self.permits.acquire_many(self.connections_max);
        if tokio::time::timeout(timeout, all).await.is_err() {
            warn!("closing connections that are still open after the shutdown timeout");
        }
    }
}

async fn accept<L, S>(listener: L, permits: Arc<Semaphore>, service: Rc<S>)
where
    L: Listener,
    S: Service<L::Stream> + 'static,
{
    /// Delay after an accept error, which most likely means that file descriptors are exhausted
    /// until a connection closes.
    const RETRY_DELAY: Duration = Duration::from_millis(100);
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        match listener.next().await {
            Ok(connection) => {
                let service = Rc::clone(&service);
                actix::spawn(async move {
                    _ = service.call(connection).await; // connection errors only concern the client
                    drop(permit);
                });
            }
            Err(error) => {
                warn!(%error, "failed to accept a connection; retrying after a delay");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
