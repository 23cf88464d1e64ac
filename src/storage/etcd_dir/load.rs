//! Loads a data directory: the latest usable snapshot, the log after it, and the v3 store.

use std::path::Path;

use prost::Message as _;

use super::{
    BACKUP_INDEX_MARGIN, auth,
    error::{EntryError, EtcdDirError},
    log::{self, Log},
    merge,
    messages::{AnyRequest, ConfChange, Entry},
    replay::Replay,
    snapshot::{self, Snapshot},
};
use crate::{
    storage::{disk::Disk, etcd_db::ImportedDatabase, mvcc::State, state_file::meta_of},
    types::{ClusterId, Index, MemberId, UnixNanos},
};

/// Returns whether `path` is a directory.
pub fn is_directory(disk: &dyn Disk, path: &Path) -> bool {
    disk.list(path).is_ok()
}

/// Loads a member's keys, users and roles. `time` is the current time, which is assigned to changes
/// whose time is unknown. Fails if the two stores cannot be combined.
pub fn load(
    disk: &dyn Disk,
    dir: &Path,
    time: UnixNanos,
) -> Result<ImportedDatabase, EtcdDirError> {
    let (loaded, omissions) = load_stores(disk, dir, time)?;
    omissions.into_iter().next().map_or(Ok(loaded), |what| Err(EtcdDirError::Incomplete { what }))
}

/// Loads as much as can be combined, and describes the rest in the notices.
pub fn load_incomplete(
    disk: &dyn Disk,
    dir: &Path,
    time: UnixNanos,
) -> Result<ImportedDatabase, EtcdDirError> {
    let (mut loaded, omissions) = load_stores(disk, dir, time)?;
    loaded.notices.splice(..0, omissions);
    Ok(loaded)
}

/// Returns the combined stores, and descriptions of the keys and users that they omit.
fn load_stores(
    disk: &dyn Disk,
    dir: &Path,
    time: UnixNanos,
) -> Result<(ImportedDatabase, Vec<String>), EtcdDirError> {
    if disk.exists(&dir.join("format"))? {
        return Err(EtcdDirError::CallboardDirectory);
    }
    let member = dir.join("member");
    let member = if disk.exists(&member)? { &member } else { dir };
    let (snapshot, log) = find_snapshot(disk, member)?;
    let (mut notices, mut omissions) = (Vec::new(), Vec::new());
    let (v2, v3_entries) = replay(snapshot, &log, time, &mut notices)?;
    notices.extend(auth::describe_directory_patterns(&v2));
    let database = member.join("snap/db");
    let state =
        merge::add_v3_store(disk, &database, v2, &v3_entries, time, &mut notices, &mut omissions)?;
    notices.extend(merge::describe_guest(&state));
    let meta = meta_of(&state, ClusterId(0), MemberId(0));
    Ok((ImportedDatabase { state, meta, is_from_etcd: true, notices }, omissions))
}

