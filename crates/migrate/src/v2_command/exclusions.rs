//! Decides which keys `--reverse` keeps out of etcd's v2 store. Callboard's v2 API also shows v3
//! keys, and etcd's v3 permissions would not protect their copies.

use std::collections::BTreeSet;

use callboard_client::error::CommandError;

use crate::{
    v2_cluster::{V2Cluster, V2Error},
    v2_guests::GuestAccess,
    v2_store::{top_name, top_names},
    v2_tree::Tree,
};

/// Selects top-level keys and directories that are not copied. The default selects none.
#[derive(Default)]
pub struct Exclusions<'a> {
    /// The top-level names that etcd's v2 store had at the start. They are never excluded.
    v2_names: BTreeSet<String>,
    guests: GuestAccess<'a>,
}

impl<'a> Exclusions<'a> {
    /// Fails if a protected v3 key is in a directory that must be copied.
    pub async fn read(
        (source, source_tree): (&'a V2Cluster, &Tree),
        (target, target_tree): (&'a V2Cluster, &Tree),
        cutover: u64,
    ) -> Result<Self, CommandError> {
        let (nodes, copies) = (&source_tree.nodes, &target_tree.nodes);
        // etcd lacks a v2 node with a TTL once its clients refresh it in the new cluster.
        let has_ttl = |path: &str| nodes.get(path).is_some_and(|node| node.ttl.is_some());
        let keys = nodes.iter().filter(|(_, node)| node.value.is_some() && node.created <= cutover);
        let exclusions = Exclusions {
            v2_names: top_names(target_tree),
            guests: GuestAccess::read(target, source).await?,
        };
        for (path, _) in keys {
            if !copies.contains_key(path)
                && !super::lineage(path).any(has_ttl)
                && !exclusions.contains(top_name(path)).await?
                && exclusions.guests.exposes(path).await?
            {
                return Err(exposure(path));
            }
        }
        Ok(exclusions)
    }

    /// Whether a top-level name is excluded.
    pub async fn contains(&self, name: &str) -> Result<bool, V2Error> {
        Ok(!self.v2_names.contains(name) && self.guests.exposes(name).await?)
    }
}

fn exposure(path: &str) -> CommandError {
    CommandError::failure(format!(
        "{path} requires a login, but anyone could read it in etcd's v2 store, so no keys were copied"
    ))
    .with_hint("enable etcd's v2 authentication, and revoke its role guest's access to the key")
    .with_hint("or, if the key is public, let the role guest read it in the new cluster")
    .with_hint("with a client certificate, log in as root, who can read these permissions")
}
