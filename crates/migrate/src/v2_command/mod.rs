//! `callboard migrate-v2`: copies a running cluster's keys through the etcd v2 API, then replicates
//! each change.

mod conflicts;
mod copies;
mod directories;
mod exclusions;
mod following;
mod omissions;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    ops::Range,
    time::Duration,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    rpc::api::etcdserverpb::RangeRequest,
    system::signals::StopSignals,
    v2::node::{Node, Response},
};
use tokio::{sync::Notify, time::timeout};

use self::{
    copies::Copies,
    directories::SourcePaths,
    exclusions::{Exclusions, PublicationGuard},
};
use crate::{
    args::OldClusterArgs,
    cluster::V3Cluster,
    connection::{self, for_old_cluster},
    engine::{
        contract::Error,
        phase::{State, unproven_copy},
        position::{Phase, Stored},
    },
    remote::Remote,
    v2_cluster::{KEY_NOT_FOUND, MARKER, NOT_DIR, V2Cluster, V2Error},
    v2_store::{V2Store, hidden_paths, key_names, top_name, top_names},
    v2_tree::{NodeDifference, Tree},
    verification::Verification,
};

/// The value of [`MARKER`] in the new cluster once `--reverse` has started. Otherwise, the key is at
/// the target, and holds the source's cluster ID and index.
const REVERSED: &str = "reversed";
/// How long the command may take to store its position after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Copy a running cluster's keys through the v2 API, then replicate every change
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard restore /backup/etcd /var/lib/callboard            first, restore a member's data directory
  callboard migrate-v2 --from http://10.0.0.1:2379             replicate later changes with their indexes
  callboard migrate-v2 --from http://10.0.0.1:2379 --verify    compare the clusters
  callboard migrate-v2 --from http://10.0.0.1:2379 --reverse   replicate back to etcd for a rollback")]
pub struct MigrateV2Args {
    #[command(flatten)]
    old: OldClusterArgs,
    /// Also copy this hidden key or directory; the v2 API does not list names that begin with `_`
    #[arg(long, value_name = "PATH")]
    hidden: Vec<String>,
    /// Compare the clusters and exit
    #[arg(long)]
    verify: bool,
    /// Replicate from the new cluster to the old one
    #[arg(long, conflicts_with = "verify")]
    reverse: bool,
    /// Delete or replace existing keys in the destination
    #[arg(long, conflicts_with = "verify")]
    overwrite: bool,
    /// Continue with a warning if a key, a TTL or the index cannot be copied
    #[arg(long, conflicts_with = "verify")]
    allow_incomplete: bool,
    /// Copy keys that require a login even though the new cluster requires none
    #[arg(long, conflicts_with = "verify")]
    allow_anonymous_access: bool,
    /// Verify without comparing the passwords of v2 users, which etcd does not expose
    #[arg(long, requires = "verify")]
    ignore_v2_passwords: bool,
}

/// A migration in one direction.
struct Migration<'a> {
    context: &'a Context,
    source: &'a V2Cluster,
    target: &'a V2Cluster,
    is_reverse: bool,
    /// The hidden nodes that the user has named.
    named: &'a [String],
    /// The hidden nodes that are named, or that were found in the new cluster.
    hidden: RefCell<Vec<String>>,
    /// The new cluster's v3 API, if it is available.
    new_v3: Option<&'a V3Cluster<'a>>,
    /// Whether the previous process has copied the hidden nodes. One that the target lacks
    /// has then been deleted by a client.
    has_copied_hidden: Cell<bool>,
    source_paths: RefCell<SourcePaths>,
    copies: RefCell<Copies>,
    exclusions: Exclusions<'a>,
    /// `None` if `exclusions` protects the keys, or if they may become public.
    publication: Option<PublicationGuard<'a>>,
    /// The old and the new cluster, if `migrate` records there whether `--reverse` may continue.
    recording_clusters: Option<[&'a V3Cluster<'a>; 2]>,
    /// Whether data that cannot be copied causes only a warning.
    allows_incomplete: bool,
    /// The paths that the user has been warned about.
    warned_paths: RefCell<BTreeSet<String>>,
    /// The source's v3 revision when `migrate` switched clients to it, if they still use it, or 0.
    cutover: i64,
    /// Whether the target's index is advanced to match the source's.
    keeps_index: Cell<bool>,
    /// Whether `--overwrite` is given, until the target has caught up.
    may_overwrite: Cell<bool>,
    /// The source's tree at the last comparison, which shows what has changed there since.
    compared: RefCell<Option<Tree>>,
    /// The indexes of the changes that were copied since the last comparison.
    reported: RefCell<BTreeSet<u64>>,
    /// Whether the starting point has been found, so that there is a position to store.
    is_following: Cell<bool>,
    /// Ends replication between two changes.
    stop: Notify,
    /// The number of nodes that differ, but may have been written by clients of the target.
    kept_nodes: Cell<usize>,
    /// Whether nodes that only the target has may be copies of the source's v3 keys.
    keeps_extra_nodes: bool,
    /// The source's v3 store, if it is separate from the v2 store.
    source_v3: Option<&'a V3Cluster<'a>>,
}

