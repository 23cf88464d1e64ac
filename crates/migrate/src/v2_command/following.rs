//! Replicates changes one at a time, so that each has the same index in both clusters.
//!
//! The index also advances for changes that watches do not report: member and user changes, TTL
//! refreshes and hidden nodes. When the source skips indexes, the target's index is advanced by
//! writing a dedicated key, [`MARKER`]. TTL refreshes and the hidden nodes whose names are known
//! are copied by periodically comparing the trees.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use callboard_client::v2::node::{Node, Response};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    Migration, STOP_TIMEOUT, directories::SourcePaths, is_deletion, is_hidden, is_in_order,
};
use crate::{
    v2_cluster::{
        HISTORY_LEN, INDEX_CLEARED, KEY_NOT_FOUND, MARKER, NODE_EXISTS, NOT_DIR, NOT_FILE, V2Error,
        seconds_left,
    },
    v2_tree::{NodeDifference, Tree, TreeNode},
};

/// How long to wait for a change before the trees are compared.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// The delay before retrying a request to an unresponsive cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause between tree comparisons, as a multiple of the time a comparison takes.
const COMPARISON_SHARE: u32 = 20;
/// The maximum number of writes used to advance the index. More would take too long.
const RISE_MAX: u64 = 200_000;
/// How many seconds later than the original a copy can expire.
const LATE_TTL: i64 = 2;
/// How many of the target's last indexes are searched for a visible change. Each takes a second.
const SILENT_INDEXES_MAX: u64 = 5;
/// How often the update of a directory is sent to a healthy cluster.
const DIRECTORY_ATTEMPTS: usize = 3;
/// The number of concurrent requests when ordering does not matter.
const PARALLEL_REQUESTS: usize = 64;

