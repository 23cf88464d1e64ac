//! Remembers the keys at the revisions that paged lists are reading.
//!
//! A read at an older revision has to undo all later changes. Each page of a list would repeat that
//! work, although it has the same revision and the rest of the same range. A cached view shares its
//! versions with the history, so it costs only references to them, and the tree nodes that change later.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

use crate::{
    command::{KeyRange, V3Range},
    storage::{
        mvcc::State,
        v3::{self, RangeAtRevision, RangeOutcome, V3Error},
    },
    types::Revision,
};

const VIEWS_MAX: usize = 64;
/// The maximum number of keys in all views. If they share no nodes, that takes about 64 MiB.
const KEYS_MAX: usize = 2_000_000;
/// A view is dropped after this many calls of [`PageCache::expire`] without a read.
const IDLE_CHECKS_MAX: u32 = 100;

/// The views of recent paged lists, least recently used first.
#[derive(Default)]
pub struct PageCache(Mutex<VecDeque<View>>);

struct View {
    keys: KeyRange,
    revision: Revision,
    range: RangeAtRevision,
    /// The keys of the state from which `range` was created.
    state: Arc<State>,
    idle_checks: u32,
}

impl PageCache {
    /// Estimates the cost of [`Self::range`], like [`v3::range_cost`].
    pub fn range_cost(&self, state: &State, query: &V3Range) -> usize {
        let Some((state, range)) = self.view(state, query) else {
            return v3::range_cost(state, query);
        };
        let (created, deleted) = range.later_creations_and_deletions();
        v3::range_cost(&state, &V3Range { revision: 0, ..query.clone() }) + created + deleted
    }

    /// Reads a range, like [`v3::range`].
    pub fn range(&self, state: &State, query: &V3Range) -> Result<RangeOutcome, V3Error> {
        if !is_page(query) {
            return v3::range(state, query);
        }
        let revision = v3::revision_of(state, query.revision)?;
        if let Some((earlier, range)) = self.view(state, query) {
            let outcome = v3::range_in(&earlier, &range, query);
            return Ok(RangeOutcome { revision: state.revision, ..outcome });
        }
        let range = RangeAtRevision::new(state, &query.keys, revision);
        let outcome = v3::range_in(state, &range, query);
        if outcome.more {
            self.insert(state, &query.keys, revision, &range);
        }
        Ok(outcome)
    }

    /// Drops the views that are idle, or that would keep compacted versions in memory.
    pub fn expire(&self, compacted: Revision) {
        let mut views = self.lock();
        let is_useful =
            |view: &View| view.idle_checks < IDLE_CHECKS_MAX && view.revision >= compacted;
        let expired;
        (*views, expired) = views.drain(..).partition(is_useful);
        views.iter_mut().for_each(|view| view.idle_checks += 1);
        drop(views);
        if !expired.is_empty() {
            tokio::task::spawn_blocking(move || drop(expired)); // each node costs a cache miss
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<View>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the view for a page after the first one.
    fn view(&self, state: &State, query: &V3Range) -> Option<(Arc<State>, RangeAtRevision)> {
        if query.revision <= 0 || !is_page(query) {
            return None;
        }
        let revision = v3::revision_of(state, query.revision).ok()?;
        let mut views = self.lock();
        let at = views.iter().position(|view| {
            view.revision == revision
                && view.keys.range_end == query.keys.range_end
                && view.keys.key <= query.keys.key
        })?;
        let view = views.remove(at)?;
        let found = (Arc::clone(&view.state), view.range.narrowed(query.keys.clone()));
        views.push_back(View { idle_checks: 0, ..view });
        Some(found)
    }

    fn insert(&self, state: &State, keys: &KeyRange, revision: Revision, range: &RangeAtRevision) {
        // Copied, so that the request's buffer can be freed.
        let [key, range_end] = [&keys.key, &keys.range_end].map(|key| Bytes::copy_from_slice(key));
        let keys = KeyRange { key, range_end };
        let (created, deleted) = range.later_creations_and_deletions();
        let views_max =
            (KEYS_MAX / (state.key_count() + created + deleted).max(1)).clamp(1, VIEWS_MAX);
        let (range, state) = (range.narrowed(keys.clone()), Arc::new(state.without_history()));
        let mut views = self.lock();
        views.push_back(View { keys, revision, range, state, idle_checks: 0 });
        let excess = views.len().saturating_sub(views_max);
        let evicted: Vec<View> = views.drain(..excess).collect();
        drop(views);
        drop(evicted);
    }
}

fn is_page(query: &V3Range) -> bool {
    query.limit > 0 && !query.keys.is_one() && !query.count_only
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::test_store::TestStore;

    fn page(from: &str, revision: Revision) -> V3Range {
        let keys = KeyRange { key: from.to_owned().into(), range_end: "l".into() };
        V3Range { keys, limit: 3, revision: revision.0 as i64, ..V3Range::default() }
    }

    #[actix::test]
    async fn later_pages_do_not_depend_on_the_number_of_later_writes() {
        let (mut store, cache) = (TestStore::new(), PageCache::default());
        let revisions = (0..10).map(|key| store.put(&format!("k{key}"), "old"));
        let listed = revisions.last().unwrap();
        assert!(cache.range(&store.state, &page("k2", Revision(0))).unwrap().more);
        for write in 0..100 {
            store.put(&format!("k{}", write % 20), "new");
        }
        // `k0` is before the cached range, so its page scans the 100 later writes.
        // The page from `k1` skips the ten new keys `k10` to `k19`.
        for (from, cost) in [("k5", 3), ("k8", 2), ("k0", 103), ("k1", 13)] {
            let query = page(from, listed);
            assert_eq!(cache.range_cost(&store.state, &query), cost, "{from}");
            assert_eq!(cache.range(&store.state, &query), v3::range(&store.state, &query));
        }
        store.state.compact(listed.next()).unwrap();
        assert_eq!(cache.range(&store.state, &page("k5", listed)), Err(V3Error::Compacted));
        cache.expire(store.state.compacted);
        assert!(cache.lock().is_empty());
    }

    #[actix::test]
    async fn a_view_expires_once_its_list_is_abandoned() {
        let (mut store, cache) = (TestStore::new(), PageCache::default());
        let listed = (0..10).map(|key| store.put(&format!("k{key}"), "v")).last().unwrap();
        for from in ["k0", "k3"] {
            cache.range(&store.state, &page(from, listed)).unwrap();
            (0..IDLE_CHECKS_MAX).for_each(|_| cache.expire(store.state.compacted));
            assert_eq!(cache.lock().len(), 1, "each page renews the view");
        }
        cache.expire(store.state.compacted);
        assert!(cache.lock().is_empty());
    }
}
