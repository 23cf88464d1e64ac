//! Decides which revisions a watcher receives, and which of their events a v2 watcher does. History
//! replay and live delivery both use it, so they return the same events.
//!
//! The rules are those of etcd's v2 watcher hub. In a few cases etcd's replay unintentionally
//! differs from its live delivery (hidden keys, and prefixes that end inside a path segment).
//! Callboard applies the live delivery rule to both.

use std::{
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use super::record::{Action, Change, DirBefore, RevisionRecord};
use crate::command::KeyRange;

/// What a watcher watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A key or a range of keys.
    Keys(KeyRange),
    /// A v2 file or directory.
    Path(WatchPattern),
}

impl Topic {
    /// Returns whether the watcher receives this revision.
    pub fn is_changed_by(&self, record: &RevisionRecord, mode: DeliveryMode) -> bool {
        match self {
            Topic::Keys(keys) => record.has_changed(keys),
            Topic::Path(pattern) => pattern.has_event(record, mode),
        }
    }
}

/// The path that a v2 watcher watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchPattern {
    /// The normalized path; `/` for the root.
    pub path: Bytes,
    /// Whether to include everything below the path, except nodes hidden by a segment that starts
    /// with `_`.
    pub recursive: bool,
    /// Whether to omit the events that show the key at the path itself, for a watcher that may read
    /// only the directory.
    pub skips_key: bool,
}

/// Selects one event of a revision: its directory change, or the change to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventSelector {
    /// The revision's [`super::record::DirChange`].
    Dir,
    /// The change at this index of `changes`.
    Change(usize),
}

/// A revision, shared by all watchers that receive it and encoded at most once.
#[derive(Debug)]
pub struct SharedRecord {
    pub record: Arc<RevisionRecord>,
    /// The encoded v3 events, without and with the previous versions. Set by the first connection
    /// that sends them.
    pub v3_events: [OnceLock<Vec<Bytes>>; 2],
    /// The encoded response header. Set by the first connection that sends it.
    pub v3_header: OnceLock<Bytes>,
    /// The first v2 events as JSON. Each is set by the first connection that sends it.
    pub v2_events: OnceLock<Box<[OnceLock<Bytes>]>>,
}

impl SharedRecord {
    /// Creates a shared revision that has not been encoded yet.
    pub fn new(record: Arc<RevisionRecord>) -> Arc<SharedRecord> {
        let (v3_events, v3_header, v2_events) = Default::default();
        Arc::new(SharedRecord { record, v3_events, v3_header, v2_events })
    }
}

impl RevisionRecord {
    /// Returns the v2 events of this revision: one for a directory, or one per key. Keys that are
    /// invisible to v2 (see [`is_tree_key`]) have no event.
    pub fn v2_events(&self) -> impl Iterator<Item = EventSelector> + '_ {
        self.v2_events_at(0..self.changes.len())
    }

    fn v2_events_at(&self, positions: Range<usize>) -> impl Iterator<Item = EventSelector> + '_ {
        let has_dir = self.dir.is_some();
        let positions = if has_dir { 0..0 } else { positions };
        let changes = positions.filter(|&at| is_tree_key(self.changes[at].key()));
        has_dir.then_some(EventSelector::Dir).into_iter().chain(changes.map(EventSelector::Change))
    }

    /// Returns the keys and directories that the revision has changed or removed.
    pub fn paths(&self) -> impl Iterator<Item = &[u8]> {
        let dirs = self.dir.iter().flat_map(|dir| dir.removed_dirs.iter().chain([&dir.path]));
        self.changes.iter().map(Change::key).chain(dirs.map(AsRef::as_ref))
    }

    pub fn path_of(&self, part: EventSelector) -> &[u8] {
        match (part, &self.dir) {
            (EventSelector::Dir, Some(dir)) => &dir.path,
            (EventSelector::Dir, None) => {
                unreachable!("the revision changes no directory")
            }
            (EventSelector::Change(at), _) => self.changes[at].key(),
        }
    }

    /// Returns whether an event contains a version of the key at its path.
    pub fn shows_key(&self, part: EventSelector) -> bool {
        part != EventSelector::Dir
            || self.dir.as_ref().is_some_and(|dir| matches!(dir.before, Some(DirBefore::File(_))))
    }

    /// Returns whether the revision removed a directory with everything below it.
    pub fn removes_dir(&self) -> bool {
        matches!(self.action, Action::Delete | Action::Expire)
            && self.dir.as_ref().is_some_and(|dir| dir.after.is_none())
    }

    /// Returns whether the removal of this revision's directory included a node below `path`. A
    /// directory without a marker is not among the removed ones itself.
    fn removed_below(&self, path: &[u8]) -> bool {
        let below = KeyRange::children_of(path);
        let dirs = self.dir.as_ref().map_or(&[][..], |dir| &dir.removed_dirs[..]);
        let first_dir = dirs.get(dirs.partition_point(|dir| *dir < below.key));
        first_dir.is_some_and(|dir| below.contains(dir)) || self.has_changed(&below)
    }

    /// Returns whether `path`, a file or a directory, was removed together with this revision's
    /// directory.
    pub fn removed_with_dir(&self, path: &[u8]) -> bool {
        self.removes_dir()
            && (self.change_of(path).is_some()
                || self.dir.as_ref().is_some_and(|dir| {
                    dir.removed_dirs.binary_search_by(|at| at.as_ref().cmp(path)).is_ok()
                }))
    }
}

