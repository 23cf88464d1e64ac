//! Checks that the parts of a state agree with each other, and with the rule in
//! docs/internals/keyspace.md.

use std::{collections::BTreeMap, ops::Bound};

use super::{
    State,
    footprint::Footprint,
    kept::After,
    record::LeaseHolder,
    watch::{ancestors, is_tree_key},
};
use crate::types::{ClusterVersion, Revision};

/// A contradiction within a state. The message contains no values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("inconsistent state: {0}")]
pub struct Inconsistency(String);

macro_rules! require {
    ($condition:expr, $message:literal) => {
        if !$condition {
            return Err(Inconsistency(format!($message)));
        }
    };
}

impl State {
    /// Returns the first contradiction in the state. Reads all keys and the whole history.
    pub fn check_consistency(&self) -> Result<(), Inconsistency> {
        self.check_keys()?;
        self.check_directories()?;
        self.check_leases()?;
        self.check_history()?;
        self.check_kept()?;
        self.check_sizes()
    }

    fn check_keys(&self) -> Result<(), Inconsistency> {
        for key in &self.keys {
            let name = key.key().escape_ascii();
            let is_ordered = [key.create_revision, key.mod_revision, self.revision].is_sorted();
            require!(is_ordered && key.version > 0, "the key {name} has impossible revisions");
            let holder = match self.lease(key.lease).map(|lease| &lease.holder) {
                Some(LeaseHolder::Key(holder)) => Some(holder),
                Some(LeaseHolder::Keys) => self.key_of_lease_from(key.lease, key.key()),
                Some(LeaseHolder::Dir(_)) | None => None,
            };
            let is_held = holder.is_some_and(|holder| holder[..] == *key.key());
            require!(key.lease.0 == 0 || is_held, "the key {name} is unknown to its lease");
        }
        Ok(())
    }

    fn check_directories(&self) -> Result<(), Inconsistency> {
        for dir in &self.dirs {
            let name = dir.path.escape_ascii();
            require!(is_tree_key(&dir.path), "the directory {name} has an invalid path");
            let is_held = self.lease(dir.lease).is_some_and(|lease| {
                lease.holder == LeaseHolder::Dir(dir.path.clone()) && lease.expires == dir.expires
            });
            require!(dir.lease.0 == 0 || is_held, "the directory {name} is unknown to its lease");
            if self.cluster_version >= ClusterVersion::V0_5 {
                let has_parents = ancestors(&dir.path).all(|path| self.dirs.contains(path));
                require!(has_parents, "a parent of the directory {name} is not stored");
            }
        }
        Ok(())
    }

    fn check_leases(&self) -> Result<(), Inconsistency> {
        let has_lease = |key: &[u8], id| self.key(key).is_some_and(|key| key.lease == id);
        for lease in &self.leases {
            let id = lease.id;
            if let LeaseHolder::Key(key) = &lease.holder {
                require!(has_lease(key, id), "the lease {id} has outlived its key");
            }
            if self.cluster_version >= ClusterVersion::V0_5 {
                require!(
                    !self.has_lost_directory(lease),
                    "the lease {id} has outlived its directory"
                );
            }
        }
        for attached in &self.attached {
            let (name, id) = (attached.key.escape_ascii(), attached.lease);
            let is_v3 = self.lease(id).is_some_and(|lease| lease.is_v3());
            require!(is_v3 && has_lease(&attached.key, id), "the lease {id} wrongly lists {name}");
        }
        Ok(())
    }

    /// Checks that the history has no gap, and that its changes lead to the current keys.
    fn check_history(&self) -> Result<(), Inconsistency> {
        let (mut revision, mut versions) = (self.compacted.max(Revision(1)), BTreeMap::new());
        for record in self.history_from(Revision(0)) {
            revision = revision.next();
            require!(record.revision == revision, "the history lacks revision {revision}");
            for change in &record.changes {
                let previous = versions.insert(change.key(), change.after.as_ref());
                let is_next = previous.is_none_or(|previous| previous == change.before.as_ref());
                require!(is_next, "revision {revision} has a wrong previous version");
            }
        }
        require!(revision == self.revision, "the history ends at revision {revision}");
        for key in self.keys.iter().filter(|key| key.mod_revision > self.compacted) {
            versions.entry(key.key()).or_insert(None);
        }
        for (key, version) in versions {
            let name = key.escape_ascii();
            require!(self.key(key) == version, "the key {name} differs from its history");
        }
        Ok(())
    }

    /// Checks that each tracked key has an unbroken chain of changes within the limits.
    fn check_kept(&self) -> Result<(), Inconsistency> {
        let Some(kept) = self.kept() else { return Ok(()) };
        let (mut count, mut bytes) = (0, 0);
        for entry in kept.keys(Bound::Unbounded) {
            let name = entry.key.escape_ascii();
            let versions = kept.prefix_of(&entry.key).map_or(0, |it| it.versions);
            require!(entry.ids.len() as u64 <= versions, "the key {name} has too many versions");
            let mut previous = None;
            for change in entry.ids.iter().filter_map(|&id| kept.change(id)) {
                let is_next =
                    previous.replace(change.stamp()).is_none_or(|it| it == change.previous);
                let has_value = !matches!(change.after, After::Permanent { .. })
                    || self.written_by(kept, change).is_some();
                require!(is_next && has_value, "the versions of {name} have a gap");
                bytes += change.size_bytes();
            }
            count += entry.ids.len();
            bytes += entry.size_bytes();
        }
        let is_counted = (count, bytes) == (kept.count(), kept.size_bytes())
            && kept.usage().iter().map(|it| it.bytes).sum::<u64>() == bytes;
        require!(is_counted && bytes <= kept.bytes_max, "the versions are miscounted");
        Ok(())
    }

    fn check_sizes(&self) -> Result<(), Inconsistency> {
        let (mut bytes, mut memory) = (0, Footprint::default());
        for key in &self.keys {
            bytes += key.len() as u64;
            memory += Footprint::of_key(key);
        }
        for dir in &self.dirs {
            memory += Footprint::of_dir(dir);
        }
        require!(bytes == self.live_bytes, "the size of the keys is miscounted");
        require!(memory == self.live_footprint, "the memory of the keys is miscounted");
        let (mut bytes, mut memory) = (0, Footprint::default());
        for record in &self.history {
            bytes += record.superseded_bytes() as u64;
            memory += Footprint::of_revision(record);
        }
        require!(bytes == self.history_bytes, "the size of the history is miscounted");
        require!(memory == self.history_footprint, "the memory of the history is miscounted");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{test_store::TestStore, tree::Tree};

    #[test]
    fn contradictions_are_found() {
        let mut store = TestStore::new();
        store.state.raise_cluster_version(ClusterVersion::V0_5);
        store.v2_set("/a/b/c", 60);
        store.grant(7).unwrap();
        store.put_on("leased", 7).unwrap();
        store.put("plain", "v");
        assert_eq!(store.state.check_consistency(), Ok(()));
        let check = |corrupt: fn(&mut State), expected: &str| {
            let mut state = store.state.clone();
            corrupt(&mut state);
            let found = state.check_consistency().unwrap_err().to_string();
            assert!(found.contains(expected), "{found}");
        };
        check(|state| state.attached = Tree::new(), "unknown to its lease");
        check(|state| state.remove_dir(b"/a"), "is not stored");
        check(|state| state.remove_key(b"/a/b/c"), "outlived its key");
        check(|state| state.remove_key(b"leased"), "wrongly lists");
        check(|state| state.remove_key(b"plain"), "differs from its history");
        check(|state| state.live_bytes += 1, "miscounted");
    }
}
