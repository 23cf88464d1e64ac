//! Raises the cluster version, and repairs what only the earlier version allows.

use std::sync::Arc;

use super::{
    State,
    record::{DirRecord, LeaseHolder, LeaseRecord},
    watch::ancestors,
};
use crate::types::{ClusterVersion, LeaseId};

impl State {
    /// Returns the version whose rules apply to the next entry.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    /// Raises the version to at least `version`, without changing a key or a TTL. Returns the leases
    /// that it has removed.
    pub(crate) fn raise_cluster_version(&mut self, version: ClusterVersion) -> Vec<LeaseId> {
        let before = self.cluster_version;
        self.cluster_version = before.max(version);
        if before >= ClusterVersion::V0_5 {
            return Vec::new();
        }
        for dir in &self.dirs.clone() {
            for path in ancestors(&dir.path).rev() {
                if self.dirs.contains(path) {
                    break; // its own parents are done, because it sorts first
                }
                self.put_dir(Arc::new(DirRecord::permanent(path, dir.create_revision)));
            }
        }
        let orphaned = self.leases().filter(|lease| self.has_lost_directory(lease));
        let orphaned: Vec<LeaseId> = orphaned.map(|lease| lease.id).collect();
        for id in &orphaned {
            self.leases.remove(id);
        }
        orphaned
    }

    /// Returns whether `lease` was the TTL of a directory that no longer refers to it.
    pub(super) fn has_lost_directory(&self, lease: &LeaseRecord) -> bool {
        let LeaseHolder::Dir(path) = &lease.holder else { return false };
        self.dirs.get(path).is_none_or(|dir| dir.lease != lease.id)
    }
}
