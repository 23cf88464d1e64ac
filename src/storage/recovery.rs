//! Recovers a member's state at startup: loads the newest valid snapshot, then replays the log
//! after it.
//!
//! Committed entries are applied as the log is read, so a long log needs little memory. Entries
//! that may be uncommitted are left to Raft. A second thread reads, verifies and decodes while the
//! calling thread applies. Data is never skipped silently: a corrupt snapshot is set aside only if
//! an older snapshot and the log after it are intact.

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    apply::Applied,
    cutoff::Cutoff,
    disk::{Disk, DiskError, read_ahead},
    logins::{self, TokenEvent},
    mvcc::{Member, State},
    snapshot::{InvalidSnapshot, SnapshotDir, SnapshotError, SnapshotMeta},
    state_file::{self, StateFileError},
    v3::V3Applied,
    wal::{
        Entry, HardState, Record, RecoveryReport, SnapshotMark, Wal, WalBatch, WalError, WalMeta,
        WalOptions, WalReplay,
    },
};
use crate::{
    command::{Proposal, UnsupportedCommand},
    types::{ClusterId, ClusterVersion, Index, Term},
};

/// The reason that a member cannot start from its data.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A snapshot cannot be read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A WAL operation failed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The log starts after a corrupt snapshot, and no older snapshot is usable.
    #[error(
        "{invalid}: no valid snapshot is left, and the log does not go back far enough: {error}"
    )]
    NoValidSnapshot {
        /// The corrupt snapshots and their errors.
        invalid: String,
        error: WalError,
    },
    /// The newest snapshot and the log belong to different clusters.
    #[error(
        "the log in {} belongs to cluster {log:x}, but the snapshots in {} belong to cluster \
         {snapshots:x}: data-dir and wal-dir do not belong together",
        .wal_dir.display(), .snapshot_dir.display()
    )]
    OtherCluster { wal_dir: PathBuf, log: ClusterId, snapshot_dir: PathBuf, snapshots: ClusterId },
    /// The snapshot is intact, but this version cannot read its state.
    #[error(transparent)]
    State(#[from] StateFileError),
    /// The entry is intact, but this version cannot read its command.
    #[error(transparent)]
    Entry(#[from] UnsupportedCommand),
}

impl RecoveryError {
    /// Returns whether the member's files are corrupt, as opposed to inaccessible, mismatched or
    /// written by a newer version.
    pub fn is_corruption(&self) -> bool {
        match self {
            RecoveryError::Wal(error) => error.is_corruption(),
            RecoveryError::NoValidSnapshot { .. } => true,
            _ => false,
        }
    }
}

/// The progress of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Loading a snapshot: bytes done, bytes in total.
    Snapshot(u64, u64),
    /// Replaying the log: bytes done, bytes in total.
    Log(u64, u64),
}

/// The most recently applied entries that are still in the log, to be sent to lagging peers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RecentEntries {
    /// Index and term of the entry before the first of `entries`.
    pub after: (Index, Term),
    /// Consecutive entries, ending with the last applied one. Empty if the log has none.
    pub entries: Vec<Entry>,
}

impl RecentEntries {
    /// Keeps only the last `keep` entries.
    #[must_use]
    pub fn last(mut self, keep: usize) -> RecentEntries {
        let excess = self.entries.len().saturating_sub(keep);
        if let Some(last) = self.entries.drain(..excess).next_back() {
            self.after = (last.index, last.term);
        }
        self
    }
}

/// The maximum size in bytes of the applied entries kept for lagging peers. Even the smallest
/// member has this much for its Raft log.
const RECENT_BYTES: usize = 12 << 20;

