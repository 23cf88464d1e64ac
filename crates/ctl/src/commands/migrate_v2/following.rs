//! Replicates changes one at a time, so that each has the same index in both clusters.
//!
//! The index also advances for changes that watches do not report: member and user changes, TTL
//! refreshes and hidden nodes. When the source skips indexes, the target's index is advanced by
//! writing a dedicated key, [`MARKER`]. TTL refreshes and the hidden nodes whose names are known
//! are copied by periodically comparing the trees.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::Migration;
use crate::{
    commands::migrate::{
        v2_cluster::{
            Cluster, INDEX_CLEARED, KEY_NOT_FOUND, MARKER, NODE_EXISTS, NOT_FILE, V2Error,
            seconds_left,
        },
        v2_tree::{NodeDifference, Tree, TreeNode},
    },
    error::CommandError,
    v2::node::Response,
};

/// How long to wait for a change before the trees are compared.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// The delay before retrying a request to an unresponsive cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause between tree comparisons, as a multiple of the time a comparison takes.
const COMPARISON_SHARE: u32 = 20;
/// The maximum number of writes used to advance the index. More would take too long.
const RISE_MAX: u64 = 200_000;
/// The number of concurrent requests when ordering does not matter.
const PARALLEL_REQUESTS: usize = 64;

