//! A test member that consists only of storage. It runs random operations on a simulated disk,
//! while a model tracks which data must exist afterward.

pub mod start;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use callboard::actors::snapshotter::upload::UploadError;
use callboard::storage::data_dir::{DataDir, DataDirError};
use callboard::storage::disk::{Disk, DiskError};
use callboard::storage::recovery::RecoveryError;
use callboard::storage::sim_disk::SimDisk;
use callboard::storage::snapshot::{SnapshotDir, SnapshotError, SnapshotMeta, SnapshotWriter};
use callboard::storage::wal::{
    Entry, EntryType, HardState, RecoveredLog, RecoveryReport, SnapshotMark, Wal, WalBatch,
    WalError, WalMeta, WalOptions, WalReplay,
};
use callboard::types::{ClusterId, Index, MemberId, Term};
use test_support::random::Random;

pub const ROOT: &str = "/data";
pub const SEGMENT_BYTES: u64 = 4096;
const SNAPSHOTS_KEPT: usize = 2;

/// The factor by which the tests are scaled up.
pub fn scale() -> u64 {
    let scale = std::env::var("CALLBOARD_CRASH_SCALE").ok();
    scale.and_then(|text| text.parse().ok()).unwrap_or(1)
}

pub fn options() -> WalOptions {
    WalOptions { segment_bytes: SEGMENT_BYTES, fsync: true }
}

pub fn wal_dir() -> PathBuf {
    Path::new(ROOT).join("member/wal")
}

pub fn snap_dir() -> PathBuf {
    Path::new(ROOT).join("member/snap")
}

pub fn wal_meta() -> WalMeta {
    let voters = vec![MemberId(7), MemberId(8), MemberId(9)];
    WalMeta { cluster_id: ClusterId(42), member_id: MemberId(7), voters, learners: vec![] }
}

/// Returns the disk in the form that the storage modules expect.
pub fn shared(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// Any storage error.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Upload(#[from] UploadError),
}

/// The log as Raft sees it: the snapshot at `base`, and the entries after it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogState {
    pub base: Index,
    pub base_term: Term,
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
}

impl LogState {
    pub fn last(&self) -> Index {
        self.entries.last().map_or(self.base, |entry| entry.index)
    }

    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base {
            return Some(self.base_term);
        }
        self.entries.iter().find(|entry| entry.index == index).map(|entry| entry.term)
    }

    pub fn apply(&mut self, batch: &WalBatch<'_>) {
        if let Some(mark) = batch.snapshot_mark
            && mark.installed
        {
            (self.base, self.base_term) = (mark.index, mark.term);
            self.entries.clear();
        }
        for entry in batch.entries {
            self.entries.retain(|kept| kept.index < entry.index);
            self.entries.push(entry.clone());
        }
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
    }

    /// Returns the state that recovery from this snapshot must find.
    pub fn visible_from(&self, from: Index, from_term: Term) -> (Vec<Entry>, HardState) {
        let mut hard_state = self.hard_state;
        if hard_state.term < from_term {
            hard_state = HardState { term: from_term, vote: MemberId(0), commit: from };
        }
        hard_state.commit = hard_state.commit.max(from);
        let agrees = from.0 == 0 || self.term_at(from) == Some(from_term);
        let after = self.entries.iter().filter(|entry| agrees && entry.index > from);
        (after.cloned().collect(), hard_state)
    }
}

/// The allowed results of a recovery: all log states since the last acknowledged one, and the same
/// for snapshots.
#[derive(Clone, Debug)]
pub struct Model {
    pub states: Vec<LogState>,
    pub acknowledged: usize,
    pub snapshots: Vec<(Index, Term)>,
    pub snapshot_acknowledged: Index,
    pub created: bool,
}

impl Default for Model {
    fn default() -> Model {
        Model {
            states: vec![LogState::default()],
            acknowledged: 0,
            snapshots: vec![(Index(0), Term(0))],
            snapshot_acknowledged: Index(0),
            created: false,
        }
    }
}

impl Model {
    pub fn current(&self) -> &LogState {
        self.states.last().unwrap()
    }

    fn acknowledge(&mut self) {
        self.acknowledged = self.states.len() - 1;
    }

    /// Checks the result of a recovery against the model, and describes the difference.
    pub fn check(&self, recovered: &Recovered) -> Result<(), String> {
        let (from, from_term) = (recovered.log.from, recovered.log.from_term);
        if from < self.snapshot_acknowledged || !self.snapshots.contains(&(from, from_term)) {
            return Err(format!(
                "snapshot at {from}, but one at {} was acknowledged",
                self.snapshot_acknowledged
            ));
        }
        let found_log = (recovered.log.entries.clone(), recovered.log.hard_state);
        let possible = &self.states[self.acknowledged..];
        if possible.iter().any(|state| state.visible_from(from, from_term) == found_log) {
            return Ok(());
        }
        let last = |entries: &[Entry]| entries.last().map(|entry| (entry.term, entry.index));
        let expected = possible[0].visible_from(from, from_term);
        Err(format!(
            "from {from}: found {} entries to {:?} and {:?}, acknowledged were {} to {:?} and {:?}",
            found_log.0.len(),
            last(&found_log.0),
            found_log.1,
            expected.0.len(),
            last(&expected.0),
            expected.1,
        ))
    }
}

