//! Keeps keys that require a login out of a destination that requires none. For `--reverse`, that
//! includes v3 keys: Callboard's v2 API shows them, and etcd's v3 permissions would not protect
//! their copies.

use std::{collections::BTreeSet, time::Instant};

use tokio::sync::Mutex;

use crate::{
    account_sync::PROTECTION_AGE_MAX,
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

/// Keeps `migrate-v2` from publishing keys in the new cluster, also if either cluster's permissions change.
pub struct PublicationGuard<'a> {
    source: &'a V2Cluster,
    target: &'a V2Cluster,
    /// Whether only the source requires a client certificate.
    needs_certificate: bool,
    guests: Mutex<Option<(GuestAccess<'a>, Instant)>>,
}

impl<'a> PublicationGuard<'a> {
    pub fn new(source: &'a V2Cluster, target: &'a V2Cluster, needs_certificate: bool) -> Self {
        PublicationGuard { source, target, needs_certificate, guests: Mutex::default() }
    }

    /// Checks all keys that the source has now, before any is copied.
    pub async fn check_all(&self, hidden: &[String]) -> Result<(), V2Error> {
        for path in keys(&super::read_tree(self.source, hidden).await?) {
            self.check_key(path).await?;
        }
        Ok(())
    }

    /// Fails if anonymous clients could read the copy of a key, but not the original.
    pub async fn check_key(&self, path: &str) -> Result<(), V2Error> {
        let mut known = self.guests.lock().await;
        let (guests, read_at) = match known.take().filter(|it| it.1.elapsed() < PROTECTION_AGE_MAX)
        {
            Some(current) => current,
            None => (GuestAccess::read(self.source, self.target).await?, Instant::now()),
        };
        let is_exposed = if self.needs_certificate {
            guests.may_be_public_at_target(path).await?
        } else {
            guests.exposes(path).await?
        };
        *known = Some((guests, read_at));
        if !is_exposed {
            return Ok(());
        }
        let (source, target) = (&self.source.name, &self.target.name);
        let cause = if self.target.auth_status().await == Some(true) {
            format!(
                "the role guest may read it in {target}\ndelete or restrict that role, and log in as root"
            )
        } else {
            format!(
                "authentication is disabled in {target}\n\
                 add the user root there, run `callboard auth enable`, and log in to both clusters"
            )
        };
        let needed = if self.needs_certificate { "certificate" } else { "login" };
        let message = format!(
            "{path} requires a {needed} in {source}, but {cause}\n\
             --allow-anonymous-access copies the keys anyway"
        );
        Err(V2Error::Rejected { code: 0, message })
    }
}

fn keys(tree: &Tree) -> impl Iterator<Item = &String> {
    tree.nodes.iter().filter(|(_, node)| node.value.is_some()).map(|(path, _)| path)
}
