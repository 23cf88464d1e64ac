//! Compares etcd's v2 store with the new cluster, and tells its keys from v3 keys. In Callboard,
//! both kinds share one keyspace. No alarm blocks writes to etcd's v2 store.

use std::{cell::Cell, collections::BTreeSet};

use bytes::Bytes;
use callboard_client::{error::CommandError, rpc::api::etcdserverpb::RangeRequest};
use tokio::sync::OnceCell;

use crate::{
    cluster::V3Cluster,
    engine::{
        comparison::Comparison,
        contract::{Cluster as _, Error},
        pairs::key_after,
        position::Stored,
    },
    remote::Remote,
    v2_cluster::{MARKER, NO_API, V2Cluster, V2Error},
    v2_tree::{NodeDifference, Tree},
};

/// The number of key names that are listed per request.
const PAGE_KEYS: i64 = 10_000;
/// The number of top-level names that a message lists.
const LISTED_NAMES_MAX: usize = 20;

/// Selects which differences between the v2 trees count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All of them, because the v3 keys are not compared.
    WholeTree,
    /// Those in the nodes that the old cluster has.
    OldNodes,
    /// Those that are due to writes to the old cluster since the cutover.
    AfterCutover,
    /// Those in the old cluster's nodes, and the nodes that v2 clients may have created since the
    /// cutover.
    Rollback,
}

/// The old cluster's v2 store.
pub struct V2Store<'a> {
    old: &'a V3Cluster<'a>,
    new: &'a V3Cluster<'a>,
    /// The hidden nodes that the user has named, if the migration uses the v2 API.
    pub named: Option<&'a [String]>,
    /// The store as it was first read.
    first_read: OnceCell<Result<Contents, V2Error>>,
    /// The store's index when the new cluster was last found to have all of its nodes.
    copied_at: Cell<Option<u64>>,
}

/// The nodes of a readable v2 store.
struct Contents {
    client: V2Cluster,
    /// The paths of the hidden nodes that were looked for.
    hidden: Vec<String>,
    tree: Tree,
}

impl<'a> V2Store<'a> {
    pub fn new(
        old: &'a V3Cluster<'a>,
        new: &'a V3Cluster<'a>,
        named: Option<&'a [String]>,
    ) -> Self {
        V2Store { old, new, named, first_read: OnceCell::new(), copied_at: Cell::new(None) }
    }

    async fn contents(&self) -> Result<&Result<Contents, V2Error>, Error> {
        self.first_read.get_or_try_init(|| Box::pin(self.read())).await
    }

    async fn read(&self) -> Result<Result<Contents, V2Error>, Error> {
        if self.old.is_callboard && self.named.is_none() {
            // Its v2 keys are v3 keys.
            return Ok(Err(V2Error::Rejected { code: NO_API, message: String::new() }));
        }
        let client = V2Cluster::new(self.old)?;
        match client.check_health().await {
            Err(error) if self.named.is_some() => return Err(error.into()),
            Err(error) => return Ok(Err(error)),
            Ok(()) => {}
        }
        let hidden = hidden_paths(&key_names(self.new).await, self.named.unwrap_or_default());
        let tree = Tree::read(&client, &hidden).await?;
        Ok(Ok(Contents { client, hidden, tree }))
    }

    /// Whether the store had any nodes when it was first read.
    pub async fn is_used(&self) -> Result<bool, Error> {
        Ok(self.contents().await?.as_ref().is_ok_and(|it| !it.tree.nodes.is_empty()))
    }

    /// Whether the store had a key when it was first read.
    pub async fn had(&self, key: &[u8]) -> Result<bool, Error> {
        let path = str::from_utf8(key).unwrap_or_default();
        let has_node = |it: &Contents| it.tree.nodes.contains_key(path);
        Ok(path == MARKER || self.contents().await?.as_ref().is_ok_and(has_node))
    }

