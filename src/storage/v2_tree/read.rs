//! The read operations of the v2 API.

use std::{collections::BTreeSet, ops::Bound};

use bytes::Bytes;

use super::{V2Code, V2Kind, V2Node, V2StoreError};
use crate::{
    storage::mvcc::{
        State,
        record::{DirRecord, KeyRecord},
        watch::{below, bounds_below, is_tree_key},
    },
    types::{ClusterVersion, Revision},
};

/// Returns the node at `path`, which must be normalized. A directory includes its visible children,
/// or all visible descendants if `recursive` is set. Children are sorted bytewise by key.
pub fn get(state: &State, path: &[u8], recursive: bool) -> Result<V2Node, V2StoreError> {
    if let Some(file) = file(state, path, recursive) {
        return Ok(file);
    }
    let mut node = dir_node(state, path).ok_or_else(|| missing(state, path))?;
    node.kind = V2Kind::Dir(Some(children(state, path, recursive)));
    Ok(node)
}

/// Returns the node at `path` if a read addresses a file there.
pub fn file(state: &State, path: &[u8], recursive: bool) -> Option<V2Node> {
    addressed_key(state, path, recursive).map(|file| V2Node::current(state, file))
}

/// Returns the key that a read of `path` addresses. The root is never one, even if v3 has a key `/`.
pub(super) fn addressed_key<'a>(
    state: &'a State,
    path: &[u8],
    recursive: bool,
) -> Option<&'a KeyRecord> {
    state.key(path).filter(|_| path != b"/" && !(recursive && is_shown_with_key(state, path)))
}

/// Returns whether `path` has a directory that a key at the same path must not hide.
pub(super) fn is_shown_with_key(state: &State, path: &[u8]) -> bool {
    state.cluster_version >= ClusterVersion::V0_5
        && state.dirs.get(path).is_some_and(|dir| dir.lease.0 != 0 || has_contents(state, path))
}

/// Returns whether a key at `path` prevents the creation of nodes below it.
pub(super) fn is_blocked_by_key(state: &State, path: &[u8]) -> bool {
    state.key(path).is_some()
        && (state.cluster_version < ClusterVersion::V0_5 || !state.dirs.contains(path))
}

/// Returns whether there is a marker, or a key that is visible to v2, below `path`.
pub(super) fn has_contents(state: &State, path: &[u8]) -> bool {
    let (from, to) = bounds_below(path);
    state.dirs.range(Bound::Included(&from), Bound::Excluded(&to)).next().is_some()
        || first_key_below(state, path).is_some()
}

/// Returns whether `path` is a directory: the root, or one with a marker or with a key below it.
pub fn is_dir(state: &State, path: &[u8]) -> bool {
    path == b"/" || state.dirs.contains(path) || first_key_below(state, path).is_some()
}

/// Returns whether listing `path` reads at most `max` keys and markers, and at most `bytes_max`
/// bytes of keys and values. All descendants count even in a non-recursive listing, because finding
/// the children has to skip over the rest.
pub fn has_at_most(state: &State, path: &[u8], max: usize, bytes_max: usize) -> bool {
    let (from, to) = bounds_below(path);
    let bounds = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
    let (mut keys, mut bytes) = (0, 0);
    for record in state.keys.range(bounds.0, bounds.1).take(max + 1) {
        keys += 1;
        bytes += record.len();
    }
    keys <= max
        && bytes <= bytes_max
        && keys + state.dirs.range(bounds.0, bounds.1).take(max + 1).count() <= max
}

/// Returns the directory at `path` without its children, if it exists.
pub(super) fn dir_node(state: &State, path: &[u8]) -> Option<V2Node> {
    if path == b"/" {
        return Some(V2Node {
            key: Bytes::new(),
            kind: V2Kind::Dir(None),
            expires: None,
            v3_lease_ttl: None,
            modified: Revision(0),
            created: Revision(0),
        });
    }
    dir_record(state, path).map(|dir| V2Node::dir(&dir))
}

/// Returns the marker of the directory at `path`. A directory that exists only because v3 wrote
/// keys below it has no marker, so one is synthesized with the create revision of the first such
/// key.
pub(super) fn dir_record(state: &State, path: &[u8]) -> Option<std::sync::Arc<DirRecord>> {
    if let Some(dir) = state.dirs.get(path) {
        return Some(std::sync::Arc::clone(dir));
    }
    let created = first_key_below(state, path)?;
    Some(std::sync::Arc::new(DirRecord::permanent(path, created)))
}

/// Returns the create revision of the first key below `path` that is visible to v2.
pub(super) fn first_key_below(state: &State, path: &[u8]) -> Option<Revision> {
    let (from, to) = bounds_below(path);
    state
        .keys
        .range(Bound::Included(&from), Bound::Excluded(&to))
        .find(|record| is_tree_key(record.key()))
        .map(|record| record.create_revision)
}

