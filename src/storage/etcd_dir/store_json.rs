//! Parses the JSON in which etcd saves its v2 store: nested nodes, each with its path.
//!
//! ```json
//! {"Root": {"Path": "/", "CreatedIndex": 0, "ModifiedIndex": 0,
//!           "ExpireTime": "0001-01-01T00:00:00Z", "Value": "",
//!           "Children": {"1": {"Path": "/1", …}}},
//!  "CurrentIndex": 30, …}
//! ```
//!
//! A node without `Children` is a file. The year 1 means no expiration. The file also contains the
//! events of the last 1000 changes, which are ignored.

use std::{borrow::Cow, fmt};

use jiff::Timestamp;
use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor},
};

use super::error::SnapshotCorruption;
use crate::{storage::mvcc::watch::DEPTH_MAX, types::UnixNanos};

/// An upper bound on the index, far beyond what any cluster reaches.
pub(super) const INDEX_MAX: u64 = 1 << 59;

/// A file or directory.
#[derive(Debug, Default, PartialEq)]
pub(super) struct StoredNode {
    pub path: String,
    pub created: u64,
    pub modified: u64,
    /// When the node expires, or `None` if it is permanent.
    pub expires: Option<UnixNanos>,
    pub value: String,
    pub is_dir: bool,
}

/// All nodes of a store.
#[derive(Debug, Default, PartialEq)]
pub(super) struct StoredTree {
    /// The index of the last change.
    pub index: u64,
    /// Sorted by path. Every node except the root is in a directory.
    pub nodes: Vec<StoredNode>,
}

impl StoredTree {
    /// Parses the JSON of a store.
    pub fn parse(json: &[u8]) -> Result<StoredTree, SnapshotCorruption> {
        let mut deserializer = serde_json::Deserializer::from_slice(json);
        deserializer.disable_recursion_limit(); // `NodeSeed` enforces its own limit
        let mut tree = StoredTree::default();
        TreeSeed(&mut tree).deserialize(&mut deserializer)?;
        deserializer.end()?;
        tree.nodes.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        tree.check()?;
        Ok(tree)
    }

    fn check(&self) -> Result<(), SnapshotCorruption> {
        if self.index > INDEX_MAX {
            return Err(SnapshotCorruption::Index(self.index));
        }
        for (at, node) in self.nodes.iter().enumerate() {
            let path = &node.path[..];
            if node.created.max(node.modified) > self.index {
                return Err(SnapshotCorruption::NodeIndex(path.to_owned()));
            }
            let parent = path.rsplit_once('/').map(|(parent, _)| parent);
            let parent = parent.map(|parent| if parent.is_empty() { "/" } else { parent });
            let is_in_directory = parent.is_some_and(|parent| {
                let found = self.nodes.binary_search_by(|node| node.path[..].cmp(parent));
                found.is_ok_and(|parent| self.nodes[parent].is_dir)
            });
            let is_repeated = at > 0 && self.nodes[at - 1].path == path;
            if is_repeated || !is_in_directory {
                return Err(SnapshotCorruption::Path(path.to_owned()));
            }
        }
        Ok(())
    }
}

/// Deserializes the store's top-level object into a tree.
struct TreeSeed<'a>(&'a mut StoredTree);

#[derive(Deserialize)]
#[serde(field_identifier)]
enum TreeField {
    Root,
    CurrentIndex,
    #[serde(other)]
    Other,
}

impl<'de> DeserializeSeed<'de> for TreeSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for TreeSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a v2 store")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut has_root = false;
        while let Some(field) = map.next_key()? {
            match field {
                TreeField::Root => {
                    map.next_value_seed(NodeSeed { nodes: &mut self.0.nodes, depth: 0 })?;
                    has_root = true;
                }
                TreeField::CurrentIndex => self.0.index = map.next_value()?,
                TreeField::Other => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        if has_root { Ok(()) } else { Err(A::Error::missing_field("Root")) }
    }
}

/// Deserializes a node and its descendants, and appends them to a list.
struct NodeSeed<'a> {
    nodes: &'a mut Vec<StoredNode>,
    depth: usize,
}

#[derive(Deserialize)]
#[serde(field_identifier)]
enum NodeField {
    Path,
    CreatedIndex,
    ModifiedIndex,
    ExpireTime,
    Value,
    Children,
    #[serde(other)]
    Other,
}