    /// Whether the store has or had a key. Fails if `migrate-v2` has copied keys from a store that
    /// can no longer be read.
    pub async fn has(&self, key: &[u8]) -> Result<bool, Error> {
        let Some(path) = str::from_utf8(key).ok().filter(|path| path.starts_with('/')) else {
            return Ok(false);
        };
        if self.old.is_callboard {
            return Ok(false);
        }
        if self.had(key).await? {
            return Ok(true);
        }
        match self.contents().await? {
            Ok(Contents { client, .. }) => match client.get(path).await {
                Ok(found) => Ok(found.is_some_and(|it| it.node.key == path && !it.node.dir)),
                Err(V2Error::Rejected { .. }) => Ok(false),
                Err(V2Error::NoResponse(_)) => Err(Error::Unavailable),
                Err(error) => Err(error.into()),
            },
            Err(error) if has_marker(self.new).await? && !has_marker(self.old).await? => {
                Err(Error::Failed(format!(
                    "{path} may have been copied by migrate-v2, but the v2 store is unreadable: {error}\n\
                     keep etcd's v2 API enabled, and readable for --from-user, until the cutover"
                )))
            }
            Err(_) => Ok(false),
        }
    }

    /// Whether `migrate-v2` may have copied a key with this value, which the store has deleted since.
    pub async fn had_recently(&self, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        let path = str::from_utf8(key).ok().filter(|path| path.starts_with('/'));
        let (Some(path), Ok(Contents { client, .. })) = (path, self.contents().await?) else {
            return Ok(false);
        };
        match client.has_written(path, value).await {
            Err(V2Error::NoResponse(_)) => Err(Error::Unavailable),
            result => Ok(result?),
        }
    }

    /// Adds each node that differs to the comparison, as a loss.
    pub async fn compare(&self, scope: Scope, comparison: &mut Comparison) -> Result<(), Error> {
        let Contents { client, hidden, .. } = match self.contents().await? {
            Ok(contents) => contents,
            Err(_) if self.old.is_callboard => {
                let what = "empty v2 directories, and the TTLs of directories";
                comparison.not_compared.push(what.to_owned());
                return Ok(());
            }
            // No client can be using it.
            Err(error) if error.is(&[NO_API]) => return Ok(()),
            Err(error) => {
                comparison.add_uncompared(&format!("etcd's v2 store: {error}"));
                comparison.hint = Some("--leave-v2-keys continues without the v2 store");
                return Ok(());
            }
        };
        let what = "hidden v2 keys that the new cluster lacks; name them with migrate-v2 --hidden";
        comparison.not_compared.push(what.to_owned());
        let old = Tree::read(client, hidden).await?;
        let is_copied = scope == Scope::OldNodes && self.copied_at.get() == Some(old.index);
        if is_copied || (old.nodes.is_empty() && scope != Scope::WholeTree) {
            return Ok(());
        }
        let new = Tree::read(&V2Cluster::new(self.new)?, hidden).await?;
        if scope == Scope::WholeTree {
            (comparison.old_revision, comparison.new_revision) =
                (old.index as i64, new.index as i64);
            comparison.keys = old.nodes.values().filter(|node| node.value.is_some()).count() as u64;
        }
        let cutover = match scope {
            Scope::AfterCutover | Scope::Rollback => {
                Stored::read(&Remote::new(self.new)).await?.cutover_revision() as u64
            }
            Scope::WholeTree | Scope::OldNodes => 0,
        };
        let (losses, mut missing_names) = (comparison.losses, BTreeSet::new());
        for (path, difference) in old.differences(&new) {
            let difference = match (difference, scope) {
                (NodeDifference::Extra, Scope::WholeTree) => "only in the new cluster",
                (NodeDifference::Extra, Scope::Rollback) if new.nodes[path].created > cutover => {
                    if !old.nodes.contains_key(top_name(path)) {
                        missing_names.insert(top_name(path));
                        continue;
                    }
                    "created in the new cluster, possibly by a v2 client"
                }
                (NodeDifference::Extra, _) => continue,
                (_, Scope::AfterCutover) if self.is_outdated(path, &old, &new, cutover).await? => {
                    continue;
                }
                (NodeDifference::Missing, _) => "only in the old cluster",
                (NodeDifference::Content, _) => "different value",
                (NodeDifference::Expiration, _) => "different expiration time",
            };
            comparison.add_loss(format!("v2 store: {path}: {difference}"));
        }
        // These are usually v3 keys, which must not crowd out the other differences.
        if !missing_names.is_empty() {
            comparison.add_loss(format!(
                "v2 store: lacks {}, where v2 clients may have created keys in the new cluster",
                list_names(&missing_names)
            ));
        }
        if comparison.losses == losses {
            self.copied_at.set(Some(old.index));
        } else if scope == Scope::Rollback {
            comparison.hint = Some(
                "`callboard migrate-v2 --reverse` copies keys to etcd's v2 store; \
                 --leave-v2-keys continues without them",
            );
        } else {
            comparison.hint = Some(
                "stop the v2 clients of etcd, and copy the v2 store with `callboard migrate-v2`; \
                 --leave-v2-keys continues without it",
            );
        }
        Ok(())
    }

