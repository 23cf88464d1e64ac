//! Finds the data that `migrate-v2` cannot copy, and fails unless the user has accepted that.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Migration, lineage};
use crate::{
    engine::{
        contract::{Cluster as _, Error},
        position::{Phase, Stored},
    },
    remote::Remote,
    v2_cluster::V2Error,
    v2_store::top_name,
};

impl Migration<'_> {
    /// Fails because `path` is not copied or, with `--allow-incomplete`, warns once.
    pub fn omit(&self, path: &str, reason: String) -> Result<(), V2Error> {
        if !self.allows_incomplete {
            return Err(V2Error::Incomplete(reason));
        }
        if self.warned_paths.borrow_mut().insert(path.to_owned()) {
            self.context.note(format_args!("warning: {reason}"));
        }
        Ok(())
    }

    /// Whether a path is omitted because it would be public in etcd's v2 store.
    pub async fn is_excluded(&self, path: &str) -> Result<bool, V2Error> {
        let name = top_name(path);
        if !self.exclusions.contains(name).await? {
            return Ok(false);
        }
        let reason = format!(
            "{name} is not copied, because it requires a login, but anyone could read it in etcd's \
             v2 store; if v2 clients need it, enable etcd's v2 authentication, revoke its role \
             guest's access, and restart this command as root with --overwrite"
        );
        self.omit(name, reason).map(|()| true)
    }

    /// Omits the keys among `names` that are below another key. The v2 API does not list them.
    pub async fn check_nested_keys(&self, names: &BTreeSet<String>) -> Result<(), V2Error> {
        for name in names {
            let is_v2_path = name.split('/').skip(1).all(|it| !matches!(it, "" | "." | ".."));
            let parent = lineage(name).find(|path| *path != name.as_str() && names.contains(*path));
            if let Some(parent) = parent
                && is_v2_path
                && !self.is_excluded(name).await?
            {
                let reason = format!(
                    "{name} is not copied, because a v2 store cannot have it below the key {parent}"
                );
                self.omit(name, reason)?;
            }
        }
        Ok(())
    }

    /// Whether a v2 node is omitted because it would replace a v3 key of etcd.
    pub async fn is_taken_by_v3_key(&self, path: &str) -> Result<bool, V2Error> {
        if self.has_v3_key(path).await != Ok(true) {
            return Ok(false);
        }
        let reason = format!(
            "{path} is not copied, because etcd's v3 store has a key with the same path; rename or \
             delete one of the two keys"
        );
        self.omit(path, reason).map(|()| true)
    }

    /// Whether the source has a v3 key at a path, other than a copy by `migrate --reverse`. Fails if
    /// the user may not read the key.
    async fn has_v3_key(&self, path: &str) -> Result<bool, Error> {
        let Some((source, target)) = self.source_v3.zip(self.new_v3) else { return Ok(false) };
        let found = Remote::new(source).get(Bytes::from(path.to_owned()), 0).await?;
        let Some(key) = found.0 else { return Ok(false) };
        if self.cutover > 0 && key.mod_revision > self.cutover {
            return Ok(true); // a client has written it since the rollback
        }
        let position = Stored::read(&Remote::new(target)).await?.position;
        Ok(match position.phase {
            Phase::Switched => key.create_revision <= position.revision,
            _ => self.cutover == 0,
        })
    }
}
