//! Finds the directories that have a TTL, now or at an earlier revision. Their keys expire with
//! them, but show no lease.

use std::{collections::BTreeSet, ops::Bound};

use bytes::Bytes;

use crate::{
    command::{KeyRange, V2Command, V2Op},
    storage::mvcc::{State, record::DirBefore},
    types::{ClusterVersion, Revision},
};

/// The directories whose keys expire.
pub struct ExpiringDirectories {
    pub known: BTreeSet<Bytes>,
    /// The directories that may have had a TTL. The deletion of a directory does not record the TTLs
    /// of its subdirectories, and the revisions that set them may have been compacted.
    pub unknown: BTreeSet<Bytes>,
}

/// Returns the directories that had a TTL at `revision` and can contain any of `keys`. The revision
/// must not be compacted.
pub fn expiring_directories(
    state: &State,
    keys: &KeyRange,
    revision: Revision,
) -> ExpiringDirectories {
    let mut expiring = BTreeSet::new();
    let mut unknown = BTreeSet::new();
    let mut changed_earlier = BTreeSet::new();
    let mut changed_later = BTreeSet::new();
    let history = state.compacted_record().into_iter().chain(state.history_from(Revision(0)));
    for record in history.take_while(|_| revision < state.revision) {
        let Some(change) = &record.dir else { continue };
        let directory = if record.revision <= revision {
            for path in &change.removed_dirs {
                expiring.remove(path);
            }
            changed_earlier.extend(change.removed_dirs.iter().chain([&change.path]));
            change.after.as_ref()
        } else {
            let is_first_change = changed_later.insert(&change.path);
            for path in &change.removed_dirs {
                if changed_later.insert(path)
                    && !changed_earlier.contains(path)
                    && state.compacted.0 > 0
                {
                    unknown.insert(path);
                }
            }
            match &change.before {
                _ if !is_first_change => continue,
                Some(DirBefore::Dir(before)) => Some(before),
                _ => None,
            }
        };
        if directory.is_some_and(|directory| directory.lease.0 != 0) {
            expiring.insert(&change.path);
        } else {
            expiring.remove(&change.path);
        }
    }
    let current = state.dirs.iter().filter(|it| it.lease.0 != 0).map(|it| &it.path);
    expiring.extend(current.filter(|path| !changed_later.contains(*path)));
    let can_contain_keys = |path: &&Bytes| {
        let children = [&path[..], b"/"].concat();
        keys.key.starts_with(&children) || keys.contains(&children)
    };
    let [known, unknown] = [expiring, unknown]
        .map(|paths| paths.into_iter().filter(can_contain_keys).cloned().collect());
    ExpiringDirectories { known, unknown }
}

/// Returns the directories whose TTL ends when v3 deletes `keys`, because these include their whole
/// prefix.
pub fn covered_directories(state: &State, keys: &KeyRange) -> Vec<Bytes> {
    if state.cluster_version < ClusterVersion::V0_5 {
        return Vec::new();
    }
    let named = keys.key.strip_suffix(b"/").and_then(|path| state.dirs.get(path));
    let following = state.dirs.range(Bound::Included(&keys.key[..]), Bound::Unbounded);
    named
        .into_iter()
        .chain(following.take_while(|dir| keys.contains(&dir.path)))
        .filter(|dir| dir.lease.0 != 0)
        .filter(|dir| {
            keys.is_open() || KeyRange::children_of(&dir.path).range_end <= keys.range_end
        })
        .map(|dir| dir.path.clone())
        .collect()
}

/// Returns whether a command refreshes a key or directory with the TTL that it already has.
pub fn only_renews_ttl(state: &State, command: &V2Command) -> bool {
    let (V2Op::Set(write) | V2Op::Update(write) | V2Op::CompareAndSwap { write, .. }) = &command.op
    else {
        return false;
    };
    let lease = || {
        let of_directory = || state.dirs.get(&command.path[..]).map(|dir| dir.lease);
        state.lease(state.key(&command.path).map(|key| key.lease).or_else(of_directory)?)
    };
    write.refresh && lease().is_some_and(|lease| !lease.is_v3() && Some(lease.ttl) == write.ttl)
}