    /// Whether the old cluster's node is an earlier state of the new cluster's.
    async fn is_outdated(
        &self,
        path: &str,
        old: &Tree,
        new: &Tree,
        cutover: u64,
    ) -> Result<bool, Error> {
        let Some(value) = &old.nodes[path].value else { return Ok(true) };
        // `migrate-v2 --reverse` copies each later change with its index.
        for revision in [cutover, old.nodes[path].modified] {
            if !(cutover.max(1)..=new.index).contains(&revision) {
                continue;
            }
            let key = Bytes::from(path.to_owned());
            let is_earlier = match Remote::new(self.new).get(key, revision as i64).await {
                Err(Error::Compacted) => {
                    new.nodes.get(path).is_some_and(|it| it.modified > revision)
                }
                found => found?.0.is_some_and(|entry| entry.value == value.as_bytes()),
            };
            if is_earlier {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn list_names(names: &BTreeSet<&str>) -> String {
    let more = (names.len() > LISTED_NAMES_MAX).then_some("and more");
    names.iter().copied().take(LISTED_NAMES_MAX).chain(more).collect::<Vec<_>>().join(", ")
}

/// Returns the first segments of all paths in a tree.
pub fn top_names(tree: &Tree) -> BTreeSet<String> {
    tree.nodes.keys().map(|path| top_name(path).to_owned()).collect()
}

/// Returns the first segment of a path, with its leading slash.
pub fn top_name(path: &str) -> &str {
    path.match_indices('/').nth(1).map_or(path, |(at, _)| &path[..at])
}

async fn has_marker(cluster: &V3Cluster<'_>) -> Result<bool, Error> {
    Ok(Remote::new(cluster).get(MARKER.into(), 0).await?.0.is_some())
}

/// Returns the names of the keys below `/`, which the v3 API lists even if the v2 API does not.
/// Without permission for that, there are none.
pub async fn key_names(cluster: &V3Cluster<'_>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let (mut key, range_end) = (Bytes::from_static(b"/"), Bytes::from_static(b"0"));
    let request =
        RangeRequest { range_end, keys_only: true, limit: PAGE_KEYS, ..Default::default() };
    while let Ok(page) = cluster.call(RangeRequest { key, ..request.clone() }).await {
        names.extend(page.kvs.iter().filter_map(|key| String::from_utf8(key.key.to_vec()).ok()));
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        key = key_after(&last.key);
    }
    names
}

/// Returns `named` and the paths of the hidden v2 nodes among the [`key_names`] of a Callboard cluster.
pub fn hidden_paths(names: &BTreeSet<String>, named: &[String]) -> Vec<String> {
    let mut paths: BTreeSet<String> = named.iter().cloned().collect();
    for name in names {
        let end = |at: usize| name[at + 1..].find('/').map_or(name.len(), |len| at + 1 + len);
        paths.extend(name.match_indices("/_").map(|(at, _)| name[..end(at)].to_owned()));
    }
    paths.remove(MARKER);
    paths.into_iter().collect()
}

impl From<V2Error> for Error {
    fn from(error: V2Error) -> Error {
        CommandError::from(error).into()
    }
}
