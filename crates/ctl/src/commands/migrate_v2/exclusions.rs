//! Decides which keys `--reverse` keeps out of etcd's v2 store. Callboard's v2 API also shows v3
//! keys, and etcd's v3 permissions would not protect their copies.

use std::collections::BTreeSet;

use crate::{
    commands::migrate::{v2_cluster::V2Cluster, v2_tree::Tree},
    error::CommandError,
};

/// Selects top-level keys and directories that are not copied. The default selects none.
#[derive(Default)]
pub struct Exclusions {
    /// The source's revision at the cutover of `migrate`, or 0.
    cutover: u64,
    /// The top-level names that etcd's v2 store had at the start. They are never excluded.
    v2_names: BTreeSet<String>,
    /// The top-level names that had keys at the cutover.
    cutover_names: BTreeSet<String>,
    /// The patterns that anonymous clients may read in the source and in the target.
    guest_patterns: [Vec<String>; 2],
}

impl Exclusions {
    /// Fails if a protected v3 key is in a directory that must be copied.
    pub async fn read(
        (source, source_tree): (&V2Cluster, &Tree),
        (target, target_tree): (&V2Cluster, &Tree),
        cutover: u64,
    ) -> Result<Exclusions, CommandError> {
        let (nodes, copies) = (&source_tree.nodes, &target_tree.nodes);
        // An empty store may belong to a new etcd cluster, which needs all keys.
        let cutover = if copies.is_empty() { 0 } else { cutover };
        // etcd lacks a v2 node with a TTL once its clients refresh it in the new cluster.
        let has_ttl = |path: &str| nodes.get(path).is_some_and(|node| node.ttl.is_some());
        let keys = nodes.iter().filter(|(_, node)| node.value.is_some() && node.created <= cutover);
        let mut keys = keys.map(|(path, _)| &path[..]).filter(|path| !has_ttl(top_name(path)));
        let exclusions = Exclusions {
            cutover,
            v2_names: copies.keys().map(|path| top_name(path).to_owned()).collect(),
            cutover_names: keys.clone().map(|path| top_name(path).to_owned()).collect(),
            guest_patterns: [guest_patterns(source).await, guest_patterns(target).await],
        };
        let exposed = keys.find(|&path| {
            exclusions.v2_names.contains(top_name(path))
                && !copies.contains_key(path)
                && !super::lineage(path).any(has_ttl)
                && exclusions.exposes(path)
        });
        let Some(path) = exposed else { return Ok(exclusions) };
        Err(CommandError::failure(format!(
            "{path} requires a login, but anyone could read it in etcd's v2 store, so no keys were \
             copied"
        ))
        .with_hint("enable etcd's v2 authentication, and revoke its role guest's access to the key")
        .with_hint("or, if the key is public, let the role guest read it in the new cluster"))
    }

    /// Returns why a top-level name is excluded, if it is.
    pub fn reason(&self, name: &str) -> Option<&'static str> {
        if self.v2_names.contains(name) {
            None
        } else if self.exposes(name) {
            Some("it requires a login, but anyone could read it in etcd's v2 store")
        } else {
            self.cutover_names.contains(name).then_some("it had only v3 keys at the cutover")
        }
    }

    /// Whether a change was made outside the v2 directories before the cutover.
    pub fn is_v3_history(&self, path: &str, index: u64) -> bool {
        index <= self.cutover && !self.v2_names.contains(top_name(path))
    }

    /// Whether anonymous clients may read a path in the target, but not in the source.
    fn exposes(&self, path: &str) -> bool {
        let covers = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => path.starts_with(prefix) || prefix.strip_suffix('/') == Some(path),
            None => pattern == path,
        };
        let [source, target] = &self.guest_patterns;
        target.iter().any(covers) && !source.iter().any(covers)
    }
}

async fn guest_patterns(cluster: &V2Cluster) -> Vec<String> {
    if !cluster.is_auth_enabled().await {
        return vec!["*".to_owned()];
    }
    let grants = cluster.grants("role", "guest").await.into_iter().flatten();
    grants.filter(|(list, _)| list.ends_with("/read")).map(|(_, pattern)| pattern).collect()
}

/// Returns the first segment of a path, with its leading slash.
pub fn top_name(path: &str) -> &str {
    super::lineage(path).next().unwrap_or(path)
}
