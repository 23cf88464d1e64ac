//! The keyspace as a table of revisions, like etcd's `key` bucket: one row for each key version or
//! deletion that survived compaction, ordered by revision and sub-revision. Members compare a hash
//! of this table to detect inconsistencies.

use super::{V3Error, historical_range};
use crate::{
    command::KeyRange,
    storage::{
        mvcc::{State, record::KeyRecord},
        tree::preloaded,
    },
    types::Revision,
};

/// A row of the table: one change of a key.
#[derive(Debug)]
pub struct RevisionRow<'a> {
    /// The revision of the change.
    pub revision: Revision,
    /// The sub-revision: the position among the revision's changes.
    pub sub: u32,
    /// The changed key.
    pub key: &'a [u8],
    /// The version that was written; `None` if the key was deleted.
    pub written: Option<&'a KeyRecord>,
}

/// Calls `visit` with every row up to `revision`, in order; 0 means the current revision. Returns
/// the revision that was used.
///
/// Of the compacted rows, etcd's hash includes only those that are still current at `revision`. If
/// no key exists at `revision`, it includes those that were current at the compacted revision.
pub fn revisions(
    state: &State,
    revision: i64,
    mut visit: impl FnMut(RevisionRow<'_>),
) -> Result<i64, V3Error> {
    if revision < 0 {
        return Ok(revision); // etcd returns an empty result instead of an error
    }
    let at = historical_range::revision_of(state, revision)?;
    preloaded(&compacted_rows(state, at)).map(RevisionRow::of).for_each(&mut visit);
    later_rows(state).take_while(|row| row.revision <= at).for_each(visit);
    Ok(at.0 as i64)
}

impl<'a> RevisionRow<'a> {
    /// Returns the row of a version that survived compaction.
    pub fn of(record: &'a KeyRecord) -> RevisionRow<'a> {
        let (revision, sub) = (record.mod_revision, record.sub());
        RevisionRow { revision, sub, key: record.key(), written: Some(record) }
    }
}

/// Returns the versions that were current at the compacted revision, which compaction keeps.
pub fn compacted(state: &State) -> Vec<&KeyRecord> {
    compacted_rows(state, state.compacted)
}

/// Returns the rows of the keys that the compacted revision has deleted, if they are known.
pub fn compacted_deletions(state: &State) -> impl Iterator<Item = RevisionRow<'_>> {
    let changes = state.compacted_record().into_iter().flat_map(|it| it.changes.iter().enumerate());
    changes.filter(|(_, change)| change.after.is_none()).map(|(sub, change)| RevisionRow {
        revision: state.compacted,
        sub: sub as u32,
        key: change.key(),
        written: None,
    })
}

/// Returns the rows of all revisions after the compacted one, in order. Every revision has a row,
/// because etcd's tools count revisions by their rows. A revision that changed only v2 directories
/// is represented by a deletion of the empty key, which never exists.
pub fn later_rows(state: &State) -> impl Iterator<Item = RevisionRow<'_>> {
    state.history_from(Revision(0)).flat_map(|made| {
        let revision = made.revision;
        let changes = made.changes.iter().enumerate().map(move |(sub, change)| {
            let written = change.after.as_ref();
            RevisionRow { revision, sub: sub as u32, key: change.key(), written }
        });
        let nothing = made.changes.is_empty();
        changes.chain(nothing.then_some(RevisionRow { revision, sub: 0, key: b"", written: None }))
    })
}

/// Returns the compacted versions that were still current at `at`. If no key existed at `at`,
/// returns all compacted versions.
fn compacted_rows(state: &State, at: Revision) -> Vec<&KeyRecord> {
    if state.compacted.0 == 0 {
        return Vec::new();
    }
    let all = KeyRange { key: "".into(), range_end: "\0".into() };
    let at = if historical_range::count_at(state, &all, at) == 0 { state.compacted } else { at };
    let changes = historical_range::changes_after(state, &all, at);
    let versions = state.keys.iter().chain(changes.filter_map(|change| change.before.as_ref()));
    // With the position next to each record, the sort reads no records.
    let mut rows = Vec::with_capacity(state.key_count());
    let compacted = versions.filter(|record| record.mod_revision <= state.compacted);
    rows.extend(compacted.map(|record| (record.mod_revision, record.sub(), record)));
    rows.sort_unstable_by(|a, b| {
        (a.0, a.1).cmp(&(b.0, b.1)).then_with(|| a.2.key().cmp(b.2.key()))
    });
    let mut records: Vec<_> = rows.into_iter().map(|(.., record)| record).collect();
    records.shrink_to_fit(); // it has taken over the larger allocation
    records
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;
    use crate::{
        command::{V3Command, V3DeleteRange, V3Op, V3Put, V3RequestOp, V3Txn},
        storage::{mvcc::codec, v3::apply},
        types::{Term, UnixNanos},
    };

    fn put(key: &str) -> V3Put {
        V3Put { key: key.to_owned().into(), value: "v".into(), ..V3Put::default() }
    }

    fn rows(state: &State, revision: i64) -> String {
        let mut rows = String::new();
        let at = revisions(state, revision, |row| {
            let key = row.key.escape_ascii();
            let deleted = if row.written.is_none() { "-" } else { "" };
            _ = write!(rows, "{}.{}{deleted}{key} ", row.revision, row.sub);
        });
        at.map_or_else(|error| error.to_string(), |at| format!("{rows}@{at}"))
    }

    #[test]
    fn compaction_keeps_current_versions() {
        let mut state = State::new(Vec::new());
        let run = |op: V3Op, state: &mut State| {
            let command = V3Command { caller: None, op };
            apply(state, Term(1), UnixNanos(1), &command).applied.result.unwrap();
        };
        let puts = |keys: &[&str]| {
            let success = keys.iter().map(|key| V3RequestOp::Put(put(key))).collect();
            V3Op::Txn(V3Txn { success, ..V3Txn::default() })
        };
        let delete = |key: &str, end: &str| {
            let keys = KeyRange { key: key.to_owned().into(), range_end: end.to_owned().into() };
            V3Op::DeleteRange(V3DeleteRange { keys, prev_kv: false })
        };
        run(puts(&["c", "a", "b"]), &mut state);
        run(V3Op::Put(put("a")), &mut state);
        run(delete("b", ""), &mut state);
        assert_eq!(rows(&state, 0), "2.0c 2.1a 2.2b 3.0a 4.0-b @4");
        assert_eq!(rows(&state, 2), "2.0c 2.1a 2.2b @2");
        assert_eq!(rows(&state, -1), "@-1");
        run(V3Op::Compact { revision: 2 }, &mut state);
        assert_eq!(rows(&state, 0), "2.0c 3.0a 4.0-b @4");
        assert_eq!(rows(&state, 2), "2.0c 2.1a 2.2b @2", "the position is kept without the record");
        assert_eq!(rows(&state, 1), "required revision has been compacted");
        assert_eq!(rows(&state, 5), "required revision is a future revision");
        state.free_compacted(100);
        let mut loader = codec::Loader::default();
        codec::encode(&state, |record| loader.push(record)).unwrap();
        let loaded = loader.finish().unwrap();
        assert_eq!(rows(&loaded, 2), "2.0c 2.1a 2.2b @2", "a snapshot keeps the position too");
        run(delete("a", "z"), &mut state);
        assert_eq!(rows(&state, 0), "2.0c 2.1a 2.2b 3.0a 4.0-b 5.0-a 5.1-c @5");
    }
}
