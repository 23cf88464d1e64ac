//! Point-in-time recovery: loads a full backup and replays the log up to the restore point.

use std::{io::Read as _, path::Path, sync::Arc};

use super::{
    BackupError, BackupTarget, Catalog, Chain, FileName, RestorePoint,
    archive::{decode_full, decode_log},
};
use crate::{
    command::Proposal,
    storage::{
        disk::Disk,
        mvcc::{State, codec},
        snapshot::{SnapshotMeta, SnapshotReader},
        state_file,
        wal::Entry,
    },
    types::{Index, Revision, UnixNanos},
};

/// The number of compacted revisions to free after each replayed entry.
const FREE_BATCH: usize = 64;
const BUFFER_BYTES: usize = 1 << 20;

/// A restored state.
#[derive(Debug)]
pub struct Restored {
    pub state: State,
    /// The metadata of the full backup: the cluster, and the member that took it.
    pub meta: SnapshotMeta,
    /// The time of the last replayed change. `None` if nothing was replayed on top of the full
    /// backup.
    pub last_change: Option<UnixNanos>,
}

/// Restores the state at `point`. `scratch` is an existing directory for a temporary file, which is
/// removed afterward. If a full backup is corrupt, falls back to an earlier one whose chain also
/// covers `point`.
pub fn restore(
    target: &mut dyn BackupTarget,
    catalog: &Catalog,
    point: RestorePoint,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<Restored, BackupError> {
    let (best, _) = catalog.resolve(point)?;
    let mut earlier = catalog.chains_to(point).skip(1).filter(|chain| chain.leads_to(&best.full));
    let mut chain = best;
    let (state, meta) = loop {
        match load_full(target, &chain.full, disk, scratch) {
            Err(error @ BackupError::Corrupt(..)) => chain = earlier.next().ok_or(error)?,
            loaded => break loaded?,
        }
    };
    let mut replay = Replay { state, point, last_change: None, is_done: false };
    replay.is_done = replay.is_after(Revision(replay.state.revision.0 + 1), None);
    if !replay.is_done {
        prefetch(target, chain, |log| replay.is_after(log.revision, Some(log.time)));
    }
    for log in &chain.logs {
        if replay.is_done {
            break;
        }
        replay.apply_file(target, log)?;
    }
    Ok(Restored { state: replay.state, meta, last_change: replay.last_change })
}

/// Announces a chain's log files up to the first one for which `is_last` is true.
fn prefetch(target: &mut dyn BackupTarget, chain: &Chain, is_last: impl Fn(&FileName) -> bool) {
    let count = chain.logs.iter().position(is_last).map_or(chain.logs.len(), |last| last + 1);
    target.prefetch(chain.logs[..count].iter().map(FileName::to_string).collect());
}

/// Verifies a full backup by rebuilding its state from the preceding files and comparing the two.
/// If no chain leads to it, only checks that it can be loaded.
pub fn verify_full_backup(
    target: &mut dyn BackupTarget,
    catalog: &Catalog,
    backup: &FileName,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<(), BackupError> {
    match catalog.chains.iter().rfind(|chain| chain.leads_to(backup)) {
        Some(chain) => verify(target, chain, backup, disk, scratch),
        None => load_full(target, backup, disk, scratch).map(drop),
    }
}

/// Rebuilds the state of the full backup `expected` from an earlier chain, and compares the two.
fn verify(
    target: &mut dyn BackupTarget,
    chain: &Chain,
    expected: &FileName,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<(), BackupError> {
    let (loaded, _) = load_full(target, expected, disk, scratch)?;
    let expected_digest = codec::digest(&loaded);
    drop(loaded); // avoid holding two large states in memory
    let (state, _) = load_full(target, &chain.full, disk, scratch)?;
    let point = RestorePoint::Latest;
    let mut replay = Replay { state, point, last_change: None, is_done: false };
    prefetch(target, chain, |log| log.last >= expected.last);
    for log in &chain.logs {
        if replay.state.applied_index == expected.last {
            break;
        }
        replay.apply_until(target, log, expected.last)?;
    }
    if replay.state.applied_index != expected.last
        || codec::digest(&replay.state) != expected_digest
    {
        return Err(BackupError::Differs(expected.revision));
    }
    Ok(())
}

pub(super) fn load_full(
    target: &mut dyn BackupTarget,
    name: &FileName,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<(State, SnapshotMeta), BackupError> {
    let text = name.to_string();
    let path = name.snapshot().path(scratch);
    let mut download = || -> Result<(), BackupError> {
        if disk.exists(&path)? {
            disk.remove(&path)?;
        }
        let mut file = disk.create(&path)?;
        let source = target.get(&text).map_err(BackupError::of(&text))?;
        let mut content = decode_full(source).map_err(BackupError::of(&text))?;
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut offset = 0;
        loop {
            let len = content.read(&mut buffer).map_err(BackupError::of(&text))?;
            if len == 0 {
                return Ok(());
            }
            file.write_at(&buffer[..len], offset)?;
            offset += len as u64;
        }
    };
    let loaded = download().and_then(|()| {
        let mut reader = SnapshotReader::open(&**disk, &path)?;
        let meta = reader.meta().clone();
        Ok((state_file::load(&mut reader, |_, _| {})?, meta))
    });
    _ = disk.remove(&path);
    loaded
}

/// Applies log entries to a state, up to a restore point.
struct Replay {
    state: State,
    point: RestorePoint,
    last_change: Option<UnixNanos>,
    /// Whether the next entry is past the restore point.
    is_done: bool,
}

impl Replay {
    /// Returns whether a change with this revision and time is past the restore point.
    fn is_after(&self, revision: Revision, time: Option<UnixNanos>) -> bool {
        match self.point {
            RestorePoint::Latest => false,
            RestorePoint::Revision(wanted) => revision > wanted,
            RestorePoint::Time(wanted) => time.is_some_and(|time| time > wanted),
        }
    }

    fn apply_file(
        &mut self,
        target: &mut dyn BackupTarget,
        log: &FileName,
    ) -> Result<(), BackupError> {
        self.apply_until(target, log, Index(u64::MAX))
    }

    /// Applies the entries of a file up to `last`.
    fn apply_until(
        &mut self,
        target: &mut dyn BackupTarget,
        log: &FileName,
        last: Index,
    ) -> Result<(), BackupError> {
        let name = log.to_string();
        let file = target.get(&name).map_err(BackupError::of(&name))?;
        let applied = decode_log(file, |entry| {
            if entry.index <= self.state.applied_index || entry.index > last || self.is_done {
                return Ok(());
            }
            self.apply(&entry, &name).map_err(LogError::Backup)
        });
        applied.map_err(|error| match error {
            LogError::Backup(error) => error,
            LogError::Io(error) => BackupError::of(&name)(error),
        })
    }

    fn apply(&mut self, entry: &Entry, name: &str) -> Result<(), BackupError> {
        if entry.index != self.state.applied_index.next() {
            return Err(BackupError::Gap { name: name.to_owned(), index: entry.index });
        }
        let encoded = entry.proposal();
        let proposal = if encoded.is_empty() { None } else { Some(Proposal::decode(encoded)) };
        let proposal = proposal.transpose();
        let proposal =
            proposal.map_err(|error| BackupError::Corrupt(name.to_owned(), error.to_string()))?;
        let time = proposal.as_ref().map(|proposal| proposal.time);
        if self.is_after(Revision(0), time) {
            self.is_done = true;
            return Ok(());
        }
        // An entry can create several revisions, so overshooting is only detected after applying
        // it.
        let before = matches!(self.point, RestorePoint::Revision(_)).then(|| self.state.clone());
        self.state.apply(entry.index, entry.term, proposal.as_ref());
        if let Some(before) = before
            && self.is_after(self.state.revision, None)
        {
            (self.state, self.is_done) = (before, true);
            return Ok(());
        }
        self.state.free_compacted(FREE_BATCH);
        self.last_change = time.or(self.last_change);
        Ok(())
    }
}

/// An error while replaying a log file.
enum LogError {
    Io(std::io::Error),
    Backup(BackupError),
}

impl From<std::io::Error> for LogError {
    fn from(error: std::io::Error) -> LogError {
        LogError::Io(error)
    }
}
