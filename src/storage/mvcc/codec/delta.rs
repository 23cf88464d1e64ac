//! Encodes what an earlier state lacks: the later revisions, followed by everything that is not a
//! key. Members that adopt etcd's data exchange this instead of a snapshot.
//!
//! The receiver's keys are not replaced, so its result shows whether they agreed with the sender's.
//! Changes to v2 directories are left out of the history; the digests then differ.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{CodecError, Head, InlineKey, head_of, state_of};
use crate::{
    storage::{
        mvcc::{
            State,
            record::{Action, Change, DirRecord, KeyRecord, LeaseRecord, RevisionRecord},
        },
        tree::Tree,
    },
    types::{Revision, UnixNanos},
};

/// A page ends with the revision that takes it beyond this size.
const PAGE_BYTES: usize = 1 << 20;
/// An upper bound on the encoded size of a change or a revision, apart from keys and values.
const OVERHEAD_BYTES: usize = 64;

#[derive(Serialize, Deserialize)]
struct Page<'a> {
    #[serde(borrow)]
    revisions: Vec<DeltaRevision<'a>>,
    /// Only the last page has this, and no revisions.
    rest: Option<(Head, Vec<LeaseRecord>, Vec<DirRecord>)>,
}

#[derive(Serialize, Deserialize)]
struct DeltaRevision<'a> {
    revision: Revision,
    time: UnixNanos,
    action: u8,
    refresh: bool,
    #[serde(borrow)]
    changes: Vec<DeltaChange<'a>>,
}

