//! Hashes states in the background, one at a time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use crate::{
    actors::background,
    storage::mvcc::{State, codec},
    types::Index,
};

/// Hashes states on dedicated threads.
pub struct StateHasher {
    busy: Arc<AtomicBool>,
    done: Arc<dyn Fn(Index, u64) + Send + Sync>,
}

impl StateHasher {
    /// Creates a hasher that calls `done` with the index of each state and its hash.
    pub fn new(done: impl Fn(Index, u64) + Send + Sync + 'static) -> StateHasher {
        StateHasher { busy: Arc::default(), done: Arc::new(done) }
    }

    /// Starts hashing `state`. If another state is still being hashed, this checkpoint is skipped.
    pub fn digest(&self, state: State) {
        if self.busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let (busy, done) = (Arc::clone(&self.busy), Arc::clone(&self.done));
        let spawned = thread::Builder::new().name("state-digest".to_owned()).spawn(move || {
            background::lower_priority();
            let hash = codec::digest_with(&state, &mut background::pauses());
            busy.store(false, Ordering::Release);
            done(state.applied_index, u64::from(hash));
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot start a thread to hash the state");
            self.busy.store(false, Ordering::Release);
        }
    }
}