/// The data that a member starts with.
pub struct Recovered {
    /// The state after the last entry that is known to be committed.
    pub state: State,
    /// Entries after `state`, which may be uncommitted.
    pub entries: Vec<Entry>,
    /// The most recently applied entries, for lagging peers. Empty if the member has no peers.
    pub recent: RecentEntries,
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// The log's metadata: cluster, member, and initial members.
    pub meta: WalMeta,
    /// The snapshot that was loaded.
    pub snapshot: Option<SnapshotMeta>,
    /// Newer snapshots that are corrupt.
    pub invalid: Vec<InvalidSnapshot>,
    /// Details of the log, such as its length and any torn tail.
    pub report: RecoveryReport,
    /// Number of entries that were applied from the log.
    pub replayed: u64,
    /// The most recent logins and revocations in the log, oldest first. The state holds no tokens.
    pub logins: Vec<TokenEvent>,
}

impl Recovered {
    /// Returns whether the member has never run, and has the initial state of a cluster that is founded,
    /// or made from etcd's data. Other restored data keeps its cluster version.
    pub fn is_new_cluster(&self) -> bool {
        self.report.hard_state == HardState::default()
            && self.replayed == 0
            && !self.state.members().is_empty()
            && self.state.cluster_version() == ClusterVersion::V0_4
    }
}

/// Reads the snapshot and the log without modifying them. `initial_state` returns the state before
/// the first entry.
pub fn read(
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    snapshots: &SnapshotDir,
    options: WalOptions,
    initial_state: impl FnOnce(&WalMeta) -> State,
    on_progress: impl FnMut(Stage),
) -> Result<Recovered, RecoveryError> {
    read_and_open(disk, wal_dir, snapshots, options, initial_state, on_progress, None)
        .map(|(recovered, ..)| recovered)
}

/// Like [`read`], but applies exactly the entries that `cutoff` accepts, whether or not they are
/// known to be committed. The state is meaningless if no snapshot was loaded.
pub(super) fn read_until(
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    snapshots: &SnapshotDir,
    cutoff: &mut Cutoff,
) -> Result<Recovered, RecoveryError> {
    let (options, empty) = (WalOptions::default(), |_: &WalMeta| State::new(Vec::new()));
    read_and_open(disk, wal_dir, snapshots, options, empty, |_| {}, Some(cutoff))
        .map(|(recovered, ..)| recovered)
}

/// Reads the snapshot and the log, then opens the log for appending. Truncates any torn tail and
/// renames corrupt snapshots.
pub fn recover(
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    snapshots: &SnapshotDir,
    options: WalOptions,
    initial_state: impl FnOnce(&WalMeta) -> State,
    on_progress: impl FnMut(Stage),
) -> Result<(Recovered, Wal), RecoveryError> {
    snapshots.prepare()?;
    let (mut recovered, replay, in_replaced_log) =
        read_and_open(disk, wal_dir, snapshots, options, initial_state, on_progress, None)?;
    if let Some(snapshot) = recovered.snapshot.as_ref().filter(|_| recovered.state.auth().enabled())
    {
        let earlier = logins::before(snapshot, disk, wal_dir, options);
        recovered.logins.splice(..0, earlier);
    }
    let (mut wal, _) = replay.finish()?;
    if let Some(meta) = recovered.snapshot.as_ref().filter(|_| in_replaced_log) {
        // The crash occurred after a peer's snapshot was renamed to its final name but before its
        // mark was written to the log. Without the mark, the next startup could not distinguish
        // entries that follow the snapshot from those of the superseded log.
        let mark = SnapshotMark { index: meta.index, term: meta.term, installed: true };
        wal.append(&WalBatch { snapshot_mark: Some(mark), ..WalBatch::default() })?;
        wal.sync()?;
    }
    for invalid in &recovered.invalid {
        snapshots.set_aside(invalid.name)?;
    }
    Ok((recovered, wal))
}