/// The result of a successful startup.
pub struct Recovered {
    pub wal: Wal,
    pub log: RecoveredLog,
    pub report: RecoveryReport,
}

/// The records of a snapshot. They depend only on its index and term.
fn snapshot_records(index: Index, term: Term) -> impl Iterator<Item = Vec<u8>> {
    (0..6).map(move |part| format!("{index} {term} {part} ").into_bytes().repeat(40))
}

/// Recovers from the data on the disk, as a member does at startup.
pub fn recover(disk: &SimDisk) -> Result<Option<Recovered>, Failure> {
    let shared = shared(disk);
    let _data_dir = DataDir::open(disk, Path::new(ROOT), None)?;
    if !Wal::exists(disk, &wal_dir())? {
        return Ok(None);
    }
    let snapshots = SnapshotDir::new(Arc::clone(&shared), &snap_dir());
    snapshots.prepare()?;
    let newest = snapshots.newest_valid()?;
    let meta = newest.snapshot.unwrap_or_default();
    let (from, from_term) = (meta.index, meta.term);
    if from.0 > 0 {
        let mut reader = snapshots.open(meta.name())?;
        for expected in snapshot_records(from, from_term) {
            assert_eq!(reader.next()?, Some(&expected[..]));
        }
        assert_eq!(reader.next()?, None);
    }
    let mut replay = WalReplay::open(shared, &wal_dir(), options(), from, from_term)?;
    assert_eq!(*replay.meta(), wal_meta());
    let log = replay.read_to_end(|_| {})?;
    let (wal, report) = replay.finish()?;
    assert_eq!(report.hard_state, log.hard_state);
    let last = log.entries.last().map_or(from, |entry| entry.index);
    assert_eq!((wal.last_index(), report.last_index), (last, last));
    Ok(Some(Recovered { wal, log, report }))
}

/// Runs random operations on storage until one fails.
pub struct StorageMember {
    pub disk: SimDisk,
    pub model: Model,
    pub wal: Option<Wal>,
    /// Whether an append is retried when the disk is full, as in the real process.
    pub retries_no_space: bool,
    random: Random,
    term: u64,
}

impl StorageMember {
    pub fn new(disk: SimDisk, seed: u64) -> StorageMember {
        let random = Random(seed);
        let model = Model::default();
        StorageMember { disk, model, wal: None, retries_no_space: false, random, term: 1 }
    }

    /// Continues after a recovery.
    pub fn resume(
        disk: SimDisk,
        seed: u64,
        model: &Model,
        wal: Wal,
        log: &RecoveredLog,
    ) -> StorageMember {
        let mut member = StorageMember::new(disk, seed);
        member.model.clone_from(model);
        member.model.states = vec![LogState {
            base: log.from,
            base_term: log.from_term,
            entries: log.entries.clone(),
            hard_state: log.hard_state,
        }];
        member.model.acknowledged = 0;
        member.term = log.hard_state.term.0.max(log.entries.last().map_or(1, |entry| entry.term.0));
        member.wal = Some(wal);
        member
    }

    pub fn start(&mut self) -> Result<(), Failure> {
        let _data_dir = DataDir::open(&self.disk, Path::new(ROOT), None)?;
        self.wal = Some(Wal::create(shared(&self.disk), &wal_dir(), wal_meta(), options())?);
        self.model.created = true;
        Ok(())
    }

    /// Runs a number of random operations.
    pub fn run(&mut self, operations: usize) -> Result<(), Failure> {
        for _ in 0..operations {
            match self.random.below(20) {
                0..=8 => self.group_commit(1)?,
                9..=11 => {
                    let batches = 2 + self.random.below(3);
                    self.group_commit(batches)?;
                }
                12 => self.conflict()?,
                13..=14 => self.vote()?,
                15..=16 => self.wal().mark_synced()?,
                17..=18 => self.snapshot()?,
                _ => self.install()?,
            }
        }
        Ok(())
    }

    fn wal(&mut self) -> &mut Wal {
        self.wal.as_mut().expect("started")
    }

    /// Appends a batch and sometimes writes it immediately. From then on, recovery may find it.
    pub fn append(&mut self, batch: &WalBatch<'_>) -> Result<(), Failure> {
        let mut state = self.model.current().clone();
        state.apply(batch);
        self.model.states.push(state);
        let retries = self.retries_no_space;
        match self.wal().append(batch) {
            Err(WalError::NoSpace(_)) if retries => self.wal().append(batch)?,
            result => result?,
        }
        if self.random.below(2) == 0 {
            self.wal().write()?;
        }
        Ok(())
    }

    /// Syncs. A recovery must find everything appended before.
    pub fn sync(&mut self) -> Result<(), Failure> {
        self.wal().sync()?;
        self.model.acknowledge();
        Ok(())
    }

