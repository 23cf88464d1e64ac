//! Tracks what etcd's v2 API does not report about directories: whether a deletion was recursive,
//! and TTL refreshes, which leave a directory's index unchanged.

use std::collections::{BTreeMap, BTreeSet};

use super::{is_deletion, is_hidden, lineage};
use crate::{
    commands::migrate::v2_tree::{Tree, TreeNode},
    v2::node::Response,
};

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

/// The source's directories that have a TTL, each with the creation index of its copy.
#[derive(Default)]
pub struct TtlDirectories(BTreeMap<String, Option<u64>>);

impl TtlDirectories {
    pub fn new(source: &Tree, target: &Tree) -> TtlDirectories {
        let has_ttl = |node: &TreeNode| node.value.is_none() && node.ttl.is_some();
        let paths = source.nodes.iter().filter(|(_, node)| has_ttl(node)).map(|(path, _)| path);
        let created = |path: &str| target.nodes.get(path).map(|copy| copy.created);
        TtlDirectories(paths.map(|path| (path.clone(), created(path))).collect())
    }

    /// Whether the copy of a directory has expired since `earlier`, although the original has not.
    /// A later change may have created the copy again, but without its contents.
    pub fn has_lapsed(&self, earlier: &Self, path: &str, is_refreshed: impl Fn() -> bool) -> bool {
        match self.0.get(path) {
            None => false,
            Some(None) => is_refreshed(),
            Some(created) => earlier.0.get(path).is_some_and(|it| it != created),
        }
    }
}
