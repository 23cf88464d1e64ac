//! Finds the paths that anonymous v2 clients may read in the destination, but not in the source.

use std::{cell::RefCell, collections::BTreeMap};

use crate::v2_cluster::{V2Cluster, V2Error};

/// What anonymous v2 clients may read in each cluster. The default exposes nothing.
#[derive(Default)]
pub struct GuestAccess<'a> {
    source: Guest<'a>,
    target: Guest<'a>,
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
    pub async fn read(source: &'a V2Cluster, target: &'a V2Cluster) -> Result<Self, V2Error> {
        let Some(is_source_protected) = source.auth_status().await else {
            let name = &source.name;
            let message =
                format!("cannot tell whether {name} requires a login; run the command again");
            return Err(V2Error::NoResponse(message));
        };
        Ok(GuestAccess {
            target: Guest::read(target, target.auth_status().await == Some(true)).await,
            source: Guest::read(source, is_source_protected).await,
        })
    }

    /// Whether a copy of a path may be public, although the original is not.
    pub async fn exposes(&self, path: &str) -> Result<bool, V2Error> {
        Ok(self.source.may_read(path).await? != Some(true)
            && self.may_be_public_at_target(path).await?)
    }

    pub async fn may_be_public_at_target(&self, path: &str) -> Result<bool, V2Error> {
        Ok(self.target.may_read(path).await? != Some(false))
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
