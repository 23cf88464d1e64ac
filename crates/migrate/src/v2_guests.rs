//! Finds the paths that anonymous v2 clients may read in etcd, but not in Callboard.

use std::{cell::RefCell, collections::BTreeMap};

use crate::v2_cluster::{V2Cluster, V2Error};

/// What anonymous v2 clients may read in each cluster. The default exposes nothing.
#[derive(Default)]
pub struct GuestAccess<'a> {
    old: Guest<'a>,
    new: Guest<'a>,
}

#[derive(Default)]
enum Guest<'a> {
    #[default]
    ReadsAll,
    /// The read permissions of the role `guest`.
    Patterns(Vec<String>),
    /// Only root can read that role, so other users try each path without a login.
    Probed(&'a V2Cluster, RefCell<BTreeMap<String, Option<bool>>>),
}

impl<'a> GuestAccess<'a> {
    pub async fn read(old: &'a V2Cluster, new: &'a V2Cluster) -> Result<Self, V2Error> {
        let Some(is_new_protected) = new.auth_status().await else {
            let message =
                format!("cannot tell whether {} requires a login; run the command again", new.name);
            return Err(V2Error::NoResponse(message));
        };
        Ok(GuestAccess {
            old: Guest::read(old, old.auth_status().await == Some(true)).await,
            new: Guest::read(new, is_new_protected).await,
        })
    }

    /// Whether a copy of a path in the old cluster may be public, although the original is not.
    pub async fn exposes(&self, path: &str) -> Result<bool, V2Error> {
        Ok(self.new.may_read(path).await? != Some(true)
            && self.old.may_read(path).await? != Some(false))
    }
}

impl<'a> Guest<'a> {
    async fn read(cluster: &'a V2Cluster, is_protected: bool) -> Guest<'a> {
        if !is_protected {
            return Guest::ReadsAll;
        }
        if let Some(grants) = cluster.grants("role", "guest").await {
            let reads = grants.into_iter().filter(|(list, _)| list.ends_with("/read"));
            return Guest::Patterns(reads.map(|(_, pattern)| pattern).collect());
        }
        match cluster.account_names().await {
            Some(names) if !names.contains(&("role", "guest".to_owned())) => {
                Guest::Patterns(Vec::new())
            }
            _ => Guest::Probed(cluster, RefCell::default()),
        }
    }

    /// Returns whether a path, or everything below it, is public. `None` if that is unknown.
    async fn may_read(&self, path: &str) -> Result<Option<bool>, V2Error> {
        let covers = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => path.starts_with(prefix) || prefix.strip_suffix('/') == Some(path),
            None => pattern == path,
        };
        match self {
            Guest::ReadsAll => Ok(Some(true)),
            Guest::Patterns(patterns) => Ok(Some(patterns.iter().any(covers))),
            Guest::Probed(cluster, known) => {
                if let Some(&is_public) = known.borrow().get(path) {
                    return Ok(is_public);
                }
                let is_public = cluster.is_public(path).await?;
                // The number of paths below the top level is unbounded.
                if path.rfind('/') == Some(0) {
                    known.borrow_mut().insert(path.to_owned(), is_public);
                }
                Ok(is_public)
            }
        }
    }
}
