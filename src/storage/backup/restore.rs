//! Point-in-time recovery: loads a full backup and replays the log up to the restore point.

use std::{path::Path, sync::Arc};

use super::{
    BackupCatalog, BackupError, BackupTarget, Chain, FileName, LogPosition, RestorePoint,
    archive::decode_log, download::with_snapshot, timeline::Timeline,
};
use crate::{
    command::Proposal,
    storage::{
        disk::Disk,
        mvcc::{State, codec},
        snapshot::SnapshotMeta,
        state_file,
        wal::Entry,
    },
    types::{Index, UnixNanos},
};

/// The number of compacted revisions to free after each replayed entry.
const FREE_BATCH: usize = 64;
/// How far the log after a point in time is searched for earlier times, in nanoseconds. A wrong time
/// zone is less than this.
const CLOCK_ERROR_MAX: u64 = 24 * 3600 * 1_000_000_000;

/// A restored state.
#[derive(Debug)]
pub struct Restored {
    pub state: State,
    /// The entry to which the restore point has resolved.
    pub position: LogPosition,
    /// The metadata of the full backup: the cluster, and the member that took it.
    pub meta: SnapshotMeta,
    /// The time of the last replayed change. `None` if nothing was replayed on top of the full
    /// backup.
    pub last_change: Option<UnixNanos>,
}

