//! The read operations of the v2 API.

use std::ops::Bound;

use bytes::Bytes;

use super::{V2Code, V2Kind, V2Node, V2StoreError};
use crate::{
    storage::mvcc::{
        State,
        record::{DirRecord, KeyRecord},
        watch::{bounds_below, is_tree_key},
    },
    types::{ClusterVersion, Revision},
};

/// Returns the node at `path`, which must be normalized. A directory includes its visible children,
/// or all visible descendants if `recursive` is set. Children are sorted bytewise by key.
pub fn get(state: &State, path: &[u8], recursive: bool) -> Result<V2Node, V2StoreError> {
    get_within(state, path, recursive, ReadLimit::NONE).expect("there is no limit")
}

/// Bounds the work of a listing.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimit {
    /// The number of keys and markers to visit.
    pub records: usize,
    /// The total size of the listed keys and values.
    pub bytes: usize,
}

impl ReadLimit {
    const NONE: ReadLimit = ReadLimit { records: usize::MAX, bytes: usize::MAX };

    /// Subtracts one record. Returns `None` if that exceeds the limit.
    fn take(&mut self, bytes: usize) -> Option<()> {
        self.records = self.records.checked_sub(1)?;
        self.bytes = self.bytes.checked_sub(bytes)?;
        Some(())
    }
}

/// Like [`get`], but gives up and returns `None` once the listing of a directory exceeds `limit`.
pub fn get_within(
    state: &State,
    path: &[u8],
    recursive: bool,
    mut limit: ReadLimit,
) -> Option<Result<V2Node, V2StoreError>> {
    if let Some(file) = addressed_key(state, path, recursive) {
        return Some(Ok(V2Node::current(state, file)));
    }
    let (from, to) = bounds_below(path);
    if recursive && state.keys.count(Bound::Included(&from), Bound::Excluded(&to)) > limit.records {
        return None; // without a listing that would be discarded
    }
    let kind = V2Kind::Dir(Some(children(state, path, recursive, &mut limit)?));
    let node = dir_node(state, path).map(|node| V2Node { kind, ..node });
    Some(node.ok_or_else(|| missing(state, path)))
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

/// Returns the visible children of `dir`, sorted bytewise by key, or `None` if that exceeds `limit`.
fn children(
    state: &State,
    dir: &[u8],
    recursive: bool,
    limit: &mut ReadLimit,
) -> Option<Vec<V2Node>> {
    let (mut nodes, mut dirs) = (Vec::<V2Node>::new(), Vec::new());
    let (from, _) = bounds_below(dir);
    let mut seek_key = Vec::new();
    // A child's path ends at the first slash after `dir`, or with the path of the record.
    let child_len = |path: &[u8]| {
        memchr::memchr(b'/', &path[from.len()..]).map_or(path.len(), |slash| from.len() + slash)
    };
    let is_hidden = |child: &[u8]| child[from.len()..].starts_with(b"_");

    let mut markers = state.dirs.from(&from);
    while let Some(marker) = markers.next().filter(|marker| marker.path.starts_with(&from)) {
        let child = &marker.path[..child_len(&marker.path)];
        limit.take(child.len())?;
        // The marker of the child itself may be followed by that of a sibling.
        if child.len() == marker.path.len() {
            dirs.push((child, Some(marker)));
        } else {
            dirs.push((child, None));
            markers = state.dirs.from(end_of_dir(child, &mut seek_key));
        }
    }
    let mut keys = state.keys.from(&from);
    while let Some(record) = keys.next().filter(|record| record.key().starts_with(&from)) {
        let child = &record.key()[..child_len(record.key())];
        let is_file = child.len() == record.key().len();
        limit.take(if is_file { record.len() } else { child.len() })?;
        if !is_tree_key(record.key()) {
            continue;
        }
        if !is_file {
            dirs.push((child, None));
            keys = state.keys.from(end_of_dir(child, &mut seek_key));
        } else if !is_hidden(child) {
            nodes.push(V2Node::current(state, record));
        }
    }
    // The stable sort keeps a directory's own marker first.
    dirs.sort_by_key(|(path, _)| *path);
    dirs.dedup_by_key(|(path, _)| *path);
    let files = nodes.len();
    for &(path, marker) in dirs.iter().filter(|(path, _)| !is_hidden(path)) {
        // Only v3 can put a key at the path of a directory. The final sort lists the key first.
        let has_key = nodes[..files].binary_search_by_key(&path, |file| &file.key[..]).is_ok();
        if has_key && !is_shown_with_key(state, path) {
            continue;
        }
        let marked = marker.map(|marker| V2Node::dir(marker));
        let Some(mut node) = marked.or_else(|| dir_node(state, path)) else { continue };
        if recursive {
            node.kind = V2Kind::Dir(Some(children(state, path, true, limit)?));
        }
        nodes.push(node);
    }
    if !dirs.is_empty() {
        nodes.sort_by(|one, other| one.key.cmp(&other.key));
    }
    nodes.shrink_to_fit(); // most directories of a deep tree have one child
    Some(nodes)
}

/// Returns the first key after those below `dir`, which it writes to `buffer`.
fn end_of_dir<'a>(dir: &[u8], buffer: &'a mut Vec<u8>) -> &'a [u8] {
    buffer.clear();
    buffer.extend_from_slice(dir);
    buffer.push(b'/' + 1);
    buffer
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
    fn a_listing_gives_up_beyond_its_limit() {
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
        (0..10).for_each(|number| set(&format!("/deep/a/{number}"), false, 1000));
        for (path, records, bytes, expected) in [
            ("/keys", 2, 1000, true),
            ("/keys", 1, 1000, false),
            ("/dirs", 2, 1000, true),
            ("/dirs", 1, 1000, false),
            ("/large", 2, 2000, true),
            ("/large", 2, 1000, false),
            ("/large/a", 0, 0, true),
            ("/deep", 2, 100, true),
        ] {
            let result = get_within(&state, path.as_bytes(), false, ReadLimit { records, bytes });
            let whole = get(&state, path.as_bytes(), false);
            assert_eq!(
                result,
                expected.then_some(whole),
                "{path}, {records} records, {bytes} bytes"
            );
        }
    }
}
