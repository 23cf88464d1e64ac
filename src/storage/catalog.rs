//! The service catalog: an index of the parsed instances under the services prefix.
//!
//! It is derived from the keyspace and is neither replicated nor stored. Each value is parsed once,
//! and a lookup costs time proportional to the size of one service. Clones are cheap and immutable.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use callboard_common::services::{
    Drain, Drains, Instance, InstanceError, normalize_prefix, split_key,
};

use super::{
    mvcc::{State, auth::KeySpan, record::KeyRecord},
    tree::{Item, Tree, tag_of_bytes},
};
use crate::types::{Index, Revision};

/// The memory of an entry besides its fields: reference counts, rounding and its share of the tree.
const ENTRY_BYTES: usize = 96;
/// The memory of a node in a `BTreeMap` of strings, which has at least five entries unless it is the
/// only one.
const MAP_NODE_BYTES: usize = 640;

/// The instances of all services at one revision.
#[derive(Clone, Debug)]
pub struct ServiceCatalog {
    prefix: Arc<str>,
    revision: Revision,
    changed_at: Revision,
    instances: Tree<Arc<Registration>>,
    skipped: Tree<Arc<SkippedKey>>,
    drains: Arc<Drains>,
    /// The number of services that have each number of instances.
    service_sizes: Arc<BTreeMap<usize, usize>>,
    memory_bytes: usize,
}

/// An instance and the key under which it is registered.
#[derive(Debug, PartialEq, Eq)]
pub struct Registration {
    /// The position in the catalog.
    sort_key: Bytes,
    /// The complete key.
    pub key: Bytes,
    /// The name of the service.
    pub service: Box<str>,
    pub id: Box<str>,
    /// The parsed value.
    pub instance: Instance,
}

/// A key under the services prefix that is not an instance.
#[derive(Debug, PartialEq, Eq)]
pub struct SkippedKey {
    /// The complete key.
    pub key: Bytes,
    pub error: InstanceError,
}

/// Returns the memory of an allocation, allowing for the allocator's rounding.
fn allocated(len: usize) -> usize {
    (len + len / 8).next_multiple_of(16)
}

impl Registration {
    fn memory_bytes(&self) -> usize {
        let Instance { host, scheme, tags, meta, .. } = &self.instance;
        let texts = tags.iter().chain(meta.keys()).chain(meta.values()).chain(scheme).chain([host]);
        let names = [2 * self.sort_key.len(), self.key.len(), self.service.len(), self.id.len()];
        let lengths = texts
            .map(String::capacity)
            .chain(names)
            .chain([size_of::<Registration>(), tags.capacity() * size_of::<String>()]);
        ENTRY_BYTES
            + lengths.map(allocated).sum::<usize>()
            + meta.len().div_ceil(5) * MAP_NODE_BYTES
    }
}

impl SkippedKey {
    fn memory_bytes(&self) -> usize {
        let text = match &self.error {
            InstanceError::InvalidJson(text)
            | InstanceError::InvalidHost(text)
            | InstanceError::InvalidPort(text) => text.capacity(),
            _ => 0,
        };
        ENTRY_BYTES + size_of::<SkippedKey>() + allocated(self.key.len()) + allocated(text)
    }
}

impl ServiceCatalog {
    /// Creates an empty catalog that precedes every revision.
    pub fn new(prefix: &str) -> ServiceCatalog {
        ServiceCatalog {
            prefix: normalize_prefix(prefix).into(),
            revision: Revision(0),
            changed_at: Revision(0),
            instances: Tree::new(),
            skipped: Tree::new(),
            drains: Arc::default(),
            service_sizes: Arc::default(),
            memory_bytes: 0,
        }
    }

    /// Returns the services prefix, which ends with a slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the revision that the catalog reflects.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns a revision after which no key under the prefix has changed. Catalogs for which this
    /// is the same have the same contents.
    pub fn changed_at(&self) -> Revision {
        self.changed_at
    }

