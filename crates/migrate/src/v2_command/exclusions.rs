//! Keeps keys that require a login out of a destination that requires none. For `--reverse`, that
//! includes v3 keys: Callboard's v2 API shows them, and etcd's v3 permissions would not protect
//! their copies.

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
    /// The keys that etcd's v2 store had at the start. They are always kept up to date.
    v2_keys: BTreeSet<String>,
    guests: GuestAccess<'a>,
}

impl<'a> Exclusions<'a> {
    /// Fails if a protected key is in a directory that must be copied.
    pub async fn read(
        (source, source_tree): (&'a V2Cluster, &Tree),
        (target, target_tree): (&'a V2Cluster, &Tree),
    ) -> Result<Self, V2Error> {
        let exclusions = Exclusions {
            v2_names: top_names(target_tree),
            v2_keys: keys(target_tree).cloned().collect(),
            guests: GuestAccess::read(source, target).await?,
        };
        for path in keys(source_tree) {
            if !exclusions.contains(top_name(path)).await? {
                exclusions.check_key(path).await?;
            }
        }
        Ok(exclusions)
    }

    /// Fails if copying a key would publish it.
    pub async fn check_key(&self, path: &str) -> Result<(), V2Error> {
        if self.v2_keys.contains(path) || !self.guests.exposes(path).await? {
            return Ok(());
        }
        Err(V2Error::Protected(path.to_owned()))
    }

    /// Whether a top-level name is excluded.
    pub async fn contains(&self, name: &str) -> Result<bool, V2Error> {
        Ok(!self.v2_names.contains(name) && self.guests.exposes(name).await?)
    }
}

/// Fails if the target has no authentication, and a key of the source requires a login.
pub async fn check_target_is_protected(
    source: &V2Cluster,
    target: &V2Cluster,
    hidden: &[String],
) -> Result<(), CommandError> {
    if target.auth_status().await == Some(true) {
        return Ok(());
    }
    let guests = GuestAccess::read(source, target).await?;
    for path in keys(&super::read_tree(source, hidden).await?) {
        if guests.exposes(path).await? {
            let (source, target) = (&source.name, &target.name);
            return Err(CommandError::failure(format!(
                "{path} requires a login in {source}, but authentication is disabled in {target}"
            ))
            .with_hint(
                "add the user root there, run `callboard auth enable`, and log in to both clusters",
            )
            .with_hint("--allow-anonymous-access copies the keys anyway"));
        }
    }
    Ok(())
}

fn keys(tree: &Tree) -> impl Iterator<Item = &String> {
    tree.nodes.iter().filter(|(_, node)| node.value.is_some()).map(|(path, _)| path)
}
