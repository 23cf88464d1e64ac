//! Remembers which nodes of the target are copies. If the source loses such a node without an event,
//! it can be deleted. Any other node may be a client's.

use std::collections::BTreeMap;

use super::lineage;
use crate::v2_tree::{Tree, TreeNode};

/// The value of each copy by its path, or `None` for a directory.
#[derive(Default)]
pub struct Copies(BTreeMap<String, Option<String>>);

impl Copies {
    pub fn contains(&self, path: &str, node: &TreeNode) -> bool {
        self.0.get(path) == Some(&node.value)
    }

    /// Adds the nodes that both trees have, and forgets those that have changed at the target.
    pub fn update(&mut self, source: &Tree, target: &Tree) {
        self.0.retain(|path, value| target.nodes.get(path).is_some_and(|it| it.value == *value));
        for (path, node) in &target.nodes {
            let is_shared = source.nodes.get(path).is_some_and(|it| it.value == node.value);
            if is_shared && !self.0.contains_key(path) {
                self.0.insert(path.clone(), node.value.clone());
            }
        }
    }

    /// Adds a node that has been written, and the directories above it.
    pub fn add(&mut self, path: &str, node: &TreeNode) {
        self.0.extend(lineage(path).map(|directory| (directory.to_owned(), None)));
        self.0.insert(path.to_owned(), node.value.clone());
    }

    /// Forgets a node and everything below it.
    pub fn remove(&mut self, path: &str) {
        self.0.remove(path);
        self.0.extract_if(format!("{path}/")..format!("{path}0"), |_, _| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(value: &str) -> TreeNode {
        TreeNode {
            value: Some(value.to_owned()),
            created: 1,
            modified: 1,
            expires: None,
            ttl: None,
        }
    }

    fn tree(nodes: &[(&str, &str)]) -> Tree {
        let nodes = nodes.iter().map(|(path, value)| ((*path).to_owned(), node(value)));
        Tree { index: 1, nodes: nodes.collect() }
    }

    #[test]
    fn a_copy_is_known_until_a_client_changes_it() {
        let mut copies = Copies::default();
        let first = tree(&[("/deleted", "1"), ("/updated", "1"), ("/taken", "1")]);
        copies.update(&first, &first);
        // This comparison precedes the events of the source.
        let target = tree(&[("/deleted", "1"), ("/updated", "1"), ("/taken", "2"), ("/own", "1")]);
        copies.update(&tree(&[("/updated", "2"), ("/taken", "1")]), &target);
        let known = target.nodes.iter().filter(|(path, node)| copies.contains(path, node));
        assert_eq!(known.map(|(path, _)| path).collect::<Vec<_>>(), ["/deleted", "/updated"]);
    }
}
