//! Merges a member's v3 store with its v2 store. They are separate in etcd, but share one keyspace
//! in Callboard.

use std::path::Path;

use super::error::EtcdDirError;
use crate::{
    storage::{
        disk::Disk,
        etcd_db::{self, EtcdDbError},
        mvcc::{State, record::KeyRecord},
        tree::Tree,
    },
    types::{Index, Revision, UnixNanos},
};

/// The sub-revision assigned to v2 keys. A v3 key with the same revision always sorts first,
/// because no transaction has this many changes.
const V2_KEY_SUB: u32 = 1 << 30;

/// Merges the v3 store in `database` into the state of the v2 store. `v3_entries` are the indexes
/// of the log entries that modify the v3 store. Anything that cannot be merged is reported in
/// `notices`.
pub(super) fn add_v3_store(
    disk: &dyn Disk,
    database: &Path,
    v2: State,
    v3_entries: &[Index],
    time: UnixNanos,
    notices: &mut Vec<String>,
) -> Result<State, EtcdDirError> {
    let is_v2_empty = v2.keys.is_empty() && v2.dirs.is_empty() && v2.auth.users().is_empty();
    let loaded =
        if disk.exists(database)? {
            // In a backup without the v3 store, the database has no `key` bucket.
            match etcd_db::load(disk, database, time) {
                Err(EtcdDbError::NoBucket(_)) => None,
                loaded => Some(loaded.and_then(|loaded| {
                    Ok((loaded.state, etcd_db::consistent_index(disk, database)?))
                })),
            }
        } else {
            None
        };
    let path = database.display();
    let (v3, applied) = match loaded {
        Some(Ok(loaded)) => loaded,
        None if v3_entries.is_empty() => return Ok(v2),
        None => (State::new(Vec::new()), Index(0)),
        Some(Err(error)) if is_v2_empty => {
            return Err(EtcdDirError::V3Store { path: database.to_owned(), error });
        }
        Some(Err(error)) => {
            notices.push(format!("the v3 store is not restored: {path}: {error}"));
            return Ok(v2);
        }
    };
    let missing = v3_entries.iter().filter(|&&index| index > applied).count();
    let has_v3_data = !v3.keys.is_empty() || !v3.auth.users().is_empty();
    if !has_v3_data && missing == 0 {
        return Ok(v2);
    }
    if missing > 0 {
        if is_v2_empty {
            return Err(EtcdDirError::V3Behind { missing });
        }
        notices.push(format!(
            "the v3 store is not restored: {path} lacks {missing} changes that exist only in the \
             log; shut down etcd gracefully before copying its directory"
        ));
        return Ok(v2);
    }
    if is_v2_empty {
        notices.push("the v2 store is empty; only the v3 store is restored".to_owned());
        return Ok(v3);
    }
    let conflict = conflicts(&v2, &v3).next();
    if let Some(key) = conflict {
        notices.push(format!(
            "the v3 store is not restored: {:?} exists in both stores; restore {path} separately \
             into another directory",
            String::from_utf8_lossy(key),
        ));
        return Ok(v2);
    }
    let (v2_keys, v3_keys) = (v2.keys.len(), v3.keys.len());
    notices.push(format!("{v2_keys} keys are from the v2 store, {v3_keys} from the v3 store"));
    if !v2.auth.users().is_empty() && !v3.auth.users().is_empty() {
        notices.push(
            "users and roles are taken from the v2 API; those of the v3 API are not restored"
                .to_owned(),
        );
    }
    Ok(merge(v2, v3))
}