    /// Returns an estimate of the catalog's memory.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes as u64
    }

    /// Returns the keys that drain an instance.
    pub fn drains_of<'a>(
        &'a self,
        found: &Registration,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        self.drains.keys_for(&found.service, &found.id, &found.instance.host)
    }

    /// Whether an instance or its host is drained.
    pub fn is_drained(&self, found: &Registration) -> bool {
        self.drains_of(found).next().is_some()
    }

    /// Returns the number of instances of the largest service.
    pub fn largest_service_size(&self) -> usize {
        self.service_sizes.last_key_value().map_or(0, |(size, _)| *size)
    }

    /// Returns the key range of one service, or of all services.
    pub fn span(&self, service: Option<&str>) -> KeySpan {
        let service = service.map_or_default(|name| format!("{name}/"));
        KeySpan::of_prefix(format!("{}{service}", self.prefix).as_bytes())
    }

    /// Returns the instances of one service, or of all services, ordered by service and ID.
    pub fn instances(&self, service: Option<&str>) -> impl Iterator<Item = &Registration> {
        self.with_sort_prefix(&service.map_or_default(|name| sort_key(name, "")))
    }

    /// Returns the instances of all services whose name equals `service`, ignoring ASCII case.
    pub fn instances_ignoring_case<'a>(
        &'a self,
        service: &str,
    ) -> impl Iterator<Item = &'a Registration> + use<'a> {
        // A name with a slash would match the wrong part of the sort key.
        let length = service.len();
        self.with_sort_prefix(format!("{}/", service.to_ascii_lowercase()).as_bytes())
            .take_while(move |found| found.service.len() == length)
    }

    fn with_sort_prefix<'a>(
        &'a self,
        prefix: &[u8],
    ) -> impl Iterator<Item = &'a Registration> + use<'a> {
        let span = KeySpan::of_prefix(prefix);
        let (from, to) = span.bounds();
        self.instances.range(from, to).map(|registration| &**registration)
    }

    /// Returns the number of instances of all services.
    pub fn instance_count(&self) -> usize {
        self.instances.len()
    }

    /// Returns the skipped keys in a range, in ascending order.
    pub fn skipped_in<'a>(
        &'a self,
        span: &KeySpan,
    ) -> impl Iterator<Item = &'a SkippedKey> + use<'a> {
        let (from, to) = span.bounds();
        self.skipped.range(from, to).map(|skipped| &**skipped)
    }

    /// Returns the number of skipped keys in a range.
    pub fn skipped_count(&self, span: &KeySpan) -> usize {
        let (from, to) = span.bounds();
        self.skipped.count(from, to)
    }

    /// Whether [`ServiceCatalog::update`] would visit at most `work_max` keys.
    pub fn is_update_within(&self, state: &State, work_max: usize) -> bool {
        self.scan_cost(state) <= work_max || self.can_replay(state, work_max)
    }

    /// Advances the catalog to the revision of `state`, either by replaying the history or by
    /// scanning the prefix, whichever visits fewer keys. An older state is ignored.
    pub fn update(&mut self, state: &State) {
        self.try_update(state, u64::MAX);
    }

    /// Like [`ServiceCatalog::update`], but returns false as soon as the catalog exceeds `bytes_max`.
    /// It is then incomplete, and must be discarded.
    pub fn try_update(&mut self, state: &State, bytes_max: u64) -> bool {
        if state.revision <= self.revision {
            return true;
        }
        if self.can_replay(state, self.scan_cost(state)) {
            let records = state.history_from(self.revision.next());
            for change in records.flat_map(|record| &record.changes) {
                if change.key().starts_with(self.prefix.as_bytes()) {
                    self.changed_at = state.revision;
                    self.set(change.key(), change.after.as_ref());
                    if self.memory_bytes() > bytes_max {
                        return false;
                    }
                }
            }
        } else {
            let before = self.clone();
            self.changed_at = state.revision; // a scan misses keys that came and went
            let instances = before.instances.iter().map(|registration| &registration.key);
            let keys = instances.chain(before.skipped.iter().map(|skipped| &skipped.key));
            let keys = keys.map(|key| &key[..]).chain(before.drains.keys().map(str::as_bytes));
            for key in keys.filter(|key| state.key(key).is_none()) {
                self.set(key, None);
            }
            let records = state.keys_in(&self.span(None));
            for record in records.filter(|record| record.mod_revision > before.revision) {
                self.set(record.key(), Some(record));
                if self.memory_bytes() > bytes_max {
                    return false;
                }
            }
        }
        self.revision = state.revision;
        true
    }

    fn scan_cost(&self, state: &State) -> usize {
        let span = self.span(None);
        let (from, to) = span.bounds();
        state.keys.count(from, to) + self.instances.len() + self.skipped.len()
    }

    /// Whether the history since the catalog's revision is complete and has at most `changes_max`
    /// changes.
    fn can_replay(&self, state: &State, changes_max: usize) -> bool {
        let mut changes = 0;
        self.revision > Revision(0)
            && self.revision >= state.compacted
            && state.history_from(self.revision.next()).all(|record| {
                changes += record.changes.len().max(1);
                changes <= changes_max
            })
    }

    /// Records the new version of any key, or its deletion.
    fn set(&mut self, key: &[u8], record: Option<&KeyRecord>) {
        let Some(relative_key) = key.strip_prefix(self.prefix.as_bytes()) else { return };
        self.memory_bytes -= self.skipped.remove(key).map_or(0, |old| old.memory_bytes());
        let result = match Drain::parse(relative_key) {
            Some(drain) => drain.map(|drain| self.set_drain(drain, key, record.is_some())),
            None => split_key(relative_key)
                .and_then(|(service, id)| self.set_instance(service, id, record)),
        };
        if let (Err(error), Some(_)) = (result, record) {
            let skipped = SkippedKey { key: Bytes::copy_from_slice(key), error };
            self.memory_bytes += skipped.memory_bytes();
            self.skipped.insert(Arc::new(skipped));
        }
    }

    fn set_drain(&mut self, drain: Drain, key: &[u8], exists: bool) {
        if Arc::make_mut(&mut self.drains).set(drain, key, exists) {
            let bytes = 2 * (MAP_NODE_BYTES + allocated(key.len()));
            self.memory_bytes =
                if exists { self.memory_bytes + bytes } else { self.memory_bytes - bytes };
        }
    }

    fn set_instance(
        &mut self,
        service: &str,
        id: &str,
        record: Option<&KeyRecord>,
    ) -> Result<(), InstanceError> {
        let span = KeySpan::of_prefix(&sort_key(service, ""));
        let (from, to) = span.bounds();
        let size_before = self.instances.count(from, to);
        let others = self.instances.len() - size_before;
        let sort_key = Bytes::from(sort_key(service, id));
        self.memory_bytes -= self.instances.remove(&sort_key).map_or(0, |old| old.memory_bytes());
        let result = record.map_or(Ok(()), |record| {
            let instance = Instance::parse(record.value())?;
            let (key, service, id) =
                (Bytes::copy_from_slice(record.key()), service.into(), id.into());
            let registration = Registration { sort_key, key, service, id, instance };
            self.memory_bytes += registration.memory_bytes();
            self.instances.insert(Arc::new(registration));
            Ok(())
        });
        let sizes = Arc::make_mut(&mut self.service_sizes);
        match sizes.get_mut(&size_before) {
            Some(1) => _ = sizes.remove(&size_before),
            Some(services) => *services -= 1,
            None => {}
        }
        if let size @ 1.. = self.instances.len() - others {
            *sizes.entry(size).or_default() += 1;
        }
        result
    }
}

