//! Tracks whether the deletion of a directory was recursive, which etcd's v2 API does not report.

use std::collections::BTreeSet;

use callboard_client::v2::node::Response;

use super::{is_deletion, is_hidden, lineage};
use crate::v2_tree::Tree;

/// The paths of the source's visible nodes, as of the last copied change.
#[derive(Default)]
pub struct SourcePaths {
    /// The index of the listing. Nothing is known about earlier ones.
    listed_at: u64,
    paths: BTreeSet<String>,
}

impl SourcePaths {
    pub fn new(source: &Tree) -> SourcePaths {
        let paths = source.nodes.keys().filter(|path| !is_hidden(path)).cloned().collect();
        SourcePaths { listed_at: source.index, paths }
    }

    pub fn apply(&mut self, change: &Response) {
        let path = &change.node.key;
        if !self.is_tracked(change) {
            return;
        }
        if is_deletion(change) {
            self.paths.remove(path);
            self.paths.extract_if(format!("{path}/")..format!("{path}0"), |_| true).for_each(drop);
        } else {
            self.paths.extend(lineage(path).map(str::to_owned));
        }
    }

    /// Whether the next change is known to delete an empty directory.
    pub fn is_rmdir(&self, change: &Response) -> bool {
        let path = &change.node.key;
        change.action == "delete"
            && change.node.dir
            && self.is_tracked(change)
            && self.paths.range(format!("{path}/")..format!("{path}0")).next().is_none()
    }

    fn is_tracked(&self, change: &Response) -> bool {
        change.node.modified_index > self.listed_at && !is_hidden(&change.node.key)
    }
}