/// Combines the stores of a member that is adopted. Unlike a restore, this never leaves data out.
pub(super) fn adopt_both(
    v2: State,
    v3: State,
    notices: &mut Vec<String>,
) -> Result<State, EtcdDirError> {
    /// The number of conflicting keys that an error names.
    const NAMED_MAX: usize = 20;
    let has_keys = |state: &State| !state.keys.is_empty() || !state.dirs.is_empty();
    let has_auth = |state: &State| !state.auth.users().is_empty() || !state.auth.roles().is_empty();
    if has_auth(&v2) && has_auth(&v3) {
        return Err(EtcdDirError::AuthConflict(
            "both have users or roles; delete those of one API in etcd first",
        ));
    }
    if (v2.auth.enabled() && has_keys(&v3)) || (v3.auth.enabled() && has_keys(&v2)) {
        return Err(EtcdDirError::AuthConflict(
            "only one requires it, and the other's clients would be locked out; disable it or \
             delete the other's keys in etcd first",
        ));
    }
    let count = if has_keys(&v2) { conflicts(&v2, &v3).count() } else { 0 };
    if count > 0 {
        let first = conflicts(&v2, &v3).take(NAMED_MAX);
        let first: Vec<_> =
            first.map(|key| format!("{:?}", String::from_utf8_lossy(key))).collect();
        return Err(EtcdDirError::KeyConflict { count, first: first.join(", ") });
    }
    let auth = if has_auth(&v2) { v2.auth.clone() } else { v3.auth.clone() };
    if !has_keys(&v2) {
        return Ok(State { auth, ..v3 });
    }
    if !has_keys(&v3) && v3.leases.is_empty() && v3.revision == Revision(1) {
        return Ok(State { auth, alarms: v3.alarms, ..v2 });
    }
    let state = State { auth, ..merge(v2, v3) };
    notices.push(format!(
        "both the v2 and the v3 store are in use, and their histories cannot be combined; the \
         revision is now {}, and watches from earlier revisions must read their keys again",
        state.revision
    ));
    Ok(state)
}

/// Returns the v3 keys that would replace or hide a v2 key or directory, or be hidden by one.
fn conflicts<'a>(v2: &'a State, v3: &'a State) -> impl Iterator<Item = &'a [u8]> {
    let is_taken = |key: &[u8]| {
        let mut parents = (1..key.len()).filter(|&at| key[at] == b'/').map(|at| &key[..at]);
        v2.key(key).is_some() || v2.dirs.contains(key) || parents.any(|path| v2.key(path).is_some())
    };
    v3.keys.iter().map(KeyRecord::key).filter(move |key| is_taken(key))
}

/// Adds the keys, directories and leases of `v2` to `v3`. The result has the higher of the two
/// revisions, and no history, because the revisions of the two stores are unrelated.
fn merge(v2: State, v3: State) -> State {
    let revision = v2.revision.max(v3.revision);
    let auth = if v2.auth.users().is_empty() { v3.auth.clone() } else { v2.auth.clone() };
    let mut state = State {
        revision,
        compacted: revision,
        compacted_record: None,
        history: Tree::new(),
        history_bytes: 0,
        dirs: v2.dirs,
        auth,
        ..v3
    };
    for lease in &v2.leases {
        state.leases.insert(lease.clone());
    }
    for record in &v2.keys {
        let (key, value) = (record.key(), record.value());
        state.put_key(KeyRecord::with_sub(key, value, (**record).clone(), V2_KEY_SUB));
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::test_store::TestStore;

    #[test]
    fn stores_are_merged_unless_a_key_conflicts() {
        for (key, is_taken) in [
            ("/v3", false),
            ("v2/file", false),
            ("/v2-other", false),
            ("/v2/file", true),
            ("/v2", true),        // a directory
            ("/v2/file/x", true), // below a file
        ] {
            let (mut v2, mut v3) = (TestStore::new(), TestStore::new());
            v2.v2_set("/v2/file", 100);
            v3.grant(7).unwrap();
            v3.put_on(key, 7).unwrap();
            v3.put("last", "3");
            assert_eq!(conflicts(&v2.state, &v3.state).next().is_some(), is_taken, "{key}");
            if is_taken {
                continue;
            }
            let mut both = TestStore { state: merge(v2.state, v3.state) };
            assert_eq!((both.state.revision.0, both.state.compacted.0), (3, 3));
            assert_eq!((both.state.key_count(), both.state.leases().count()), (3, 2));
            assert_eq!(both.attached(7), [key]);
            assert_eq!(both.put("last", "4").0, 4);
        }
    }
}