/// How a watcher receives an event. This only matters for removed directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryMode {
    /// As it happens. A directory's removal is delivered to watchers of paths that existed below
    /// it.
    Live,
    /// From the history. A directory's removal is delivered to watchers of any path below it.
    Replay,
}

impl WatchPattern {
    /// Returns a range of keys that contains the path, and all below it if they are watched.
    pub fn keys(&self) -> KeyRange {
        let range_end = if self.recursive { bounds_below(&self.path).1 } else { Vec::new() };
        KeyRange { key: self.path.clone(), range_end: range_end.into() }
    }

    /// Returns the events of a revision that the watcher receives, in order. With `after`, returns
    /// only those that follow it.
    pub fn events<'a>(
        &'a self,
        record: &'a RevisionRecord,
        after: Option<EventSelector>,
        mode: DeliveryMode,
    ) -> impl Iterator<Item = EventSelector> + 'a {
        let len = record.changes.len();
        let mut positions = match after {
            _ if len <= 1 => 0..len,
            // A watcher that reads its events one by one must not search all of them each time.
            Some(_) if record.key_order.is_some() => 0..len,
            _ => record.positions_of(&self.keys()),
        };
        if let Some(EventSelector::Change(at)) = after {
            positions.start = at + 1;
        }
        let has_events = !record.refresh && after != Some(EventSelector::Dir);
        let events = record.v2_events_at(positions).take_while(move |_| has_events);
        events.filter(move |&part| self.matches(record, part, mode))
    }

    /// Returns whether the watcher receives any event of a revision.
    pub fn has_event(&self, record: &RevisionRecord, mode: DeliveryMode) -> bool {
        if record.key_order.is_none() || record.dir.is_some() || record.refresh {
            return self.events(record, None, mode).next().is_some();
        }
        // The first event in the order of the revision would take longer to find.
        record.positions_by_key(&self.keys()).any(|at| {
            is_tree_key(record.changes[at].key())
                && self.matches(record, EventSelector::Change(at), mode)
        })
    }

    pub fn matches(
        &self,
        record: &RevisionRecord,
        part: EventSelector,
        mode: DeliveryMode,
    ) -> bool {
        let path = record.path_of(part);
        if path == self.path.as_ref() {
            return !(self.skips_key && record.shows_key(part));
        }
        if let Some(below) = below(&self.path, path) {
            return self.recursive && !is_hidden_below(below);
        }
        record.removes_dir()
            && is_below(path, &self.path)
            && (mode == DeliveryMode::Replay
                || record.removed_with_dir(&self.path)
                || (self.recursive && record.removed_below(&self.path)))
    }
}

/// Returns the part of `path` below `dir`, without the slash between them. `None` if `path` is not
/// below `dir`.
pub fn below<'a>(dir: &[u8], path: &'a [u8]) -> Option<&'a [u8]> {
    if dir == b"/" {
        return path.strip_prefix(b"/").filter(|rest| !rest.is_empty());
    }
    path.strip_prefix(dir)?.strip_prefix(b"/")
}

pub fn is_below(dir: &[u8], path: &[u8]) -> bool {
    below(dir, path).is_some()
}