fn read_and_open(
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    snapshots: &SnapshotDir,
    options: WalOptions,
    initial_state: impl FnOnce(&WalMeta) -> State,
    mut on_progress: impl FnMut(Stage),
    mut cutoff: Option<&mut Cutoff>,
) -> Result<(Recovered, WalReplay, bool), RecoveryError> {
    let on_snapshot_progress = |done, total| on_progress(Stage::Snapshot(done, total));
    let (newest, invalid) = load_newest(snapshots, cutoff.as_deref_mut(), on_snapshot_progress)?;
    let (newest, snapshot) = newest.unzip();
    let explain = |error| explain_missing_snapshot(error, &invalid);
    let open = |state: &State| {
        let (index, term) = (state.applied_index, state.applied_term);
        WalReplay::open(Arc::clone(disk), wal_dir, options, index, term).map_err(explain)
    };
    let state = match newest {
        Some(state) => state,
        // The log header lists the initial members.
        None => initial_state(open(&State::new(Vec::new()))?.meta()),
    };
    let mut replay = open(&state)?;
    let log_cluster = replay.meta().cluster_id;
    if let Some(snapshot) = snapshot.as_ref().filter(|snapshot| snapshot.cluster_id != log_cluster)
    {
        return Err(RecoveryError::OtherCluster {
            wal_dir: wal_dir.to_owned(),
            log: log_cluster,
            snapshot_dir: snapshots.path().to_owned(),
            snapshots: snapshot.cluster_id,
        });
    }
    let (base_index, base_term) = (state.applied_index, state.applied_term);
    let mut applier = Applier::new(state, base_index, base_term, cutoff);
    let read = || -> Result<_, RecoveryError> {
        let records = replay.next_records()?;
        let records: Vec<_> =
            records.into_iter().map(|record| ReplayedRecord::new(record, base_index)).collect();
        Ok((!records.is_empty()).then(|| (records, replay.progress())))
    };
    read_ahead(read, |(records, progress)| {
        on_progress(Stage::Log(progress.bytes_done, progress.bytes_total));
        records.into_iter().try_for_each(|record| applier.handle(record))
    })?;
    replay.check_installed_snapshot().map_err(explain)?;
    let report = replay.report().clone();
    let last = if applier.cutoff.is_some() { report.last_index } else { report.hard_state.commit };
    applier.apply_committed(last)?;
    let applied = applier.state.applied_index;
    let mut hard_state = report.hard_state;
    hard_state.commit = hard_state.commit.max(applied);
    if hard_state.term < applier.state.applied_term {
        hard_state =
            HardState { term: applier.state.applied_term, vote: <_>::default(), ..hard_state };
    }
    let recent =
        applier.recent.finish(applied, applier.state.applied_term, (base_index, base_term));
    let recovered = Recovered {
        state: applier.state,
        entries: applier.pending.into_iter().map(|(entry, _)| entry).collect(),
        recent,
        hard_state,
        meta: replay.meta().clone(),
        snapshot,
        invalid,
        report,
        replayed: applied.0 - base_index.0,
        logins: applier.logins.into(),
    };
    Ok((recovered, replay, applier.in_replaced_log))
}

/// Returns the cluster and the members in the newest snapshot that can still be loaded.
pub fn last_known_members(snapshots: &SnapshotDir) -> Option<(ClusterId, Vec<Member>)> {
    let (state, meta) = load_newest(snapshots, None, |_, _| {}).ok()?.0?;
    Some((meta.cluster_id, state.members().to_vec()))
}

/// A state, with the metadata of its file.
type LoadedSnapshot = (State, SnapshotMeta);