/// Resolves `point` to a position in the log, and restores the state there. `scratch` is an existing
/// directory for a temporary file, which is removed afterward. If a full backup is corrupt or
/// unreadable, falls back to an earlier one whose chain also covers `point`.
pub fn restore(
    target: &mut dyn BackupTarget,
    catalog: &BackupCatalog,
    point: RestorePoint,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<Restored, BackupError> {
    let (best, _) = catalog.resolve(point)?;
    let mut earlier = catalog.chains_to(point).skip(1).filter(|chain| chain.leads_to(&best.full));
    let (mut chain, mut first_error) = (best, None);
    let (state, meta) = loop {
        match load_full(target, &chain.full, disk, scratch) {
            Err(error @ (BackupError::Corrupt(..) | BackupError::Target { .. })) => {
                let error = first_error.unwrap_or(error);
                let Some(next) = earlier.next() else { return Err(error) };
                (chain, first_error) = (next, Some(error));
            }
            loaded => break loaded?,
        }
    };
    let position = |index| LogPosition { generation: chain.full.generation, index };
    let mut replay = Replay::new(state, point);
    if let (RestorePoint::Time(time), Some(timeline)) = (point, &mut replay.timeline) {
        // The clock that has named the full backup may have been behind.
        let before = catalog
            .files
            .iter()
            .rfind(|file| file.generation == chain.full.generation && file.last < chain.full.last);
        if let Some(before) = before {
            *timeline = Timeline::new(time, before.last);
            timeline.observe(before.last, before.time);
        }
        timeline.observe(chain.full.last, chain.full.time);
    }
    replay.run(target, chain)?;
    if let Some(candidates) = replay.timeline.and_then(|timeline| timeline.ambiguity()) {
        return Err(BackupError::AmbiguousTime(candidates.map(position)));
    }
    let Replay { state, last_change, .. } = replay;
    Ok(Restored { position: position(state.applied_index), state, meta, last_change })
}

/// Verifies a full backup by rebuilding its state from the preceding files and comparing the two.
/// If no chain leads to it, only checks that it can be loaded.
pub fn verify_full_backup(
    target: &mut dyn BackupTarget,
    catalog: &BackupCatalog,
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
    let mut replay = Replay::new(state, RestorePoint::Position(expected.position()));
    replay.run(target, chain)?;
    if replay.state.applied_index != expected.last
        || codec::digest(&replay.state) != expected_digest
    {
        return Err(BackupError::Differs(expected.revision));
    }
    Ok(())
}

fn load_full(
    target: &mut dyn BackupTarget,
    name: &FileName,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<(State, SnapshotMeta), BackupError> {
    with_snapshot(target, name, disk, scratch, |reader| {
        let meta = reader.meta().clone();
        Ok((state_file::load(reader, |_, _| {})?, meta))
    })
}

/// Applies log entries to a state, up to a restore point.
struct Replay {
    state: State,
    point: RestorePoint,
    /// The times so far, if the restore point is a time.
    timeline: Option<Timeline>,
    last_change: Option<UnixNanos>,
    /// The last entry that has been read. The files of a chain may overlap.
    read: Index,
}

impl Replay {
    fn new(state: State, point: RestorePoint) -> Replay {
        let read = state.applied_index;
        let timeline = match point {
            RestorePoint::Time(time) => Some(Timeline::new(time, read)),
            _ => None,
        };
        Replay { state, point, timeline, last_change: None, read }
    }

    /// Reads the log files of `chain` that may have entries up to the restore point.
    fn run(&mut self, target: &mut dyn BackupTarget, chain: &Chain) -> Result<(), BackupError> {
        // A file is needed unless the one before it is already past the restore point.
        let predecessor = |at: usize| at.checked_sub(1).map_or(&chain.full, |at| &chain.logs[at]);
        let last = (0..chain.logs.len()).rfind(|&at| self.may_continue_after(predecessor(at)));
        let (logs, later) = chain.logs.split_at(last.map_or(0, |last| last + 1));
        // Files have the leader's time. If that was ahead, later ones have entries before the point.
        let limit = logs.last().filter(|_| self.timeline.is_some()).map(|last| last.time.0);
        let is_near = |log: &&FileName| limit.is_some_and(|it| log.time.0 < it + CLOCK_ERROR_MAX);
        let later = later.iter().take_while(is_near);
        target.prefetch(logs.iter().chain(later.clone()).map(FileName::to_string).collect());
        logs.iter().try_for_each(|log| self.read_file(target, log))?;
        // The restore point does not depend on these files, so they may be unreadable.
        _ = { later }.try_for_each(|log| self.read_file(target, log));
        Ok(())
    }

    fn may_continue_after(&self, file: &FileName) -> bool {
        match self.point {
            RestorePoint::Latest => true,
            RestorePoint::Revision(wanted) => file.revision <= wanted,
            RestorePoint::Time(wanted) => file.time <= wanted,
            RestorePoint::Position(wanted) => file.position() < wanted,
        }
    }

    fn read_file(
        &mut self,
        target: &mut dyn BackupTarget,
        log: &FileName,
    ) -> Result<(), BackupError> {
        let name = log.to_string();
        let file = target.get(&name).map_err(BackupError::of(&name))?;
        let applied = decode_log(file, |entry| {
            if entry.index <= self.read {
                return Ok(());
            }
            self.read_entry(&entry, &name).map_err(LogError::Backup)
        });
        applied.map_err(|error| match error {
            LogError::Backup(error) => error,
            LogError::Io(error) => BackupError::of(&name)(error),
        })?;
        if let Some(timeline) = &mut self.timeline {
            timeline.observe(log.last, log.time);
        }
        Ok(())
    }

    /// Applies an entry, unless it or an earlier one is past the restore point.
    fn read_entry(&mut self, entry: &Entry, name: &str) -> Result<(), BackupError> {
        if entry.index != self.read.next() {
            return Err(BackupError::Gap { name: name.to_owned(), index: entry.index });
        }
        let has_stopped = self.state.applied_index < self.read
            || matches!(self.point, RestorePoint::Position(last) if entry.index > last.index);
        self.read = entry.index;
        if has_stopped && self.timeline.is_none() {
            return Ok(());
        }
        let encoded = entry.proposal();
        let proposal = if encoded.is_empty() { None } else { Some(Proposal::decode(encoded)) };
        let proposal = proposal.transpose();
        let proposal =
            proposal.map_err(|error| BackupError::Corrupt(name.to_owned(), error.to_string()))?;
        let time = proposal.as_ref().map(|proposal| proposal.time);
        if let Some(timeline) = &mut self.timeline {
            if let Some(time) = time {
                timeline.observe(entry.index, time);
            }
            if timeline.is_past() {
                return Ok(());
            }
        }
        // An entry can create several revisions, so overshooting is only detected after applying
        // it.
        let limit = match self.point {
            RestorePoint::Revision(wanted) => Some((wanted, self.state.clone())),
            _ => None,
        };
        self.state.replay(entry.index, entry.term, proposal.as_ref());
        if let Some((_, before)) = limit.filter(|(wanted, _)| self.state.revision > *wanted) {
            self.state = before;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, ProposalId, V3Command, V3Op},
        storage::{
            backup::{
                DirectoryTarget, archive::encode_full, log_file::LogEncoder,
                scan::verify_by_streaming,
            },
            sim_disk::SimDisk,
            test_store,
        },
        types::{ClusterId, MemberId, Term},
    };

    fn put(value: &str) -> Proposal {
        let op = V3Op::Put(test_store::put("k", value));
        let command = Command::V3(V3Command { caller: None, op });
        Proposal { id: ProposalId(1), member: MemberId(1), time: UnixNanos(1), command }
    }

    fn store_full(target: &mut dyn BackupTarget, state: &State) -> FileName {
        let name = FileName {
            cluster: ClusterId(7),
            generation: 0,
            last: state.applied_index,
            first: None,
            term: state.applied_term,
            revision: state.revision,
            time: UnixNanos(0),
        };
        let (sim, dir) = (SimDisk::new(), Path::new("/snapshots"));
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        disk.create_dir(dir).unwrap();
        let meta = state_file::meta_of(state, name.cluster, MemberId(1));
        state_file::save(&disk, dir, &meta, state).unwrap();
        let snapshot = sim.contents(&name.snapshot().path(dir)).unwrap();
        target.put(&name.to_string(), &mut encode_full(&snapshot[..])).unwrap();
        name
    }

    /// Verifies a full backup that has the value `new`, after a log that has written `logged` at
    /// `index`. Returns the results of replaying and of streaming. A file whose name ends with
    /// `truncated` loses its last byte.
    fn verify_after(
        logged: &str,
        index: u64,
        truncated: Option<&str>,
    ) -> [Result<(), BackupError>; 2] {
        let (disk, scratch): (Arc<dyn Disk>, _) = (Arc::new(SimDisk::new()), Path::new("/scratch"));
        disk.create_dir(scratch).unwrap();
        let mut target = DirectoryTarget::new(Arc::clone(&disk), Path::new("/backup"), MemberId(1));
        let mut state = State::new(Vec::new());
        state.apply(Index(1), Term(1), Some(&put("old")));
        let earlier = store_full(&mut target, &state);
        state.apply(Index(2), Term(1), Some(&put("new")));
        let full = store_full(&mut target, &state);

        let log = FileName { first: Some(Index(2)), ..full };
        let mut encoder = LogEncoder::default();
        let data = rmp_serde::to_vec(&put(logged)).unwrap().into();
        encoder.add(&Entry { term: Term(1), index: Index(index), data, ..Entry::default() });
        target.put(&log.to_string(), &mut encoder.finish()).unwrap();
        let catalog = BackupCatalog::new(vec![earlier, log, full]);
        for name in [log.to_string(), full.to_string()] {
            if truncated.is_some_and(|suffix| name.ends_with(suffix)) {
                let mut bytes = Vec::new();
                target.get(&name).unwrap().read_to_end(&mut bytes).unwrap();
                target.delete(&name).unwrap();
                target.put(&name, &mut &bytes[..bytes.len() - 1]).unwrap();
            }
        }
        [
            verify_full_backup(&mut target, &catalog, &full, &disk, scratch),
            verify_by_streaming(&mut target, &catalog, &full, &disk, scratch),
        ]
    }

    #[test]
    fn streaming_detects_corrupt_files_and_gaps_too() {
        for (index, truncated) in [(1, None), (3, None), (2, Some(".log")), (2, Some(".full"))] {
            let results = verify_after("new", index, truncated);
            assert!(results.iter().all(Result::is_err), "{index} {truncated:?}: {results:?}");
        }
    }

    #[test]
    fn a_full_backup_that_differs_from_the_log_fails_verification() {
        verify_after("new", 2, None).into_iter().for_each(Result::unwrap);
        let [result, _] = verify_after("other", 2, None);
        assert!(matches!(result, Err(BackupError::Differs(_))), "{result:?}");
    }
}
