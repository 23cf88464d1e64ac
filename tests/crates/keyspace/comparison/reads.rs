//! Compares what can be read from a state with the model.

use std::iter;
use std::ops::Bound::Unbounded;

use callboard::command::{KeyRange, V3Range};
use callboard::storage::mvcc::State;
use callboard::storage::{v2_tree::read, v3};
use callboard::types::{ClusterVersion, Revision};

use super::convert;
use crate::model::{Lease, Model, text};

/// Checks the state's consistency, and compares its counters.
pub fn check_summary(state: &State, model: &Model) {
    if let Err(inconsistency) = state.check_consistency() {
        panic!("{inconsistency}");
    }
    assert_eq!(state.cluster_version() == ClusterVersion::V0_5, model.is_raised, "the version");
    assert_eq!(state.auth().enabled(), model.accounts.is_enabled, "authentication");
    assert_eq!(
        (state.revision.0, state.compacted.0),
        (model.revision, model.compacted),
        "revisions"
    );
    let bytes: usize = model.keys.iter().map(|key| key.name.len() + key.value.len()).sum();
    assert_eq!((state.key_count(), state.live_bytes()), (model.keys.len(), bytes as u64), "sizes");
}

/// Compares the current keys, directories and leases.
pub fn check_current(state: &State, model: &Model) {
    check_summary(state, model);
    assert_eq!(convert::keys(state.keys_between(Unbounded, Unbounded)), model.keys, "the keys");
    assert!(state.leases().map(|lease| lease.id.0).eq(model.lease_ids()), "the leases differ");
    for lease in state.leases().filter(|lease| lease.is_v3()) {
        let found = Lease { ttl: lease.ttl, expires: lease.expires.0, remaining: lease.remaining };
        assert_eq!(Some(&found), model.leases.get(&lease.id.0), "a lease");
        let keys = model.keys.iter().filter(|key| key.lease == lease.id.0);
        assert_eq!(state.key_count_of_lease(lease.id), keys.clone().count(), "a lease's key count");
        let attached = state.keys_of_lease(lease.id).map(|key| text(key));
        assert!(attached.eq(keys.map(|key| key.name.as_str())), "the keys of a lease differ");
    }
    check_get(state, model, "/", true);
}

pub fn check_get(state: &State, model: &Model, path: &str, is_recursive: bool) {
    let node = read::get(state, path.as_bytes(), is_recursive);
    let node = node.as_ref().map(convert::node).map_err(convert::v2_error);
    assert_eq!(node, model.get(path, is_recursive), "a v2 get\n{path}, recursive: {is_recursive}");
}

pub fn check_range(state: &State, model: &Model, query: &V3Range) {
    let outcome = v3::range(state, query).map(|outcome| convert::range(&outcome));
    assert_eq!(outcome, model.range(query), "a v3 range\n{query:?}");
}

/// Checks that reading one key at a time, as a stream does, returns the whole range.
pub fn check_stream(state: &State, query: &V3Range) {
    let Ok(revision) = v3::revision_of(state, query.revision) else { return };
    let range = v3::RangeAtRevision::new(state, &query.keys, revision);
    let first = range.iter(state, None).next();
    let keys: Vec<_> =
        iter::successors(first, |&last| range.iter(state, Some(last.key())).next()).collect();
    assert_eq!(keys.len(), range.count(state), "the count of a stream\n{query:?}");
    assert!(keys.into_iter().eq(range.iter(state, None)), "a stream differs\n{query:?}");
}

/// Compares the events and the keys of every revision that is not compacted.
pub fn check_past(state: &State, model: &Model) {
    let history: Vec<_> = state.history_from(Revision(0)).map(|it| convert::record(it)).collect();
    let compacted = model.history.partition_point(|record| record.revision <= model.compacted);
    assert_eq!(history, model.history[compacted..], "the history");
    for revision in model.compacted as i64 - 1..=model.revision as i64 + 1 {
        let keys = KeyRange { key: "\0".into(), range_end: "\0".into() };
        check_range(state, model, &V3Range { keys, revision, ..V3Range::default() });
    }
}