/// Returns `name/Name/id`. This order keeps the instances of a service together, both for its exact
/// name and for all of its spellings, which DNS cannot tell apart.
fn sort_key(service: &str, id: &str) -> Vec<u8> {
    format!("{}/{service}/{id}", service.to_ascii_lowercase()).into_bytes()
}

/// Whether a state has anything from the cluster. Until then, a member cannot tell that a key or a
/// service does not exist. A founding member begins at index 1, and a joining one at 0.
pub fn has_data(state: &State) -> bool {
    state.applied_index > Index(1) || state.revision > Revision(1)
}

/// Whether `key` is in one of `spans`, which are ascending and disjoint.
pub fn is_in_spans(spans: &[KeySpan], key: &[u8]) -> bool {
    let before = &spans[..spans.partition_point(|span| &span.from[..] <= key)];
    before.last().is_some_and(|span| span.to.as_ref().is_none_or(|to| key < &to[..]))
}

impl Item for Arc<Registration> {
    type Key = [u8];
    type Separator = Bytes;
    #[allow(clippy::misnamed_getters, reason = "the tree is ordered by the sort key")]
    fn key(&self) -> &[u8] {
        &self.sort_key
    }
    fn separator(&self) -> Bytes {
        self.sort_key.clone()
    }
    fn tag(key: &[u8]) -> u32 {
        tag_of_bytes(key)
    }
}