/// Loads the newest valid snapshot, and lists newer ones that are corrupt. Each file is read only
/// once, because loading also verifies it. Skips the snapshots that are past `cutoff`.
fn load_newest(
    snapshots: &SnapshotDir,
    mut cutoff: Option<&mut Cutoff>,
    mut on_progress: impl FnMut(u64, u64),
) -> Result<(Option<LoadedSnapshot>, Vec<InvalidSnapshot>), RecoveryError> {
    let mut corrupt = Vec::new();
    for name in snapshots.list()? {
        let loaded = snapshots.open(name).map_err(StateFileError::from).and_then(|mut reader| {
            if cutoff.as_mut().is_some_and(|cutoff| !cutoff.accept_snapshot(reader.meta())) {
                return Ok(None);
            }
            let state = state_file::load(&mut reader, &mut on_progress)?;
            Ok(Some((state, reader.meta().clone())))
        });
        match loaded {
            Ok(None) => {}
            Ok(loaded) => return Ok((loaded, corrupt)),
            // A disk error must not cause a fallback to an older snapshot.
            Err(StateFileError::Snapshot(SnapshotError::Disk(error))) => return Err(error.into()),
            Err(StateFileError::Snapshot(error)) => corrupt.push(InvalidSnapshot { name, error }),
            Err(error) => return Err(error.into()),
        }
    }
    Ok((None, corrupt))
}

/// Reports the corrupt snapshots as the cause if the log needs one of them.
fn explain_missing_snapshot(error: WalError, invalid: &[InvalidSnapshot]) -> RecoveryError {
    match error {
        WalError::StartsTooLate { .. } | WalError::NeedsSnapshot { .. } if !invalid.is_empty() => {
            let invalid: Vec<_> = invalid.iter().map(|i| i.error.to_string()).collect();
            let invalid = invalid.join("; ");
            RecoveryError::NoValidSnapshot { invalid, error }
        }
        error => error.into(),
    }
}

/// A log record, with the decoded proposal if it is an entry that may be applied.
struct ReplayedRecord {
    record: Record,
    proposal: DecodedProposal,
}

/// The proposal of an entry. `None` if the entry is empty.
type DecodedProposal = Result<Option<Proposal>, UnsupportedCommand>;

impl ReplayedRecord {
    /// Decodes the proposal of an entry after `base_index`. Earlier entries are in the snapshot.
    fn new(record: Record, base_index: Index) -> ReplayedRecord {
        let proposal = match &record {
            Record::Entry(entry) if entry.index > base_index => {
                Proposal::decode_entry(entry.index, entry.proposal())
            }
            _ => Ok(None),
        };
        ReplayedRecord { record, proposal }
    }
}

/// Applies committed entries and buffers the rest.
struct Applier<'a> {
    state: State,
    cutoff: Option<&'a mut Cutoff>,
    /// The last entry that was applied, or left out because of `cutoff`.
    consumed: Index,
    /// Index and term of the snapshot.
    base_index: Index,
    base_term: Term,
    pending: VecDeque<(Entry, DecodedProposal)>,
    recent: RecentLog,
    logins: VecDeque<TokenEvent>,
    /// True while reading records that an installed snapshot has superseded.
    in_replaced_log: bool,
    /// The most memory that the state has had since it was last defragmented.
    peak_bytes: u64,
}

impl<'a> Applier<'a> {
    fn new(
        state: State,
        base_index: Index,
        base_term: Term,
        cutoff: Option<&'a mut Cutoff>,
    ) -> Self {
        let (pending, recent) = (VecDeque::new(), RecentLog::default());
        Applier {
            state,
            cutoff,
            consumed: base_index,
            base_index,
            base_term,
            pending,
            recent,
            logins: VecDeque::new(),
            in_replaced_log: false,
            peak_bytes: 0,
        }
    }

    fn handle(
        &mut self,
        ReplayedRecord { record, proposal }: ReplayedRecord,
    ) -> Result<(), RecoveryError> {
        match record {
            Record::Entry(entry) => {
                // Entries covered by the snapshot are already in the state. An entry that replaces
                // an earlier one truncates the log after it.
                let keep_len = entry.index.0.saturating_sub(self.consumed.0 + 1) as usize;
                self.pending.truncate(keep_len);
                if entry.index <= self.base_index {
                    self.in_replaced_log =
                        entry.index == self.base_index && entry.term != self.base_term;
                    self.keep_recent(entry);
                } else if entry.index > self.consumed && !self.in_replaced_log {
                    self.pending.push_back((entry, proposal));
                }
                Ok(())
            }
            Record::HardState(hard_state) => self.apply_committed(hard_state.commit),
            Record::SnapshotMark(mark) => {
                if mark.installed {
                    self.pending.clear();
                    self.recent.clear();
                    self.in_replaced_log = false;
                }
                Ok(())
            }
        }
    }

