//! Decides which events of a revision a v2 watcher receives. History replay and live delivery both
//! use it, so they return the same events.
//!
//! The rules are those of etcd's v2 watcher hub. In a few cases etcd's replay unintentionally
//! differs from its live delivery (hidden keys, and prefixes that end inside a path segment).
//! Callboard applies the live delivery rule to both.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::record::{Action, RevisionRecord};
use crate::{command::KeyRange, types::Revision};

/// The path that a v2 watcher watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchPattern {
    /// The normalized path; `/` for the root.
    pub path: Bytes,
    /// Whether to include everything below the path, except nodes hidden by a segment that starts
    /// with `_`.
    pub recursive: bool,
}

/// Selects one event of a revision: its directory change, or the change to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventSelector {
    /// The revision's [`super::record::DirChange`].
    Dir,
    /// The change at this index of `changes`.
    Change(usize),
}

/// A v2 event, shared by all watchers that receive it and encoded at most once.
#[derive(Debug)]
pub struct SharedEvent {
    pub record: Arc<RevisionRecord>,
    /// Selects the event in the revision.
    pub part: EventSelector,
    /// The event as v2 JSON. Set by the first connection that sends it.
    pub v2_json: OnceLock<Bytes>,
    /// The same, for a long poll that the revision has further events for.
    pub v2_first_json: OnceLock<Bytes>,
}

impl SharedEvent {
    /// Creates an event that has not been encoded yet.
    pub fn new(record: Arc<RevisionRecord>, part: EventSelector) -> Arc<SharedEvent> {
        let (v2_json, v2_first_json) = Default::default();
        Arc::new(SharedEvent { record, part, v2_json, v2_first_json })
    }

    pub fn revision(&self) -> Revision {
        self.record.revision
    }

    pub fn path(&self) -> &[u8] {
        self.record.path_of(self.part)
    }
}

/// A revision, shared by all range watchers that receive it and encoded at most once.
#[derive(Debug)]
pub struct SharedRecord {
    pub record: Arc<RevisionRecord>,
    /// The encoded v3 events, without and with the previous versions. Set by the first connection
    /// that sends them.
    pub v3_events: [OnceLock<Vec<Bytes>>; 2],
    /// The encoded response header. Set by the first connection that sends it.
    pub v3_header: OnceLock<Bytes>,
}

impl SharedRecord {
    /// Creates a shared revision that has not been encoded yet.
    pub fn new(record: Arc<RevisionRecord>) -> Arc<SharedRecord> {
        let (v3_events, v3_header) = Default::default();
        Arc::new(SharedRecord { record, v3_events, v3_header })
    }
}

impl RevisionRecord {
    /// Returns the v2 events of this revision: one for a directory, or one per key. Keys that are
    /// invisible to v2 (see [`is_tree_key`]) have no event.
    pub fn v2_events(&self) -> impl Iterator<Item = EventSelector> + '_ {
        self.v2_events_from(0)
    }

    /// Like [`Self::v2_events`], without the changes before the position `first`.
    pub fn v2_events_from(&self, first: usize) -> impl Iterator<Item = EventSelector> + '_ {
        let has_dir = self.dir.is_some();
        let changes = if has_dir { 0 } else { self.changes.len() };
        has_dir.then_some(EventSelector::Dir).into_iter().chain(
            (first..changes)
                .filter(|&i| is_tree_key(self.changes[i].key()))
                .map(EventSelector::Change),
        )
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

    /// Returns whether the revision removed a directory with everything below it.
    pub fn removes_dir(&self) -> bool {
        matches!(self.action, Action::Delete | Action::Expire)
            && self.dir.as_ref().is_some_and(|dir| dir.after.is_none())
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
    /// Returns whether the event's revision has no later event for this pattern.
    pub fn is_last_match(&self, event: &SharedEvent) -> bool {
        let (EventSelector::Change(at), record) = (event.part, &event.record) else { return true };
        if !self.recursive || at + 1 == record.changes.len() {
            return true;
        }
        let (key, range_end) = bounds_below(&self.path);
        let below = record.positions_of(&KeyRange { key: key.into(), range_end: range_end.into() });
        !(below.start.max(at + 1)..below.end).any(|at| {
            is_tree_key(record.changes[at].key())
                && self.matches(record, EventSelector::Change(at), DeliveryMode::Replay)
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
            return true;
        }
        if let Some(below) = below(&self.path, path) {
            return self.recursive && !is_hidden_below(below);
        }
        record.removes_dir()
            && is_below(path, &self.path)
            && (mode == DeliveryMode::Replay || record.removed_with_dir(&self.path))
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
