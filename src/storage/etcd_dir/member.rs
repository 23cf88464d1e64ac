//! Reads everything that a stopped etcd member would serve after a restart, for an adoption in
//! place: the database, the v2 store, and the log entries that they lack.
//!
//! All entries are applied, including those after the commit index. If this member has the most
//! up-to-date log of a quorum, Raft would commit them too.

use std::{
    collections::BTreeSet,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    error::EtcdDirError,
    load::{self, Change},
    log::{self, Log},
    members::Members,
    merge,
    messages::{AnyRequest, Entry},
    replay::Replay,
    snapshot::{self, Snapshot},
    store_json::INDEX_MAX,
    v3_replay::V3Replay,
};
use crate::{
    command::{AlarmKind, PasswordHash},
    storage::{
        disk::Disk,
        etcd_db::MemberDatabase,
        mvcc::{Member, State},
    },
    types::{ClusterId, Index, MemberId, Term, UnixNanos, Version},
};

/// The first release that has no v2 store, and keeps the members in its database.
const WITHOUT_V2_STORE: Version = Version(3, 6, 0);

/// The directories that hold an etcd member's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdPaths {
    /// Has `db` and the snapshots.
    pub snap: PathBuf,
    /// Has the log.
    pub wal: PathBuf,
}

/// What is needed to apply entries as etcd does with the same configuration.
pub struct ReadOptions<'a> {
    /// The current time, from which the TTLs of v2 keys are counted.
    pub time: UnixNanos,
    /// The minimum lease TTL in seconds.
    pub ttl_min: u64,
    /// `max-learners`.
    pub learners_max: u64,
    /// Hashes a password that etcd 3.4 has logged in clear text.
    pub hash_password: &'a dyn Fn(&[u8]) -> PasswordHash,
    /// Reading stops once the state is larger than this.
    pub state_bytes_max: u64,
}

/// What the members compare to choose the log from which the cluster continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdLog {
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// The ID of the member.
    pub member: MemberId,
    /// The term and index of the last entry. A greater value is more up to date.
    pub end: (Term, Index),
    /// The last entry that is known to be committed.
    pub committed: Index,
    /// The voters as of `committed`, and after each later membership change.
    pub voter_sets: Vec<BTreeSet<MemberId>>,
    /// The members after the last entry.
    pub members: Vec<Member>,
}

/// The data of an etcd member.
#[derive(Debug)]
pub struct EtcdMember {
    /// The state after the last entry, with that entry's index.
    pub state: State,
    /// The member's log.
    pub log: EtcdLog,
    /// The lowest release among the members, or 0.0.0 if it is unknown.
    pub cluster_version: Version,
    /// The number of entries that the database lacked.
    pub replayed: usize,
    /// The size of the database, which is what etcd compares with its quota.
    pub database_bytes: u64,
    /// Whether the v2 store is in use, so that the state's history is not that of the v3 store.
    pub has_v2_data: bool,
    /// Notices for the operator, one sentence each.
    pub notices: Vec<String>,
}