impl Migration<'_> {
    /// Copies all changes after `position`, an index of the source, until it is stopped.
    /// `backlog` has the first changes, if they were already read.
    pub async fn follow(&self, mut position: u64, backlog: Vec<Response>) -> Result<(), V2Error> {
        let Migration { source, target, context, .. } = self;
        let (mut is_current, mut is_responding, mut stored) = (false, true, position);
        let (mut compared_at, mut backlog) = (Instant::now(), backlog.into_iter());
        let (mut comparison_time, backlog_end) = (Duration::ZERO, source.index.get());
        loop {
            // If the watch stays silent, there are no reportable changes up to this index.
            let known = source.index.get();
            let is_due = compared_at.elapsed() > IDLE_TIME + comparison_time * COMPARISON_SHARE;
            let has_caught_up = is_current || position > backlog_end;
            let is_watching = !(is_due && (has_caught_up || target.index.get() != position));
            let step = if is_watching {
                let read = backlog.find(|change| change.node.modified_index > position);
                let next_change = async move {
                    if read.is_some() {
                        Ok(read)
                    } else {
                        source.next_change(position + 1, IDLE_TIME).await
                    }
                };
                tokio::select! {
                    biased;
                    () = self.stop.notified() => return self.prepare_exit(position, stored).await,
                    change = next_change => change,
                }
            } else {
                Ok(None)
            };
            let step = match step {
                Ok(Some(change)) => {
                    let copied = self.copy_change(&change).await;
                    if copied.is_ok() {
                        position = change.node.modified_index;
                        self.source_paths.borrow_mut().apply(&change);
                    }
                    copied
                }
                Ok(None) => {
                    if is_watching {
                        position = position.max(known);
                    }
                    compared_at = Instant::now();
                    let copied = self.copy_unreported(position, &mut stored).await;
                    comparison_time = compared_at.elapsed();
                    if copied.is_ok() && is_watching && !is_current {
                        is_current = true;
                        self.may_overwrite.set(false);
                        self.print_current(position);
                    }
                    copied
                }
                Err(error) if error.is(&[INDEX_CLEARED]) => {
                    context.note(format_args!(
                        "{} no longer has the changes after index {position}; comparing all keys",
                        source.name
                    ));
                    self.copy_all(position)
                        .await
                        .map(|index| (position, is_current) = (index, false))
                }
                Err(error) => Err(error),
            };
            match step {
                Ok(()) => is_responding = true,
                Err(V2Error::NoResponse(message)) => {
                    backlog = Vec::new().into_iter(); // the watch repeats the change that has failed
                    if std::mem::take(&mut is_responding) {
                        context.note(format_args!("{message}; retrying"));
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => {
                    _ = tokio::time::timeout(STOP_TIMEOUT, self.update_position(position, false))
                        .await;
                    return Err(error);
                }
            }
        }
    }

    /// Makes sure that the next process starts at `position`.
    async fn prepare_exit(&self, position: u64, mut stored: u64) -> Result<(), V2Error> {
        if !self.is_position_recorded(position, true).await? {
            // The source may be gone by now.
            let comparison = self.copy_unreported(position, &mut stored);
            _ = tokio::time::timeout(STOP_TIMEOUT / 2, comparison).await;
        }
        self.update_position(position, false).await
    }

    /// Returns the target's index before the expiries that end its history, and their paths. Copies
    /// expire while no process is running, and so take indexes that the source uses otherwise.
    pub async fn latest_expiries(
        &self,
        target: &Tree,
        marker: &Node,
    ) -> Result<(u64, BTreeSet<String>), V2Error> {
        let written =
            target.nodes.values().map(|it| it.modified).fold(marker.modified_index, u64::max);
        let (mut index, mut expired) = (target.index, BTreeSet::new());
        while index > written {
            match self.target.next_change(index, Duration::ZERO).await {
                Ok(Some(change)) if change.action == "expire" => {
                    _ = expired.insert(change.node.key);
                }
                // The expiry of a hidden node is not reported.
                Ok(None) if target.index - index < SILENT_INDEXES_MAX => {}
                Ok(_) | Err(V2Error::Rejected { .. }) => break,
                Err(error) => return Err(error),
            }
            index -= 1;
        }
        Ok((index, expired))
    }

    /// Copies the deletions whose indexes were taken by clients of the target while no process was
    /// running. The trees cannot show whether the source has deleted a node or never had it.
    pub async fn copy_missed_deletions(&self, source: &Tree, target: &Tree) -> Result<(), V2Error> {
        let extra =
            |path: &str| target.nodes.get(path).filter(|_| !source.nodes.contains_key(path));
        if !target.nodes.keys().any(|path| extra(path).is_some()) {
            return Ok(());
        }
        let copied =
            source.nodes.iter().filter(|(path, node)| target.nodes.get(*path) == Some(node));
        let oldest = source.index.saturating_sub(HISTORY_LEN);
        let mut index = copied.map(|(_, node)| node.modified).fold(oldest, u64::max);
        while index < target.index {
            index += 1;
            let change = match self.source.next_change(index, Duration::ZERO).await {
                Ok(Some(change)) if change.node.modified_index <= target.index => change,
                Ok(_) => break,
                Err(error) if error.is(&[INDEX_CLEARED]) => continue,
                Err(error) => return Err(error),
            };
            index = index.max(change.node.modified_index);
            let is_copy =
                |it: &TreeNode| it.created == change.node.created_index && it.modified < index;
            if is_deletion(&change) && extra(&change.node.key).is_some_and(is_copy) {
                self.delete(&change.node.key).await?;
            }
        }
        Ok(())
    }

    /// Applies one change to the target at the same index.
    async fn copy_change(&self, change: &Response) -> Result<(), V2Error> {
        // Otherwise, this process and one with `--reverse` would copy each other's copies.
        self.check_phase().await?;
        let node = &change.node;
        if let Some(previous) = change.prev_node.as_ref().filter(|it| !it.dir) {
            self.check_history(
                &node.key,
                &previous.value,
                previous.modified_index..node.modified_index,
            )?;
        }
        self.raise_index(node.modified_index - 1, node.modified_index - 1).await?;
        self.reported.borrow_mut().insert(node.modified_index);
        if is_deletion(change) {
            self.copies.borrow_mut().remove(&node.key);
        }
        if !self.applies_to_target(change).await? {
            return Ok(());
        }
        if is_deletion(change) {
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
        self.write(&node.key, &new, is_update).await
    }

    /// Whether a change concerns the target's node. An expiry or an in-order key does not if a
    /// client that has moved has written its own node at that path, nor does the removal of an empty
    /// directory in which such a client has keys.
    async fn applies_to_target(&self, change: &Response) -> Result<bool, V2Error> {
        let (node, is_expiry) = (&change.node, change.action == "expire");
        if self.is_excluded(&node.key).await? || self.is_taken_by_v3_key(&node.key).await? {
            return Ok(false);
        }
        let is_rmdir = self.source_paths.borrow().is_rmdir(change);
        if !(is_expiry || is_rmdir || is_in_order(node)) {
            return Ok(true);
        }
        let found = match self.target.get(&node.key).await {
            Ok(Some(found)) => found.node,
            Err(error) if !error.is(&[NOT_DIR]) => return Err(error),
            _ => return Ok(!is_expiry),
        };
        if is_rmdir {
            return Ok(!has_keys(&found));
        }
        let is_unchanged = change.prev_node.as_ref().is_some_and(|it| it.value == found.value);
        if is_expiry {
            return Ok(is_unchanged && seconds_left(&found).is_some_and(|left| left <= LATE_TTL));
        }
        let is_foreign = !is_unchanged && found.value != node.value;
        let is_taken = is_in_order(&found) && is_foreign;
        if is_taken {
            let path = &node.key;
            let reason =
                format!("clients of both clusters have written {path}, so it is not copied");
            self.omit(path, reason)?;
        }
        Ok(!is_taken)
    }

    /// Copies what watches do not report: hidden nodes and refreshed TTLs. `stored` is the last
    /// position up to which that was done.
    async fn copy_unreported(&self, position: u64, stored: &mut u64) -> Result<(), V2Error> {
        self.check_phase().await?;
        let source = self.read_source().await?;
        let is_first = self.compared.borrow().is_none() && !self.has_copied_hidden.get();
        let is_unreported = |path: &str, node: &TreeNode, difference| match difference {
            // The copy has expired before its refresh was noticed.
            NodeDifference::Missing if node.ttl.is_some() && node.modified > *stored => true,
            NodeDifference::Missing if is_first => is_hidden(path),
            NodeDifference::Extra => is_hidden(path),
            NodeDifference::Expiration => {
                node.modified > *stored && !self.reported.borrow().contains(&node.modified)
            }
            _ => is_hidden(path) && node.modified > *stored,
        };
        self.copy_differences(source, position, is_unreported).await?;
        self.raise_index(position, position).await?;
        self.update_position(position, true).await?;
        self.reported.borrow_mut().clear();
        *stored = position;
        Ok(())
    }

    /// Returns the position in the target's [`MARKER`], unless the indexes matched when it was
    /// written. The target's index is then more recent.
    pub fn stored_position(&self, marker: &Node) -> Option<u64> {
        let index = marker
            .value
            .strip_prefix(&self.source.id())?
            .split_whitespace()
            .next()?
            .parse()
            .ok()?;
        (index != marker.modified_index).then_some(index)
    }

    /// Whether the target's marker or, failing that, its index shows `position`.
    async fn is_position_recorded(
        &self,
        position: u64,
        is_compared: bool,
    ) -> Result<bool, V2Error> {
        let marker = self.target.get(MARKER).await?.unwrap_or_default().node;
        let index = self.target.index.get();
        Ok(match self.stored_position(&marker) {
            Some(_) if is_compared && index != position => {
                marker.value == self.marker_value(position, true)
            }
            stored => stored.unwrap_or(index) == position,
        })
    }

    /// Stores the position only if necessary, because that takes an index.
    async fn update_position(&self, position: u64, is_compared: bool) -> Result<(), V2Error> {
        if self.is_position_recorded(position, is_compared).await? {
            return Ok(());
        }
        self.check_phase().await?;
        self.store_position(position, is_compared).await
    }

    /// Encodes a position. `is_compared` adds that the hidden nodes are copied up to there.
    pub fn marker_value(&self, index: u64, is_compared: bool) -> String {
        let value = format!("{} {index}", self.source.id());
        if is_compared { format!("{value} hidden={}", self.named.join(",")) } else { value }
    }

    async fn store_position(&self, index: u64, is_compared: bool) -> Result<(), V2Error> {
        let value = self.marker_value(index, is_compared);
        self.target.put(MARKER, &[("value", value.as_bytes())]).await.map(drop)
    }

    /// Copies the nodes that have changed after `position`. They get indexes after the source's
    /// current one, so that clients resuming from it do not miss them. Returns that index.
    pub async fn copy_all(&self, position: u64) -> Result<u64, V2Error> {
        let source = self.read_source().await?;
        self.source_paths.replace(SourcePaths::new(&source));
        let index = source.index;
        self.raise_index(index, position).await?;
        let is_changed = |_: &str, node: &TreeNode, difference| {
            difference == NodeDifference::Extra || node.modified > position
        };
        self.copy_differences(source, index, is_changed).await?;
        self.store_position(index, false).await?;
        Ok(index)
    }

    /// Copies the differences up to `position` for which `is_changed` holds, but deletes only nodes
    /// that the source is known to have had. Any other difference may be a client's write.
    async fn copy_differences(
        &self,
        source: Tree,
        position: u64,
        is_changed: impl Fn(&str, &TreeNode, NodeDifference) -> bool,
    ) -> Result<(), V2Error> {
        let target = self.read_target(&source).await?;
        let (may_overwrite, mut kept) = (self.may_overwrite.get(), 0);
        self.copies.borrow_mut().update(&source, &target);
        let was_copy = |path: &str| {
            let node = &target.nodes[path];
            self.copies.borrow().contains(path, node)
                && is_changed(path, node, NodeDifference::Extra)
        };
        // etcd keeps a directory's index when its TTL is refreshed.
        let is_directory_refresh = |path: &str, node: &TreeNode, difference| {
            difference == NodeDifference::Expiration
                && node.value.is_none()
                && expires_before(&target.nodes[path], node)
        };
        let (mut directories, mut files, mut kept_path) = (Vec::new(), Vec::new(), "");
        // In reverse order, a directory follows its contents.
        for (path, difference) in source.differences(&target).into_iter().rev() {
            let may_be_refreshed = |node: &TreeNode| {
                node.created <= position
                    && node.ttl.is_some()
                    && difference != NodeDifference::Content
                    && target.nodes.get(path).is_none_or(|copy| expires_before(copy, node))
            };
            match source.nodes.get(path) {
                // The watch is about to report this change.
                Some(node) if node.modified > position && !may_be_refreshed(node) => {}
                None if source.index > position && !is_hidden(path) => kept_path = path,
                None if may_overwrite || (was_copy(path) && !kept_path.starts_with(path)) => {
                    ignore(self.target.delete(path).await, &[KEY_NOT_FOUND])?;
                    self.copies.borrow_mut().remove(path);
                }
                Some(node)
                    if may_overwrite
                        || is_changed(path, node, difference)
                        || is_directory_refresh(path, node, difference) =>
                {
                    if difference == NodeDifference::Content
                        && self.is_taken_by_v3_key(path).await?
                    {
                        continue;
                    }
                    let nodes = if node.value.is_some() { &mut files } else { &mut directories };
                    nodes.push((path, node, difference));
                }
                _ => (kept, kept_path) = (kept + 1, path),
            }
        }
        for (path, node, difference) in directories.into_iter().rev() {
            self.write(path, node, difference == NodeDifference::Expiration).await?;
        }
        // Queues and locks rely on the order in which their keys were created.
        files.sort_by_key(|(path, node, _)| (parent(path), node.created));
        stream::iter(files.chunk_by(|a, b| parent(a.0) == parent(b.0)))
            .map(async |files| {
                for &(path, node, difference) in files {
                    self.copy_file(path, node, difference).await?;
                }
                Ok(())
            })
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect::<()>()
            .await?;
        self.kept_nodes.set(kept);
        self.compared.replace(Some(source));
        Ok(())
    }

    async fn copy_file(
        &self,
        path: &str,
        node: &TreeNode,
        difference: NodeDifference,
    ) -> Result<(), V2Error> {
        let (NodeDifference::Expiration, Some(ttl)) = (difference, node.ttl) else {
            return self.write(path, node, difference != NodeDifference::Missing).await;
        };
        let ttl = ttl.to_string();
        let form: [(&str, &[u8]); 3] =
            [("prevExist", b"true"), ("refresh", b"true"), ("ttl", ttl.as_bytes())];
        ignore(self.target.put(path, &form).await, &[KEY_NOT_FOUND])
    }

    /// Advances the target's index to `index` if it is lower, and stores `position` in doing so.
    async fn raise_index(&self, index: u64, position: u64) -> Result<(), V2Error> {
        let rise = index.saturating_sub(self.target.index.get());
        if rise == 0 || !self.keeps_index.get() {
            return Ok(());
        }
        if rise > RISE_MAX {
            self.keeps_index.set(false);
            let reason = format!(
                "the index of {} is lower by {rise}, so clients that remember an index would miss \
                 changes; before they switch, save a snapshot of the new cluster and restore it \
                 with --bump-revision {} --mark-compacted",
                self.target.name,
                (rise + RISE_MAX).next_multiple_of(RISE_MAX),
            );
            return self.omit(MARKER, reason);
        }
        stream::iter(0..rise)
            .map(|_| self.store_position(position, false))
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect()
            .await
    }

    /// Writes a node. `is_update` preserves its creation index.
    async fn write(&self, path: &str, node: &TreeNode, is_update: bool) -> Result<(), V2Error> {
        if node.value.is_some() {
            self.exclusions.check_key(path).await?;
            if let Some(guard) = &self.publication {
                Box::pin(guard.check_key(path)).await?;
            }
        }
        let (target, ttl) = (self.target, node.ttl.map(|ttl| ttl.to_string()));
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
        let put = async |is_update: bool| {
            if is_update && node.value.is_none() && self.is_reverse {
                self.update_etcd_directory(path, &form(true)).await
            } else {
                target.put(path, &form(is_update)).await.map(drop)
            }
        };
        let result = match put(is_update).await {
            // The node has already expired at the target.
            Err(error) if is_update && error.is(&[KEY_NOT_FOUND]) => put(false).await,
            result => result,
        };
        let result = match result {
            Err(error) if error.is(&[NOT_FILE, NODE_EXISTS]) && node.value.is_none() => {
                // The directory was already created implicitly by a key below it.
                put(true).await
            }
            Err(error) if error.is(&[NOT_FILE]) => {
                self.delete(path).await?;
                put(false).await
            }
            result => result,
        };
        match result {
            // Unlike a v2 key, a v3 key can have other keys below it.
            Err(error)
                if error.is(&[NOT_DIR, NOT_FILE])
                    && (self.is_reverse || self.keeps_extra_nodes) =>
            {
                self.omit(path, format!("{path} is not copied: {error}"))
            }
            result => result.inspect(|()| self.copies.borrow_mut().add(path, node)),
        }
    }

    /// Updates a directory's TTL, or omits that if a healthy cluster fails repeatedly. etcd 3.5
    /// responds with an internal error, which has the same status as the lack of a leader.
    async fn update_etcd_directory(
        &self,
        path: &str,
        form: &[(&str, &[u8])],
    ) -> Result<(), V2Error> {
        for _ in 0..DIRECTORY_ATTEMPTS {
            match self.target.put(path, form).await {
                Err(V2Error::NoResponse(_)) => self.target.check_health().await?,
                result => return result.map(drop),
            }
        }
        let target = &self.target.name;
        self.omit(
            path,
            format!(
                "{target} cannot update the directory {path}, so it keeps its previous TTL there"
            ),
        )
    }
}

/// Treats a rejection with one of these codes as success.
fn ignore(result: Result<Response, V2Error>, codes: &[i64]) -> Result<(), V2Error> {
    match result {
        Err(error) if !error.is(codes) => Err(error),
        _ => Ok(()),
    }
}

/// Whether a node is a key, or has a visible key below it.
fn has_keys(node: &Node) -> bool {
    !node.dir || node.nodes.iter().flatten().any(has_keys)
}

fn expires_before(copy: &TreeNode, node: &TreeNode) -> bool {
    copy.expires.is_some() && copy.expires < node.expires
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}