impl Migration<'_> {
    /// Copies all changes after `position`, an index of the source.
    pub async fn follow(&self, mut position: u64) -> Result<Infallible, CommandError> {
        let Migration { source, target, context, .. } = self;
        let (mut is_current, mut is_responding) = (false, true);
        let mut compared_at = Instant::now();
        let mut comparison_time = Duration::ZERO;
        loop {
            // If the watch stays silent, there are no reportable changes up to this index.
            let known = source.index.get();
            let is_gap = self.keeps_index.get() && target.index.get() < position;
            let is_due = compared_at.elapsed() > IDLE_TIME + comparison_time * COMPARISON_SHARE;
            let is_watching = !(is_gap && is_due);
            let step = if is_watching {
                source.next_change(position + 1, IDLE_TIME).await
            } else {
                Ok(None)
            };
            let step = match step {
                Ok(Some(change)) => {
                    let copied = self.copy_change(&change).await;
                    position = if copied.is_ok() { change.node.modified_index } else { position };
                    copied
                }
                Ok(None) => {
                    if is_watching {
                        position = position.max(known);
                    }
                    compared_at = Instant::now();
                    let copied = self.copy_unreported(position).await;
                    comparison_time = compared_at.elapsed();
                    if copied.is_ok() && is_watching && !is_current {
                        is_current = true;
                        self.print_current(position);
                    }
                    copied
                }
                Err(error) if error.is(&[INDEX_CLEARED]) => {
                    context.note(format_args!(
                        "{} no longer has the changes after index {position}; comparing all keys",
                        source.name
                    ));
                    self.make_same().await.map(|index| position = index)
                }
                Err(error) => Err(error),
            };
            match step {
                Ok(()) => is_responding = true,
                Err(V2Error::NoResponse(message)) => {
                    if std::mem::take(&mut is_responding) {
                        context.note(format_args!("{message}; retrying"));
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Applies one change to the target at the same index.
    async fn copy_change(&self, change: &Response) -> Result<(), V2Error> {
        let (node, target) = (&change.node, self.target);
        self.raise_index(node.modified_index - 1).await?;
        if matches!(&change.action[..], "delete" | "expire" | "compareAndDelete") {
            return self.delete(&node.key).await;
        }
        let new = TreeNode {
            value: (!node.dir).then(|| node.value.clone()),
            created: node.created_index,
            modified: node.modified_index,
            expires: None,
            ttl: seconds_left(node),
        };
        let is_update = node.created_index != node.modified_index || change.action == "update";
        write(target, &node.key, &new, is_update).await
    }

    /// Copies what watches do not report, for nodes unchanged since `position`. Nodes that exist
    /// only at the target are kept and counted, unless the target is known to be a copy.
    async fn copy_unreported(&self, position: u64) -> Result<(), V2Error> {
        let source = Tree::read(self.source, self.hidden).await?;
        let target = self.read_target(&source).await?;
        self.extra_nodes.set(0);
        for (path, difference) in source.differences(&target) {
            let Some(node) = source.nodes.get(path) else {
                let is_deleted = self.owns_target.get() && source.index <= position;
                if is_deleted || self.named.iter().any(|hidden| is_at_or_below(path, hidden)) {
                    ignore(self.target.delete(path).await, &[KEY_NOT_FOUND])?;
                } else {
                    self.extra_nodes.update(|count| count + 1);
                }
                continue;
            };
            if node.modified > position {
                continue; // this change is still to be copied
            }
            match (difference, node.ttl) {
                (NodeDifference::Expiration, Some(ttl)) if node.value.is_some() => {
                    let ttl = ttl.to_string();
                    let form: [(&str, &[u8]); 3] =
                        [("prevExist", b"true"), ("refresh", b"true"), ("ttl", ttl.as_bytes())];
                    ignore(self.target.put(path, &form).await, &[KEY_NOT_FOUND])?;
                }
                _ => write(self.target, path, node, difference != NodeDifference::Missing).await?,
            }
        }
        self.raise_index(position).await?;
        if self.target.index.get() > position && !self.owns_target.get() {
            // From here on, the target's index no longer indicates which changes it has.
            self.mark_target().await?;
        }
        Ok(())
    }

    /// Marks the target as a copy of the source.
    pub async fn mark_target(&self) -> Result<(), V2Error> {
        let id = self.source.id();
        ignore(self.target.put(MARKER, &[("value", id.as_bytes())]).await, &[])?;
        self.owns_target.set(true);
        Ok(())
    }

    /// Syncs the target's tree to the source. All changes get indexes after the source's current
    /// index, so that clients resuming from it do not miss them. Returns that index.
    pub async fn make_same(&self) -> Result<u64, V2Error> {
        let source = Tree::read(self.source, self.hidden).await?;
        let target = self.read_target(&source).await?;
        self.raise_index(source.index).await?;
        let differences = source.differences(&target);
        for (path, _) in differences.iter().filter(|(_, kind)| *kind == NodeDifference::Extra) {
            // It may have been deleted with its directory.
            ignore(self.target.delete(path).await, &[KEY_NOT_FOUND])?;
        }
        let (directories, files): (Vec<_>, Vec<_>) = differences
            .iter()
            .filter_map(|&(path, kind)| Some((path, source.nodes.get(path)?, kind)))
            .partition(|(_, node, _)| node.value.is_none());
        for (path, node, kind) in directories {
            write(self.target, path, node, kind == NodeDifference::Expiration).await?;
        }
        stream::iter(files)
            .map(|(path, node, kind)| {
                write(self.target, path, node, kind != NodeDifference::Missing)
            })
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect::<()>()
            .await?;
        Ok(source.index)
    }

    /// Advances the target's index to `index` if it is lower.
    async fn raise_index(&self, index: u64) -> Result<(), V2Error> {
        let rise = index.saturating_sub(self.target.index.get());
        if rise == 0 || !self.keeps_index.get() {
            return Ok(());
        }
        if rise > RISE_MAX {
            self.keeps_index.set(false);
            self.context.note(format_args!(
                "warning: the index of {} is lower by {rise}, so clients that remember an index \
                 would miss changes; before they switch, save a snapshot of the new cluster and \
                 restore it with --bump-revision {} --mark-compacted",
                self.target.name,
                (rise + RISE_MAX).next_multiple_of(RISE_MAX),
            ));
            return Ok(());
        }
        let id = self.source.id();
        let form: [(&str, &[u8]); 1] = [("value", id.as_bytes())];
        self.owns_target.set(true);
        stream::iter(0..rise)
            .map(|_| self.target.put(MARKER, &form))
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_for_each(|_| async { Ok(()) })
            .await
    }
}

/// Writes a node. `is_update` preserves its creation index.
async fn write(
    target: &Cluster,
    path: &str,
    node: &TreeNode,
    is_update: bool,
) -> Result<(), V2Error> {
    let ttl = node.ttl.map(|ttl| ttl.to_string());
    let form = |is_update: bool| {
        let mut form: Vec<(&str, &[u8])> = Vec::new();
        if node.value.is_none() {
            form.push(("dir", b"true"));
        }
        if is_update {
            form.push(("prevExist", b"true"));
        }
        form.extend(ttl.as_ref().map(|ttl| ("ttl", ttl.as_bytes())));
        form.extend(node.value.as_ref().map(|value| ("value", value.as_bytes())));
        form
    };
    let result = match target.put(path, &form(is_update)).await {
        // The node has already expired at the target.
        Err(error) if is_update && error.is(&[KEY_NOT_FOUND]) => {
            target.put(path, &form(false)).await
        }
        result => result,
    };
    match result {
        Err(error) if error.is(&[NOT_FILE, NODE_EXISTS]) && node.value.is_none() => {
            // The directory was already created implicitly by a key below it.
            ignore(target.put(path, &form(true)).await, &[])
        }
        Err(error) if error.is(&[NOT_FILE]) => {
            target.delete(path).await?;
            ignore(target.put(path, &form(false)).await, &[])
        }
        result => ignore(result, &[]),
    }
}

/// Treats a rejection with one of these codes as success.
fn ignore(result: Result<Response, V2Error>, codes: &[i64]) -> Result<(), V2Error> {
    match result {
        Err(error) if !error.is(codes) => Err(error),
        _ => Ok(()),
    }
}

fn is_at_or_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory.trim_end_matches('/'))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