/// Returns the latest valid snapshot, or an empty one, and the log after it.
fn find_snapshot(disk: &dyn Disk, member: &Path) -> Result<(Snapshot, Log), EtcdDirError> {
    let wal = member.join("wal");
    let mut corruption = None;
    for path in snapshot::list(disk, &member.join("snap"))? {
        match snapshot::read(disk, &path) {
            Ok(snapshot) => {
                let log = log::read(disk, &wal, snapshot.index, &|_| true);
                return blame_corrupt_snapshot(log, corruption).map(|log| (snapshot, log));
            }
            Err(error @ EtcdDirError::Snapshot { .. }) => corruption = corruption.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    let log = blame_corrupt_snapshot(log::read(disk, &wal, Index(0), &|_| true), corruption)?;
    Ok((Snapshot::default(), log))
}

/// Returns the log. If the log does not continue from an older snapshot, reports the corruption of
/// the newer snapshot as the cause.
pub(super) fn blame_corrupt_snapshot(
    log: Result<Log, EtcdDirError>,
    corruption: Option<EtcdDirError>,
) -> Result<Log, EtcdDirError> {
    log.map_err(|error| match (error, corruption) {
        (EtcdDirError::Gap { .. }, Some(corruption)) => corruption,
        (error, _) => error,
    })
}

/// Replays the log. Returns the state, and the indexes of the entries that modify the v3 store.
fn replay(
    snapshot: Snapshot,
    log: &Log,
    time: UnixNanos,
    notices: &mut Vec<String>,
) -> Result<(State, Vec<Index>), EtcdDirError> {
    let mut replay = Replay::new(snapshot.tree, time)?;
    let mut v3_entries = Vec::new();
    replay_log(&mut replay, log, time, |entry, change, _| {
        if matches!(change, Change::Request(request) if request.changes_v3()) {
            v3_entries.push(Index(entry.index));
        }
    })?;
    let is_backup = log.member.is_some_and(|member| !replay.members.contains(member));
    let mut state = replay.finish()?;
    let has_nodes = !state.keys.is_empty() || !state.dirs.is_empty();
    if is_backup && has_nodes && state.raise_revision(BACKUP_INDEX_MARGIN).is_ok() {
        notices.push(format!(
            "this is an `etcdctl backup`, which omits membership changes; the index is raised by \
             {BACKUP_INDEX_MARGIN} so that it does not go backward"
        ));
    }
    Ok((state, v3_entries))
}

/// Applies the log to the v2 store, and calls `on_applied` after each entry that is not empty.
pub(super) fn replay_log(
    replay: &mut Replay,
    log: &Log,
    now: UnixNanos,
    mut on_applied: impl FnMut(&Entry, &Change, &Replay),
) -> Result<(), EtcdDirError> {
    let changes = decode(log)?;
    for ((entry, change), time) in changes.iter().zip(times(&changes, now)) {
        let applied = match change {
            Change::Request(request) => replay.apply(request, time),
            Change::Member(change) => replay.change_member(change, time),
        };
        applied.map_err(|reason| EtcdDirError::Entry { index: Index(entry.index), reason })?;
        on_applied(entry, change, replay);
    }
    Ok(())
}

/// The change that a log entry makes.
pub(super) enum Change {
    Request(Box<AnyRequest>),
    Member(ConfChange),
}

/// Decodes all entries except the empty ones that a leader appends at the start of its term.
fn decode(log: &Log) -> Result<Vec<(&Entry, Change)>, EtcdDirError> {
    // Only a request can be empty.
    let entries = log.entries.iter().filter(|entry| entry.kind != 0 || !entry.data.is_empty());
    let decoded = entries.map(|entry| {
        let change = match entry.kind {
            0 => AnyRequest::from_entry(&entry.data)
                .map(|request| Change::Request(Box::new(request)))
                .map_err(EntryError::Message),
            1 if !entry.data.is_empty() => ConfChange::decode(entry.data.clone())
                .map(Change::Member)
                .map_err(EntryError::Message),
            kind => Err(EntryError::Kind(kind)),
        };
        let index = Index(entry.index);
        change.map(|change| (entry, change)).map_err(|reason| EtcdDirError::Entry { index, reason })
    });
    decoded.collect()
}

/// Returns the time of each change. Only `SYNC` requests carry a time; the leader proposes one
/// twice a second while any key has a TTL. Each change therefore gets the time of the next `SYNC`,
/// and changes after the last one get `now`.
fn times(changes: &[(&Entry, Change)], now: UnixNanos) -> Vec<UnixNanos> {
    let mut time = now;
    let mut times: Vec<UnixNanos> = changes
        .iter()
        .rev()
        .map(|(_, change)| {
            if let Change::Request(request) = change
                && let Some(sync) = request.v2.as_ref().filter(|request| request.time > 0)
            {
                time = UnixNanos(sync.time as u64);
            }
            time
        })
        .collect();
    times.reverse();
    times
}