/// Returns the error for a `path` that does not exist: 104 if an ancestor is a file, or 100 for the
/// first missing ancestor.
pub(super) fn missing(state: &State, path: &[u8]) -> V2StoreError {
    let mut ends: Vec<usize> = (1..path.len()).filter(|&at| path[at] == b'/').collect();
    ends.push(path.len());
    for end in ends {
        let part = &path[..end];
        let code = if end < path.len() && is_blocked_by_key(state, part) {
            V2Code::NotDir
        } else if state.key(part).is_none() && !is_dir(state, part) {
            V2Code::KeyNotFound
        } else {
            continue;
        };
        return V2StoreError { code, cause: part.to_vec(), index: state.revision };
    }
    V2StoreError { code: V2Code::KeyNotFound, cause: path.to_vec(), index: state.revision }
}

/// Returns the visible children of `dir`, sorted bytewise by key.
fn children(state: &State, dir: &[u8], recursive: bool) -> Vec<V2Node> {
    let (mut nodes, mut dirs) = (Vec::new(), BTreeSet::new());
    let (from, to) = bounds_below(dir);
    let mut next = from.clone();
    loop {
        let mut keys = state.keys.range(Bound::Included(&next), Bound::Excluded(&to));
        let Some((key, is_visible)) = keys.find_map(|record| {
            let rest = below(dir, record.key()).filter(|_| is_tree_key(record.key()))?;
            match rest.iter().position(|&b| b == b'/') {
                None => {
                    if !rest.starts_with(b"_") {
                        // The iterator simply continues after a file. Only a directory requires a
                        // seek.
                        nodes.push(V2Node::current(state, record));
                    }
                    None
                }
                Some(slash) => {
                    let end = record.key().len() - rest.len() + slash;
                    let path = record.key()[..end].to_vec();
                    Some((path, !rest.starts_with(b"_")))
                }
            }
        }) else {
            break;
        };
        if is_visible {
            dirs.insert(key.clone());
        }
        next = bounds_below(&key).1; // skip everything below this child
    }
    let mut next = from;
    while let Some(marker) = state.dirs.range(Bound::Included(&next), Bound::Excluded(&to)).next() {
        let rest = below(dir, &marker.path).expect("the marker is within the bounds");
        let end = marker.path.len() - rest.len()
            + rest.iter().position(|&b| b == b'/').unwrap_or(rest.len());
        let path = marker.path[..end].to_vec();
        if !rest.starts_with(b"_") {
            dirs.insert(path.clone());
        }
        next = if marker.path.len() == end {
            // The marker is the directory itself, and the next one may be its sibling.
            [&path[..], b"\0"].concat()
        } else {
            bounds_below(&path).1
        };
    }
    // Only v3 can put a key at the path of a directory. The stable sort lists the key first.
    for path in
        dirs.iter().filter(|path| state.key(path).is_none() || is_shown_with_key(state, path))
    {
        let Some(mut node) = dir_node(state, path) else { continue };
        if recursive {
            node.kind = V2Kind::Dir(Some(children(state, path, true)));
        }
        nodes.push(node);
    }
    if !dirs.is_empty() {
        nodes.sort_by(|one, other| one.key.cmp(&other.key));
    }
    nodes.shrink_to_fit(); // most directories of a deep tree have one child
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{V2Command, V2Op, V2Write},
        storage::v2_tree::write::V2WriteTxn,
        types::UnixNanos,
    };

    #[test]
    fn has_at_most_counts_keys_markers_and_bytes() {
        let mut state = State::new(Vec::new());
        let mut set = |path: &str, dir, bytes| {
            let value = Bytes::from(vec![b'v'; bytes]);
            let op = V2Op::Set(V2Write { dir, value, ttl: None, refresh: false });
            let command = V2Command { path: path.as_bytes().to_vec(), op, caller: None };
            V2WriteTxn::new(&mut state, UnixNanos(1)).apply(&command).unwrap();
        };
        set("/keys/a", false, 1);
        set("/keys/b", false, 1);
        set("/dirs/a", true, 0);
        set("/dirs/b", true, 0);
        set("/large/a", false, 1000);
        for (path, max, bytes_max, expected) in [
            ("/keys", 2, 1000, true),
            ("/keys", 1, 1000, false),
            ("/dirs", 2, 1000, true),
            ("/dirs", 1, 1000, false),
            ("/large", 2, 2000, true),
            ("/large", 2, 1000, false),
        ] {
            let result = has_at_most(&state, path.as_bytes(), max, bytes_max);
            assert_eq!(result, expected, "{path}, {max} keys, {bytes_max} bytes");
        }
    }
}