    fn apply_committed(&mut self, commit: Index) -> Result<(), RecoveryError> {
        // Entries that do not follow the applied ones, because a snapshot is missing, stay pending.
        // `check_installed_snapshot` reports this after the last record.
        while let Some((entry, proposal)) = self
            .pending
            .pop_front_if(|(entry, _)| entry.index <= commit && entry.index == self.consumed.next())
        {
            self.consumed = entry.index;
            if self.cutoff.as_mut().is_some_and(|it| !it.accept_entry(&self.state, &proposal)) {
                continue;
            }
            let proposal = proposal?;
            let applied = self.state.replay(entry.index, entry.term, proposal.as_ref()).applied;
            if let (Some(proposal), Applied::V3(V3Applied { result: Ok(_), .. })) =
                (proposal, applied)
            {
                logins::keep(&mut self.logins, proposal);
            }
            self.free_compacted();
            self.keep_recent(entry);
        }
        Ok(())
    }

    /// Frees memory no later than the running member did, so that the replay needs no more of it.
    fn free_compacted(&mut self) {
        const FREED_BYTES_MIN: u64 = 16 << 20;
        self.peak_bytes = self.peak_bytes.max(self.state.memory_bytes());
        while self.state.has_revisions_to_free() {
            self.state.free_compacted(1024);
        }
        let bytes = self.state.memory_bytes();
        if self.peak_bytes - bytes > FREED_BYTES_MIN.max(bytes / 4) {
            self.peak_bytes = bytes;
            let mut before = self.state.relocate_keys(None);
            while let Some(key) = before {
                before = self.state.relocate_keys(Some(&key));
            }
        }
    }

    /// Retains an applied entry for lagging peers. Does nothing if the member has no peers.
    fn keep_recent(&mut self, entry: Entry) {
        if self.state.members().len() > 1 {
            self.recent.push(entry);
        } else {
            self.recent.clear();
        }
    }
}

/// The most recently applied entries read so far, limited to [`RECENT_BYTES`].
#[derive(Default)]
struct RecentLog {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl RecentLog {
    /// Adds an entry. If it replaces an earlier one, all later entries are dropped. If it leaves a
    /// gap, all earlier entries are dropped.
    fn push(&mut self, entry: Entry) {
        while let Some(last) = self.entries.back().filter(|last| last.index >= entry.index) {
            self.bytes -= memory_bytes(last);
            self.entries.pop_back();
        }
        if self.entries.back().is_some_and(|last| last.index.next() != entry.index) {
            self.clear();
        }
        self.bytes += memory_bytes(&entry);
        self.entries.push_back(entry);
        while self.bytes > RECENT_BYTES
            && let Some(first) = self.entries.pop_front()
        {
            self.bytes -= memory_bytes(&first);
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    /// Returns the entries that lead up to the last applied one. `base` is the index and term of
    /// the snapshot.
    fn finish(mut self, applied: Index, term: Term, base: (Index, Term)) -> RecentEntries {
        let is_last_applied = |last: &Entry| (last.index, last.term) == (applied, term);
        let Some(first) =
            self.entries.front().filter(|_| self.entries.back().is_some_and(is_last_applied))
        else {
            return RecentEntries { after: (applied, term), entries: Vec::new() };
        };
        let after = if first.index == base.0.next() {
            base
        } else {
            let before = (first.index, first.term);
            self.entries.pop_front(); // it only provides the index and term of `after`
            before
        };
        RecentEntries { after, entries: self.entries.into() }
    }
}

/// Returns the entry's memory usage in bytes.
fn memory_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + size_of::<Entry>()
}
