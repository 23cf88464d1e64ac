//! Keeps a restarted process from overwriting the writes of clients that have moved. The v2 API has
//! no transactions, so the stored position can be older than the last change that was copied.

use std::collections::BTreeMap;

use callboard_client::{error::CommandError, v2::node::Response};

use super::{Migration, count_keys, is_deletion, is_hidden, is_in_order, lineage};
use crate::{
    v2_cluster::{HISTORY_WAIT, INDEX_CLEARED, V2Cluster, V2Error},
    v2_tree::{NodeDifference, Tree, TreeNode},
};

/// The number of the target's changes that are read. Its current keys stand for the later ones.
const TARGET_CHANGES_MAX: u64 = 2000;

impl Migration<'_> {
    /// Returns the source's changes after `position`, if it still has them. Fails if copying them
    /// would undo a client's write. `stored_at` is the target's index when the position was stored,
    /// or `None` if the indexes of the clusters match.
    pub async fn check_backlog(
        &self,
        source: &Tree,
        position: u64,
        stored_at: Option<u64>,
    ) -> Result<Vec<Response>, CommandError> {
        let backlog = read_changes(self.source, position, source.index).await?;
        let target = Tree::read(self.target, &[]).await?;
        let mut written = Vec::new();
        if let Some(index) = stored_at.filter(|_| backlog.is_some()) {
            let last = target.index.min(index + TARGET_CHANGES_MAX);
            written = read_changes(self.target, index, last).await?.unwrap_or_default();
            written.retain(|change| change.action != "expire");
        }
        let (at_source, at_target) = (backlog.as_deref().map(History::new), History::new(&written));
        for (path, _) in source.differences(&target) {
            let (node, copy) = (source.nodes.get(path), target.nodes.get(path));
            let is_conflict = match &at_source {
                _ if is_hidden(path) || value_of(node) == value_of(copy) => false,
                Some(at_source) => {
                    undoes_write(&at_source.of(path), &at_target.of(path), copy, stored_at)
                }
                None => {
                    node.is_some_and(|it| it.modified > position)
                        && copy.zip(stored_at).is_some_and(|(it, index)| it.modified > index)
                }
            };
            if is_conflict && !self.is_in_v3_store(path).await {
                return Err(self.conflict(path));
            }
        }
        Ok(backlog.unwrap_or_default())
    }

    /// Fails if a copy of all keys would undo a change that a client has made to an earlier copy.
    pub async fn check_full_copy(&self, source: &Tree, target: &Tree) -> Result<(), CommandError> {
        let copied = source.nodes.iter().filter(|(path, node)| {
            node.ttl.is_none()
                && value_of(target.nodes.get(*path))
                    .is_some_and(|it| Some(it) == node.value.as_deref())
        });
        let copied_until = copied.map(|(_, node)| node.modified).max().unwrap_or(0);
        for (path, difference) in source.differences(target) {
            let Some(node) = source.nodes.get(path) else { continue };
            let is_conflict = match difference {
                // Changes are copied in order.
                NodeDifference::Missing => node.ttl.is_none() && node.modified < copied_until,
                NodeDifference::Content => {
                    self.may_have_replaced(&target.nodes[path], node).await?
                }
                NodeDifference::Extra | NodeDifference::Expiration => false,
            };
            if is_conflict {
                return Err(self.conflict(path));
            }
        }
        Ok(())
    }

    /// Whether the target may have had the value of `node` before that of `copy`. A change is never
    /// copied to a lower index than its own.
    async fn may_have_replaced(&self, copy: &TreeNode, node: &TreeNode) -> Result<bool, V2Error> {
        let mut index = copy.modified;
        while index > node.modified {
            let changes = read_changes(self.target, index - 1, index).await?;
            let Some(change) = changes.unwrap_or_default().pop() else { return Ok(true) };
            let Some(previous) = change.prev_node else { break };
            if Some(&previous.value) == node.value.as_ref() || previous.modified_index >= index {
                return Ok(true);
            }
            index = previous.modified_index;
        }
        Ok(false)
    }

    /// Whether `migrate` copies a key too.
    async fn is_in_v3_store(&self, path: &str) -> bool {
        let Some(v3) = self.source_v3 else { return false };
        count_keys(v3, path.as_bytes(), b"").await > Some(0)
    }

    fn conflict(&self, path: &str) -> CommandError {
        let (source, target) = (&self.source.name, &self.target.name);
        CommandError::failure(format!(
            "a client may have changed {path} in {target}, and copying from {source} would undo that"
        ))
        .with_hint("give the key the right value in both clusters, or delete it in both, and run the command again")
        .with_hint("--verify lists all differences, and --overwrite discards the destination's changes")
    }
}