    pub fn entries(&mut self, first: Index, count: u64) -> Vec<Entry> {
        let term = Term(self.term);
        (0..count)
            .map(|offset| {
                let index = Index(first.0 + offset);
                let len = [0, 3, 40, 150, 300, 700][self.random.below(6) as usize];
                let byte = [0, 0, b'x', 0xA5][self.random.below(4) as usize];
                let mut data = format!("{index}/{term}").into_bytes();
                if self.random.below(4) == 0 {
                    data.clear();
                }
                data.resize(data.len() + len, byte);
                let entry_type = EntryType::Normal;
                Entry { term, index, entry_type, data: data.into(), context: Bytes::new() }
            })
            .collect()
    }

    fn hard_state(&mut self, last: Index) -> HardState {
        let before = self.model.current().hard_state;
        let uncommitted = last.0 - before.commit.0;
        let commit = Index(before.commit.0 + self.random.below(uncommitted + 1));
        let vote = if before.term.0 == self.term { before.vote } else { MemberId(0) };
        HardState { term: Term(self.term), vote, commit }
    }

    pub fn group_commit(&mut self, batches: u64) -> Result<(), Failure> {
        for _ in 0..batches {
            let first = self.model.current().last().next();
            let count = 1 + self.random.below(5);
            let entries = self.entries(first, count);
            let hard_state =
                (self.random.below(2) == 0).then(|| self.hard_state(Index(first.0 + count - 1)));
            self.append(&WalBatch { entries: &entries, hard_state, snapshot_mark: None })?;
        }
        self.sync()
    }

    /// Replaces uncommitted entries, as a new leader does.
    fn conflict(&mut self) -> Result<(), Failure> {
        self.term += 1;
        let current = self.model.current();
        let commit = current.hard_state.commit.max(current.base);
        let uncommitted = current.last().0 - commit.0;
        let first = Index(commit.0 + 1 + self.random.below(uncommitted + 1));
        let entries = self.entries(first, 2);
        let hard_state = HardState { term: Term(self.term), vote: MemberId(0), commit };
        self.append(&WalBatch {
            entries: &entries,
            hard_state: Some(hard_state),
            snapshot_mark: None,
        })?;
        self.sync()
    }

    fn vote(&mut self) -> Result<(), Failure> {
        self.term += 1;
        let commit = self.model.current().hard_state.commit;
        let hard_state = HardState { term: Term(self.term), vote: MemberId(8), commit };
        self.append(&WalBatch { hard_state: Some(hard_state), ..WalBatch::default() })?;
        self.sync()
    }

    pub fn write_snapshot(&mut self, index: Index, term: Term) -> Result<(), Failure> {
        self.model.snapshots.push((index, term));
        let meta = SnapshotMeta {
            cluster_id: ClusterId(42),
            member_id: MemberId(7),
            index,
            term,
            ..SnapshotMeta::default()
        };
        let mut writer = SnapshotWriter::create(shared(&self.disk), &snap_dir(), &meta)?;
        for record in snapshot_records(index, term) {
            writer.push(&record)?;
        }
        writer.finish()?;
        self.model.snapshot_acknowledged = index;
        Ok(())
    }

    fn release(&mut self) -> Result<(), Failure> {
        let oldest = SnapshotDir::new(shared(&self.disk), &snap_dir()).retain(SNAPSHOTS_KEPT)?;
        if let Some(oldest) = oldest {
            self.wal().release(oldest.index)?;
        }
        Ok(())
    }

    /// Saves a snapshot of the committed entries.
    fn snapshot(&mut self) -> Result<(), Failure> {
        let current = self.model.current();
        let index = current.hard_state.commit;
        let Some(term) = current.term_at(index) else { return Ok(()) };
        if index <= self.model.snapshot_acknowledged {
            return Ok(());
        }
        self.write_snapshot(index, term)?;
        let snapshot_mark = Some(SnapshotMark { index, term, installed: false });
        self.append(&WalBatch { snapshot_mark, ..WalBatch::default() })?;
        self.sync()?;
        self.release()
    }

    /// Installs a snapshot from a peer, which is ahead of the log or belongs to another term than
    /// the uncommitted part of the log.
    fn install(&mut self) -> Result<(), Failure> {
        let current = self.model.current();
        let (last, commit) = (current.last().0, current.hard_state.commit.0.max(current.base.0));
        let uncommitted = last - commit;
        let index = if uncommitted > 0 && self.random.below(3) > 0 {
            self.term += 1;
            Index(commit + 1 + self.random.below(uncommitted))
        } else {
            self.term += self.random.below(2);
            Index(last + 3)
        };
        let term = Term(self.term);
        self.write_snapshot(index, term)?;
        let vote = MemberId(0);
        self.append(&WalBatch {
            snapshot_mark: Some(SnapshotMark { index, term, installed: true }),
            entries: &[],
            hard_state: Some(HardState { term, vote, commit: index }),
        })?;
        self.sync()?;
        self.release()
    }
}