pub async fn run(context: &Context, args: MigrateV2Args) -> Result<(), CommandError> {
    let skips_tls_verify = context.global.insecure_skip_tls_verify;
    let (old_client, settings) =
        connection::old_client(context, &args.old, skips_tls_verify).map_err(for_old_cluster)?;
    let mut old_v3 = V3Cluster::new(context, &old_client, &settings);
    let old = V2Cluster::new(&old_v3).map_err(for_old_cluster)?;
    let client = context.client().await?;
    let mut new_v3 = V3Cluster::new(context, client, &context.global);
    let connected = connection::connect(context, &mut new_v3).await;
    let version = connection::version_over_http(&settings, &old_client).await;
    let has_v3 = version.is_some_and(|version| version.starts_with('3'))
        && connection::connect(context, &mut old_v3).await.is_ok();
    if has_v3 && connected.is_ok() && old_v3.is_callboard == new_v3.is_callboard {
        connection::check_distinct(&old_v3, &new_v3).await?;
    }
    if args.verify {
        connected?;
        connection::check_endpoints(&new_v3).await?;
        let verification = Verification {
            has_v3,
            old: &old_v3,
            new: &new_v3,
            v2_store: V2Store::new(&old_v3, &new_v3, Some(&args.hidden)),
            leaves_v2_keys: false,
            ignores_v2_passwords: args.ignore_v2_passwords,
            enables_auth: false,
        };
        return verification.run(context).await;
    }
    let new = V2Cluster::new(&new_v3)?;
    let (source, target) = if args.reverse { (&new, &old) } else { (&old, &new) };
    // Replication itself needs only the v2 API.
    let hidden = if connected.is_ok() {
        hidden_paths(&key_names(&new_v3).await, &args.hidden)
    } else {
        args.hidden.clone()
    };
    // Without access to the v3 API, the records of `migrate` are unknown.
    let mut state = State::default();
    if has_v3 && connected.is_ok() {
        state = State::read(&Remote::new(&old_v3), &Remote::new(&new_v3)).await.unwrap_or_default();
    }
    // After a cutover, late writes to etcd's v2 store must still be copied.
    if state.phase == Phase::Finished || (args.reverse && state.is_new_active.is_some()) {
        state.check_start(args.reverse, false)?;
    }
    let has_v3_keys = state.is_new_active.is_some()
        || (has_v3 && !old_v3.is_callboard && count_keys(&old_v3, b"/", b"0").await > Some(0));
    let keeps_extra_nodes = has_v3_keys && !args.reverse;
    if keeps_extra_nodes {
        context.note(format_args!(
            "{} also has v3 keys, so keys that only {} has are kept, even with --overwrite",
            old.name, new.name
        ));
    }
    if keeps_extra_nodes && state.is_new_active != Some(true) {
        context.note("move the v2 clients only after the cutover with `migrate --switch`");
    }
    let mut cutover = 0;
    if state.is_new_active == Some(args.reverse) {
        let source = Remote::new(if args.reverse { &new_v3 } else { &old_v3 });
        cutover = Stored::read(&source).await?.cutover_revision();
    }
    let (mut exclusions, mut publication) = (Exclusions::default(), None);
    if args.reverse && !old_v3.is_callboard {
        let trees = (read_tree(&new, &hidden).await?, read_tree(&old, &hidden).await?);
        exclusions = Exclusions::read((&new, &trees.0), (&old, &trees.1)).await?;
    } else if !args.allow_anonymous_access {
        let (from, to) = if args.reverse { (&new_v3, &old_v3) } else { (&old_v3, &new_v3) };
        let needs_certificate = connection::requires_certificate(from).await
            && !connection::requires_certificate(to).await;
        let guard = PublicationGuard::new(source, target, needs_certificate);
        publication.insert(guard).check_all(&hidden).await?;
    }
    let migration = Migration {
        context,
        source,
        target,
        is_reverse: args.reverse,
        named: &args.hidden,
        hidden: RefCell::new(hidden),
        new_v3: connected.is_ok().then_some(&new_v3),
        has_copied_hidden: Cell::new(false),
        source_paths: RefCell::default(),
        copies: RefCell::default(),
        exclusions,
        publication,
        recording_clusters: (args.reverse && state.is_new_active.is_some())
            .then_some([&old_v3, &new_v3]),
        allows_incomplete: args.allow_incomplete,
        warned_paths: RefCell::default(),
        cutover,
        keeps_index: Cell::new(true),
        may_overwrite: Cell::new(args.overwrite),
        compared: RefCell::default(),
        reported: RefCell::default(),
        is_following: Cell::new(false),
        stop: Notify::new(),
        kept_nodes: Cell::new(0),
        keeps_extra_nodes,
        source_v3: (has_v3 && !old_v3.is_callboard && !args.reverse).then_some(&old_v3),
    };
    run_until_signal(&migration).await
}

