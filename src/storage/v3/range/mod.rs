//! etcd's `Range`: reads keys with filters, sorting and a limit.

use std::cmp::Ordering;

use super::{
    V3Error,
    historical_range::{RangeAtRevision, count_at, revision_of},
};
use crate::{
    command::{SortOrder, SortTarget, V3Range},
    storage::mvcc::{State, record::KeyRecord},
    types::Revision,
};

/// The result of a range request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeOutcome {
    /// The matching keys in the requested order.
    pub keys: Vec<KeyRecord>,
    /// True if the response must not contain values.
    pub keys_only: bool,
    /// True if more keys matched than the limit allows.
    pub more: bool,
    /// Number of keys in the range, regardless of limit and filters.
    pub count: u64,
    /// The state's revision when it was read.
    pub revision: Revision,
}

pub fn range(state: &State, query: &V3Range) -> Result<RangeOutcome, V3Error> {
    let revision = revision_of(state, query.revision)?;
    if query.keys.is_one() && revision == state.revision {
        return Ok(current_key(state, query));
    }
    if query.count_only && !query.keys.is_one() {
        let (count, keys_only) = (count_at(state, &query.keys, revision) as u64, query.keys_only);
        return Ok(RangeOutcome { count, keys_only, revision: state.revision, ..<_>::default() });
    }
    Ok(range_in(state, &RangeAtRevision::new(state, &query.keys, revision), query))
}

/// Like [`range`], with a `view` of the query's keys and revision that was created from `state`.
pub fn range_in(state: &State, view: &RangeAtRevision, query: &V3Range) -> RangeOutcome {
    let mut outcome = RangeOutcome {
        revision: state.revision,
        keys_only: query.keys_only,
        count: view.count(state) as u64,
        ..RangeOutcome::default()
    };
    if query.count_only {
        return outcome;
    }
    let limit = limit_of(query);
    let matches_filters = |record: &&KeyRecord| passes(query, record);
    // In key order, the first `limit` keys are the result. Read one extra to detect whether there
    // are more.
    let walk_limit = limit.saturating_add(1);
    let is_descending =
        query.sort_order == SortOrder::Descend && query.sort_target == SortTarget::Key;
    if let Some(keys) = view.descending(state).filter(|_| is_descending) {
        outcome.keys = keys.filter(matches_filters).take(walk_limit).cloned().collect();
    } else {
        // With a sort target but no order, etcd also takes the first keys in key order and sorts
        // only those.
        let ends_early = is_ascending(query) || in_key_order(query) && !has_filters(query);
        let scan_limit = if ends_early { walk_limit } else { usize::MAX };
        let keys = view.iter(state, None).filter(matches_filters).take(scan_limit);
        outcome.keys = if is_ascending(query) {
            keys.cloned().collect()
        } else {
            first_in_order(keys, query, walk_limit)
        };
    }
    outcome.more = outcome.keys.len() > limit;
    outcome.keys.truncate(limit);
    outcome
}

/// Reads a single key at the current revision, as most requests do.
fn current_key(state: &State, query: &V3Range) -> RangeOutcome {
    let found = state.key(&query.keys.key);
    let returned = found.filter(|record| !query.count_only && passes(query, record));
    RangeOutcome {
        keys: returned.into_iter().cloned().collect(),
        keys_only: query.keys_only,
        more: false,
        count: u64::from(found.is_some()),
        revision: state.revision,
    }
}

/// Estimates the cost of a range request: the number of keys and revisions to read.
pub fn range_cost(state: &State, query: &V3Range) -> usize {
    let revisions = if query.revision <= 0 {
        0
    } else {
        state.revision.0.saturating_sub(query.revision as u64) as usize
    };
    let keys = match query.keys.bounds() {
        None => 0,
        Some(_) if query.count_only || query.keys.is_one() => 1,
        Some((from, to)) => {
            let count = state.keys.count(from, to);
            let by_key =
                query.sort_target == SortTarget::Key || query.sort_order == SortOrder::None;
            if by_key && !has_filters(query) { count.min(limit_of(query)) } else { count }
        }
    };
    keys.saturating_add(revisions)
}

/// Returns the maximum number of keys to return.
pub fn limit_of(query: &V3Range) -> usize {
    if query.limit <= 0 { usize::MAX } else { query.limit as usize }
}

/// Returns whether etcd reads the keys in key order and stops at the limit.
pub fn in_key_order(query: &V3Range) -> bool {
    query.sort_order == SortOrder::None || is_ascending(query)
}

fn is_ascending(query: &V3Range) -> bool {
    query.sort_target == SortTarget::Key && query.sort_order != SortOrder::Descend
}

/// Returns whether the request filters keys by their revisions.
pub fn has_filters(query: &V3Range) -> bool {
    query.min_mod_revision != 0
        || query.max_mod_revision != 0
        || query.min_create_revision != 0
        || query.max_create_revision != 0
}

fn passes(query: &V3Range, record: &KeyRecord) -> bool {
    let within = |revision: Revision, min: i64, max: i64| {
        (min == 0 || revision.0 as i64 >= min) && (max == 0 || revision.0 as i64 <= max)
    };
    within(record.mod_revision, query.min_mod_revision, query.max_mod_revision)
        && within(record.create_revision, query.min_create_revision, query.max_create_revision)
}

/// Returns the first `count` of `keys`, which are ascending, in the query's order. Ties stay in
/// ascending key order, even in a descending sort.
fn first_in_order<'a>(
    keys: impl Iterator<Item = &'a KeyRecord>,
    query: &V3Range,
    count: usize,
) -> Vec<KeyRecord> {
    let compare = |a: &&KeyRecord, b: &&KeyRecord| -> Ordering {
        let order = match query.sort_target {
            SortTarget::Key => a.key().cmp(b.key()),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value().cmp(b.value()),
        };
        if query.sort_order == SortOrder::Descend { order.reverse() } else { order }
    };
    // Dropping the surplus regularly keeps the time linear for a small `count`.
    let mut first = Vec::new();
    for key in keys {
        first.push(key);
        if first.len() / 2 >= count {
            first.sort_by(compare);
            first.truncate(count);
        }
    }
    first.sort_by(compare);
    first.into_iter().take(count).cloned().collect()
}

#[cfg(test)]
mod tests;