/// The changes of one cluster by path.
struct History<'a>(BTreeMap<&'a str, Vec<&'a Response>>);

impl<'a> History<'a> {
    fn new(changes: &'a [Response]) -> Self {
        let mut by_path = BTreeMap::<_, Vec<_>>::new();
        for change in changes.iter().filter(|it| !it.node.dir || is_deletion(it)) {
            by_path.entry(change.node.key.as_str()).or_default().push(change);
        }
        History(by_path)
    }

    /// Returns the changes of a key and the deletions of its directories, in order.
    fn of(&self, path: &str) -> Vec<&'a Response> {
        let all = lineage(path).filter_map(|path| self.0.get(path)).flatten().copied();
        let mut changes: Vec<_> = all.filter(|it| it.node.dir || it.node.key == path).collect();
        changes.sort_by_key(|change| change.node.modified_index);
        changes
    }
}

/// Whether the `backlog` of a key would undo a client's write. That is so unless the values that
/// were `written` to the target, followed by that of `copy`, occur in the backlog in the same order.
fn undoes_write(
    backlog: &[&Response],
    written: &[&Response],
    copy: Option<&TreeNode>,
    stored_at: Option<u64>,
) -> bool {
    // These changes spare a client's key when they are applied.
    let is_conditional =
        |it: &&Response| it.action == "expire" || (copy.is_some() && is_in_order(&it.node));
    if backlog.iter().all(is_conditional) {
        return false;
    }
    let first = backlog[0];
    let previous = first.prev_node.as_ref().filter(|it| !it.dir);
    // The deletion of a directory does not report the indexes of its keys.
    let unknown = if first.node.dir { u64::MAX } else { 0 };
    let copied_at = stored_at.unwrap_or(previous.map_or(unknown, |it| it.modified_index));
    let mut found: Vec<_> = written.iter().copied().map(value_after).collect();
    found.extend(copy.filter(|it| it.modified > copied_at).map(|it| it.value.as_deref()));
    found.dedup();
    let initial = previous.map(|it| Some(it.value.as_str()));
    let mut expected = initial.into_iter().chain(backlog.iter().copied().map(value_after));
    !found.into_iter().all(|value| expected.any(|it| it == value))
}

fn value_of(node: Option<&TreeNode>) -> Option<&str> {
    node?.value.as_deref()
}

fn value_after(change: &Response) -> Option<&str> {
    (!is_deletion(change)).then_some(change.node.value.as_str())
}

/// Returns the visible changes after one index and up to another, or `None` if they were cleared.
async fn read_changes(
    cluster: &V2Cluster,
    mut after: u64,
    last: u64,
) -> Result<Option<Vec<Response>>, V2Error> {
    let mut changes = Vec::new();
    while after < last {
        match cluster.next_change(after + 1, HISTORY_WAIT).await {
            Ok(Some(change)) if change.node.modified_index <= last => {
                after = change.node.modified_index.max(after + 1);
                changes.push(change);
            }
            Ok(_) => break,
            Err(error) if error.is(&[INDEX_CLEARED]) => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(changes))
}
