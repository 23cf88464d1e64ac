//! Reads a cluster's node tree and compares two trees.

use std::collections::BTreeMap;

use callboard_client::v2::node::Node;
use jiff::Timestamp;

use crate::v2_cluster::{V2Cluster, V2Error, seconds_left};

/// The tolerance for comparing expiration times, since TTLs are whole seconds.
const EXPIRATION_TOLERANCE_MS: u64 = 2500;

/// A key or directory of the v2 tree, without its children.
#[derive(Clone, Debug, PartialEq)]
pub struct TreeNode {
    /// The value, or `None` for a directory.
    pub value: Option<String>,
    /// The index at which the node was created.
    pub created: u64,
    /// The index of the last change.
    pub modified: u64,
    /// When the node expires.
    pub expires: Option<Timestamp>,
    /// The remaining TTL in seconds, at least 1.
    pub ttl: Option<i64>,
}

/// All nodes of a cluster by path.
#[derive(Debug, Default, PartialEq)]
pub struct Tree {
    /// The index at which the visible nodes were read.
    pub index: u64,
    pub nodes: BTreeMap<String, TreeNode>,
}

/// The way in which a node differs between the source's tree and the target's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeDifference {
    /// The node exists only in the source.
    Missing,
    /// The node exists only in the target.
    Extra,
    /// It is a key in one and a directory in the other, or the values differ.
    Content,
    /// Only the expiration times differ.
    Expiration,
}

impl Tree {
    /// Reads all visible nodes, and the hidden ones at and below the paths in `hidden`.
    pub async fn read(cluster: &V2Cluster, hidden: &[String]) -> Result<Tree, V2Error> {
        let mut tree = Tree::default();
        if let Some(response) = cluster.get("/").await? {
            tree.index = response.index;
            tree.add(response.node);
        }
        for path in hidden {
            tree.add_path(cluster, path).await?;
        }
        Ok(tree)
    }

    /// Reads and adds the node at a path, if there is one, and the visible nodes below it.
    pub async fn add_path(&mut self, cluster: &V2Cluster, path: &str) -> Result<(), V2Error> {
        if let Some(response) = cluster.get(path).await? {
            self.add(response.node);
        }
        Ok(())
    }

    /// Adds a node and everything below it. The root has no path and is left out.
    fn add(&mut self, node: Node) {
        let mut rest = vec![node];
        while let Some(mut node) = rest.pop() {
            rest.extend(node.nodes.take().into_iter().flatten());
            if node.key.is_empty() || node.key == "/" {
                continue;
            }
            let expires = node.expiration.as_ref().and_then(|time| time.parse().ok());
            let (ttl, modified) = (seconds_left(&node), node.modified_index);
            let (value, created) = ((!node.dir).then_some(node.value), node.created_index);
            self.nodes.insert(node.key, TreeNode { value, created, modified, expires, ttl });
        }
    }

    /// Returns the paths at which `target` differs, in order.
    pub fn differences<'a>(&'a self, target: &'a Tree) -> Vec<(&'a str, NodeDifference)> {
        let extra = target.nodes.keys().filter(|path| !self.nodes.contains_key(*path));
        let mut differences: Vec<(&str, NodeDifference)> =
            extra.map(|path| (&path[..], NodeDifference::Extra)).collect();
        differences.extend(self.nodes.iter().filter_map(|(path, node)| {
            let difference = match target.nodes.get(path) {
                None => Some(NodeDifference::Missing),
                Some(other) => node.difference(other),
            };
            Some((&path[..], difference?))
        }));
        differences.sort_unstable_by_key(|(path, _)| *path);
        differences
    }
}

impl TreeNode {
    fn difference(&self, other: &TreeNode) -> Option<NodeDifference> {
        if self.value != other.value {
            return Some(NodeDifference::Content);
        }
        let is_same = match (self.expires, other.expires) {
            (None, None) => true,
            (Some(one), Some(other)) => {
                (one.as_millisecond() - other.as_millisecond()).unsigned_abs()
                    <= EXPIRATION_TOLERANCE_MS
            }
            _ => false,
        };
        (!is_same).then_some(NodeDifference::Expiration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(nodes: &[(&str, Option<&str>, Option<i64>)]) -> Tree {
        let nodes = nodes.iter().map(|&(path, value, expires)| {
            let expires = expires.map(|time| Timestamp::from_millisecond(time).unwrap());
            let value = value.map(str::to_owned);
            (path.to_owned(), TreeNode { value, created: 1, modified: 1, expires, ttl: None })
        });
        Tree { index: 1, nodes: nodes.collect() }
    }

    #[test]
    fn differences_are_found() {
        let source = tree(&[
            ("/a", Some("1"), None),
            ("/b", Some("1"), None),
            ("/c", None, None),
            ("/e", Some("1"), Some(10_000)),
            ("/f", Some("1"), Some(10_000)),
            ("/g", Some("1"), None),
        ]);
        let target = tree(&[
            ("/a", Some("1"), None),
            ("/b", Some("2"), None),
            ("/d", Some("1"), None),
            ("/e", Some("1"), Some(12_000)),
            ("/f", Some("1"), Some(15_000)),
            ("/g", None, None),
        ]);
        let expected = [
            ("/b", NodeDifference::Content),
            ("/c", NodeDifference::Missing),
            ("/d", NodeDifference::Extra),
            ("/f", NodeDifference::Expiration),
            ("/g", NodeDifference::Content),
        ];
        assert_eq!(source.differences(&target), expected);
    }

    #[test]
    fn nodes_are_read_from_a_response() {
        let json = r#"{"dir":true,"nodes":[{"key":"/a","dir":true,"modifiedIndex":4,"nodes":[
            {"key":"/a/b","value":"","modifiedIndex":5,"expiration":"2001-01-01T00:00:00.5Z","ttl":1}]}]}"#;
        let mut tree = Tree::default();
        tree.add(serde_json::from_str(json).unwrap());
        assert_eq!(tree.nodes.keys().collect::<Vec<_>>(), ["/a", "/a/b"]);
        assert_eq!(tree.nodes["/a"].value, None);
        let file = &tree.nodes["/a/b"];
        assert_eq!((file.value.as_deref(), file.modified, file.ttl), (Some(""), 5, Some(1)));
    }
}
