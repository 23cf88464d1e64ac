//! Shares the service catalog between `/services`, DNS and `/metrics`.
//!
//! Readers bring the catalog up to date when they need it, so it adds nothing to the cost of a
//! write.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::{sync::Mutex, task::spawn_blocking};

use crate::storage::{catalog::ServiceCatalog, mvcc::State};

/// An update that visits more keys than this must not run on a thread that actors share.
const INLINE_WORK_MAX: usize = 400;

/// The most recent catalog that any reader has computed.
#[derive(Debug)]
pub struct SharedCatalog {
    latest: ArcSwap<ServiceCatalog>,
    /// Held during an update on the blocking pool, so that concurrent readers share its result.
    updating: Arc<Mutex<()>>,
}

impl SharedCatalog {
    /// Creates the catalog of the keys under `prefix`.
    pub fn new(prefix: &str) -> Arc<SharedCatalog> {
        let latest = ArcSwap::from_pointee(ServiceCatalog::new(prefix));
        Arc::new(SharedCatalog { latest, updating: Arc::default() })
    }

    /// Returns the catalog without updating it.
    pub fn latest(&self) -> Arc<ServiceCatalog> {
        self.latest.load_full()
    }

    /// Returns a catalog that is at least as recent as `state`, computing it on this thread.
    pub fn update(&self, state: &State) -> Arc<ServiceCatalog> {
        let mut catalog = self.latest();
        if catalog.revision() < state.revision {
            Arc::make_mut(&mut catalog).update(state);
            self.latest.rcu(|latest| {
                Arc::clone(if latest.revision() < catalog.revision() { &catalog } else { latest })
            });
        }
        catalog
    }

    fn update_if_cheap(&self, state: &State) -> Option<Arc<ServiceCatalog>> {
        let catalog = self.latest.load();
        let is_cheap = catalog.revision() >= state.revision
            || catalog.is_update_within(state, INLINE_WORK_MAX);
        is_cheap.then(|| self.update(state))
    }

    /// Like [`SharedCatalog::update`], but runs a large update on the blocking pool. Returns `None`
    /// if the runtime shuts down first.
    pub async fn current(self: &Arc<Self>, state: Arc<State>) -> Option<Arc<ServiceCatalog>> {
        if let Some(catalog) = self.update_if_cheap(&state) {
            return Some(catalog);
        }
        let guard = Arc::clone(&self.updating).lock_owned().await;
        if let Some(catalog) = self.update_if_cheap(&state) {
            return Some(catalog);
        }
        let shared = Arc::clone(self);
        let update = spawn_blocking(move || {
            let _guard = guard;
            shared.update(&state)
        });
        update.await.ok()
    }

    /// Returns the catalog without waiting. If the update is large, this starts it on the blocking
    /// pool and returns the previous catalog.
    pub fn recent(self: &Arc<Self>, state: Arc<State>) -> Arc<ServiceCatalog> {
        if let Some(catalog) = self.update_if_cheap(&state) {
            return catalog;
        }
        if let Ok(guard) = Arc::clone(&self.updating).try_lock_owned() {
            let shared = Arc::clone(self);
            spawn_blocking(move || {
                let _guard = guard;
                shared.update(&state);
            });
        }
        self.latest()
    }
}
