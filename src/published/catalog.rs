//! Shares the service catalog between `/services`, DNS and `/metrics`.
//!
//! Readers bring the catalog up to date when they need it, so no write waits for it, and it takes
//! no memory until the first reader.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::{sync::Mutex, task::spawn_blocking, time::Instant};

use crate::storage::{catalog::ServiceCatalog, mvcc::State};

/// An update that visits more keys than this must not run on a thread that actors share.
const INLINE_WORK_MAX: usize = 400;
/// An update may add this much even if the member is full. The NOSPACE alarm ends such growth.
const GROWTH_BYTES_ALLOWED: u64 = 16 << 20;
/// How long readers fail after the catalog has not fit, before the next attempt.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Why there is no current catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    #[error(
        "the service catalog does not fit in this member's memory; delete keys, or give the member \
         more memory"
    )]
    TooLarge,
    #[error("the member is shutting down")]
    Stopped,
}

type CatalogResult = Result<Arc<ServiceCatalog>, CatalogError>;

/// The most recent catalog that any reader has computed.
#[derive(Debug)]
pub struct SharedCatalog {
    latest: ArcSwap<ServiceCatalog>,
    /// Held during an update on the blocking pool, so that concurrent readers share its result.
    updating: Arc<Mutex<()>>,
    /// The memory for the state and the catalog together.
    capacity: AtomicU64,
    /// Set if the last update did not fit: its time, and the size that it had reached.
    overflow: ArcSwapOption<(Instant, u64)>,
}

impl SharedCatalog {
    /// Creates the catalog of the keys under `prefix`, for a member whose data may take `capacity`.
    pub fn new(prefix: &str, capacity: u64) -> Arc<SharedCatalog> {
        let latest = ArcSwap::from_pointee(ServiceCatalog::new(prefix));
        Arc::new(SharedCatalog {
            latest,
            updating: Arc::default(),
            capacity: AtomicU64::new(capacity),
            overflow: ArcSwapOption::empty(),
        })
    }

    /// Follows a change of the member's memory limit.
    pub fn set_capacity(&self, capacity: u64) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    /// Returns the catalog without updating it.
    pub fn latest(&self) -> Arc<ServiceCatalog> {
        self.latest.load_full()
    }

    /// Returns the memory that the catalog needs, or `None` if it has never been read.
    pub fn memory_bytes(&self) -> Option<u64> {
        let (latest, overflow) = (self.latest(), self.overflow.load_full());
        overflow.map(|it| it.1).or_else(|| (latest.revision().0 > 0).then(|| latest.memory_bytes()))
    }

    /// Returns a catalog that is at least as recent as `state`, computing it on this thread.
    pub fn update(&self, state: &State) -> CatalogResult {
        let mut catalog = self.latest();
        if catalog.revision() < state.revision {
            let overflow = self.overflow.load_full();
            if overflow.as_ref().is_some_and(|it| it.0.elapsed() < RETRY_DELAY) {
                return Err(CatalogError::TooLarge);
            }
            let room = self.capacity.load(Ordering::Relaxed).saturating_sub(state.memory_bytes());
            let bytes_max = room.max(catalog.memory_bytes() + GROWTH_BYTES_ALLOWED);
            if !Arc::make_mut(&mut catalog).try_update(state, bytes_max) {
                if overflow.is_none() {
                    tracing::error!("{}", CatalogError::TooLarge);
                }
                self.overflow.store(Some(Arc::new((Instant::now(), catalog.memory_bytes()))));
                return Err(CatalogError::TooLarge);
            }
            if overflow.is_some() {
                self.overflow.store(None);
            }
            self.latest.rcu(|latest| {
                Arc::clone(if latest.revision() < catalog.revision() { &catalog } else { latest })
            });
        }
        Ok(catalog)
    }

    fn update_if_cheap(&self, state: &State) -> Option<CatalogResult> {
        let catalog = self.latest.load();
        let is_cheap = catalog.revision() >= state.revision
            || catalog.is_update_within(state, INLINE_WORK_MAX);
        is_cheap.then(|| self.update(state))
    }

    /// Like [`SharedCatalog::update`], but runs a large update on the blocking pool.
    pub async fn current(self: &Arc<Self>, state: Arc<State>) -> CatalogResult {
        if let Some(catalog) = self.update_if_cheap(&state) {
            return catalog;
        }
        let guard = Arc::clone(&self.updating).lock_owned().await;
        if let Some(catalog) = self.update_if_cheap(&state) {
            return catalog;
        }
        let shared = Arc::clone(self);
        let update = spawn_blocking(move || {
            let _guard = guard;
            shared.update(&state)
        });
        update.await.unwrap_or(Err(CatalogError::Stopped))
    }

    /// Returns the catalog without waiting. If the update is large, this starts it on the blocking
    /// pool and returns the previous catalog.
    pub fn recent(self: &Arc<Self>, state: Arc<State>) -> Arc<ServiceCatalog> {
        if let Some(catalog) = self.update_if_cheap(&state) {
            return catalog.unwrap_or_else(|_| self.latest());
        }
        if let Ok(guard) = Arc::clone(&self.updating).try_lock_owned() {
            let shared = Arc::clone(self);
            spawn_blocking(move || {
                let _guard = guard;
                _ = shared.update(&state);
            });
        }
        self.latest()
    }
}