impl<'de> DeserializeSeed<'de> for NodeSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for NodeSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a node")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut node = StoredNode::default();
        while let Some(field) = map.next_key()? {
            match field {
                NodeField::Path => node.path = map.next_value()?,
                NodeField::CreatedIndex => node.created = map.next_value()?,
                NodeField::ModifiedIndex => node.modified = map.next_value()?,
                NodeField::ExpireTime => {
                    let time: Cow<'_, str> = map.next_value()?;
                    node.expires = parse_time(&time).map_err(A::Error::custom)?;
                }
                NodeField::Value => node.value = map.next_value()?,
                NodeField::Children => {
                    let depth = self.depth + 1;
                    node.is_dir =
                        map.next_value_seed(ChildrenSeed(NodeSeed { nodes: self.nodes, depth }))?;
                }
                NodeField::Other => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        self.nodes.push(node);
        Ok(())
    }
}

/// Deserializes a directory's children. Yields false for `null`, which marks a file.
struct ChildrenSeed<'a>(NodeSeed<'a>);

impl<'de> DeserializeSeed<'de> for ChildrenSeed<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for ChildrenSeed<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the nodes in a directory")
    }

    fn visit_none<E>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_map(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<bool, A::Error> {
        let NodeSeed { nodes, depth } = self.0;
        // Allow one extra level for the `/1` prefix of every key.
        if depth > DEPTH_MAX + 1 {
            return Err(A::Error::custom(format!("directories are nested {depth} deep")));
        }
        while map.next_key::<IgnoredAny>()?.is_some() {
            map.next_value_seed(NodeSeed { nodes: &mut *nodes, depth })?;
        }
        Ok(true)
    }
}

/// Parses an expiration time. Times before 1970 count as expired, except for Go's zero time, which
/// means never.
fn parse_time(text: &str) -> Result<Option<UnixNanos>, jiff::Error> {
    const NEVER: &str = "0001-01-01T00:00:00Z";
    if text == NEVER {
        return Ok(None);
    }
    let nanos = text.parse::<Timestamp>()?.as_nanosecond();
    let nanos = nanos.clamp(1, i128::from(i64::MAX));
    Ok(Some(UnixNanos(nanos as u64)))
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    /// Returns a store with `depth` nested directories and a file in the innermost one.
    fn nested(depth: usize) -> String {
        let mut json = r#"{"Root":{"Path":"/","Children":{"a":"#.to_owned();
        let mut path = String::new();
        for _ in 1..depth {
            path += "/a";
            write!(json, r#"{{"Path":"{path}","Children":{{"a":"#).unwrap();
        }
        json + &format!(r#"{{"Path":"{path}/a"}}{}}}"#, "}}".repeat(depth))
    }

    #[test]
    fn a_store_is_parsed() {
        let json = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z",
            "Value":"","Children":{"f":{"Path":"/f","CreatedIndex":4,"ModifiedIndex":5,
            "ExpireTime":"2026-12-23T06:56:11.5+02:00","Value":"\u003c\n","Children":null}}},
            "WatcherHub":{"EventHistory":[{"a":[1]}]},"CurrentIndex":30,"CurrentVersion":2}"#;
        let tree = StoredTree::parse(json.as_bytes()).unwrap();
        let expires = Some(UnixNanos(1_798_001_771_500_000_000));
        let file = StoredNode {
            path: "/f".to_owned(),
            created: 4,
            modified: 5,
            expires,
            value: "<\n".to_owned(),
            is_dir: false,
        };
        let root = StoredNode { path: "/".to_owned(), is_dir: true, ..StoredNode::default() };
        assert_eq!(tree, StoredTree { index: 30, nodes: vec![root, file] });
        for len in 0..json.len() {
            assert!(StoredTree::parse(&json.as_bytes()[..len]).is_err(), "truncated to {len}");
        }
    }

    #[test]
    fn invalid_stores_are_rejected() {
        assert_eq!(
            StoredTree::parse(nested(DEPTH_MAX + 1).as_bytes()).unwrap().nodes.len(),
            DEPTH_MAX + 2
        );
        let error = StoredTree::parse(nested(2000).as_bytes()).unwrap_err();
        assert!(error.to_string().contains("nested 258 deep"), "{error}");
        for (nodes, index, expected) in [
            (r#""a":{"Path":"/a","ModifiedIndex":4}"#, 3, "an index greater than the store's"),
            (r#""a":{"Path":"/a"}"#, u64::MAX, "is out of range"),
            (r#""a":{"Path":"/a"},"b":{"Path":"/a"}"#, 3, "is duplicated"),
            (r#""a":{"Path":"/a/b"}"#, 3, "not in a directory"),
            (r#""a":{"Path":"/a"},"b":{"Path":"/a/b"}"#, 3, "not in a directory"),
            (r#""a":{"Path":""}"#, 3, "not in a directory"),
        ] {
            let json = format!(
                r#"{{"Root":{{"Path":"/","Children":{{{nodes}}}}},"CurrentIndex":{index}}}"#
            );
            let error = StoredTree::parse(json.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error} for {nodes}");
        }
    }
}
