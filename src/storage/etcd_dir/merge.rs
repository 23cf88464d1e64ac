//! Merges a member's v3 store with its v2 store. They are separate in etcd, but share one keyspace
//! in Callboard.

use std::{path::Path, sync::Arc};

use super::{auth::describe_directory_patterns, error::EtcdDirError};
use crate::{
    storage::{
        disk::Disk,
        etcd_db::{self, EtcdDbError},
        mvcc::{
            State,
            auth::{GUEST, patterns},
            record::{DirRecord, KeyRecord, RevisionRecord},
            watch::ancestors,
        },
        tree::Tree,
    },
    types::{Index, Revision, UnixNanos},
};

/// The sub-revision assigned to v2 keys. A v3 key with the same revision always sorts first,
/// because no transaction has this many changes.
const V2_KEY_SUB: u32 = 1 << 30;

/// Merges the v3 store in `database` into the state of the v2 store. `v3_entries` are the indexes
/// of the log entries that modify the v3 store. Keys and users that cannot be merged are described
/// in `omissions`.
pub(super) fn add_v3_store(
    disk: &dyn Disk,
    database: &Path,
    v2: State,
    v3_entries: &[Index],
    time: UnixNanos,
    notices: &mut Vec<String>,
    omissions: &mut Vec<String>,
) -> Result<State, EtcdDirError> {
    let is_v2_empty = v2.keys.is_empty() && v2.auth.users().is_empty();
    let loaded = if disk.exists(database)? {
        // In a backup without the v3 store, the database has no `key` bucket.
        match etcd_db::load(disk, database, time) {
            Err(EtcdDbError::NoBucket(_)) => None,
            loaded => Some(loaded.and_then(|loaded| {
                Ok((loaded.state, loaded.notices, etcd_db::consistent_index(disk, database)?))
            })),
        }
    } else {
        None
    };
    let path = database.display();
    let (v3, v3_notices, applied) = match loaded {
        Some(Ok(loaded)) => loaded,
        None if v3_entries.is_empty() => return Ok(v2),
        None => (State::new(Vec::new()), Vec::new(), Index(0)),
        Some(Err(error)) if is_v2_empty => {
            return Err(EtcdDirError::V3Store { path: database.to_owned(), error });
        }
        Some(Err(error)) => {
            omissions.push(format!("the v3 store is not restored: {path}: {error}"));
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
        omissions.push(format!(
            "the v3 store is not restored: {path} lacks {missing} changes that exist only in the \
             log; shut down etcd gracefully before copying its directory"
        ));
        return Ok(v2);
    }
    // The users of the v2 API take precedence, and must not give access to protected v3 keys.
    let has_v2_users = !v2.auth.users().is_empty();
    if v2.keys.is_empty() && (!has_v2_users || v3.auth.enabled()) {
        notices.extend(v3_notices);
        if has_v2_users {
            omissions.push("the users and roles of the v2 API are not restored".to_owned());
        }
        if v2.dirs.is_empty() {
            notices.push("the v2 store is empty; only the v3 store is restored".to_owned());
        }
        return Ok(add_empty_directories(&v2, v3, notices));
    }
    let obstacle = match conflicts(&v2, &v3).next() {
        Some(key) => Some(format!("{:?} exists in both stores", String::from_utf8_lossy(key))),
        None if has_v2_users && v3.auth.enabled() => {
            Some("it requires authentication, and the v2 API has other users".to_owned())
        }
        None => None,
    };
    if let Some(obstacle) = obstacle {
        omissions.push(format!(
            "the v3 store is not restored: {obstacle}; restore {path} separately into another \
             directory"
        ));
        return Ok(v2);
    }
    let (v2_keys, v3_keys) = (v2.keys.len(), v3.keys.len());
    notices.push(format!("{v2_keys} keys are from the v2 store, {v3_keys} from the v3 store"));
    if !has_v2_users {
        notices.extend(v3_notices);
    } else if !v3.auth.users().is_empty() {
        omissions.push(
            "users and roles are taken from the v2 API; those of the v3 API are not restored"
                .to_owned(),
        );
    }
    Ok(merge(v2, v3))
}

/// Describes what the v2 API allows clients without credentials while authentication is enabled.
pub(super) fn describe_guest(state: &State) -> Option<String> {
    let role = state.auth.roles().get(GUEST)?;
    let [read, write] = patterns(role);
    let when = if state.auth.enabled() {
        "as in etcd with enable-v2"
    } else {
        "the users and roles of the v2 store are kept; even after `auth enable`"
    };
    (!role.permissions.is_empty()).then(|| {
        format!(
            "{when}, v2 clients without credentials may read {read:?} and write {write:?}, which \
             will include keys that are written through the v3 API"
        )
    })
}

/// Returns whether the v2 store has keys, or directories whose indexes are all there is to keep.
pub(super) fn is_v2_in_use(v2: &State, v3: &State) -> bool {
    !v2.keys.is_empty() || (!v2.dirs.is_empty() && v3.revision == Revision(1) && !v3.auth.enabled())
}

/// Combines the stores of a member that is adopted. Unlike a restore, this never leaves keys or
/// users out.
pub(super) fn adopt_both(
    v2: State,
    v3: State,
    notices: &mut Vec<String>,
) -> Result<State, EtcdDirError> {
    let has_auth = |state: &State| !state.auth.users().is_empty() || !state.auth.roles().is_empty();
    if has_auth(&v2) && has_auth(&v3) {
        return Err(EtcdDirError::UserConflict);
    }
    for (protected, open, api) in [(&v2, &v3, "v3"), (&v3, &v2, "v2")] {
        if protected.auth.enabled() && !open.keys.is_empty() {
            let first = quote_first(open.keys.iter().map(KeyRecord::key));
            return Err(EtcdDirError::AuthConflict { api, first });
        }
    }
    let auth = if has_auth(&v2) {
        notices.extend(describe_directory_patterns(&v2));
        Arc::clone(&v2.auth)
    } else {
        Arc::new(v3.auth.converted_from_v3(notices))
    };
    if !is_v2_in_use(&v2, &v3) {
        return Ok(add_empty_directories(&v2, State { auth, ..v3 }, notices));
    }
    let count = conflicts(&v2, &v3).count();
    if count > 0 {
        return Err(EtcdDirError::KeyConflict { count, first: quote_first(conflicts(&v2, &v3)) });
    }
    if !v2.keys.is_empty() {
        notices.push(format!(
            "the v2 store has {} keys, which are served through all APIs, even if etcd ran without \
             enable-v2: {}",
            v2.keys.len(),
            quote_first(v2.keys.iter().map(KeyRecord::key))
        ));
    }
    if v3.keys.is_empty() && v3.leases.is_empty() && v3.revision == Revision(1) {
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

/// Lists the first few keys for a message.
fn quote_first<'a>(keys: impl Iterator<Item = &'a [u8]>) -> String {
    const NAMED_MAX: usize = 20;
    let quoted = keys.take(NAMED_MAX).map(|key| format!("{:?}", String::from_utf8_lossy(key)));
    quoted.collect::<Vec<_>>().join(", ")
}

/// Adds the directories of a v2 store without keys to `v3`, which keeps its revision and history.
/// Omits those that a v3 key is in the way of, or would expire with.
fn add_empty_directories(v2: &State, mut v3: State, notices: &mut Vec<String>) -> State {
    let is_free = |dir: &&Arc<DirRecord>| {
        let expiring = v2.lease(dir.lease).map(|lease| v3.keys_deleted_with(lease));
        ancestors(&dir.path).chain([&dir.path[..]]).all(|path| v3.key(path).is_none())
            && expiring.is_none_or(|keys| keys.is_empty())
    };
    let (kept, omitted): (Vec<_>, Vec<_>) = v2.dirs.iter().partition(is_free);
    for (dirs, fate) in [
        (&kept, "are kept, but the v2 index now follows the v3 revision"),
        (&omitted, "are omitted, because v3 keys have their paths"),
    ] {
        if !dirs.is_empty() {
            let first = quote_first(dirs.iter().map(|dir| &dir.path[..]));
            notices
                .push(format!("the v2 store has no keys; these empty directories {fate}: {first}"));
        }
    }
    for dir in kept {
        if let Some(lease) = v2.lease(dir.lease) {
            v3.leases.insert(Arc::clone(lease));
        }
        let create_revision = dir.create_revision.min(v3.revision);
        let mod_revision = create_revision;
        v3.put_dir(Arc::new(DirRecord { create_revision, mod_revision, ..(**dir).clone() }));
    }
    v3
}

/// Returns the v3 keys that would replace or hide a v2 key or directory, be hidden by one, or
/// expire with one.
fn conflicts<'a>(v2: &'a State, v3: &'a State) -> impl Iterator<Item = &'a [u8]> {
    let is_taken = |key: &[u8]| {
        let has_ttl = |path| v2.dirs.get(path).is_some_and(|dir| dir.lease.0 != 0);
        v2.dirs.contains(key)
            || v2.key(key).is_some()
            || ancestors(key).any(|path| v2.key(path).is_some() || has_ttl(path))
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
        compacted_record: Some(Arc::new(RevisionRecord::placeholder(revision))),
        history: Tree::new(),
        history_bytes: 0,
        history_footprint: <_>::default(),
        auth,
        ..v3
    };
    for dir in &v2.dirs {
        state.put_dir(Arc::clone(dir));
    }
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
    fn empty_v2_directories_cost_no_history() {
        let (mut v2, mut v3) = (State::new(Vec::new()), TestStore::new());
        for path in ["/old", "/taken", "/taken/below"] {
            let (create_revision, mod_revision) = (Revision(50), Revision(50));
            let (path, lease, expires) = (path.into(), <_>::default(), UnixNanos(0));
            v2.dirs.insert(Arc::new(DirRecord {
                path,
                create_revision,
                mod_revision,
                lease,
                expires,
            }));
        }
        v3.put("/taken", "1");
        v3.put("/taken", "2");
        let mut notices = Vec::new();
        let mut both = TestStore { state: adopt_both(v2, v3.state, &mut notices).unwrap() };
        assert_eq!(both.read("/taken", 2), "/taken=1");
        let dirs = both.state.dirs.iter().map(|dir| (&dir.path[..], dir.create_revision.0));
        assert_eq!(dirs.collect::<Vec<_>>(), [(&b"/old"[..], 3)]);
        assert!(notices[1].ends_with(r#"their paths: "/taken", "/taken/below""#), "{notices:?}");
        assert_eq!(both.put("/next", "3").0, 4);
    }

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
            assert_eq!(both.state.oldest_watchable().0, 4, "revision 3 may have had deletions");
            assert_eq!(both.put("last", "4").0, 4);
        }
    }
}