/// Reads a member without modifying it. `on_progress` receives the bytes of the database that are
/// read, and its size.
pub fn read_member(
    disk: &dyn Disk,
    paths: &EtcdPaths,
    options: &ReadOptions<'_>,
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<EtcdMember, EtcdDirError> {
    let Sources { database, path, snapshot, log } = find_sources(disk, paths)?;
    let in_database = |error| EtcdDirError::Database { path: path.clone(), error };
    let (applied, cluster_version) = (database.consistent_index, database.cluster_version);
    let (Some(member), Some(cluster)) = (log.member, log.cluster) else {
        return Err(EtcdDirError::NoIdentity(paths.wal.clone()));
    };
    let end = log.end();
    let (index, term) = (end.1.max(applied), end.0.max(log.term).max(Term(1)));
    if index.0.max(term.0) > INDEX_MAX {
        return Err(EtcdDirError::Gap { expected: end.1.next() });
    }
    let committed = log.commit.min(end.1).max(applied);

    let mut v2 = Replay::new(snapshot.tree, options.time)?;
    v2.members.learners = snapshot.learners;
    if cluster_version >= WITHOUT_V2_STORE {
        v2.members = Members::new(&database.membership().map_err(in_database)?);
    }
    v2.members.learners_max = Some(options.learners_max);
    let mut voter_sets = vec![v2.members.voters()];
    let mut v3_entries = Vec::new();
    load::replay_log(&mut v2, &log, options.time, |entry, change, v2| match change {
        Change::Request(request) if request.v2.is_none() && entry.index > applied.0 => {
            v3_entries.push(entry.clone());
        }
        Change::Request(_) => {}
        Change::Member(_) => {
            if entry.index <= committed.0 {
                voter_sets.clear();
            }
            voter_sets.push(v2.members.voters());
        }
    })?;
    let membership = v2.members.membership();
    if membership.removed().contains(&member) {
        return Err(EtcdDirError::Removed(member));
    }

    let too_large = EtcdDirError::TooLarge(options.state_bytes_max);
    let fits = |state: &State| state.memory_bytes() <= options.state_bytes_max;
    let loaded = database.load(options.ttl_min, &mut |state, bytes| {
        on_progress(bytes, database.size());
        if fits(state) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    let Some(state) = loaded.map_err(in_database)? else { return Err(too_large) };
    let ReadOptions { ttl_min, hash_password, .. } = *options;
    let mut v3 = V3Replay { state, cluster_version, ttl_min, hash_password };
    let replayed = v3_entries.len();
    drop(log);
    for Entry { index, data, .. } in v3_entries {
        v3.apply(&data).map_err(|reason| EtcdDirError::Entry { index: Index(index), reason })?;
    }

    let (v2, mut notices) = (v2.finish()?, Vec::new());
    let has_v2_data = merge::is_v2_in_use(&v2, &v3.state);
    let mut state = merge::adopt_both(v2, v3.state, &mut notices)?;
    notices.extend(merge::describe_guest(&state));
    if !fits(&state) {
        return Err(too_large);
    }
    let members = membership.members().to_vec();
    let removed = membership.removed();
    Arc::make_mut(&mut state.alarms).retain(|(member, _)| !removed.contains(member));
    if members.len() > 1 && state.alarms.iter().any(|(_, kind)| *kind == AlarmKind::Corrupt) {
        return Err(EtcdDirError::CorruptAlarm);
    }
    state.membership = Arc::new(membership);
    (state.applied_index, state.applied_term) = (index, term);
    let log = EtcdLog { cluster, member, end, committed, voter_sets, members };
    let database_bytes = database.size();
    Ok(EtcdMember { state, log, cluster_version, replayed, database_bytes, has_v2_data, notices })
}

/// The files from which etcd would start.
struct Sources {
    database: MemberDatabase,
    path: PathBuf,
    /// Empty if there is none, or if the release has no v2 store.
    snapshot: Snapshot,
    /// The entries after `snapshot` or, if the release has no v2 store, after `database`.
    log: Log,
}

/// Chooses the snapshot as etcd does: the newest that the log confirms as committed. If the member
/// stopped while it was installing the leader's snapshot, the received database replaces its own.
fn find_sources(disk: &dyn Disk, paths: &EtcdPaths) -> Result<Sources, EtcdDirError> {
    let open = |path: PathBuf| match MemberDatabase::open(disk, &path) {
        Ok(database) => Ok((database, path)),
        Err(error) => Err(EtcdDirError::Database { path, error }),
    };
    let own = open(paths.snap.join("db"))?;
    let received = |index: Index| paths.snap.join(format!("{:016x}.snap.db", index.0));
    let read_log = |after: Index, database: &MemberDatabase| {
        let applied = database.consistent_index.0;
        log::read(disk, &paths.wal, after, &|entry| entry.index > applied || affects_v2(entry))
    };
    let mut skipped = None;
    for (index, file) in snapshot::list_with_indexes(disk, &paths.snap)? {
        let is_ahead = index > own.0.consistent_index;
        let newer = (is_ahead && disk.exists(&received(index))?).then(|| open(received(index)));
        let newer = newer.transpose()?;
        let (database, _) = newer.as_ref().unwrap_or(&own);
        let has_v2_store = database.cluster_version < WITHOUT_V2_STORE;
        if !has_v2_store && !is_ahead {
            break;
        }
        let snapshot = match file.filter(|_| has_v2_store).map(|file| snapshot::read(disk, &file)) {
            Some(Ok(snapshot)) => snapshot,
            Some(Err(error @ EtcdDirError::Snapshot { .. })) => {
                skipped = skipped.or(Some(error));
                continue;
            }
            Some(Err(error)) => return Err(error),
            None if has_v2_store => continue,
            None => Snapshot::default(),
        };
        let log = read_log(index, database)?;
        if !log.has_snapshot || log.commit < index {
            continue;
        }
        if database.consistent_index < index {
            return Err(EtcdDirError::DatabaseBehind { path: own.1, snapshot: index });
        }
        let (database, path) = newer.unwrap_or(own);
        // The database of a later release may include entries after the snapshot.
        let log = if has_v2_store { log } else { read_log(database.consistent_index, &database)? };
        return Ok(Sources { database, path, snapshot, log });
    }
    let (database, path) = own;
    let has_v2_store = database.cluster_version < WITHOUT_V2_STORE;
    let log = read_log(if has_v2_store { Index(0) } else { database.consistent_index }, &database);
    let log = load::blame_corrupt_snapshot(log, skipped)?;
    Ok(Sources { database, path, snapshot: Snapshot::default(), log })
}

/// Returns whether an entry may change the v2 store or the members.
fn affects_v2(entry: &Entry) -> bool {
    entry.kind != 0
        || AnyRequest::from_entry(&entry.data).map_or(true, |request| {
            request.v2.is_some()
                || request.cluster_version.is_some()
                || request.member_attributes.is_some()
        })
}

impl EtcdPaths {
    /// Returns the paths for etcd's `data-dir` and `wal-dir`.
    pub fn new(root: &Path, wal_dir: Option<&Path>) -> EtcdPaths {
        let wal = wal_dir.map_or_else(|| root.join("member/wal"), Path::to_owned);
        EtcdPaths { snap: root.join("member/snap"), wal }
    }
}