#[derive(Serialize, Deserialize)]
enum DeltaChange<'a> {
    Put(#[serde(borrow)] InlineKey<'a>),
    Delete(#[serde(with = "serde_bytes")] &'a [u8]),
}

/// Returns the next page for a state at the revision `after`, or `None` if the history of `state`
/// does not continue from there.
pub fn encode_delta(state: &State, after: Revision) -> Option<Vec<u8>> {
    if !(state.compacted..=state.revision).contains(&after) {
        return None;
    }
    let (mut revisions, mut bytes) = (Vec::new(), 0);
    for record in state.history_from(after.next()) {
        let changes = record.changes.iter().map(|change| {
            bytes +=
                OVERHEAD_BYTES + change.after.as_ref().map_or(change.key().len(), KeyRecord::len);
            match &change.after {
                Some(after) => DeltaChange::Put(InlineKey::from_record(after)),
                None => DeltaChange::Delete(change.key()),
            }
        });
        let (changes, action) = (changes.collect(), record.action as u8);
        let RevisionRecord { revision, time, refresh, .. } = **record;
        revisions.push(DeltaRevision { revision, time, action, refresh, changes });
        bytes += OVERHEAD_BYTES;
        if bytes > PAGE_BYTES {
            break;
        }
    }
    let rest = revisions.is_empty().then(|| {
        let leases = state.leases.iter().map(|lease| LeaseRecord::clone(lease)).collect();
        (head_of(state), leases, state.dirs.iter().map(|dir| DirRecord::clone(dir)).collect())
    });
    Some(rmp_serde::to_vec(&Page { revisions, rest }).expect("plain data into memory"))
}

/// Applies a page, which is untrusted. Returns whether it was the last one. After an error, `state`
/// must be discarded.
pub fn apply_delta(state: &mut State, page: &[u8]) -> Result<bool, CodecError> {
    let invalid = |what| CodecError::Misplaced { number: 0, what };
    let Page { revisions, rest } = rmp_serde::from_slice(page)
        .map_err(|source| CodecError::Malformed { number: 0, source })?;
    if revisions.is_empty() == rest.is_none() {
        return Err(invalid("must have either revisions or the rest of the state"));
    }
    for DeltaRevision { revision, time, action, refresh, changes: wire } in revisions {
        let action = Action::from_number(action).ok_or_else(|| invalid("has an unknown action"))?;
        if revision != state.revision.next() {
            return Err(invalid("is not the next revision"));
        }
        let mut changes = SmallVec::with_capacity(wire.len());
        for change in wire {
            match change {
                DeltaChange::Put(put) if put.modified != revision => {
                    return Err(invalid("has a version of another revision"));
                }
                DeltaChange::Put(put) => {
                    let (before, after) = (state.key(put.key).cloned(), put.to_record());
                    state.put_key(after.clone());
                    changes.push(Change { before, after: Some(after) });
                }
                DeltaChange::Delete(key) => {
                    let Some(before) = state.key(key).cloned() else { continue };
                    state.remove_key(key);
                    changes.push(Change { before: Some(before), after: None });
                }
            }
        }
        let record =
            RevisionRecord { refresh, ..RevisionRecord::new(revision, time, action, changes) };
        state.commit(Arc::new(record));
    }
    let Some((head, leases, dirs)) = rest else { return Ok(false) };
    if head.revision != state.revision {
        return Err(invalid("ends at another revision"));
    }
    _ = state.compact(head.compacted); // fails if there was no further compaction
    state.free_compacted(usize::MAX);
    let State { applied_index, applied_term, membership, alarms, auth, .. } = state_of(&head);
    (state.applied_index, state.applied_term) = (applied_index, applied_term);
    (state.membership, state.alarms, state.auth) = (membership, alarms, auth);
    state.cluster_version = head.cluster_version.unwrap_or_default();
    state.leases = Tree::new();
    for dir in &state.dirs.clone() {
        state.remove_dir(&dir.path);
    }
    for lease in leases {
        state.leases.insert(Arc::new(lease));
    }
    for dir in dirs {
        state.put_dir(Arc::new(dir));
    }
    state.attach_keys();
    Ok(true)
}

/// Returns a CRC-32C over the users' roles and the roles' permissions. It omits the passwords, which
/// each member of etcd 3.4 salts by itself, and the record of v3 grants, which etcd's files lack.
pub fn accounts_hash(state: &State) -> u32 {
    let users: Vec<_> = state.auth.users().iter().map(|(name, user)| (name, &user.roles)).collect();
    let roles = state.auth.roles().iter().map(|(name, role)| (name, [&role.permissions]));
    let roles: BTreeMap<_, _> = roles.collect();
    crc32c::crc32c(&rmp_serde::to_vec(&(users, roles)).expect("plain data into memory"))
}

/// Returns a CRC-32C over the current keys and values, the IDs of v3 leases and the access rules. With
/// `has_metadata`, it also covers the keys' revisions, versions and leases, and the current revision.
pub fn keys_hash(state: &State, has_metadata: bool) -> u32 {
    let mut crc = if has_metadata { crc32c::crc32c(&state.revision.0.to_le_bytes()) } else { 0 };
    crc = crc32c::crc32c_append(crc, &accounts_hash(state).to_le_bytes());
    crc = crc32c::crc32c_append(crc, &[state.auth.enabled().into()]);
    for lease in state.leases.iter().filter(|lease| lease.is_v3()) {
        crc = crc32c::crc32c_append(crc, &lease.id.0.to_le_bytes());
    }
    for key in &state.keys {
        let (created, modified) = (key.create_revision.0, key.mod_revision.0);
        let (key_len, len) = (key.key().len() as u64, key.len() as u64);
        let numbers = [key_len, len, created, modified, key.version, key.lease.0 as u64];
        let numbers = numbers.map(u64::to_le_bytes);
        let numbers = numbers[..if has_metadata { 6 } else { 2 }].as_flattened();
        crc = [numbers, key.key(), key.value()].into_iter().fold(crc, crc32c::crc32c_append);
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::{super::digest, *};
    use crate::storage::test_store::TestStore;

    /// Returns the result and the number of pages.
    fn catch_up(mut state: State, source: &State) -> Option<(State, usize)> {
        for pages in 1.. {
            let page = encode_delta(source, state.revision)?;
            if apply_delta(&mut state, &page).unwrap() {
                return Some((state, pages));
            }
        }
        None
    }

    /// Returns the state after each of a series of changes.
    fn states(value: &str) -> Vec<State> {
        let changes: [&dyn Fn(&mut TestStore); 8] = [
            &|store| _ = store.put("a", value),
            &|store| _ = store.grant(7),
            &|store| _ = store.put_on("b", 7),
            &|store| _ = store.put("c", value),
            &|store| _ = store.compact(3),
            &|store| _ = store.revoke(7),
            &|store| _ = store.grant(8),
            &|store| _ = store.put_on("c", 8),
        ];
        let mut store = TestStore::new();
        let apply = |change: &dyn Fn(&mut TestStore)| {
            change(&mut store);
            store.state.clone()
        };
        changes.map(apply).into()
    }

    #[test]
    fn a_state_catches_up_unless_its_revision_is_compacted() {
        let states = states("1");
        let source = states.last().unwrap();
        for state in &states {
            let Some((caught_up, _)) = catch_up(state.clone(), source) else {
                assert!(state.revision < source.compacted);
                continue;
            };
            assert_eq!(digest(&caught_up), digest(source));
            assert_eq!(TestStore { state: caught_up }.attached(8), ["c"]);
        }
        assert!(encode_delta(&states[0], source.revision).is_none());
    }

    #[test]
    fn a_key_that_differs_is_not_repaired() {
        let source = states("1").pop().unwrap();
        let (caught_up, _) = catch_up(states("2").swap_remove(3), &source).unwrap();
        assert_ne!(keys_hash(&caught_up, true), keys_hash(&source, true));
    }

    #[test]
    fn many_changes_take_several_pages() {
        let mut store = TestStore::new();
        for _ in 0..5 {
            store.put("large", &"x".repeat(PAGE_BYTES / 2));
        }
        let (caught_up, pages) = catch_up(TestStore::new().state, &store.state).unwrap();
        assert_eq!((digest(&caught_up), pages), (digest(&store.state), 4));
    }

    #[test]
    fn corrupt_pages_cause_no_panic() {
        let states = states("1");
        for base in [&states[2], &states[7]] {
            let page = encode_delta(&states[7], base.revision).unwrap();
            for at in 0..page.len() {
                assert!(apply_delta(&mut base.clone(), &page[..at]).is_err());
                for bit in 0..8 {
                    let (mut state, mut corrupt) = (base.clone(), page.clone());
                    corrupt[at] ^= 1 << bit;
                    if apply_delta(&mut state, &corrupt).is_ok() {
                        digest(&state);
                    }
                }
            }
        }
    }
}