async fn run_until_signal(migration: &Migration<'_>) -> Result<(), CommandError> {
    let mut signals = StopSignals::new()
        .map_err(|error| CommandError::io("cannot install signal handlers", &error))?;
    let mut running = Box::pin(migration.run());
    tokio::select! {
        result = &mut running => return result,
        _ = signals.next() => migration.stop.notify_one(),
    }
    if migration.is_following.get() {
        migration.may_overwrite.set(false);
        tokio::select! {
            _ = timeout(STOP_TIMEOUT, running) => {}
            _ = signals.next() => {}
        }
    }
    Err(CommandError::new(ExitStatus::Interrupted, "interrupted")
        .with_hint("run the same command to resume"))
}

/// Returns the number of keys that the v3 API shows in a range, or `None` if it rejects the request.
async fn count_keys(cluster: &V3Cluster<'_>, key: &[u8], range_end: &[u8]) -> Option<i64> {
    let (key, range_end) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end));
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    cluster.call(request).await.ok().map(|response| response.count)
}

/// Reads a tree. A hidden path that is below a key in this cluster counts as absent.
async fn read_tree(cluster: &V2Cluster, hidden: &[String]) -> Result<Tree, V2Error> {
    let mut tree = Tree::read(cluster, &[]).await?;
    for path in hidden {
        match tree.add_path(cluster, path).await {
            Err(error) if !error.is(&[NOT_DIR]) => return Err(error),
            _ => {}
        }
    }
    Ok(tree)
}