/// Returns the range of paths below `dir`, for example `/a/` to `/a0`, since `0` is the byte after
/// `/`. The end is exclusive.
pub fn bounds_below(dir: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let stem = if dir == b"/" { &b""[..] } else { dir };
    ([stem, b"/"].concat(), [stem, b"0"].concat())
}

/// Returns the paths of the directories above `path`, from the top down and without the root.
pub fn ancestors(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    (1..path.len()).filter(|&at| path[at] == b'/').map(|at| &path[..at])
}

fn is_hidden_below(below: &[u8]) -> bool {
    below.split(|&b| b == b'/').any(|part| part.starts_with(b"_"))
}

/// The maximum number of segments in a v2 path. Bounds recursion over the tree.
pub const DEPTH_MAX: usize = 256;

/// Returns whether `key` is visible to v2: it must start with a slash, have no empty, `.` or `..`
/// segments, and have at most [`DEPTH_MAX`] segments.
pub fn is_tree_key(key: &[u8]) -> bool {
    let Some(path) = key.strip_prefix(b"/") else { return false };
    let mut depth = 0;
    path.split(|&b| b == b'/').all(|part| {
        depth += 1;
        depth <= DEPTH_MAX && !matches!(part, b"" | b"." | b"..")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn below_compares_whole_segments() {
        for (dir, path, expected) in [
            ("/", "/a", Some("a")),
            ("/", "/", None),
            ("/a", "/a/b/c", Some("b/c")),
            ("/a", "/ab", None),
            ("/a", "/a", None),
        ] {
            let found = below(dir.as_bytes(), path.as_bytes());
            assert_eq!(found, expected.map(str::as_bytes), "{path} below {dir}");
        }
    }

    #[test]
    fn the_events_of_a_revision_are_read_in_steps() {
        let mut store = crate::storage::test_store::TestStore::new();
        for key in ["/a", "/a-b", "/a/0", "/a/1", "/a/_hidden", "/a/z", "/b"] {
            store.put(key, "v");
        }
        store.delete("/..0");
        let record = store.state.history_from(store.state.revision).next().unwrap();
        let pattern = WatchPattern { path: Bytes::from("/a"), recursive: true, skips_key: false };
        let next = |after| pattern.events(record, after, DeliveryMode::Live).next();
        let events = std::iter::successors(next(None), |&sent| next(Some(sent)));
        let paths: Vec<&[u8]> = events.map(|part| record.path_of(part)).collect();
        assert_eq!(paths, [&b"/a"[..], b"/a/0", b"/a/1", b"/a/z"]);
    }

    #[test]
    fn the_events_of_an_unsorted_revision_have_its_order() {
        use crate::{
            storage::mvcc::record::{KeyHead, KeyRecord},
            types::{Revision, UnixNanos},
        };
        let put = |key: &str| {
            let after = Some(KeyRecord::new(key.as_bytes(), b"", KeyHead::default()));
            Change { before: None, after }
        };
        let keys = ["/b", "/a/z", "/c/_hidden", "/a-b", "/a/0", "/c//d", "/a", "/d"];
        let changes = keys.map(put).into_iter().collect();
        let record = RevisionRecord::new(Revision(2), UnixNanos(0), Action::Txn, changes);
        for (path, recursive, expected) in [
            ("/a", true, &["/a/z", "/a/0", "/a"][..]),
            ("/a", false, &["/a"]),
            ("/c", true, &[]),
            ("/e", true, &[]),
        ] {
            let pattern = WatchPattern { path: Bytes::from(path), recursive, skips_key: false };
            let next = |after| pattern.events(&record, after, DeliveryMode::Live).next();
            let events = std::iter::successors(next(None), |&sent| next(Some(sent)));
            let paths: Vec<_> =
                events.map(|it| str::from_utf8(record.path_of(it)).unwrap()).collect();
            assert_eq!(paths, expected, "{pattern:?}");
            assert_eq!(pattern.has_event(&record, DeliveryMode::Live), !expected.is_empty());
        }
    }

    #[test]
    fn only_well_formed_paths_are_visible_to_v2() {
        for (key, expected) in [
            ("/a", true),
            ("/a/b", true),
            ("a", false),
            ("/", false),
            ("/a/", false),
            ("/a//b", false),
            ("/a/./b", false),
            ("/..", false),
            ("/...", true),
        ] {
            assert_eq!(is_tree_key(key.as_bytes()), expected, "{key}");
        }
    }
}