impl Item for Arc<SkippedKey> {
    type Key = [u8];
    type Separator = Bytes;
    fn key(&self) -> &[u8] {
        &self.key
    }
    fn separator(&self) -> Bytes {
        self.key.clone()
    }
    fn tag(key: &[u8]) -> u32 {
        tag_of_bytes(key)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::storage::test_store::TestStore;

    fn catalog_of(state: &State) -> ServiceCatalog {
        let mut catalog = ServiceCatalog::new("/s");
        catalog.update(state);
        catalog
    }

    fn ids<'a>(instances: impl Iterator<Item = &'a Registration>) -> Vec<&'a str> {
        instances.map(|registration| &*registration.id).collect()
    }

    #[test]
    fn services_are_found_by_exact_name_or_in_any_case() {
        let mut store = TestStore::new();
        for key in ["/s/web/1", "/s/Web/2", "/s/web-2/3", "/s/web/a/4", "/s2/web/5", "/s/web"] {
            store.put(key, "host:80");
        }
        store.put("/s/web/6", "host");
        let catalog = catalog_of(&store.state);
        assert_eq!(ids(catalog.instances(Some("web"))), ["1", "a/4"]);
        assert_eq!(ids(catalog.instances_ignoring_case("WEB")), ["2", "1", "a/4"]);
        assert_eq!(ids(catalog.instances_ignoring_case("web/web")), [""; 0]);
        assert_eq!((catalog.instances(None).count(), catalog.largest_service_size()), (4, 2));
        assert_eq!(catalog.skipped_count(&catalog.span(None)), 2);
        let skipped: Vec<_> = catalog.skipped_in(&catalog.span(Some("web"))).collect();
        assert_eq!(
            skipped,
            [&SkippedKey { key: "/s/web/6".into(), error: InstanceError::MissingPort }]
        );
    }

    #[test]
    fn update_cost_is_the_smaller_of_replay_and_scan() {
        let mut store = TestStore::new();
        (0..50).for_each(|id| _ = store.put(&format!("/s/web/{id}"), "host:80"));
        let catalog = catalog_of(&store.state);
        store.put("/s/web/new", "host:80");
        assert!(catalog.is_update_within(&store.state, 1));
        (0..500).for_each(|_| _ = store.put("/other", "x"));
        assert!(catalog.is_update_within(&store.state, 101));
        assert!(!catalog.is_update_within(&store.state, 100));
    }

    proptest! {
        #[test]
        fn incremental_updates_match_a_rebuild(steps in prop::collection::vec((0..8u8, 0..4usize, 0..4u8), 0..80)) {
            let (mut store, mut catalog) = (TestStore::new(), ServiceCatalog::new("/s"));
            for (action, service, id) in steps {
                let service = ["a", "b", "_drained/instances/a", "_drained/x"][service];
                let key = format!("/s/{service}/{id}");
                match action {
                    0 | 1 => _ = store.put(&key, &format!("host:{}", store.state.revision.0)),
                    2 => _ = store.put(&key, "not an address"),
                    3 => _ = store.delete(&key),
                    4 => _ = store.delete(&format!("{key}../s/{service}0")),
                    5 => _ = store.compact(store.state.revision.0 as i64),
                    _ => {
                        catalog.update(&store.state);
                        let rebuilt = catalog_of(&store.state);
                        prop_assert!(catalog.instances.iter().eq(rebuilt.instances.iter()));
                        prop_assert!(catalog.skipped.iter().eq(rebuilt.skipped.iter()));
                        prop_assert_eq!(&catalog.drains, &rebuilt.drains);
                        prop_assert_eq!(catalog.memory_bytes, rebuilt.memory_bytes);
                        prop_assert_eq!(&catalog.service_sizes, &rebuilt.service_sizes);
                    }
                }
            }
        }
    }
}