impl Migration<'_> {
    async fn run(&self) -> Result<(), CommandError> {
        self.check_phase().await?;
        let source = self.read_source().await?;
        let mut target = self.read_target(&source).await?;
        self.source_paths.replace(SourcePaths::new(&source));
        let marker = self.target.get(MARKER).await?.map(|marker| marker.node);
        let (id, marker) = (self.source.id(), marker.unwrap_or_default());
        let is_equal = source.differences(&target).is_empty();
        let stored = self.stored_position(&marker).filter(|&index| index <= source.index);
        let mut expired = BTreeSet::new();
        if !is_equal && stored.is_none() && !target.nodes.is_empty() {
            (target.index, expired) = self.latest_expiries(&target, &marker).await?;
        }
        let position = match stored {
            _ if is_equal => Some(source.index),
            Some(index) => {
                self.has_copied_hidden.set(marker.value == self.marker_value(index, true));
                Some(index)
            }
            _ if is_earlier_state(&source, &target, &expired) => {
                self.copy_missed_deletions(&source, &target).await?;
                Some(target.index)
            }
            _ if target.nodes.is_empty() || self.may_overwrite.get() => None,
            // Versions before 0.4.0 store only the ID.
            _ if !id.is_empty() && marker.value == id => {
                self.check_full_copy(&source, &target).await?;
                None
            }
            _ if self.is_reverse => {
                return Err(CommandError::failure(
                    "the clusters differ, and both have changed, so no keys were copied",
                )
                .with_hint(
                    "run `migrate-v2` without --reverse until the new cluster has all changes",
                )
                .with_hint(
                    "then `--reverse --overwrite` makes the old cluster match the new one",
                ));
            }
            _ => {
                return Err(
                    Error::Failed(unproven_copy(&self.source.name, &self.target.name)).into()
                );
            }
        };
        let mut backlog = Vec::new();
        if let Some(position) =
            position.filter(|&it| it < source.index && !self.may_overwrite.get())
        {
            let stored_at = stored.map(|_| marker.modified_index);
            backlog = Box::pin(self.check_backlog(&source, position, stored_at)).await?;
        }
        self.copies.borrow_mut().update(&source, &target);
        if self.is_reverse {
            self.source.put(MARKER, &[("value", REVERSED.as_bytes())]).await?;
        }
        let position = match position {
            Some(index) => index,
            None => self.copy_all(0).await?,
        };
        self.context.note(format_args!("copying the changes after index {position}"));
        self.is_following.set(true);
        Ok(self.follow(position, backlog).await?)
    }

    /// Fails if `--reverse` or a rollback has recorded that clients use the target.
    async fn check_phase(&self) -> Result<(), V2Error> {
        if let Some([old, new]) = self.recording_clusters {
            let state = Box::pin(State::read(&Remote::new(old), &Remote::new(new))).await;
            let state =
                state.map_err(|error| V2Error::NoResponse(CommandError::from(error).message))?;
            if state.is_new_active == Some(false) {
                let message =
                    "`migrate` has switched the clients back to the old cluster".to_owned();
                return Err(V2Error::Rejected { code: 0, message });
            }
        }
        let is_reversed = |marker: Response| marker.node.value == REVERSED;
        if self.is_reverse || !self.target.get(MARKER).await?.is_some_and(is_reversed) {
            return Ok(());
        }
        let message = format!(
            "clients have switched to the new cluster; if they have returned, stop `migrate-v2 \
             --reverse` and delete the key {MARKER} in the new cluster"
        );
        Err(V2Error::Rejected { code: 0, message })
    }

    /// Reads the part of the source's tree that this migration copies.
    async fn read_source(&self) -> Result<Tree, V2Error> {
        let mut hidden = self.hidden.borrow().clone();
        if let Some(v3) = self.new_v3.filter(|_| self.is_reverse) {
            // A deleted node stays listed until a comparison has deleted its copy.
            if let Some(compared) = &*self.compared.borrow() {
                hidden
                    .retain(|path| self.named.contains(path) || compared.nodes.contains_key(path));
            }
            let names = key_names(v3).await;
            self.check_nested_keys(&names).await?;
            hidden = hidden_paths(&names, &hidden);
            self.hidden.borrow_mut().clone_from(&hidden);
        }
        let mut source = read_tree(self.source, &hidden).await?;
        self.remove_excluded(&mut source).await?;
        for (path, node) in &source.nodes {
            if let Some(value) = &node.value {
                self.check_history(path, value, node.modified..u64::MAX)?;
            }
        }
        Ok(source)
    }

    /// Fails if the old cluster reports that a key had `value` during `indexes`, and the last
    /// comparison found otherwise. Separate clusters can have the same ID.
    fn check_history(&self, path: &str, value: &str, indexes: Range<u64>) -> Result<(), V2Error> {
        let compared = self.compared.borrow();
        let Some(tree) = compared.as_ref().filter(|it| indexes.contains(&it.index)) else {
            return Ok(());
        };
        // Callboard does not list a key that is below another key.
        let is_explained = |at: &str| {
            let found = tree.nodes.get(at).and_then(|node| node.value.as_deref());
            found.is_some_and(|found| at != path || found == value)
        };
        if self.is_reverse || is_hidden(path) || lineage(path).any(is_explained) {
            return Ok(());
        }
        Err(V2Error::Replaced(format!("{} now has another history of {path}", self.source.name)))
    }

    async fn remove_excluded(&self, tree: &mut Tree) -> Result<(), V2Error> {
        let mut excluded = BTreeSet::new();
        for name in top_names(tree) {
            if self.is_excluded(&name).await? {
                excluded.insert(name);
            }
        }
        tree.nodes.retain(|path, _| !excluded.contains(top_name(path)));
        Ok(())
    }

    /// Reads the part of the target's tree that this migration may change.
    async fn read_target(&self, source: &Tree) -> Result<Tree, V2Error> {
        let hidden = self.hidden.borrow().clone();
        let mut target = read_tree(self.target, &hidden).await?;
        self.remove_excluded(&mut target).await?;
        if self.keeps_extra_nodes {
            target.nodes.retain(|path, _| source.nodes.contains_key(path));
        }
        Ok(target)
    }

    /// Deletes a node at the target, except for the source's v3 keys below it.
    async fn delete(&self, path: &str) -> Result<(), V2Error> {
        let mut paths = vec![path.to_owned()];
        let (first, end) = (format!("{path}/"), format!("{path}0"));
        if let Some(v3) = self.source_v3
            && count_keys(v3, first.as_bytes(), end.as_bytes()).await > Some(0)
        {
            paths.clear();
            let mut below = Tree::default();
            below.add_path(self.target, path).await?;
            for (path, _) in below.nodes.into_iter().filter(|(_, node)| node.value.is_some()) {
                if count_keys(v3, path.as_bytes(), b"").await == Some(0) {
                    paths.push(path);
                }
            }
        }
        for path in paths {
            match self.target.delete(&path).await {
                Err(error) if !error.is(&[KEY_NOT_FOUND, NOT_DIR]) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Reports once that the target has caught up.
    fn print_current(&self, position: u64) {
        let (source, target) = (&self.source.name, &self.target.name);
        self.context.note(format_args!(
            "{target} has all changes from {source} up to index {position} and is at index {}; \
             replicating until interrupted\n  \
             this excludes hidden keys that only the old cluster has, unless --hidden names them",
            self.target.index.get()
        ));
        let kept = self.kept_nodes.get();
        if kept > 0 {
            self.context.note(format_args!(
                "warning: {kept} keys or directories differ, and are kept because clients may have \
                 written them to {target}; --verify lists them, and --overwrite replaces them"
            ));
        }
    }
}

/// Whether the target has every visible node that the source has not changed since the target's
/// index, with the same creation index. Replication from there deletes only what the source's history
/// says. Unless one such node shows that the trees are related, it must not replace any value either.
/// `expired` has the paths that have expired at the target since that index.
fn is_earlier_state(source: &Tree, target: &Tree, expired: &BTreeSet<String>) -> bool {
    let visible = || source.nodes.iter().filter(|(path, _)| !is_hidden(path));
    let shared = || visible().filter_map(|(path, node)| Some((node, target.nodes.get(path)?)));
    let is_related = shared().any(|(node, copy)| node.created == copy.created);
    let is_explained = |(path, difference): (&str, NodeDifference)| {
        difference == NodeDifference::Expiration
            || is_hidden(path)
            || lineage(path).any(|path| {
                expired.contains(path) && source.nodes.get(path).is_some_and(|it| it.ttl.is_some())
            })
            || (source.nodes.get(path).is_none_or(|node| node.modified > target.index)
                && (is_related || difference != NodeDifference::Content))
    };
    !target.nodes.is_empty()
        && target.index <= source.index
        && source.differences(target).into_iter().all(is_explained)
}

/// Returns the directories above a path, from the top, and then the path itself.
fn lineage(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(at, _)| &path[..at]).chain([path])
}

fn is_deletion(change: &Response) -> bool {
    matches!(&change.action[..], "delete" | "expire" | "compareAndDelete")
}

/// Whether watches omit the changes of a node.
fn is_hidden(path: &str) -> bool {
    path.contains("/_")
}

/// Whether a node is named after the index at which it was created.
fn is_in_order(node: &Node) -> bool {
    node.key.rsplit_once('/').is_some_and(|(_, name)| name.parse() == Ok(node.created_index))
}
